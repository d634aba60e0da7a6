//! Reads all source files and fails if a module imports more than ARCHITECTURE.md allows, or if a file breaks a house rule.
//!
//! The allowed imports are in `architecture/modules.rs`, the house rules in `architecture/tidy.rs`. The tests also check
//! bad samples, so that a check that finds nothing is noticed.

mod modules;
mod source;
mod tidy;

use std::path::PathBuf;

use source::Source;

/// All `.rs` files of the project, as path from the root and text.
fn files() -> Vec<(String, String)> {
    let root = harness::project("");
    let mut directories: Vec<PathBuf> = ["src", "tests", "benches", "proto", "engine", "cluster"]
        .iter()
        .map(|f| root.join(f))
        .collect();
    let mut files = Vec::new();
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(&directory).into_iter().flatten().map(Result::unwrap) {
            let path = entry.path();
            if path.is_dir() {
                directories.extend((entry.file_name() != "target").then_some(path));
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let name = path.strip_prefix(&root).unwrap().to_str().unwrap().replace('\\', "/");
                files.push((name, std::fs::read_to_string(&path).unwrap()));
            }
        }
    }
    files.sort();
    files
}

/// Every crate that the workspace depends on, as code spells it.
fn crates() -> Vec<String> {
    let manifest = std::fs::read_to_string(harness::project("Cargo.toml")).unwrap();
    let manifest: toml::Table = manifest.parse().unwrap();
    manifest["workspace"]["dependencies"]
        .as_table()
        .unwrap()
        .keys()
        .map(|name| name.replace('-', "_"))
        .collect()
}

fn assert_none(violations: Vec<String>) {
    assert!(
        violations.is_empty(),
        "\n{} violations:\n  {}\n",
        violations.len(),
        violations.join("\n  ")
    );
}

#[test]
fn modules_import_only_what_the_table_allows() {
    let crates = crates();
    let files = files();
    assert!(files.iter().any(|(path, _)| path == "src/lib.rs"));
    let sources: Vec<_> = files.iter().map(|(path, text)| (path, Source::read(text))).collect();
    let tests: Vec<_> =
        sources.iter().flat_map(|(path, source)| modules::test_places(path, source)).collect();
    let is_test =
        |path: &str| tests.iter().any(|p| path == p || p.ends_with('/') && path.starts_with(p));
    let checked = sources.iter().filter(|(path, _)| !is_test(path));
    assert_none(
        checked.flat_map(|(path, source)| modules::violations(path, source, &crates)).collect(),
    );
}

#[test]
fn every_file_is_tidy() {
    let files = files();
    let mut all: Vec<_> = files
        .iter()
        .flat_map(|(path, text)| tidy::violations(path, text, &Source::read(text)))
        .collect();
    all.extend(tidy::directory_violations(&files));
    assert_none(all);
}

/// Violations of the import rules in a sample.
fn verdict(path: &str, text: &str) -> Vec<String> {
    modules::violations(path, &Source::read(text), &crates())
}

#[test]
fn samples_that_name_too_much_are_found() {
    for (path, text, found) in [
        ("engine/src/a.rs", "use std::collections::HashMap;", "HashMap"),
        (
            "engine/src/a.rs",
            "use std::{fmt, collections::{BTreeMap, hash_map::HashMap as Map}};",
            "HashMap",
        ),
        (
            "engine/src/a.rs",
            "fn f() { let x = tokio::time::Instant::now(); }",
            "tokio::time::Instant::now",
        ),
        ("engine/src/a.rs", "async fn f() {}", "async"),
        ("engine/src/a.rs", "use crate::{View, calendar};", "crate::calendar"),
        (
            "src/policy/a/b.rs",
            "use super::super::super::dispatch::Queue;",
            "crate::dispatch::Queue",
        ),
        ("src/policy/mod.rs", "use super::*;", "crate::*"),
        ("engine/src/a.rs", "use durahub_cluster::GroupId;", "durahub_cluster::GroupId"),
        ("engine/src/a.rs", "tracing::info!(\"x\");", "tracing::info"),
        (
            "engine/src/a.rs",
            "const X: &str = std::env!(\"x\"); fn f() { std::fs::read(p); }",
            "std::fs::read",
        ),
        (
            "engine/src/a.rs",
            "use durahub_proto::wire::task_hub_sidecar_service_server as s;",
            "_service_server",
        ),
        ("src/partition/state_machine.rs", "use crate::dispatch;", "crate::dispatch"),
        ("src/partition/state_machine.rs", "use openraft::Raft;", "openraft::Raft"),
        ("src/dispatch/a.rs", "use crate::gateway::Work;", "crate::gateway::Work"),
        ("src/dispatch/a.rs", "fn f() -> tonic::Status {}", "tonic::Status"),
        ("src/dispatch/a.rs", "let now = std::time::SystemTime::now();", "SystemTime"),
        ("src/gateway/a.rs", "use sled;", "sled"),
        ("src/gateway/a.rs", "use crate::node::run;", "crate::node::run"),
        ("src/gateway/a.rs", "impl StateMachine for Mine {}", "an implementation of StateMachine"),
        ("src/http/a.rs", "use crate::gateway::streams;", "crate::gateway::streams"),
        ("src/telemetry/logs.rs", "use crate::config::Config;", "crate::config::Config"),
        ("src/config/mod.rs", "use durahub_proto::wire;", "durahub_proto::wire"),
        ("src/clock/mod.rs", "use crate::telemetry;", "crate::telemetry"),
        ("src/cli/bench/run.rs", "use crate::config::Config;", "crate::config::Config"),
        ("src/cli/bench/run.rs", "use durahub_cluster::Node;", "durahub_cluster::Node"),
        ("src/http/mod.rs", "use crate::node;", "crate::node"),
        ("src/node/mod.rs", "extern crate sled;", "sled"),
        ("src/novelty.rs", "", "no rule"),
        ("cluster/src/node.rs", "use openraft::Raft;", "openraft::Raft"),
        ("cluster/src/node.rs", "fn f(db: sled::Db) {}", "sled::Db"),
        ("cluster/src/raft/log.rs", "use sled::Tree;", "sled::Tree"),
        ("cluster/src/store/sled.rs", "use openraft::LogId;", "openraft::LogId"),
        ("cluster/src/node.rs", "use durahub_proto::{peer, wire};", "durahub_proto::wire"),
        ("cluster/src/node.rs", "use durahub::engine;", "durahub::engine"),
        ("proto/src/lib.rs", "use durahub_cluster::Node;", "durahub_cluster::Node"),
    ] {
        let verdict = verdict(path, text);
        assert!(verdict.iter().any(|line| line.contains(found)), "{path}: {text}\n{verdict:?}");
    }
}

#[test]
fn samples_that_are_fine_pass() {
    for (path, text) in [
        (
            "engine/src/a.rs",
            "use std::collections::BTreeMap; use super::state::{self, Keys}; use crate::engine::View;",
        ),
        (
            "engine/src/a.rs",
            "// a HashMap, tokio::spawn\n/* crate::server /* nested */ async */ const S: &str = \"HashMap\";",
        ),
        (
            "engine/src/a.rs",
            "const S: &str = r#\"say \"tokio::spawn\" \"#; const C: char = '\"'; fn f<'async_>() {}",
        ),
        (
            "engine/src/a.rs",
            "fn f() {}\n#[cfg(test)]\nmod tests { use tokio::time; #[test] fn t() { let m = HashMap::new(); } }",
        ),
        ("engine/src/a.rs", "#[cfg(test)]\nuse std::fs::File;\nfn f() {}"),
        ("engine/src/tests.rs", "use goldenscript::Command; use crate::node;"),
        (
            "src/partition/state_machine.rs",
            "use crate::engine; use durahub_cluster::StateMachine; impl StateMachine for Engine {}",
        ),
        ("src/gateway/a.rs", "use crate::{api::Api, engine::Command}; use tonic::Status;"),
        (
            "src/dispatch/a.rs",
            "use crate::clock::Clock; use super::queue::Queue; tokio::spawn(f());",
        ),
        (
            "src/cli/bench/a.rs",
            "use durahub_proto::wire::task_hub_sidecar_service_client as c; use crate::cli::bench::Args;",
        ),
        (
            "src/node/mod.rs",
            "use crate::{gateway, dispatch, partition}; use durahub_cluster::Node;",
        ),
        ("src/main.rs", "fn main() { durahub::cli::main() }"),
        (
            "cluster/src/raft/a.rs",
            "use openraft::Raft; use crate::store::Store; use durahub_proto::peer::Append;",
        ),
        ("cluster/src/store/a.rs", "use sled::Db;"),
        ("cluster/tests/suite.rs", "use openraft::testing::log::Suite; use sled::Db;"),
    ] {
        assert_eq!(verdict(path, text), Vec::<String>::new(), "{path}: {text}");
    }
}

#[test]
fn modules_for_tests_are_known_by_their_declaration() {
    let text = "mod a;\n#[cfg(test)]\nmod scripts;\n#[cfg(test)]\nmod tests { fn f() {} }";
    let source = Source::read(text);
    let places = ["engine/src/scripts.rs", "engine/src/scripts/"];
    assert_eq!(modules::test_places("engine/src/lib.rs", &source), places);
    assert_eq!(modules::test_places("src/clock.rs", &source)[0], "src/clock/scripts.rs");
}

#[test]
fn untidy_samples_are_found() {
    let verdict = |text: &str| tidy::violations("a.rs", text, &Source::read(text));
    assert_eq!(verdict("//! Module.\n\nfn f() { let todo = \"todo!()\"; }"), Vec::<String>::new());
    let pauses = "//! Module.\nfn f() { while x { sleep(1); } }\n\
        #[cfg(test)]\nmod a { fn load() { while x { call(); sleep(1); } } }";
    assert_eq!(verdict(pauses), Vec::<String>::new());
    let test = "//! S.\n#[cfg(test)]\nmod a { fn f() {";
    for (text, found) in [
        ("fn f() {}".to_owned(), "module comment"),
        ("".to_owned(), "module comment"),
        ("/// Not a module doc.\nfn f() {}".to_owned(), "module comment"),
        ("//! S.\nfn f() { todo!() }".to_owned(), ":2: todo!"),
        ("//! S.\n#[cfg(test)]\nmod tests { fn f() { dbg!(1); } }".to_owned(), ":3: dbg!"),
        ("//! S.\n// FIXME later".to_owned(), "FIXME"),
        (format!("{test} while !x(|| {{ y }}) {{ a::sleep(b(1)).await; }} }} }}"), ":3: waits"),
        (format!("{test} while x {{ std::thread::yield_now() }} }} }}"), ":3: waits"),
        (format!("//! S.\n{}", "\n".repeat(tidy::LONGEST_FILE)), "801 lines"),
    ] {
        assert!(verdict(&text).iter().any(|line| line.contains(found)), "{found} in {text:?}");
    }
    let text = "//! S.\nfn f() { g(Instant::now() + time) }";
    let verdict = |path| tidy::violations(path, text, &Source::read(text)).len();
    assert_eq!([verdict("src/gateway/a.rs"), verdict("src/dispatch/a.rs")], [1, 0]);

    let file = |path: &str, text: &str| (path.to_owned(), text.to_owned());
    let comment = "//! Module.\n";
    let good = [
        file("src/lib.rs", comment),
        file("src/a/mod.rs", comment),
        file("src/a/b.rs", ""),
        file("tests/x/y.rs", ""),
    ];
    assert_eq!(tidy::directory_violations(&good), Vec::<String>::new());
    let bad = [
        file("src/lib.rs", comment),
        file("src/a/mod.rs", "mod b;"),
        file("cluster/src/b/c.rs", ""),
    ];
    assert_eq!(tidy::directory_violations(&bad).len(), 2);
}

#[test]
fn violations_have_the_line_of_the_file() {
    let text = "//! S.\n/* two\nlines */\nconst S: &str = \"a\nb\\\nc\";\nconst R: &str = r\"\n\";\nuse sled::Db;\n";
    assert_eq!(
        verdict("src/gateway/a.rs", text),
        ["src/gateway/a.rs:9: gateway must not name sled::Db"]
    );
}

/// The modules of `dispatch`, in the order of its module comment. Only the last one may use the type `Dispatch`.
const DISPATCH_LAYERS: &str = "sdk_habits probe queue hidden_tokens gathering outgoing_item history_cache history_size work_item \
                               leader_terms registry work_queues reporting limits dispatcher stuck_activities deadlines timeouts idle \
                               completion lease_encoding lease_copies lease_transfer streams requests Dispatch interface";

#[test]
fn modules_of_dispatch_form_no_circle() {
    let layer = |name: &str| DISPATCH_LAYERS.split_whitespace().position(|it| it == name);
    let (mut violations, mut imports) = (Vec::new(), 0);
    for (path, text) in files() {
        let module = modules::module_of(&path);
        let ["dispatch", own, ..] = module[..] else { continue };
        if own == "tests" {
            continue;
        }
        for named in Source::read(&text).paths(&module) {
            let segments: Vec<_> = named.segments.iter().map(String::as_str).collect();
            let ["crate", "dispatch", other, ..] = segments[..] else { continue };
            imports += 1;
            if layer(own).zip(layer(other)).is_none_or(|(own, other)| other > own) {
                violations.push(format!("{path}:{}: {own} must not use {other}", named.line));
            }
        }
    }
    assert!(imports > 100, "the check finds the imports");
    assert_none(violations);
}
