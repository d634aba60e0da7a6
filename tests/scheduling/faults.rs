//! Schedules and limits on three nodes, while leaders are killed and all nodes restart.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};

use serde_json::json;

use crate::application::{Application, Charge, most_concurrent};
use crate::command::Operator;
use crate::nodes::{CLUSTER_LIMIT, Cluster};
use crate::sdks::{Sdk, skipped};
use crate::support::wait::until_time;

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
        let (hub, grpc) = (sdk.name, |node| &cluster.node(node).grpc);
        let operator = Operator::new(grpc(1), hub);
        operator.text(&format!("hub create {hub}"));
        operator
            .text(&format!("hub limit {hub} --activity charge --concurrent {LIMIT} --grace 5s"));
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
        let create = r#"schedule create tick --every 1s --overlap allow --first 1s --start charges --input {"count":1}"#;
        let first = humantime::parse_rfc3339(
            operator.json(create)["nextTimes"][0].as_str().expect("a time"),
        );
        Workload { operator, applications, first: first.expect("a time") }
    }

    fn charges(&self) -> Vec<Charge> {
        self.applications.iter().flat_map(Application::charges).collect()
    }

    /// Ends the schedule and the backlog, and checks all executions.
    async fn check(&self) {
        let schedule = self.operator.json("schedule update tick --last 1s");
        let last =
            humantime::parse_rfc3339(schedule["lastAt"].as_str().expect("a time")).expect("a time");
        for number in 0..BACKLOGS {
            self.operator.text(&format!("instance terminate backlog-{number}"));
        }
        let times = (0..)
            .map(|seconds| self.first + Duration::from_secs(seconds))
            .take_while(|time| *time <= last);
        let expected: Vec<_> =
            times.map(|time| format!("tick-{}", humantime::format_rfc3339(time))).collect();
        let have_completed = async || match self.operator.ids("status:completed id:tick-*") {
            ids if ids == expected => Ok(()),
            ids => Err((ids, &expected)),
        };
        until_time(CLUSTER_LIMIT, "each planned time has completed", have_completed).await;
        let schedule = self.operator.json("schedule get tick");
        assert_eq!(
            ["skipped", "missed", "existing"].map(|name| &schedule[name]),
            [0; 3],
            "{schedule}"
        );

        let have_ended =
            async || Some(self.charges()).filter(|all| all.iter().all(|it| it.ended.is_some()));
        let charges = until_time(CLUSTER_LIMIT, "all activities end", have_ended).await;
        // An activity can run twice with the same label. A second start of its orchestration would give another label.
        let labels: BTreeSet<_> =
            charges.iter().map(|it| &it.label).filter(|it| it.starts_with("tick")).collect();
        assert_eq!(labels.len(), expected.len(), "{labels:#?}");
        assert_eq!(most_concurrent(&charges), LIMIT, "{charges:#?}");
    }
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
    if skipped() {
        return;
    }
    let sdks = [Sdk::python(), Sdk::javascript()];
    sdks.iter().for_each(Sdk::install);
    let mut cluster = Cluster::start().await;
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
    (1..=3).for_each(|node| cluster.launch(node));
    for node in 1..=3 {
        cluster.wait_until_ready(node).await;
    }
    wait_for_progress(&workloads).await;
    cluster.wait_until_balanced(3).await;

    for workload in &workloads {
        workload.check().await;
    }
    assert_eq!(cluster.log_errors(), [""; 0]);
}
