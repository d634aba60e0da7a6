//! The server retries the activities of each real SDK (S23). `retries.py` runs the workers, and has the checks.

use std::process::Command;

use harness::TestServer;
use harness::wait::output_time;

use super::faults::Worker;
use crate::sdks::PROGRAM_LIMIT;

async fn retry_payouts(worker: Worker, sdk: &str) {
    let worker = worker.command();
    let server = TestServer::start_with_args(&["--ephemeral"]).await;
    let mut script = Command::new("python3");
    script.arg(harness::project("tests/tools/workers/retries.py")).arg(harness::binary());
    script.arg(server.addresses.grpc.to_string()).arg(sdk);
    script.arg(worker.get_program()).args(worker.get_args());
    if let Some(directory) = worker.get_current_dir() {
        script.current_dir(directory);
    }
    let ended = output_time(PROGRAM_LIMIT, &mut script).unwrap();
    assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
}

cases! {
    python: retry_payouts(Worker::Python, "python");
    javascript: retry_payouts(Worker::JavaScript, "javascript");
    java: retry_payouts(Worker::Java, "java");
    go: retry_payouts(Worker::Go, "go");
    dotnet: retry_payouts(Worker::Dotnet, "dotnet");
}
