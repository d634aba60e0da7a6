//! Tests of the configuration: which source wins, which values are refused, and that all problems are reported
//! together.

use std::collections::BTreeMap;

use clap::{Args, Command, FromArgMatches};

use super::*;

/// The configuration sources of one test case.
#[derive(Default)]
struct Case<'a> {
    file: Option<&'a str>,
    variables: &'a [(&'a str, &'a str)],
    flags: &'a [&'a str],
}

fn load(case: &Case<'_>) -> Result<Config, ConfigErrors> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("durahub.toml");
    let command = Flags::augment_args(Command::new("durahub").no_binary_name(true));
    let mut flags = Flags::from_arg_matches(&command.get_matches_from(case.flags)).unwrap();
    if let Some(text) = case.file {
        std::fs::write(&path, text).unwrap();
        flags.config = Some(path);
    }
    let variables: BTreeMap<_, _> = case.variables.iter().copied().collect();
    Config::load(&flags, |name| variables.get(name).map(|value| (*value).to_owned()))
}

fn keys(case: &Case<'_>) -> Vec<String> {
    load(case).unwrap_err().problems.into_iter().map(|problem| problem.key).collect()
}

#[test]
fn configuration_without_sources_is_the_default() {
    assert_eq!(load(&Case::default()).unwrap(), Config::default());
}

#[test]
fn the_setting_for_cold_rows_only_causes_a_warning() {
    for case in [
        Case { file: Some("[storage]\ncold_rows = false"), ..Case::default() },
        Case { variables: &[("DURAHUB_STORAGE_COLD_ROWS", "true")], ..Case::default() },
        Case { flags: &["--storage-cold-rows"], ..Case::default() },
    ] {
        let config = load(&case).unwrap();
        assert_eq!(config.restart_required(&Config::default()), [""; 0]);
        let [warning] = config.warnings.try_into().unwrap();
        assert!(warning.starts_with("storage.cold_rows") && warning.contains("has no effect"));
    }
}

#[test]
fn a_later_source_wins() {
    let file = "partitions = 2\ntask_hubs = [\"file\"]\nlog_level = \"error\"\n";
    let emulator = [("DTS_TASK_HUB_NAMES", "emulator,b"), ("DTS_EMULATOR_LOG_LEVEL", "Warning")];
    let variables =
        [emulator[0], emulator[1], ("DURAHUB_TASK_HUBS", "variable"), ("DURAHUB_PARTITIONS", "3")];
    let flags = ["--task-hubs", "flag", "--partitions=4"];
    let file = Some(file);
    for (case, partitions, hub, level) in [
        (Case::default(), 8, "default", "info"),
        (Case { file, ..Case::default() }, 2, "file", "error"),
        (Case { file, variables: &emulator, ..Case::default() }, 2, "emulator", "warn"),
        (Case { file, variables: &variables, ..Case::default() }, 3, "variable", "warn"),
        (Case { file, variables: &variables, flags: &flags }, 4, "flag", "warn"),
        (Case { flags: &flags, ..Case::default() }, 4, "flag", "info"),
    ] {
        let config = load(&case).unwrap();
        assert_eq!(
            (config.partitions, config.task_hubs[0].as_str(), config.log_level.as_str()),
            (partitions, hub, level)
        );
    }
}

#[test]
fn variables_of_the_emulator_are_read() {
    let variables = [
        ("DTS_TASK_HUB_NAMES", "taskhub1, taskhub2"),
        ("DTS_USE_DYNAMIC_TASK_HUBS", "true"),
        ("DTS_EMULATOR_LOG_LEVEL", "Information"),
    ];
    let config = load(&Case { variables: &variables, ..Case::default() }).unwrap();
    assert_eq!(config.task_hubs, ["taskhub1", "taskhub2"]);
    assert!(config.dynamic_task_hubs);
    assert_eq!(config.log_level, "info");
}

#[test]
fn an_empty_variable_counts_as_not_set() {
    let variables =
        [("DURAHUB_PARTITIONS", ""), ("DURAHUB_CONFIG", " "), ("DTS_TASK_HUB_NAMES", "")];
    assert_eq!(
        load(&Case { variables: &variables, ..Case::default() }).unwrap(),
        Config::default()
    );
}

#[test]
fn a_switch_needs_no_value_and_can_be_turned_off() {
    let file = Some("ephemeral = true");
    for (flags, ephemeral) in
        [(&[][..], true), (&["--ephemeral"][..], true), (&["--ephemeral=false"][..], false)]
    {
        assert_eq!(load(&Case { file, flags, ..Case::default() }).unwrap().ephemeral, ephemeral);
    }
}

#[test]
fn all_problems_are_reported_together_with_key_value_and_remedy() {
    let case = Case {
        file: Some(
            "partitons = 8\ncache_mb = 1\n[limits]\nmax_mesage_bytes = 1\nhealth_ping = \"often\"\n",
        ),
        variables: &[("DURAHUB_NODE_ID", "zero"), ("DTS_TASK_HUB_NAMES", "a b")],
        flags: &["--partitions", "129", "--grpc-addr", "localhost"],
    };
    let expected = [
        "limits.max_mesage_bytes",
        "partitons",
        "grpc_addr",
        "node_id",
        "partitions",
        "task_hubs",
        "cache_mb",
        "limits.health_ping",
    ];
    assert_eq!(keys(&case), expected);
    let text = load(&case).unwrap_err().to_string();
    for part in [
        "8 problems",
        "partitions = \"129\" (flag --partitions): allowed is a whole number from 1 to 128",
        "node_id = \"zero\" (variable DURAHUB_NODE_ID)",
        "task_hubs = \"a b\" (variable DTS_TASK_HUB_NAMES)",
        "partitons = 8 (file ",
        "unknown key; did you mean partitions?",
        "unknown key; did you mean max_message_bytes?",
    ] {
        assert!(text.contains(part), "{part:?} is missing in:\n{text}");
    }
}

#[test]
fn remedy_names_the_key_the_table_or_the_unit_that_is_meant() {
    for (file, remedy) in [
        ("log_levl = 'info'", "unknown key; did you mean log_level?"),
        ("colour = 'red'", "unknown key; allowed are data_dir, "),
        ("max_payload_bytes = '5MB'", "this key belongs in the table [limits]"),
        ("[limits]\nlog_level = 'info'", "this key belongs at the beginning of the file, "),
        ("key_file = 'a'", "this key belongs in the table [tls] or in the table [peer_tls]"),
        ("limits = 5", "this is the name of a table, "),
        (
            "[limits]\nhealth_ping = 30",
            "allowed is a time from 1s to 1m; write \"30s\" for 30 seconds",
        ),
        ("[limits]\nhealth_ping = 300", "allowed is a time from 1s to 1m"),
    ] {
        let problems = load(&Case { file: Some(file), ..Case::default() }).unwrap_err().problems;
        assert_eq!(problems.len(), 1, "{file}");
        let found = &problems[0].remedy;
        let is_expected =
            if remedy.ends_with(' ') { found.starts_with(remedy) } else { found == remedy };
        assert!(is_expected, "{file}: {found}");
    }
}

/// Kubernetes sets variables for each Service of a namespace, so these cause no warning.
#[test]
fn unknown_variables_are_reported_without_their_values() {
    let variables = [
        ("DURAHUB_LOG_LEVL", "debug"),
        ("DURAHUB_TOKN", "secret"),
        ("DURAHUB_GRPC_PORT", "9090"),
        ("DURAHUB_LOG_LEVEL", "debug"),
        ("DURAHUB_CONFIG", "durahub.toml"),
        ("DURAHUB_TOKEN", "secret"),
        ("PATH", "/bin"),
        ("DURAHUB_PORT", "tcp://10.0.0.1:8080"),
        ("DURAHUB_PORT_8080_TCP", "tcp://10.0.0.1:8080"),
        ("DURAHUB_PORT_8080_TCP_ADDR", "10.0.0.1"),
        ("DURAHUB_SERVICE_HOST", "10.0.0.1"),
        ("DURAHUB_SERVICE_PORT_GRPC", "8080"),
        ("DURAHUB_PROGRAM", "/opt/durahub"),
    ];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    assert_eq!(
        Config::unknown_variables(variables, vec!["DURAHUB_TOKEN".to_owned()]),
        [
            "unknown variable DURAHUB_LOG_LEVL; did you mean DURAHUB_LOG_LEVEL?",
            "unknown variable DURAHUB_TOKN; did you mean DURAHUB_TOKEN?",
            "unknown variable DURAHUB_GRPC_PORT; did you mean DURAHUB_GRPC_ADDR?",
        ]
    );
}

#[test]
fn values_out_of_range_are_refused() {
    for (key, flags) in [
        ("data_dir", ["--data-dir", ""]),
        ("partitions", ["--partitions", "0"]),
        ("node_id", ["--node-id", "0"]),
        ("task_hubs", ["--task-hubs", "a,a"]),
        ("log_level", ["--log-level", "loud"]),
        ("log_format", ["--log-format", "xml"]),
        ("advertise_peer", ["--advertise-peer", "node"]),
        ("initial_cluster", ["--initial-cluster", "1=a"]),
        ("initial_cluster", ["--initial-cluster", "1=a:1,1=b:1"]),
        ("initial_cluster", ["--initial-cluster", "1=a:1,2=a:1"]),
        // `node_id` is not set, so the list does not contain this node.
        ("initial_cluster", ["--initial-cluster", "1=a:1,2=b:1"]),
        ("join", ["--join", "a"]),
        ("zone", ["--zone", "a b"]),
        ("replication_factor", ["--replication-factor", "2"]),
        ("limits.max_message_bytes", ["--max-message-bytes", "1KiB"]),
        ("limits.max_payload_bytes", ["--max-payload-bytes", "65MiB"]),
        ("limits.max_instance_id_length", ["--max-instance-id-length", "0"]),
        ("limits.orchestrator_lease", ["--orchestrator-lease", "0s"]),
        ("limits.activity_lease", ["--activity-lease", "never"]),
        ("limits.drain_timeout", ["--drain-timeout", "2h"]),
        ("http_addr", ["--http-addr", "127.0.0.1:8080"]),
        ("retention.completed", ["--retention-completed", "999ms"]),
        ("retention.failed", ["--retention-failed", "never"]),
        ("retention.terminated", ["--retention-terminated", "11years"]),
        ("cache_mb", ["--cache-mb", "15"]),
        ("memory_budget", ["--memory-budget", "63MiB"]),
        ("storage.low_free", ["--storage-low-free", "a lot"]),
        ("storage.critical_free", ["--storage-critical-free", "0%"]),
    ] {
        assert_eq!(keys(&Case { flags: &flags, ..Case::default() }), [key]);
    }
    // The critical watermark must not be above the low watermark.
    for (low, critical) in [("1GiB", "2GiB"), ("5%", "6%")] {
        let flags = ["--storage-low-free", low, "--storage-critical-free", critical];
        assert_eq!(keys(&Case { flags: &flags, ..Case::default() }), ["storage.critical_free"]);
    }
    // The file contains a value of the wrong type.
    assert_eq!(
        keys(&Case { file: Some("partitions = [1]\ntask_hubs = {}"), ..Case::default() }),
        ["partitions", "task_hubs"]
    );
    assert_eq!(keys(&Case { file: Some("limits = 5"), ..Case::default() }), ["limits"]);
}

#[test]
fn a_file_must_exist_and_be_toml() {
    let case =
        Case { variables: &[("DURAHUB_CONFIG", "/nowhere/durahub.toml")], ..Case::default() };
    let problems = load(&case).unwrap_err().problems;
    assert_eq!(problems[0].key, "config");
    assert!(problems[0].to_string().contains("/nowhere/durahub.toml"), "{}", problems[0]);

    let problems = load(&Case { file: Some("partitions = 8\nnode_id = \n"), ..Case::default() })
        .unwrap_err()
        .problems;
    assert!(problems[0].remedy.starts_with("line 2 is not valid TOML"), "{}", problems[0]);
}

#[test]
fn printed_configuration_is_read_back_unchanged() {
    let flags = [
        "--activity-lease=1h 30m",
        if cfg!(windows) { r"--data-dir=C:\a'b" } else { "--data-dir=/a\"b" },
        "--task-hubs=a,b",
        "--advertise-peer=[::1]:9",
        "--ephemeral",
        "--retention-failed=30d",
        "--memory-budget=1GiB",
        "--storage-low-free=5%",
        "--storage-critical-free=64MiB",
    ];
    let cluster = ["--node-id=2", "--initial-cluster=1=a:1, 2=[::1]:2", "--zone=eu-1/a"];
    let joining = ["--join=a:1,b:2", "--replication-factor=5"];
    for flags in [&[][..], &flags, &cluster, &joining] {
        let config = load(&Case { flags, ..Case::default() }).unwrap();
        assert_eq!(
            load(&Case { file: Some(&config.to_toml()), ..Case::default() }).unwrap(),
            config
        );
    }
}

#[test]
fn flags_are_unique_and_do_not_collide_with_kubernetes() {
    let mut config = Config::default();
    let names: Vec<_> = config.settings().iter().map(|setting| setting.flag()).collect();
    for (i, name) in names.iter().enumerate() {
        assert!(!names[..i].contains(name), "{name}");
        assert!(name != "port" && !name.starts_with("service"), "{name}");
    }
}

#[test]
fn settings_of_one_table_are_adjacent() {
    let mut config = Config::default();
    let settings = config.settings();
    let mut tables: Vec<_> = settings.iter().map(|setting| setting.table()).collect();
    tables.dedup();
    assert_eq!(
        tables,
        [
            "",
            "storage",
            "limits",
            "retention",
            "backup",
            "http",
            "tls",
            "peer_tls",
            "auth",
            "auth.jwt",
            "auth.oidc",
            "audit",
            "tracing"
        ]
    );
}

#[test]
fn security_settings_are_read_from_nested_tables_and_checked_together() {
    let file = "[tls]\ncert_file = 'c'\nkey_file = 'k'\n[auth]\nmode = ['token', 'jwt']\n\
        tokens_file = 't'\ngrants = ['ci=admin@*', 'claim.roles:ops=worker@a']\n\
        [auth.jwt]\njwks_url = 'https://a/b'\nissuer = 'i'\naudience = ['x']\n";
    let config = load(&Case { file: Some(file), ..Case::default() }).unwrap();
    assert_eq!(config.auth.modes(), [AuthMode::Token, AuthMode::Jwt]);
    assert_eq!(config.auth.jwt.jwks_url.as_deref(), Some("https://a/b"));
    let printed = config.to_toml();
    assert_eq!(load(&Case { file: Some(&printed), ..Case::default() }).unwrap(), config);

    for (expected, flags) in [
        (&["tls.key_file"][..], &["--tls-cert-file=c"][..]),
        (&["peer_tls.key_file", "peer_tls.ca_file"], &["--peer-tls-cert-file=c"]),
        (&["auth.mode"], &["--auth-mode=certificate"]),
        (&["auth.tokens_file"], &["--auth-mode=token"]),
        (&["auth.jwt.jwks_file", "auth.jwt.issuer", "auth.jwt.audience"], &["--auth-mode=jwt"]),
        (&["auth.mode"], &["--auth-mode=none,token"]),
        (&["auth.grants"], &["--auth-grants=ci=owner@a"]),
        (&["auth.jwt.jwks_url"], &["--auth-jwt-jwks-url=http://example.com/keys"]),
    ] {
        assert_eq!(keys(&Case { flags, ..Case::default() }), expected, "{flags:?}");
    }
    let typo = "[auth.jwt]\nissuers = 'i'\n[auth]\nmodes = 'jwt'\n";
    assert_eq!(
        keys(&Case { file: Some(typo), ..Case::default() }),
        ["auth.jwt.issuers", "auth.modes"]
    );
}

#[test]
fn collector_is_configured_by_our_settings_or_opentelemetry_variables() {
    let variables = [
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://a:4317"),
        ("OTEL_SERVICE_NAME", "dh"),
        ("OTEL_RESOURCE_ATTRIBUTES", "zone=a, x.y=1=2"),
    ];
    let tracing = load(&Case { variables: &variables, ..Case::default() }).unwrap().tracing;
    assert_eq!(tracing.endpoint.as_deref(), Some("http://a:4317"));
    let attributes: Vec<_> = tracing.resource_attributes.iter().collect();
    let text = |text: &str| text.to_owned();
    assert_eq!(attributes, [(&text("x.y"), &text("1=2")), (&text("zone"), &text("a"))]);
    let flags = ["--tracing-endpoint=https://b", "--tracing-sampling-ratio=0.25"];
    let config = load(&Case { variables: &variables, flags: &flags, ..Case::default() }).unwrap();
    assert_eq!(config.tracing.endpoint.as_deref(), Some("https://b"));
    assert!((config.tracing.sampling_ratio - 0.25).abs() < 1e-9);
    let printed = config.to_toml();
    assert_eq!(load(&Case { file: Some(&printed), ..Case::default() }).unwrap(), config);
    for (key, flag) in [
        ("tracing.endpoint", "--tracing-endpoint=collector:4317"),
        ("tracing.endpoint", "--tracing-endpoint=http://a/v1/traces"),
        ("tracing.sampling_ratio", "--tracing-sampling-ratio=1.5"),
        ("tracing.sampling_ratio", "--tracing-sampling-ratio=NaN"),
        ("tracing.resource_attributes", "--tracing-resource-attributes=a=1,a=2"),
        ("tracing.service_name", "--tracing-service-name="),
    ] {
        assert_eq!(keys(&Case { flags: &[flag], ..Case::default() }), [key], "{flag}");
    }
}

#[test]
fn opentelemetry_variables_can_turn_traces_off_and_ignored_ones_are_reported() {
    let endpoint = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4317");
    let with = |other| load(&Case { variables: &[endpoint, other], ..Case::default() }).unwrap();
    for off in [("OTEL_SDK_DISABLED", "TRUE"), ("OTEL_TRACES_EXPORTER", "none")] {
        assert_eq!(with(off).tracing.endpoint, None);
    }
    assert!(with(("OTEL_SDK_DISABLED", "false")).tracing.endpoint.is_some());
    assert_eq!(
        with(("OTEL_RESOURCE_ATTRIBUTES", "team=a%20b%2Cc")).tracing.resource_attributes["team"],
        "a b,c"
    );
    assert!(with(("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc")).unused.is_empty());
    assert!(with(("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf")).unused[0].contains("over gRPC"));
    let headers = with(("OTEL_EXPORTER_OTLP_HEADERS", "key=secret")).unused.concat();
    assert!(headers.contains("tracing.headers_file") && !headers.contains("secret"), "{headers}");
}

/// `OTEL_*` variables are often set for all programs of a machine. A node without a trace collector must start even if
/// these variables are invalid.
#[test]
fn opentelemetry_variables_are_checked_only_with_a_collector() {
    let name = ("OTEL_RESOURCE_ATTRIBUTES", "broken");
    let config = load(&Case { variables: &[name], ..Case::default() }).unwrap();
    assert_eq!((config.unused.len(), config.tracing.clone()), (1, TracingConfig::default()));
    assert!(
        config.unused[0].to_string().contains("OTEL_RESOURCE_ATTRIBUTES"),
        "the variable is reported"
    );
    let invalid_endpoint = ("OTEL_EXPORTER_OTLP_ENDPOINT", "collector:4317");
    let config = load(&Case { variables: &[invalid_endpoint, name], ..Case::default() }).unwrap();
    assert_eq!((config.unused.len(), config.tracing), (2, TracingConfig::default()));

    let endpoint = ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4317");
    let flags = ["--tracing-endpoint=http://collector:4317", "--partitions=0"];
    for (case, expected) in [
        (
            Case { variables: &[endpoint, name], ..Case::default() },
            &["tracing.resource_attributes"][..],
        ),
        (
            Case { variables: &[invalid_endpoint, name], flags: &flags, ..Case::default() },
            &["partitions", "tracing.resource_attributes"],
        ),
        (
            Case {
                file: Some("[tracing]\nendpoint = 'http://a'\n"),
                variables: &[name],
                ..Case::default()
            },
            &["tracing.resource_attributes"],
        ),
    ] {
        assert_eq!(keys(&case), expected);
    }
    // `DURAHUB_*` variables are always checked.
    let own = [("DURAHUB_TRACING_RESOURCE_ATTRIBUTES", "broken")];
    assert_eq!(keys(&Case { variables: &own, ..Case::default() }), ["tracing.resource_attributes"]);
}

#[test]
fn restart_is_required_only_for_settings_without_reload() {
    let flags =
        ["--log-level=debug", "--hub-calls-per-second=5", "--cache-mb=64", "--partitions=8"];
    let newer = load(&Case { flags: &flags, ..Case::default() }).unwrap();
    assert_eq!(Config::default().restart_required(&newer), ["cache_mb"]);
}
