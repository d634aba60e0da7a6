//! Readiness of a node: without a quorum the node is not ready, and its reports name the missing nodes.

use std::process::Command;
use std::time::Duration;

use durahub_proto::peer::{GroupStatus, StatusResponse};
use durahub_proto::wire;
use tonic::Code;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::wait::{output, until_time};

/// Time in which a node notices that its quorum is lost.
const NOTICED: Duration = Duration::from_secs(5);

/// The health reports of a node: the page `/readyz`, the command `durahub health`, the metrics, and the gRPC health
/// service.
#[derive(Debug)]
struct HealthReports {
    page: (u16, String),
    command: (bool, String),
    metrics: String,
    serving: bool,
}

impl HealthReports {
    async fn by(cluster: &Cluster, id: u64) -> HealthReports {
        let http = cluster.node(id).addresses.http;
        // The start of a process can be slow. A report that was read before it would be out of date.
        let mut command = tokio::process::Command::new(harness::binary());
        let output = command.args(["health", "--endpoint", &format!("http://{http}")]).output();
        let output = output.await.unwrap();
        let text = [output.stdout, output.stderr].concat();
        let page = cluster.node(id).http_get("/readyz").await.unwrap();
        let mut health = HealthClient::new(cluster.client(id).channel());
        let checked = health.check(HealthCheckRequest::default()).await.unwrap().into_inner();
        HealthReports {
            page,
            command: (output.status.success(), String::from_utf8(text).unwrap()),
            metrics: cluster.metrics(id).await,
            serving: checked.status() == ServingStatus::Serving,
        }
    }

    fn is_ready(&self) -> bool {
        self.page.0 == 200
            && self.command.0
            && self.metrics.contains("\ndurahub_ready 1\n")
            && self.serving
    }

    fn is_unready(&self) -> bool {
        self.page.0 == 503
            && !self.command.0
            && self.metrics.contains("\ndurahub_ready 0\n")
            && !self.serving
    }

    /// Whether the page and the command contain all these texts.
    fn name(&self, parts: &[&str]) -> bool {
        let texts = [&self.page.1, &self.command.1];
        texts.iter().all(|text| parts.iter().all(|part| text.contains(part)))
    }

    /// The partitions that the metrics report as unreachable. 0 is the metadata.
    fn unreachable(&self) -> Vec<u32> {
        let lines = self.metrics.lines().filter_map(|line| {
            let line = line.strip_prefix("durahub_partition_unreachable{partition=\"")?;
            line.strip_suffix("\"} 1")?.parse().ok()
        });
        let mut found: Vec<u32> = lines.collect();
        found.sort_unstable();
        found
    }
}

/// Waits until the health reports of node 1 match `fits`.
async fn reports_of_node_1(
    cluster: &Cluster,
    what: &str,
    limit: Duration,
    fits: impl Fn(&HealthReports) -> bool,
) -> HealthReports {
    let look = async || {
        let reports = HealthReports::by(cluster, 1).await;
        if fits(&reports) { Ok(reports) } else { Err(reports) }
    };
    until_time(limit, what, look).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_quorum_is_not_ready_until_the_quorum_returns() {
    let mut cluster = Cluster::start_balanced().await;
    assert!(HealthReports::by(&cluster, 1).await.is_ready());
    cluster.kill9(2);
    cluster.kill9(3);
    let misses_all = |reports: &HealthReports| {
        reports.is_unready()
            && reports.unreachable() == [0, 1, 2, 3, 4]
            && reports.name(&["the metadata and all partitions", "node 2, node 3"])
    };
    let reports = reports_of_node_1(&cluster, "node 1 is not ready", NOTICED, misses_all).await;
    // Node 1 no longer claims to lead anything.
    let is_leader = |line: &str| {
        line.strip_prefix("durahub_leader_term{").is_some_and(|line| !line.ends_with(" 0"))
    };
    assert!(!reports.metrics.lines().any(is_leader), "{}", reports.metrics);
    let status = cluster.printed_status(1);
    let partitions = status["partitions"].as_array().unwrap();
    assert!(partitions.iter().all(|partition| partition["leader"].is_null()), "{status:#}");
    assert_eq!(status["outdated"], true);
    // One line of the log says what has happened.
    let lines_with = |level: &str| {
        let log = cluster.log_text(1);
        let lines = log.lines().filter(|line| line.contains(level) && !line.contains("openraft"));
        lines.map(str::to_owned).collect::<Vec<_>>()
    };
    let is_logged = async || !lines_with("\"ERROR\"").is_empty();
    until_time(NOTICED, "the lost quorum is logged", is_logged).await;
    let errors = lines_with("\"ERROR\"");
    let parts = ["all instances stand still", "no answer from node 2, node 3"];
    assert!(errors.len() == 1 && parts.iter().all(|part| errors[0].contains(part)), "{errors:?}");
    assert_eq!(lines_with("\"WARN\"").iter().filter(|line| line.contains("peer")).count(), 0);
    cluster.launch(2);
    let is_whole = |reports: &HealthReports| reports.is_ready() && reports.unreachable().is_empty();
    reports_of_node_1(&cluster, "node 1 is ready again", CLUSTER_LIMIT, is_whole).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_waits_for_others_answers_calls_at_once() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.launch(1);
    let request = wire::GetInstanceRequest { instance_id: "a".into(), ..Default::default() };
    let names_others = async || {
        let call = cluster.client(1).rpc().get_instance(request.clone()).await;
        let status = call.expect_err("a node without a quorum cannot answer");
        let is_clear = status.message().ends_with("no answer from node 2, node 3");
        if is_clear && status.code() == Code::Unavailable { Ok(()) } else { Err(status) }
    };
    // This time includes the start of the process.
    until_time(CLUSTER_LIMIT, "the error names the missing nodes", names_others).await;
    // Operators get an answer at both ports.
    for port in [&cluster.peer(1), &cluster.grpc(1)] {
        let mut command = Command::new(harness::binary());
        command.args(["cluster", "status", "--endpoint", &format!("http://{port}")]);
        let status = String::from_utf8(output(&mut command).stdout).unwrap();
        assert!(status.contains("not created yet") && status.contains("OUTDATED"), "{status}");
        let mut nodes = (1..=3).map(|id| format!("\n{id}     active"));
        assert!(nodes.all(|node| status.contains(&node)), "{status}");
    }
    cluster.launch(2);
    cluster.wait_until_ready(1).await;
    assert!(cluster.client(1).get("a").await.is_none());
}

/// Returns the leader of each group, if the controller has placed four partitions with one copy each on three nodes.
/// Index 0 is the metadata group. A kill during a move would affect other partitions than the status shows.
fn final_placement(status: &StatusResponse) -> Option<Vec<u64>> {
    let leader = |group: &GroupStatus| {
        // Every node has a replica of the metadata, but only one of these replicas votes.
        let replicas = group.replicas.iter().filter(|it| group.group != 0 || it.voter);
        let nodes: Vec<_> = replicas.map(|it| it.node).collect();
        group.leader.filter(|leader| nodes == [*leader])
    };
    let leaders: Option<Vec<_>> = status.groups.iter().map(leader).collect();
    leaders.filter(|leaders| (1..=3).all(|node| leaders[1..].contains(&node)))
}

/// With one copy of each partition, a killed node makes its partitions unavailable, but no others.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_stays_ready_while_some_partitions_have_a_leader() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.add_args(&["--replication-factor=1"]);
    cluster.start_nodes(1..=3).await;
    let is_final = |status: &StatusResponse| final_placement(status).is_some();
    let status = cluster.wait_for_status(1, "no partition moves any more", is_final).await;
    let leaders = final_placement(&status).unwrap();
    // Node 1 must survive, because the test reads its reports. The metadata must survive too.
    let killed = if leaders[0] == 2 { 3 } else { 2 };
    let lost = (0..).zip(&leaders).filter(|(_, leader)| **leader == killed);
    let lost: Vec<u32> = lost.map(|(partition, _)| partition).collect();
    cluster.kill9(killed);
    // Node 1 stays ready. Its page and the command name the lost partitions and the killed node.
    let list = lost.iter().map(u32::to_string).collect::<Vec<_>>().join(", ");
    let parts = [format!(" {list};"), format!("node {killed}")];
    let names_lost = |reports: &HealthReports| {
        reports.is_ready() && reports.unreachable() == lost && reports.name(&[&parts[0], &parts[1]])
    };
    reports_of_node_1(&cluster, "the lost partitions are named", NOTICED, names_lost).await;
    cluster.restart(killed).await;
    reports_of_node_1(&cluster, "all partitions are back", CLUSTER_LIMIT, |reports| {
        reports.unreachable().is_empty()
    })
    .await;
}
