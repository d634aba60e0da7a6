//! A restore must not need memory in proportion to its rows. The test has its own process, because it reads the peak
//! memory of the process. The installation of a snapshot uses the same code.

#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "a panic names the line that failed")]

use std::sync::Arc;

use durahub_cluster::backup::SnapshotBody;
use durahub_cluster::backup::restore::{Restore, RestorePoint};
use durahub_cluster::{NodeConfig, Storage};

const BLOCKS: u64 = 200;
const BLOCK_ROWS: u64 = 1000;

/// Writes the format of snapshots by hand. So the test also fails if stored backups become unreadable.
fn snapshot() -> Vec<u8> {
    let add_checksum = |bytes: &mut Vec<u8>| bytes.extend(crc32fast::hash(bytes).to_le_bytes());
    let mut bytes = [&b"DHSNAP\x01\0"[..], &[0; 24]].concat();
    add_checksum(&mut bytes);
    for block in 0..BLOCKS {
        let keys = (0..BLOCK_ROWS).map(|row| format!("{:040}", block * BLOCK_ROWS + row));
        let rows = keys.flat_map(|key| [&[40, 0, 0, 0, 1, 0, 0, 0], key.as_bytes(), b"v"].concat());
        let rows: Vec<u8> = rows.collect();
        bytes.extend((rows.len() as u32).to_le_bytes());
        bytes.extend(crc32fast::hash(&rows).to_le_bytes());
        bytes.extend(rows);
    }
    bytes.extend([0; 4]);
    bytes.extend((BLOCKS * BLOCK_ROWS).to_le_bytes());
    add_checksum(&mut bytes);
    bytes
}

fn peak_memory_mib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let (_, rest) = status.split_once("VmHWM:").unwrap();
    rest.split_whitespace().next().unwrap().parse::<u64>().unwrap() / 1024
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn restore_of_many_rows_needs_little_memory() {
    let dir = tempfile::tempdir().unwrap();
    let config = NodeConfig::new(1, Storage::Directory(dir.path().into()), 1, Arc::new(|| (1, 2)));
    let config = NodeConfig { cache_bytes: 16 << 20, ..config };
    let point = RestorePoint { backup_id: 1, partitions: 1, log_index: 1, time: 1 };
    let restore = Restore::begin(dir.path(), &config, point).unwrap();
    restore.load_group(1, Some(&SnapshotBody::Memory(snapshot().into()))).unwrap();
    assert!(peak_memory_mib() < 200, "the restore has used {} MiB", peak_memory_mib());
}
