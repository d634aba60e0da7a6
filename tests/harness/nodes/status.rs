//! What a cluster reports about itself, and waits for such reports.
//!
//! Waits call the RPC. A new process of the command line for each poll would need almost as much CPU time as the nodes.

use std::process::{Command, Output};
use std::time::Duration;

use durahub_proto::peer::admin_client::AdminClient;
use durahub_proto::peer::{GroupStatus, StatusRequest, StatusResponse};

use super::{CLUSTER_LIMIT, Cluster};
use crate::wait::{blocking, output_time, until_time};
use crate::{Client, binary};

impl Cluster {
    /// Runs `durahub cluster ...` against one node.
    pub fn run_command(&self, through: u64, args: &[&str]) -> Output {
        let endpoint = format!("http://{}", self.peer(through));
        let mut command = Command::new(binary());
        command.arg("cluster").args(args).args(["--endpoint", &endpoint]);
        output_time(CLUSTER_LIMIT, &mut command).expect("run the command line")
    }

    /// The JSON output of `durahub cluster status`.
    pub fn printed_status(&self, through: u64) -> serde_json::Value {
        let output = self.run_command(through, &["status", "--output", "json"]);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).expect("JSON")
    }

    /// The status that one node reports.
    ///
    /// # Errors
    /// The node does not answer.
    pub async fn try_status(&self, through: u64) -> Result<StatusResponse, tonic::Status> {
        let mut admin = AdminClient::new(Client::new(self.peer(through)).channel());
        Ok(admin.status(StatusRequest {}).await?.into_inner())
    }

    pub async fn status(&self, through: u64) -> StatusResponse {
        self.try_status(through).await.expect("the node reports its status")
    }

    pub fn leader(&self, through: u64, partition: usize) -> Option<u64> {
        blocking(self.status(through)).groups[partition].leader
    }

    /// Waits until the status fits, and returns it.
    pub async fn wait_for_status(
        &self,
        through: u64,
        what: &str,
        fits: impl Fn(&StatusResponse) -> bool,
    ) -> StatusResponse {
        self.wait_for_status_within(CLUSTER_LIMIT, through, what, fits).await
    }

    async fn wait_for_status_within(
        &self,
        limit: Duration,
        through: u64,
        what: &str,
        fits: impl Fn(&StatusResponse) -> bool,
    ) -> StatusResponse {
        let look = async || {
            // Each status asks all nodes, so frequent polls would be a load of their own.
            let status = self.status(through).await;
            if fits(&status) {
                return Ok(status);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
            Err(status)
        };
        until_time(limit, what, look).await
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
        let is_applied = |status: &StatusResponse| {
            status.groups[0].replicas.iter().any(|it| it.node == at && it.lag == Some(0))
        };
        self.wait_for_status(id, &format!("node {at} has applied the start"), is_applied).await;
    }

    /// Waits until the cluster no longer lists a node.
    pub async fn wait_for_removal(&self, through: u64, id: u64) {
        let is_gone = |status: &StatusResponse| status.nodes.iter().all(|it| it.node != id);
        self.wait_for_status(through, &format!("node {id} is removed"), is_gone).await;
    }

    /// Waits until `count` nodes share leaders and partitions evenly. After that, leaders stay where they are.
    pub async fn wait_until_balanced(&self, count: usize) {
        self.wait_until_balanced_within(count, CLUSTER_LIMIT).await;
    }

    pub(super) async fn wait_until_balanced_within(&self, count: usize, limit: Duration) {
        let what = format!("{count} nodes share leaders and partitions evenly");
        let fits = |status: &StatusResponse| is_balanced(status, count);
        self.wait_for_status_within(limit, self.running()[0], &what, fits).await;
    }
}

fn is_balanced(status: &StatusResponse, count: usize) -> bool {
    let StatusResponse { nodes, groups, .. } = status;
    let (partitions, voters) = (status.partitions as usize, count.min(3));
    let most_leaders = (partitions + 1).div_ceil(count);
    let has_even_leaders = nodes.len() == count
        && nodes.iter().all(|node| node.reachable && node.leads as usize <= most_leaders);

    let is_complete = |group: &GroupStatus| {
        // Every node has a replica of the metadata. Only voters have a replica of a partition.
        let copies = if group.group == 0 { count } else { voters };
        group.leader.is_some()
            && group.replicas.len() == copies
            && group.replicas.iter().filter(|replica| replica.voter).count() == voters
    };

    // The replicas are spread evenly, and no node keeps an old one.
    let held = || nodes.iter().map(|node| node.holds as usize);
    let spread = held().max().zip(held().min()).map(|(most, least)| most - least);
    let has_even_replicas =
        held().sum::<usize>() == partitions * voters + count && spread <= Some(1);

    has_even_leaders && groups.iter().all(is_complete) && has_even_replicas
}
