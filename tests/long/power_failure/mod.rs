//! The power fails under load, with the real sled. The node must start again, and have every acknowledged call (S1).
//!
//! `power_failure/disk.c` drops the unsynced writes. `DURAHUB_POWER_FOLDERS` is the number of data directories of each test.
//! Each directory goes through six power failures.

#![cfg(target_os = "linux")]

use std::path::Path;

use durahub_proto::wire;
use harness::actions::{complete, schedule_task};
use harness::server::ServerOptions;
use harness::{Client, Program, TestServer, WorkerOptions};

/// The exit code of a process whose power has failed.
const POWER_FAILURE: i32 = 99;
/// Each client starts instances with inputs of its own size, in bytes.
const INPUT_BYTES: [usize; 8] = [100, 100, 3000, 20_000, 500_000, 500_000, 500_000, 500_000];
/// Each directory sees these moments and losses. `disk.c` explains them.
const FAILURES: [(&str, &str); 6] = [
    ("reuse", "growth"),
    ("write", "all"),
    ("reuse", "pages"),
    ("write", "pages"),
    ("reuse", "growth"),
    ("write", "growth"),
];
const COLD_FAILURES: [(&str, &str); 6] = [
    ("commit", "all"),
    ("commit", "pages"),
    ("cold", "growth"),
    ("write", "all"),
    ("commit", "pages"),
    ("commit", "all"),
];

/// What happens to one data directory.
#[derive(Clone, Copy, Default)]
struct Scenario<'a> {
    /// The end of all ids.
    suffix: &'a str,
    /// A small growth after which rows move to cold files. The failures then aim at the moves, and also lose unsynced names.
    move_bytes: Option<u64>,
}

fn directories(default: u64) -> u64 {
    std::env::var("DURAHUB_POWER_FOLDERS").map_or(default, |text| text.parse().unwrap())
}

fn input(id: &str) -> String {
    let client: usize = id.split('-').next().unwrap().parse().unwrap();
    format!("{id} {}", harness::noise(id, INPUT_BYTES[client]))
}

fn program() -> Program {
    Program::new()
        .orchestrator("Echo", |history| match history.result(1) {
            None => vec![schedule_task(1, "Length", history.input())],
            Some(length) => vec![complete(2, &length.unwrap())],
        })
        .activity("Length", |input| Ok(input.len().to_string()))
}

/// Runs one instance after the other until a call fails. Returns the ids of the acknowledged starts.
async fn run_instances(client: Client, prefix: String, suffix: String) -> Vec<String> {
    let mut acknowledged = Vec::new();
    for id in (0..).map(|count| format!("{prefix}-{count}{suffix}")) {
        let (instance_id, input) = (id.clone(), Some(input(&id).into()));
        let start = wire::CreateInstanceRequest {
            instance_id,
            name: "Echo".into(),
            input,
            ..Default::default()
        };
        if client.rpc().start_instance(start).await.is_err() {
            break;
        }
        acknowledged.push(id.clone());
        let wait = wire::GetInstanceRequest { instance_id: id, get_inputs_and_outputs: false };
        let _ = client.rpc().wait_for_instance_completion(wait).await;
    }
    acknowledged
}

/// Runs the load until the power fails. Returns the ids of the acknowledged starts.
async fn load_until_the_power_fails(
    server: &mut TestServer,
    round: usize,
    Scenario { suffix, move_bytes }: Scenario<'_>,
) -> Vec<String> {
    let _worker = program().run(&server.client(), WorkerOptions::default());
    // Larger inputs would arrive faster than such small files can take them, and no move would end.
    let largest_input = move_bytes.map_or(usize::MAX, |bytes| bytes as usize / 20);
    let clients = INPUT_BYTES.partition_point(|bytes| *bytes <= largest_input);
    let clients = (0..clients).map(|number| {
        run_instances(server.client(), format!("{number}-{round}"), suffix.to_owned())
    });
    let clients: tokio::task::JoinSet<_> = clients.collect();
    assert_eq!(server.ended().await.code(), Some(POWER_FAILURE));
    clients.join_all().await.concat()
}

/// Replaces the data directory by the one that `names.h` has built.
fn lose_unsynced_names(data: &Path, names: &Path) {
    std::fs::remove_dir_all(data).unwrap();
    std::fs::rename(names.join("data"), data).unwrap();
    std::fs::remove_dir_all(names).unwrap();
}

async fn check_directory(library: &Path, seed: u64, scenario: Scenario<'_>) -> TestServer {
    let (has_early_moves, mut random) =
        (scenario.move_bytes.is_some(), fastrand::Rng::with_seed(seed));
    let args = vec!["--partitions=2".to_owned(), "--max-instance-id-length=1000".to_owned()];
    let mut plain = ServerOptions { args, ..Default::default() };
    if let Some(move_bytes) = scenario.move_bytes {
        plain.move_rows_after(move_bytes);
    }
    let mut server = TestServer::start_with(plain.clone()).await;
    let (data, mut acknowledged) = (server.data_dir(), Vec::new());
    let (armed, names) = (data.with_file_name("armed"), data.with_file_name("names"));
    let failures = if has_early_moves { COLD_FAILURES } else { FAILURES };
    for (round, (moment, loss)) in failures.into_iter().enumerate() {
        let count = match moment {
            "reuse" => random.u32(1..12),
            "commit" => random.u32(5..40),
            _ => random.u32(1..80),
        };
        let env = [
            ("LD_PRELOAD", library.display().to_string()),
            ("POWER_FOLDER", data.display().to_string()),
            ("POWER_ARMED", armed.display().to_string()),
            ("POWER_MOMENT", format!("{moment} {count}")),
            ("POWER_LOSS", loss.to_owned()),
        ];
        let mut options = plain.clone();
        options.env.extend(env.map(|(name, value)| (name.to_owned(), value)));
        if has_early_moves {
            std::fs::create_dir(&names).unwrap();
            options.env.push(("POWER_NAMES".to_owned(), names.display().to_string()));
        }
        server.set_options(options);
        server.restart().await;
        // The power also fails during compactions.
        let mut compact = tokio::process::Command::new(harness::binary());
        compact.args(["cluster", "compact", "--endpoint", &server.addresses.grpc.to_string()]);
        let compaction = (round == 3).then(|| compact.kill_on_drop(true).output());
        if compaction.is_some() {
            let copy = async || data.join("sled").read_dir().unwrap().count() > 5;
            harness::wait::until("a compaction begins", copy).await;
        }
        std::fs::write(&armed, "").unwrap();
        acknowledged.extend(load_until_the_power_fails(&mut server, round, scenario).await);
        std::fs::remove_file(&armed).unwrap();
        if has_early_moves {
            lose_unsynced_names(&data, &names);
        }
    }
    server.set_options(plain);
    server.restart().await;
    let client = server.client();
    let _worker = program().run(&client, WorkerOptions::default());
    assert!(acknowledged.len() > FAILURES.len(), "the load has hardly begun");
    for id in &acknowledged {
        let state = client.get(id).await.unwrap_or_else(|| panic!("{id} was acknowledged"));
        assert!(state.input.map(String::from) == Some(input(id)), "{id} has another input");
        assert_eq!(client.output(id).await, input(id).len().to_string(), "{id}");
    }
    server
}

#[tokio::test(flavor = "multi_thread")]
async fn node_starts_with_all_acknowledged_calls_after_each_power_failure() {
    let library = crate::preload::compile("power_failure/disk.c");
    for seed in 0..directories(6) {
        check_directory(&library, seed, Scenario::default()).await;
    }
}

/// With long keys, sled stores index pages in separate files.
#[tokio::test(flavor = "multi_thread")]
async fn instances_with_long_ids_survive_each_power_failure() {
    let library = crate::preload::compile("power_failure/disk.c");
    let (suffix, mut blobs) = ("注".repeat(250), 0);
    for seed in 0..directories(2) {
        let scenario = Scenario { suffix: &suffix, ..Scenario::default() };
        let server = check_directory(&library, seed, scenario).await;
        let shards = server.data_dir().join("sled").read_dir().unwrap();
        let files = shards.filter_map(|shard| shard.unwrap().path().join("blobs").read_dir().ok());
        blobs += files.flatten().count();
    }
    assert!(blobs > 0, "no page was large enough");
}

#[tokio::test(flavor = "multi_thread")]
async fn cold_rows_survive_the_loss_of_unsynced_names() {
    let library = crate::preload::compile("power_failure/disk.c");
    for seed in 0..directories(1) {
        let move_bytes = Some(if seed.is_multiple_of(2) { 1 << 20 } else { 64 << 10 });
        let scenario = Scenario { move_bytes, ..Scenario::default() };
        let server = check_directory(&library, seed, scenario).await;
        assert!(server.metric("durahub_store_cold_bytes").await > 0.0, "no row has moved");
    }
}
