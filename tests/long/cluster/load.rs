//! Recorded load on a cluster: clients behind a load balancer, a worker at every node, and a register in every
//! partition.

use std::sync::Arc;
use std::time::{Duration, Instant};

use durahub_cluster::placement::partition_of;
use tokio::task::JoinHandle;

use harness::history_checker::calls::{Gateways, channel};
use harness::history_checker::client_load::{self, LoadOptions};
use harness::history_checker::pace::Pace;
use harness::history_checker::recorded_history::{REGISTER, RecordedHistory};
use harness::history_checker::register::Registers;
use harness::history_checker::{checker, worker};
use harness::nodes::{CLUSTER_LIMIT, Cluster};
use harness::wait::{until_time, within_time};

/// The number of the first task hub of a cluster.
const DEFAULT_HUB: u32 = 1;
/// Fewer calls than a busy machine can handle, because the tests do not measure throughput.
const OPTIONS: LoadOptions =
    LoadOptions { clients: 6, open: 40, pause: 60, transfer_clients: (2, 400) };
/// Readers of each register.
const READERS: usize = 3;
const REGISTER_PAUSE: Duration = Duration::from_millis(60);
/// The load stays full for this time after a burst. It is long enough for the election after a fault.
const AFTER_BURST: Duration = Duration::from_secs(2);

/// Load that runs until [`Load::end`]. It is light, except for its [bursts](Load::burst).
pub(crate) struct Load {
    pub(crate) gateways: Arc<Gateways>,
    pub(crate) recorded_history: Arc<RecordedHistory>,
    pub(crate) registers: Registers,
    clients: JoinHandle<anyhow::Result<()>>,
    workers: Vec<(u64, JoinHandle<()>)>,
    pace: Pace,
    begun: Instant,
}

impl Load {
    /// Starts the load on all running nodes, with a burst.
    pub(crate) async fn begin(cluster: &Cluster) -> Load {
        let gateways = Arc::<Gateways>::default();
        for id in cluster.running() {
            gateways.add(id, channel(&cluster.grpc(id)));
        }
        let recorded_history = Arc::new(RecordedHistory::for_cluster());
        let pace = Pace::default();
        let registers = Registers::begin(
            &gateways,
            &one_per_partition(cluster, REGISTER),
            READERS,
            REGISTER_PAUSE,
            &pace,
        );
        let random = fastrand::Rng::new();
        let load = client_load::run(
            Arc::clone(&gateways),
            Arc::clone(&recorded_history),
            OPTIONS,
            pace.clone(),
            random,
        );
        let mut load = Load {
            gateways,
            recorded_history,
            registers,
            clients: tokio::spawn(load),
            workers: Vec::new(),
            pace,
            begun: Instant::now(),
        };
        for id in cluster.running() {
            load.add_worker(cluster, id);
        }
        load.burst(10).await;
        load
    }

    /// Starts a worker at this node.
    pub(crate) fn add_worker(&mut self, cluster: &Cluster, id: u64) {
        let channel = channel(&cluster.grpc(id));
        let run = worker::run(channel, Arc::clone(&self.recorded_history), fastrand::Rng::new());
        self.workers.push((id, tokio::spawn(run)));
    }

    /// Adds a node to the load balancer, and starts a worker at it.
    pub(crate) fn add_node(&mut self, cluster: &Cluster, id: u64) {
        self.gateways.add(id, channel(&cluster.grpc(id)));
        self.add_worker(cluster, id);
    }

    /// Removes a node from the load balancer, and stops its worker.
    pub(crate) fn remove_node(&mut self, id: u64) {
        self.gateways.remove(id);
        for (_, worker) in self.workers.extract_if(.., |(node, _)| *node == id) {
            worker.abort();
        }
    }

    /// Runs the full load until `count` more starts are acknowledged, and a little longer. Call it before each fault.
    pub(crate) async fn burst(&self, count: u64) {
        self.pace.set_full();
        let goal = self.recorded_history.acknowledged_starts() + count;
        let is_there = async || self.recorded_history.acknowledged_starts() > goal;
        until_time(CLUSTER_LIMIT, "the cluster accepts load", is_there).await;
        self.begin_burst();
    }

    /// Runs the full load for a short time, and does not wait. Call it before an outdated leader returns.
    pub(crate) fn begin_burst(&self) {
        self.pace.set_light_after(AFTER_BURST);
    }

    /// Waits until every partition has acknowledged a write after `now`.
    pub(crate) async fn wait_for_write_in_every_partition(&self, now: Instant) {
        for register in &self.registers.all {
            let is_written = async || register.last_acknowledged().is_some_and(|last| last > now);
            until_time(CLUSTER_LIMIT, format!("{} is written again", register.id), is_written)
                .await;
        }
    }

    /// The longest time since `since` without an acknowledged write in this partition.
    pub(crate) fn longest_gap(&self, partition: usize, since: Instant) -> Duration {
        self.registers.all[partition - 1].longest_gap_between(since, Instant::now())
    }

    /// Waits until the load contains each kind of operation.
    async fn wait_for_all_kinds(&self) {
        let is_whole = async || {
            let now = self.recorded_history.summary();
            let is_whole = now.purged > 0 && now.payments > 0 && now.transfers > 0;
            if is_whole { Ok(()) } else { Err(now.to_string()) }
        };
        until_time(CLUSTER_LIMIT, "the load contains purges, payments and transfers", is_whole)
            .await;
    }

    /// Ends the load, waits until all work is done, and checks everything that was recorded.
    #[allow(clippy::print_stderr)] // the test prints a summary of the run
    pub(crate) async fn end(self, cluster: &Cluster, name: &str) -> Figures {
        self.pace.set_full();
        self.wait_for_all_kinds().await;
        let lasted = self.begun.elapsed();
        let operations = self.registers.operations();
        let mut wrong = self.registers.end().await;
        self.recorded_history.end_load();
        let ended = within_time(CLUSTER_LIMIT, "the clients end", self.clients).await;
        ended.expect("no panic").expect("no error");
        let summary = self.recorded_history.summary();
        wrong.extend(
            checker::find_violations(&self.gateways, &self.recorded_history, CLUSTER_LIMIT).await,
        );
        for (_, worker) in self.workers {
            worker.abort();
        }
        wrong.extend(cluster.log_errors());
        let durations = self.recorded_history.durations();
        let failed = self.recorded_history.failed_calls();
        eprintln!(
            "{name}: {} in {:.0} s, {operations} register operations; orchestrations took {:?} (p50), {:?} (p99), \
             {:?} at most; {} calls failed for their callers",
            summary,
            lasted.as_secs_f64(),
            quantile(&durations, 500),
            quantile(&durations, 990),
            durations.last().copied().unwrap_or_default(),
            failed.len(),
        );
        let shown: Vec<_> = wrong.iter().take(20).map(|wrong| format!("- {wrong}")).collect();
        assert!(wrong.is_empty(), "{name}: {} violations:\n{}", wrong.len(), shown.join("\n"));
        Figures { ended: durations.len(), failed }
    }
}

/// The duration at this quantile, in thousandths. `durations` is sorted.
fn quantile(durations: &[Duration], share: usize) -> Duration {
    durations.get(durations.len() * share / 1000).copied().unwrap_or_default()
}

/// The results of a run.
pub(crate) struct Figures {
    /// Orchestrations whose end was reported to a client.
    pub(crate) ended: usize,
    /// Calls that failed although an SDK would have repeated them.
    pub(crate) failed: Vec<String>,
}

/// Ids that begin with `name`, one in each partition, in the order of partitions.
pub(crate) fn one_per_partition(cluster: &Cluster, name: &str) -> Vec<String> {
    let count = cluster.options.partitions;
    let ids = (1..=count).map(|partition| {
        let mut ids = (0..).map(|n| format!("{name}-{n}"));
        ids.find(|id| partition_of(DEFAULT_HUB, id, count).0 == partition).expect("one")
    });
    ids.collect()
}
