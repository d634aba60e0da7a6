//! Nodes with default settings fill their disks until they refuse new work. Deletions then end no process, and the nodes
//! accept new work again without a restart.
//!
//! `DURAHUB_DISK_MIB` replaces the sizes of the disks.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use durahub_proto::wire;
use futures::future::join_all;
use tonic::Code;

use super::{SmallDisk, on_small_disk};
use harness::actions::complete;
use harness::server::{ServerOptions, previous_binary};
use harness::wait::{output_time, until_time};
use harness::{Client, Program, TestServer, WorkerOptions, ports};

/// The task hubs, and their tenths of all instances.
const HUBS: [(&str, usize); 3] = [("tenth", 1), ("to-half", 4), ("rest", 5)];
/// A node must accept new work within this time after a deletion.
const RECOVERY_LIMIT: Duration = Duration::from_secs(120);
/// The disk counts as full when the node has refused starts for this time. A compaction can end a shorter refusal.
const REFUSAL_TIME: Duration = Duration::from_secs(8);

#[derive(Clone, Copy)]
enum Deletion {
    Purge,
    Retention,
    TaskHub,
}

/// Nodes, each on its own disk. The servers end before their disks.
struct Nodes {
    servers: Vec<TestServer>,
    disks: Vec<SmallDisk>,
    disk_bytes: u64,
}

impl Nodes {
    async fn start(count: usize, disk_mib: u64, options: ServerOptions) -> Option<Nodes> {
        let mib = std::env::var("DURAHUB_DISK_MIB").map_or(disk_mib, |text| text.parse().unwrap());
        let disks: Vec<_> =
            (0..count).map(|_| SmallDisk::mount(mib << 20)).collect::<Option<_>>()?;
        let peers: Vec<_> = (0..count).map(|_| ports::free()).collect();
        let members: Vec<_> = (1..).zip(&peers).map(|(id, peer)| format!("{id}={peer}")).collect();
        let servers = disks.iter().zip(peers).zip(1..).map(|((disk, peer), id)| {
            let args =
                [format!("--node-id={id}"), format!("--initial-cluster={}", members.join(","))];
            let (args, peer) = (args.into(), Some(peer));
            let task_hubs = HUBS.map(|(hub, _)| hub.to_owned()).into();
            on_small_disk(disk, ServerOptions { args, peer, task_hubs, ..options.clone() })
        });
        Some(Nodes { servers: join_all(servers).await, disks, disk_bytes: mib << 20 })
    }

    /// Runs instances until each start is refused for lack of disk space.
    async fn fill(&self, payload_bytes: usize) {
        let client = self.servers[0].client();
        let program = Program::new().orchestrator("End", |_| vec![complete(1, "")]);
        let _workers =
            HUBS.map(|(hub, _)| program.run(&client.in_hub(hub), WorkerOptions::default()));
        let hubs: Vec<_> = HUBS.iter().flat_map(|(hub, tenths)| vec![*hub; *tenths]).collect();
        let at_once = (2_000_000 / payload_bytes).min(100);
        let (mut accepted_at, mut number) = (Instant::now(), 0);
        while accepted_at.elapsed() < REFUSAL_TIME {
            let runs = (number..number + at_once)
                .map(|number| run(client.in_hub(hubs[number % hubs.len()]), payload_bytes));
            match join_all(runs).await.contains(&true) {
                true => (accepted_at, number) = (Instant::now(), number + at_once),
                false => tokio::time::sleep(Duration::from_millis(200)).await,
            }
        }
        eprintln!(
            "{number} instances of {payload_bytes} bytes fill {} % of the disk",
            self.percent_used()
        );
    }

    /// The largest size of a data folder without its reserve, in percent of the disk.
    fn percent_used(&self) -> u64 {
        let bytes = |disk: &SmallDisk| disk.used_bytes("data") - disk.used_bytes("data/reserve");
        self.disks.iter().map(bytes).max().unwrap() * 100 / self.disk_bytes
    }

    /// Deletes all instances of a task hub.
    fn delete(&self, hub: &str, deletion: Deletion) {
        self.try_delete(hub, deletion).unwrap();
    }

    fn try_delete(&self, hub: &str, deletion: Deletion) -> Result<(), String> {
        let arguments: &[&str] = match deletion {
            Deletion::Purge => &["instance", "purge", "--all", "--task-hub", hub],
            Deletion::Retention => &["hub", "retention", hub, "--completed", "1s"],
            Deletion::TaskHub => &["hub", "delete", hub, "--yes"],
        };
        let mut command = Command::new(env!("CARGO_BIN_EXE_durahub"));
        command.args(arguments).args(["--endpoint", &self.servers[0].addresses.grpc.to_string()]);
        let output = output_time(5 * RECOVERY_LIMIT, &mut command).unwrap();
        match output.status.success() {
            true => Ok(()),
            false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
        }
    }

    /// Resizes a file beside the data folder of the first node, so that this many MiB are free.
    fn leave_free(&self, mib: u64) {
        let (disk, ballast) = (&self.disks[0], self.disks[0].path("ballast"));
        let bytes = self.disk_bytes - disk.used_bytes("data") - (mib << 20);
        // The file is never deleted, because the node would use the space at once.
        assert!(disk.inside(&["truncate", "-s", &bytes.to_string(), &ballast]));
        assert!(disk.inside(&["fallocate", "-l", &bytes.to_string(), &ballast]));
    }

    /// Waits until the live rows of each node have at most this size.
    async fn wait_for_rows(&self, bytes: f64) {
        for server in &self.servers {
            let are_deleted = async || match server.metric("durahub_store_row_bytes").await {
                rows if rows <= bytes => Ok(()),
                rows => Err(rows),
            };
            until_time(5 * RECOVERY_LIMIT, format!("at most {bytes} bytes remain"), are_deleted)
                .await;
        }
    }

    async fn wait_until_all_accept_work(&self) {
        let began = Instant::now();
        for server in &self.servers {
            let is_normal =
                async || server.metric(r#"durahub_pressure{source="disk"}"#).await == 0.0;
            until_time(RECOVERY_LIMIT, "the node has enough disk space", is_normal).await;
        }
        let client = self.servers[0].client_in("rest");
        let accepts = async || client.rpc().start_instance(start(100)).await;
        until_time(RECOVERY_LIMIT, "the nodes accept work", accepts).await;
        eprintln!("the nodes accept work after {:?}", began.elapsed());
    }

    /// Waits until the idle nodes have returned the space, and restarts them.
    async fn wait_until_empty(&mut self) {
        self.wait_for_rows(100_000.0).await;
        for (server, disk) in self.servers.iter_mut().zip(&self.disks) {
            let is_small = async || match disk.used_bytes("data/sled") {
                ..=SMALL_DATABASE => Ok(()),
                bytes => Err(bytes),
            };
            until_time(RECOVERY_LIMIT, "the database is small", is_small).await;
            assert!(server.terminate().await.success());
            server.restart_same_ports().await;
        }
    }

    async fn delete_in_three_steps(&mut self, deletion: Deletion) {
        let rows = self.servers[0].metric("durahub_store_row_bytes").await;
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

/// The request for an instance whose input cannot be compressed.
fn start(payload_bytes: usize) -> wire::CreateInstanceRequest {
    let input = Some(harness::noise(&fastrand::u32(..).to_string(), payload_bytes).into());
    wire::CreateInstanceRequest { name: "End".into(), input, ..Default::default() }
}

/// Runs one instance to its end. Returns false if the node refuses it for lack of disk space.
async fn run(client: Client, payload_bytes: usize) -> bool {
    match client.rpc().start_instance(start(payload_bytes)).await {
        Ok(started) => drop(client.wait(&started.into_inner().instance_id).await),
        Err(refused) => {
            assert_eq!(refused.code(), Code::ResourceExhausted, "{refused:?}");
            return false;
        }
    }
    true
}

async fn fill_and_delete(count: usize, disk_mib: u64, payload_bytes: usize, deletion: Deletion) {
    let Some(mut nodes) = Nodes::start(count, disk_mib, ServerOptions::default()).await else {
        return;
    };
    nodes.fill(payload_bytes).await;
    assert!(nodes.percent_used() >= 60, "the nodes refuse work too early");
    nodes.delete_in_three_steps(deletion).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_of_large_instances_frees_a_full_disk() {
    fill_and_delete(1, 400, 1_000_000, Deletion::Purge).await;
}

/// The node has seen no growth before these starts, and they can fill its disk within a second.
#[tokio::test(flavor = "multi_thread")]
async fn idle_node_with_little_space_refuses_a_burst_of_starts_in_time() {
    let Some(nodes) = Nodes::start(1, 200, ServerOptions::default()).await else { return };
    let (server, request) = (&nodes.servers[0], start(1_000_000));
    nodes.leave_free(26);
    let is_measured = async || server.metric("durahub_disk_free_bytes").await < 30e6;
    until_time(RECOVERY_LIMIT, "the node has measured its disk", is_measured).await;
    // The next measurement finds no growth.
    tokio::time::sleep(Duration::from_secs(10)).await;
    let start = async || server.client_in("rest").rpc().start_instance(request.clone()).await;
    start().await.expect("the node accepts work before the burst");
    let refused = loop {
        if let Err(refused) = start().await {
            break refused;
        }
    };
    assert_eq!(refused.code(), Code::ResourceExhausted, "{refused:?}");
    assert!(refused.message().contains("disk space"), "{refused:?}");
    nodes.delete("rest", Deletion::TaskHub);
    nodes.wait_for_rows(100_000.0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_frees_a_full_disk() {
    fill_and_delete(1, 160, 5000, Deletion::Retention).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_of_task_hubs_with_small_instances_frees_a_full_disk() {
    fill_and_delete(1, 96, 100, Deletion::TaskHub).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn purge_frees_the_full_disks_of_three_nodes() {
    fill_and_delete(3, 256, 50_000, Deletion::Purge).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn node_starts_and_purges_on_a_disk_without_a_free_byte() {
    let Some(mut nodes) = Nodes::start(1, 256, ServerOptions::default()).await else { return };
    nodes.fill(50_000).await;
    nodes.servers[0].kill9();
    let ballast = format!("of={}", nodes.disks[0].path("ballast"));
    assert!(!nodes.disks[0].inside(&["dd", "if=/dev/zero", &ballast]), "the disk becomes full");
    nodes.servers[0].restart().await;
    nodes.delete_in_three_steps(Deletion::Purge).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn folder_that_the_previous_version_has_filled_can_be_purged() {
    let previous = ServerOptions { program: Some(previous_binary()), ..Default::default() };
    let Some(mut nodes) = Nodes::start(1, 600, previous).await else { return };
    nodes.fill(20_000).await;
    assert!(nodes.percent_used() >= 85);
    let server = &mut nodes.servers[0];
    server.set_options(ServerOptions { program: None, ..server.options().clone() });
    server.restart().await;
    server.wait_for_log("prepared the database for a purge on a full disk").await;
    let rows = server.metric("durahub_store_row_bytes").await;
    let before = nodes.disks[0].used_bytes("data/sled");
    nodes.delete("tenth", Deletion::Purge);
    nodes.delete("to-half", Deletion::Purge);
    nodes.wait_for_rows(rows * 0.6).await;
    let after = nodes.disks[0].used_bytes("data/sled");
    assert!(after <= before + before / 100, "{before} bytes before the purge, {after} after it");

    nodes.servers[0].kill9();
    nodes.servers[0].restart().await;
    nodes.wait_for_rows(rows * 0.6).await;
    nodes.delete("rest", Deletion::Purge);
    nodes.wait_until_empty().await;
    assert!(!Path::new(&nodes.disks[0].outside_path("data/sled/current")).exists());
    nodes.wait_until_all_accept_work().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn purge_stops_before_it_fills_a_folder_of_the_previous_version() {
    let previous = ServerOptions { program: Some(previous_binary()), ..Default::default() };
    let Some(mut nodes) = Nodes::start(1, 600, previous).await else { return };
    let client = nodes.servers[0].client_in("rest");
    let program = Program::new().orchestrator("End", |_| vec![complete(1, "")]);
    let worker = program.run(&client, WorkerOptions::default());
    for _ in 0..30 {
        join_all((0..100).map(|_| run(client.clone(), 3000))).await;
    }
    drop(worker);
    assert!(nodes.servers[0].terminate().await.success());

    nodes.leave_free(8);
    let server = &mut nodes.servers[0];
    server.set_options(ServerOptions { program: None, ..server.options().clone() });
    server.restart().await;
    // During a slow start, the node may have deleted a part of its log.
    nodes.leave_free(8);
    let refusal = nodes.try_delete("rest", Deletion::Purge).unwrap_err();
    assert!(refusal.contains("make the disk larger, or restore a backup"), "{refusal}");

    // This space is too small for a copy of the rows, and smaller than the margin of a compaction.
    nodes.leave_free(18);
    nodes.delete("rest", Deletion::Purge);
    let shared = nodes.disks[0].outside_path("data/sled/current");
    until_time(RECOVERY_LIMIT, "the database is split", async || !Path::new(&shared).exists())
        .await;
}
