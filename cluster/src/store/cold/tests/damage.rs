//! Damaged, lost and outdated files. No read may return a wrong row, and no start may delete a file that could help.

use std::collections::BTreeMap;
use std::path::Path;

use super::*;
use crate::store::is_damaged;

fn replica_with_cold_rows() -> Replica {
    let mut replica = Replica::new();
    replica.put('c', 0..300, 100);
    replica.put('e', 0..1, 3 * VALUE_LIMIT);
    replica.move_rows();
    replica
}

fn manifests(replica: &Replica) -> [PathBuf; 2] {
    let database = replica.cold().change().database.clone();
    ["cold-1", "cold-1.copy"].map(|name| database.join(name))
}

fn flip(path: &Path, position: usize) {
    let mut bytes = fs::read(path).unwrap();
    bytes[position] ^= 1 << (position % 8);
    fs::write(path, bytes).unwrap();
}

fn contents(paths: &[PathBuf]) -> BTreeMap<String, Vec<u8>> {
    let name = |path: &PathBuf| path.file_name().unwrap().display().to_string();
    paths.iter().map(|path| (name(path), fs::read(path).unwrap())).collect()
}

/// The files that the last resort with this number has kept.
fn lost(replica: &Replica, number: u32) -> BTreeMap<String, Vec<u8>> {
    let files =
        fs::read_dir(replica.directory.path().join(format!("cold/lost/1-{number}"))).unwrap();
    contents(&Vec::from_iter(files.map(|file| file.unwrap().path())))
}

#[track_caller]
fn refusal(replica: &Replica) -> String {
    let error = replica.rows.verify(true).unwrap_err();
    assert!(is_damaged(&error), "{error}");
    error.to_string()
}

/// Opens only the cold rows, which is much faster than a restart.
fn open_again(replica: &Replica) -> ColdGroup {
    let (cold, database) = (replica.cold(), replica.cold().change().database.clone());
    let tier =
        super::super::ColdTier::open(cold.directory.parent().unwrap(), vec![database], ON, 1 << 20);
    tier.unwrap().groups.pop().unwrap()
}

/// The tree of the library opens empty without its file `current`, and deletes all files at the next opening.
#[test]
fn starts_without_the_manifest_delete_no_file() {
    let mut replica = replica_with_cold_rows();
    let (files, [manifest, copy]) = (replica.files(), manifests(&replica));
    let content = fs::read(&manifest).unwrap();
    fs::remove_file(&manifest).unwrap();
    fs::remove_file(&copy).unwrap();
    let cause = format!("the file {} and its copy are missing", manifest.display());
    for _ in 0..2 {
        replica = replica.reopen(ON);
        assert_eq!(refusal(&replica), format!("it has 1 records instead of 305, and {cause}"));
        assert_eq!(replica.files(), files);
    }
    fs::write(copy, content).unwrap();
    replica.restart(ON).assert_rows();
}

/// The tree of the library ignores the checksum of its manifest.
#[test]
fn each_flipped_bit_of_the_manifest_is_found() {
    let replica = replica_with_cold_rows();
    let [manifest, copy] = manifests(&replica);
    for position in 0..fs::read(&manifest).unwrap().len() {
        flip(&manifest, position);
        assert_eq!(
            open_again(&replica).begin_check().unwrap().live(),
            replica.cold().rows().live()
        );
        flip(&copy, position);
        assert!(open_again(&replica).damage().unwrap().ends_with("and its copy are damaged"));
        flip(&manifest, position);
        flip(&copy, position);
    }
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn no_flipped_bit_of_a_file_gives_a_wrong_row_or_passes_the_check() {
    let mut replica = Replica::new();
    replica.put('c', 0..30, 80);
    replica.move_rows();
    let [path] = &replica.files()[..] else { panic!("there must be one file") };
    for position in 0..fs::read(path).unwrap().len() {
        flip(path, position);
        let rows = open_again(&replica).rows();
        for (key, value) in replica.expected.iter().step_by(7) {
            match rows.get(&keys::row(key)) {
                Ok(found) => assert_eq!(&found.unwrap()[1..], value, "byte {position}"),
                Err(error) => assert!(is_damaged(&error), "byte {position}: {error}"),
            }
        }
        assert!(is_damaged(&rows.files().next().unwrap().check().unwrap_err()), "byte {position}");
        flip(path, position);
    }
}

#[test]
fn a_start_refuses_a_missing_a_shortened_and_an_exchanged_file() {
    let mut replica = replica_with_cold_rows();
    let files = replica.files();
    let (intact, other) = (fs::read(&files[0]).unwrap(), fs::read(&files[1]).unwrap());
    let mut exchanged = other;
    exchanged.resize(intact.len(), 0);
    for (content, expected) in [
        (None, "is missing (put it back"),
        (Some(&intact[..5000]), "it has 5000 bytes instead of"),
        (Some(&exchanged[..]), "its end has changed"),
    ] {
        match content {
            Some(content) => fs::write(&files[0], content).unwrap(),
            None => fs::remove_file(&files[0]).unwrap(),
        }
        replica = replica.reopen(ON);
        let error = refusal(&replica);
        assert!(error.contains(expected) && error.contains(files[0].to_str().unwrap()), "{error}");
    }
}

#[test]
fn a_start_refuses_the_manifest_of_an_earlier_move() {
    let mut replica = replica_with_cold_rows();
    let earlier = fs::read(&manifests(&replica)[0]).unwrap();
    replica.put('c', 0..1, 7);
    replica.move_rows();
    fs::write(&manifests(&replica)[0], earlier).unwrap();
    assert_eq!(refusal(&replica.reopen(ON)), "some of its 305 records have wrong values");
}

#[test]
fn late_damage_stops_the_replica_only_for_a_command_and_only_once() {
    let replica = replica_with_cold_rows();
    let path = replica.files().remove(0);
    flip(&path, 100);
    let mut replica = replica.restart(ON);
    while replica.engine.cold_tier().unwrap().check_next_file(0).is_some() {}
    assert!(replica.cold().damage().unwrap().contains(path.to_str().unwrap()));

    let query =
        |replica: &Replica, number| replica.rows.read_if_intact(|it| it.get(&key('c', number)));
    assert_eq!([query(&replica, 0), query(&replica, 299)], [None, Some(Some(noise(299, 100)))]);
    assert!(is_damaged(&read_dump(&replica.rows).unwrap_err()));
    // A compaction must still free the space of the database.
    replica.delete('c', 200..300);
    replica.move_rows();
    assert_eq!(*replica.faults.lock(), [""; 0]);
    let replica = replica.restart(ON);

    replica.rows.read(|rows| rows.get(&key('c', 0)));
    assert_eq!(replica.faults.lock().len(), 1);
    let replica = replica.reopen(ON);
    assert!(refusal(&replica).contains("its bytes have changed"));
    // An operator restores the file.
    flip(&path, 100);
    replica.restart(ON).assert_rows();
}

#[test]
fn a_damaged_file_counts_as_intact_when_it_passes_a_check() {
    let replica = replica_with_cold_rows().restart(ON);
    let (tier, path) = (replica.engine.cold_tier().unwrap(), replica.files().remove(0));
    let rows = replica.cold().rows();
    let end_pause = || rows.files().for_each(|file| *file.checked.lock() = None);
    flip(&path, 100);
    for _ in 0..2 {
        assert_eq!(std::iter::from_fn(|| tier.check_next_file(0)).count(), replica.files().len());
        assert!(!replica.cold().may_change());
        end_pause();
    }
    flip(&path, 100);
    tier.check_next_file(0);
    assert!(replica.cold().may_change(), "the damaged file comes first");
    replica.assert_rows();
}

#[test]
fn a_dump_fails_if_its_rows_or_chunks_do_not_match_their_checksum() {
    let wrong = [
        (keys::row(&key('c', 5)), None),
        (keys::row_chunk(&key('e', 0), 1), Some(vec![7; VALUE_LIMIT])),
    ];
    for change in wrong {
        let replica = replica_with_cold_rows();
        assert!(read_dump(&replica.rows).unwrap() == replica.expected);
        replica.engine.write(SPACE, vec![change]).unwrap();
        assert!(is_damaged(&read_dump(&replica.rows).unwrap_err()));
        assert_eq!(replica.cold().damage().unwrap(), "its records do not match their checksum");
    }
}

#[test]
fn the_last_resort_drops_only_the_damaged_blocks_and_the_rows_that_need_them() {
    let replica = replica_with_cold_rows();
    let files = replica.files();
    flip(&files[1], 3000);
    flip(files.last().unwrap(), 100);
    // All blocks with rows are still there.
    fs::write(&files[2], &fs::read(&files[2]).unwrap()[..fs::read(&files[2]).unwrap().len() - 20])
        .unwrap();
    let [manifest, _] = manifests(&replica);
    let damaged =
        contents(&[&files[1], &files[2], files.last().unwrap(), &manifest].map(PathBuf::clone));
    let mut replica = replica.reopen(ON);
    replica.rows.verify(false).unwrap();
    assert!(lost(&replica, 1) == damaged);

    let found = read_dump(&replica.rows).unwrap();
    assert!(found.iter().all(|(key, value)| replica.expected[key] == value));
    assert!(!found.contains_key(&key('e', 0)), "the row has lost a chunk");
    // A block has 2 KiB.
    assert!((280..300).contains(&found.len()), "{} rows", found.len());
    replica.expected = found;
    replica.put('e', 0..1, 3 * VALUE_LIMIT);
    replica.move_rows();
    replica.merge(Urgency::Full);
    replica.restart(ON).assert_rows();
}

#[test]
fn the_last_resort_keeps_the_hot_rows_if_the_manifest_is_lost() {
    let mut replica = replica_with_cold_rows();
    replica.delete('c', 0..10);
    replica.delete('e', 0..1);
    replica.put('c', 10..11, 5);
    manifests(&replica).iter().for_each(|path| flip(path, 9));
    let dropped = contents(&[&replica.files()[..], &manifests(&replica)].concat());
    let mut replica = replica.reopen(ON);
    replica.rows.verify(false).unwrap();
    assert!(lost(&replica, 1) == dropped);
    replica.expected = Model::from([(key('c', 10), noise(10, 5))]);
    replica.restart(ON).assert_rows();
}

#[test]
fn each_last_resort_keeps_the_files_that_have_no_manifest() {
    let (mut replica, mut dropped) = (Replica::new(), Vec::new());
    for bytes in [100, 101] {
        replica.put('c', 0..300, bytes);
        replica.move_rows();
        manifests(&replica).iter().for_each(|path| fs::remove_file(path).unwrap());
        dropped.push(contents(&replica.files()));
        replica = replica.reopen(ON);
        replica.rows.verify(false).unwrap();
        replica = replica.restart(ON);
        assert_eq!(replica.files(), [] as [PathBuf; 0]);
    }
    assert!(dropped[0].keys().eq(dropped[1].keys()), "the files have the same names");
    assert!(dropped == [lost(&replica, 1), lost(&replica, 2)]);
}

#[test]
fn a_missing_file_that_turns_up_after_the_last_resort_is_kept() {
    let replica = replica_with_cold_rows();
    let file = replica.files()[0].clone();
    let (missing, aside) =
        (contents(&replica.files()[..1]), replica.directory.path().join("aside"));
    fs::rename(&file, &aside).unwrap();
    let replica = replica.reopen(ON);
    replica.rows.verify(false).unwrap();

    fs::rename(aside, file).unwrap();
    assert!(lost(&replica.restart(ON), 2) == missing);
}

#[test]
fn the_last_resort_keeps_the_hot_rows_if_the_directory_is_lost() {
    let mut replica = replica_with_cold_rows();
    replica.put('c', 10..11, 5);
    fs::remove_dir_all(&replica.cold().directory).unwrap();
    let mut replica = replica.reopen(ON);
    replica.rows.verify(false).unwrap();
    replica.expected = Model::from([(key('c', 10), noise(10, 5))]);
    replica.restart(ON).assert_rows();
}

#[test]
fn a_file_that_cannot_be_opened_does_not_stop_the_check_of_the_others() {
    let replica = replica_with_cold_rows().restart(ON);
    let files = replica.files();
    // Unlike missing permissions, this also stops root.
    fs::remove_file(&files[0]).unwrap();
    fs::create_dir(&files[0]).unwrap();
    let check = || replica.engine.cold_tier().unwrap().check_next_file(0);
    assert_eq!(std::iter::from_fn(check).take(100).count(), files.len());
    assert_eq!(replica.cold().damage(), None);
}
