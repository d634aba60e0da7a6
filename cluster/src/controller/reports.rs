//! Reports of the nodes about their replicas. The controller plans from these reports, and operators see them as the
//! status of the cluster.
//!
//! A request for a report also contains the current leaders of partitions. The receiving node needs this information
//! for partitions of which it has no replica. It also names the partitions with damaged rows, whose leaders pause the retention.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use durahub_proto::peer::{
    ContinuousBackup, FollowerReport, GroupReport, Lead, Leads, NodeReport, Quartiles, SlowNode,
};
use futures::future::join_all;
use parking_lot::Mutex;
use prost::Message;
use tokio::time::Instant;

use crate::admission::{AdmissionCheck, AdmissionClass};
use crate::config::Options;
use crate::controller::clock_skew::{ClockSkew, clock_lead};
use crate::controller::command_sets::CommandSets;
use crate::controller::links::PromptAnswers;
use crate::controller::metadata_client::MetadataClient;
use crate::controller::slow_nodes::Verdict;
use crate::machine::GroupId;
use crate::metadata::Metadata;
use crate::node::identity::FORMAT;
use crate::partition::Partition;
use crate::peer::{Call, Method, Peer, PeerError, Transport};
use crate::store::recent_times::RecentTimes;

/// Time limit for the report of another node.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The disk space of this node at the last measurement. The fields are those of [`NodeReport`].
#[derive(Clone, Default)]
pub(crate) struct StoreReport {
    pub(crate) store_bytes: u64,
    pub(crate) row_bytes: u64,
    pub(crate) obstacle: String,
    pub(crate) failure: String,
    /// Only this node uses the following fields.
    pub(crate) memory_bytes: u64,
    pub(crate) compaction_requests: u64,
    pub(crate) answered_requests: u64,
}

impl StoreReport {
    pub(crate) fn is_compacting(&self) -> bool {
        self.answered_requests < self.compaction_requests
    }

    /// A restart forgets a request, and its sender must not take that for a success.
    fn compaction_failure(&self) -> String {
        match self.answered_requests {
            0 => "it has restarted: repeat the command".to_owned(),
            _ => self.failure.clone(),
        }
    }
}

/// Creates the report of this node about its replicas, and requests the reports of the other nodes.
pub(crate) struct ReportCollector {
    /// One handle per Raft group: index 0 is the metadata group, and the other indexes are the partitions.
    groups: Arc<[Partition]>,
    transport: Arc<dyn Transport>,
    metadata: Arc<MetadataClient>,
    admit: AdmissionCheck,
    disk_is_short: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Commit of this build.
    commit: String,
    /// The newest format that each other node knows, from its last report.
    other_formats: Mutex<BTreeMap<u64, u32>>,
    pub(crate) store: Mutex<StoreReport>,
    pub(crate) continuous_backup: Mutex<Option<ContinuousBackup>>,
    is_draining: AtomicBool,
    hands_over: AtomicBool,
    is_registered: AtomicBool,
    serves_clients: AtomicBool,
    /// Leader, members and damage of each partition, according to the last reports.
    leads: Mutex<Leads>,
    pub(crate) command_sets: Arc<CommandSets>,
    pub(crate) clock_skew: ClockSkew,
    /// How long this node has waited for the reports of each other node.
    answer_times: Mutex<BTreeMap<u64, RecentTimes>>,
    prompt_answers: Mutex<PromptAnswers>,
    pub(super) slow_verdict: Mutex<Verdict>,
}

impl ReportCollector {
    pub(crate) fn new(
        groups: Arc<[Partition]>,
        metadata: Arc<MetadataClient>,
        options: &Options,
        command_sets: Arc<CommandSets>,
    ) -> Self {
        Self {
            groups,
            transport: Arc::clone(&options.transport),
            metadata,
            admit: Arc::clone(&options.admit),
            disk_is_short: Arc::clone(&options.disk_is_short),
            commit: options.commit.clone(),
            other_formats: Mutex::default(),
            store: Mutex::default(),
            continuous_backup: Mutex::default(),
            is_draining: AtomicBool::new(false),
            hands_over: AtomicBool::new(false),
            is_registered: AtomicBool::new(false),
            serves_clients: AtomicBool::new(false),
            leads: Mutex::default(),
            command_sets,
            clock_skew: ClockSkew::default(),
            answer_times: Mutex::default(),
            prompt_answers: Mutex::default(),
            slow_verdict: Mutex::default(),
        }
    }

    /// This node stops, and begins to transfer its leaders. The controller neither gives it a leader, nor takes one from it.
    pub(crate) fn begin_handover(&self) {
        self.hands_over.store(true, Ordering::Release);
        self.is_draining.store(true, Ordering::Release);
    }

    /// From now on, the controller moves any leader that this node still has or wins.
    pub(crate) fn end_handover(&self) {
        self.hands_over.store(false, Ordering::Release);
    }

    pub(crate) fn set_serves_clients(&self, serves_clients: bool) {
        self.serves_clients.store(serves_clients, Ordering::Release);
    }

    /// Notes that the cluster has registered this start of the node.
    pub(crate) fn set_registered(&self) {
        self.is_registered.store(true, Ordering::Release);
    }

    /// Creates the report of this node about its replicas.
    pub(crate) fn local(&self) -> NodeReport {
        let store = self.store.lock().clone();
        NodeReport {
            node: self.metadata.node_id,
            version: env!("CARGO_PKG_VERSION").into(),
            commit: self.commit.clone(),
            data_format: FORMAT,
            store_bytes: store.store_bytes,
            row_bytes: store.row_bytes,
            compacting: store.is_compacting(),
            compaction_failure: store.compaction_failure(),
            compaction_obstacle: store.obstacle,
            groups: self.groups.iter().filter_map(group_report).collect(),
            draining: self.is_draining.load(Ordering::Acquire),
            hands_over: self.hands_over.load(Ordering::Acquire),
            registering: !self.is_registered.load(Ordering::Acquire),
            short: (self.admit)(AdmissionClass::Growth).is_err(),
            disk_low: (self.disk_is_short)(),
            parts: true,
            clock: self.now(),
            command_set: self.groups[0].inner.context.machine.command_set(),
            confirmed_command_set: self.command_sets.confirmed(),
            records_starts: true,
            continuous_backup: *self.continuous_backup.lock(),
            sync_time: self.groups[0].inner.context.flusher.sync_time().map(in_micros),
            answer_times: self.answer_quartiles(),
            prompt_nodes: self.prompt_answers.lock().for_report(self.metadata.node_id),
            slow_node: self.slow_verdict.lock().for_report(),
            // A node that does not learn of its removal would never close its port.
            serves_clients: self.serves_clients.load(Ordering::Acquire)
                && self.metadata.is_leaving(),
        }
    }

    fn answer_quartiles(&self) -> BTreeMap<u64, Quartiles> {
        let (times, now) = (self.answer_times.lock(), Instant::now());
        times
            .iter()
            .filter_map(|(node, times)| Some((*node, in_micros(times.quartiles(now)?))))
            .collect()
    }

    /// The node that must not lead, by the last verdict of the controller.
    pub(crate) fn slow_node(&self) -> Option<SlowNode> {
        self.slow_verdict.lock().slow_node().cloned()
    }

    /// Time of this node's clock in nanoseconds since the Unix epoch.
    fn now(&self) -> i64 {
        (self.groups[0].inner.context.stamp)().0
    }

    /// Requests the reports of all other nodes. Returns the reports that arrive in time, and the report of this node.
    pub(crate) async fn collect(&self, metadata: &Metadata) -> BTreeMap<u64, NodeReport> {
        let Leads { leads, damaged_groups } = self.leads.lock().clone();
        let leads_for = |node: u64| {
            let leads = leads.iter().filter(|lead| !lead.members.contains(&node)).cloned();
            Leads { leads: leads.collect(), damaged_groups: damaged_groups.clone() }.encode_to_vec()
        };
        self.observe_leaders(leads_for(self.metadata.node_id).into());
        let mut reports = self.collect_from_others(metadata, REPORT_TIMEOUT, leads_for).await;
        reports.insert(self.metadata.node_id, self.local());
        let replicas = reports.values().flat_map(|report| &report.groups);
        *self.leads.lock() = Leads {
            leads: current_leads(self.groups.len() as u32 - 1, &reports),
            damaged_groups: replicas.filter(|it| it.has_damaged_rows).map(|it| it.group).collect(),
        };
        reports
    }

    /// Requests the reports of all other nodes, and returns those that arrive within `timeout`. The function `payload`
    /// returns the content of the request for one node: an encoded [`Leads`] message with the leaders of partitions.
    ///
    /// Also compares the clocks, the command sets and the speeds of the nodes.
    pub(crate) async fn collect_from_others(
        &self,
        metadata: &Metadata,
        timeout: Duration,
        payload: impl Fn(u64) -> Vec<u8>,
    ) -> BTreeMap<u64, NodeReport> {
        // A node that is down delays the answers. The stored command set applies at once.
        self.update_common_command_set(metadata);
        let others = metadata.other_members(self.metadata.node_id);
        let requests = others.map(|node| {
            let peer = Peer { id: node.node, address: node.address.clone() };
            let (group, payload) = (GroupId::METADATA, Bytes::from(payload(node.node)));
            let call = Call { group, method: Method::Report, payload };
            async move {
                let (sent, began) = (self.now(), Instant::now());
                let answer = self.transport.call(&peer, call, timeout).await;
                let received = self.now();
                // A node without a connection is down, and not slow.
                if let Ok(_) | Err(PeerError::Timeout { .. }) = answer {
                    self.answer_times
                        .lock()
                        .entry(peer.id)
                        .or_default()
                        .record(began, Instant::now());
                }
                let report = NodeReport::decode(answer.ok()?).ok()?;
                self.prompt_answers.lock().record(peer.id, began);
                let lead = clock_lead(sent, report.clock, received);
                Some((peer.id, report, lead))
            }
        });
        let answers: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
        self.clock_skew.update(answers.iter().map(|(_, _, lead)| *lead).collect());
        for (node, report, _) in &answers {
            self.command_sets.record(*node, report);
            self.other_formats.lock().insert(*node, report.data_format);
        }
        if let (others, true) = self.other_members(metadata) {
            self.command_sets.confirm_baseline(&others);
        }
        self.update_common_command_set(metadata);
        let reports: BTreeMap<_, _> =
            answers.into_iter().map(|(node, report, _)| (node, report)).collect();
        if let Some(controller) =
            self.groups[0].progress().leader.and_then(|node| reports.get(&node))
        {
            self.slow_verdict.lock().adopt(controller.slow_node.clone(), Instant::now());
        }
        reports
    }

    /// Requests a report from each other member. Returns the metadata that lists them, or `None` if it may lack some.
    pub(crate) async fn ask_all_members(&self) -> Option<Metadata> {
        let metadata = self.metadata.read_stale_or_initial();
        if !metadata.nodes.contains_key(&self.metadata.node_id) {
            return self.groups[0].is_only_member().then_some(metadata);
        }
        self.collect_from_others(&metadata, REPORT_TIMEOUT, |_| Vec::new()).await;
        Some(metadata)
    }

    /// The newest format of the data directory that another node knows, by its last report since the start of this node.
    pub(crate) fn reported_format(&self, node: u64) -> Option<u32> {
        self.other_formats.lock().get(&node).copied()
    }

    /// Determines the newest command set that all nodes know.
    pub(crate) fn update_common_command_set(&self, metadata: &Metadata) {
        let (others, is_complete) = self.other_members(metadata);
        let common = self.command_sets.update_common(&others, is_complete);
        self.groups[0].inner.context.common_command_set.store(common, Ordering::Relaxed);
    }

    /// Also returns whether the list is complete.
    fn other_members(&self, metadata: &Metadata) -> (Vec<u64>, bool) {
        let others = metadata.other_members(self.metadata.node_id);
        let others: Vec<u64> = others.map(|node| node.node).collect();
        // Metadata that does not list this node yet can lack other members too. But a single node serves workers before it has
        // written its metadata.
        let is_complete =
            metadata.nodes.contains_key(&self.metadata.node_id) || self.groups[0].is_only_member();
        (others, is_complete)
    }

    /// Stores the leaders of partitions that another node has reported. This node needs this information for partitions
    /// of which it has no replica. `payload` is an encoded [`Leads`] message.
    pub(crate) fn observe_leaders(&self, payload: Bytes) {
        let Ok(Leads { leads, damaged_groups }) = Leads::decode(payload) else { return };
        let damaged = damaged_groups.into_iter().filter_map(|it| self.groups.get(it as usize));
        damaged.for_each(Partition::observe_damage);
        for Lead { group, term, leader, members } in leads {
            if let Some(partition) = self.groups.get(group as usize) {
                partition.observe_leader(term, leader, BTreeSet::from_iter(members));
            }
        }
    }
}

fn in_micros((lower, upper): (Duration, Duration)) -> Quartiles {
    Quartiles { lower_micros: lower.as_micros() as u64, upper_micros: upper.as_micros() as u64 }
}

/// Creates the report about the replica of this node. Returns `None` if this node has no replica of the group.
fn group_report(partition: &Partition) -> Option<GroupReport> {
    let Ok(group) = partition.group() else {
        // A damaged replica is also reported as `quarantined`, because older controllers do not know `damaged`.
        let group = partition.id().0;
        let report =
            GroupReport { group, quarantined: true, damaged: true, ..GroupReport::default() };
        return partition.is_damaged().then_some(report);
    };
    let (progress, is_quarantined) = (group.progress(), group.is_quarantined());
    let followers = progress.followers.into_iter();
    Some(GroupReport {
        group: partition.id().0,
        term: progress.term,
        leader: if is_quarantined { None } else { progress.leader },
        last_index: progress.last_index,
        applied_index: progress.applied_index,
        purged_index: progress.purged_index,
        voters: progress.voters,
        learners: progress.learners,
        membership_index: progress.membership_index,
        quarantined: is_quarantined,
        damaged: false,
        has_damaged_rows: partition.cold_damage().is_some(),
        without_quorum: !progress.has_quorum,
        growing: !group.has_caught_up(),
        begun: partition.replica_record().map(|record| record.epoch),
        joint_target: progress.joint_target.unwrap_or_default(),
        followers: followers
            .map(|(node, matched_index)| FollowerReport { node, matched_index })
            .collect(),
    })
}

/// Returns the leader and the members of each partition. Partitions without a leader are not included.
fn current_leads(partitions: u32, reports: &BTreeMap<u64, NodeReport>) -> Vec<Lead> {
    let lead = |group| {
        let (leader, report) = leader_report(group, reports)?;
        let members = report.voters.iter().chain(&report.learners).copied().collect();
        Some(Lead { group, term: report.term, leader, members })
    };
    (1..=partitions).filter_map(lead).collect()
}

/// Returns the leader of a Raft group, and the leader's own report about this group. If two nodes report that they lead
/// the group, the node with the higher term is the leader.
pub(crate) fn leader_report(
    group: u32,
    reports: &BTreeMap<u64, NodeReport>,
) -> Option<(u64, &GroupReport)> {
    let leaders = reports.iter().filter_map(|(node, report)| {
        let report = report.groups.iter().find(|report| report.group == group)?;
        (report.leader == Some(*node)).then_some((*node, report))
    });
    leaders.max_by_key(|(_, report)| report.term)
}
