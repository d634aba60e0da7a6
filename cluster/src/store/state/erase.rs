//! Deletes many rows in small batches. Pauses between the batches leave time for the other groups.

use std::cell::Cell;
use std::io;
use std::ops::{ControlFlow, Range};
use std::time::{Duration, Instant};

use crate::store::cold::ColdGroup;
use crate::store::space::{RowTotals, begin_write_blocking};
use crate::store::{KeySpace, KeyValueEngine, delete_keys, keys};

/// Number of keys that one batch deletes.
const BATCH_KEYS: usize = 512;
/// Maximum pause after a batch. Each pause is as long as its batch took, up to this limit.
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// Deletes the rows, the log and the stored positions of a removed replica. Blocks the calling thread. Returns
/// `Ok(false)` if `is_stopping` has returned true before everything was deleted.
///
/// The vote and the [`ReplicaRecord`](crate::store::replica_record::ReplicaRecord) of the group remain. If the process
/// ends during the deletion, the next start reads this record and continues the deletion.
///
/// Before the call, all tasks of the group must have ended, and the flusher must have written all jobs of the group.
pub(crate) fn erase(
    engine: &dyn KeyValueEngine,
    group: u32,
    is_stopping: &dyn Fn() -> bool,
) -> io::Result<bool> {
    let [chunks, records] = keys::log_entries(group, 0, u64::MAX);
    let pause = |worked: Duration| {
        if !engine.is_volatile() {
            std::thread::sleep(worked.min(MAX_PAUSE));
        }
        !is_stopping()
    };
    if is_stopping() {
        return Ok(false);
    }
    engine.cold(KeySpace::State(group)).map_or(Ok(()), ColdGroup::erase)?;
    if !(erase_state(engine, group, &pause)?
        && erase_range(engine, KeySpace::Log, chunks, &pause)?
        && erase_range(engine, KeySpace::Log, records, &pause)?)
    {
        return Ok(false);
    }
    let pointers = [keys::PURGED, keys::COMMITTED, keys::INSTALL, keys::QUARANTINE];
    let pointers = pointers.iter().map(|prefix| (keys::pointer(*prefix, group), None));
    engine.write(KeySpace::Log, pointers.collect())?;
    Ok(true)
}

/// Deletes all rows and the applied record of a group. Makes no pauses, because the caller has locked the rows.
pub(crate) fn erase_rows(engine: &dyn KeyValueEngine, group: u32) -> io::Result<()> {
    engine.cold(KeySpace::State(group)).map_or(Ok(()), ColdGroup::erase)?;
    engine.disk_space().map_or(Ok(()), |space| space.make_room(group))?;
    erase_state(engine, group, &|_| true)?;
    engine.cold(KeySpace::State(group)).map_or(Ok(()), ColdGroup::end_check)
}

/// Like [`erase_range`] for all rows of a group. The engine learns how many rows remain, so that it can compact them
/// if the deletion needs disk space.
fn erase_state(
    engine: &dyn KeyValueEngine,
    group: u32,
    may_continue: &dyn Fn(Duration) -> bool,
) -> io::Result<bool> {
    let (space, mut all) = (KeySpace::State(group), RowTotals::default());
    // The deletion reports damaged rows.
    let _ = engine.scan(space, &[], keys::STATE_END, &mut |key, value| {
        all = RowTotals { keys: all.keys + 1, bytes: all.bytes + (key.len() + value.len()) as u64 };
        Ok(ControlFlow::Continue(()))
    });
    let average_bytes = all.bytes / all.keys.max(1);
    let remaining = Cell::new(all.keys);
    let report = |deleted: u64| {
        let keys = remaining.get().saturating_sub(deleted);
        remaining.set(keys);
        let rows = RowTotals { keys, bytes: keys * average_bytes };
        engine.disk_space().inspect(|space| space.set_rows(group, rows));
    };
    report(0);
    erase_range(engine, space, Vec::new()..keys::STATE_END.to_vec(), &|worked| {
        report(BATCH_KEYS as u64);
        may_continue(worked)
    })
}

/// Deletes a range of keys in batches. After each batch, `may_continue` receives the duration of the batch. If it
/// returns false, the deletion stops and the result is `Ok(false)`.
pub(crate) fn erase_range(
    engine: &dyn KeyValueEngine,
    space: KeySpace,
    mut range: Range<Vec<u8>>,
    may_continue: &dyn Fn(Duration) -> bool,
) -> io::Result<bool> {
    loop {
        let started = Instant::now();
        let batch = delete_keys(engine, space, &range, BATCH_KEYS)?;
        let Some((last, _)) = batch.last() else { return Ok(true) };
        range.start = last.clone();
        let slot = begin_write_blocking(engine)?;
        engine.write(space, batch)?;
        engine.sync_rows()?;
        drop(slot);
        if !may_continue(started.elapsed()) {
            return Ok(false);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::memory::MemoryEngine;

    fn count(engine: &MemoryEngine, space: KeySpace) -> usize {
        let mut count = 0;
        engine
            .scan(space, &[], &[0xff], &mut |_, _| {
                count += 1;
                Ok(std::ops::ControlFlow::Continue(()))
            })
            .unwrap();
        count
    }

    #[test]
    fn only_the_vote_and_the_replica_record_of_the_erased_group_remain() {
        let engine = MemoryEngine::default();
        let put = |space, key: Vec<u8>| engine.write(space, vec![(key, Some(vec![1]))]).unwrap();
        for group in [1, 2, 3] {
            put(KeySpace::State(group), keys::APPLIED.to_vec());
            for n in 0..1_500_u32 {
                put(KeySpace::State(group), keys::row(&n.to_be_bytes()));
                put(KeySpace::State(group), keys::row_chunk(&n.to_be_bytes(), n));
                put(KeySpace::Log, keys::record(group, u64::from(n) << 40));
                put(KeySpace::Log, keys::chunk(group, u64::from(n), n as u16));
            }
            put(KeySpace::Log, keys::record(group, u64::MAX));
            put(KeySpace::Log, keys::chunk(group, u64::MAX, u16::MAX));
            for prefix in [b'V', b'P', b'C', b'I', b'Q', b'H'] {
                put(KeySpace::Log, keys::pointer(prefix, group));
            }
        }
        let (rows, log) = (count(&engine, KeySpace::State(1)), count(&engine, KeySpace::Log) / 3);
        assert!(!erase(&engine, 2, &|| true).unwrap(), "the deletion stops early");
        assert!(erase(&engine, 2, &|| false).unwrap());
        for group in [1, 3] {
            assert_eq!(count(&engine, KeySpace::State(group)), rows);
        }
        assert_eq!(count(&engine, KeySpace::State(2)), 0);
        assert_eq!(count(&engine, KeySpace::Log), 2 * log + 2);
        for prefix in [keys::VOTE, keys::REPLICA_RECORD] {
            assert!(engine.get(KeySpace::Log, &keys::pointer(prefix, 2)).unwrap().is_some());
        }
    }
}
