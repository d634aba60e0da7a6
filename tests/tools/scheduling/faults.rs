//! Schedules and limits under faults: killed leaders, restarts, a node that stays down, and a restore from a backup.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::json;

use crate::scheduling::application::{Application, Charge, most_concurrent};
use crate::scheduling::command::Operator;
use crate::sdks::Sdk;
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::wait::until_time;

const LIMIT: usize = 3;
/// Number of orchestrations in a backlog. Their activities outlast the test.
const BACKLOGS: usize = 8;

/// A task hub with two worker processes of one SDK, at different nodes.
struct Workload {
    operator: Operator,
    applications: [Application; 2],
    /// The first planned time of the schedule.
    first: SystemTime,
}

impl Workload {
    /// Starts a schedule whose runs each execute one limited activity, and a backlog of this activity.
    fn start(cluster: &Cluster, sdk: &Sdk, nodes: [u64; 2]) -> Workload {
        let (hub, grpc) = (sdk.name, |node| cluster.grpc(node));
        let operator = Operator::new(grpc(1), hub);
        operator.text(&format!("hub create {hub}"));
        operator.text(&format!("hub rule {hub} --activity charge --concurrent {LIMIT} --grace 5s"));
        let mut applications = nodes.map(|node| Application::start(sdk, grpc(node), hub));
        for number in 0..BACKLOGS {
            // An activity lasts longer than an election. So a new leader finds activities that still run.
            let order = json!({ "count": 100, "ms": 2000 });
            applications[0].start_instance(
                "charges",
                &format!("backlog-{number}"),
                order,
                json!({}),
            );
        }
        let first = create_schedule(&operator, r#"--start charges --input {"count":1}"#);
        Workload { operator, applications, first }
    }

    fn charges(&self) -> Vec<Charge> {
        self.applications.iter().flat_map(Application::charges).collect()
    }

    /// Ends the schedule and the backlog, and checks all executions.
    async fn check(&self) {
        let times = end_schedule(&self.operator, self.first);
        for number in 0..BACKLOGS {
            self.operator.text(&format!("instance terminate backlog-{number}"));
        }
        check_runs(&self.operator, &times).await;

        let have_ended =
            async || Some(self.charges()).filter(|all| all.iter().all(|it| it.ended.is_some()));
        let charges = until_time(CLUSTER_LIMIT, "all activities end", have_ended).await;
        // An activity can run twice with the same label. A second start of its orchestration would give another label.
        let labels: BTreeSet<_> =
            charges.iter().map(|it| &it.label).filter(|it| it.starts_with("tick")).collect();
        assert_eq!(labels.len(), times.len(), "{labels:#?}");
        assert_eq!(most_concurrent(&charges), LIMIT, "{charges:#?}");
    }
}

/// Creates the schedule `tick`, which starts an orchestration every second. Returns the first planned time.
fn create_schedule(operator: &Operator, action: &str) -> SystemTime {
    let create = format!("schedule create tick --every 1s --overlap allow {action}");
    let schedule = operator.json(&create);
    // The first planned time is the next full second. If it passes before the reply, it is missing from `nextTimes`.
    let created = schedule["createdAt"].as_str().expect("a time");
    let created = humantime::parse_rfc3339(created).expect("a time").duration_since(UNIX_EPOCH);
    UNIX_EPOCH + Duration::from_secs(created.expect("a time after 1970").as_secs() + 1)
}

/// Gives the schedule `tick` a last time. Returns all its planned times.
fn end_schedule(operator: &Operator, first: SystemTime) -> Vec<SystemTime> {
    let schedule = operator.json("schedule update tick --last 1s");
    let last =
        humantime::parse_rfc3339(schedule["lastAt"].as_str().expect("a time")).expect("a time");
    let times = (0..).map(|seconds| first + Duration::from_secs(seconds));
    times.take_while(|time| *time <= last).collect()
}

/// Checks that the schedule `tick` completes one run for each of these times, and has no other runs.
async fn check_runs(operator: &Operator, times: &[SystemTime]) {
    let expected: Vec<_> =
        times.iter().map(|time| format!("tick-{}", humantime::format_rfc3339(*time))).collect();
    let have_completed = async || match operator.ids("status:completed id:tick-*") {
        ids if ids == expected => Ok(()),
        ids => Err((ids, &expected)),
    };
    until_time(CLUSTER_LIMIT, "each planned time has completed", have_completed).await;
    let schedule = operator.json("schedule get tick");
    assert_eq!(["skipped", "missed", "existing"].map(|name| &schedule[name]), [0; 3], "{schedule}");
}

/// Waits until each task hub begins a new activity of its backlog. A fault that follows interrupts this activity.
async fn wait_for_progress(workloads: &[Workload]) {
    let count = |workload: &Workload| {
        workload.charges().iter().filter(|it| it.label.starts_with("backlog")).count()
    };
    let before: Vec<_> = workloads.iter().map(count).collect();
    let has_progressed =
        async || workloads.iter().zip(&before).all(|(it, before)| count(it) > *before);
    until_time(CLUSTER_LIMIT, "new activities begin", has_progressed).await;
}

#[tokio::test]
async fn each_time_runs_once_and_no_limit_is_exceeded() {
    let sdks = [Sdk::python(), Sdk::javascript()];
    sdks.iter().for_each(Sdk::install);
    let mut cluster = Cluster::start_balanced().await;
    let workloads =
        [Workload::start(&cluster, &sdks[0], [1, 2]), Workload::start(&cluster, &sdks[1], [2, 3])];

    // Each node leads partitions. The first node also leads the metadata group, which counts the permits.
    let first = cluster.leader(1, 0).expect("the metadata group has a leader");
    for node in [first, first % 3 + 1] {
        wait_for_progress(&workloads).await;
        cluster.kill9(node);
        wait_for_progress(&workloads).await;
        cluster.restart(node).await;
        cluster.wait_until_balanced(3).await;
    }

    wait_for_progress(&workloads).await;
    (1..=3).for_each(|node| cluster.kill9(node));
    cluster.start_nodes(1..=3).await;
    wait_for_progress(&workloads).await;
    cluster.wait_until_balanced(3).await;

    for workload in &workloads {
        workload.check().await;
    }
    assert_eq!(cluster.log_errors(), [""; 0]);
}

/// A node uses limits, schedules and inherited tags only if all nodes know their commands. A node that is down cannot
/// report its commands, so the other nodes must remember them.
#[tokio::test]
async fn restarted_nodes_change_limits_and_schedules_while_another_node_is_down() {
    let mut cluster = Cluster::start().await;
    let have_stored = async || (1..=2).all(|node| cluster.data(node).join("commands").exists());
    until_time(CLUSTER_LIMIT, "the nodes store the common command set", have_stored).await;
    (1..=3).for_each(|node| cluster.kill9(node));
    (1..=2).for_each(|node| cluster.launch(node));
    for node in 1..=2 {
        cluster.wait_until_ready(node).await;
        let operator = Operator::new(cluster.grpc(node), "default");
        operator.text(&format!("hub limit default --activity charge-{node} --pause"));
        operator.text(&format!("schedule create daily-{node} --every 1d --start report"));
    }
}

#[tokio::test]
async fn a_restored_backup_continues_its_schedules_and_keeps_its_limits() {
    let sdk = Sdk::python();
    sdk.install();
    let options = ClusterOptions { members: 1, ..ClusterOptions::default() };
    let mut cluster = Cluster::start_with_options(options).await;
    let operator = Operator::new(cluster.grpc(1), "default");
    let mut application = Application::start(&sdk, cluster.grpc(1), "default");
    operator.text("hub rule default --activity charge --concurrent 2 --grace 1s");
    let first = create_schedule(&operator, "--start other");
    // The backup contains two permits whose activities never end in the restored cluster.
    application.hold();
    application.start_instance("charges", "backlog", json!({ "count": 6, "ms": 200 }), json!({}));
    application.wait_for_charges(2).await;
    let has_run = async || !operator.ids("status:completed id:tick-*").is_empty();
    until_time(CLUSTER_LIMIT, "the schedule has a completed run", has_run).await;
    let location = tempfile::tempdir().expect("a folder");
    let location = location.path().display();
    operator.text(&format!("backup --to {location}"));
    drop(application);
    cluster.kill9(1);

    cluster.add_cluster(2, 1).await;
    operator.text(&format!("restore --from {location} --data-dir {}", cluster.data(2).display()));
    cluster.restart(2).await;
    let operator = Operator::new(cluster.grpc(2), "default");
    let mut application = Application::start(&sdk, cluster.grpc(2), "default");
    application.result("backlog");
    let charges = application.charges();
    assert!(charges.len() == 6 && most_concurrent(&charges) <= 2, "{charges:#?}");
    let is_unused = async || operator.json("hub limit default")["limits"][0]["running"] == 0;
    until_time(CLUSTER_LIMIT, "all permits are released", is_unused).await;
    check_runs(&operator, &end_schedule(&operator, first)).await;
}
