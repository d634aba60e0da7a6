//! Tests that run with the engine on disk and with the engine in memory, and some also with cold rows. They cover the engines, the Raft log,
//! the state rows and the snapshots.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use self::moving::MovingEngine;
use super::disk::{DiskEngine, LOG_DIRECTORY};
use super::log::GroupLog;
use super::log::flusher::Flusher;
use super::memory::MemoryEngine;
use super::state::rows::StateRows;
use super::{FaultHook, KEY_LIMIT, KeySpace, KeyValueEngine, VALUE_LIMIT, is_damaged, keys};

/// An engine under test, and the temporary directory of its files, if it has any.
struct TestEngine {
    engine: Arc<dyn KeyValueEngine>,
    dir: Option<tempfile::TempDir>,
}

impl TestEngine {
    fn memory() -> Self {
        Self { engine: Arc::<MemoryEngine>::default(), dir: None }
    }

    fn disk() -> Self {
        Self::in_directory(tempfile::tempdir().unwrap())
    }

    fn cold() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Self { engine: Arc::new(MovingEngine::open(dir.path())), dir: Some(dir) }
    }

    fn in_directory(dir: tempfile::TempDir) -> Self {
        let engine = Arc::new(DiskEngine::for_test(dir.path()));
        Self { engine, dir: Some(dir) }
    }

    /// Closes an engine on disk and opens it again. An engine in memory stays open, because its data would be lost.
    fn reopen(self) -> Self {
        let Some(dir) = self.dir else { return self };
        self.engine.close();
        match dir.path().join(LOG_DIRECTORY).exists() {
            true => Self::in_directory(dir),
            false => Self { engine: Arc::new(MovingEngine::open(dir.path())), dir: Some(dir) },
        }
    }

    /// Sets the free bytes that background work must leave.
    fn keep_free(&self, bytes: u64) {
        self.engine.disk_space().inspect(|it| it.resize_reserve(&|_| bytes, false).unwrap());
    }

    fn flusher(&self) -> Arc<Flusher> {
        Arc::new(Flusher::start(Arc::clone(&self.engine), fault()).unwrap())
    }

    fn log(&self, flusher: &Arc<Flusher>, tail: usize) -> GroupLog {
        GroupLog::open(1, Arc::clone(&self.engine), Arc::clone(flusher), tail).unwrap()
    }

    fn rows(&self, group: u32) -> StateRows {
        StateRows::new(Arc::clone(&self.engine), group, fault())
    }

    fn stored_keys(&self, space: KeySpace) -> usize {
        let mut count = 0;
        let visit = &mut |_: &[u8], _: &[u8]| {
            count += 1;
            Ok(ControlFlow::Continue(()))
        };
        self.engine.scan(space, &[], &[0xff], visit).unwrap();
        count
    }
}

fn fault() -> FaultHook {
    FaultHook::new(|message| panic!("{message}"))
}

mod log;
mod moving;
mod rows;
mod torn;

macro_rules! on_both_engines {
    ($($name:ident)*) => {
        mod memory { $(#[test] fn $name() { super::$name(super::TestEngine::memory()); })* }
        mod disk { $(#[test] fn $name() { super::$name(super::TestEngine::disk()); })* }
    };
}

use self::log::*;
use self::rows::*;

on_both_engines! {
    batches_and_scans
    limits_are_enforced
    closed_engine_refuses_calls
    log_reads_back_what_was_appended
    log_is_complete_after_reopen
    truncation_keeps_earlier_entries
    truncation_and_append_in_one_round_keep_their_order
    purge_deletes_records_and_chunks
    missing_chunk_is_damage_only_inside_the_log
    rows_of_any_size_are_read_back
    row_with_the_longest_key_can_have_chunks
    buffered_rows_hide_stored_rows
    write_buffer_is_bounded
    random_reads_and_writes_match_a_map
    shrunken_row_leaves_no_chunks
    chunks_of_many_large_rows_are_deleted_in_several_batches
    damaged_rows_are_found
    rows_of_older_versions_get_a_checksum
    dump_shows_one_moment
    snapshot_restores_all_rows
    changed_snapshot_is_refused
}

macro_rules! with_cold_rows {
    ($($(#[$mark:meta])? $name:ident)*) => {
        mod cold { $(#[test] $(#[$mark])? fn $name() { super::$name(super::TestEngine::cold()); })* }
    };
}

with_cold_rows! {
    rows_of_any_size_are_read_back
    row_with_the_longest_key_can_have_chunks
    buffered_rows_hide_stored_rows
    #[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
    random_reads_and_writes_match_a_map
    shrunken_row_leaves_no_chunks
    damaged_rows_are_found
    rows_of_older_versions_get_a_checksum
    snapshot_restores_all_rows
}

fn put(key: &[u8], value: &[u8]) -> (Vec<u8>, Option<Vec<u8>>) {
    (key.to_vec(), Some(value.to_vec()))
}

fn batches_and_scans(fixture: TestEngine) {
    let space = KeySpace::State(1);
    fixture
        .engine
        .write(space, vec![put(b"a", b"1"), put(b"b", b"2"), put(b"c", b"3"), put(b"d", b"4")])
        .unwrap();
    fixture.engine.write(space, vec![(b"b".to_vec(), None), put(b"c", b"5")]).unwrap();
    fixture.engine.write(KeySpace::State(2), vec![put(b"b", b"other")]).unwrap();
    let fixture = {
        fixture.engine.sync_rows().unwrap();
        fixture.reopen()
    };
    let scan = |from: &[u8], to: &[u8], limit: usize| {
        let mut seen = Vec::new();
        let visit = &mut |key: &[u8], value: &[u8]| {
            seen.push((key.to_vec(), value.to_vec()));
            Ok(if seen.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        };
        fixture.engine.scan(space, from, to, visit).unwrap();
        seen.into_iter().flat_map(|(key, value)| [key, value].concat()).collect::<Vec<u8>>()
    };
    assert_eq!(scan(b"", b"z", 9), b"a1c5d4");
    assert_eq!(scan(b"a", b"d", 9), b"a1c5");
    assert_eq!(scan(b"b", b"z", 1), b"c5");
    assert_eq!(scan(b"d", b"a", 9), b"");
    assert_eq!(fixture.engine.get(space, b"b").unwrap(), None);
    assert_eq!(fixture.engine.get(space, b"c").unwrap().as_deref(), Some(&b"5"[..]));
}

fn limits_are_enforced(fixture: TestEngine) {
    let write = |key: usize, value: usize| {
        fixture.engine.write(KeySpace::Log, vec![put(&vec![1; key], &vec![1; value])])
    };
    write(KEY_LIMIT, VALUE_LIMIT).unwrap();
    assert!(write(KEY_LIMIT + 1, 1).is_err());
    assert!(write(1, VALUE_LIMIT + 1).is_err());
}

fn closed_engine_refuses_calls(fixture: TestEngine) {
    fixture.engine.close();
    assert_eq!(
        fixture.engine.get(KeySpace::Log, b"a").unwrap_err().kind(),
        io::ErrorKind::BrokenPipe
    );
    assert!(fixture.engine.write(KeySpace::Log, vec![put(b"a", b"1")]).is_err());
    assert!(fixture.engine.sync().is_err());
}
