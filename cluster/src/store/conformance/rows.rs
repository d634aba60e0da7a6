//! Tests of the state rows and of their dumps and snapshots.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::*;
use crate::machine::{Changes, Rows};
use crate::store::state::rows::StateRows;
use crate::store::state::snapshot::{self, SnapshotBody, SnapshotHeader};

/// The byte at an index of a value. Values cannot be compressed, so their sizes decide about their chunks.
fn byte_at(index: usize) -> u8 {
    crate::hash::mix(index as u64) as u8
}

fn changes(rows: &[(&[u8], Option<usize>)]) -> Changes {
    let value = |size: usize| Bytes::from((0..size).map(byte_at).collect::<Vec<_>>());
    rows.iter().map(|(key, size)| (key.to_vec(), size.map(value))).collect()
}

fn sizes(rows: &StateRows) -> Vec<(Vec<u8>, usize)> {
    let mut seen = Vec::new();
    rows.read(|rows: &dyn Rows| {
        rows.scan(b"", b"\xff\xff", &mut |key, value| {
            assert!(value.iter().enumerate().all(|(n, byte)| *byte == byte_at(n)));
            assert_eq!(rows.get(key).as_deref(), Some(value));
            seen.push((key.to_vec(), value.len()));
            ControlFlow::Continue(())
        });
    });
    seen
}

pub(crate) fn rows_of_any_size_are_read_back(fixture: TestEngine) {
    let rows = fixture.rows(1);
    let expected: Vec<(Vec<u8>, usize)> = [0, 1, 4094, 4095, 4096, 8192, 8193, 1_000_000]
        .iter()
        .enumerate()
        .map(|(n, size)| (vec![n as u8], *size))
        .collect();
    let all: Vec<(&[u8], Option<usize>)> =
        expected.iter().map(|(key, size)| (key.as_slice(), Some(*size))).collect();
    rows.write(changes(&all), b"applied".to_vec());
    assert_eq!(sizes(&rows), expected);
    assert_eq!(rows.applied().unwrap().as_deref(), Some(&b"applied"[..]));
    rows.flush_buffer().unwrap();
    fixture.engine.sync_rows().unwrap();
    assert_eq!(sizes(&fixture.reopen().rows(1)), expected);
}

pub(crate) fn row_with_the_longest_key_can_have_chunks(fixture: TestEngine) {
    let (rows, key) = (fixture.rows(1), vec![1; 2048 + 64]);
    rows.write(changes(&[(&key, Some(9000))]), Vec::new());
    rows.flush_buffer().unwrap();
    assert_eq!(sizes(&fixture.rows(1)), [(key, 9000)]);
}

pub(crate) fn buffered_rows_hide_stored_rows(fixture: TestEngine) {
    let rows = fixture.rows(1);
    let (a, b, c) = (b"a".to_vec(), b"b".to_vec(), b"c".to_vec());
    rows.write(changes(&[(b"a", Some(1)), (b"b", Some(2))]), b"1".to_vec());
    rows.flush_buffer().unwrap();
    let later = [(&b"a"[..], Some(9000)), (b"b", None), (b"c", Some(3)), (b"d", None)];
    rows.write(changes(&later), b"2".to_vec());
    rows.write(changes(&[(b"c", Some(4))]), b"3".to_vec());
    let newest = [(a.clone(), 9000), (c, 4)];
    assert_eq!(sizes(&rows), newest);
    assert_eq!(rows.applied().unwrap().as_deref(), Some(&b"3"[..]));

    // A new `StateRows` sees only the rows that were written to the engine, like a node after a crash.
    let stored = fixture.rows(1);
    assert_eq!(sizes(&stored), [(a, 1), (b, 2)]);
    assert_eq!(stored.applied().unwrap().as_deref(), Some(&b"1"[..]));
    rows.flush_buffer().unwrap();
    let stored = fixture.rows(1);
    assert_eq!(sizes(&stored), newest);
    assert_eq!(stored.applied().unwrap().as_deref(), Some(&b"3"[..]));
    // The engine contains two rows, three chunks, the applied record and the checksum. Nothing remains of the rows "b"
    // and "d".
    assert_eq!(fixture.stored_keys(KeySpace::State(1)), 2 + 3 + 2);
}

/// The buffered changes are written to the engine when they reach one of three limits: number of writes, number of
/// rows, or bytes.
pub(crate) fn write_buffer_is_bounded(fixture: TestEngine) {
    let rows = fixture.rows(1);
    let stored = |applied: &[u8]| {
        if rows.is_buffer_full() {
            rows.flush_buffer().unwrap();
        }
        fixture.rows(1).applied().unwrap().as_deref() == Some(applied)
    };
    // Many writes of one small row reach the limit of writes.
    for _ in 0..1023 {
        rows.write(changes(&[(b"a", Some(1))]), b"writes".to_vec());
    }
    assert!(!stored(b"writes"));
    rows.write(changes(&[(b"a", Some(1))]), b"writes".to_vec());
    assert!(stored(b"writes"));
    // One write of many rows reaches the limit of rows.
    let keys: Vec<[u8; 2]> = (0..2048_u16).map(u16::to_be_bytes).collect();
    let many: Vec<(&[u8], Option<usize>)> = keys.iter().map(|key| (&key[..], Some(1))).collect();
    rows.write(changes(&many), b"rows".to_vec());
    assert!(stored(b"rows"));
    // One large row reaches the limit of bytes.
    rows.write(changes(&[(b"a", Some((1 << 20) - 1))]), b"bytes".to_vec());
    assert!(stored(b"bytes"));
    rows.write(changes(&[(b"a", Some((1 << 20) - 2))]), b"fewer".to_vec());
    assert!(!stored(b"fewer"));
}

/// Scans remember empty ranges, and deletions in these ranges leave no trace. Neither may hide or revive a row.
pub(crate) fn random_reads_and_writes_match_a_map(fixture: TestEngine) {
    let (rows, mut expected) = (fixture.rows(1), BTreeMap::new());
    for step in 0..20_000 {
        let [key, width, action, ..] = crate::hash::mix(step).to_le_bytes();
        let value = (action < 60).then(|| Bytes::from(vec![action; usize::from(width)]));
        match value.clone() {
            Some(value) => expected.insert(vec![key], value),
            None => expected.remove(&[key][..]),
        };
        rows.write(Changes::from([(vec![key], value)]), Vec::new());
        if width < 2 {
            rows.flush_buffer().unwrap();
        }
        let scan = |rows: &dyn Rows| {
            let mut seen = Vec::new();
            rows.scan(&[width], &[width.saturating_add(action % 6), 0], &mut |key, value| {
                seen.push([key, value].concat());
                ControlFlow::Continue(())
            });
            (seen, rows.get(&[action]))
        };
        assert_eq!(rows.read(scan), scan(&expected), "step {step}");
    }
    fixture.rows(1).verify(true).unwrap();
}

pub(crate) fn shrunken_row_leaves_no_chunks(fixture: TestEngine) {
    let rows = fixture.rows(1);
    let large: &[(&[u8], Option<usize>)] =
        &[(b"a", Some(50_000)), (b"a\0\0\0\0", Some(9000)), (b"b", Some(5000))];
    rows.write(changes(large), Vec::new());
    rows.flush_buffer().unwrap();
    assert_eq!(fixture.stored_keys(KeySpace::State(1)), 5 + 13 + 3 + 2);
    rows.write(changes(&[(b"a", Some(9000)), (b"b", None)]), Vec::new());
    rows.flush_buffer().unwrap();
    assert_eq!(sizes(&rows), [(b"a".to_vec(), 9000), (b"a\0\0\0\0".to_vec(), 9000)]);
    assert_eq!(fixture.stored_keys(KeySpace::State(1)), 4 + 3 + 3);
    rows.write(changes(&[(b"a", Some(10)), (b"a\0\0\0\0", None)]), Vec::new());
    rows.flush_buffer().unwrap();
    assert_eq!(fixture.stored_keys(KeySpace::State(1)), 3);
    fixture.rows(1).verify(true).unwrap();
}

pub(crate) fn chunks_of_many_large_rows_are_deleted_in_several_batches(fixture: TestEngine) {
    let (rows, chunks) = (fixture.rows(1), |count: usize| Some(count * VALUE_LIMIT));
    let all_chunks = vec![keys::ROW_CHUNK]..keys::STATE_END.to_vec();
    let stored_chunks =
        || fixture.engine.keys(KeySpace::State(1), &all_chunks, 5000).unwrap().len();
    rows.write(
        changes(&[(b"a", chunks(2000)), (b"b", chunks(2000)), (b"c", chunks(9))]),
        b"1".to_vec(),
    );
    rows.flush_buffer().unwrap();
    rows.write(changes(&[(b"a", None), (b"b", None), (b"c", chunks(2))]), b"2".to_vec());
    rows.flush_buffer().unwrap();
    assert_eq!(stored_chunks(), 4009 - 1024);
    // A new row reuses some of the surplus chunks.
    rows.write(changes(&[(b"b", chunks(5))]), b"3".to_vec());
    rows.flush_buffer().unwrap();

    // The next process finds the other surplus chunks.
    let rows = fixture.rows(1);
    rows.verify(true).unwrap();
    for _ in 0..2 {
        assert!(rows.has_surplus_chunks());
        rows.flush_buffer().unwrap();
        fixture.rows(1).verify(true).unwrap();
    }
    assert_eq!((rows.has_surplus_chunks(), stored_chunks()), (false, 7));
    assert_eq!(fixture.stored_keys(KeySpace::State(1)), 7 + 2 + 2, "a note has stayed");
    assert_eq!(sizes(&rows), [(b"b".to_vec(), 5 * VALUE_LIMIT), (b"c".to_vec(), 2 * VALUE_LIMIT)]);
    assert_eq!(rows.applied().unwrap().as_deref(), Some(&b"3"[..]));
}

/// Each case changes the stored rows like a damaged database file, which sled opens without an error.
pub(crate) fn damaged_rows_are_found(fixture: TestEngine) {
    let rows = fixture.rows(1);
    rows.write(changes(&[(b"a", Some(10)), (b"b", Some(9000)), (b"c", None)]), b"1".to_vec());
    rows.flush_buffer().unwrap();
    let space = KeySpace::State(1);
    let get = |key: &[u8]| fixture.engine.get(space, key).unwrap().map(|value| value.to_vec());
    let old = get(keys::CHECKSUM);
    rows.write(changes(&[(b"a", Some(11)), (b"d", Some(5))]), b"2".to_vec());
    rows.flush_buffer().unwrap();
    let damages = [
        (keys::row(b"a"), Some(b"\0old".to_vec()), "some of its 7 records have wrong values"),
        (keys::row(b"d"), None, "it has 6 records instead of 7"),
        (keys::row(b"c"), Some(b"\0".to_vec()), "it has 8 records instead of 7"),
        (keys::row_chunk(b"b", 1), None, "it has 6 records instead of 7"),
        (keys::APPLIED.to_vec(), Some(b"1".to_vec()), "some of its 7 records have wrong values"),
        (keys::CHECKSUM.to_vec(), old, "it has 7 records instead of 6"),
        (keys::CHECKSUM.to_vec(), None, "the checksum of its records is missing"),
    ];
    for (key, damaged, expected) in damages {
        let undamaged = get(&key);
        fixture.engine.write(space, vec![(key.clone(), damaged)]).unwrap();
        let error = fixture.rows(1).verify(true).unwrap_err();
        assert!(is_damaged(&error));
        assert_eq!(error.to_string(), expected);
        fixture.engine.write(space, vec![(key, undamaged)]).unwrap();
        fixture.rows(1).verify(true).unwrap();
    }
    fixture.rows(2).verify(true).unwrap();
}

/// Older versions write rows without updating the checksum. So after an upgrade, the checksum is missing or stale.
pub(crate) fn rows_of_older_versions_get_a_checksum(fixture: TestEngine) {
    let space = KeySpace::State(1);
    for number in 1..3 {
        let row = (keys::row(&[number]), Some(vec![0, number]));
        let applied = (keys::APPLIED.to_vec(), Some(vec![number]));
        fixture.engine.write(space, vec![row, applied]).unwrap();
        assert!(is_damaged(&fixture.rows(1).verify(true).unwrap_err()));
        fixture.rows(1).verify(false).unwrap();
        let rows = fixture.rows(1);
        rows.verify(true).unwrap();
        rows.write(changes(&[(&[number], Some(20))]), vec![number + 1]);
        rows.flush_buffer().unwrap();
        fixture.rows(1).verify(true).unwrap();
    }
}

fn sample(fixture: &TestEngine) -> (Arc<StateRows>, SnapshotHeader) {
    let rows = Arc::new(fixture.rows(1));
    let keys: Vec<[u8; 2]> = (0..500_u16).map(u16::to_be_bytes).collect();
    let all: Vec<(&[u8], Option<usize>)> =
        keys.iter().enumerate().map(|(n, key)| (&key[..], Some([10, 300, 6000][n % 3]))).collect();
    rows.write(changes(&all), b"position".to_vec());
    (rows, SnapshotHeader { cluster: [9; 16], group: 1, applied: Bytes::from_static(b"position") })
}

fn write_body(
    fixture: &TestEngine,
    rows: &Arc<StateRows>,
    header: &SnapshotHeader,
) -> SnapshotBody {
    let mut live =
        snapshot::SnapshotStream::new(header.cluster, header.group, rows.dump().unwrap());
    let mut out = Vec::new();
    live.read_to_end(&mut out).unwrap();
    match &fixture.dir {
        Some(dir) => {
            let path = dir.path().join("1.snap");
            std::fs::write(&path, out).unwrap();
            SnapshotBody::File(path)
        }
        None => SnapshotBody::Memory(Bytes::from(out)),
    }
}

/// Two dumps begin at different times and read the rows while the rows change.
pub(crate) fn dump_shows_one_moment(fixture: TestEngine) {
    let rows = Arc::new(fixture.rows(1));
    let mut seed = 7_u64;
    let mut random = move |below: u64| {
        seed = crate::hash::mix(seed.wrapping_add(0x9e37_79b9_7f4a_7c15));
        seed % below
    };
    let mut now = BTreeMap::new();
    let mut change = |now: &mut BTreeMap<Vec<u8>, Bytes>, count: u64| {
        let mut changes = Changes::new();
        for _ in 0..count {
            let key = random(400).to_be_bytes().to_vec();
            let size = [0, 10, 300, 5_000, 20_000][random(5) as usize];
            let value = (random(4) > 0)
                .then(|| (random(256) as usize..).take(size).map(byte_at).collect::<Bytes>());
            match value.clone() {
                Some(value) => now.insert(key.clone(), value),
                None => now.remove(&key),
            };
            changes.insert(key, value);
        }
        // The newest changes stay in the buffer, so each dump begins with stored and with buffered rows.
        rows.flush_buffer().unwrap();
        rows.write(changes, count.to_be_bytes().to_vec());
    };
    change(&mut now, 600);
    let mut begun = vec![(rows.dump().unwrap(), now.clone(), BTreeMap::new())];
    // The keys of the first dump go into many runs.
    fixture.keep_free(0);
    begun[0].0.set_memory_limit(20_000);
    let mut compared = 0;
    for round in 0.. {
        change(&mut now, 40);
        if round == 20 {
            begun.push((rows.dump().unwrap(), now.clone(), BTreeMap::new()));
        }
        begun.retain_mut(|(dump, expected, seen)| {
            let piece = dump.next(30_000).unwrap();
            let ended = piece.is_none();
            for (key, value) in piece.into_iter().flatten() {
                assert!(seen.last_key_value().is_none_or(|(last, _)| *last < key));
                seen.insert(key, value);
            }
            if ended {
                assert!(seen == expected, "the dump contains rows of different times");
                compared += 1;
            }
            !ended
        });
        if round > 20 && begun.is_empty() {
            break;
        }
    }
    assert_eq!(compared, 2);
    fixture.rows(1).verify(true).unwrap();
    // When all rows are replaced, the running dumps must fail.
    let mut dump = rows.dump().unwrap();
    rows.replace(b"new".to_vec(), || Ok(None)).unwrap();
    assert!(dump.next(1).unwrap_err().to_string().contains("replaced"));
}

pub(crate) fn snapshot_restores_all_rows(fixture: TestEngine) {
    let (rows, header) = sample(&fixture);
    let body = write_body(&fixture, &rows, &header);
    assert_eq!(snapshot::verify(&body).unwrap(), header);
    let target = fixture.rows(2);
    target.write(changes(&[(b"old", Some(9000))]), b"old".to_vec());
    let mut reader = snapshot::SnapshotReader::open(&body).unwrap();
    target.replace(header.applied.to_vec(), || reader.next_row()).unwrap();
    assert_eq!(sizes(&target), sizes(&rows));
    assert_eq!(target.applied().unwrap(), Some(header.applied));
    rows.flush_buffer().unwrap();
    assert_eq!(fixture.stored_keys(KeySpace::State(2)), fixture.stored_keys(KeySpace::State(1)));
    fixture.rows(2).verify(true).unwrap();
}

pub(crate) fn changed_snapshot_is_refused(fixture: TestEngine) {
    let (rows, header) = sample(&fixture);
    let body = write_body(&fixture, &rows, &header);
    let mut whole = Vec::new();
    body.open().unwrap().read_to_end(&mut whole).unwrap();
    let verify =
        |bytes: &[u8]| snapshot::verify(&SnapshotBody::Memory(Bytes::copy_from_slice(bytes)));
    verify(&whole).unwrap();
    for length in (0..whole.len()).step_by(whole.len() / 97).chain([whole.len() - 1]) {
        assert!(verify(&whole[..length]).is_err(), "cut to {length} bytes");
    }
    for at in (0..whole.len()).step_by(whole.len() / 97).chain([whole.len() - 1]) {
        let mut broken = whole.clone();
        broken[at] ^= 0x10;
        // The test also changes byte 7 of the snapshot, which is reserved. The checksum of the header covers this byte
        // too.
        assert!(verify(&broken).is_err(), "bit flipped at {at}");
    }
}

#[test]
fn scan_ignores_the_chunks_of_a_row_that_a_flush_is_deleting() {
    let fixture = TestEngine::memory();
    let rows = fixture.rows(1);
    rows.write(changes(&[(b"a", Some(9000))]), Vec::new());
    rows.flush_buffer().unwrap();
    rows.write(changes(&[(b"a", Some(1))]), Vec::new());
    fixture.engine.write(KeySpace::State(1), vec![(keys::row_chunk(b"a", 0), None)]).unwrap();
    assert_eq!(sizes(&rows), [(b"a".to_vec(), 1)]);
}

#[test]
fn repetitive_rows_are_stored_compressed() {
    let fixture = TestEngine::memory();
    let rows = fixture.rows(1);
    for (period, size, chunks) in
        [(251, 4000, 0), (251, 100_000, 0), (10_000, 1_000_000, 4), (9, 9, 0)]
    {
        let value: Bytes = (0..size).map(|n| byte_at(n % period)).collect();
        rows.write(Changes::from([(b"a".to_vec(), Some(value.clone()))]), Vec::new());
        rows.flush_buffer().unwrap();
        let stored = fixture.engine.get(KeySpace::State(1), &keys::row(b"a")).unwrap().unwrap();
        assert!(stored.len() < 800, "{} bytes", stored.len());
        assert_eq!(fixture.stored_keys(KeySpace::State(1)), 3 + chunks);
        assert_eq!(rows.read(|rows| rows.get(b"a")), Some(value));
        fixture.rows(1).verify(true).unwrap();
    }
}

#[test]
fn reader_does_not_wait_for_the_installation_of_a_snapshot() {
    let fixture = TestEngine::memory();
    let rows = fixture.rows(1);
    let read = || rows.read_if_present(|_| ());
    let next_row = || Ok(read().map(|()| panic!("the reader has seen incomplete rows")));
    rows.replace(Vec::new(), next_row).unwrap();
    assert_eq!(read(), Some(()));
}

/// Stores or deletes rows of 1,000 bytes that do not compress.
fn write_noise(rows: &StateRows, keys: std::ops::Range<u32>, exist: bool) {
    let value = |key: u32| {
        let mut random = fastrand::Rng::with_seed(key.into());
        exist.then(|| (0..1000).map(|_| random.u8(..)).collect())
    };
    rows.write(keys.map(|key| (key.to_be_bytes().to_vec(), value(key))).collect(), Vec::new());
    rows.flush_buffer().unwrap();
}

#[test]
fn dump_returns_deleted_rows_and_skips_new_ones_in_small_pieces() {
    let fixture = TestEngine::disk();
    fixture.keep_free(0);
    let rows = Arc::new(fixture.rows(1));
    write_noise(&rows, 0..500, true);
    let expected = rows.dump().unwrap().next(usize::MAX).unwrap().unwrap();
    let mut dump = rows.dump().unwrap();
    dump.set_memory_limit(50_000);
    write_noise(&rows, 0..500, false);
    write_noise(&rows, 500..1000, true);

    let pieces: Vec<_> = std::iter::from_fn(|| dump.next(10_000).unwrap()).collect();
    assert_eq!(pieces.iter().map(BTreeMap::len).max(), Some(10));
    assert_eq!(pieces.iter().filter(|it| it.is_empty()).count(), 50);
    assert!(pieces.into_iter().flatten().eq(expected));
}

#[test]
fn dump_uses_its_memory_on_a_full_disk_and_then_fails_alone() {
    let fixture = TestEngine::disk();
    let rows = Arc::new(fixture.rows(1));
    write_noise(&rows, 0..500, true);
    let begin = || {
        let mut dump = rows.dump().unwrap();
        dump.set_memory_limit(50_000);
        dump
    };
    fixture.keep_free(0);
    let mut with_file = begin();
    write_noise(&rows, 0..100, false);

    fixture.keep_free(u64::MAX);
    let mut in_memory = begin();
    write_noise(&rows, 100..110, false);
    assert!(with_file.next(1).is_ok());
    rows.free_space_of_dumps();
    assert!(with_file.next(1).unwrap_err().to_string().contains("too little disk space"));
    assert!(in_memory.next(1).is_ok());
    write_noise(&rows, 110..500, false);
    assert!(in_memory.next(1).unwrap_err().to_string().contains("too little disk space"));
    fixture.rows(1).verify(true).unwrap();
}
