//! Tests of the harness itself.

mod checker_tests;
mod transfer_checker_tests;

use std::io::BufRead as _;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use harness::server::listening;
use harness::wait::{output, until, until_time, within, within_time};

#[tokio::test]
async fn wait_returns_the_value_of_its_condition() {
    assert_eq!(within("a future is ready", async { 1 }).await, 1);
    let checks = AtomicU32::new(0);
    let third = || async { Some(checks.fetch_add(1, Relaxed)).filter(|checks| *checks == 2) };
    assert_eq!(until("the third check succeeds", third).await, 2);
}

#[tokio::test]
#[should_panic(
    expected = "did not happen within 50ms: the server starts (tests/server/harness_checks/mod.rs:"
)]
async fn expired_wait_for_a_future_names_what_did_not_happen() {
    let never = std::future::pending::<()>();
    within_time(Duration::from_millis(50), "the server starts", never).await;
}

#[tokio::test]
#[should_panic(expected = "did not happen within 50ms: the server starts; last: \"it is down\"")]
async fn expired_wait_for_a_condition_shows_its_last_error() {
    let check = || async { Err::<(), _>("it is down") };
    until_time(Duration::from_millis(50), "the server starts", check).await;
}

#[test]
#[cfg_attr(windows, ignore = "needs /usr/bin/env")]
fn command_without_variables_inherits_none() {
    let mut env = std::process::Command::new("/usr/bin/env");
    assert_eq!(output(env.env_clear().env("ONLY", "this")).stdout, b"ONLY=this\n");
}

#[test]
fn listening_line_is_found_among_others() {
    let line = r#"{"level":"INFO","fields":{"message":"listening","grpc":"127.0.0.1:1","http":"127.0.0.1:2","peer":"127.0.0.1:3"}}"#;
    let found = listening(line).expect("the line");
    assert_eq!((found.grpc.port(), found.http.port(), found.peer.port()), (1, 2, 3));
    let flat =
        r#"{"message":"listening","grpc":"127.0.0.1:1","http":"127.0.0.1:2","peer":"127.0.0.1:3"}"#;
    assert_eq!(listening(flat), Some(found));
    for other in ["durahub 0.1.0", r#"{"fields":{"message":"ready"}}"#, "{}"] {
        assert_eq!(listening(other), None);
    }
}

/// Runs this test in two more processes. Each of them takes more ports than one block has.
#[test]
fn test_processes_that_run_at_the_same_time_share_no_port() {
    const NAME: &str = "harness_checks::test_processes_that_run_at_the_same_time_share_no_port";
    const VARIABLE: &str = "DURAHUB_TEST_TAKES_PORTS";
    const PORTS: usize = 200;
    if std::env::var_os(VARIABLE).is_some() {
        (0..PORTS).for_each(|_| println!("port {}", harness::ports::free().port()));
        // The process keeps its ports until it ends. It ends when the test closes its standard input.
        std::io::stdin().read_line(&mut String::new()).unwrap();
        return;
    }
    let start = |_| {
        std::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", NAME, "--nocapture"])
            .env(VARIABLE, "1")
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap()
    };
    let mut processes: Vec<_> = (0..2).map(start).collect();
    let mut ports = Vec::new();
    for process in &mut processes {
        let lines = std::io::BufReader::new(process.stdout.as_mut().unwrap()).lines();
        let given =
            lines.filter_map(|line| line.unwrap().split_once("port ")?.1.parse::<u16>().ok());
        ports.extend(given.take(PORTS));
    }
    for mut process in processes {
        drop(process.stdin.take());
        process.wait().unwrap();
    }
    let different: std::collections::BTreeSet<u16> = ports.iter().copied().collect();
    assert_eq!((ports.len(), different.len()), (2 * PORTS, 2 * PORTS));
}
