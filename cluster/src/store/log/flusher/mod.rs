//! Group commit: one thread writes and syncs the Raft logs of all groups of a node.
//!
//! Callers put a [`LogWrite`] into a queue and do not wait. The flusher thread works in rounds. In each round, it takes
//! the queued jobs up to a size limit, writes them, and syncs the disk once. Then it calls the completion function of
//! each job, in order. During the sync, new jobs collect in the queue. The flusher has no timer.
//!
//! The first job in an empty queue wakes the flusher thread. On a busy machine, the thread could then run before other
//! tasks have added their jobs, and each job would get its own sync. So if the last round had more than one job, the
//! thread yields once before it takes the jobs. This saves almost half of all syncs on a busy cluster and costs nothing
//! on an idle core. But it delays the round if other programs use all cores.
//!
//! Votes, appends and truncations of the log share one first-in, first-out queue, because Raft depends on their order.
//! Each round deletes only a limited number of purged records, so that a purge does not delay commits.
//!
//! After the first error, all waiting and later jobs fail, and the flusher calls the [`FaultHook`]. The default hook
//! ends the process. A failed sync is never repeated: the kernel may have dropped the unwritten pages, and a second
//! sync would then acknowledge data that is not on disk.
//!
//! A round that is [stuck](crate::store::stall) is also a fault. A restarted node is better than a blocked one.
//!
//! If the engine keeps its data in memory, no sync is necessary. Then each job runs on the thread of its caller.

#[cfg(feature = "testing")]
mod simulated;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::time::Instant;

use super::log_ends::LogEnds;
use super::record::LogPosition;
use crate::metrics;
use crate::store::recent_times::RecentTimes;
use crate::store::stall::{self, StallWatch, run_unless_stuck};
use crate::store::{FaultHook, KeySpace, KeyValueEngine, WriteBatch, delete_keys, keys};

/// A flush round takes no more jobs when its values have this total size in bytes.
const ROUND_BYTES: usize = 1 << 20;
/// Maximum number of purged records that one round deletes. The same limit applies to the chunks of purged entries.
const DELETIONS_PER_ROUND: usize = 512;

/// Function that receives the result of a job. It runs on the flusher thread and must return quickly.
pub(crate) type Completion = Box<dyn FnOnce(io::Result<()>) + Send>;

/// A change of the log key space.
pub(crate) enum LogWrite {
    /// Writes (`Some`) and deletes (`None`) keys, one after another.
    Keys(WriteBatch),
    /// Deletes the log entries of a group from the index `from` on.
    Truncate { group: u32, from: u64 },
    /// Stores the purge position `upto` of a group. Several rounds then delete the purged `entries`.
    Purge { group: u32, upto: LogPosition, entries: Range<u64> },
}

/// A write, and the function that is called when the write is durable.
type WriteJob = (LogWrite, Option<Completion>);

/// Queue of write jobs, and the thread that executes them.
pub(crate) struct Flusher {
    shared: Arc<Shared>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

struct Shared {
    engine: Arc<dyn KeyValueEngine>,
    queue: Mutex<Queue>,
    work_available: Condvar,
    /// Wakes the flusher task of a simulated node.
    #[cfg(feature = "testing")]
    job_submitted: tokio::sync::Notify,
    /// Notified when the queue is closed.
    closed_signal: Condvar,
    /// Purged log entries that are still on disk: one range of log indexes per group. The lock is held during a flush
    /// round.
    purged: Mutex<BTreeMap<u32, Range<u64>>>,
    log_ends: Mutex<LogEnds>,
    sync_times: Mutex<RecentTimes>,
    fault: FaultHook,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<WriteJob>,
    /// Writes that wait for the next flush round. They do not start a round and need no sync.
    deferred: WriteBatch,
    /// Start of the current flush round. `None` between two rounds.
    round_started: Option<Instant>,
    /// True if the flusher accepts no more jobs, because the node is stopping or a write has failed.
    closed: bool,
}

impl Queue {
    /// Removes the jobs and the deferred writes of the next round.
    fn take_round(&mut self) -> (Vec<WriteJob>, WriteBatch) {
        let mut jobs = Vec::with_capacity(self.jobs.len());
        let mut bytes = 0;
        while bytes < ROUND_BYTES
            && let Some(job) = self.jobs.pop_front()
        {
            if let LogWrite::Keys(writes) = &job.0 {
                bytes += value_bytes(writes);
            }
            jobs.push(job);
        }
        // A committed position must not overtake the truncation or the entries that it follows.
        let deferred = if self.jobs.is_empty() {
            std::mem::take(&mut self.deferred)
        } else {
            WriteBatch::new()
        };
        (jobs, deferred)
    }
}

impl Flusher {
    /// Starts the flusher for `engine`. An engine in memory needs no threads.
    pub(crate) fn start(engine: Arc<dyn KeyValueEngine>, fault: FaultHook) -> io::Result<Self> {
        Self::start_with(engine, fault, stall::PERIOD)
    }

    fn start_with(
        engine: Arc<dyn KeyValueEngine>,
        fault: FaultHook,
        round_timeout: Duration,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            engine,
            queue: Mutex::default(),
            work_available: Condvar::new(),
            #[cfg(feature = "testing")]
            job_submitted: Default::default(),
            closed_signal: Condvar::new(),
            purged: Mutex::default(),
            log_ends: Mutex::default(),
            sync_times: Mutex::default(),
            fault,
        });
        metrics::PENDING_DELETIONS.set(0.0);
        let mut threads = Vec::new();
        #[cfg(feature = "testing")]
        if let Some(host) = crate::testing::simulated_host() {
            tokio::spawn(simulated::run(Arc::clone(&shared), host));
            return Ok(Self { shared, threads: Mutex::default() });
        }
        if !shared.engine.is_volatile() {
            let thread = |name: &str| std::thread::Builder::new().name(name.into());
            let (flusher, watchdog) = (Arc::clone(&shared), Arc::clone(&shared));
            threads.push(thread("flusher").spawn(move || flusher.run())?);
            threads
                .push(thread("flusher-watch").spawn(move || watchdog.watch_rounds(round_timeout))?);
        }
        Ok(Self { shared, threads: Mutex::new(threads) })
    }

    /// Adds a write to the queue. `done` is always called. It receives an error if the flusher is closed or has failed.
    pub(crate) fn submit(&self, write: LogWrite, done: Option<Completion>) {
        let shared = &self.shared;
        let mut queue = shared.queue.lock();
        if queue.closed {
            drop(queue);
            let text = "the log is closed: the node is stopping or its disk has failed";
            return call_completions(done, Some(text));
        }
        if shared.engine.is_volatile() {
            drop(queue);
            shared.run_round(vec![(write, done)], WriteBatch::new());
            return;
        }
        let was_empty = queue.jobs.is_empty();
        queue.jobs.push_back((write, done));
        drop(queue);
        if was_empty {
            shared.work_available.notify_one();
            #[cfg(feature = "testing")]
            shared.job_submitted.notify_one();
        }
    }

    /// Writes and deletes keys of the log key space, and waits until these and all earlier writes are durable.
    pub(crate) async fn write(&self, writes: WriteBatch) -> io::Result<()> {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let done = Box::new(move |result| drop(sender.send(result)));
        self.submit(LogWrite::Keys(writes), Some(done));
        receiver.await.unwrap_or_else(|_| Err(io::Error::other("the flusher has stopped")))
    }

    /// Waits until all earlier writes are durable, in all key spaces. Another thread syncs the rows, so that commits do
    /// not wait for the database.
    pub(crate) async fn sync(&self) -> io::Result<()> {
        self.write(WriteBatch::new()).await?;
        let engine = Arc::clone(&self.shared.engine);
        run_unless_stuck(&*self.shared.engine, move || engine.sync_rows()).await?.inspect_err(
            |error| {
                if !self.shared.queue.lock().closed {
                    self.shared.fail(&format!("cannot sync the rows: {error}"));
                }
            },
        )
    }

    /// Adds a value to the next flush round. This call itself starts no round. An engine in memory ignores the value,
    /// because it is needed only after a restart.
    pub(crate) fn put_with_next_round(&self, key: Vec<u8>, value: Vec<u8>) {
        if !self.shared.engine.is_volatile() {
            self.shared.queue.lock().deferred.push((key, Some(value)));
        }
    }

    /// Stops the deletion of a group's purged log entries. Must be called before a new replica of the group writes
    /// entries under the same keys.
    pub(crate) fn cancel_deletions(&self, group: u32) {
        self.shared.purged.lock().remove(&group);
    }

    /// True if the node is stopping, or if the flusher has reported a fault.
    pub(crate) fn is_closed(&self) -> bool {
        self.shared.queue.lock().closed
    }

    /// The quartiles of the times that the recent syncs of the log have taken.
    pub(crate) fn sync_time(&self) -> Option<(Duration, Duration)> {
        self.shared.sync_times.lock().quartiles(Instant::now())
    }

    /// Returns how far each Raft log was synced.
    pub(crate) fn log_ends(&self) -> MutexGuard<'_, LogEnds> {
        self.shared.log_ends.lock()
    }

    /// Writes and syncs all queued jobs, and then ends the threads. Blocks the calling thread.
    pub(crate) fn close(&self) {
        self.shared.queue.lock().closed = true;
        self.shared.work_available.notify_all();
        self.shared.closed_signal.notify_all();
        #[cfg(feature = "testing")]
        if crate::testing::simulated_host().is_some() {
            self.shared.run();
        }
        for thread in self.threads.lock().drain(..) {
            if thread.join().is_err() {
                self.shared.fault.report("the flusher thread panicked");
            }
        }
    }
}

impl Shared {
    fn run(&self) {
        let mut had_several_jobs = false;
        loop {
            let mut queue = self.queue.lock();
            queue.round_started = None;
            while queue.jobs.is_empty() && !queue.closed && self.purged.lock().is_empty() {
                self.work_available.wait(&mut queue);
                if had_several_jobs {
                    MutexGuard::unlocked(&mut queue, std::thread::yield_now);
                }
            }
            metrics::QUEUE_DEPTH.set(queue.jobs.len() as f64);
            if queue.closed && queue.jobs.is_empty() && queue.deferred.is_empty() {
                break;
            }
            let (jobs, deferred) = queue.take_round();
            queue.round_started = Some(Instant::now());
            drop(queue);
            had_several_jobs = jobs.len() > 1;
            if !self.run_round(jobs, deferred) {
                return;
            }
        }
        if let Err(error) = self.engine.sync().and_then(|()| self.engine.sync_rows()) {
            self.fail(&format!("cannot sync the data directory while the node stops: {error}"));
        }
    }

    /// Writes and syncs `jobs`, and calls their completion functions in order. Returns false if a write or the sync has
    /// failed.
    fn run_round(&self, jobs: Vec<WriteJob>, deferred: WriteBatch) -> bool {
        let (writes, completions): (Vec<_>, Vec<_>) = jobs.into_iter().unzip();
        let needs_sync = completions.iter().any(Option::is_some);
        let result = self.write_round(writes, deferred, needs_sync);
        let failure = result.err().map(|error| format!("cannot write the log: {error}"));
        if let Some(message) = &failure {
            self.fail(message);
        }
        call_completions(completions.into_iter().flatten(), failure.as_deref());
        failure.is_none()
    }

    fn write_round(
        &self,
        writes: Vec<LogWrite>,
        deferred: WriteBatch,
        needs_sync: bool,
    ) -> io::Result<()> {
        let mut purged = self.purged.lock();
        let engine = self.engine.as_ref();
        let mut batch = deferred;
        // Groups with new log entries, and the new ends of their logs.
        let mut log_ends = Vec::new();
        for write in writes {
            match write {
                LogWrite::Keys(writes) => {
                    // If this is an append, the last key is the record of the last entry.
                    let last = writes.last().and_then(|(key, _)| keys::position_of_record(key));
                    log_ends.extend(last.map(|(group, index)| (group, index + 1)));
                    batch.extend(writes);
                }
                LogWrite::Truncate { group, from } => {
                    // A truncation deletes the keys that it finds in the store. So the appends before it must be
                    // written first.
                    engine.write(KeySpace::Log, std::mem::take(&mut batch))?;
                    log_ends.retain(|(appended, _)| *appended != group);
                    self.log_ends.lock().forget(group)?;
                    let mut deletions = WriteBatch::new();
                    for keys in keys::log_entries(group, from, u64::MAX) {
                        deletions.extend(delete_keys(engine, KeySpace::Log, &keys, usize::MAX)?);
                    }
                    // The deletions are one atomic batch, because half of a truncation would leave a gap in the log.
                    engine.write(KeySpace::Log, deletions)?;
                }
                LogWrite::Purge { group, upto, entries } => {
                    batch.push((keys::pointer(keys::PURGED, group), Some(upto.encode())));
                    if !entries.is_empty() {
                        let end = entries.end;
                        purged.entry(group).or_insert(entries).end = end;
                    }
                    let waiting: u64 = purged.values().map(|it| it.end - it.start).sum();
                    metrics::PENDING_DELETIONS.set(waiting as f64);
                }
            }
        }
        #[cfg(feature = "testing")]
        if crate::testing::Mistake::AcknowledgeBeforeSync.is_on() {
            engine.sync()?;
            return engine.write(KeySpace::Log, batch);
        }
        let (records, bytes) = (batch.len(), value_bytes(&batch));
        engine.write(KeySpace::Log, batch)?;
        self.delete_purged_entries(&mut purged)?;
        if needs_sync {
            let started = Instant::now();
            engine.sync()?;
            if !engine.is_volatile() {
                self.sync_times.lock().record(started, Instant::now());
                metrics::FLUSH_SECONDS.record(started.elapsed().as_secs_f64());
                metrics::FLUSH_RECORDS.record(records as f64);
                metrics::FLUSH_BYTES.record(bytes as f64);
                self.log_ends.lock().record(&log_ends)?;
            }
        }
        Ok(())
    }

    /// Deletes some of the purged log entries. Later rounds delete the others, so that a purge does not delay commits.
    fn delete_purged_entries(&self, purged: &mut BTreeMap<u32, Range<u64>>) -> io::Result<()> {
        let Some(mut waiting) = purged.first_entry() else { return Ok(()) };
        let (group, entries) = (*waiting.key(), waiting.get_mut());
        for range in keys::log_entries(group, entries.start, entries.end - 1) {
            let engine = self.engine.as_ref();
            let deletions = delete_keys(engine, KeySpace::Log, &range, DELETIONS_PER_ROUND)?;
            let is_complete = deletions.len() < DELETIONS_PER_ROUND;
            if let Some(index) = deletions.last().and_then(|(key, _)| keys::index_of_record(key)) {
                entries.start = index + 1;
            }
            engine.write(KeySpace::Log, deletions)?;
            if !is_complete {
                return Ok(());
            }
        }
        waiting.remove();
        Ok(())
    }

    /// Reports a storage fault. All waiting and later jobs fail.
    fn fail(&self, message: &str) {
        // The fault hook runs before any job fails. Otherwise the callers of the failed jobs would report the same
        // fault again.
        self.fault.report(message);
        let jobs = {
            let mut queue = self.queue.lock();
            queue.closed = true;
            std::mem::take(&mut queue.jobs)
        };
        call_completions(jobs.into_iter().filter_map(|(_, done)| done), Some(message));
    }

    fn watch_rounds(&self, round_timeout: Duration) {
        let mut watch = StallWatch::new(round_timeout, self.engine.finished_syncs());
        let mut queue = self.queue.lock();
        while !queue.closed {
            self.closed_signal.wait_for(&mut queue, round_timeout / stall::CHECKS_PER_PERIOD);
            if let Some(started) = queue.round_started
                && watch.is_stuck(started, Instant::now(), self.engine.finished_syncs())
            {
                drop(queue);
                let seconds = started.elapsed().as_secs();
                let text = format!("a log flush has been stuck for more than {seconds} s");
                return self.fault.report(&text);
            }
        }
    }
}

/// Total size of the written values, in bytes.
fn value_bytes(writes: &WriteBatch) -> usize {
    writes.iter().filter_map(|(_, value)| value.as_ref()).map(Vec::len).sum()
}

fn call_completions(completions: impl IntoIterator<Item = Completion>, failure: Option<&str>) {
    for done in completions {
        done(failure.map_or(Ok(()), |message| Err(io::Error::other(message))));
    }
}

#[cfg(test)]
mod tests;
