//! The Raft log of one group. New entries can be read at once. They are durable after the flusher has synced them.
//!
//! The newest entries stay in memory, in the tail of the log. The flusher also writes all entries to the store. Reads
//! use the tail if possible, and the store otherwise. The tail has a size limit, but an entry can leave the tail only
//! after it was written to the store.

pub(crate) mod flusher;
pub(crate) mod log_ends;
pub(crate) mod record;

use std::collections::VecDeque;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::{KeySpace, KeyValueEngine, WriteBatch, damaged, keys};
use crate::metrics;
use flusher::{Flusher, LogWrite};
use record::{LogEntry, LogPosition};

/// The Raft log of one group.
pub(crate) struct GroupLog {
    group: u32,
    engine: Arc<dyn KeyValueEngine>,
    flusher: Arc<Flusher>,
    tail: Mutex<LogTail>,
    /// Maximum size of the log entries that stay in memory, in bytes.
    tail_limit: usize,
    tail_gauge: ::metrics::Gauge,
}

#[derive(Default)]
struct LogTail {
    entries: VecDeque<LogEntry>,
    bytes: usize,
    /// Position of the last entry of the log, or the purge position if the log is empty.
    last: Option<LogPosition>,
    purged: Option<LogPosition>,
    /// All entries before this index have been written to the store. Each finished append updates this counter.
    ///
    /// A truncation creates a new counter. So an append that began before the truncation only updates the old counter.
    stored_end: Arc<AtomicU64>,
}

impl LogTail {
    /// Index of the first entry that was not purged.
    fn start(&self) -> u64 {
        index_after(self.purged)
    }

    /// Index after the last entry.
    fn end(&self) -> u64 {
        index_after(self.last)
    }

    fn push(&mut self, entry: LogEntry) -> io::Result<()> {
        if let Some(last) = self.last
            && entry.index != last.index + 1
        {
            let text = format!("its log has a gap between {} and {}", last.index, entry.index);
            return Err(damaged(text));
        }
        self.bytes += entry.memory_size();
        self.last = Some(entry.position());
        self.entries.push_back(entry);
        Ok(())
    }

    /// Removes the oldest entries from memory until the size of the remaining entries is at most `limit` bytes. Only
    /// entries with an index below `end` may be removed.
    fn shrink(&mut self, limit: usize, end: u64) {
        while self.bytes > limit
            && let Some(entry) = self.entries.pop_front_if(|entry| entry.index < end)
        {
            self.bytes -= entry.memory_size();
        }
    }
}

fn index_after(position: Option<LogPosition>) -> u64 {
    position.map_or(0, |position| position.index + 1)
}

impl GroupLog {
    /// Loads the stored positions and the newest entries of the log. `tail_limit` is the maximum size of the entries in
    /// memory, in bytes.
    pub(crate) fn open(
        group: u32,
        engine: Arc<dyn KeyValueEngine>,
        flusher: Arc<Flusher>,
        tail_limit: usize,
    ) -> io::Result<Self> {
        let purged = engine.get(KeySpace::Log, &keys::pointer(keys::PURGED, group))?;
        let purged = purged.map(|bytes| LogPosition::decode(&bytes)).transpose()?;
        let mut tail = LogTail { purged, last: purged, ..LogTail::default() };
        let mut first_stored = None;
        let mut split_records = WriteBatch::new();
        let [_, range] = keys::log_entries(group, 0, u64::MAX);
        engine.scan(KeySpace::Log, &range.start, &range.end, &mut |key, value| {
            let first = keys::index_of_record(key).ok_or_else(|| super::corrupt("log key"))?;
            first_stored.get_or_insert(first);
            let records = record::split(value)?;
            if records.len() > 1 {
                let keys = (first..).map(|index| keys::record(group, index));
                split_records.extend(keys.zip(records.iter().cloned().map(Some)));
            }
            for (index, record) in (first..).zip(records) {
                if index >= tail.start() {
                    tail.push(LogEntry::read(&*engine, group, index, Bytes::from(record))?)?;
                    tail.shrink(tail_limit, index);
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        if !split_records.is_empty() {
            engine.write(KeySpace::Log, split_records)?;
        }
        tail.stored_end = Arc::new(AtomicU64::new(tail.end()));
        if let (Some(purged), Some(first)) = (purged, first_stored)
            && first <= purged.index
        {
            // The process ended after the purge position was stored, but before all purged entries were deleted. The
            // flusher deletes the others.
            let entries = first..purged.index + 1;
            flusher.submit(LogWrite::Purge { group, upto: purged, entries }, None);
        }
        let (tail, tail_gauge) = (Mutex::new(tail), metrics::log_tail_bytes(group));
        Ok(Self { group, engine, flusher, tail, tail_limit, tail_gauge })
    }

    /// Position of the last purged entry and position of the last entry. They are equal if the log is empty.
    pub(crate) fn bounds(&self) -> (Option<LogPosition>, Option<LogPosition>) {
        let tail = self.tail.lock();
        (tail.purged, tail.last)
    }

    /// Checks that no log entries were lost. The log must continue without a gap after `applied`, and must reach the
    /// last synced entry. `applied` is the index of the last entry that was applied to the stored rows.
    pub(crate) fn check_complete(&self, applied: Option<u64>) -> io::Result<()> {
        let (start, end) = {
            let tail = self.tail.lock();
            (tail.start(), tail.end())
        };
        let next = applied.map_or(0, |applied| applied + 1);
        if next < start {
            let text = format!("its rows lack the log entries {next} to {}", start - 1);
            return Err(damaged(text));
        }
        self.flusher.log_ends().check(self.group, end.max(next))
    }

    /// Removes all entries if the log contradicts the rows. `applied` is the position of the stored rows.
    ///
    /// A replica applies entries before its own log is synced. So a crash can keep the rows of a new leader's entries, and
    /// lose the truncation of the old leader's entries. The rows then contain everything that is valid in the log.
    pub(crate) fn drop_if_outdated(&self, applied: LogPosition) -> io::Result<()> {
        // The old leader's term can be higher than the term of a committed entry, because a new leader keeps old entries.
        let (purged, last) = self.bounds();
        let entry = self.read(applied.index, applied.index + 1, 0)?.pop();
        if entry.is_some_and(|entry| entry.term != applied.term)
            || last.is_some_and(|last| last.index < applied.index && last.term > applied.term)
        {
            self.truncate_after(purged);
        }
        Ok(())
    }

    /// Appends consecutive entries. When this method returns, the entries can be read. `done` is called when they are
    /// durable.
    pub(crate) fn append(
        &self,
        entries: Vec<LogEntry>,
        done: impl FnOnce(io::Result<()>) + Send + 'static,
    ) -> io::Result<()> {
        let mut records = WriteBatch::with_capacity(entries.len());
        entries.iter().for_each(|entry| entry.push_record(self.group, &mut records));
        let mut tail = self.tail.lock();
        entries.into_iter().try_for_each(|entry| tail.push(entry))?;
        let stored_end = Arc::clone(&tail.stored_end);
        tail.shrink(self.tail_limit, stored_end.load(Ordering::Acquire));
        self.tail_gauge.set(tail.bytes as f64);
        let end = tail.end();
        let done = Box::new(move |result: io::Result<()>| {
            if result.is_ok() {
                stored_end.store(end, Ordering::Release);
            }
            done(result);
        });
        // This method holds the lock of the log until the write is in the queue. So a later truncation comes after this
        // write in the queue.
        self.flusher.submit(LogWrite::Keys(records), Some(done));
        Ok(())
    }

    /// Removes all entries after `after`. `None` removes the whole log.
    pub(crate) fn truncate_after(&self, after: Option<LogPosition>) {
        let mut tail = self.tail.lock();
        let from = index_after(after);
        if tail.end() <= from {
            return;
        }
        while let Some(entry) = tail.entries.pop_back_if(|entry| entry.index >= from) {
            tail.bytes -= entry.memory_size();
        }
        tail.last = after.or(tail.purged);
        let stored_end = tail.stored_end.load(Ordering::Acquire).min(from);
        tail.stored_end = Arc::new(AtomicU64::new(stored_end));
        self.flusher.submit(LogWrite::Truncate { group: self.group, from }, None);
    }

    /// Removes all entries up to `upto`. The flusher deletes their records gradually.
    pub(crate) fn purge(&self, upto: LogPosition) {
        let mut tail = self.tail.lock();
        let entries = tail.start()..tail.end().min(upto.index + 1);
        tail.shrink(0, upto.index + 1);
        tail.purged = Some(upto);
        if tail.end() <= upto.index {
            tail.last = Some(upto);
        }
        self.flusher.submit(LogWrite::Purge { group: self.group, upto, entries }, None);
    }

    /// Returns the entries with an index in `from..to`. The result ends when it exceeds `max_bytes`. But it has at
    /// least one entry if the log contains one in this range.
    ///
    /// The call blocks the thread if some of the entries are not in memory. [`GroupLog::is_in_memory`] checks this.
    pub(crate) fn read(&self, from: u64, to: u64, max_bytes: usize) -> io::Result<Vec<LogEntry>> {
        let (stored, newest) = {
            let tail = self.tail.lock();
            let (from, to) = (from.max(tail.start()), to.min(tail.end()));
            let first = tail.entries.front().map_or(to, |entry| entry.index);
            let newest = tail.entries.iter().skip(from.saturating_sub(first) as usize);
            let newest = newest.take_while(|entry| entry.index < to).cloned();
            (from..to.min(first), newest.collect::<Vec<_>>())
        };
        let stored = stored.map(|index| self.read_stored(index));
        let mut entries = Vec::with_capacity(newest.len());
        let mut bytes = 0;
        for entry in stored.chain(newest.into_iter().map(|entry| Ok(Some(entry)))) {
            if bytes > max_bytes {
                break;
            }
            match entry? {
                Some(entry) => {
                    bytes += entry.memory_size();
                    entries.push(entry);
                }
                // A concurrent purge has deleted this entry and all entries before it.
                None => entries.clear(),
            }
        }
        Ok(entries)
    }

    pub(super) fn read_stored(&self, index: u64) -> io::Result<Option<LogEntry>> {
        let read = || {
            let record = self.engine.get(KeySpace::Log, &keys::record(self.group, index))?;
            record
                .map(|record| LogEntry::read(&*self.engine, self.group, index, record))
                .transpose()
        };
        // A purge or a truncation can delete or replace the chunks of a record that was just read. That is no damage, and
        // must not end the node.
        read().or_else(|_| if self.is_stored(index) { read() } else { Ok(None) })
    }

    fn is_stored(&self, index: u64) -> bool {
        let tail = self.tail.lock();
        (tail.start()..tail.stored_end.load(Ordering::Acquire)).contains(&index)
    }

    /// True if all entries from index `from` on are in memory.
    pub(crate) fn is_in_memory(&self, from: u64) -> bool {
        let tail = self.tail.lock();
        tail.entries.front().is_some_and(|entry| entry.index <= from)
    }
}
