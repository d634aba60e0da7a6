//! A running node cannot read its own log.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use harness::nodes::{Cluster, ClusterOptions};

#[tokio::test(flavor = "multi_thread")]
async fn failed_read_of_the_log_ends_the_node_and_the_others_serve() {
    let mut cluster =
        Cluster::prepare(ClusterOptions { partitions: 2, ..Default::default() }).await;
    // Each group then keeps only 1 MiB of its log in memory.
    cluster.add_args(&["--cache-mb=16"]);
    cluster.start_members_balanced().await;
    cluster.terminate(3).await;
    let input = "x".repeat(400_000);
    for number in 0..70 {
        cluster.client(1).start(&format!("old-{number}"), "Archive", &input).await;
    }

    // A leader reads its old segments when the stopped node catches up. It may already hold a message of 4 MiB for this node, which
    // is all that one partition has in one segment. So three segments are damaged.
    let status = cluster.status(1).await;
    let damaged = status.groups[1].leader.unwrap();
    for number in 1..=3 {
        let segment = cluster.data(damaged).join(format!("log/000000000{number}.segment"));
        let segment = File::options().write(true).open(segment).unwrap();
        segment.write_all_at(&vec![0; 8 << 20], 0).unwrap();
    }
    cluster.launch(3);

    assert_eq!(cluster.wait_for_end(damaged).await.code(), Some(74));
    let log = cluster.log_text(damaged);
    let fault = log.lines().find(|line| line.contains("storage fault, the process exits")).unwrap();
    for part in
        ["the Raft group of partition", "a stored log record is corrupt", "docs/recovery.md"]
    {
        assert!(fault.contains(part), "{fault}");
    }

    cluster.wait_until_ready(3).await;
    let others = cluster.running();
    assert_eq!(others.len(), 2);
    let others_lead = |it: &durahub_proto::peer::StatusResponse| {
        it.groups.iter().all(|group| group.leader.is_some_and(|leader| leader != damaged))
    };
    cluster.wait_for_status(3, "the other nodes lead", others_lead).await;
    for (number, node) in (0..30).zip(others.into_iter().cycle()) {
        let client = cluster.client(node);
        client.start(&format!("new-{number}"), "Archive", "").await;
        assert!(client.get(&format!("old-{number}")).await.is_some());
    }

    let (code, log) = cluster.start_refused(damaged).await;
    assert_eq!(code, Some(78), "{log}");
    assert!(log.contains("0000000001.segment is damaged"), "{log}");
}
