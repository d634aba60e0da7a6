//! Measures CPU time and memory of an idle cluster. Run it by hand, with a release build, on a machine without other
//! load.
//!
//! ```text
//! cargo build --release
//! DURAHUB_TEST_BINARY=target/release/durahub \
//!   cargo test -p durahub-long-tests cluster::idle -- --ignored --nocapture
//! ```

use std::time::{Duration, Instant};

use harness::nodes::{Cluster, ClusterOptions};

/// Partitions of the cluster.
const PARTITIONS: u32 = 64;
/// How long the idle cluster is measured.
const WATCHED: Duration = Duration::from_secs(30);
/// Clock ticks per second in the CPU times of `/proc`. This number is the same on all common Linux systems.
const TICKS: f64 = 100.0;
/// Largest share of one core, and largest memory in bytes, that a node may use.
const CPU_LIMIT: f64 = 0.05;
const MEMORY_LIMIT: u64 = 150 << 20;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: needs a release build and an idle machine"]
#[allow(clippy::print_stderr)]
async fn idle_partitions_use_little_cpu_and_memory() {
    let options = ClusterOptions { partitions: PARTITIONS, ..ClusterOptions::default() };
    let mut cluster = Cluster::prepare(options).await;
    cluster.start_members_balanced().await;
    // The work after the start ends first.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let before: Vec<_> = (1..=3).map(|id| ticks(cluster.node(id).pid())).collect();
    let begun = Instant::now();
    tokio::time::sleep(WATCHED).await;
    let lasted = begun.elapsed().as_secs_f64();
    for id in 1..=3 {
        let pid = cluster.node(id).pid();
        let used = (ticks(pid) - before[id as usize - 1]) / TICKS / lasted;
        let memory = resident(pid);
        eprintln!(
            "node {id}, {PARTITIONS} idle partitions: {:.1} % of a core, {} MiB, {} threads",
            used * 100.0,
            memory >> 20,
            std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().count()
        );
        assert!(used < CPU_LIMIT, "node {id} uses {used} of a core");
        assert!(memory < MEMORY_LIMIT, "node {id} uses {memory} bytes");
    }
}

/// CPU time of a process since its start, in ticks.
fn ticks(pid: u32) -> f64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    // The program name in parentheses may contain spaces, so the fields are counted after it.
    let fields: Vec<&str> = text.rsplit_once(')').unwrap().1.split_whitespace().collect();
    let number = |at: usize| fields[at].parse::<f64>().unwrap();
    number(11) + number(12)
}

/// Memory of a process that is not shared with others, in bytes.
fn resident(pid: u32) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = text.lines().find(|line| line.starts_with("VmRSS:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<u64>().unwrap() << 10
}
