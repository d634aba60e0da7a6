//! A start reads all rows, and must not keep them in memory. Otherwise a node that runs well could never start again.

use std::time::{Duration, SystemTime};

use durahub_proto::wire;
use harness::TestServer;
use harness::nodes::{Cluster, ClusterOptions};

const DATA_MIB: u64 = 256;

fn peak_memory_mib(server: &TestServer) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{}/status", server.pid())).unwrap();
    let (_, rest) = status.split_once("VmHWM:").unwrap();
    rest.split_whitespace().next().unwrap().parse::<u64>().unwrap() / 1024
}

#[tokio::test]
async fn start_needs_much_less_memory_than_its_rows() {
    let options = ClusterOptions { members: 1, partitions: 1, ..Default::default() };
    let mut cluster = Cluster::prepare(options).await;
    cluster.add_args(&["--cache-mb=16"]);
    cluster.restart(1).await;
    let empty = peak_memory_mib(cluster.node(1));
    // LZ4 cannot shorten random text.
    let document: String = std::iter::repeat_with(fastrand::alphanumeric).take(512 << 10).collect();
    let client = cluster.client(1);
    for number in 0..2 * DATA_MIB {
        let start = wire::CreateInstanceRequest {
            instance_id: format!("invoice-{number}"),
            name: "Archive".into(),
            input: Some(document.as_str().into()),
            scheduled_start_timestamp: Some(
                (SystemTime::now() + Duration::from_secs(86_400)).into(),
            ),
            ..Default::default()
        };
        client.start_with(start).await;
    }
    cluster.terminate(1).await;

    cluster.restart(1).await;
    let added = peak_memory_mib(cluster.node(1)).saturating_sub(empty);
    println!("{DATA_MIB} MiB of rows add {added} MiB to a start");
    assert!(added < DATA_MIB / 2);
    let stored = cluster.client(1).get("invoice-0").await.unwrap().input.unwrap();
    assert!(stored.as_str() == document);
}
