//! Combines runs, so that a read needs few files, and dead entries return their space.
//!
//! A merge proceeds in key order, in *steps* of about one file. Each step is stored, and deletes the files that it has passed.
//! So a merge of any size needs little disk space, survives a restart, and lets moves and smaller merges run in between.
//!
//! ```text
//! input    . . . . [h..p] [q..z]      both inputs are read from "k" on
//! input    . . [e..m] [n..z]
//! result   [a..d] [e..j]
//! ```

use std::io;
use std::sync::atomic::Ordering;

use super::MakeRoom;
use super::group::{ColdGroup, RunWriter, is_worth_keeping};
use super::moves::unix_seconds;
use super::runs::{ColdRows, Merge, MergedEntries, Run};
use crate::metrics;
use crate::store::backoff::Backoff;
use crate::store::space::Urgency;
use crate::store::state::checksum::RowSum;
use crate::store::{closed, damaged, keys};

/// A merge of the newest runs has at least this number of inputs.
const MIN_INPUTS: usize = 4;
/// A step ends after it has read this number of files' worth of entries, even if nearly all of them were dead.
const READ_FILES: u64 = 4;
/// Dead rows leave the disk after this time, however few they are. They may contain payloads that a user has purged.
const DEAD_SECONDS: u64 = 7 * 24 * 3600;

impl ColdGroup {
    /// Does one step of the merge that is most urgent. Returns false if there is none, or if the step has failed.
    pub(crate) fn merge_step(&self, urgency: Urgency, make_room: MakeRoom<'_>) -> bool {
        if !self.needs_merge(urgency) {
            return false;
        }
        let change = self.change();
        let mut rows = ColdRows::clone(&self.rows());
        if let Some(inputs) = self.inputs_of_new_merge(&rows, urgency) {
            if inputs == rows.runs.len() {
                self.must_merge_all.store(false, Ordering::Release);
            }
            rows.begin_merge(inputs);
        }
        let Some(result) = rows.newest_merge() else { return false };
        let stepped = self.step(&mut rows, result, make_room).and_then(|()| change.commit(rows));
        match &stepped {
            Ok(()) => *self.failed_merges.lock() = Backoff::default(),
            Err(reason) if reason.kind() == closed().kind() => {}
            Err(reason) => {
                tracing::warn!(partition = self.number, %reason, "stopped a merge of cold files");
                metrics::FAILED_MERGES.increment(1);
                self.failed_merges.lock().note_failure(reason);
            }
        }
        stepped.is_ok()
    }

    /// Whether [`ColdGroup::merge_step`] has work.
    pub(crate) fn needs_merge(&self, urgency: Urgency) -> bool {
        let rows = self.rows();
        let is_due =
            rows.newest_merge().is_some() || self.inputs_of_new_merge(&rows, urgency).is_some();
        is_due && !self.failed_merges.lock().is_waiting() && self.may_change()
    }

    /// Whether the dead entries have twice the size at which their merge begins.
    pub(crate) fn are_merges_late(&self) -> bool {
        let rows = self.rows();
        rows.dead_bytes() > 2 * self.tolerated_bytes(&rows, Urgency::Busy)
            && self.needs_merge(Urgency::Busy)
    }

    /// Whether further steps would free space on a full disk.
    pub(crate) fn can_free_space(&self) -> bool {
        let rows = self.rows();
        rows.dead_bytes() > self.tolerated_bytes(&rows, Urgency::Full)
            && self.needs_merge(Urgency::Full)
    }

    /// Makes the next steps drop all dead entries. See [`ColdGroup::is_merging_all`].
    pub(crate) fn request_merge_of_all(&self) {
        *self.failed_merges.lock() = Backoff::default();
        self.must_merge_all.store(self.rows().dead_bytes() > 0, Ordering::Release);
    }

    pub(crate) fn is_merging_all(&self) -> bool {
        self.must_merge_all.load(Ordering::Acquire)
            || self.rows().runs.last().is_some_and(|run| run.merge.is_some())
    }

    /// Fails if the last step has failed, or if damage prevents moves and merges.
    pub(crate) fn merge_result(&self) -> io::Result<()> {
        let failure = self.failed_merges.lock().reason().map(str::to_owned);
        let Some(reason) = self.damage().or(failure) else { return Ok(()) };
        let partition = self.number;
        Err(io::Error::other(format!(
            "partition {partition} cannot merge its cold files: {reason}"
        )))
    }

    /// The largest growth of the files during a merge. Each input keeps a file until the merge has passed all of it.
    pub(crate) fn merge_bytes(&self) -> u64 {
        let (rows, full_bytes) = (self.rows(), self.shared.options.file_bytes());
        let passed: u64 = rows.runs.iter().map(|run| run.entry_bytes().min(full_bytes)).sum();
        // These sizes ignore the compression. The result of a merge compresses about as well as its inputs.
        let whole_result = rows.live.bytes.min(rows.file_bytes() + rows.file_bytes() / 4);
        (passed + full_bytes).min(whole_result)
    }

    /// Dead bytes that do not justify a merge of all runs.
    fn tolerated_bytes(&self, rows: &ColdRows, urgency: Urgency) -> u64 {
        let share = match urgency {
            Urgency::Busy => rows.live.bytes / 5,
            Urgency::Idle => rows.live.bytes / 8,
            Urgency::Short => rows.live.bytes / 16,
            Urgency::Full => 0,
        };
        share + self.shared.options.file_bytes() / 32
    }

    /// Returns how many of the newest runs a new merge should take.
    fn inputs_of_new_merge(&self, rows: &ColdRows, urgency: Urgency) -> Option<usize> {
        let free = rows.runs_without_merge();
        let is_old = |first_death| unix_seconds().saturating_sub(first_death) > DEAD_SECONDS;
        let takes_all = rows.dead_bytes() > self.tolerated_bytes(rows, urgency)
            || rows.first_death.is_some_and(is_old)
            || self.must_merge_all.load(Ordering::Acquire);
        if takes_all && !free.is_empty() && free.len() == rows.runs.len() {
            return Some(free.len());
        }
        similar_runs(&free.iter().map(Run::entry_bytes).collect::<Vec<_>>())
    }

    /// Continues the merge whose result is the run with this index.
    fn step(&self, rows: &mut ColdRows, result: usize, make_room: MakeRoom<'_>) -> io::Result<()> {
        let Merge { inputs, expected } = rows.runs[result].merge.unwrap_or_default();
        let inputs = result - inputs as usize..result;
        let mut writer = RunWriter::new(self, make_room);
        let keeps_tombstones = result + 1 < rows.runs.len();
        let rest = self.copy_entries(&rows.runs[inputs.clone()], keeps_tombstones, &mut writer)?;
        rows.runs[result].files.extend(writer.finish()?);
        if let Some(from) = rest {
            for input in &mut rows.runs[inputs] {
                input.files.retain(|file| file.record.last_key >= from);
                input.from.clone_from(&from);
            }
            return Ok(());
        }
        let sum: RowSum = rows.runs[result].files.iter().map(|file| file.record.sum).sum();
        if expected.is_some_and(|expected| expected != sum) {
            let reason = "its cold rows do not match their checksum";
            self.report_damage(reason);
            return Err(damaged(reason));
        }
        rows.runs[result].merge = None;
        if rows.runs[result].files.is_empty() {
            rows.runs.remove(result);
        }
        rows.runs.drain(inputs);
        Ok(())
    }

    /// Copies the entries of one step. Returns the key at which the next step begins, or `None` after the last one.
    fn copy_entries(
        &self,
        inputs: &[Run],
        keeps_tombstones: bool,
        writer: &mut RunWriter<'_>,
    ) -> io::Result<Option<Vec<u8>>> {
        let full_bytes = self.shared.options.file_bytes();
        let mut entries = MergedEntries::new(inputs, &[], keys::STATE_END)?;
        while let Some(entry) = entries.next()? {
            if let Some(file) = entries.lone_file()
                && is_worth_keeping(&file.record, full_bytes)
                && (keeps_tombstones || file.record.tombstones == 0)
            {
                writer.add_file(file)?;
                let passed_bytes = entries.passed_bytes;
                let from = keys::next(&file.record.last_key);
                entries = MergedEntries::new(inputs, &from, keys::STATE_END)?;
                entries.passed_bytes = passed_bytes;
            } else if writer.added_bytes >= full_bytes
                || entries.passed_bytes >= READ_FILES * full_bytes
            {
                return Ok(Some(entry.key.to_vec()));
            } else if keeps_tombstones || !entry.value.is_empty() {
                writer.add(&entry.key, &entry.value)?;
            }
        }
        Ok(None)
    }
}

impl ColdRows {
    /// The index of the run that receives the result of the newest merge.
    fn newest_merge(&self) -> Option<usize> {
        self.runs.iter().position(|run| run.merge.is_some())
    }

    /// The runs above all merges.
    fn runs_without_merge(&self) -> &[Run] {
        let Some(result) = self.newest_merge() else { return &self.runs };
        &self.runs[..result - self.runs[result].merge.unwrap_or_default().inputs as usize]
    }

    fn begin_merge(&mut self, inputs: usize) {
        let takes_all = inputs == self.runs.len();
        if takes_all {
            self.first_death = None;
        }
        let merge = Merge { inputs: inputs as u32, expected: takes_all.then_some(self.live) };
        self.runs.insert(inputs, Run { merge: Some(merge), ..Run::default() });
    }
}

/// Returns the number of the newest runs that should become one. A run takes part once the newer ones together have about its
/// size. So each merge doubles the run of a row, and the number of runs grows with the logarithm of their size.
fn similar_runs(sizes: &[u64]) -> Option<usize> {
    let is_reached = |index: &usize| sizes[*index] / 5 * 4 <= sizes[..*index].iter().sum();
    (MIN_INPUTS - 1..sizes.len()).rfind(is_reached).map(|index| index + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thousand_moves_leave_few_runs_and_copy_each_row_few_times() {
        let (mut runs, mut copied, mut most_runs) = (Vec::new(), 0, 0);
        for number in 0..1000 {
            runs.insert(0, 500 + crate::hash::mix(number) % 1000);
            most_runs = most_runs.max(runs.len());
            while let Some(inputs) = similar_runs(&runs) {
                let merged = runs.drain(..inputs).sum();
                runs.insert(0, merged);
                copied += merged;
            }
        }
        assert!(most_runs <= 12, "{most_runs} runs");
        assert!(copied <= 6 * runs.iter().sum::<u64>(), "{copied} of {runs:?}");
    }
}
