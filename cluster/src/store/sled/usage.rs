//! Decides when a shard is compacted. Pure: no I/O.

use crate::store::space::{RowTotals, Urgency};

/// A new database is never smaller than this, in bytes.
pub(super) const EMPTY_BYTES: u64 = 1 << 20;
/// A busy node ignores this number of unused bytes per shard.
const IGNORED_BYTES: u64 = 16 << 20;

/// Estimate for the size of a new database with these rows. Most have 70 to 100 % of it. A mix of small and large rows can
/// need a quarter more, which a compaction prevents.
pub(super) fn copy_bytes(rows: RowTotals) -> u64 {
    EMPTY_BYTES + 2 * rows.bytes + 96 * rows.keys
}

/// The files and the rows of one shard with its own database.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    pub(super) file_bytes: u64,
    /// Includes the cold rows.
    pub(super) rows: RowTotals,
    pub(super) history: SizeHistory,
    /// The growth after which a busy node moves rows to cold files. `None` if all rows stay: in the shard of the metadata, in a small
    /// shard, and while a rollback is possible.
    pub(super) move_bytes: Option<u64>,
    /// Whether damage has kept the last step from moving anything, and is gone now.
    pub(super) has_healed: bool,
}

/// The sizes that a shard has had since the start of the node or since its last compaction.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SizeHistory {
    /// Largest size of the rows.
    pub(super) peak_bytes: u64,
    /// The same since the deletions have last reached the cold files.
    pub(super) cold_peak_bytes: u64,
    /// Bytes that looked unused after the last compaction. Another compaction would not free them.
    pub(super) remaining_bytes: u64,
    /// Size of the database after the last move, or the estimate of the start for this size.
    pub(super) compacted_bytes: u64,
    /// Whether a cold file was damaged during the last step.
    pub(super) was_damaged: bool,
}

impl SizeHistory {
    pub(super) fn note_size(&mut self, row_bytes: u64) {
        self.peak_bytes = self.peak_bytes.max(row_bytes);
        self.cold_peak_bytes = self.cold_peak_bytes.max(row_bytes);
    }
}

/// A way to free the space of a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// See [`compaction`](super::compaction).
    Copy,
    /// See [`deletions`](super::deletions).
    Deletions,
}

impl Usage {
    /// Returns the step that is worthwhile now, if a copy may use this much disk space.
    pub(super) fn next_step(&self, urgency: Urgency, available: u64) -> Option<Step> {
        let fits = self.needed_bytes() <= available;
        if self.has_healed {
            return Some(if fits { Step::Copy } else { Step::Deletions });
        }
        let can_copy = fits && self.is_worthwhile(urgency);
        let Some(move_bytes) = self.move_bytes else { return can_copy.then_some(Step::Copy) };
        let deleted = self.history.cold_peak_bytes.saturating_sub(self.rows.bytes);
        let tolerated = match urgency {
            Urgency::Busy => move_bytes,
            _ => move_bytes.min(EMPTY_BYTES / 2),
        };
        let is_copy_cheap = self.history.compacted_bytes <= move_bytes;
        match deleted > tolerated && !(can_copy && is_copy_cheap) {
            true => Some(Step::Deletions),
            false => can_copy.then_some(Step::Copy),
        }
    }

    /// Disk space that a compaction needs. It ends if the copy becomes larger than the original.
    pub(super) fn needed_bytes(&self) -> u64 {
        copy_bytes(self.rows).min(self.file_bytes + EMPTY_BYTES)
    }

    /// Lower estimate for the bytes that a compaction frees.
    pub(super) fn gain(&self) -> u64 {
        self.unused_bytes().max(self.history.peak_bytes.saturating_sub(self.rows.bytes))
    }

    /// Whether the gain justifies the work of a copy.
    fn is_worthwhile(&self, urgency: Urgency) -> bool {
        // The work grows with the rows that a compaction copies.
        let copied = self.move_bytes.map_or(self.rows.bytes, |_| self.history.compacted_bytes);
        let is_move_due = self.move_bytes.is_some_and(|bytes| self.gain() > bytes + copied);
        is_move_due
            || match urgency {
                // Deleted rows do not count, because sled puts new rows into their place.
                Urgency::Busy => self.unused_bytes() > copy_bytes(self.rows) + IGNORED_BYTES,
                Urgency::Idle => self.gain() > EMPTY_BYTES + copied / 4,
                Urgency::Short => self.gain() > EMPTY_BYTES / 2 + copied / 16,
                // On a large disk, the free space is gone long before a sixteenth of the rows is deleted.
                Urgency::Full => self.gain() > EMPTY_BYTES / 2,
            }
    }

    /// Whether the shard has grown by a further quarter since its move became due.
    pub(super) fn is_move_late(&self) -> bool {
        let due_bytes = self.move_bytes.map(|bytes| bytes + self.history.compacted_bytes);
        due_bytes.is_some_and(|bytes| self.gain() > bytes + bytes / 4)
    }

    /// The history of a shard that was just compacted.
    pub(super) fn new_history(&self) -> SizeHistory {
        let remaining_bytes = self.file_bytes.saturating_sub(copy_bytes(self.rows));
        SizeHistory {
            peak_bytes: self.rows.bytes,
            cold_peak_bytes: self.rows.bytes,
            remaining_bytes,
            // If no row was allowed to move, the size says nothing about those that must stay.
            compacted_bytes: self.move_bytes.map_or(0, |_| self.file_bytes),
            was_damaged: false,
        }
    }

    fn unused_bytes(&self) -> u64 {
        let kept = match self.move_bytes {
            // The rows that stay are mostly timers, whose number changes slowly.
            Some(_) => self.history.compacted_bytes,
            None => copy_bytes(self.rows) + self.history.remaining_bytes,
        };
        self.file_bytes.saturating_sub(kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the urgencies at which a shard is compacted. All sizes are in MiB.
    fn compacted_at(file: u64, rows: u64, peak: u64) -> Vec<Urgency> {
        let history = SizeHistory { peak_bytes: peak << 20, ..SizeHistory::default() };
        let rows = RowTotals { keys: 0, bytes: rows << 20 };
        let usage = Usage { file_bytes: file << 20, rows, history, ..Usage::default() };
        let all = [Urgency::Busy, Urgency::Idle, Urgency::Short, Urgency::Full];
        let after = Usage { history: usage.new_history(), ..usage };
        assert!(!all.iter().any(|it| after.is_worthwhile(*it)), "a compaction must not repeat");
        all.into_iter().filter(|urgency| usage.is_worthwhile(*urgency)).collect()
    }

    /// All sizes are in MiB.
    fn with_cold_rows(file: u64, compacted: u64, deleted: u64) -> Usage {
        let rows = RowTotals { keys: 0, bytes: 9000 << 20 };
        let peak_bytes = rows.bytes + (deleted << 20);
        let mut history = SizeHistory { compacted_bytes: compacted << 20, ..Default::default() };
        history.note_size(peak_bytes);
        Usage {
            file_bytes: file << 20,
            rows,
            history,
            move_bytes: Some(32 << 20),
            has_healed: false,
        }
    }

    #[test]
    fn a_busy_node_moves_rows_when_their_size_justifies_the_copy_of_the_hot_ones() {
        let moves = |file, compacted, deleted| {
            with_cold_rows(file, compacted, deleted).is_worthwhile(Urgency::Busy)
        };
        assert_eq!([moves(34, 1, 0), moves(35, 1, 0)], [false, true]);
        assert_eq!([moves(232, 100, 0), moves(233, 100, 0)], [false, true]);
        assert!(moves(2, 1, 34), "small tombstones can stand for large rows");
    }

    #[test]
    fn deletions_move_alone_if_the_copy_is_large_or_does_not_fit() {
        use Step::{Copy, Deletions};
        let step = |file, compacted, deleted, available: u64| {
            with_cold_rows(file, compacted, deleted).next_step(Urgency::Busy, available << 20)
        };
        assert_eq!([step(9, 1, 40, 99), step(9, 1, 40, 5)], [Some(Copy), Some(Deletions)]);
        assert_eq!([step(500, 500, 32, 999), step(500, 500, 33, 999)], [None, Some(Deletions)]);
    }

    #[test]
    fn a_move_is_late_after_a_further_quarter() {
        assert_eq!([58, 59].map(|file| with_cold_rows(file, 8, 0).is_move_late()), [false, true]);
    }

    #[test]
    fn a_smaller_gain_is_enough_if_the_node_is_idle_or_short_of_space() {
        use Urgency::{Busy, Full, Idle, Short};
        assert_eq!(compacted_at(180, 100, 100), []);
        assert_eq!(compacted_at(180, 99, 100), [Full], "a hundredth is deleted");
        assert_eq!(compacted_at(180, 90, 100), [Short, Full], "a tenth is deleted");
        assert_eq!(compacted_at(180, 50, 100), [Idle, Short, Full], "a half is deleted");
        assert_eq!(compacted_at(180, 50, 50), [Idle, Short, Full], "the node has restarted since");
        assert_eq!(compacted_at(180, 20, 100), [Busy, Idle, Short, Full]);
        assert_eq!(compacted_at(1, 0, 0), []);
    }
}
