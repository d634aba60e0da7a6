//! Tests of the segment files: restarts, torn writes, damage, and the reuse of disk space.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use tempfile::TempDir;

use super::*;
use crate::hash::mix;
use crate::store::is_damaged;

const SMALL_SEGMENT: usize = 500;

type Values = BTreeMap<Vec<u8>, Vec<u8>>;

fn values(log: &SegmentLog) -> Values {
    let mut values = Values::new();
    let visit = &mut |key: &[u8], value: &[u8]| {
        values.insert(key.to_vec(), value.to_vec());
        Ok(ControlFlow::Continue(()))
    };
    log.scan(&[], &[0xff; 9], visit).unwrap();
    values
}

fn commit(log: &SegmentLog, key: u8) {
    log.write(vec![(vec![key], Some(vec![key + 1; 60])), (vec![key, 0], Some(vec![7]))]).unwrap();
    log.sync().unwrap();
}

/// Creates a log with three segments. The newest segment has three frames.
fn three_segments() -> (TempDir, SegmentLog) {
    let dir = tempfile::tempdir().unwrap();
    let log = SegmentLog::create(dir.path(), SMALL_SEGMENT).unwrap();
    (0..15).for_each(|key| commit(&log, key));
    assert_eq!(log.lock().unwrap().manifest.last, 3);
    (dir, log)
}

#[track_caller]
fn assert_refused(dir: &TempDir, file: &Path, content: &[u8]) {
    fs::write(file, content).unwrap();
    let error = SegmentLog::open(dir.path()).err().expect("the damaged log must not open");
    assert!(is_damaged(&error) && error.to_string().contains(file.to_str().unwrap()), "{error}");
    assert!(fs::read(file).unwrap() == content, "the refused start has changed the file");
}

#[test]
fn stored_formats_never_change() {
    let mut frame = FrameBuilder::default();
    frame.push(b"k", Some(b"va"));
    frame.push(b"d", None);
    assert_eq!(
        frame.finish(5),
        b"\x05\0\0\0\0\0\0\0\x0c\0\0\0\xaf\xbe\x02\xe8\x01\0\x02\0kva\x01\0\xff\xffd"
    );
    let dir = tempfile::tempdir().unwrap();
    let manifest = r#"[{"first":2,"last":3,"segment_bytes":500,"salt":7},12158029887277741404]"#;
    fs::write(dir.path().join("manifest"), manifest).unwrap();
    assert_eq!(missing_file(dir.path()).unwrap(), Some(dir.path().join("0000000002.segment")));
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn restart_keeps_the_synced_changes_and_the_files_stay_bounded() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = SegmentLog::create(dir.path(), SMALL_SEGMENT).unwrap();
    // These values fill a segment and never change, like the log entries of an idle group.
    (100..107).for_each(|key| commit(&log, key));
    let (mut expected, mut synced) = (values(&log), values(&log));
    for step in 0..3000 {
        let [key, length, action, ..] = mix(step).to_le_bytes();
        let (key, value) = (vec![key % 20], vec![action; usize::from(length % 80)]);
        match action % 32 {
            0 => (log, expected) = (SegmentLog::open(dir.path()).unwrap(), synced.clone()),
            1..10 => {
                log.sync().unwrap();
                synced = expected.clone();
            }
            10..18 => {
                expected.remove(&key);
                log.write(vec![(key, None)]).unwrap();
            }
            _ => {
                expected.insert(key.clone(), value.clone());
                log.write(vec![(key, Some(value))]).unwrap();
            }
        }
        assert_eq!(values(&log), expected, "step {step}");
        assert!(fs::read_dir(dir.path()).unwrap().count() <= 9, "step {step}");
    }
    assert!(log.lock().unwrap().manifest.first > 100);
}

/// A power failure can lose the beginning or the end of the last write.
#[test]
fn torn_frame_is_dropped_as_a_whole() {
    let (dir, log) = three_segments();
    let (expected, start) = (values(&log), log.lock().unwrap().end);
    commit(&log, 50);
    let (end, file) = (log.lock().unwrap().end, segment_path(dir.path(), 3));
    let whole = fs::read(&file).unwrap();
    for lost in (start + 8..end).flat_map(|at| [start..at, at..end]) {
        let mut torn = whole.clone();
        torn[lost.clone()].fill(0);
        fs::write(&file, torn).unwrap();
        let log = SegmentLog::open(dir.path()).unwrap();
        assert_eq!(values(&log), expected, "{lost:?}");
        commit(&log, 51);
        assert_eq!(values(&SegmentLog::open(dir.path()).unwrap()), values(&log));
    }
}

/// A flipped bit in the last frame looks like a torn write. `LogEnds` finds the entries that this frame contained.
#[test]
fn flipped_bit_before_the_last_frame_is_refused() {
    let (dir, log) = three_segments();
    let last_frame = log.lock().unwrap().end;
    commit(&log, 50);
    // The copy would replace a damaged manifest.
    fs::remove_file(dir.path().join("manifest.copy")).unwrap();
    let segment = |number| segment_path(dir.path(), number);
    for (file, length) in
        [(dir.path().join("manifest"), None), (segment(2), None), (segment(3), Some(last_frame))]
    {
        let whole = fs::read(&file).unwrap();
        for at in 0..length.unwrap_or(whole.len()) {
            let mut flipped = whole.clone();
            flipped[at] ^= 1 << (at % 8);
            assert_refused(&dir, &file, &flipped);
        }
        fs::write(&file, whole).unwrap();
    }
}

#[test]
fn shortened_exchanged_or_missing_segment_is_refused() {
    let (dir, _) = three_segments();
    let segment = |number| segment_path(dir.path(), number);
    for file in [1, 2, 3].map(segment) {
        let whole = fs::read(&file).unwrap();
        (0..whole.len()).for_each(|length| assert_refused(&dir, &file, &whole[..length]));
        fs::remove_file(&file).unwrap();
        assert_eq!(missing_file(dir.path()).unwrap().as_ref(), Some(&file));
        fs::write(&file, whole).unwrap();
    }
    assert_eq!(missing_file(dir.path()).unwrap(), None);
    assert_refused(&dir, &segment(2), &fs::read(segment(1)).unwrap());
}

#[test]
fn value_that_changes_after_the_start_is_not_returned() {
    let (dir, log) = three_segments();
    fs::write(segment_path(dir.path(), 1), [9; SMALL_SEGMENT]).unwrap();
    assert!(is_damaged(&log.get(&[0]).unwrap_err()));
}

/// A directory with the name of a new file interrupts a change of the segments, like a crash or a full disk.
#[test]
fn interrupted_change_of_the_segments_loses_nothing() {
    for (blocked, deletes_oldest) in
        [("0000000004.segment", false), ("manifest.tmp", false), ("manifest.tmp", true)]
    {
        let (dir, log) = three_segments();
        fs::create_dir(dir.path().join(blocked)).unwrap();
        let batch = match deletes_oldest {
            true => (0..6).flat_map(|key| [(vec![key], None), (vec![key + 1, 0], None)]).collect(),
            false => vec![(vec![50], Some(vec![1; SMALL_SEGMENT]))],
        };
        log.write(batch).unwrap();
        let expected = values(&log);
        log.sync().unwrap_err();
        fs::remove_dir(dir.path().join(blocked)).unwrap();
        assert!(log.sync().is_err(), "a failed sync must not be repeated");
        let log = SegmentLog::open(dir.path()).unwrap();
        assert_eq!(values(&log), expected);
        (60..70).for_each(|key| commit(&log, key));
        assert_eq!(values(&SegmentLog::open(dir.path()).unwrap()), values(&log));
    }
}

#[test]
fn new_log_replaces_an_earlier_log_and_keeps_other_files() {
    let (dir, _) = three_segments();
    fs::write(dir.path().join("server.log"), "started").unwrap();
    assert_eq!(values(&SegmentLog::create(dir.path(), SMALL_SEGMENT).unwrap()), Values::new());
    assert!(!segment_path(dir.path(), 2).exists());
    assert_eq!(fs::read_to_string(dir.path().join("server.log")).unwrap(), "started");
}

#[test]
fn replaced_segments_keep_their_current_values_and_no_others() {
    let (dir, log) = three_segments();
    log.write(vec![(vec![0], None), (vec![14], None)]).unwrap();
    let expected = values(&log);
    log.replace_segments();
    while log.is_replacing_segments() {
        log.sync().unwrap();
    }
    let files = fs::read_dir(dir.path()).unwrap();
    let bytes: Vec<u8> = files.flat_map(|file| fs::read(file.unwrap().path()).unwrap()).collect();
    let has_value = |key: u8| bytes.windows(60).any(|it| it == [key + 1; 60]);
    assert_eq!([0, 1, 13, 14].map(has_value), [false, true, true, false]);
    log.close();
    assert_eq!(values(&SegmentLog::open(dir.path()).unwrap()), expected);
}
