//! Transfers between 20 entities, while the server is killed with `kill -9` again and again.
//!
//! Clients pay money into accounts, start orchestrations that lock two accounts and move money, and terminate some of
//! these orchestrations (`tests/harness/history_checker/transfer_model.rs`). Workers are killed together with the work
//! items that they hold. The server is killed at random moments and started again on its data directory. Transfers end
//! in every way: with and without unlocking the accounts, failed, continued as new, terminated. An account stores
//! every operation that it has carried out. The test checks these invariants of `docs/internals/invariants.md`:
//!
//! - S7: each operation is carried out exactly once. A transfer takes money from one account exactly when it adds
//!   money to the other;
//! - S10: no other operation changes an account between the balance that a transfer reads under its locks and the
//!   balance that it writes. At the end no account is locked, and no operation waits;
//! - L1, L3: after the last kill every transfer ends, although work was lost with workers and server.
//!
//! `DURAHUB_BANK_CYCLES` is the number of kills (default 20). `TEST_SEEDS` fixes the load and the moments of
//! the kills, but not the order in which the processes run.

use std::sync::Arc;
use std::time::{Duration, Instant};

use harness::TestServer;
use harness::wait::within_time;
use tokio::task::JoinSet;

use harness::history_checker::calls::{Gateways, channel};
use harness::history_checker::pace::Pace;
use harness::history_checker::recorded_history::RecordedHistory;
use harness::history_checker::{transfer_model, worker};

const CLIENTS: usize = 3;
/// Longest pause of a client between two requests, in milliseconds.
const PAUSE: u64 = 30;
const WORKERS: usize = 3;
/// Time between two kills of the server, in milliseconds.
const RUN_TIME: std::ops::Range<u64> = 100..900;
/// Time limit for all open work after the last kill: the grace period after a lost stream, with a margin.
const DRAIN: Duration = Duration::from_secs(90);

pub(crate) fn setting(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name}={value} is not a number")))
}

#[tokio::test(flavor = "multi_thread")]
async fn transfers_keep_the_total_and_release_all_locks() {
    let cycles = setting("DURAHUB_BANK_CYCLES").unwrap_or(20);
    let seed = test_seeds::one().unwrap_or_else(|| fastrand::u64(..1_000_000));
    let repeat = format!(
        "TEST_SEEDS={seed} DURAHUB_BANK_CYCLES={cycles} cargo test -p durahub-long-tests bank"
    );
    let began = Instant::now();
    let mut random = fastrand::Rng::with_seed(seed);
    let mut server = TestServer::start_with_early_moves().await;
    let address = server.addresses.grpc.to_string();
    let (gateways, recorded_history) =
        (Arc::<Gateways>::default(), Arc::<RecordedHistory>::default());
    gateways.add(1, channel(&address));

    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        let (gateways, recorded_history, random) =
            (Arc::clone(&gateways), Arc::clone(&recorded_history), random.fork());
        clients.spawn(async move {
            transfer_model::serve(
                &gateways,
                &recorded_history,
                &Pace::default(),
                random,
                (number, PAUSE),
            )
            .await;
        });
    }
    // Each worker has its own connection.
    let worker = |random: &mut fastrand::Rng| {
        tokio::spawn(worker::run(channel(&address), Arc::clone(&recorded_history), random.fork()))
    };
    let mut workers: Vec<_> = (0..WORKERS).map(|_| worker(&mut random)).collect();
    for _ in 0..cycles {
        let server_run = Instant::now() + Duration::from_millis(random.u64(RUN_TIME));
        while Instant::now() < server_run {
            tokio::time::sleep(Duration::from_millis(random.u64(20..200))).await;
            // The worker process is gone, and with it the work items that it held.
            let number = random.usize(..WORKERS);
            workers[number].abort();
            workers[number] = worker(&mut random);
        }
        server.restart_same_ports().await;
        assert_eq!(recorded_history.violations(), [""; 0], "to repeat: {repeat}");
    }
    recorded_history.end_load();
    within_time(DRAIN, "the clients end", clients.join_all()).await;

    let problems = transfer_model::settle(&gateways, &recorded_history, DRAIN).await;
    let (payments, transfers) = recorded_history.transfer_model.count();
    eprintln!(
        "seed {seed}: {cycles} kills, {payments} payments, {transfers} transfers in {:.1} s",
        began.elapsed().as_secs_f64()
    );
    let problems: Vec<_> =
        recorded_history.violations().into_iter().chain(problems).take(20).collect();
    assert!(problems.is_empty(), "{}\nto repeat: {repeat}", problems.join("\n"));
    assert!(transfers as u64 > cycles && payments as u64 > cycles, "the load was too small");
    workers.iter().for_each(|worker| worker.abort());
}
