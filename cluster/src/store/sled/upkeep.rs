//! Chooses the next compaction, move or merge, runs it, and records its result.

use std::io;
use std::time::Instant;

use super::SledEngine;
use super::cold_space::Merged;
use super::compaction::CopyOptions;
use super::directories::Directories;
use super::usage::{Step, Usage};
use crate::metrics;
use crate::store::backoff::Backoff;
use crate::store::closed;
use crate::store::reserve::Disk;
use crate::store::space::{DiskSpace as _, Urgency};

/// While merges are behind, they get this multiple of the time of each move.
const MERGE_SHARE: u32 = 3;

impl SledEngine {
    /// Returns the step that frees the most space, among those that fit on the disk, and its shard.
    pub(super) fn best_step(&self, urgency: Urgency, disk: Disk) -> Option<(usize, Step)> {
        let available = self.available_bytes(disk);
        let ready = self.usages().into_iter().filter(|(shard, _)| !self.space.is_waiting(*shard));
        let steps = ready.filter_map(|(shard, usage)| {
            Some((shard, usage.next_step(urgency, available)?, usage.gain()))
        });
        steps.max_by_key(|(_, _, gain)| *gain).map(|(shard, step, _)| (shard, step))
    }

    /// See [`DiskSpace::compact`](crate::store::space::DiskSpace::compact).
    pub(super) fn merge_and_compact(&self, urgency: Urgency, disk: Disk) -> io::Result<bool> {
        let merged = self.merge_cold_files(urgency);
        if merged == Merged::TooLittle {
            return Ok(true);
        }
        let Some((shard, step)) = self.best_step(urgency, disk) else {
            return Ok(merged == Merged::Step);
        };
        let started = Instant::now();
        self.run_step(&mut self.directories.lock(), shard, step, self.should_pause(urgency))?;
        self.let_merges_catch_up(urgency, started.elapsed() * MERGE_SHARE);
        Ok(true)
    }

    /// If the step fails, it is tried again after a backoff.
    pub(super) fn run_step(
        &self,
        directories: &mut Directories,
        shard: usize,
        step: Step,
        is_slow: bool,
    ) -> io::Result<()> {
        if step == Step::Copy {
            let Err(error) = self.compact_own(directories, shard, 0, is_slow)? else {
                return Ok(());
            };
            if error.kind() == io::ErrorKind::FileTooLarge {
                tracing::info!(shard, reason = %error, "stopped the compaction of the database");
            } else {
                self.note_failure(shard, &error);
            }
        }
        self.free_deleted_cold_rows(directories, shard, is_slow);
        Ok(())
    }

    /// See [`DiskSpace::compact_all`](crate::store::space::DiskSpace::compact_all).
    pub(super) fn compact_all_shards(&self) -> io::Result<io::Result<()>> {
        let mut usages = self.usages();
        // Each compaction makes room for the next one.
        usages.sort_by_key(|(_, usage)| usage.needed_bytes());
        let (mut directories, mut result) = (self.directories.lock(), Ok(()));
        for (shard, _) in usages {
            // Even a larger copy is useful, because the old file can contain purged payloads.
            if let Err(error) =
                self.compact_own(&mut directories, shard, self.spare_bytes(), true)?
            {
                self.note_failure(shard, &error);
                self.free_deleted_cold_rows(&directories, shard, true);
                let remedy = match error.kind() {
                    io::ErrorKind::FileTooLarge => {
                        ": purge more instances, or make the disk larger"
                    }
                    _ => "",
                };
                let text = format!("it could not copy a part of its database: {error}{remedy}");
                result = Err(io::Error::other(text));
            }
        }
        Ok(result)
    }

    /// Compacts a shard with its own database. The copy may be larger than the original by `growth_bytes`.
    fn compact_own(
        &self,
        directories: &mut Directories,
        shard: usize,
        growth_bytes: u64,
        is_slow: bool,
    ) -> io::Result<io::Result<()>> {
        let Some(before) = self.usage(shard) else { return Ok(Ok(())) };
        let was_damaged = self.has_cold_damage(shard);
        let max_bytes = before.needed_bytes().max(before.file_bytes).saturating_add(growth_bytes);
        let (started, moves_rows) = (Instant::now(), before.move_bytes.is_some());
        let options = CopyOptions { max_bytes, is_slow, moves_rows, dropped: None };
        let compacted = self.with_reserve(|| self.compact_shard(directories, shard, options))?;
        let Some(after) = self.usage(shard) else { return Ok(compacted) };
        // The copy may contain the space of rows that were deleted meanwhile.
        let rows = if after.rows.bytes > before.rows.bytes { after.rows } else { before.rows };
        let mut history = Usage { rows, move_bytes: before.move_bytes, ..after }.new_history();
        history.was_damaged = was_damaged;
        match &compacted {
            // A busy node moves rows every few seconds.
            Ok(()) if moves_rows => tracing::debug!(
                shard,
                before_bytes = before.file_bytes,
                after_bytes = after.file_bytes,
                took = ?started.elapsed(),
                "moved rows to cold files"
            ),
            Ok(()) => tracing::info!(
                shard,
                before_bytes = before.file_bytes,
                after_bytes = after.file_bytes,
                row_bytes = after.rows.bytes,
                took = ?started.elapsed(),
                "compacted the database"
            ),
            // Another copy would free nothing either, but the deletions have not moved.
            Err(error) if error.kind() == io::ErrorKind::FileTooLarge => {
                history.cold_peak_bytes = after.history.cold_peak_bytes;
            }
            Err(_) => return Ok(compacted),
        }
        self.space.rows.lock().1[shard] = history;
        self.space.backoffs.lock()[shard] = Backoff::default();
        Ok(compacted)
    }

    fn free_deleted_cold_rows(&self, directories: &Directories, shard: usize, is_slow: bool) {
        let Some(before) = self.usage(shard) else { return };
        let was_damaged = self.has_cold_damage(shard);
        match self.with_reserve(|| self.move_deletions(directories, shard, is_slow)) {
            Ok(dead_bytes) => {
                let Some(after) = self.usage(shard) else { return };
                let history = &mut self.space.rows.lock().1[shard];
                history.peak_bytes = history.peak_bytes.saturating_sub(dead_bytes);
                history.cold_peak_bytes = before.rows.bytes.max(after.rows.bytes);
                history.was_damaged = was_damaged;
                tracing::debug!(shard, dead_bytes, "moved deletions to cold files");
            }
            Err(error) => self.note_failure(shard, &error),
        }
    }

    /// Runs work that takes its space from the reserve. That space is free again afterwards, but on a full disk the reserve does
    /// not grow.
    pub(super) fn with_reserve<T>(&self, work: impl FnOnce() -> T) -> T {
        let reserved = self.reserve.bytes();
        let result = work();
        self.reserve.count_as_borrowed(reserved, self.reserve.bytes());
        result
    }

    fn note_failure(&self, shard: usize, error: &io::Error) {
        if error.kind() != closed().kind() {
            tracing::warn!(shard, reason = %error, "stopped the compaction of the database");
            metrics::FAILED_MOVES.increment(1);
        }
        self.space.backoffs.lock()[shard].note_failure(error);
    }
}
