//! Nothing that a release has offered disappears by mistake. `public_interface.txt` lists these entries, and
//! `tests/tools/dashboard/api-v1.txt` does the same for the REST API.
//!
//! An entry may go if the changelog of the coming release names it. For `flag durahub hub limit --lease`, write
//! `durahub hub limit --lease` under the heading Removed. The name of a command also stands for its flags.
//!
//! `UPDATE_GOLDENFILES=1 cargo test --test server public_interface` adds the new entries before a release.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::sync::LazyLock;

use harness::actions::{complete, schedule_task};
use harness::wait::output;
use harness::{TestServer, Worker, WorkerOptions, binary, project};
use prost::Message as _;
use serde_json::Value;

const LIST: &str = "tests/server/public_interface.txt";

type Entries = BTreeSet<String>;

fn durahub(line: &str) -> String {
    let ended = output(Command::new(binary()).args(line.split_whitespace()).env_clear());
    assert!(ended.status.success(), "{line}: {}", String::from_utf8_lossy(&ended.stderr));
    String::from_utf8(ended.stdout).unwrap()
}

/// Each command with its long help. The name of the top command is empty.
pub(crate) static HELP_TEXTS: LazyLock<Vec<(String, String)>> = LazyLock::new(|| help_texts(""));

fn help_texts(command: &str) -> Vec<(String, String)> {
    let help = durahub(&format!("{command} --help"));
    let list = help.lines().skip_while(|line| *line != "Commands:").skip(1);
    let list =
        list.take_while(|line| line.starts_with(' ')).filter(|line| !line.starts_with("   "));
    let names = list.filter_map(|line| line.split_whitespace().next()).filter(|it| *it != "help");
    let below: Vec<_> =
        names.flat_map(|name| help_texts(format!("{command} {name}").trim())).collect();
    [vec![(command.to_owned(), help)], below].concat()
}

fn add_command_line(entries: &mut Entries) {
    for (command, help) in HELP_TEXTS.iter() {
        let command = format!("durahub {command}").trim().to_owned();
        entries.insert(format!("command {command}"));
        // A wrapped sentence can begin with a flag of another command. It has no indentation, or a deeper one.
        let is_option = |line: &&str| line.starts_with("  ") && !line.starts_with("       ");
        for line in help.lines().filter(is_option).map(str::trim) {
            let words = line.split([' ', ',', '[', '=']).filter(|word| !word.is_empty());
            let flags = words.take_while(|word| word.starts_with('-'));
            entries.extend(flags.map(|flag| format!("flag {command} {flag}")));
        }
        let words = help.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let variables = words.filter(|it| it.starts_with("DURAHUB_") || it.starts_with("DTS_"));
        entries.extend(
            variables.filter(|it| !it.ends_with('_')).map(|name| format!("variable {name}")),
        );
        let codes = help.lines().skip_while(|line| *line != "Exit codes:");
        let codes = codes.filter_map(|line| line.split_whitespace().next()?.parse::<u8>().ok());
        entries.extend(codes.map(|code| format!("exit-code {code}")));
    }
    let mut section = String::new();
    for line in durahub("config reference").lines() {
        let key = line.trim_start_matches("# ").split_once(" = ").map(|(key, _)| key);
        if line.starts_with('[') {
            section = format!("{}.", line.trim_matches(['[', ']']));
        } else if let Some(key) = key.filter(|key| !key.contains(' ')) {
            entries.insert(format!("setting {section}{key}"));
        }
    }
}

fn add_metrics_and_calls(entries: &mut Entries) {
    for table in ["src/base/telemetry/metrics.rs", "cluster/src/metrics.rs"] {
        let source = fs::read_to_string(project(table)).unwrap();
        let names = source.split("= \"durahub_").skip(1).filter_map(|rest| rest.split('"').next());
        entries.extend(names.map(|name| format!("metric durahub_{name}")));
    }
    // proto/tests/ checks the protocols of the SDKs and of the nodes.
    let files =
        prost_types::FileDescriptorSet::decode(durahub_proto::OWN_DESCRIPTORS).unwrap().file;
    for file in
        files.iter().filter(|file| ["durahub.v1", "externalscaler"].contains(&file.package()))
    {
        for service in &file.service {
            let methods = service.method.iter();
            entries.extend(methods.map(|it| format!("call {}/{}", service.name(), it.name())));
        }
        for message in &file.message_type {
            let fields = message.field.iter();
            entries.extend(
                fields
                    .map(|it| format!("field {}.{} = {}", message.name(), it.name(), it.number())),
            );
        }
    }
}

fn add_json_fields(entries: &mut Entries, path: &str, value: &Value) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| add_json_fields(entries, path, item)),
        Value::Object(fields) => {
            for (name, field) in fields {
                entries.insert(format!("{path}.{name}"));
                add_json_fields(entries, &format!("{path}.{name}"), field);
            }
        }
        _ => {}
    }
}

async fn add_json_output(entries: &mut Entries) {
    let server = TestServer::start().await;
    let mut worker = Worker::connect(&server.client(), WorkerOptions::default()).await;
    for (id, action) in [("ended", complete(1, "1")), ("running", schedule_task(1, "Charge", "1"))]
    {
        server.client().start(id, "Order", "1").await;
        let turn = worker.next_turn().await;
        worker.complete_turn(&turn, vec![action]).await;
    }
    worker.next_activity().await;
    let backups = server.data_dir().with_file_name("backups").display().to_string();
    for line in [
        "instance start Order --id new",
        "instance get ended",
        "instance get running",
        "instance history ended",
        "instance wait ended",
        "instance list",
        "instance raise running go",
        "instance suspend running",
        "instance purge ended",
        "entity signal @a@1 add",
        "entity list",
        "entity locks",
        "hub create other",
        "hub list",
        "hub retention default --failed 1d",
        "hub limit default --activity a --pause",
        "schedule create s --start Order --every 1h",
        "schedule trigger s",
        "schedule get s",
        "schedule list",
        "worker list",
        "cluster status",
        &format!("backup --to {backups}"),
    ] {
        let json =
            durahub(&format!("{line} --output json --endpoint http://{}", server.addresses.grpc));
        let command: Vec<_> = line.split(' ').take(2).filter(|it| !it.starts_with('-')).collect();
        for value in serde_json::Deserializer::from_str(&json).into_iter() {
            add_json_fields(entries, &format!("json {} ", command.join(" ")), &value.unwrap());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_that_a_release_has_offered_is_missing() {
    let mut offered = Entries::new();
    add_command_line(&mut offered);
    add_metrics_and_calls(&mut offered);
    add_json_output(&mut offered).await;
    let mut promised: Entries =
        fs::read_to_string(project(LIST)).unwrap().lines().map(str::to_owned).collect();
    let changelog = fs::read_to_string(project("CHANGELOG.md")).unwrap();
    promised.retain(|entry| offered.contains(entry) || !is_named_in(&changelog, entry));
    let missing: Vec<_> = promised.difference(&offered).collect();
    assert!(
        missing.is_empty(),
        "programs may rely on these entries of {LIST}; keep them, or name them under Removed in the changelog: {missing:#?}"
    );
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        promised.extend(offered);
        fs::write(project(LIST), promised.iter().map(|it| format!("{it}\n")).collect::<String>())
            .unwrap();
    }
    assert!(promised.len() > 500, "{LIST} is incomplete");
}

/// Whether the section Removed of the newest release has an entry as code, without the word for its kind.
fn is_named_in(changelog: &str, entry: &str) -> bool {
    let release = changelog.split("\n## ").nth(1).unwrap();
    let removed = release.split("\n### ").find(|section| section.starts_with("Removed"));
    let (_kind, name) = entry.split_once(' ').unwrap();
    let command = name.split(" -").next().unwrap();
    let has_gone = |name| removed.is_some_and(|section| section.contains(&format!("`{name}`")));
    has_gone(name) || has_gone(command)
}

#[test]
fn only_the_removals_of_the_newest_release_excuse_an_entry() {
    let changelog =
        "# Changelog\n## 3\n### Added\n`a`\n### Removed\n`b` and c\n## 2\n### Removed\n`d`";
    let excused = ["a", "b", "c", "d"].map(|it| is_named_in(changelog, &format!("setting {it}")));
    assert_eq!(excused, [false, true, false, false]);
}
