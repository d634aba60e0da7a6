//! A cluster on loopback. Each node is a [`TestServer`].

mod logs;
mod status;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use durahub_proto::peer::StatusResponse;

use crate::links::Links;
pub use crate::platform::copy_directory;
use crate::server::{Addresses, ServerOptions};
use crate::{Client, TestServer};

/// Time limit of a start, a stop or a leader transfer, for a debug build on two busy cores.
pub const CLUSTER_LIMIT: Duration = Duration::from_secs(60);

/// `log_errors` needs the leaders of all terms, including those of groups with one voter. The tests of copied data directories
/// need the recorded starts.
const LOG_LEVEL: &str =
    "info,durahub_cluster::raft::group=debug,durahub_cluster::node::registration=debug";

/// The options of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct ClusterOptions {
    /// Members at the start of the cluster.
    pub members: u64,
    pub partitions: u32,
    /// Whether the links between the nodes can be cut.
    pub links: bool,
    /// Log entries between two snapshots of a partition.
    pub snapshot_every: u64,
    /// See [`ServerOptions::move_rows_early`].
    pub early_moves: bool,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        ClusterOptions {
            members: 3,
            partitions: 4,
            links: false,
            snapshot_every: 50_000,
            early_moves: false,
        }
    }
}

/// A cluster. Its processes are killed when it is dropped.
pub struct Cluster {
    pub options: ClusterOptions,
    pub links: Links,
    nodes: BTreeMap<u64, TestServer>,
    /// The addresses under which other nodes reach each node. They may be those of proxies.
    advertised: BTreeMap<u64, String>,
}

impl Cluster {
    /// Starts three nodes, and waits until each partition has a leader. The leaders may still move for some seconds.
    pub async fn start() -> Cluster {
        Cluster::start_with_options(ClusterOptions::default()).await
    }

    /// Like [`Cluster::start`], with [`ServerOptions::move_rows_early`].
    pub async fn start_with_early_moves() -> Cluster {
        Cluster::start_with_options(ClusterOptions { early_moves: true, ..Default::default() })
            .await
    }

    pub async fn start_with_options(options: ClusterOptions) -> Cluster {
        let mut cluster = Cluster::prepare(options).await;
        cluster.start_nodes(1..=options.members).await;
        // A node is ready as soon as one partition has a leader.
        let all_are_led =
            |it: &StatusResponse| it.groups.iter().all(|group| group.leader.is_some());
        cluster.wait_for_status(1, "each partition has a leader", all_are_led).await;
        cluster
    }

    /// Starts three nodes, for a test that needs leaders on all nodes, or leaders that stay where they are.
    pub async fn start_balanced() -> Cluster {
        let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
        cluster.start_members_balanced().await;
        cluster
    }

    /// Starts all members, and waits until they share the leaders evenly.
    pub async fn start_members_balanced(&mut self) {
        let ClusterOptions { members, partitions, .. } = self.options;
        self.start_nodes(1..=members).await;
        // Leaders move one after the other, with a pause in between.
        let limit = CLUSTER_LIMIT + Duration::from_secs(2) * partitions;
        self.wait_until_balanced_within(members as usize, limit).await;
    }

    /// Stops a node, and starts it with another binary. `None` is the one under test.
    pub async fn restart_with(&mut self, id: u64, program: Option<std::path::PathBuf>) {
        self.terminate(id).await;
        self.options_mut(id).program = program;
        self.restart(id).await;
    }

    /// Starts these nodes at the same time, and waits until they are ready.
    pub async fn start_nodes(&mut self, ids: std::ops::RangeInclusive<u64>) {
        ids.clone().for_each(|id| self.launch(id));
        for id in ids {
            self.wait_until_ready(id).await;
        }
    }

    /// Creates addresses for all members, and starts no process.
    pub async fn prepare(options: ClusterOptions) -> Cluster {
        let (nodes, advertised) = Default::default();
        let mut cluster = Cluster { options, links: Links::default(), nodes, advertised };
        cluster.add_cluster(1, options.members).await;
        cluster
    }

    /// Adds a node without a process.
    async fn add_node(&mut self, id: u64) {
        // These settings are variables, so that tests can replace all arguments.
        let env = [
            ("DURAHUB_PARTITIONS", self.options.partitions.to_string()),
            ("DURAHUB_SNAPSHOT_EVERY", self.options.snapshot_every.to_string()),
            ("DURAHUB_LOG_LEVEL", LOG_LEVEL.to_owned()),
        ];
        let env = env.map(|(name, value)| (name.to_owned(), value)).into();
        let mut node = TestServer::prepare(ServerOptions { env, ..Default::default() });
        if self.options.early_moves {
            node.options_mut().move_rows_early();
        }
        node.wait_limit = CLUSTER_LIMIT;
        self.nodes.insert(id, node);
        self.advertise(id).await;
    }

    async fn advertise(&mut self, id: u64) {
        let peer = self.peer(id);
        let address = if self.options.links { self.links.open(id, peer).await } else { peer };
        self.advertised.insert(id, address);
    }

    /// Makes the processes from the number `first` on the members of one cluster, with the node ids from 1 on.
    pub fn set_members(&mut self, first: u64) {
        let members = first..first + self.options.members;
        let entry = |(id, node)| format!("{node}={}", self.advertised[&id]);
        let list = members.clone().zip(1_u64..).map(entry).collect::<Vec<_>>().join(",");
        for (id, node) in members.zip(1_u64..) {
            let args = ["--node-id", &node.to_string(), "--initial-cluster", &list];
            self.options_mut(id).args = args.map(str::to_owned).to_vec();
        }
    }

    /// Adds the processes of another cluster, from the number `first` on. Starts none of them.
    pub async fn add_cluster(&mut self, first: u64, members: u64) {
        for id in first..first + members {
            self.add_node(id).await;
        }
        self.options.members = members;
        self.set_members(first);
    }

    /// Adds a process with a copy of the data directory of another one. The copy has its own addresses.
    pub async fn add_copy(&mut self, id: u64, of: u64) {
        self.add_node(id).await;
        copy_directory(&self.data(of), &self.data(id));
        self.options_mut(id).args = self.node(of).options().args.clone();
    }

    /// Gives all members new addresses. Their data directories stay.
    pub async fn move_members(&mut self) {
        for id in 1..=self.options.members {
            self.node_mut(id).addresses = Addresses::free();
            self.advertise(id).await;
        }
        self.set_members(1);
    }

    /// Starts a node that joins the cluster through a running node and gets this id.
    pub async fn join(&mut self, id: u64) {
        self.prepare_join(id).await;
        self.restart(id).await;
    }

    /// Like [`Cluster::join`], but does not start the node.
    pub async fn prepare_join(&mut self, id: u64) {
        self.add_node(id).await;
        let (through, own) = (&self.advertised[&self.running()[0]], &self.advertised[&id]);
        let args = ["--join", through, "--advertise-peer", own].map(str::to_owned);
        self.options_mut(id).args = args.into();
    }

    pub fn node(&self, id: u64) -> &TestServer {
        &self.nodes[&id]
    }

    pub fn node_mut(&mut self, id: u64) -> &mut TestServer {
        self.nodes.get_mut(&id).expect("a known node")
    }

    /// The options of the next start of a node.
    pub fn options_mut(&mut self, id: u64) -> &mut ServerOptions {
        self.node_mut(id).options_mut()
    }

    /// Adds arguments to the next start of each node.
    pub fn add_args(&mut self, args: &[&str]) {
        for node in self.nodes.values_mut() {
            node.options_mut().args.extend(args.iter().map(|arg| (*arg).to_owned()));
        }
    }

    /// The address of the gRPC port of a node.
    pub fn grpc(&self, id: u64) -> String {
        self.node(id).addresses.grpc.to_string()
    }

    /// The address of the peer port of a node.
    pub fn peer(&self, id: u64) -> String {
        self.node(id).addresses.peer.to_string()
    }

    pub fn data(&self, id: u64) -> PathBuf {
        self.node(id).data_dir()
    }

    pub fn client(&self, id: u64) -> Client {
        self.node(id).client()
    }

    /// The metrics page of a node. Empty if the node does not answer.
    pub async fn metrics(&self, id: u64) -> String {
        self.node(id).http_get("/metrics").await.map_or(String::new(), |(_, text)| text)
    }

    /// The ids of all running nodes.
    pub fn running(&self) -> Vec<u64> {
        self.nodes.iter().filter(|(_, node)| node.has_process()).map(|(id, _)| *id).collect()
    }

    /// Starts the process of a node, and does not wait.
    pub fn launch(&mut self, id: u64) {
        self.node_mut(id).launch();
        self.links.runs(id, self.node(id).pid());
    }

    pub async fn wait_until_ready(&mut self, id: u64) {
        self.node_mut(id).wait_until_ready().await;
    }

    pub async fn restart(&mut self, id: u64) {
        self.start_nodes(id..=id).await;
    }

    /// Starts a node that must refuse to run. Returns its exit code and its log.
    pub async fn start_refused(&mut self, id: u64) -> (Option<i32>, String) {
        self.launch(id);
        (self.wait_for_end(id).await.code(), self.node(id).log())
    }

    /// Lets a node create a cluster of its own in its data directory, and stops the node.
    pub async fn create_own_cluster(&mut self, id: u64) {
        let alone = vec!["--node-id".to_owned(), id.to_string()];
        let args = std::mem::replace(&mut self.options_mut(id).args, alone);
        self.restart(id).await;
        self.terminate(id).await;
        self.options_mut(id).args = args;
    }

    pub fn kill9(&mut self, id: u64) {
        assert!(self.node(id).has_process(), "node {id} does not run");
        self.node_mut(id).kill9();
    }

    pub fn signal(&self, id: u64, name: &str) {
        self.node(id).signal(name);
    }

    /// Sends SIGTERM to a node, and waits until the process has ended.
    pub async fn terminate(&mut self, id: u64) {
        self.node_mut(id).terminate().await;
    }

    /// Waits until the process of a node has ended.
    pub async fn wait_for_end(&mut self, id: u64) -> ExitStatus {
        self.node_mut(id).ended().await
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Otherwise the remaining nodes would log the loss of the others.
        self.nodes.values_mut().for_each(TestServer::kill9);
        if std::thread::panicking() {
            for (id, node) in &mut self.nodes {
                eprintln!(
                    "data and logs of node {id} are kept in {}",
                    node.keep_directory().display()
                );
            }
        }
    }
}
