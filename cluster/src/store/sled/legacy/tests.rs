//! Tests of the split and of frozen tables.

use super::*;
use crate::store::sled::table::Table as _;
use crate::store::sled::tests::{
    Rows, STATE, UNBOUNDED, compact_while_rows_change, rows, with_few_live_rows,
};
use crate::store::space::{RowTotals, Urgency};
use crate::wait::{blocking, received, until};

fn directory_of_format_3() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("sled/1")).unwrap();
    dir
}

fn open(path: &Path) -> SharedEngine {
    let directories = Directories::open(&path.join("sled"), 3).unwrap();
    let shared = directories.shared().unwrap();
    SharedEngine::open(path, DatabaseOptions::for_test(3), directories, &shared).unwrap()
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn shared_database_is_split_only_when_that_is_allowed() {
    let dir = directory_of_format_3();
    let engine = with_few_live_rows(dir.path(), open);
    assert!(!engine.compact(Urgency::Short).unwrap());
    engine.compact_all().unwrap().unwrap_err();
    assert!(engine.obstacle().unwrap().contains("finish the upgrade"));
    assert!(!dir.path().join("sled/shard-1.1").exists());

    // The process ends after the first shard.
    engine
        .engine
        .compact_shard(&mut engine.engine.directories.lock(), 2, UNBOUNDED)
        .unwrap()
        .unwrap();
    engine.close();
    let engine = open(dir.path());
    assert!(engine.has_shared_database());
    engine.allow_split();
    compact_while_rows_change(dir.path(), &engine, || {
        assert!(engine.compact(Urgency::Busy).unwrap());
        assert_eq!((engine.has_shared_database(), engine.obstacle()), (false, None));
    });
}

fn table(engine: &SharedEngine) -> Arc<SharedTable> {
    engine.tables[&STATE].upgrade().unwrap()
}

fn is_frozen(engine: &SharedEngine) -> bool {
    table(engine).is_frozen()
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn shared_database_is_frozen_only_on_a_full_disk_and_after_the_upgrade() {
    let dir = directory_of_format_3();
    let engine = with_few_live_rows(dir.path(), open);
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
    let dir = directory_of_format_3();
    let engine = open(dir.path());
    let database = &engine.engine.shards[1].database;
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
    let dir = directory_of_format_3();
    let engine = open(dir.path());
    let write = || engine.write(STATE, vec![(vec![1], Some(vec![1]))]).unwrap();
    table(&engine).try_freeze(write).unwrap();
    assert!(!is_frozen(&engine));
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn frozen_table_has_the_rows_of_a_map_after_random_writes_and_restarts() {
    let dir = directory_of_format_3();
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
    let dir = directory_of_format_3();
    let engine = open(dir.path());
    let write = |keys: std::ops::Range<u8>, value: Option<Vec<u8>>| {
        engine.write(STATE, keys.map(|key| (vec![key], value.clone())).collect()).unwrap();
    };
    write(0..32, Some(b"replaced".to_vec()));
    engine.freeze().unwrap();
    write(0..32, Some(b"current".to_vec()));
    let table = table(&engine);
    let mut scan = table.rows(&[], None).map(Result::unwrap);
    assert_eq!(scan.next().unwrap().1, b"current");
    write(0..32, None);
    assert_eq!(scan.find(|(_, value)| value != b"current"), None);
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn deletions_from_a_frozen_table_need_only_a_few_bytes_each() {
    let dir = directory_of_format_3();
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
