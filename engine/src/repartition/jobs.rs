//! Converts the progress of jobs.
//!
//! Each old partition has its own cursor, and a new partition has instances from before and after these cursors. So a
//! job that has not ended remembers the old cursors ([`JobRecord::has_visited`]). The new partitions begin at the
//! earliest of them.

use prost::Message as _;

use super::{METADATA, Repartition, Row};
use crate::state::tables::{JOB_PROGRESS, JOBS};
use crate::state::{EarlierProgress, JobProgress, JobRecord, SKIPPED_KEPT};

/// What all old partitions have stored about one job.
#[derive(Default)]
pub(super) struct MergedJob {
    /// The record and the cursors of a job that has not ended.
    open: Option<(JobRecord, EarlierProgress)>,
    /// The numbers and the skipped instances of all old partitions.
    total: JobProgress,
}

impl Repartition {
    pub(super) fn add_job(&mut self, row: Row) -> Option<()> {
        let (key, record) = (JOBS.parse(&row.key)?, JobRecord::decode(&row.value[..]).ok()?);
        if !self.hubs.contains(&key.0) {
            return Some(());
        }
        let mut job = MergedJob::default();
        if record.state().has_ended() {
            self.converted.push(row);
        } else {
            let partitions = vec![JobProgress::default(); self.layout.old_partitions as usize];
            job.open = Some((record, EarlierProgress { partitions }));
        }
        self.jobs.insert(key, job);
        Some(())
    }

    pub(super) fn add_job_progress(&mut self, row: Row) -> Option<()> {
        let JobProgress { cursor, finished, changed, skipped, first_skipped } =
            JobProgress::decode(&row.value[..]).ok()?;
        // A partition keeps the progress of a replaced job for a while.
        let Some(job) = self.jobs.get_mut(&JOB_PROGRESS.parse(&row.key)?) else { return Some(()) };
        job.total.changed += changed;
        job.total.skipped += skipped;
        job.total.first_skipped.extend(first_skipped);
        job.total.first_skipped.truncate(SKIPPED_KEPT);
        if let Some((_, earlier)) = &mut job.open {
            let progress = earlier.partitions.get_mut(row.group.checked_sub(1)? as usize)?;
            (progress.cursor, progress.finished) = (cursor, finished);
        }
        Some(())
    }

    pub(super) fn finish_jobs(&mut self) {
        for (key, MergedJob { open, total }) in std::mem::take(&mut self.jobs) {
            let Some((mut record, earlier)) = open else {
                self.put(1, &JOB_PROGRESS, key, &total);
                continue;
            };
            let unfinished = earlier.partitions.iter().filter(|it| !it.finished);
            let earliest = unfinished.map(|it| it.cursor.clone()).min();
            let (finished, cursor) = (earliest.is_none(), earliest.flatten());
            self.put(
                1,
                &JOB_PROGRESS,
                key,
                &JobProgress { finished, cursor: cursor.clone(), ..total },
            );
            let progress = JobProgress { finished, cursor, ..Default::default() };
            for partition in self.new_partitions().skip(1) {
                self.put(partition, &JOB_PROGRESS, key, &progress);
            }
            record.earlier.push(earlier);
            self.put(METADATA, &JOBS, key, &record);
        }
    }
}
