//! Tests of the cold rows, with the real sled and files of a few kilobytes. They see the rows as a replica does.

mod damage;
mod random;
mod space;

use std::collections::BTreeMap;
use std::fs;
use std::ops::{ControlFlow, Range};
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::{ColdGroup, ColdOptions};
use crate::machine::{Changes, Rows};
use crate::store::disk::DatabaseOptions;
use crate::store::sled::SledEngine;
use crate::store::space::Urgency;
use crate::store::state::rows::StateRows;
use crate::store::{FaultHook, KeySpace, KeyValueEngine, VALUE_LIMIT, keys};

const SPACE: KeySpace = KeySpace::State(1);
/// The tables `c` and `e` move, and `d` stays in the database.
const ON: ColdOptions =
    ColdOptions { tables: b"ce", move_bytes: 16 << 10, open_files: super::OPEN_FILES };
/// No further row moves, as after a rollback to the previous release with its defaults.
const OFF: ColdOptions = ColdOptions { tables: b"", ..ON };

type Model = BTreeMap<Vec<u8>, Bytes>;

fn key(table: char, number: u32) -> Vec<u8> {
    format!("{table}{number:06}").into_bytes()
}

/// A value that cannot be compressed.
fn noise(seed: u32, bytes: usize) -> Bytes {
    let mut random = fastrand::Rng::with_seed(seed.into());
    (0..bytes).map(|_| random.u8(..)).collect()
}

fn scan(rows: &dyn Rows, from: &[u8], to: &[u8]) -> Model {
    let mut found = Model::new();
    rows.scan(from, to, &mut |key, value| {
        assert!(
            found.last_key_value().is_none_or(|(last, _)| **last < *key),
            "the keys must ascend"
        );
        found.insert(key.to_vec(), Bytes::copy_from_slice(value));
        ControlFlow::Continue(())
    });
    found
}

/// The rows of group 1, and what they should be.
struct Replica {
    engine: Arc<SledEngine>,
    rows: Arc<StateRows>,
    expected: Model,
    faults: Arc<Mutex<Vec<String>>>,
    directory: Arc<tempfile::TempDir>,
}

impl Replica {
    fn new() -> Self {
        Self::with(ON)
    }

    fn with(cold: ColdOptions) -> Self {
        let replica = Self::open(Arc::new(tempfile::tempdir().unwrap()), cold, Model::new());
        replica.rows.verify(true).unwrap();
        replica
    }

    fn open(directory: Arc<tempfile::TempDir>, cold: ColdOptions, expected: Model) -> Self {
        let options = DatabaseOptions { cold, ..DatabaseOptions::for_test(2) };
        let engine = Arc::new(SledEngine::open(directory.path(), options).unwrap());
        engine.cold_tier().unwrap().allow_moves();
        let faults = Arc::<Mutex<Vec<String>>>::default();
        let reported = Arc::clone(&faults);
        let fault = FaultHook::new(move |text| reported.lock().push(text.to_owned()));
        let rows = Arc::new(StateRows::new(engine.clone(), 1, fault));
        Self { engine, rows, expected, faults, directory }
    }

    /// Closes the engine, and opens it again without a check of the rows.
    fn reopen(self, cold: ColdOptions) -> Self {
        self.engine.sync().unwrap();
        self.engine.close();
        let Self { directory, expected, engine, rows, .. } = self;
        drop((engine, rows));
        Self::open(directory, cold, expected)
    }

    fn restart(self, cold: ColdOptions) -> Self {
        let replica = self.reopen(cold);
        replica.rows.verify(true).unwrap();
        replica
    }

    fn cold(&self) -> &ColdGroup {
        self.engine.cold(SPACE).unwrap()
    }

    fn write(&mut self, changes: Changes) {
        write(&self.rows, &mut self.expected, changes);
    }

    fn put(&mut self, table: char, numbers: Range<u32>, bytes: usize) {
        self.write(numbers.map(|it| (key(table, it), Some(noise(it, bytes)))).collect());
    }

    fn delete(&mut self, table: char, numbers: Range<u32>) {
        self.write(numbers.map(|it| (key(table, it), None)).collect());
    }

    fn move_rows(&self) {
        self.engine.move_rows(1).unwrap();
    }

    fn merge(&self, urgency: Urgency) {
        while self.cold().merge_step(urgency, &|_| Ok(())) {}
    }

    #[track_caller]
    fn assert_rows(&self) {
        let found = self.rows.read(|rows| scan(rows, b"", b"\xff"));
        assert_eq!(*self.faults.lock(), [""; 0]);
        assert!(found == self.expected, "{} rows, expected {}", found.len(), self.expected.len());
    }

    /// The rows, chunks and tombstones of a table in the database.
    fn hot_keys(&self, table: char) -> usize {
        let mut count = 0;
        let visit = &mut |key: &[u8], _: &[u8]| {
            count += usize::from(super::table_of(key) == Some(table as u8));
            Ok(ControlFlow::Continue(()))
        };
        self.engine.scan_hot(SPACE, visit).unwrap();
        count
    }

    fn files(&self) -> Vec<PathBuf> {
        let mut paths = self.cold().paths().unwrap();
        paths.sort_by_key(|path| super::group::id_of(path));
        paths
    }

    fn file_bytes(&self) -> u64 {
        self.files().iter().map(|path| fs::metadata(path).unwrap().len()).sum()
    }
}

fn write(rows: &StateRows, expected: &mut Model, changes: Changes) {
    for (key, value) in &changes {
        match value {
            Some(value) => expected.insert(key.clone(), value.clone()),
            None => expected.remove(key),
        };
    }
    rows.write(changes, b"applied".to_vec());
    rows.flush_buffer().unwrap();
}

fn read_dump(rows: &Arc<StateRows>) -> std::io::Result<Model> {
    let (mut dump, mut all) = (rows.dump()?, Model::new());
    while let Some(piece) = dump.next(5000)? {
        all.extend(piece);
    }
    Ok(all)
}

#[test]
fn only_the_named_tables_leave_the_database() {
    let mut replica = Replica::new();
    for table in ['c', 'd', 'e'] {
        replica.put(table, 0..50, 100);
        replica.put(table, 50..51, 3 * VALUE_LIMIT);
    }
    replica.move_rows();
    let replica = replica.restart(ON);
    assert_eq!(['c', 'd', 'e'].map(|table| replica.hot_keys(table)), [0, 54, 0]);
    replica.assert_rows();
}

#[test]
fn nothing_moves_before_it_is_allowed() {
    let directory = tempfile::tempdir().unwrap();
    let options = DatabaseOptions { cold: ON, ..DatabaseOptions::for_test(2) };
    let engine = Arc::new(SledEngine::open(directory.path(), options).unwrap());
    let rows = StateRows::new(engine.clone(), 1, FaultHook::default());
    let mut snapshot = (0..500).map(|number| (key('c', number), noise(number, 100)));
    rows.replace(b"applied".to_vec(), || Ok(snapshot.next())).unwrap();
    engine.move_rows(1).unwrap();
    assert!(!directory.path().join("cold").exists());
}

#[test]
fn rows_that_are_deleted_during_their_move_stay_deleted() {
    let mut replica = Replica::new();
    replica.put('c', 0..3000, 100);
    let Replica { engine, rows, expected, .. } = &mut replica;
    std::thread::scope(|scope| {
        let moving = scope.spawn(|| engine.move_rows(1).unwrap());
        // The move reads ahead of these deletions.
        for number in (0..3000).take_while(|_| !moving.is_finished()) {
            write(rows, expected, [(key('c', number), None)].into());
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
    });
    replica.assert_rows();
    replica.restart(ON).assert_rows();
}

#[test]
fn deletions_reach_the_cold_files_although_no_row_moves() {
    let mut replica = Replica::new();
    replica.put('c', 0..300, 100);
    replica.move_rows();
    let mut replica = replica.restart(OFF);
    replica.delete('c', 0..200);
    replica.put('c', 200..400, 50);
    replica.move_rows();
    replica.merge(Urgency::Busy);
    assert_eq!((replica.hot_keys('c'), replica.files()), (200, Vec::new()));
    replica.restart(OFF).assert_rows();
}

#[test]
fn a_snapshot_goes_to_the_cold_files_if_its_rows_would_move() {
    let mut replica = Replica::new();
    replica.put('c', 0..300, 100);
    replica.move_rows();
    for (options, hot_keys) in [(ON, 0), (OFF, 1000 + 10 * 2)] {
        // These tombstones must not hide the rows of the snapshot.
        replica.delete('c', 0..100);
        replica = replica.restart(options);
        let size = |number| if number % 100 == 0 { 5000 } else { 60 };
        replica.expected = (0..1000).map(|it| (key('c', it), noise(it + 1, size(it)))).collect();
        let mut snapshot = replica.expected.clone().into_iter();
        replica.rows.replace(b"applied".to_vec(), || Ok(snapshot.next())).unwrap();
        assert_eq!(replica.hot_keys('c'), hot_keys);
        assert_eq!(replica.files().is_empty(), hot_keys > 0);
        assert!(replica.cold().rows().run_count() < 8, "the load must merge its runs");
        replica = replica.restart(options);
        replica.assert_rows();
    }
}

#[test]
fn a_start_finds_the_cold_surplus_chunks() {
    let mut replica = Replica::with(ColdOptions { move_bytes: 4 << 20, ..ON });
    replica.put('c', 0..3, 500 * VALUE_LIMIT);
    replica.move_rows();
    replica.delete('c', 0..3);
    replica.move_rows();
    let replica = replica.restart(OFF);
    assert!(replica.rows.has_surplus_chunks());
    replica.rows.flush_buffer().unwrap();
    let replica = replica.restart(OFF);
    let left = replica.engine.keys(SPACE, &(vec![]..keys::STATE_END.to_vec()), 9).unwrap();
    assert_eq!(left, [keys::APPLIED, keys::CHECKSUM]);
}

#[test]
fn a_scan_jumps_over_dead_rows_that_an_earlier_scan_has_passed() {
    let mut replica = Replica::new();
    replica.put('c', 0..1000, 1);
    replica.move_rows();
    replica.delete('c', 0..900);
    replica.move_rows();
    let (from, to) = (keys::row(b"c"), keys::row(b"d"));
    let jump = |replica: &Replica| {
        let mut scan = replica.cold().begin_scan(&from, &to, u64::MAX).unwrap();
        let hot = std::iter::empty::<std::io::Result<(Bytes, Bytes)>>();
        scan.visit_from(&from, hot, &mut |_, _| Ok(ControlFlow::Break(()))).unwrap()
    };
    assert_eq!(jump(&replica), None);
    assert_eq!(jump(&replica), Some(keys::row(&key('c', 900))));
    replica.put('c', 500..501, 1);
    assert_eq!(jump(&replica), Some(keys::row(&key('c', 500))));
    replica.assert_rows();
}

/// Writers wait during one attempt.
#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn a_search_passes_deleted_rows_in_several_attempts_and_finds_the_same_rows() {
    for are_tombstones_cold in [false, true] {
        let mut replica = Replica::with(ColdOptions { move_bytes: super::MOVE_BYTES, ..ON });
        replica.put('c', 0..4000, 3000);
        replica.move_rows();
        replica.delete('c', 5..1990);
        replica.delete('c', 2000..3990);
        if are_tombstones_cold {
            replica.move_rows();
        }
        let attempts = std::cell::Cell::new(0);
        let search = |rows: &dyn Rows| {
            attempts.set(attempts.get() + 1);
            (scan(rows, &key('c', 5), &key('c', 1995)), scan(rows, &key('c', 1995), b"d"))
        };
        let found = replica.rows.read_in_attempts(search).unwrap();
        assert!((5..20).contains(&attempts.get()), "{attempts:?} attempts for 12 MB");
        assert!(found == search(&replica.expected));
    }
}

/// Writers wait while a dump reads one piece.
#[test]
fn deleted_rows_and_chunks_count_towards_the_size_of_a_piece() {
    for (row_bytes, are_tombstones_cold) in [(1000, false), (1000, true), (10_000, true)] {
        let mut replica = Replica::new();
        replica.put('c', 0..100, row_bytes);
        replica.move_rows();
        replica.delete('c', 0..99);
        replica.rows.flush_buffer().unwrap();
        if are_tombstones_cold {
            replica.move_rows();
        }
        let (mut dump, expected) = (replica.rows.dump().unwrap(), replica.expected.clone());
        let (mut dumped, mut pieces) = (Model::new(), 0);
        while let Some(piece) = dump.next(10_000).unwrap() {
            dumped.extend(piece);
            pieces += 1;
            // The dump has passed this key.
            replica.put('c', 0..1, row_bytes + pieces);
        }
        assert!(dumped == expected);
        assert!(pieces >= 99 * row_bytes / 15_000, "{pieces} pieces for rows of {row_bytes} bytes");
    }
}

/// The tree of the library cannot open after 256 ingestions without a merge. It also forgets which one is the newest.
#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn the_newest_of_three_hundred_runs_counts_after_a_restart() {
    let mut replica = Replica::new();
    for number in 0..300 {
        let rows = vec![(keys::row(&key('c', number)), vec![0])];
        replica.cold().is_checked.store(false, std::sync::atomic::Ordering::SeqCst);
        replica.cold().add_new_rows(rows, &|_| Ok(())).unwrap();
        replica.expected.insert(key('c', number), Bytes::new());
    }
    let mut replica = replica.reopen(ON);
    assert_eq!(replica.cold().rows().run_count(), 300);
    replica.rows.verify(false).unwrap();
    replica.put('c', 0..9, 10);
    replica.move_rows();
    replica.restart(ON).assert_rows();
}

/// The tree of the library blocks its readers while it syncs.
#[test]
fn reads_continue_while_a_merge_writes() {
    let mut replica = Replica::new();
    for round in 0..4 {
        replica.put('c', 0..100, 50 + round);
        replica.move_rows();
    }
    let read = |_| {
        std::thread::scope(|scope| scope.spawn(|| replica.assert_rows()).join().unwrap());
        Ok(())
    };
    assert!(replica.cold().merge_step(Urgency::Busy, &read));
}

/// The flush reads each deleted row, and commands wait meanwhile.
#[test]
fn a_purge_of_cold_rows_fills_the_buffer_sooner_than_other_deletions() {
    let is_full_after_deletions = |options, table, is_buffered| {
        let mut replica = Replica::with(options);
        replica.put(table, 0..500, 10);
        let change_all = |value: Option<Bytes>| {
            let changes = (0..500).map(|it| (key(table, it), value.clone())).collect();
            replica.rows.write(changes, b"applied".to_vec());
        };
        if is_buffered {
            change_all(Some(Bytes::new()));
        }
        change_all(None);
        replica.rows.is_buffer_full()
    };
    assert!(is_full_after_deletions(ON, 'c', false));
    assert!(!is_full_after_deletions(ON, 'c', true), "the rows were written a moment ago");
    assert!(!is_full_after_deletions(ON, 'd', false), "this table stays in the database");
    assert!(!is_full_after_deletions(OFF, 'c', false));
}
