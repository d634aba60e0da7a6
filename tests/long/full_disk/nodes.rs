//! Nodes with default settings on small disks, and the steps that fill and free these disks.
//!
//! `DURAHUB_DISK_MIB` replaces the sizes of the disks.

use std::process::Command;
use std::time::{Duration, Instant};

use durahub_proto::wire;
use futures::future::join_all;
use tonic::Code;

use super::SmallDisk;
use harness::actions::complete;
use harness::nodes::{Cluster, ClusterOptions};
use harness::wait::{output_time, until_time};
use harness::{Client, Program, TestServer, WorkerOptions};

/// The task hubs, and their tenths of all instances.
const HUBS: [(&str, usize); 3] = [("tenth", 1), ("to-half", 4), ("rest", 5)];
/// A node must accept new work within this time after a deletion.
pub(super) const RECOVERY_LIMIT: Duration = Duration::from_secs(120);
pub(super) const DISK_PRESSURE: &str = r#"durahub_pressure{source="disk"}"#;
/// A node that is short of space has freed all that it can when it has logged these lines in this order. The second
/// shortening purges the log up to the first one. Between the last two lines, the node measures its disk again.
const ALL_IS_FREED: [&str; 4] = [SHORTENED, SHORTENED, NO_COMPACTION, NO_COMPACTION];
pub(super) const SHORTENED: &str = "shortened the logs";
const NO_COMPACTION: &str = "no compaction can free disk space";

#[derive(Clone, Copy)]
pub(super) enum Deletion {
    Purge,
    Retention,
    TaskHub,
}

/// Nodes, each on its own disk. The servers end before their disks.
pub(super) struct Nodes {
    pub(super) cluster: Cluster,
    pub(super) disks: Vec<SmallDisk>,
    disk_bytes: u64,
}

impl Nodes {
    /// Creates the disks, and starts no process.
    pub(super) async fn prepare(members: u64, disk_mib: u64) -> Nodes {
        Nodes::prepare_partitions(members, disk_mib, 8).await
    }

    /// A single node always has the default number of partitions.
    pub(super) async fn prepare_partitions(members: u64, disk_mib: u64, partitions: u32) -> Nodes {
        let options = ClusterOptions { members, partitions, ..Default::default() };
        let mut cluster = Cluster::prepare(options).await;
        cluster.log_also(
            "durahub_cluster::node::store_tasks=debug,durahub_cluster::raft::log_storage=debug",
        );
        let disks: Vec<_> = (0..members).map(|_| SmallDisk::mount(disk_mib << 20)).collect();
        for (id, disk) in (1..).zip(&disks) {
            let options = cluster.options_mut(id);
            options.within = disk.host();
            options.task_hubs = HUBS.map(|(hub, _)| hub.to_owned()).into();
            if members == 1 {
                options.args.clear();
            }
        }
        Nodes { cluster, disks, disk_bytes: disk_mib << 20 }
    }

    pub(super) async fn start(members: u64, disk_mib: u64) -> Nodes {
        let mib = std::env::var("DURAHUB_DISK_MIB").map_or(disk_mib, |text| text.parse().unwrap());
        let mut nodes = Nodes::prepare(members, mib).await;
        nodes.cluster.start_nodes(1..=members).await;
        nodes
    }

    fn servers(&self) -> impl Iterator<Item = &TestServer> {
        (1..=self.cluster.options.members).map(|id| self.cluster.node(id))
    }

    /// The size of the live rows of the first node.
    pub(super) async fn row_bytes(&self) -> f64 {
        self.cluster.node(1).metric("durahub_store_row_bytes").await
    }

    /// Runs instances until each start is refused for lack of disk space, and the nodes can free no more.
    pub(super) async fn fill(&self, payload_bytes: usize) {
        self.fill_with(&start(payload_bytes)).await;
    }

    pub(super) async fn fill_with(&self, request: &wire::CreateInstanceRequest) {
        self.fill_until(request, |log| {
            let mut lines = log.lines();
            ALL_IS_FREED.iter().all(|message| lines.any(|line| line.contains(message)))
        })
        .await;
    }

    /// `is_full` gets what a node that is short of space has logged since the last accepted start.
    pub(super) async fn fill_until(
        &self,
        request: &wire::CreateInstanceRequest,
        is_full: impl Fn(&str) -> bool,
    ) {
        let payload_bytes = request.input.as_ref().map_or(1, |it| it.as_str().len());
        let client = self.cluster.node(1).client();
        let program = Program::new().orchestrator("End", |_| vec![complete(1, "")]);
        let _workers =
            HUBS.map(|(hub, _)| program.run(&client.in_hub(hub), WorkerOptions::default()));
        let hubs: Vec<_> = HUBS.iter().flat_map(|(hub, tenths)| vec![*hub; *tenths]).collect();
        let at_once = (2_000_000 / payload_bytes).min(100);
        let run_batch = async |first: usize| {
            let runs = (first..first + at_once).map(|number| {
                run_request(client.in_hub(hubs[number % hubs.len()]), request.clone())
            });
            join_all(runs).await.contains(&true)
        };
        let mut number = 0;
        loop {
            let log_starts: Vec<_> = self.servers().map(|server| server.log().len()).collect();
            let has_room = async || {
                if run_batch(number).await {
                    return Some(true);
                }
                tokio::time::sleep(Duration::from_millis(200)).await;
                let logs = self.logs_of_short_nodes(&log_starts).await;
                (!logs.is_empty() && logs.iter().all(|log| is_full(log))).then_some(false)
            };
            if !until_time(RECOVERY_LIMIT, "the nodes accept work or are full", has_room).await {
                break;
            }
            number += at_once;
        }
        eprintln!(
            "{number} instances of {payload_bytes} bytes fill {} % of the disk",
            self.percent_used()
        );
    }

    /// The logs of the nodes that are short of disk space, from these positions on.
    async fn logs_of_short_nodes(&self, starts: &[usize]) -> Vec<String> {
        let mut logs = Vec::new();
        for (server, start) in self.servers().zip(starts) {
            if server.metric(DISK_PRESSURE).await > 0.0 {
                logs.push(server.log().split_off(*start));
            }
        }
        logs
    }

    /// The largest size of a data directory without its reserve, in percent of the disk.
    pub(super) fn percent_used(&self) -> u64 {
        let bytes = |disk: &SmallDisk| disk.used_bytes("data") - disk.used_bytes("data/reserve");
        self.disks.iter().map(bytes).max().unwrap() * 100 / self.disk_bytes
    }

    /// Deletes all instances of a task hub.
    pub(super) fn delete(&self, hub: &str, deletion: Deletion) {
        self.try_delete(hub, deletion).unwrap();
    }

    pub(super) fn try_delete(&self, hub: &str, deletion: Deletion) -> Result<(), String> {
        let arguments: &[&str] = match deletion {
            Deletion::Purge => &["instance", "purge", "--all", "--task-hub", hub],
            Deletion::Retention => &["hub", "retention", hub, "--completed", "1s"],
            Deletion::TaskHub => &["hub", "delete", hub, "--yes"],
        };
        let mut command = Command::new(harness::binary());
        command.args(arguments).args(["--endpoint", &self.cluster.grpc(1)]);
        let output = output_time(5 * RECOVERY_LIMIT, &mut command).unwrap();
        match output.status.success() {
            true => Ok(()),
            false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
        }
    }

    pub(super) fn leave_free(&self, mib: u64) {
        self.leave_free_on(1, mib);
    }

    /// Resizes a file beside the data directory of a node, so that this many MiB are free.
    pub(super) fn leave_free_on(&self, id: usize, mib: u64) {
        let disk = &self.disks[id - 1];
        let ballast = disk.path("ballast");
        // A running node could take the space between the measurement and the allocation.
        let running = Some(self.cluster.node(id as u64)).filter(|it| it.has_process());
        running.inspect(|node| node.signal("STOP"));
        let bytes = self.disk_bytes - disk.used_bytes("data") - (mib << 20);
        // The file is never deleted, because the node would use the space at once.
        assert!(disk.inside(&["truncate", "-s", &bytes.to_string(), &ballast]));
        assert!(disk.inside(&["fallocate", "-l", &bytes.to_string(), &ballast]));
        running.inspect(|node| node.signal("CONT"));
    }

    /// Waits until the live rows of each node have at most this size.
    pub(super) async fn wait_for_rows(&self, bytes: f64) {
        for server in self.servers() {
            let are_deleted = async || match server.metric("durahub_store_row_bytes").await {
                rows if rows <= bytes => Ok(()),
                rows => Err(rows),
            };
            until_time(5 * RECOVERY_LIMIT, format!("at most {bytes} bytes remain"), are_deleted)
                .await;
        }
    }

    pub(super) async fn wait_until_all_accept_work(&self) {
        let began = Instant::now();
        for server in self.servers() {
            let is_normal = async || server.metric(DISK_PRESSURE).await == 0.0;
            until_time(RECOVERY_LIMIT, "the node has enough disk space", is_normal).await;
        }
        let client = self.cluster.node(1).client_in("rest");
        let accepts = async || client.rpc().start_instance(start(100)).await;
        until_time(RECOVERY_LIMIT, "the nodes accept work", accepts).await;
        eprintln!("the nodes accept work after {:?}", began.elapsed());
    }

    /// Waits until the idle nodes have returned the space, and restarts them.
    pub(super) async fn wait_until_empty(&mut self) {
        self.wait_for_rows(100_000.0).await;
        for (id, disk) in (1..).zip(&self.disks) {
            let is_small =
                async || match disk.used_bytes("data/sled") + disk.used_bytes("data/cold") {
                    ..=SMALL_DATABASE => Ok(()),
                    bytes => Err(bytes),
                };
            until_time(RECOVERY_LIMIT, "the database is small", is_small).await;
            assert!(self.cluster.node_mut(id).terminate().await.success());
            self.cluster.restart(id).await;
        }
    }

    pub(super) async fn delete_in_three_steps(&mut self, deletion: Deletion) {
        let rows = self.row_bytes().await;
        self.delete("tenth", deletion);
        self.wait_for_rows(rows * 0.95).await;
        self.delete("to-half", deletion);
        self.wait_for_rows(rows * 0.6).await;
        self.wait_until_all_accept_work().await;
        self.delete("rest", deletion);
        self.wait_until_empty().await;
    }
}

/// A node leaves up to 2 MiB in each of its nine shards.
const SMALL_DATABASE: u64 = 18 << 20;

/// The request for an instance whose input the server cannot compress. All inputs of one size are equal, so that an archive of
/// the data directory is small.
pub(super) fn start(payload_bytes: usize) -> wire::CreateInstanceRequest {
    let input = Some(harness::noise("input", payload_bytes).into());
    wire::CreateInstanceRequest { name: "End".into(), input, ..Default::default() }
}

/// Runs one instance to its end. Returns false if the node refuses it for lack of disk space.
pub(super) async fn run(client: Client, payload_bytes: usize) -> bool {
    run_request(client, start(payload_bytes)).await
}

async fn run_request(client: Client, request: wire::CreateInstanceRequest) -> bool {
    let starts_later = request.scheduled_start_timestamp.is_some();
    match client.rpc().start_instance(request).await {
        Ok(_) if starts_later => {}
        Ok(started) => drop(client.wait(&started.into_inner().instance_id).await),
        Err(refused) => {
            assert_eq!(refused.code(), Code::ResourceExhausted, "{refused:?}");
            return false;
        }
    }
    true
}
