//! Random programs under the actions of a random operator, with real workers. `checker.py` compares their side effects with
//! what the operator was told.
//!
//! `EFFECT_SEEDS=0..2000 EFFECT_NODES=3 tests/run-with-tools effects::` runs other programs, or a cluster.

use std::ops::Range;
use std::path::Path;
use std::process::Command;

use harness::TestServer;
use harness::nodes::Cluster;
use harness::wait::output_time;

use crate::sdks::{PROGRAM_LIMIT, Sdk, provider_worker, skipped};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

async fn run_programs(worker: Command, default_seeds: Range<u32>) {
    let seeds = std::env::var("EFFECT_SEEDS").map_or(default_seeds, |text| {
        let (first, end) = text.split_once("..").expect("EFFECT_SEEDS is FIRST..END");
        first.parse().unwrap()..end.parse().unwrap()
    });
    let (cluster, server);
    let nodes = if std::env::var("EFFECT_NODES").is_ok_and(|count| count == "3") {
        cluster = Cluster::start().await;
        (1..=3).map(|id| cluster.node(id)).collect()
    } else {
        server = TestServer::start().await;
        vec![&server]
    };
    let mut command = Command::new("python3");
    command.arg(Path::new(ROOT).join("tests/tools/effects/run.py")).arg(format!("{seeds:?}"));
    command.args(nodes.iter().map(|it| format!("{},{}", it.addresses.grpc, it.addresses.http)));
    command.arg("--").arg(worker.get_program()).args(worker.get_args());
    command.current_dir(worker.get_current_dir().unwrap_or(Path::new(ROOT)));
    command.env("no_proxy", "*").env("PYTHONDONTWRITEBYTECODE", "1");

    let limit = PROGRAM_LIMIT * (1 + seeds.len() as u32 / 100);
    let output = output_time(limit, &mut command).unwrap();
    print!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

async fn run_with_sdk(sdk: Sdk, worker: &str, seeds: Range<u32>) {
    if !skipped() {
        sdk.install();
        run_programs(sdk.command(Path::new("../../effects").join(worker)), seeds).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn python() {
    run_with_sdk(Sdk::python(), "worker.py", 0..40).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn javascript() {
    run_with_sdk(Sdk::javascript(), "worker.mjs", 40..80).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn provider() {
    if !skipped() {
        run_programs(provider_worker(), 80..120).await;
    }
}
