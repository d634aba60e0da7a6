//! Random programs under the actions of a random operator, with real workers. `checker.py` compares their side effects with
//! what the operator was told.
//!
//! The tests `ledger_of_races` and `ledger_with_hidden_ends` run programs that give steps up, and `race_oracle.py` judges those.
//!
//! The tests `ledger_of_stops*` have parents that retry, stops at any time, and each command that runs steps again.
//! `stop_oracle.py` judges those.
//!
//! The tests `holds_*` have bugs that are held and fixed, terminations that are taken back, and kept generations.
//!
//! `TEST_SEEDS=0..2000 EFFECT_NODES=3 tests/run-with-tools effects::` runs other programs, or a cluster. In a cluster, the
//! tests of cancels, of the ledger and of subscriptions also kill nodes.

use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use harness::TestServer;
use harness::nodes::{Cluster, ClusterOptions};
use harness::wait::output_time;

use crate::sdks::{PROGRAM_LIMIT, Sdk, provider_worker};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

const TIME_BETWEEN_KILLS: Duration = Duration::from_secs(10);

const KINDS_WITH_KILLS: [&str; 8] = [
    "cancels",
    "ledger",
    "races",
    "hidden-ends",
    "stops",
    "stops-with-hidden-ends",
    "held-ledger",
    "subscriptions",
];

/// `run.py` lists the values of `kind`.
async fn run_programs(kind: &str, worker: Command, default_seeds: Range<u64>) {
    let mut command = Command::new("python3");
    command.arg(Path::new(ROOT).join("tests/tools/effects/run.py"));
    command.current_dir(worker.get_current_dir().unwrap_or_else(|| Path::new(ROOT)));
    run_script(command, kind, default_seeds, Some(worker)).await;
}

/// `race_run.py` lists the values of `kind`. This script has its own worker.
async fn run_races(kind: &str, default_seeds: Range<u64>) {
    let sdk = Sdk::python();
    sdk.install();
    run_script(sdk.command("../../effects/race_run.py"), kind, default_seeds, None).await;
}

/// A kill can lose the result of an activity, which is then sent again after a minute. If its name has never succeeded, the default
/// is ten minutes, which the programs would take for a hang.
async fn start_cluster() -> Cluster {
    let options = ClusterOptions { early_moves: true, ..Default::default() };
    let mut cluster = Cluster::prepare(options).await;
    cluster.add_args(&["--live-worker-grace=1m"]);
    cluster.start_members_balanced().await;
    cluster
}

async fn run_script(
    mut command: Command,
    kind: &str,
    default_seeds: Range<u64>,
    worker: Option<Command>,
) {
    let seeds = test_seeds::or(default_seeds);
    let mut cluster = None;
    let server;
    let nodes = if std::env::var("EFFECT_NODES").is_ok_and(|count| count == "3") {
        let cluster = &*cluster.insert(start_cluster().await);
        (1..=3).map(|id| cluster.node(id)).collect()
    } else {
        server = TestServer::start_with_early_moves().await;
        vec![&server]
    };
    let has_kills = KINDS_WITH_KILLS.contains(&kind) && nodes.len() > 1;
    command
        .arg(if has_kills { format!("{kind}-with-kills") } else { kind.to_owned() })
        .arg(format!("{seeds:?}"));
    command.args(nodes.iter().map(|it| format!("{},{}", it.addresses.grpc, it.addresses.http)));
    if let Some(worker) = worker {
        command.arg("--").arg(worker.get_program()).args(worker.get_args());
    }
    command.env("no_proxy", "*").env("PYTHONDONTWRITEBYTECODE", "1");

    let limit = PROGRAM_LIMIT * (1 + (seeds.end - seeds.start) as u32 / 100);
    let mut programs = tokio::task::spawn_blocking(move || output_time(limit, &mut command));
    let mut victim = 1;
    let output = loop {
        if let Ok(output) = tokio::time::timeout(TIME_BETWEEN_KILLS, &mut programs).await {
            break output.unwrap().unwrap();
        }
        if let Some(cluster) = cluster.as_mut().filter(|_| has_kills) {
            victim = victim % 3 + 1;
            cluster.kill9(victim);
            cluster.restart(victim).await;
        }
    };
    print!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

async fn run_with_sdk(kind: &str, sdk: Sdk, worker: &str, seeds: Range<u64>) {
    sdk.install();
    run_programs(kind, sdk.command(Path::new("../../effects").join(worker)), seeds).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn python() {
    run_with_sdk("repairs", Sdk::python(), "worker.py", 0..40).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn javascript() {
    run_with_sdk("repairs", Sdk::javascript(), "worker.mjs", 40..80).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn provider() {
    run_programs("repairs", provider_worker(), 80..120).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cancels_python() {
    run_with_sdk("cancels", Sdk::python(), "worker.py", 0..24).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cancels_javascript() {
    run_with_sdk("cancels", Sdk::javascript(), "worker.mjs", 24..48).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cancels_provider() {
    run_programs("cancels", provider_worker(), 48..72).await;
}

/// These seeds run each plot of `ledger_family.py` twice. With fewer, the script would not check what the plots have shown.
#[tokio::test(flavor = "multi_thread")]
async fn ledger() {
    run_with_sdk("ledger", Sdk::python(), "ledger_worker.py", 0..96).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ledger_of_races() {
    run_races("races", 0..200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ledger_with_hidden_ends() {
    run_races("hidden-ends", 200..260).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ledger_of_stops() {
    run_races("stops", 0..300).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ledger_of_stops_with_hidden_ends() {
    run_races("stops-with-hidden-ends", 300..400).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn scenes() {
    run_with_sdk("scenes", Sdk::python(), "ledger_worker.py", 0..5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn holds_in_python_programs() {
    run_with_sdk("held-repairs", Sdk::python(), "worker.py", 0..24).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn holds_in_javascript_programs() {
    run_with_sdk("held-repairs", Sdk::javascript(), "worker.mjs", 24..48).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn holds_in_ledger() {
    run_with_sdk("held-ledger", Sdk::python(), "ledger_worker.py", 0..40).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn holds_in_subscriptions() {
    run_with_sdk("subscriptions", Sdk::python(), "subscription_worker.py", 0..7).await;
}

/// This script starts its own servers.
#[test]
fn holds_across_restores() {
    let sdk = Sdk::python();
    sdk.install();
    let worker = sdk.command("../../effects/subscription_worker.py");
    let seeds = test_seeds::or(0..16);
    let mut command = Command::new("python3");
    command.arg(Path::new(ROOT).join("tests/tools/effects/restores.py"));
    command.arg(harness::binary()).arg(format!("{seeds:?}"));
    command.arg("--").arg(worker.get_program()).args(worker.get_args());
    command.env("no_proxy", "*").env("PYTHONDONTWRITEBYTECODE", "1");

    let output =
        output_time(PROGRAM_LIMIT * (1 + (seeds.end - seeds.start) as u32 / 100), &mut command)
            .unwrap();
    print!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
