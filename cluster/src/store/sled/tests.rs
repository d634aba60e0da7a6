//! Tests of the compaction.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::compaction::CopyOptions;
use super::*;
use crate::store::reserve::Disk;
use crate::store::slow_reads::tests::other_task_runs_during;
use crate::store::space::{RowTotals, Urgency};
use crate::wait::{blocking, received, until};

pub(super) const STATE: KeySpace = KeySpace::State(1);
pub(super) const UNBOUNDED: CopyOptions =
    CopyOptions { max_bytes: u64::MAX, is_slow: false, moves_rows: true, dropped: None };

pub(super) type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

fn open(path: &Path) -> SledEngine {
    SledEngine::open(path, DatabaseOptions::for_test(3)).unwrap()
}

pub(super) fn rows(engine: &dyn KeyValueEngine, space: KeySpace) -> Rows {
    let mut rows = Rows::new();
    let visit = &mut |key: &[u8], value: &[u8]| {
        rows.insert(key.to_vec(), value.to_vec());
        Ok(ControlFlow::Continue(()))
    };
    engine.scan(space, &[], &[0xff; 9], visit).unwrap();
    rows
}

fn engine_with_few_live_rows(path: &Path) -> SledEngine {
    with_few_live_rows(path, open)
}

/// Writes 40,000 rows, deletes all but 400 of them, and opens the engine again.
pub(super) fn with_few_live_rows<E: KeyValueEngine + DiskSpace>(
    path: &Path,
    open: fn(&Path) -> E,
) -> E {
    let engine = open(path);
    let key = |number: u32| number.to_be_bytes().to_vec();
    for from in (0..40_000).step_by(1000) {
        let batch = (from..from + 1000).map(|row| (key(row), Some(vec![7; 1000]))).collect();
        engine.write(STATE, batch).unwrap();
    }
    engine.write(KeySpace::State(2), vec![(b"other".to_vec(), Some(b"1".to_vec()))]).unwrap();
    for from in (0..40_000).step_by(1000) {
        let batch = (from..from + 1000).filter(|row| row % 100 > 0).map(|row| (key(row), None));
        engine.write(STATE, batch.collect()).unwrap();
    }
    engine.sync().unwrap();
    engine.close();
    let engine = open(path);
    engine.set_rows(1, RowTotals { keys: 400, bytes: 400 * 1004 });
    engine
}

/// Runs `compact` while another thread changes rows. Then checks the rows, also after a restart.
pub(super) fn compact_while_rows_change(
    path: &Path,
    engine: &dyn KeyValueEngine,
    compact: impl FnOnce(),
) {
    let mut expected = rows(engine, STATE);
    assert_eq!(expected.len(), 400);
    let done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut round = 0_u32;
            while !done.load(Ordering::Acquire) || round < 100 {
                // Each round changes an old row, and inserts and deletes a temporary row.
                let key = (round % 500 * 100).to_be_bytes().to_vec();
                let value = round.to_be_bytes().to_vec();
                let temporary = [b"x".to_vec(), key.clone()].concat();
                let batch =
                    vec![(key.clone(), Some(value.clone())), (temporary.clone(), Some(vec![1]))];
                engine.write(STATE, batch).unwrap();
                assert_eq!(engine.get(STATE, &key).unwrap().as_deref(), Some(&value[..]));
                engine.write(STATE, vec![(temporary, None)]).unwrap();
                expected.insert(key, value);
                round += 1;
            }
            engine.sync().unwrap();
        });
        let compacted = std::panic::catch_unwind(std::panic::AssertUnwindSafe(compact));
        done.store(true, Ordering::Release);
        compacted.unwrap();
    });
    assert_eq!(rows(engine, STATE), expected);
    engine.close();
    let engine = SledEngine::open(path, DatabaseOptions::for_test(3)).unwrap();
    assert_eq!(rows(&engine, STATE), expected);
    assert_eq!(rows(&engine, KeySpace::State(2)).len(), 1);
    assert_eq!(std::fs::read_dir(path.join("sled")).unwrap().count(), 3);
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn compaction_frees_space_while_rows_change() {
    let dir = tempfile::tempdir().unwrap();
    let engine = engine_with_few_live_rows(dir.path());
    compact_while_rows_change(dir.path(), &engine, || {
        let before = engine.sizes().database_bytes;
        assert!(engine.compact(Urgency::Busy).unwrap());
        let after = engine.sizes().database_bytes;
        assert!(before > 8 * after, "{before} bytes before, {after} after");
        assert!(!engine.compact(Urgency::Busy).unwrap(), "the file is small already");
    });
}

/// The rows are like those of orders with tags: small index rows, and then the histories.
#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn copy_of_small_and_large_rows_fits_into_its_estimate() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    let value =
        |row: usize| vec![row as u8; if row < 30_000 { 20 } else { 500 + row * 997 % 3500 }];
    let expected: Rows =
        (0..38_000).map(|row| (format!("{row:08}").repeat(8).into_bytes(), value(row))).collect();
    for part in Vec::from_iter(&expected).chunks(500) {
        engine
            .write(
                STATE,
                part.iter().map(|(key, value)| (key.to_vec(), Some(value.to_vec()))).collect(),
            )
            .unwrap();
    }
    let copy =
        engine.copy_shard(&engine.directories.lock(), 1, UNBOUNDED, &|_| Ok(())).unwrap().database;

    let bytes = expected.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
    let estimate = usage::copy_bytes(RowTotals { keys: 38_000, bytes });
    // The last step can add its writes to a copy that has just reached the estimate.
    assert!(copy.size() < estimate + (3 << 20), "{} bytes, estimated {estimate}", copy.size());
    let copied = copy.table(STATE).unwrap().rows(&[], None).map(Result::unwrap);
    assert!(copied.map(|(key, value)| (key.to_vec(), value.to_vec())).eq(expected));
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn compaction_is_abandoned_when_the_node_stops() {
    let dir = tempfile::tempdir().unwrap();
    let engine = engine_with_few_live_rows(dir.path());
    engine.stop();
    engine.compact_shard(&mut engine.directories.lock(), 1, UNBOUNDED).unwrap().unwrap_err();
    assert!(!dir.path().join("sled/shard-1.2").exists());
    assert_eq!(rows(&engine, STATE).len(), 400);
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn failed_compaction_keeps_all_rows_and_is_not_repeated() {
    let dir = tempfile::tempdir().unwrap();
    let engine = engine_with_few_live_rows(dir.path());
    std::fs::write(dir.path().join("sled/next"), b"a file, not a folder").unwrap();
    let before = engine.sizes();
    assert!(engine.compact(Urgency::Short).unwrap());
    assert_eq!((rows(&engine, STATE).len(), engine.sizes()), (400, before));
    assert!(!engine.compact(Urgency::Short).unwrap());
}

#[test]
fn old_database_stays_current_until_the_copy_is_complete() {
    let dir = tempfile::tempdir().unwrap();
    let engine = engine_with_few_live_rows(dir.path());
    // Simulates a process that was killed after the copy, before the new database became current.
    engine
        .copy_shard(&engine.directories.lock(), 1, UNBOUNDED, &|_| Ok(()))
        .unwrap()
        .database
        .close();
    engine.write(STATE, vec![(b"later".to_vec(), Some(vec![1]))]).unwrap();
    engine.sync().unwrap();
    engine.close();
    assert!(dir.path().join("sled/shard-1.2").exists());
    assert_eq!(rows(&open(dir.path()), STATE).len(), 401);
    assert!(!dir.path().join("sled/shard-1.2").exists());
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn log_entries_get_at_most_half_of_the_reserve_after_compactions() {
    let dir = tempfile::tempdir().unwrap();
    let engine = engine_with_few_live_rows(dir.path());
    engine.reserve.resize(16 << 20, &|_| 0, 0).unwrap();
    engine.reserve.lend(8 << 20).unwrap();
    engine.compact_all().unwrap().unwrap();

    let freed = (16 << 20) - engine.reserve.bytes();
    assert!(freed > 8 << 20, "the copies took nothing from the reserve");
    assert_eq!(engine.reserve.free_for_entries(Disk { free: freed, total: 1 << 30 }), 8 << 20);
}

/// A backup reads the chunks of a large row in this way.
#[test]
fn close_ends_a_scan_that_reads_other_rows() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Arc::new(open(dir.path()));
    engine.write(STATE, vec![(b"a".to_vec(), Some(vec![1]))]).unwrap();
    let mut closing = None;
    let scanned = engine.scan(STATE, b"a", b"z", &mut |_, _| {
        let closed = Arc::clone(&engine);
        closing = Some(std::thread::spawn(move || closed.close()));
        let is_closed =
            async || engine.shards[1].database.try_read().is_some_and(|it| it.is_none());
        blocking(until("a reader finds the shard closed", is_closed));
        engine.get(STATE, b"a").map(|_| ControlFlow::Continue(()))
    });
    assert_eq!(scanned.unwrap_err().to_string(), closed().to_string());
    closing.unwrap().join().unwrap();
}

#[test]
fn other_task_passes_a_reader_that_waits_for_the_last_round_of_a_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    assert!(other_task_runs_during(move |has_run| {
        let (sender, blocked) = std::sync::mpsc::channel();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let (directories, make_room) = (engine.directories.lock(), |_| Ok(()));
                let _copy =
                    engine.copy_shard(&directories, STATE.shard(), UNBOUNDED, &make_room).unwrap();
                sender.send(()).unwrap();
                let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
                runtime.unwrap().block_on(until("the other task has run", async || has_run()));
            });
            received("the copy blocks the shard", &blocked);
            engine.get(STATE, b"a").unwrap();
        });
    }));
}
