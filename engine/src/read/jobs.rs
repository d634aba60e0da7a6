//! Reads jobs from the metadata group, and their progress from a partition.

use std::collections::BTreeMap;

use crate::state::tables::{JOB_PROGRESS, JOBS, RUNNING_JOBS};
use crate::state::{JobProgress, JobRecord};
use crate::view::View;

/// Returns the task hub and the number of each running job.
pub fn running_jobs(view: &dyn View) -> Vec<(u32, u32)> {
    RUNNING_JOBS.with(()).keys(view)
}

/// Requests the job rows of a task hub.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub struct GetJobs {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Number of one job. Unset means all jobs, without their lists of skipped orchestrations.
    #[prost(uint32, optional, tag = "2")]
    pub number: Option<u32>,
}

/// Response to [`GetJobs`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct JobsAnswer {
    /// The jobs, oldest first. Only the metadata group has them.
    #[prost(message, repeated, tag = "1")]
    pub jobs: Vec<JobRecord>,
    /// Progress by job number. Only partitions have it.
    #[prost(btree_map = "uint32, message", tag = "2")]
    pub progress: BTreeMap<u32, JobProgress>,
}

impl GetJobs {
    pub(super) fn answer(&self, view: &dyn View) -> JobsAnswer {
        let first = (self.hub, self.number.unwrap_or(0));
        let last = (self.hub, self.number.unwrap_or(u32::MAX));
        let jobs = JOBS.with(self.hub).from(first).through(last).values(view);
        let rows = JOB_PROGRESS.with(self.hub).from(first).through(last).rows(view);
        let progress = rows.into_iter().map(|((_, number), mut progress)| {
            if self.number.is_none() {
                progress.first_skipped.clear();
            }
            (number, progress)
        });
        JobsAnswer { jobs, progress: progress.collect() }
    }
}
