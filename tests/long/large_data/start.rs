//! A start that takes long.

use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::wait::until_time;

use super::{add_orders, command, run};

#[tokio::test(flavor = "multi_thread")]
async fn long_start_shows_its_progress_and_ends_at_a_signal() {
    let options = ClusterOptions { members: 1, partitions: 1, ..Default::default() };
    let mut cluster = Cluster::start_with_options(options).await;
    add_orders(cluster.node(1), 1500);
    // After this start, the next one spends its time in the check of the rows.
    cluster.terminate(1).await;
    cluster.restart(1).await;
    cluster.terminate(1).await;

    let library = crate::preload::compile("large_data/slow_reads.c");
    cluster.options_mut(1).env.push(("LD_PRELOAD".into(), library.display().to_string()));
    cluster.launch(1);
    let has_progress = async || match cluster.node(1).http_get("/readyz").await {
        Ok((503, text)) if text.contains("checking the stored rows") && !text.contains(" 0 %") => {
            Ok(())
        }
        other => Err(other),
    };
    until_time(CLUSTER_LIMIT, "the node has checked some rows", has_progress).await;
    assert_eq!(cluster.node(1).http_get("/livez").await.unwrap().0, 200);
    cluster.node(1).wait_for_log("still starting; checking the stored rows").await;
    assert!(cluster.node_mut(1).terminate().await.success());
    assert!(!cluster.node(1).log().contains("listening"), "the signal has waited for the start");

    cluster.options_mut(1).env.pop();
    cluster.restart(1).await;
    assert_eq!(
        run(&mut command(cluster.node(1), "instance list --count tag:region=eu")).trim(),
        "1500"
    );
}
