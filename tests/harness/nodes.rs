//! Nodes of a cluster as processes on loopback.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::links::Links;
use crate::server::http_get;
use crate::wait::{output_time, until_time};
use crate::{Client, binary, ports};

/// Time limit of a start, a stop or a leader transfer, for a debug build on two busy cores.
pub const CLUSTER_LIMIT: Duration = Duration::from_secs(60);

/// At most one cluster runs for each processor core.
static CORES: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(std::thread::available_parallelism().unwrap().get()));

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
}

impl Default for ClusterOptions {
    fn default() -> Self {
        ClusterOptions { members: 3, partitions: 4, links: false, snapshot_every: 50_000 }
    }
}

/// One node.
pub struct Process {
    pub id: u64,
    pub grpc: String,
    pub http: String,
    /// The address at which the node listens for other nodes.
    pub peer: String,
    /// The address under which other nodes reach this node. It may be that of a proxy.
    reach: String,
    /// More arguments of the node's command line.
    pub args: Vec<String>,
    /// More environment variables of the process.
    pub variables: Vec<(&'static str, PathBuf)>,
    /// The program of the next start.
    pub binary: std::ffi::OsString,
    child: Option<Child>,
}

/// A cluster. Its processes are killed when it is dropped.
pub struct Cluster {
    pub nodes: Vec<Process>,
    pub options: ClusterOptions,
    pub links: Links,
    folder: tempfile::TempDir,
    _core: SemaphorePermit<'static>,
}

async fn process(id: u64, links: &Links, options: ClusterOptions) -> Process {
    let [grpc, http, peer] = std::array::from_fn(|_| ports::free().to_string());
    let reach = if options.links { links.open(id, peer.clone()).await } else { peer.clone() };
    Process {
        id,
        grpc,
        http,
        peer,
        reach,
        args: Vec::new(),
        variables: Vec::new(),
        binary: binary(),
        child: None,
    }
}

impl Cluster {
    /// Starts three nodes at the same time, which form a cluster.
    pub async fn start() -> Cluster {
        Cluster::start_with_options(ClusterOptions::default()).await
    }

    pub async fn start_with_options(options: ClusterOptions) -> Cluster {
        let mut cluster = Cluster::prepare(options).await;
        cluster.launch_members().await;
        cluster
    }

    /// Starts all members, and waits until they share the leaders evenly.
    pub async fn launch_members(&mut self) {
        let ClusterOptions { members, partitions, .. } = self.options;
        (1..=members).for_each(|id| self.launch(id));
        for id in 1..=members {
            self.wait_until_ready(id).await;
        }
        // Leaders move one after the other, with a pause in between.
        let patience = CLUSTER_LIMIT + Duration::from_secs(2) * partitions;
        self.wait_until_balanced_within(members as usize, patience).await;
    }

    /// Starts three processes, beginning with the number `first`, and waits until they are ready.
    pub async fn start_three(&mut self, first: u64) {
        (first..first + 3).for_each(|id| self.launch(id));
        for id in first..first + 3 {
            self.wait_until_ready(id).await;
        }
    }

    /// Waits until the cluster has recorded the start `number` of a node, and another node has applied this.
    pub async fn wait_for_recorded_start(&self, id: u64, number: u64, at: u64) {
        let line = |line: &str| {
            line.contains("the cluster has recorded this start")
                && line.contains(&format!("\"start\":{number}"))
        };
        let is_recorded = async || self.log_text(id).lines().any(line);
        until_time(CLUSTER_LIMIT, format!("start {number} of node {id} is recorded"), is_recorded)
            .await;
        let is_applied = async || {
            let status = self.status(id);
            let replicas =
                status["partitions"][0]["replicas"].as_array().expect("replicas").clone();
            replicas.iter().any(|replica| replica["node"] == at && replica["lag"] == 0)
        };
        until_time(CLUSTER_LIMIT, format!("node {at} has applied the start"), is_applied).await;
    }

    /// Creates addresses for all members, and starts no process.
    pub async fn prepare(options: ClusterOptions) -> Cluster {
        let core = CORES.acquire().await.unwrap();
        let folder =
            tempfile::Builder::new().prefix("durahub-cluster-").tempdir().expect("a folder");
        let links = Links::default();
        let mut nodes = Vec::new();
        for id in 1..=options.members {
            nodes.push(process(id, &links, options).await);
        }
        let mut cluster = Cluster { nodes, options, links, folder, _core: core };
        cluster.set_members(1);
        cluster
    }

    /// Makes the processes from the number `first` on the members of one cluster, with the node ids from 1 on.
    pub fn set_members(&mut self, first: u64) {
        let members = first..first + self.options.members;
        let list =
            members.clone().zip(1..).map(|(id, node)| format!("{node}={}", self.node(id).reach));
        let list = list.collect::<Vec<_>>().join(",");
        for (id, node) in members.zip(1_u64..) {
            let args = ["--node-id", &node.to_string(), "--initial-cluster", &list];
            self.node_mut(id).args = args.map(str::to_owned).to_vec();
        }
    }

    /// Adds the processes of another cluster, from the number `first` on. Starts none of them.
    pub async fn add_cluster(&mut self, first: u64, members: u64) {
        for id in first..first + members {
            self.nodes.push(process(id, &self.links, self.options).await);
        }
        self.options.members = members;
        self.set_members(first);
    }

    /// Adds a process with a copy of the data folder of another one. The copy has its own addresses.
    pub async fn add_copy(&mut self, id: u64, of: u64) {
        copy_folder(&self.data(of), &self.data(id));
        let mut node = process(id, &self.links, self.options).await;
        node.args.clone_from(&self.node(of).args);
        self.nodes.push(node);
    }

    /// Gives all members new addresses. Their data folders stay.
    pub async fn move_members(&mut self) {
        for id in 1..=self.options.members {
            *self.node_mut(id) = process(id, &self.links, self.options).await;
        }
        self.set_members(1);
    }

    /// Starts a node that joins the cluster through a running node and gets this id.
    pub async fn join(&mut self, id: u64) {
        let mut node = process(id, &self.links, self.options).await;
        let through = self.nodes.iter().find(|node| node.child.is_some()).expect("a node runs");
        node.args = vec!["--join".to_owned(), through.reach.clone()];
        node.args.extend(["--advertise-peer".to_owned(), node.reach.clone()]);
        self.nodes.push(node);
        self.launch(id);
        self.wait_until_ready(id).await;
    }

    pub fn node(&self, id: u64) -> &Process {
        self.nodes.iter().find(|node| node.id == id).expect("a known node")
    }

    pub fn node_mut(&mut self, id: u64) -> &mut Process {
        self.nodes.iter_mut().find(|node| node.id == id).expect("a known node")
    }

    fn log(&self, id: u64) -> PathBuf {
        self.folder.path().join(format!("node-{id}.log"))
    }

    pub fn data(&self, id: u64) -> PathBuf {
        self.folder.path().join(format!("data-{id}"))
    }

    pub fn launch(&mut self, id: u64) {
        let (log, data) = (self.log(id), self.data(id));
        let partitions = self.options.partitions.to_string();
        let snapshot_every = self.options.snapshot_every.to_string();
        let log = OpenOptions::new().create(true).append(true).open(log).expect("a log file");
        let node = self.node_mut(id);
        let child = Command::new(&node.binary)
            .args(["serve", "--log-format", "json", "--partitions", &partitions])
            // `log_errors` needs the leaders of all terms, including those of groups with one voter. The tests of copied
            // data folders need the recorded starts.
            .arg("--log-level")
            .arg(
                "info,durahub_cluster::raft::group=debug,durahub_cluster::node::registration=debug",
            )
            .args(["--snapshot-every", &snapshot_every])
            .args(["--grpc-addr", &node.grpc, "--http-addr", &node.http, "--peer-addr", &node.peer])
            .arg("--data-dir")
            .arg(data)
            .args(&node.args)
            .envs(node.variables.clone())
            .stdin(Stdio::null())
            .stdout(File::from(std::os::fd::OwnedFd::from(log.try_clone().expect("a handle"))))
            .stderr(log)
            .spawn();
        let child = child.expect("start a node");
        let pid = child.id();
        node.child = Some(child);
        self.links.runs(id, pid);
    }

    pub async fn wait_until_ready(&mut self, id: u64) {
        let http = self.node(id).http.parse().expect("an address");
        let is_ready = || {
            if let Some(status) = self.exit_status(id) {
                panic!("node {id} ended with {status}");
            }
            async move { matches!(http_get(http, "/readyz").await, Ok((200, _))) }
        };
        until_time(CLUSTER_LIMIT, format!("node {id} is ready"), is_ready).await;
    }

    /// How the process of a node ended. `None` while the process runs.
    fn exit_status(&mut self, id: u64) -> Option<ExitStatus> {
        let child = self.node_mut(id).child.as_mut().expect("it runs");
        child.try_wait().expect("its status")
    }

    pub async fn restart(&mut self, id: u64) {
        self.launch(id);
        self.wait_until_ready(id).await;
    }

    /// Waits until a node has connected to another one.
    pub async fn wait_for_connection(&self, id: u64, other: u64) {
        let linked = |line: &str| {
            line.contains("\"message\":\"connected to a node\"")
                && line.contains(&format!("\"peer\":{other},"))
        };
        let has_greeted = async || self.log_text(id).lines().any(linked);
        until_time(CLUSTER_LIMIT, format!("node {id} reaches node {other}"), has_greeted).await;
    }

    /// Starts a node that must refuse to run. Returns its exit code and its log.
    pub async fn start_refused(&mut self, id: u64) -> (Option<i32>, String) {
        self.launch(id);
        let status = self.wait_for_end(id).await;
        (status.code(), std::fs::read_to_string(self.log(id)).expect("its log"))
    }

    pub fn kill9(&mut self, id: u64) {
        let mut child = self.node_mut(id).child.take().expect("it runs");
        child.kill().expect("kill it");
        child.wait().expect("reap it");
    }

    pub fn signal(&self, id: u64, name: &str) {
        let pid = self.pid(id);
        let sent = Command::new("sh").args(["-c", &format!("kill -{name} {pid}")]).status();
        assert!(sent.expect("run a shell").success());
    }

    /// Sends SIGTERM to a node, and waits until the process has ended.
    pub async fn terminate(&mut self, id: u64) {
        self.signal(id, "TERM");
        self.wait_for_end(id).await;
    }

    /// Waits until the process of a node has ended.
    pub async fn wait_for_end(&mut self, id: u64) -> ExitStatus {
        let ended = || std::future::ready(self.exit_status(id));
        let status = until_time(CLUSTER_LIMIT, format!("node {id} ends"), ended).await;
        self.node_mut(id).child = None;
        status
    }

    pub fn client(&self, id: u64) -> Client {
        Client::new(&self.node(id).grpc)
    }

    /// The ids of all running nodes.
    pub fn running(&self) -> Vec<u64> {
        self.nodes.iter().filter(|node| node.child.is_some()).map(|node| node.id).collect()
    }

    pub fn pid(&self, id: u64) -> u32 {
        self.node(id).child.as_ref().expect("it runs").id()
    }

    /// How many replicas of this node caught up by a snapshot.
    pub fn snapshots(&self, id: u64) -> usize {
        let text = std::fs::read_to_string(self.log(id)).expect("its log");
        text.matches("caught up by a snapshot").count()
    }

    /// Log lines that no node may write in any test, and terms in which two nodes led the same partition.
    pub fn log_errors(&self) -> Vec<String> {
        let mut found = Vec::new();
        let mut leaders = BTreeMap::new();
        for node in &self.nodes {
            let text = std::fs::read_to_string(self.log(node.id)).unwrap_or_default();
            // openraft logs an error if a leader is asked for a change when it no longer leads. A node without a quorum
            // logs one error, which is correct if the test has killed the other nodes.
            let expected = ["\"target\":\"openraft", "\"target\":\"durahub::node::readiness\""];
            let error = |line: &str| {
                line.contains("\"level\":\"ERROR\"")
                    && !expected.iter().any(|part| line.contains(part))
            };
            let bad = text.lines().filter(|line| error(line) || line.contains("panicked at"));
            found.extend(bad.take(5).map(|line| format!("node {} wrote: {line}", node.id)));
            for (partition, term) in text.lines().filter_map(began_to_lead) {
                let first = *leaders.entry((partition, term)).or_insert(node.id);
                if first != node.id {
                    found.push(format!(
                        "nodes {first} and {} both led partition {partition} in term {term}",
                        node.id
                    ));
                }
            }
        }
        if leaders.is_empty() {
            found.push("no node wrote that it leads: the log is not what this check reads".into());
        }
        found
    }

    /// The metrics page of a node.
    pub async fn metrics(&self, id: u64) -> String {
        let at = self.node(id).http.parse().expect("an address");
        http_get(at, "/metrics").await.map_or(String::new(), |(_, text)| text)
    }

    /// The log of a node.
    pub fn log_text(&self, id: u64) -> String {
        std::fs::read_to_string(self.log(id)).unwrap_or_default()
    }

    /// Runs `durahub cluster ...` against one node.
    pub fn run_command(&self, through: u64, args: &[&str]) -> Output {
        let endpoint = format!("http://{}", self.node(through).peer);
        let mut command = Command::new(binary());
        command.arg("cluster").args(args).args(["--endpoint", &endpoint]);
        output_time(CLUSTER_LIMIT, &mut command).expect("run the command line")
    }

    pub fn status(&self, through: u64) -> Value {
        let output = self.run_command(through, &["status", "--output", "json"]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).expect("JSON")
    }

    pub fn leader(&self, through: u64, partition: usize) -> Option<u64> {
        self.status(through)["partitions"][partition]["leader"].as_u64()
    }

    /// Waits until the cluster no longer lists a node.
    pub async fn wait_for_removal(&self, through: u64, id: u64) {
        let is_gone = async || {
            let status = self.status(through);
            let is_listed =
                status["nodes"].as_array().expect("nodes").iter().any(|node| node["node"] == id);
            if is_listed { Err(status) } else { Ok(()) }
        };
        until_time(CLUSTER_LIMIT, format!("node {id} is removed"), is_gone).await;
    }

    /// Lets a node create a cluster of its own in its data folder, and stops the node.
    pub async fn create_own_cluster(&mut self, id: u64) {
        let alone = ["--node-id".to_owned(), id.to_string()].to_vec();
        let args = std::mem::replace(&mut self.node_mut(id).args, alone);
        self.restart(id).await;
        self.terminate(id).await;
        self.node_mut(id).args = args;
    }

    /// Waits until `count` nodes share leaders and partitions evenly.
    pub async fn wait_until_balanced(&self, count: usize) -> Value {
        self.wait_until_balanced_within(count, CLUSTER_LIMIT).await
    }

    async fn wait_until_balanced_within(&self, count: usize, patience: Duration) -> Value {
        let through = self.running()[0];
        let is_balanced = async || {
            let status = self.status(through);
            let nodes = status["nodes"].as_array().expect("nodes");
            let most = (self.options.partitions as usize + 1).div_ceil(count) as u64;
            let even = nodes.len() == count
                && nodes.iter().all(|node| node["reachable"] == true)
                && nodes.iter().all(|node| node["leads"].as_u64().is_some_and(|n| n <= most));
            let whole = status["partitions"].as_array().expect("partitions").iter().all(|group| {
                let replicas = group["replicas"].as_array().expect("replicas");
                let voters = replicas.iter().filter(|replica| replica["voter"] == true).count();
                // Every node has a replica of the metadata. Only voters have a replica of a partition.
                let copies = if group["partition"] == 0 { count } else { count.min(3) };
                group["leader"].is_u64() && voters == count.min(3) && replicas.len() == copies
            });
            // The replicas are spread evenly, and no node keeps an old one.
            let held: Vec<u64> =
                nodes.iter().map(|node| node["holds"].as_u64().expect("a number")).collect();
            let copies = self.options.partitions as usize * count.min(3) + count;
            let spread = held.iter().max().zip(held.iter().min()).map(|(most, least)| most - least);
            let whole = whole && held.iter().sum::<u64>() == copies as u64 && spread <= Some(1);
            if even && whole { Ok(status) } else { Err(status) }
        };
        until_time(
            patience,
            format!("{count} nodes share leaders and partitions evenly"),
            is_balanced,
        )
        .await
    }
}

/// Copies a data folder that no process uses.
pub fn copy_folder(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-r").args([from, to]).status();
    assert!(copied.expect("run cp").success());
}

/// Partition and term, if a node logs in this line that it has become leader.
fn began_to_lead(line: &str) -> Option<(u64, u64)> {
    let line: Value = serde_json::from_str(line).ok()?;
    let fields = line.get("fields").unwrap_or(&line);
    (fields.get("message")? == "leading").then_some(())?;
    Some((fields.get("partition")?.as_u64()?, fields.get("term")?.as_u64()?))
}

impl Drop for Cluster {
    #[allow(clippy::print_stderr)] // the logs show why the test failed
    fn drop(&mut self) {
        for node in &mut self.nodes {
            if let Some(mut child) = node.child.take() {
                let _ = child.kill();
                let _ = child.wait();
            }
        }
        if std::thread::panicking() {
            self.folder.disable_cleanup(true);
            eprintln!("data folders and logs are kept in {}", self.folder.path().display());
            for node in &self.nodes {
                let text = std::fs::read_to_string(self.log(node.id)).unwrap_or_default();
                let lines: Vec<_> = text.lines().collect();
                eprintln!("--- end of the log of node {} ---", node.id);
                for line in &lines[lines.len().saturating_sub(40)..] {
                    eprintln!("{line}");
                }
            }
        }
    }
}
