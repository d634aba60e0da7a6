//! The crash test: the server is killed with `kill -9` again and again while it is under load.
//!
//! Clients start orchestrations and raise events, and a worker runs them, all over gRPC. The server is killed at
//! random moments and restarted with the same data directory and addresses. The test records every request and every
//! acknowledgement. After the last kill the load ends, and all instances must end. Then the checker compares the
//! recorded history with the server (`tests/harness/history_checker/`). It verifies these invariants of
//! `docs/internals/invariants.md`:
//!
//! - S1: every acknowledged start completes with the right output. No acknowledged event or activity result is lost;
//! - S3: the history that a worker has received never changes;
//! - S5: each scheduled task has one terminal event, and there is no result without a task;
//! - S6: timers fire once, and not early;
//! - S7: events arrive in the order of their sender, and only once unless the client had to repeat the call;
//! - S10, S11: locks exclude each other, and none remains. No data of a purged instance remains;
//! - L1, L3: after the last kill every instance ends, although work was lost with the server.
//!
//! The kernel keeps the pages that a killed process has written. Therefore this test finds data that was acknowledged
//! before it was written, but not data that was acknowledged before it was synced to disk. Only a power failure would
//! show the latter.
//!
//! `DURAHUB_CRASH_CYCLES` is the number of kills (default 30). `TEST_SEEDS` fixes the load and the moments of
//! the kills, but not the order in which the processes run. Repeat a failing seed several times.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};

use crate::bank::setting;
use harness::TestServer;
use harness::history_checker::calls::{Gateways, channel};
use harness::history_checker::client_load::LoadOptions;
use harness::history_checker::pace::Pace;
use harness::history_checker::recorded_history::RecordedHistory;
use harness::history_checker::{checker, client_load, worker};
use harness::wait::{until, within};

/// Time between the first accepted start and the kill, in milliseconds.
const RUN_TIME: std::ops::Range<u64> = 50..600;

/// Time limit for all open work after the last kill (L1), with a margin for a debug build.
const DRAIN: Duration = Duration::from_secs(60);

#[test]
fn acknowledged_work_survives_kill_9() {
    let cycles: u64 = setting("DURAHUB_CRASH_CYCLES").unwrap_or(30);
    let seed: u64 = test_seeds::one().unwrap_or_else(|| fastrand::u64(..1_000_000));
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    if let Err(failure) = runtime.block_on(crash(cycles, seed)) {
        panic!(
            "{failure:#}\n\nto repeat:\n  \
             TEST_SEEDS={seed} DURAHUB_CRASH_CYCLES={cycles} cargo test -p durahub-long-tests crash::acknowledged\n"
        );
    }
}

async fn crash(cycles: u64, seed: u64) -> anyhow::Result<()> {
    let began = Instant::now();
    let mut server = TestServer::start_with_early_moves().await;
    let recorded_history = Arc::new(RecordedHistory::default());
    let outcome = cycles_of_load(&mut server, &recorded_history, cycles, seed).await;

    let summary = recorded_history.summary();
    eprintln!("seed {seed}: {cycles} kills, {summary} in {:.1} s", began.elapsed().as_secs_f64());
    let violations = match outcome {
        Ok(found) => found,
        Err(failure) => [recorded_history.violations(), vec![format!("{failure:#}")]].concat(),
    };
    if !violations.is_empty() {
        let shown: Vec<_> =
            violations.iter().take(20).map(|violation| format!("- {violation}")).collect();
        bail!(
            "{} violations:\n{}\n{summary}\ndata folder and log: {}",
            violations.len(),
            shown.join("\n"),
            server.keep_directory().display()
        );
    }
    // A load without interrupted work would prove nothing.
    ensure!(
        summary.starts >= cycles && summary.attempts >= summary.starts,
        "the load was too small: {summary}"
    );
    ensure!(cycles < 10 || summary.repeated > 0, "no kill interrupted an activity: {summary}");
    Ok(())
}

/// Kills and restarts the server under load, and returns all violations. Stops at the first violation that is found
/// during the load.
async fn cycles_of_load(
    server: &mut TestServer,
    recorded_history: &Arc<RecordedHistory>,
    cycles: u64,
    seed: u64,
) -> anyhow::Result<Vec<String>> {
    let mut random = fastrand::Rng::with_seed(seed);
    let channel = channel(&server.addresses.grpc.to_string());
    let gateways = Arc::new(Gateways::default());
    gateways.add(1, channel.clone());
    let options = LoadOptions { clients: 6, open: 48, pause: 0, transfer_clients: (2, 100) };
    let clients = client_load::run(
        Arc::clone(&gateways),
        Arc::clone(recorded_history),
        options,
        Pace::default(),
        random.fork(),
    );
    let load = tokio::spawn(clients);
    let worker = tokio::spawn(worker::run(channel, Arc::clone(recorded_history), random.fork()));

    for cycle in 1..=cycles {
        // The time until the next kill begins when the server accepts load.
        let before = recorded_history.acknowledged_starts();
        let takes_load = async || recorded_history.acknowledged_starts() > before;
        until(format!("the server accepts load in run {cycle}"), takes_load).await;
        tokio::time::sleep(Duration::from_millis(random.u64(RUN_TIME))).await;
        server.assert_runs("was killed");
        server.kill9();
        recorded_history.begin_next_run();
        ensure!(recorded_history.violations().is_empty(), "stopped after kill number {cycle}");
        server.restart_same_ports().await;
    }
    recorded_history.end_load();
    within("the load ends", load).await??;
    ensure!(recorded_history.violations().is_empty(), "stopped when the load had ended");
    let found = checker::find_violations(&gateways, recorded_history, DRAIN).await;
    worker.abort();
    Ok(found)
}
