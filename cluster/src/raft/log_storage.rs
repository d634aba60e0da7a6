//! Implements openraft's log storage with the [`GroupLog`] of one Raft group.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::Arc;

use durahub_proto::peer::CommittedEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use parking_lot::Mutex;

use super::codec::{self, AppliedState};
use super::types::{CommittedLeaderId, Entry, LogId, Membership, Proposal, TypeConfig, Vote};
use crate::host::spawn_blocking;
use crate::peer::ExpelledHook;
use crate::store::log::GroupLog;
use crate::store::log::flusher::Flusher;
use crate::store::log::record::{LogEntry, LogPosition};
use crate::store::state::rows::StateRows;
use crate::store::{KeySpace, KeyValueEngine, keys};
use crate::threads::on_main_threads;

/// Maximum size of the entries in one replication message, in bytes. A single larger entry is sent alone.
const MESSAGE_BYTES: usize = 4 << 20;

const BLANK: u8 = 0;
const NORMAL: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// Number of log entries after which the committed position is saved again.
const SAVE_COMMITTED_EVERY: u64 = 64;

/// Log, vote and committed position of one Raft group. openraft uses a clone of this struct to read the log.
#[derive(Clone)]
pub(crate) struct LogStorage {
    group: u32,
    log: Arc<GroupLog>,
    engine: Arc<dyn KeyValueEngine>,
    flusher: Arc<Flusher>,
    vote: Arc<Mutex<Option<Vote>>>,
    /// Log index of the committed position that was saved last.
    saved_committed: Option<u64>,
    applied: Option<AppliedEntries>,
}

/// Protects the log entries that the replica has applied. They are committed, so a leader must never replace them.
#[derive(Clone)]
struct AppliedEntries {
    rows: Arc<StateRows>,
    /// Called with the reason if a leader tries to overwrite applied entries.
    expelled: ExpelledHook,
}

impl LogStorage {
    pub(crate) fn open(
        group: u32,
        engine: Arc<dyn KeyValueEngine>,
        flusher: Arc<Flusher>,
        tail_limit: usize,
    ) -> io::Result<Self> {
        let log = GroupLog::open(group, Arc::clone(&engine), Arc::clone(&flusher), tail_limit)?;
        let vote = engine.get(KeySpace::Log, &keys::pointer(keys::VOTE, group))?;
        let vote = vote.map(|bytes| codec::decode("vote", &bytes)).transpose()?;
        #[cfg(feature = "testing")]
        let vote = if crate::testing::Mistake::ForgetVote.is_on() { None } else { vote };
        let (log, vote) = (Arc::new(log), Arc::new(Mutex::new(vote)));
        Ok(Self { group, log, engine, flusher, vote, saved_committed: None, applied: None })
    }

    /// The candidate or the leader that the last vote names.
    pub(crate) fn voted_for(&self) -> Option<u64> {
        self.vote.lock().as_ref().map(|vote| vote.leader_id.voted_for)
    }

    /// Refuses to delete log entries that were applied to `rows`, and calls `expelled` in this case.
    pub(crate) fn keep_applied_entries(self, rows: Arc<StateRows>, expelled: ExpelledHook) -> Self {
        Self { applied: Some(AppliedEntries { rows, expelled }), ..self }
    }

    /// Refuses to truncate the log after `last` if that would delete applied entries. Only a leader that lacks
    /// committed entries asks for this. Such a leader can be elected if a voter has lost its data or runs on an
    /// outdated copy of its data directory.
    async fn check_truncation(&self, last: Option<&LogId>) -> io::Result<()> {
        let Some(AppliedEntries { rows, expelled }) = &self.applied else { return Ok(()) };
        let rows = Arc::clone(rows);
        let Some(applied) = on_main_threads(async move { rows.applied() }).await? else {
            return Ok(());
        };
        let applied: AppliedState = codec::decode("applied record", &applied)?;
        let (applied, last) = (applied.last.as_ref().map(LogId::index), last.map(LogId::index));
        if applied <= last {
            return Ok(());
        }
        let text = format!(
            "this node has acknowledged work that the other nodes have lost: in partition {}, the leader replaces \
             committed log entries after entry {}. Another node runs with an older copy of its data directory. This node \
             has kept its data. See docs/recovery.md#copies-of-data-folders",
            self.group,
            last.unwrap_or(0)
        );
        expelled(&text);
        Err(io::Error::other(text))
    }

    /// Checks that no log entry is missing after `applied`, the last entry that was applied to the stored rows.
    /// Also removes a log that contradicts these rows.
    pub(crate) fn check_complete(&self, applied: Option<LogId>) -> io::Result<()> {
        self.log.check_complete(applied.map(|applied| applied.index()))?;
        applied.map_or(Ok(()), |applied| self.log.drop_if_outdated(position(&applied)))
    }

    /// Returns all entries after `last`. Blocks the calling thread.
    pub(crate) fn entries_after(&self, last: Option<LogId>) -> io::Result<Vec<Entry>> {
        let from = last.map_or(0, |last| last.index() + 1);
        self.log.read(from, u64::MAX, usize::MAX)?.into_iter().map(from_stored).collect()
    }

    /// Returns entries in the form of an archive, which contains no types of openraft. Blocks the calling thread.
    pub(super) fn committed_entries(
        &self,
        indexes: Range<u64>,
        max_bytes: usize,
    ) -> io::Result<Vec<CommittedEntry>> {
        let convert = |entry: LogEntry| CommittedEntry {
            index: entry.index,
            batch: if entry.kind == NORMAL { entry.body } else { bytes::Bytes::new() },
        };
        Ok(self.log.read(indexes.start, indexes.end, max_bytes)?.into_iter().map(convert).collect())
    }

    async fn read(&self, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let entries = if self.engine.is_volatile() || from >= to || self.log.is_in_memory(from) {
            self.log.read(from, to, max_bytes)?
        } else {
            let log = Arc::clone(&self.log);
            let read = spawn_blocking(move || log.read(from, to, max_bytes));
            read.await.map_err(io::Error::other)??
        };
        entries.into_iter().map(from_stored).collect()
    }
}

fn to_stored(entry: Entry) -> io::Result<LogEntry> {
    let (kind, body) = match entry.payload {
        EntryPayload::Blank => (BLANK, bytes::Bytes::new()),
        EntryPayload::Normal(proposal) => (NORMAL, proposal.0),
        EntryPayload::Membership(membership) => (MEMBERSHIP, codec::encode(&membership)?.into()),
    };
    let position = position(&entry.log_id);
    Ok(LogEntry { term: position.term, index: position.index, kind, body })
}

fn from_stored(entry: LogEntry) -> io::Result<Entry> {
    let payload = match entry.kind {
        BLANK => EntryPayload::Blank,
        NORMAL => EntryPayload::Normal(Proposal(entry.body)),
        MEMBERSHIP => {
            EntryPayload::Membership(codec::decode::<Membership>("membership", &entry.body)?)
        }
        kind => {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("a log entry has the unknown kind {kind}"),
            ));
        }
    };
    Ok(Entry { log_id: log_id(LogPosition { term: entry.term, index: entry.index }), payload })
}

pub(crate) fn position(id: &LogId) -> LogPosition {
    LogPosition { term: id.committed_leader_id().term, index: id.index() }
}

fn log_id(position: LogPosition) -> LogId {
    LogId::new(CommittedLeaderId::new(position.term), position.index)
}

impl RaftLogReader<TypeConfig> for LogStorage {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<Entry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let from = match range.start_bound() {
            Bound::Included(from) => *from,
            Bound::Excluded(from) => from + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(to) => to + 1,
            Bound::Excluded(to) => *to,
            Bound::Unbounded => u64::MAX,
        };
        self.read(from, to, usize::MAX).await
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(*self.vote.lock())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start, end, MESSAGE_BYTES).await
    }
}

impl RaftLogStorage<TypeConfig> for LogStorage {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let (purged, last) = self.log.bounds();
        Ok(LogState { last_purged_log_id: purged.map(log_id), last_log_id: last.map(log_id) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let key = keys::pointer(keys::VOTE, self.group);
        self.flusher.write(vec![(key, Some(codec::encode(vote)?))]).await?;
        *self.vote.lock() = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        // With the saved committed position, a restarted node can apply committed entries before it finds a leader. An
        // old position is sufficient for this purpose. So the position is written together with the next log entries,
        // and causes no disk sync of its own.
        let is_due = |committed: &LogId| {
            self.saved_committed.is_none_or(|saved_committed| {
                committed.index() >= saved_committed + SAVE_COMMITTED_EVERY
            })
        };
        if let Some(committed) = committed.filter(is_due) {
            self.saved_committed = Some(committed.index());
            self.flusher.put_with_next_round(
                keys::pointer(keys::COMMITTED, self.group),
                position(&committed).encode(),
            );
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let committed =
            self.engine.get(KeySpace::Log, &keys::pointer(keys::COMMITTED, self.group))?;
        let Some(committed) = committed.map(|bytes| LogPosition::decode(&bytes)).transpose()?
        else {
            return Ok(None);
        };
        // After a crash, the log may end before the saved committed position. Then the saved position is ignored.
        let last = self.log.bounds().1;
        Ok(last.filter(|last| last.index >= committed.index).map(|_| log_id(committed)))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().map(to_stored).collect::<io::Result<Vec<_>>>()?;
        self.log.append(entries, move |result| callback.io_completed(result))
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.check_truncation(last.as_ref()).await?;
        self.log.truncate_after(last.as_ref().map(position));
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.log.purge(position(&upto));
        tracing::debug!(partition = self.group, index = upto.index(), "purged the log");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Changes;
    use crate::store::FaultHook;
    use crate::store::memory::MemoryEngine;

    #[tokio::test]
    async fn applied_entries_are_never_truncated() {
        let engine: Arc<dyn KeyValueEngine> = Arc::<MemoryEngine>::default();
        let fault = FaultHook::new(|message| panic!("{message}"));
        let flusher = Arc::new(Flusher::start(Arc::clone(&engine), fault.clone()).unwrap());
        let rows = Arc::new(StateRows::new(Arc::clone(&engine), 1, fault));
        let position = |index| LogPosition { term: 1, index };
        let applied = AppliedState { last: Some(log_id(position(5))), ..AppliedState::default() };
        rows.write(Changes::new(), codec::encode(&applied).unwrap());
        let reasons = Arc::new(Mutex::new(Vec::new()));
        let expelled = Arc::clone(&reasons);
        let mut log = LogStorage::open(1, engine, flusher, 1 << 20).unwrap().keep_applied_entries(
            rows,
            Arc::new(move |reason| expelled.lock().push(reason.to_owned())),
        );
        log.truncate_after(Some(log_id(position(5)))).await.unwrap();
        assert_eq!(*reasons.lock(), [""; 0]);
        log.truncate_after(Some(log_id(position(4)))).await.unwrap_err();
        log.truncate_after(None).await.unwrap_err();
        let first = reasons.lock()[0].clone();
        assert!(
            first.contains(
                "in partition 1, the leader replaces committed log entries after entry 4"
            ),
            "{first}"
        );
    }
}
