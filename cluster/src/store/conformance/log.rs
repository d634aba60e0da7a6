//! Tests of the Raft log: the right entries can be read after the log was reopened, truncated or purged.

use std::io;
use std::sync::mpsc;

use bytes::Bytes;

use super::*;
use crate::store::log::GroupLog;
use crate::store::log::record::{LogEntry, LogPosition};
use crate::wait::{blocking, received, until};

/// Creates a log entry. Its size depends on the index. Small entries fit into one record, and large entries need
/// chunks.
fn entry(index: u64) -> LogEntry {
    let size = [3, 2000, 4090, 20_000, 300][index as usize % 5];
    LogEntry { term: 1, index, kind: 1, body: Bytes::from(vec![index as u8; size]) }
}

fn append(log: &GroupLog, from: u64, to: u64) -> mpsc::Receiver<io::Result<()>> {
    let (sender, receiver) = mpsc::channel();
    log.append((from..to).map(entry).collect(), move |result| drop(sender.send(result))).unwrap();
    receiver
}

/// Waits until the appended entries are durable.
#[track_caller]
fn wait_until_durable(appended: mpsc::Receiver<io::Result<()>>) {
    received("the entries are durable", &appended).unwrap();
}

fn assert_log(log: &GroupLog, from: u64, to: u64) {
    let read = log.read(0, u64::MAX, usize::MAX).unwrap();
    assert_eq!(read, (from..to).map(entry).collect::<Vec<_>>());
    for (a, b) in [(from + 1, to), (from, to.saturating_sub(1)), (from + 3, from + 4)] {
        let expected: Vec<_> = (a.max(from)..b.min(to)).map(entry).collect();
        assert_eq!(log.read(a, b, usize::MAX).unwrap(), expected, "{a}..{b}");
    }
}

pub(crate) fn log_reads_back_what_was_appended(fixture: TestEngine) {
    let flusher = fixture.flusher();
    for tail in [1, 10_000, 10_000_000] {
        let fixture = if fixture.dir.is_some() { TestEngine::disk() } else { TestEngine::memory() };
        let flusher = fixture.flusher();
        let log = fixture.log(&flusher, tail);
        for start in (0..60).step_by(7) {
            let appended = append(&log, start, start + 7);
            // Entries can be read before they are durable.
            assert_log(&log, 0, start + 7);
            wait_until_durable(appended);
            assert_log(&log, 0, start + 7);
        }
        let limited = log.read(0, 60, 5000).unwrap();
        assert!(!limited.is_empty() && limited.len() < 10, "{} entries", limited.len());
        assert_eq!(log.read(3, 60, 0).unwrap(), [entry(3)]);
        flusher.close();
    }
    flusher.close();
}

pub(crate) fn log_is_complete_after_reopen(fixture: TestEngine) {
    let flusher = fixture.flusher();
    let log = fixture.log(&flusher, 1 << 20);
    wait_until_durable(append(&log, 0, 40));
    flusher.close();
    let fixture = fixture.reopen();
    for tail in [1, 1 << 20] {
        let flusher = fixture.flusher();
        let log = fixture.log(&flusher, tail);
        assert_log(&log, 0, 40);
        assert_eq!(log.bounds(), (None, Some(LogPosition { term: 1, index: 39 })));
        flusher.close();
    }
}

pub(crate) fn truncation_keeps_earlier_entries(fixture: TestEngine) {
    for cut in [0, 1, 2, 3, 4, 5, 17, 18, 19, 38] {
        let fixture = if fixture.dir.is_some() { TestEngine::disk() } else { TestEngine::memory() };
        let flusher = fixture.flusher();
        let log = fixture.log(&flusher, 3000);
        wait_until_durable(append(&log, 0, 40));
        log.truncate_after(Some(LogPosition { term: 1, index: cut }));
        assert_log(&log, 0, cut + 1);
        wait_until_durable(append(&log, cut + 1, cut + 4));
        assert_log(&log, 0, cut + 4);
        flusher.close();
        let fixture = fixture.reopen();
        let flusher = fixture.flusher();
        let log = fixture.log(&flusher, 3000);
        assert_log(&log, 0, cut + 4);
        log.truncate_after(None);
        assert_log(&log, 0, 0);
        wait_until_durable(append(&log, 0, 1));
        assert_eq!(fixture.stored_keys(KeySpace::Log), 1);
        flusher.close();
    }
}

pub(crate) fn truncation_and_append_in_one_round_keep_their_order(fixture: TestEngine) {
    let flusher = fixture.flusher();
    let log = fixture.log(&flusher, 1);
    // The test does not wait between these calls, so the flusher usually handles them in one round. If an append began
    // before a truncation, the log must ignore the completion of this append.
    append(&log, 0, 10);
    log.truncate_after(Some(LogPosition { term: 1, index: 4 }));
    append(&log, 5, 8);
    log.truncate_after(Some(LogPosition { term: 1, index: 5 }));
    let appended = append(&log, 6, 9);
    assert_log(&log, 0, 9);
    wait_until_durable(appended);
    assert_log(&log, 0, 9);
    flusher.close();
    let fixture = fixture.reopen();
    let flusher = fixture.flusher();
    assert_log(&fixture.log(&flusher, 1), 0, 9);
    flusher.close();
}

pub(crate) fn purge_deletes_records_and_chunks(fixture: TestEngine) {
    let flusher = fixture.flusher();
    let log = fixture.log(&flusher, 1);
    wait_until_durable(append(&log, 0, 500));
    let before = fixture.stored_keys(KeySpace::Log);
    log.purge(LogPosition { term: 1, index: 480 });
    assert_log(&log, 481, 500);
    // The flusher deletes only some keys in each round. An engine in memory starts a round only for a new job, so the
    // test appends more entries.
    for index in 500..600 {
        wait_until_durable(append(&log, index, index + 1));
    }
    let are_deleted = async || {
        let left = fixture.stored_keys(KeySpace::Log);
        if left < before / 2 { Ok(()) } else { Err(left) }
    };
    blocking(until(format!("half of {before} keys are deleted"), are_deleted));
    flusher.close();
    let fixture = fixture.reopen();
    let flusher = fixture.flusher();
    let log = fixture.log(&flusher, 1);
    assert_log(&log, 481, 600);
    // The purge position is after the last entry. So the purge removes all entries, and the next entry follows the
    // purge position.
    log.purge(LogPosition { term: 2, index: 700 });
    assert_log(&log, 701, 701);
    assert_eq!(log.bounds().1, Some(LogPosition { term: 2, index: 700 }));
    wait_until_durable(append(&log, 701, 705));
    assert_log(&log, 701, 705);
    flusher.close();
}

#[test]
fn reopened_log_finishes_an_interrupted_purge() {
    let fixture = TestEngine::disk();
    let flusher = fixture.flusher();
    let log = fixture.log(&flusher, 1);
    wait_until_durable(append(&log, 0, 20));
    flusher.close();
    // Simulates a process that ended after it stored the purge position and before it deleted the records.
    let position = LogPosition { term: 1, index: 19 }.encode();
    fixture
        .engine
        .write(KeySpace::Log, vec![(keys::pointer(keys::PURGED, 1), Some(position))])
        .unwrap();
    fixture.engine.sync().unwrap();
    let fixture = fixture.reopen();
    let flusher = fixture.flusher();
    let log = fixture.log(&flusher, 1);
    assert_log(&log, 20, 20);
    wait_until_durable(append(&log, 20, 21));
    flusher.close();
    // Only the purge position and the record of entry 20 remain in the store.
    assert_eq!(fixture.stored_keys(KeySpace::Log), 2);
}

/// Early versions stored several entries in one record.
#[test]
fn records_with_several_entries_are_split_when_the_log_opens() {
    let fixture = TestEngine::disk();
    let all: Vec<_> = (0..3).map(entry).collect();
    let mut writes = Vec::new();
    all.iter().for_each(|entry| entry.push_record(1, &mut writes));
    let (records, chunks): (Vec<_>, Vec<_>) =
        writes.into_iter().partition(|(key, _)| keys::index_of_record(key).is_some());
    let mut shared = vec![1, 3, 0];
    records.iter().for_each(|(_, record)| shared.extend(&record.as_ref().unwrap()[3..]));
    fixture.engine.write(KeySpace::Log, chunks).unwrap();
    fixture.engine.write(KeySpace::Log, vec![(keys::record(1, 0), Some(shared))]).unwrap();
    let flusher = fixture.flusher();
    let log = fixture.log(&flusher, 1);
    assert_log(&log, 0, 3);
    log.truncate_after(Some(LogPosition { term: 1, index: 0 }));
    wait_until_durable(append(&log, 1, 2));
    flusher.close();
    let fixture = fixture.reopen();
    let flusher = fixture.flusher();
    assert_log(&fixture.log(&flusher, 1), 0, 2);
    flusher.close();
}

#[test]
fn log_is_dropped_if_it_contradicts_the_rows() {
    // All entries of the log have the term 1.
    for (term, index, is_dropped) in
        [(1, 5, false), (1, 12, false), (2, 5, true), (0, 5, true), (0, 12, true)]
    {
        let fixture = TestEngine::memory();
        let log = fixture.log(&fixture.flusher(), 1);
        wait_until_durable(append(&log, 0, 9));
        log.drop_if_outdated(LogPosition { term, index }).unwrap();
        match is_dropped {
            true => assert_eq!(log.bounds(), (None, None), "term {term}, index {index}"),
            false => assert_log(&log, 0, 9),
        }
    }
}

pub(crate) fn missing_chunk_is_damage_only_inside_the_log(fixture: TestEngine) {
    let flusher = fixture.flusher();
    let log = fixture.log(&flusher, 1);
    wait_until_durable(append(&log, 0, 10));
    // Without the flusher, the records stay, as they do for a read that is in progress.
    flusher.close();
    let chunks = [3, 8].map(|index| (crate::store::keys::chunk(1, index, 1), None));
    fixture.engine.write(KeySpace::Log, chunks.into()).unwrap();
    assert!(log.read_stored(3).is_err() && log.read_stored(8).is_err());

    log.purge(LogPosition { term: 1, index: 3 });
    log.truncate_after(Some(LogPosition { term: 1, index: 7 }));
    drop(append(&log, 8, 10));
    assert_eq!([3, 8].map(|index| log.read_stored(index).unwrap()), [None, None]);
}
