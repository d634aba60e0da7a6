//! Checks whether this node reaches the leaders of the partitions. A node that reaches no leader is not ready.
//!
//! The health check `partitions` fails if the node does not reach the leader of the metadata, or if it reaches no
//! leader of any partition. If the node does not reach the leaders of some partitions, the check passes with a warning
//! that names them. The node then stays ready. Otherwise a load balancer would also cut off the partitions that work.
//!
//! A starting node also waits until it has caught up. Otherwise a rolling restart would stop the next node, and
//! the partitions would have no quorum until its snapshots end.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::time::Duration;

use durahub_base::telemetry::health::{Health, STARTING};
use durahub_base::telemetry::metrics::PARTITION_UNREACHABLE;
use durahub_cluster::{GroupId, Reachability};
use metrics::gauge;
use tokio::time::Instant;

/// Name of the health check that this module reports.
pub(crate) const PARTITIONS: &str = "partitions";

/// Pause between two checks whether the Raft groups have leaders.
const PAUSE: Duration = Duration::from_millis(500);
/// Pause between two checks while the node starts, and during the election of a leader.
const SHORT_PAUSE: Duration = Duration::from_millis(100);
/// A Raft group counts as lost after this time without a leader. The value is above the 2 s that an election can take,
/// so elections do not affect readiness. A lost quorum is still reported within five seconds.
const LOST_AFTER: Duration = Duration::from_millis(2_500);

/// Updates the health check `partitions` until the future is dropped. `check_leaders` finds out which leaders this node
/// reaches. The future `leaving` ends shortly before the cluster removes this node, and `removed` when it has done so.
pub(crate) async fn watch<F>(
    check_leaders: impl Fn() -> F,
    partitions: u32,
    leaving: impl Future<Output = ()>,
    removed: impl Future<Output = ()>,
    health: Health,
) where
    F: Future<Output = Reachability>,
{
    let before_removal = async {
        tokio::select! {
            () = watch_leaders(check_leaders, partitions, &health) => {}
            () = leaving => health.fail(PARTITIONS, "this node is leaving the cluster"),
        }
        std::future::pending().await
    };
    tokio::select! {
        () = before_removal => {}
        () = removed => {
            health.fail(PARTITIONS, "the cluster has removed this node; stop its process");
        }
    }
}

async fn watch_leaders<F>(check_leaders: impl Fn() -> F, partitions: u32, health: &Health)
where
    F: Future<Output = Reachability>,
{
    let mut leaders = Leaders::new(partitions);
    loop {
        let checked_at = Instant::now();
        let found = check_leaders().await;
        let verdict = leaders.judge(checked_at, &found);
        for group in 0..=partitions {
            let is_lost = verdict.lost.contains(&GroupId(group));
            gauge!(PARTITION_UNREACHABLE, "partition" => group.to_string()).set(f64::from(is_lost));
        }
        // When the quorum is lost, the groups lose their leaders one by one. Wait until every leaderless group counts
        // as lost, so that one log line covers them all.
        let is_complete = found.without_leader == verdict.lost;
        if is_complete {
            leaders.log_changes(&verdict);
        }
        match (verdict.is_ready, verdict.problem) {
            (false, problem) => health.fail(PARTITIONS, problem.as_deref().unwrap_or(STARTING)),
            (true, Some(problem)) => health.warn(PARTITIONS, problem),
            (true, None) => health.pass(PARTITIONS),
        }
        let is_stable = leaders.had_leaders && is_complete;
        tokio::time::sleep(if is_stable { PAUSE } else { SHORT_PAUSE }).await;
    }
}

/// Records how long each Raft group has had no leader.
struct Leaders {
    /// For each group, the time of the first check that found no leader. `None` while the group has a leader.
    missing_since: Vec<Option<Instant>>,
    /// The other nodes that do not answer, with the time of the first check without an answer.
    silent_since: BTreeMap<u64, Instant>,
    /// True if the node has reached the leaders of the metadata and of a partition at least once since its start.
    had_leaders: bool,
    was_ready: bool,
    /// The groups in which this node was far behind when their leader last answered.
    behind: BTreeSet<GroupId>,
    /// The lost groups and missing nodes that were last logged.
    logged: (BTreeSet<GroupId>, BTreeSet<u64>),
}

struct Verdict {
    is_ready: bool,
    /// Raft groups that have had no leader for [`LOST_AFTER`].
    lost: BTreeSet<GroupId>,
    /// Other nodes that have not answered for [`LOST_AFTER`].
    missing_nodes: BTreeSet<u64>,
    /// Text for operators: the groups without a leader, and the nodes that do not answer.
    problem: Option<String>,
}

impl Leaders {
    fn new(partitions: u32) -> Leaders {
        Leaders {
            missing_since: vec![None; partitions as usize + 1],
            silent_since: BTreeMap::new(),
            had_leaders: false,
            was_ready: false,
            behind: BTreeSet::new(),
            logged: Default::default(),
        }
    }

    /// Decides whether the node is ready. `found` is the result of a search for leaders, and `checked_at` the time at
    /// which this search began.
    fn judge(&mut self, checked_at: Instant, found: &Reachability) -> Verdict {
        let mut lost = BTreeSet::new();
        for (group, since) in (0..).map(GroupId).zip(&mut self.missing_since) {
            if !found.without_leader.contains(&group) {
                *since = None;
            } else if checked_at - *since.get_or_insert(checked_at) >= LOST_AFTER {
                lost.insert(group);
            }
        }
        self.silent_since.retain(|node, _| found.silent.contains(node));
        for node in &found.silent {
            self.silent_since.entry(*node).or_insert(checked_at);
        }
        let missing_nodes =
            self.silent_since.iter().filter(|(_, since)| checked_at - **since >= LOST_AFTER);
        let missing_nodes = missing_nodes.map(|(node, _)| *node).collect();
        self.had_leaders |= self.works_without(&found.without_leader);
        let is_ready = self.had_leaders && self.works_without(&lost);
        // Normally a leaderless group is reported only after `LOST_AFTER`, because an election may be running. If this
        // node is starting and other nodes do not answer, the group is reported immediately.
        let is_waiting = !self.had_leaders && !found.silent.is_empty();
        let missing = if is_waiting { &found.without_leader } else { &lost };
        let problem = (!missing.is_empty()).then(|| self.describe(missing, &found.silent));
        self.behind.retain(|group| found.without_leader.contains(group));
        self.behind.extend(&found.far_behind);
        if is_ready && !self.was_ready && !self.behind.is_empty() {
            let groups = self.group_names(&self.behind);
            let problem =
                problem.or_else(|| Some(format!("this node is still catching up with {groups}")));
            return Verdict { is_ready: false, lost, missing_nodes, problem };
        }
        self.was_ready |= is_ready;
        Verdict { is_ready, lost, missing_nodes, problem }
    }

    /// Writes a log line if groups or nodes were lost since the last line, or if all groups have a leader again.
    fn log_changes(&mut self, verdict: &Verdict) {
        let Verdict { lost, missing_nodes, problem, .. } = verdict;
        let (logged_lost, logged_nodes) = &self.logged;
        if lost != logged_lost {
            let partitions = lost.iter().filter(|group| **group != GroupId::METADATA).count();
            let effect = match partitions {
                0 => "task hubs cannot be created or changed",
                count if count == self.missing_since.len() - 1 => "all instances stand still",
                _ => "the instances of some partitions stand still",
            };
            let has_recovered = lost.is_empty() && self.had_leaders;
            let remaining = if has_recovered { None } else { problem.as_ref() };
            match remaining {
                None => tracing::info!("all partitions have a leader again"),
                Some(problem) if self.had_leaders => tracing::error!("{effect}: {problem}"),
                Some(problem) => tracing::warn!("this node waits for a quorum: {problem}"),
            }
        } else if lost.is_empty() && !missing_nodes.is_subset(logged_nodes) {
            let nodes = node_names(missing_nodes);
            tracing::warn!("no answer from {nodes}; all partitions still have a leader");
        }
        self.logged = (lost.clone(), missing_nodes.clone());
    }

    /// Whether the node can work while `groups` have no leader. It needs leaders for the metadata group and for at
    /// least one partition.
    fn works_without(&self, groups: &BTreeSet<GroupId>) -> bool {
        !groups.contains(&GroupId::METADATA) && groups.len() < self.missing_since.len() - 1
    }

    fn group_names(&self, missing: &BTreeSet<GroupId>) -> String {
        let partitions = missing.iter().filter(|group| **group != GroupId::METADATA);
        let partitions: Vec<_> = partitions.map(GroupId::to_string).collect();
        let mut groups = Vec::new();
        if missing.contains(&GroupId::METADATA) {
            groups.push("the metadata".to_owned());
        }
        match partitions.len() {
            0 => {}
            count if count == self.missing_since.len() - 1 => {
                groups.push("all partitions".to_owned());
            }
            1 => groups.push(format!("partition {}", partitions[0])),
            _ => groups.push(format!("partitions {}", partitions.join(", "))),
        }
        groups.join(" and ")
    }

    fn describe(&self, missing: &BTreeSet<GroupId>, silent: &BTreeSet<u64>) -> String {
        let mut text = format!("no leader with a quorum for {}", self.group_names(missing));
        if !silent.is_empty() {
            text += &format!("; no answer from {}", node_names(silent));
        }
        text
    }
}

fn node_names(nodes: &BTreeSet<u64>) -> String {
    nodes.iter().map(|node| format!("node {node}")).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn without(groups: &[u32]) -> Reachability {
        let without_leader = groups.iter().copied().map(GroupId).collect();
        Reachability { without_leader, silent: BTreeSet::from([2, 3]), ..Default::default() }
    }

    #[test]
    fn only_a_starting_node_waits_until_it_has_caught_up() {
        let mut leaders = Leaders::new(3);
        let behind = Reachability { far_behind: [GroupId(2)].into(), ..Default::default() };
        let verdict = leaders.judge(Instant::now(), &behind);
        assert!(!verdict.is_ready);
        assert_eq!(verdict.problem.unwrap(), "this node is still catching up with partition 2");
        assert!(!leaders.judge(Instant::now(), &without(&[2])).is_ready);
        assert!(leaders.judge(Instant::now(), &Reachability::default()).is_ready);
        assert!(leaders.judge(Instant::now(), &behind).is_ready);
    }

    /// Returns the verdict on a node with four partitions. All groups had a leader at first; then `groups` had none
    /// for `time`.
    fn verdict_after(time: Duration, groups: &[u32]) -> Verdict {
        let (start, mut leaders) = (Instant::now(), Leaders::new(4));
        assert!(leaders.judge(start, &without(&[])).is_ready);
        leaders.judge(start, &without(groups));
        leaders.judge(start + time, &without(groups))
    }

    #[test]
    fn missing_leaders_count_as_lost_only_after_the_time_of_an_election() {
        let all = [0, 1, 2, 3, 4];
        let verdict = verdict_after(Duration::from_millis(2_499), &all);
        assert_eq!((verdict.is_ready, verdict.problem), (true, None));
        let verdict = verdict_after(LOST_AFTER, &all);
        assert!(!verdict.is_ready);
        assert_eq!(
            verdict.problem.unwrap(),
            "no leader with a quorum for the metadata and all partitions; no answer from node 2, node 3"
        );
    }

    #[test]
    fn node_stays_ready_while_some_partitions_have_a_leader() {
        let verdict = verdict_after(LOST_AFTER, &[2, 4]);
        assert!(verdict.is_ready);
        assert!(
            verdict.problem.unwrap().starts_with("no leader with a quorum for partitions 2, 4; ")
        );
        assert!(!verdict_after(LOST_AFTER, &[1, 2, 3, 4]).is_ready, "no partition works");
        assert!(!verdict_after(LOST_AFTER, &[0]).is_ready, "no task hub can be found");
    }

    #[test]
    fn node_is_ready_again_when_the_leaders_return() {
        let (start, mut leaders) = (Instant::now(), Leaders::new(1));
        let mut judge = |seconds, groups: &[u32]| {
            leaders.judge(start + Duration::from_secs(seconds), &without(groups)).is_ready
        };
        assert!(judge(0, &[]) && judge(1, &[0, 1]) && !judge(4, &[0, 1]) && judge(5, &[]));
        assert!(judge(6, &[0, 1]), "the time begins again");
    }

    #[test]
    fn starting_node_names_missing_leaders_at_once() {
        let (start, mut leaders) = (Instant::now(), Leaders::new(4));
        let verdict = leaders.judge(start, &without(&[0, 1, 2, 3, 4]));
        assert!(!verdict.is_ready && verdict.problem.is_some() && verdict.lost.is_empty());
        assert!(leaders.judge(start, &without(&[3, 4])).is_ready);
    }

    #[test]
    fn starting_node_reports_no_problem_during_the_first_election() {
        let (start, mut leaders) = (Instant::now(), Leaders::new(1));
        let electing = Reachability { silent: BTreeSet::new(), ..without(&[0, 1]) };
        let verdict = leaders.judge(start, &electing);
        assert_eq!((verdict.is_ready, verdict.problem), (false, None));
        assert!(leaders.judge(start + LOST_AFTER, &electing).problem.is_some());
    }

    #[test]
    fn node_counts_as_missing_after_the_time_of_a_restart() {
        let (start, mut leaders) = (Instant::now(), Leaders::new(1));
        let mut missing = |time: Duration| leaders.judge(start + time, &without(&[])).missing_nodes;
        assert_eq!(missing(Duration::ZERO), BTreeSet::new());
        assert_eq!(missing(LOST_AFTER), BTreeSet::from([2, 3]));
    }
}
