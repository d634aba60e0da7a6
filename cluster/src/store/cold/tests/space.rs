//! Merges return the space of dead rows, and need little space for that.

use std::cell::Cell;
use std::io;

use super::*;
use crate::store::space::DiskSpace as _;

fn live_bytes(replica: &Replica) -> u64 {
    replica.cold().rows().live().bytes
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn files_stay_close_to_the_live_rows_under_a_steady_retention() {
    let mut replica = Replica::with(ColdOptions { move_bytes: 64 << 10, ..ON });
    for first in (0..2400).step_by(40) {
        replica.put('c', first..first + 40, 1000);
        replica.delete('c', first.saturating_sub(800)..first.saturating_sub(760));
        replica.move_rows();
        replica.merge(Urgency::Busy);
        let (files, live) = (replica.file_bytes(), live_bytes(&replica));
        assert!(files < live * 13 / 10, "{files} bytes of files for {live} bytes of rows");
    }
    replica.assert_rows();
}

#[test]
fn a_shard_moves_its_rows_unless_they_are_few() {
    let mut replica = Replica::with(ColdOptions { move_bytes: 8 << 20, ..ON });
    for (numbers, hot_keys) in [(0..900, 900), (900..1100, 0), (1100..1101, 0)] {
        replica.put('c', numbers, 1000);
        replica.engine.compact_all().unwrap().unwrap();
        assert_eq!(replica.hot_keys('c'), hot_keys);
        assert_eq!(replica.files().is_empty(), hot_keys > 0);
    }
    replica.assert_rows();
}

#[test]
fn tight_memory_begins_a_move() {
    let mut replica = Replica::with(ColdOptions { move_bytes: 16 << 20, ..ON });
    replica.put('c', 0..1500, 2000);
    replica.engine.sync().unwrap();
    for (is_tight, hot_keys) in [(false, 1500), (true, 0)] {
        replica.engine.set_memory_tight(is_tight);
        replica.engine.compact(Urgency::Busy).unwrap();
        assert_eq!(replica.hot_keys('c'), hot_keys);
    }
    replica.assert_rows();
}

#[test]
fn a_merge_of_all_runs_needs_only_the_space_that_it_has_announced() {
    let mut replica = Replica::new();
    for remainder in 0..3 {
        let numbers = (0..3000).filter(|it| it % 3 == remainder);
        replica.write(numbers.map(|it| (key('c', it), Some(noise(it, 200)))).collect());
        replica.move_rows();
    }
    // The dead rows come last, so the merge frees nothing for a long time.
    replica.delete('c', 2900..3000);
    replica.move_rows();
    let (before, announced) = (replica.file_bytes(), replica.cold().merge_bytes());
    let largest = Cell::new(0);
    let measure = |bytes| {
        largest.set(largest.get().max(replica.file_bytes() + bytes));
        Ok(())
    };
    while replica.cold().merge_step(Urgency::Full, &measure) {}
    assert!(announced < before / 10, "{announced} of {before}");
    assert!(largest.get() <= before + announced, "{largest:?}, {before} + {announced}");
    assert_eq!(replica.cold().rows().dead_bytes(), 0);
    replica.assert_rows();
}

#[test]
fn a_merge_keeps_the_files_that_nothing_overlaps() {
    let mut replica = Replica::new();
    for first in [0, 100, 200, 300] {
        replica.put('c', first..first + 100, 150);
        replica.move_rows();
    }
    let files = replica.files();
    replica.merge(Urgency::Busy);
    assert_eq!((replica.cold().rows().run_count(), replica.files()), (1, files));
}

/// The tree of the library keeps them until it is opened again.
#[test]
fn a_merge_that_finds_the_disk_full_leaves_no_files() {
    let mut replica = Replica::new();
    for round in 0..4 {
        replica.put('c', 0..100, 200 + round);
        replica.move_rows();
    }
    let (files, calls) = (replica.files(), Cell::new(0));
    let fill_up = |_| match calls.replace(calls.get() + 1) {
        0..3 => Ok(()),
        _ => Err(io::ErrorKind::StorageFull.into()),
    };
    assert!(!replica.cold().merge_step(Urgency::Busy, &fill_up));
    assert_eq!((calls.get(), replica.files()), (4, files));
    replica.restart(ON).assert_rows();
}

#[test]
fn a_single_purged_row_leaves_the_disk_after_a_week_or_on_request() {
    let age = |replica: &Replica| {
        let mut rows = super::super::ColdRows::clone(&replica.cold().rows());
        *rows.first_death.as_mut().unwrap() -= 8 * 24 * 3600;
        replica.cold().change().commit(rows).unwrap();
    };
    let request = |replica: &Replica| replica.cold().request_merge_of_all();
    let mut replica = Replica::new();
    replica.put('c', 0..300, 100);
    replica.move_rows();
    for (number, trigger) in (7..).zip([&age as &dyn Fn(&Replica), &request]) {
        let is_on_disk = |replica: &Replica| {
            let (value, files) = (noise(number, 100), replica.files().into_iter());
            let part = &value[20..80];
            files.flat_map(fs::read).any(|file| file.windows(part.len()).any(|it| it == part))
        };
        replica.delete('c', number..number + 1);
        replica.move_rows();
        replica.merge(Urgency::Busy);
        assert!(is_on_disk(&replica));
        trigger(&replica);
        replica.merge(Urgency::Busy);
        assert!(!is_on_disk(&replica));
    }
}

#[test]
fn a_purge_just_before_a_restart_still_returns_its_space() {
    let mut replica = Replica::with(ColdOptions { move_bytes: 4 << 20, ..ON });
    replica.put('c', 0..2000, 1000);
    replica.move_rows();
    replica.delete('c', 0..2000);
    let replica = replica.restart(ColdOptions { move_bytes: 4 << 20, ..ON });
    while replica.engine.compact(Urgency::Idle).unwrap() {}
    assert_eq!(replica.file_bytes(), 0);
}

fn database_directories(replica: &Replica) -> Vec<PathBuf> {
    let directories = fs::read_dir(replica.directory.path().join("sled")).unwrap();
    let mut paths: Vec<_> = directories.map(|directory| directory.unwrap().path()).collect();
    paths.sort();
    paths
}

#[test]
fn a_purge_beside_a_backlog_returns_its_space_without_a_copy() {
    let mut replica = Replica::new();
    replica.put('d', 0..100, 100_000);
    replica.put('c', 0..300, 1000);
    replica.engine.compact_all().unwrap().unwrap();
    let directories = database_directories(&replica);
    replica.delete('c', 0..300);
    while replica.engine.compact(Urgency::Idle).unwrap() {}
    assert_eq!((replica.file_bytes(), database_directories(&replica)), (0, directories));
    replica.restart(ON).assert_rows();
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn a_start_compacts_only_if_rows_can_move() {
    let options = ColdOptions { move_bytes: 32 << 20, ..ON };
    let mut replica = Replica::with(options);
    replica.put('d', 0..8000, 1000);
    replica.move_rows();
    let mut replica = replica.restart(options);
    assert!(!replica.engine.compact(Urgency::Idle).unwrap());
    replica.put('c', 0..8000, 1000);
    let replica = replica.restart(options);
    while replica.engine.compact(Urgency::Idle).unwrap() {}
    assert_eq!(replica.hot_keys('c'), 0);
}

#[test]
fn merges_that_are_behind_get_more_than_one_step_for_each_move() {
    let mut replica = Replica::new();
    replica.put('c', 0..3000, 100);
    replica.move_rows();
    replica.write((0..3000).filter(|it| it % 4 > 0).map(|it| (key('c', it), None)).collect());
    replica.move_rows();
    replica.put('e', 0..100, 1000);
    assert!(replica.engine.compact(Urgency::Busy).unwrap());
    // The last run receives the result of the merge. A step adds one file to it.
    assert!(replica.cold().rows().runs.last().unwrap().files.len() > 1);
}

#[test]
fn a_requested_compaction_fails_as_long_as_a_merge_fails() {
    let mut replica = Replica::new();
    replica.put('c', 0..300, 100);
    replica.move_rows();
    replica.delete('c', 7..8);
    replica.move_rows();
    let last = super::super::group::id_of(replica.files().last().unwrap()).unwrap();
    let next_file = replica.cold().directory.join((last + 1).to_string());
    fs::create_dir(next_file).unwrap();
    let error = replica.engine.compact_all().unwrap().unwrap_err();
    assert!(error.to_string().starts_with("partition 1 cannot merge its cold files: "), "{error}");
    assert!(replica.engine.sizes().dead_bytes > 0);

    replica.engine.compact_all().unwrap().unwrap();
    assert_eq!(replica.engine.sizes().dead_bytes, 0);
}

#[test]
fn a_purge_during_passing_damage_returns_its_space_afterwards() {
    let mut replica = Replica::new();
    replica.put('c', 0..300, 1000);
    replica.move_rows();
    replica.cold().report_damage("one wrong read");
    replica.delete('c', 0..300);
    while replica.engine.compact(Urgency::Idle).unwrap() {}
    assert!(replica.file_bytes() > 0);

    *replica.cold().damage.lock() = None;
    while replica.engine.compact(Urgency::Idle).unwrap() {}
    assert_eq!(replica.file_bytes(), 0);
}
