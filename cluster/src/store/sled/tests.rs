//! Tests of the compaction, and of the split of a shared database.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use super::compaction::CopyOptions;
use super::*;
use crate::store::reserve::Disk;
use crate::store::space::{RowTotals, Urgency};
use crate::wait::{blocking, received, until};

const STATE: KeySpace = KeySpace::State(1);
const UNBOUNDED: CopyOptions = CopyOptions { max_bytes: u64::MAX, is_slow: false, dropped: None };

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

fn open(path: &Path) -> SledEngine {
    SledEngine::open(path, DatabaseOptions::for_test(3)).unwrap()
}

fn rows(engine: &SledEngine, space: KeySpace) -> Rows {
    let mut rows = Rows::new();
    let visit = &mut |key: &[u8], value: &[u8]| {
        rows.insert(key.to_vec(), value.to_vec());
        Ok(ControlFlow::Continue(()))
    };
    engine.scan(space, &[], &[0xff; 9], visit).unwrap();
    rows
}

/// Writes 40,000 rows, deletes all but 400 of them, and opens the engine again.
fn engine_with_few_live_rows(path: &Path) -> SledEngine {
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
fn compact_while_rows_change(path: &Path, engine: &SledEngine, compact: impl FnOnce()) {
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
    let engine = open(path);
    assert_eq!(rows(&engine, STATE), expected);
    assert_eq!(rows(&engine, KeySpace::State(2)).len(), 1);
    assert_eq!(std::fs::read_dir(path.join("sled")).unwrap().count(), 3);
}

#[test]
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
        engine.copy_shard(&engine.folders.lock(), 1, UNBOUNDED, &|_| Ok(())).unwrap().database;

    let bytes = expected.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
    let estimate = usage::copy_bytes(RowTotals { keys: 38_000, bytes });
    // The last step can add its writes to a copy that has just reached the estimate.
    assert!(copy.size() < estimate + (3 << 20), "{} bytes, estimated {estimate}", copy.size());
    let copied = copy.table(STATE).unwrap().rows(&[], None).map(Result::unwrap);
    assert!(copied.map(|(key, value)| (key.to_vec(), value.to_vec())).eq(expected));
}

#[test]
fn shared_database_is_split_only_when_that_is_allowed() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("sled/1")).unwrap();
    let engine = engine_with_few_live_rows(dir.path());
    assert!(!engine.compact(Urgency::Short).unwrap());
    engine.compact_all().unwrap();
    assert!(engine.obstacle().unwrap().contains("finish the upgrade"));
    assert!(!dir.path().join("sled/shard-1.1").exists());

    // The process ends after the first shard.
    engine.compact_shard(&mut engine.folders.lock(), 2, UNBOUNDED).unwrap().unwrap();
    engine.close();
    let engine = open(dir.path());
    assert!(engine.has_shared_database());
    engine.allow_split();
    compact_while_rows_change(dir.path(), &engine, || {
        assert!(engine.compact(Urgency::Busy).unwrap());
        assert_eq!((engine.has_shared_database(), engine.obstacle()), (false, None));
    });
}

fn is_frozen(engine: &SledEngine) -> bool {
    engine.shards[1].with_database(|it| Ok(it.table(STATE)?.is_frozen())).unwrap()
}

#[test]
fn shared_database_is_frozen_only_on_a_full_disk_and_after_the_upgrade() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("sled/1")).unwrap();
    let engine = engine_with_few_live_rows(dir.path());
    let is_frozen_at = |urgency| !engine.compact(urgency).unwrap() && is_frozen(&engine);
    // No disk has space for a copy of these rows.
    engine.set_rows(1, RowTotals { keys: 400, bytes: 1 << 60 });
    assert!(!is_frozen_at(Urgency::Short), "a rollback is still possible");
    engine.allow_split();
    assert!(!is_frozen_at(Urgency::Idle));
    compact_while_rows_change(dir.path(), &engine, || {
        assert!(is_frozen_at(Urgency::Short));
        assert!(engine.try_begin_write().is_some());
        engine.set_rows(1, RowTotals { keys: 400, bytes: 400 * 1004 });
        assert!(engine.compact(Urgency::Short).unwrap());
        assert!(!engine.has_shared_database());
    });
}

#[test]
fn writes_wait_while_the_tables_are_being_frozen() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("sled/1")).unwrap();
    let engine = open(dir.path());
    let database = &engine.shards[1].database;
    std::thread::scope(|scope| {
        // The freeze cannot end while this reader exists.
        let reader = database.read();
        scope.spawn(|| engine.freeze().unwrap());
        blocking(until("the freeze waits for the reader", async || database.is_locked_exclusive()));
        let (answer, answers) = std::sync::mpsc::channel();
        let engine = &engine;
        scope.spawn(move || answer.send(engine.try_begin_write().is_some()));
        assert!(!received("the write is refused", &answers));
        drop(reader);
    });
    assert!(is_frozen(&engine) && engine.try_begin_write().is_some());
}

#[test]
fn table_is_not_frozen_with_the_positions_from_before_a_write() {
    let dir = tempfile::tempdir().unwrap();
    let engine = open(dir.path());
    let write = || engine.write(STATE, vec![(vec![1], Some(vec![1]))]).unwrap();
    let database = engine.shards[1].database.read().clone().unwrap();
    database.try_freeze(database.table(STATE).unwrap(), write).unwrap();
    assert!(!is_frozen(&engine));
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn frozen_table_has_the_rows_of_a_map_after_random_writes_and_restarts() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("sled/1")).unwrap();
    let (mut engine, mut random) = (open(dir.path()), fastrand::Rng::with_seed(1));
    // Some keys are the beginning of others.
    let key = |number: u32| number.to_string().into_bytes();
    let mut expected: Rows =
        (0..3000).filter(|it| it % 4 > 0).map(|it| (key(it), key(it))).collect();
    let batch = expected.iter().map(|(key, value)| (key.clone(), Some(value.clone())));
    engine.write(STATE, batch.collect()).unwrap();
    engine.freeze().unwrap();
    for round in 0..40 {
        let count = if round % 10 == 9 { 1500 } else { 50 };
        let change = |_| (key(random.u32(..3100)), (random.u8(..4) == 0).then(|| vec![round]));
        let batch: WriteBatch = (0..count).map(change).collect();
        for (key, value) in batch.clone() {
            match value {
                Some(value) => expected.insert(key, value),
                None => expected.remove(&key),
            };
        }
        engine.write(STATE, batch).unwrap();
        if round % 3 == 0 {
            engine.sync().unwrap();
            engine.close();
            engine = open(dir.path());
        }
        assert!(is_frozen(&engine));
        assert_eq!(rows(&engine, STATE), expected, "round {round}");
        for _ in 0..50 {
            let (from, to) = (key(random.u32(..3100)), key(random.u32(..3100)));
            assert_eq!(
                engine.get(STATE, &from).unwrap().map(Vec::from).as_ref(),
                expected.get(&from)
            );
            let keys = expected.keys().filter(|key| (&from..&to).contains(key)).take(80).cloned();
            assert_eq!(
                engine.keys(STATE, &(from.clone()..to.clone()), 80).unwrap(),
                Vec::from_iter(keys)
            );
        }
    }
}

#[test]
fn scan_of_a_frozen_table_returns_no_replaced_value_of_a_row_that_is_deleted_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("sled/1")).unwrap();
    let engine = open(dir.path());
    let write = |keys: std::ops::Range<u8>, value: Option<Vec<u8>>| {
        engine.write(STATE, keys.map(|key| (vec![key], value.clone())).collect()).unwrap();
    };
    write(0..32, Some(b"replaced".to_vec()));
    engine.freeze().unwrap();
    write(0..32, Some(b"current".to_vec()));
    let database = engine.shards[1].database.read().clone().unwrap();
    let table = database.table(STATE).unwrap();
    let mut scan = table.rows(&[], None).map(Result::unwrap);
    assert_eq!(scan.next().unwrap().1, b"current");
    write(0..32, None);
    assert_eq!(scan.find(|(_, value)| value != b"current"), None);
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn deletions_from_a_frozen_table_need_only_a_few_bytes_each() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("sled/1")).unwrap();
    let engine = open(dir.path());
    let mut keys: Vec<_> = (0..20_000_u32).map(|it| it.to_be_bytes().to_vec()).collect();
    fastrand::Rng::with_seed(1).shuffle(&mut keys);
    let write_all = |value: Option<Vec<u8>>| {
        for keys in keys.chunks(1000) {
            engine
                .write(STATE, keys.iter().map(|key| (key.clone(), value.clone())).collect())
                .unwrap();
        }
        engine.sync().unwrap();
    };
    write_all(Some(vec![7; 10]));
    engine.freeze().unwrap();
    write_all(None);
    assert_eq!(rows(&engine, STATE), Rows::new());
    engine.close();
    // The size of the file would also count the pages that sled's own thread moves.
    let db = sled::open(dir.path().join("sled/1")).unwrap();
    assert_eq!(db.open_tree("sm/1").unwrap().len(), keys.len());
    let changes = db.open_tree("changes/sm/1").unwrap();
    let bytes: usize =
        changes.iter().map(Result::unwrap).map(|(key, value)| key.len() + value.len()).sum();
    assert!(bytes <= 2 * keys.len(), "{bytes} bytes");
}

#[test]
fn compaction_is_abandoned_when_the_node_stops() {
    let dir = tempfile::tempdir().unwrap();
    let engine = engine_with_few_live_rows(dir.path());
    engine.stop();
    engine.compact_shard(&mut engine.folders.lock(), 1, UNBOUNDED).unwrap().unwrap_err();
    assert!(!dir.path().join("sled/shard-1.2").exists());
    assert_eq!(rows(&engine, STATE).len(), 400);
}

#[test]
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
    engine.copy_shard(&engine.folders.lock(), 1, UNBOUNDED, &|_| Ok(())).unwrap().database.close();
    engine.write(STATE, vec![(b"later".to_vec(), Some(vec![1]))]).unwrap();
    engine.sync().unwrap();
    engine.close();
    assert!(dir.path().join("sled/shard-1.2").exists());
    assert_eq!(rows(&open(dir.path()), STATE).len(), 401);
    assert!(!dir.path().join("sled/shard-1.2").exists());
}

#[test]
fn log_entries_get_at_most_half_of_the_reserve_after_compactions() {
    let dir = tempfile::tempdir().unwrap();
    let engine = engine_with_few_live_rows(dir.path());
    engine.reserve.resize(16 << 20, &|_| 0, 0).unwrap();
    engine.reserve.lend(8 << 20).unwrap();
    engine.compact_all().unwrap();

    let freed = (16 << 20) - engine.reserve.bytes();
    assert!(freed > 8 << 20, "the copies took nothing from the reserve");
    assert_eq!(engine.reserve.free_for_entries(Disk { free: freed, total: 1 << 30 }), 8 << 20);
}
