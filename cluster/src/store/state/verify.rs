//! Compares the stored rows of a group with their checksum, at the start of its replica.
//!
//! The start reads the whole database, but not the cold rows. Their manifest has their sum, from which the start subtracts the rows
//! that the database hides.

use std::io;
use std::ops::ControlFlow;

use prost::Message as _;

use super::checksum::{Checksum, RowSum};
use super::packing::{chunk_count, is_chunked, unpack};
use super::progress::CheckProgress;
use super::stored::{StoredRows, Surplus, decode_note};
use crate::store::cold::{ColdGroup, ColdRows};
use crate::store::space::RowTotals;
use crate::store::{KeySpace, KeyValueEngine, corrupt, damaged, is_damaged, keys};

/// Number of keys that one batch of the last resort deletes.
const DELETED_KEYS: usize = 512;

/// What one pass over the database has found.
#[derive(Default)]
struct Found {
    /// Includes the cold rows, and excludes the applied record.
    sum: RowSum,
    /// Size of the cold rows that the database hides.
    hidden_bytes: u64,
    /// The entries of the database that no move would take.
    staying: RowTotals,
    applied: Option<Vec<u8>>,
    noted_surplus: Surplus,
    /// The chunks in the database, and those that its rows use.
    chunks: u64,
    used_chunks: u64,
}

impl Found {
    fn checksum(&self) -> Checksum {
        let mut checksum = self.sum.checksum;
        self.applied.iter().for_each(|applied| checksum.add(keys::APPLIED, applied));
        checksum
    }
}

/// See [`StateRows::verify`](super::rows::StateRows::verify).
pub(super) fn verify(
    engine: &dyn KeyValueEngine,
    group: u32,
    has_checksum: bool,
    progress: &CheckProgress,
) -> io::Result<StoredRows> {
    let space = KeySpace::State(group);
    let cold = engine.cold(space);
    let has_cold_files = cold.is_some_and(ColdGroup::has_had_files);
    if has_cold_files && !has_checksum {
        cold.map_or(Ok(()), ColdGroup::drop_damaged_entries)?;
    }
    let cold_rows = cold.map(ColdGroup::begin_check).transpose()?.unwrap_or_default();
    let stored = engine.get(space, keys::CHECKSUM)?.map(Checksum::decode);
    let stored = stored.transpose().map_err(|_| corrupt("checksum"))?;
    let key_count = stored.map_or(0, |it| it.keys);
    progress.add_total(key_count.saturating_sub(cold_rows.live().checksum.keys));
    // A new replica must not read the rows of the others in its shard.
    let file = if key_count > 0 { engine.file_of(space) } else { None };
    let _cached = file.and_then(|path| progress.read_ahead.load(path));
    let mut found = read_database(engine, space, &cold_rows, progress)?;
    if found.checksum() != stored.unwrap_or_default() {
        if has_checksum {
            let difference = describe_difference(stored, found.checksum());
            return Err(damaged(match cold.and_then(ColdGroup::missing_manifest) {
                Some(cause) => format!("{difference}, and {cause}"),
                None => difference,
            }));
        }
        if has_cold_files {
            delete_incomplete_rows(engine, group)?;
            found = read_database(engine, space, &cold_rows, progress)?;
            let (before, after) = (key_count, found.checksum().keys);
            tracing::error!(
                partition = group,
                before,
                after,
                "accepted a changed number of records"
            );
        }
        let row = (keys::CHECKSUM.to_vec(), Some(found.checksum().encode_to_vec()));
        engine.write(space, vec![row])?;
    }
    let surplus = if cold_rows.run_count() > 0 {
        found.noted_surplus.clone()
    } else if found.chunks > found.used_chunks {
        find_surplus(engine, space)?
    } else {
        Surplus::new()
    };
    let mut rows = StoredRows::found(group, found.sum, surplus, found.noted_surplus);
    if rows.has_outdated_notes(engine) {
        // The notes must be right before the first chunk moves.
        rows.write(engine, found.applied)?;
    }
    cold.map_or(Ok(()), ColdGroup::end_check)?;
    if let Some(disk_space) = engine.disk_space() {
        // A move begins when the rows have become smaller. This must include a purge just before the start.
        let (keys, bytes) = (found.sum.checksum.keys, found.sum.bytes + found.hidden_bytes);
        disk_space.set_rows(group, RowTotals { keys, bytes });
        disk_space.add_staying_rows(group, found.staying);
    }
    rows.report_totals(engine);
    Ok(rows)
}

fn read_database(
    engine: &dyn KeyValueEngine,
    space: KeySpace,
    cold_rows: &ColdRows,
    progress: &CheckProgress,
) -> io::Result<Found> {
    let mut found = Found { sum: cold_rows.live(), ..Found::default() };
    let cold = engine.cold(space);
    engine.scan_hot(space, &mut |key, value| {
        if let Some(hidden) = cold_rows.get(key)? {
            found.sum.remove(key, &hidden);
            found.hidden_bytes += (key.len() + hidden.len()) as u64;
        }
        if key == keys::CHECKSUM || cold_rows.is_tombstone(key, value) {
            return Ok(ControlFlow::Continue(()));
        }
        match key {
            keys::APPLIED => found.applied = Some(value.to_vec()),
            _ => found.sum.add(key, value),
        }
        if !cold.is_some_and(|it| it.will_move(key)) {
            found.staying.keys += 1;
            found.staying.bytes += (key.len() + value.len()) as u64;
        }
        progress.add_checked_key();
        match key.first() {
            Some(&keys::ROW) => found.used_chunks += u64::from(chunk_count(value).unwrap_or(0)),
            Some(&keys::ROW_CHUNK) => found.chunks += 1,
            _ => found.noted_surplus.extend(decode_note(key, value)),
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

/// Finds the surplus chunks that the previous process has left.
fn find_surplus(engine: &dyn KeyValueEngine, space: KeySpace) -> io::Result<Surplus> {
    let mut surplus = Surplus::new();
    engine.scan(space, &[keys::ROW_CHUNK], keys::STATE_END, &mut |chunk, _| {
        let (key, n) = keys::split_row_chunk(chunk).ok_or_else(|| corrupt("chunk"))?;
        let used = engine.get(space, &keys::row(key))?.map_or(Ok(0), |it| chunk_count(&it))?;
        if n >= used {
            surplus.insert(key.to_vec(), used..n + 1);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok(surplus)
}

/// Deletes the rows that have lost a chunk, and the chunks that no row uses. Each read of such a row would end the process.
fn delete_incomplete_rows(engine: &dyn KeyValueEngine, group: u32) -> io::Result<()> {
    let space = KeySpace::State(group);
    let delete_where =
        |from: &[u8], to: &[u8], is_useless: &dyn Fn(&[u8], &[u8]) -> io::Result<bool>| {
            let mut useless = Vec::new();
            engine.scan(space, from, to, &mut |key, value| {
                if is_useless(key, value)? {
                    useless.push((key.to_vec(), None));
                }
                Ok(ControlFlow::Continue(()))
            })?;
            useless.chunks(DELETED_KEYS).try_for_each(|batch| engine.write(space, batch.to_vec()))
        };
    delete_where(keys::SURPLUS, &[keys::ROW], &|_, _| Ok(true))?;
    delete_where(&[keys::ROW], &[keys::ROW_CHUNK], &|key, value| {
        let is_incomplete = is_chunked(value)
            && unpack(engine, space, &key[1..], value).is_err_and(|it| is_damaged(&it));
        if is_incomplete {
            tracing::error!(partition = group, key = %key.escape_ascii(), "dropped an incomplete record");
        }
        // Without its manifest, a tombstone looks like an empty row.
        Ok(is_incomplete || value.is_empty())
    })?;
    delete_where(&[keys::ROW_CHUNK], keys::STATE_END, &|chunk, _| {
        let Some((key, n)) = keys::split_row_chunk(chunk) else { return Ok(true) };
        Ok(n >= engine.get(space, &keys::row(key))?.map_or(Ok(0), |it| chunk_count(&it))?)
    })
}

fn describe_difference(stored: Option<Checksum>, found: Checksum) -> String {
    match stored {
        None => "the checksum of its records is missing".to_owned(),
        Some(Checksum { keys, .. }) if keys == found.keys => {
            format!("some of its {keys} records have wrong values")
        }
        Some(Checksum { keys, .. }) => format!("it has {} records instead of {keys}", found.keys),
    }
}
