//! Simulates a crash at each write of a flush round. The log must open again and must have no gap.

use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;

use super::*;
use crate::store::log::record::{LogEntry, LogPosition};
use crate::store::{RowVisitor, WriteBatch};

/// An engine that returns errors after a given number of written keys. A failed batch changes nothing.
struct FailingEngine {
    inner: Arc<MemoryEngine>,
    remaining_writes: AtomicUsize,
}

impl FailingEngine {
    fn count_write(&self) -> io::Result<()> {
        let one_less = |remaining_writes: usize| remaining_writes.checked_sub(1);
        let counted =
            self.remaining_writes.fetch_update(Ordering::SeqCst, Ordering::SeqCst, one_less);
        counted.map(drop).map_err(|_| io::Error::other("the process was killed"))
    }
}

impl KeyValueEngine for FailingEngine {
    fn get(&self, space: KeySpace, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.inner.get(space, key)
    }
    fn scan(
        &self,
        space: KeySpace,
        from: &[u8],
        to: &[u8],
        visit: RowVisitor<'_>,
    ) -> io::Result<()> {
        self.inner.scan(space, from, to, visit)
    }
    fn write(&self, space: KeySpace, batch: WriteBatch) -> io::Result<()> {
        batch.iter().try_for_each(|_| self.count_write())?;
        self.inner.write(space, batch)
    }
    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
    fn is_volatile(&self) -> bool {
        true
    }
    fn close(&self) {}
}

fn entries(term: u64, from: u64, to: u64) -> Vec<LogEntry> {
    let size = |index: u64| [3, 2000, 4090, 20_000, 300][index as usize % 5];
    let body = |index| Bytes::from(vec![term as u8; size(index)]);
    (from..to).map(|index| LogEntry { term, index, kind: 1, body: body(index) }).collect()
}

/// A change of the log.
enum Step {
    Append(Vec<LogEntry>),
    TruncateAfter(u64),
    Purge(u64),
}

fn steps() -> Vec<Step> {
    vec![
        Step::Append(entries(1, 0, 23)),
        Step::Append(entries(1, 23, 31)),
        Step::TruncateAfter(25),
        Step::Append(entries(2, 26, 40)),
        Step::Purge(12),
        // This truncation must also remove the chunks of large entries.
        Step::TruncateAfter(15),
        Step::Append(entries(3, 16, 50)),
        Step::Purge(47),
    ]
}

fn apply_step(step: &Step, log: &GroupLog) {
    match step {
        Step::Append(entries) => log.append(entries.clone(), drop).unwrap(),
        Step::TruncateAfter(index) => {
            log.truncate_after(Some(LogPosition { term: 1, index: *index }))
        }
        Step::Purge(index) => log.purge(LogPosition { term: 1, index: *index }),
    }
}

fn open(engine: Arc<dyn KeyValueEngine>) -> GroupLog {
    let flusher = Flusher::start(Arc::clone(&engine), FaultHook::new(|_| {})).unwrap();
    GroupLog::open(1, engine, Arc::new(flusher), 1 << 20).expect("the log opens")
}

fn all(log: &GroupLog) -> Vec<LogEntry> {
    log.read(0, u64::MAX, usize::MAX).unwrap()
}

#[test]
fn crash_within_a_round_leaves_a_log_without_gaps() {
    // The expected content of the log before the first step, and after each step.
    let complete_log = open(Arc::<MemoryEngine>::default());
    let mut states = vec![Vec::new()];
    for step in steps() {
        apply_step(&step, &complete_log);
        states.push(all(&complete_log));
    }
    let mut incomplete_logs = 0;
    for writes in 0.. {
        let inner = Arc::<MemoryEngine>::default();
        let engine =
            Arc::new(FailingEngine { inner: Arc::clone(&inner), remaining_writes: writes.into() });
        let log = open(engine.clone());
        let mut at = 0;
        for step in steps() {
            apply_step(&step, &log);
            at += 1;
            if engine.count_write().is_err() {
                break;
            }
            engine.remaining_writes.fetch_add(1, Ordering::SeqCst);
        }
        let found = all(&open(inner));
        let (before, after) = (&states[at - 1], &states[at]);
        let is_valid = found == *before || found == *after;
        let indexes: Vec<u64> = found.iter().map(|entry| entry.index).collect();
        assert!(is_valid, "step {at}, killed after {writes} writes: {indexes:?}");
        incomplete_logs += usize::from(found != *after);
        if at == states.len() - 1 && engine.remaining_writes.load(Ordering::SeqCst) > 0 {
            break;
        }
    }
    assert!(incomplete_logs > 20, "only {incomplete_logs} of the crashes left an incomplete log");
}
