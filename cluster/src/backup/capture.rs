//! Begins an export of every group, and sends the snapshots as one stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use durahub_proto::peer::{
    BackupData, BackupHeader, BackupSource, ExportPosition, ExportRequest, ExportResponse,
    ExportStep, NodeReport,
};
use futures::StreamExt as _;
use futures::future::{join_all, try_join_all};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;

use super::BackupStream;
use super::export::{self, LEASE, LONG_PAUSE, SHORT_PAUSE};
use crate::admin::AdminError;
use crate::controller::reports::leader_report;
use crate::error::Error;
use crate::partition::Partition;
use crate::peer::Method;

/// A capture is repeated for this time, for example while leaders change.
const RETRY_TIME: Duration = Duration::from_secs(20);
/// The groups accept commands for at least this time between two attempts, and for twice as long as the attempt took.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The backup fails if its receiver reads nothing for this time. A slow bucket can take long for one large part.
const RECEIVER_TIMEOUT: Duration = Duration::from_secs(3600);
/// A large backup has thousands of reads, and one that fails begins it again. So a busy disk gets much time. The pings of
/// the connection find a lost node earlier.
const READ_TIMEOUT: Duration = Duration::from_secs(120);

/// Memory for the old values of rows that change during a backup, for all groups together. A node uses it only if its
/// disk has no space for them.
const MEMORY_LIMIT: u64 = 512 << 20;

/// Lost replicas may have sent messages with positions that no remaining log has reached. Their receivers ignore all
/// lower positions. So a cluster that is restored from the remaining replicas skips this number of log indexes.
const LOST_INDEXES: u64 = 1 << 36;

/// The positions of all groups at one moment.
pub struct Cut {
    /// The moment by the clock of this node, in nanoseconds since the Unix epoch. The cut has all commands that were
    /// acknowledged before it, and none that was proposed after it.
    pub time: i64,
    /// The groups in the order of their numbers.
    pub sources: Vec<BackupSource>,
}

/// How long the groups may pause for a cut. They continue as soon as the cut is made, so the limit matters only if a disk or a
/// link is slow, or if the capturing node is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseLimit {
    /// Enough for a healthy cluster.
    Short,
    /// Enough for syncs or round trips of about a second.
    Long,
}

impl PauseLimit {
    /// The limit for the next cut, after one that has succeeded in this time.
    pub fn after_success(time: Duration) -> PauseLimit {
        if time < SHORT_PAUSE / 2 { PauseLimit::Short } else { PauseLimit::Long }
    }

    fn millis(self) -> u32 {
        match self {
            PauseLimit::Short => SHORT_PAUSE.as_millis() as u32,
            PauseLimit::Long => LONG_PAUSE.as_millis() as u32,
        }
    }
}

/// The exports of one backup. They end when this value is dropped.
pub(crate) struct Capture {
    groups: Arc<[Partition]>,
    id: u64,
    pause_limit: PauseLimit,
    /// Group and node of each export that may have begun.
    begun: Mutex<Vec<(u32, u64)>>,
}

impl Capture {
    pub(super) fn new(groups: &Arc<[Partition]>, pause_limit: PauseLimit) -> Self {
        let (_, id) = (groups[0].inner.context.stamp)();
        Self { groups: Arc::clone(groups), id, pause_limit, begun: Mutex::default() }
    }

    /// Begins a backup that contains the state of all groups at one moment.
    pub(crate) async fn at_one_moment(
        groups: &Arc<[Partition]>,
    ) -> Result<BackupStream, AdminError> {
        let deadline = Instant::now() + RETRY_TIME;
        let mut pause_limit = PauseLimit::Short;
        loop {
            let leaders = try_join_all(groups.iter().map(find_leader)).await?;
            let capture = Self::new(groups, pause_limit);
            let began = Instant::now();
            let error = match capture.begin_at_leaders(&leaders).await {
                Ok(cut) => return Ok(capture.into_stream(cut, 0)),
                Err(error) if Instant::now() >= deadline => return Err(error),
                Err(error) => error,
            };
            drop(capture);
            tracing::debug!(%error, "the backup could not begin; the node will try again");
            sleep(RETRY_PAUSE.max(began.elapsed() * 2)).await;
            pause_limit = PauseLimit::Long;
        }
    }

    fn now(&self) -> i64 {
        (self.groups[0].inner.context.stamp)().0
    }

    pub(super) async fn begin_at_leaders(&self, leaders: &[u64]) -> Result<Cut, AdminError> {
        let began = Instant::now();
        let last_answer = &Mutex::new((0, Duration::ZERO));
        let begins = (0..).zip(leaders).map(|(group, node)| async move {
            let source = self.begin_at_leader(group, *node).await;
            *last_answer.lock() = (*node, began.elapsed());
            source
        });
        // `join_all` waits for every answer. Otherwise an export could begin after its end was requested.
        let sources: Vec<_> = join_all(begins).await.into_iter().collect::<Result<_, _>>()?;
        // Every export has begun by now. If no group has committed anything since its export began, all exports show
        // this moment. The pause makes that likely, but only this check makes it certain.
        let time = self.now();
        let last_answer = *last_answer.lock();
        let checks = sources.iter().map(|source| async move {
            let partition = &self.groups[source.group as usize];
            let committed = partition.committed_index().await;
            self.call(source.group, source.node, ExportStep::Renew).await?;
            match committed {
                Ok((_, index)) if index == source.position.unwrap_or_default().index => Ok(()),
                Ok(_) => Err(self.pause_has_ended(source, last_answer)),
                Err(error) => Err(failure(source.group, format!("node {}: {error}", source.node))),
            }
        });
        try_join_all(checks).await?;
        Ok(Cut { time, sources })
    }

    /// The error for a group that has committed during a cut. Its pause may have ended while the cut waited for another node.
    fn pause_has_ended(
        &self,
        source: &BackupSource,
        (slowest, time): (u64, Duration),
    ) -> AdminError {
        let own = self.groups[0].inner.context.node;
        let reason = match PauseLimit::after_success(time) {
            PauseLimit::Short => {
                format!("its leader has changed, or node {} answers slowly", source.node)
            }
            PauseLimit::Long if slowest == own => {
                format!("node {own} needed {} ms to pause; check its disk", time.as_millis())
            }
            PauseLimit::Long => format!(
                "node {slowest} needed {} ms to pause; check its disk, and its link to node {own}",
                time.as_millis()
            ),
        };
        failure(source.group, reason)
    }

    async fn begin_at_leader(&self, group: u32, node: u64) -> Result<BackupSource, AdminError> {
        let position = self.begin(group, node, ExportStep::BeginPaused).await?;
        Ok(BackupSource { group, node, position, has_quorum: true })
    }

    /// Begins a backup of a cluster that has lost a quorum. `reports` contains the nodes that still answer.
    pub(crate) async fn from_remaining_replicas(
        groups: &Arc<[Partition]>,
        reports: &BTreeMap<u64, NodeReport>,
    ) -> Result<BackupStream, AdminError> {
        let leader = |group| leader_report(group, reports).filter(|(_, it)| !it.without_quorum);
        if (0..groups.len() as u32).all(|group| leader(group).is_some()) {
            let text = "every partition has a quorum, so nothing is lost: use `durahub backup`";
            return Err(AdminError::Refused(text.to_owned()));
        }
        let capture = Self::new(groups, PauseLimit::Short);
        let mut sources = Vec::new();
        for group in 0..groups.len() as u32 {
            if let Some((node, _)) = leader(group) {
                sources.push(capture.begin_at_leader(group, node).await?);
                capture.call(group, node, ExportStep::Renew).await?;
                continue;
            }
            let mut replicas = Vec::new();
            for &node in reports.keys() {
                let position = capture.begin(group, node, ExportStep::BeginWithLog).await?;
                replicas.extend(position.map(|position| (position, node)));
            }
            // An election would choose the same replica.
            let newest = replicas.into_iter().max_by_key(|(it, _)| (it.term, it.index));
            sources.extend(newest.map(|(position, node)| BackupSource {
                group,
                node,
                position: Some(position),
                has_quorum: false,
            }));
        }
        if sources.first().is_none_or(|source| source.group != 0) {
            // Without the task hubs, new task hubs would get the numbers and the instances of old ones.
            return Err(failure(0, "no node that answers has the task hubs; restore a backup"));
        }
        let cut = Cut { time: capture.now(), sources };
        Ok(capture.into_stream(cut, LOST_INDEXES))
    }

    async fn begin(
        &self,
        group: u32,
        node: u64,
        step: ExportStep,
    ) -> Result<Option<ExportPosition>, AdminError> {
        self.begun.lock().push((group, node));
        Ok(self.call(group, node, step).await?.position)
    }

    fn request(&self, step: ExportStep) -> ExportRequest {
        let memory_limit = MEMORY_LIMIT / self.groups.len() as u64;
        ExportRequest {
            export: self.id,
            step: step.into(),
            memory_limit,
            accepts_empty: true,
            pause_millis: self.pause_limit.millis(),
            ..ExportRequest::default()
        }
    }

    async fn call(
        &self,
        group: u32,
        node: u64,
        step: ExportStep,
    ) -> Result<ExportResponse, AdminError> {
        let response = send(&self.groups[group as usize], node, self.request(step)).await;
        response.map_err(|error| failure(group, format!("node {node}: {error}")))
    }

    fn into_stream(self, Cut { time, sources }: Cut, skipped_indexes: u64) -> BackupStream {
        let positions = sources.iter().filter_map(|source| source.position);
        let header = BackupHeader {
            partitions: self.groups.len() as u32 - 1,
            command_set: self.groups[0].inner.context.machine.command_set(),
            time: positions.clone().map(|it| it.time).fold(time, i64::max),
            moment: time,
            log_index: positions.map(|it| it.index).max().unwrap_or(0) + skipped_indexes,
            sources: sources.clone(),
            // The node adds its identity.
            ..BackupHeader::default()
        };
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            let result = tokio::select! {
                result = self.send_snapshots(&sources, &sender) => result,
                () = self.renew_leases(&sources) => Ok(()),
                () = sender.closed() => Ok(()),
            };
            drop(self);
            if let Err(error) = result {
                let _ = sender.send(Err(error)).await;
            }
        });
        BackupStream { header, data: ReceiverStream::new(receiver).boxed() }
    }

    async fn send_snapshots(
        &self,
        sources: &[BackupSource],
        sender: &mpsc::Sender<Result<BackupData, AdminError>>,
    ) -> Result<(), AdminError> {
        for &BackupSource { group, node, .. } in sources {
            let mut is_last = false;
            while !is_last {
                let ExportResponse { data, has_more, .. } =
                    self.call(group, node, ExportStep::Read).await?;
                if data.is_empty() && has_more {
                    continue;
                }
                is_last = data.is_empty();
                let sent = sender.send_timeout(Ok(BackupData { group, data }), RECEIVER_TIMEOUT);
                sent.await.map_err(|_| failure(group, "the receiver has stopped reading"))?;
            }
            let _ = self.call(group, node, ExportStep::End).await;
        }
        Ok(())
    }

    /// Keeps the exports alive that wait for their turn. Never returns. The read of an expired export reports the error.
    async fn renew_leases(&self, sources: &[BackupSource]) {
        loop {
            sleep(LEASE / 4).await;
            join_all(sources.iter().map(|it| self.call(it.group, it.node, ExportStep::Renew)))
                .await;
        }
    }
}

impl Drop for Capture {
    fn drop(&mut self) {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let request = self.request(ExportStep::End);
        for (group, node) in self.begun.get_mut().drain(..) {
            let partition = self.groups[group as usize].clone();
            runtime.spawn(async move { send(&partition, node, request).await });
        }
    }
}

pub(super) async fn send(
    partition: &Partition,
    node: u64,
    request: ExportRequest,
) -> Result<ExportResponse, Error> {
    match node == partition.inner.context.node {
        true => export::answer(partition, request).await,
        false if request.step() == ExportStep::Read => {
            partition.request_within(READ_TIMEOUT, node, Method::Export, &request).await
        }
        false => partition.request(node, Method::Export, &request).await,
    }
}

pub(super) async fn find_leader(partition: &Partition) -> Result<u64, AdminError> {
    let committed = partition.committed_index().await;
    let (leader, _) = committed.map_err(|error| failure(partition.id().0, error))?;
    Ok(leader)
}

pub(super) fn failure(group: u32, reason: impl std::fmt::Display) -> AdminError {
    AdminError::Unavailable(format!("cannot back up partition {group}: {reason}"))
}
