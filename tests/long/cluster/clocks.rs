//! A node with a wrong clock.

use std::process::Command;

use harness::nodes::{Cluster, ClusterOptions};
use harness::wait::{output, until};

/// A library for `LD_PRELOAD` that sets the wall clock of a process one hour ahead.
const ONE_HOUR_AHEAD: &str = "
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, clock, time);
    if (clock == CLOCK_REALTIME) time->tv_sec += 3600;
    return result;
}";

#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_wrong_clock_reports_the_difference() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("clock.c"), ONE_HOUR_AHEAD).unwrap();
    let mut compile = Command::new("cc");
    compile.current_dir(&folder).args(["-shared", "-fPIC", "clock.c", "-o", "clock.so"]);
    assert!(output(&mut compile).status.success());

    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    let library = folder.path().join("clock.so").display().to_string();
    cluster.options_mut(3).env.push(("LD_PRELOAD".into(), library));
    (1..=3).for_each(|id| cluster.launch(id));
    for (id, minutes) in [(3, 60.0), (1, 0.0), (2, 0.0)] {
        cluster.wait_until_ready(id).await;
        let is_measured = async || {
            let page = cluster.metrics(id).await;
            let skew = page.lines().find_map(|it| it.strip_prefix("durahub_clock_skew_seconds "));
            skew.is_some_and(|seconds| (seconds.parse::<f64>().unwrap() / 60.0).round() == minutes)
        };
        until(format!("node {id} is {minutes} minutes ahead"), is_measured).await;
    }
    let has_warned = async || cluster.log_text(3).contains("the clock of this node differs");
    until("node 3 logs a warning", has_warned).await;
}
