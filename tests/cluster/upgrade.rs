//! A rolling upgrade and a rollback under load. Run them by hand, because they need a second build.
//!
//! ```text
//! DURAHUB_PREVIOUS_BINARY=/tmp/durahub-before cargo test --test cluster upgrade -- --ignored
//! ```
//!
//! The rollback needs a previous build with the same command set and the same format of the data folder.

use std::ffi::OsString;

use crate::load::Load;
use crate::nodes::{Cluster, ClusterOptions, binary};

fn previous_binary() -> OsString {
    std::env::var_os("DURAHUB_PREVIOUS_BINARY").expect("DURAHUB_PREVIOUS_BINARY names a binary")
}

/// Starts a cluster with the previous build. Then replaces the program on one node after the other, once per build.
async fn replace_programs(builds: &[OsString]) {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    for id in 1..=3 {
        cluster.node_mut(id).binary = previous_binary();
        cluster.launch(id);
    }
    for id in 1..=3 {
        cluster.wait_until_ready(id).await;
    }
    cluster.wait_until_balanced(3).await;
    let load = Load::begin(&cluster).await;
    for build in builds {
        for id in 1..=3 {
            cluster.node_mut(id).binary.clone_from(build);
            cluster.terminate(id).await;
            cluster.restart(id).await;
            cluster.wait_until_balanced(3).await;
            load.wait_for_starts(100).await;
        }
    }
    let figures = load.end(&cluster, "upgrade").await;
    assert!(figures.failed.is_empty(), "calls failed: {:#?}", figures.failed);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs DURAHUB_PREVIOUS_BINARY"]
async fn rolling_upgrade_fails_no_call() {
    replace_programs(&[binary()]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs DURAHUB_PREVIOUS_BINARY"]
async fn rollback_fails_no_call() {
    replace_programs(&[binary(), previous_binary()]).await;
}
