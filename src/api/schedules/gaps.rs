//! Finds the schedules that have skipped, missed or delayed runs, for the banners of the dashboard.

use std::sync::Arc;
use std::time::Duration;

use durahub_engine::read::GetSchedules;
use durahub_runtime::partition::state_machine::Partition;
use futures::future::try_join_all;
use tokio::time::Instant;
use tonic::Status;

use crate::model::{HubView, ScheduleGap};
use crate::read_partition;

/// The node reads at most this many pages of this many schedules in each partition.
const PAGES: usize = 40;
const PAGE_SIZE: u32 = 250;

/// The node reuses the result this many times as long as the reads have taken, but at most for [`LIFETIME_MAX`].
const LIFETIME_FACTOR: u32 = 30;
const LIFETIME_MAX: Duration = Duration::from_secs(30);

impl HubView {
    /// Returns the names of the schedules with their gaps. Those that have not run since come first.
    pub(crate) async fn schedule_gaps(&self) -> Result<Arc<Vec<(String, ScheduleGap)>>, Status> {
        let read = async {
            let began = Instant::now();
            let reads = self.api.0.partitions.all().iter().map(|it| self.gaps_in(it));
            let mut gaps: Vec<_> = try_join_all(reads).await?.into_iter().flatten().collect();
            gaps.sort_by_cached_key(|(name, gap)| (!gap.is_open, name.clone()));
            Ok((gaps, (began.elapsed() * LIFETIME_FACTOR).min(LIFETIME_MAX)))
        };
        self.shared().schedule_gaps.get(self.id, read).await
    }

    async fn gaps_in(&self, partition: &Partition) -> Result<Vec<(String, ScheduleGap)>, Status> {
        let (mut gaps, mut after) = (Vec::new(), String::new());
        for _ in 0..PAGES {
            let query = GetSchedules { hub: self.id, name: after, limit: Some(PAGE_SIZE) };
            let schedules = read_partition(partition, query).await?.schedules;
            let is_last_page = schedules.len() < PAGE_SIZE as usize;
            after = schedules.last().map(|it| it.name.clone()).unwrap_or_default();
            for mut schedule in schedules {
                schedule.choose_gap(self.api.now());
                if let Some(gap) = schedule.gap {
                    gaps.push((schedule.name, ScheduleGap::from(gap)));
                }
            }
            if is_last_page {
                break;
            }
        }
        Ok(gaps)
    }
}
