//! Generated files in `deploy/` and `docs/`. The tests fail if such a file is out of date.
//!
//! `UPDATE_GOLDENFILES=1 cargo test --test server generated` writes them again. Review the difference.

use std::path::PathBuf;
use std::process::{Command, Output};

use durahub_base::telemetry::metrics::{METRICS, MetricKind};
use harness::project;
use harness::wait::output;
use serde_json::{Map, Value, json};

/// Settings that only the chart itself sets, from other values and from the names of pods.
const OF_THE_CHART: &[&str] = &[
    "data_dir",
    "ephemeral",
    "apply",
    "apply_pause_schedules",
    "apply_prune",
    "apply_yes",
    "grpc_addr",
    "http_addr",
    "peer_addr",
    "advertise_peer",
    "node_id",
    "initial_cluster",
    "join",
    "zone",
    "replication_factor",
    "partitions",
    "limits.drain_timeout",
    "backup.secret_key_file",
    "tls.cert_file",
    "tls.key_file",
    "tls.client_ca_file",
    "peer_tls.cert_file",
    "peer_tls.key_file",
    "peer_tls.ca_file",
    "auth.tokens_file",
    "auth.grants_file",
    "auth.jwt.jwks_file",
    "auth.jwt.jwks_ca_file",
];

fn durahub(args: &[&str]) -> Output {
    output(Command::new(harness::binary()).args(args).env_clear())
}

/// Compares a file with its expected content. With `UPDATE_GOLDENFILES=1` it writes the file.
fn check(path: &str, wanted: &str) {
    let path: PathBuf = project(path);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some_and(|value| value == "1") {
        std::fs::write(&path, wanted).unwrap();
        return;
    }
    let found = std::fs::read_to_string(&path).unwrap_or_default();
    let line = found.lines().zip(wanted.lines()).position(|(found, wanted)| found != wanted);
    assert!(
        found == wanted,
        "{} is out of date (from line {}). To update it, run UPDATE_GOLDENFILES=1 cargo test --test server generated",
        path.display(),
        line.unwrap_or_else(|| found.lines().count().min(wanted.lines().count())) + 1,
    );
}

fn reference() -> String {
    let output = durahub(&["config", "reference"]);
    assert!(output.status.success());
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn configuration_reference_is_up_to_date() {
    check("deploy/durahub.toml", &reference());
}

#[test]
fn schema_of_a_task_hub_is_up_to_date() {
    check(
        "deploy/hub.schema.json",
        &String::from_utf8(durahub(&["hub", "schema"]).stdout).unwrap(),
    );
}

#[test]
fn chart_contains_rules_and_dashboard() {
    for (source, copy) in
        [("prometheus/rules.yaml", "rules.yaml"), ("grafana/durahub.json", "dashboard.json")]
    {
        let source = std::fs::read_to_string(project("deploy").join(source)).unwrap();
        check(&format!("deploy/helm/durahub/files/{copy}"), &source);
    }
}

#[test]
fn chart_schema_has_every_setting() {
    let path = "deploy/helm/durahub/values.schema.json";
    let text = std::fs::read_to_string(project(path)).unwrap();
    let mut schema: Value = serde_json::from_str(&text).unwrap();
    schema["properties"]["config"] = settings(&reference());
    check(path, &format!("{}\n", serde_json::to_string_pretty(&schema).unwrap()));
}

/// The schema of all settings that a user may give to the chart, made from the configuration reference and its
/// comments.
fn settings(reference: &str) -> Value {
    let values: toml::Table = reference.parse().unwrap();
    let mut root = table();
    let (mut path, mut help, mut seen) = (String::new(), String::new(), Vec::new());
    for line in reference.lines() {
        if let Some(name) = line.strip_prefix('[').and_then(|line| line.strip_suffix(']')) {
            path = format!("{name}.");
        } else if let Some(comment) = line.strip_prefix("# ") {
            if !comment.starts_with("--") {
                help = format!("{help} {comment}");
            }
        } else if let Some((name, _)) = line.split_once(" = ") {
            let key = format!("{path}{name}");
            if !OF_THE_CHART.contains(&key.as_str()) {
                let found = key.split('.').fold(None, |at: Option<&toml::Value>, part| match at {
                    None => values.get(part),
                    Some(at) => at.get(part),
                });
                put(&mut root, &key, kind(found.unwrap(), help.trim()));
            }
            seen.push(key);
        }
        if !line.starts_with("# ") {
            help.clear();
        }
    }
    for own in OF_THE_CHART {
        assert!(seen.iter().any(|key| key == own), "there is no setting {own}");
    }
    // The reference omits this setting, but the pods of the previous release still read it during an upgrade.
    let help = "Has no effect. Remove it when all nodes run 0.1.4.";
    put(&mut root, "storage.cold_rows", kind(&false.into(), help));
    root
}

fn table() -> Value {
    json!({"type": "object", "additionalProperties": false, "properties": {}})
}

fn kind(default: &toml::Value, help: &str) -> Value {
    match default {
        toml::Value::Boolean(_) => json!({"type": "boolean", "description": help}),
        toml::Value::Float(_) => json!({"type": "number", "description": help}),
        toml::Value::Integer(_) => json!({"type": "integer", "description": help}),
        toml::Value::Array(_) => {
            json!({"type": "array", "items": {"type": "string"}, "description": help})
        }
        _ => json!({"type": "string", "description": help}),
    }
}

fn put(root: &mut Value, key: &str, setting: Value) {
    let parts: Vec<_> = key.split('.').collect();
    let mut at = root;
    for (depth, part) in parts.iter().enumerate() {
        let properties: &mut Map<String, Value> = at["properties"].as_object_mut().unwrap();
        let last = depth + 1 == parts.len();
        at =
            properties.entry(*part).or_insert_with(|| if last { setting.clone() } else { table() });
    }
}

#[test]
fn image_is_built_with_the_toolchain_of_the_project() {
    let read = |path: &str| std::fs::read_to_string(project(path)).unwrap();
    let toolchain: toml::Table = read("rust-toolchain.toml").parse().unwrap();
    let channel = toolchain["toolchain"]["channel"].as_str().unwrap();
    assert!(read("deploy/Dockerfile").contains(&format!("FROM rust:{channel}-")), "not {channel}");
}

/// The settings of `serve` are in the configuration reference. Groups of options that several commands share appear once.
#[test]
fn command_line_reference_is_up_to_date() {
    let mut page = "# Command line reference\n\nA test generates this page from the help texts. [cli.md](cli.md) explains the command line, and\n\
                    [Settings](reference/settings.md) lists those of `durahub serve`. A group of options that several commands share,\n\
                    such as those for the connection, appears only at the first one.\n".to_owned();
    let mut shown = std::collections::BTreeSet::new();
    for (command, _) in crate::public_interface::HELP_TEXTS.iter().skip(1) {
        if command == "serve" {
            continue;
        }
        let words: Vec<_> = command.split(' ').chain(["-h"]).collect();
        let help = String::from_utf8(durahub(&words).stdout).unwrap();
        let mut sections: Vec<_> = help.trim_end().split("\n\n").collect();
        sections.retain(|section| {
            let is_own = section.starts_with("Options:") || section.starts_with("Arguments:");
            is_own || shown.insert((*section).to_owned())
        });
        let level = "#".repeat(words.len());
        page +=
            &format!("\n{level} durahub {command}\n\n```text\n{}\n```\n", sections.join("\n\n"));
    }
    check("docs/cli-reference.md", &page);
}

/// Escapes the characters of a help text that Markdown would take for markup.
fn as_markdown(text: &str) -> String {
    text.replace('*', "\\*").replace('<', "&lt;").replace('|', "\\|")
}

#[test]
fn page_of_settings_is_up_to_date() {
    let mut page = "# Settings\n\nThis page is generated from `durahub config reference`. You can [give a setting](../install.md#settings) as a flag,\n\
                    as a variable, or in a file such as [durahub.toml](../../deploy/durahub.toml).\n\n## General\n".to_owned();
    let mut prefix = String::new();
    for paragraph in reference().split("\n\n").skip(1) {
        let lines: Vec<_> = paragraph.lines().map(|line| line.trim_start_matches("# ")).collect();
        match lines[..] {
            [table] => {
                prefix = format!("{}.", table.trim_matches(['[', ']']));
                page += &format!("\n## `{table}`\n");
            }
            [help, allowed, names, assignment] => {
                let (key, default) = assignment.split_once(" = ").unwrap();
                let names = names.split(", ").filter(|it| *it != "no variable");
                let names = names.collect::<Vec<_>>().join("` or `");
                let [help, allowed] = [help, allowed].map(as_markdown);
                page += &format!("\n### {prefix}{key}\n\n{help}\n\n");
                page += &format!("- Default: `{default}`\n- {allowed}\n- Also: `{names}`\n");
            }
            _ => panic!("neither a table nor a setting: {paragraph}"),
        }
    }
    check("docs/reference/settings.md", &page);
}

#[test]
fn page_of_metrics_is_up_to_date() {
    let row = |name: &str, kind: MetricKind, labels: &[&str], help: &str| {
        let help = as_markdown(help.trim_end_matches('.'));
        format!("| `{name}` | {help}. | {kind:?} | {} |\n", labels.join(", "))
    };
    let mut rows: Vec<_> =
        METRICS.iter().map(|it| row(it.name, it.kind, it.labels, it.help)).collect();
    // The cluster package does not export its table.
    let (_, cluster) =
        include_str!("../../cluster/src/metrics.rs").split_once("\ntable! {").unwrap();
    for (section, kind, labels) in [
        (" histograms {", MetricKind::Histogram, &[][..]),
        (" counters {", MetricKind::Counter, &[]),
        (" gauges {", MetricKind::Gauge, &[]),
        (" partition_gauges {", MetricKind::Gauge, &["partition"]),
    ] {
        let (entries, _) = cluster.split_once(section).unwrap().1.split_once('}').unwrap();
        let texts: Vec<_> = entries.split('"').skip(1).step_by(2).collect();
        rows.extend(texts.chunks(2).map(|it| row(it[0], kind, labels, it[1])));
    }
    rows.sort();
    let head = "# Metrics\n\nEach node serves these metrics at `/metrics` on its HTTP port. [Alerts](../alerts.md) says which ones to watch.\n\
                This page is generated from their descriptions.\n\n| Metric | Meaning | Type | Labels |\n| --- | --- | --- | --- |\n";
    check("docs/reference/metrics.md", &format!("{head}{}", rows.concat()));
}
