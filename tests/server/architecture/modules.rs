//! The table of allowed imports from ARCHITECTURE.md as data, and the check of one file against it.
//!
//! A file belongs to the rule with the longest matching path. A file under `src/` without a rule is a violation, so the
//! author of a new module must decide what it may import. Test files and items under `#[cfg(test)]` or
//! `#[cfg(feature = "testing")]` may import anything.

use crate::architecture::source::Source;

/// What the files of one module may import.
pub(crate) struct ModuleRule {
    /// Name in messages. In `src/` also the name of the module.
    name: &'static str,
    /// Files and directories (with a slash at the end), from the root of the project.
    paths: &'static [&'static str],
    /// Other modules of the same package that the files may import, besides `input`. `None` allows all.
    modules: Option<&'static [&'static str]>,
    /// Crates that the files may import. `None` allows all except `forbidden`.
    crates: Option<&'static [&'static str]>,
    /// Paths that the files must not name, with everything below them.
    forbidden: &'static [&'static str],
    /// Exceptions from `modules` and from `forbidden`.
    except: &'static [&'static str],
    /// Words that must not occur in the code.
    words: &'static [&'static str],
    /// Whether the files may name clients and servers of the gRPC services of SDKs.
    services: bool,
}

const DEFAULT: ModuleRule = ModuleRule {
    name: "",
    paths: &[],
    modules: None,
    crates: None,
    forbidden: &[],
    except: &[],
    words: &[],
    services: false,
};

/// Storage and consensus belong to `cluster`. Time and randomness come from `clock`.
const HIDDEN: &[&str] =
    &["openraft", "sled", "bincode", "fastrand", "rand", "std::time::SystemTime"];
/// Additionally, the module uses neither the cluster nor the messages of the wire.
const NO_CLUSTER: &[&str] = &[
    "openraft",
    "sled",
    "bincode",
    "fastrand",
    "rand",
    "std::time::SystemTime",
    "durahub_cluster",
    "durahub_proto",
];

/// All rules, from the highest module to the lowest.
pub(crate) const RULES: &[ModuleRule] = &[
    ModuleRule {
        name: "cli",
        paths: &["src/cli/", "src/main.rs", "src/lib.rs"],
        modules: Some(&[
            "node",
            "backup",
            "config",
            "policy",
            "auth",
            "tls",
            "telemetry",
            "clock",
            "platform",
        ]),
        forbidden: HIDDEN,
        except: &[
            "crate::api::actions",
            "crate::api::changes",
            "crate::api::hubs::hub_file",
            "crate::api::model",
            "crate::engine::repair::Pairing",
            "crate::engine::repair::StepChange",
            "crate::engine::time::timestamp",
        ],
        services: true,
        ..DEFAULT
    },
    // The load generator is a client of the server. It must not know the server's inner types.
    ModuleRule {
        name: "cli::bench",
        paths: &["src/cli/bench/"],
        modules: Some(&["cli", "tls"]),
        forbidden: &["durahub_cluster", "openraft", "sled", "bincode"],
        services: true,
        ..DEFAULT
    },
    // The demo starts a node, but its shop is an ordinary client with random orders.
    ModuleRule {
        name: "cli::demo",
        paths: &["src/cli/demo/"],
        modules: Some(&["cli", "node", "config", "telemetry", "clock"]),
        forbidden: &["durahub_cluster", "openraft", "sled", "bincode"],
        services: true,
        ..DEFAULT
    },
    ModuleRule {
        name: "node",
        paths: &["src/node/"],
        forbidden: HIDDEN,
        services: true,
        ..DEFAULT
    },
    ModuleRule {
        name: "gateway",
        paths: &["src/gateway/"],
        modules: Some(&[
            "api",
            "engine",
            "partition",
            "admission",
            "auth",
            "telemetry",
            "tls",
            "clock",
        ]),
        forbidden: HIDDEN,
        services: true,
        ..DEFAULT
    },
    ModuleRule {
        name: "http",
        paths: &["src/http/"],
        modules: Some(&["api", "admission", "auth", "telemetry", "tls", "clock"]),
        forbidden: HIDDEN,
        ..DEFAULT
    },
    ModuleRule {
        name: "api",
        paths: &["src/api/"],
        modules: Some(&[
            "dispatch",
            "partition",
            "policy",
            "engine",
            "admission",
            "telemetry",
            "clock",
        ]),
        forbidden: HIDDEN,
        ..DEFAULT
    },
    ModuleRule {
        name: "backup",
        paths: &["src/backup/"],
        modules: Some(&["partition", "policy", "engine", "telemetry", "clock"]),
        forbidden: HIDDEN,
        ..DEFAULT
    },
    ModuleRule {
        name: "leader",
        paths: &["src/leader/"],
        modules: Some(&["dispatch", "partition", "policy", "engine", "telemetry", "clock"]),
        forbidden: HIDDEN,
        ..DEFAULT
    },
    ModuleRule {
        name: "dispatch",
        paths: &["src/dispatch/"],
        modules: Some(&[
            "partition",
            "policy",
            "engine",
            "admission",
            "telemetry",
            "clock",
            "collections",
        ]),
        forbidden: &[
            "openraft",
            "sled",
            "bincode",
            "fastrand",
            "rand",
            "std::time::SystemTime",
            "tonic",
            "axum",
        ],
        ..DEFAULT
    },
    ModuleRule {
        name: "admission",
        paths: &["src/admission/"],
        modules: Some(&["auth", "telemetry", "tls", "clock"]),
        forbidden: HIDDEN,
        ..DEFAULT
    },
    ModuleRule {
        name: "config",
        paths: &["src/config/"],
        modules: Some(&["admission", "auth", "tls"]),
        forbidden: NO_CLUSTER,
        ..DEFAULT
    },
    ModuleRule {
        name: "auth",
        paths: &["src/auth/"],
        modules: Some(&["tls", "clock"]),
        forbidden: HIDDEN,
        ..DEFAULT
    },
    ModuleRule {
        name: "telemetry",
        paths: &["src/telemetry/"],
        modules: Some(&["tls", "clock"]),
        forbidden: &[
            "openraft",
            "sled",
            "bincode",
            "fastrand",
            "rand",
            "std::time::SystemTime",
            "durahub_cluster",
            "axum",
        ],
        // The trace exporter is a client of the collector.
        services: true,
        ..DEFAULT
    },
    ModuleRule {
        name: "partition",
        paths: &["src/partition/"],
        modules: Some(&["engine", "clock", "collections"]),
        forbidden: HIDDEN,
        ..DEFAULT
    },
    ModuleRule {
        name: "policy",
        paths: &["src/policy/"],
        modules: Some(&["engine"]),
        forbidden: HIDDEN,
        ..DEFAULT
    },
    ModuleRule {
        name: "tls",
        paths: &["src/tls/"],
        modules: Some(&["clock"]),
        forbidden: HIDDEN,
        services: true,
        ..DEFAULT
    },
    ModuleRule {
        name: "clock",
        paths: &["src/clock/", "src/collections.rs"],
        modules: Some(&[]),
        forbidden: &["openraft", "sled", "durahub_cluster", "durahub_proto"],
        ..DEFAULT
    },
    ModuleRule {
        name: "input",
        paths: &["src/input/"],
        modules: Some(&["engine"]),
        forbidden: HIDDEN,
        ..DEFAULT
    },
    ModuleRule {
        name: "platform",
        paths: &["src/platform/"],
        modules: Some(&[]),
        forbidden: NO_CLUSTER,
        ..DEFAULT
    },
    ModuleRule { name: "calendar", paths: &["engine/src/calendar.rs"], ..DEFAULT },
    // `apply` must return the same bytes on every replica.
    ModuleRule {
        name: "engine",
        paths: &["engine/src/"],
        crates: Some(&[
            "std",
            "core",
            "alloc",
            "durahub_proto",
            "prost",
            "prost_types",
            "serde",
            "serde_bytes",
            "serde_json",
            "bytes",
            "thiserror",
        ]),
        forbidden: &[
            "crate::calendar",
            "std::env",
            "std::fs",
            "std::io",
            "std::net",
            "std::process",
            "std::sync::atomic",
            "std::sync::mpsc",
            "std::thread",
        ],
        words: &[
            "HashMap",
            "HashSet",
            "RandomState",
            "SystemTime",
            "Instant",
            "Mutex",
            "RwLock",
            "async",
            "await",
            "println",
            "eprintln",
            "unsafe",
        ],
        ..DEFAULT
    },
    ModuleRule {
        name: "cluster",
        paths: &["cluster/"],
        forbidden: &["durahub", "durahub_proto", "openraft", "sled", "lsm_tree"],
        except: &["durahub_proto::peer"],
        ..DEFAULT
    },
    ModuleRule {
        name: "cluster/src/raft",
        paths: &["cluster/src/raft/"],
        modules: Some(&[
            "transport",
            "peer",
            "metadata",
            "store",
            "platform",
            "net",
            "machine",
            "admission",
            "config",
            "error",
            "hash",
            "host",
            "metrics",
        ]),
        forbidden: &["durahub", "durahub_proto", "sled", "lsm_tree"],
        except: &["durahub_proto::peer"],
        ..DEFAULT
    },
    ModuleRule {
        name: "cluster/src/store",
        paths: &["cluster/src/store/"],
        modules: Some(&[
            "net", "machine", "config", "error", "hash", "host", "metrics", "platform",
        ]),
        forbidden: &["durahub", "durahub_proto", "openraft", "tonic"],
        ..DEFAULT
    },
    ModuleRule {
        name: "proto",
        paths: &["proto/"],
        forbidden: &["durahub", "durahub_cluster", "openraft", "sled"],
        services: true,
        ..DEFAULT
    },
];

/// Everything that a file names and must not. `path` is relative to the root of the project. `crates` are all
/// dependencies of the workspace, with underscores.
pub(crate) fn violations(path: &str, source: &Source, crates: &[String]) -> Vec<String> {
    if is_test(path) {
        return Vec::new();
    }
    let Some(rule) = rule_for(path) else {
        let text = "tests/server/architecture/modules.rs has no rule for this file";
        return Vec::from_iter(path.starts_with("src/").then(|| format!("{path}: {text}")));
    };
    let mut found = Vec::new();
    let mut refuse = |line: usize, what: &str| {
        found.push(format!("{path}:{line}: {} must not name {what}", rule.name))
    };
    for named in source.paths(&module_of(path)) {
        let segments: Vec<_> = named.segments.iter().map(String::as_str).collect();
        if is_refused(rule, &segments, crates) {
            refuse(named.line, &segments.join("::"));
        }
    }
    for token in source.tokens.iter().filter(|token| rule.words.contains(&token.text.as_str())) {
        refuse(token.line, &token.text);
    }
    // Only one file connects the engine and the cluster.
    if path.starts_with("src/") && path != STATE_MACHINE {
        let pairs = source.tokens.windows(2);
        for pair in pairs.filter(|pair| pair[0].text == "StateMachine" && pair[1].text == "for") {
            refuse(
                pair[0].line,
                &format!("an implementation of StateMachine: it belongs to {STATE_MACHINE}"),
            );
        }
    }
    found
}

const STATE_MACHINE: &str = "src/partition/state_machine.rs";

fn is_refused(rule: &ModuleRule, segments: &[&str], crates: &[String]) -> bool {
    let is_below = |prefix: &&str| {
        let prefix: Vec<_> = prefix.split("::").collect();
        segments.starts_with(&prefix)
    };
    let (first, second) = (segments[0], segments.get(1).copied().unwrap_or("*"));
    let is_own = first == "crate" || first == "durahub" && !rule.forbidden.contains(&"durahub");
    // Macros and items of the crate's root begin with an upper-case letter or have no module.
    let is_module = second == "*" || second.starts_with(|c: char| c.is_ascii_lowercase());
    let own_module = rule.name.rsplit('/').next().and_then(|name| name.split("::").next());
    let is_module_refused = is_own
        && is_module
        && rule
            .modules
            .is_some_and(|modules| Some(second) != own_module && !modules.contains(&second))
        && second != "input"
        && !rule.except.iter().any(is_below);
    let is_dependency = crates.iter().any(|name| name == first) || first == "std";
    let is_crate_refused =
        !is_own && is_dependency && rule.crates.is_some_and(|crates| !crates.contains(&first));
    let is_path_refused = rule.forbidden.iter().any(is_below) && !rule.except.iter().any(is_below);
    let is_service = |segment: &&str| {
        segment.ends_with("_service_server") || segment.ends_with("_service_client")
    };
    is_module_refused
        || is_crate_refused
        || is_path_refused
        || (!rule.services && segments.iter().any(is_service))
}

fn rule_for(path: &str) -> Option<&'static ModuleRule> {
    let length = |rule: &&ModuleRule| {
        let matching = rule.paths.iter().filter(|prefix| match prefix.strip_suffix('/') {
            Some(_) => path.starts_with(**prefix),
            None => path == **prefix,
        });
        matching.map(|prefix| prefix.len()).max().unwrap_or(0)
    };
    RULES.iter().max_by_key(length).filter(|rule| length(rule) > 0)
}

/// Files and directories (with a slash at the end) of the test modules that a file declares.
pub(crate) fn test_places(path: &str, source: &Source) -> Vec<String> {
    let heads = ["/mod.rs", "/lib.rs", "/main.rs"];
    let directory = heads.iter().find_map(|head| path.strip_suffix(head));
    let directory = directory.unwrap_or_else(|| path.trim_end_matches(".rs"));
    let places = |name: &&str| [format!("{directory}/{name}.rs"), format!("{directory}/{name}/")];
    source.test_modules().iter().flat_map(places).collect()
}

/// Tests and benches may import anything.
fn is_test(path: &str) -> bool {
    path.split('/').any(|part| matches!(part, "tests" | "tests.rs" | "benches"))
}

/// `engine/src/decide/plan.rs` is the module `decide::plan`.
pub(crate) fn module_of(path: &str) -> Vec<&str> {
    let inside = path.split_once("src/").map_or(path, |(_, inside)| inside).trim_end_matches(".rs");
    inside.split('/').filter(|part| !matches!(*part, "mod" | "lib" | "main")).collect()
}
