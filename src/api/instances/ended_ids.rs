//! `ListInstanceIds`: the ids of the ended orchestrations, in the order of their ends (contract section 2.10).
//!
//! A history export stores the key of its last page, and continues there a minute later. Say that one partition has ended `b` at
//! 10:00:01, while a slower one is still committing the end of `a` at 10:00:00. A key behind `b` would hide `a` for ever. So a page
//! has only ends before a *settled time*, which all partitions have passed.

use std::sync::atomic::Ordering;
use std::time::Duration;

use durahub_base::admission::throttle::RequestReservation;
use durahub_engine::command::{Feature, ReadTime};
use durahub_engine::read::{ListFilter, ListInstances, ListOrder};
use durahub_engine::time::nanos;
use durahub_engine::{Command, HubId, ListCursor, Reply};
use durahub_proto::{Text, wire};
use durahub_runtime::partition::state_machine::Partition;
use futures::future::try_join_all;
use tokio::time::{Instant, sleep};
use tonic::{Response, Status};

use super::list::statuses;
use crate::pages::{Page, PageToken, page_size};
use crate::{Api, propose};

/// A page waits at most this long for a leader whose clock is behind. Later pages have the ends that this clock has not reached.
const CLOCK_WAIT: Duration = Duration::from_secs(5);

impl Api {
    /// Each page with ids has a key, also the last one (R2.83).
    pub async fn list_ids(
        &self,
        hub: HubId,
        request: wire::ListInstanceIdsRequest,
        reservation: &RequestReservation,
    ) -> Result<Response<wire::ListInstanceIdsResponse>, Status> {
        let count = page_size("pageSize", request.page_size)?;
        let list = ListFilter {
            hub,
            order: ListOrder::Ended.into(),
            statuses: statuses("runtimeStatus", &request.runtime_status)?,
            from: request.completed_time_from.as_ref().map(nanos),
            before: request.completed_time_to.as_ref().map(nanos),
            ..Default::default()
        };
        let order = list.order;
        let after = PageToken::parse("lastInstanceKey", request.last_instance_key.as_ref(), order)?;
        let reserved = self.reserve_response(reservation).await?;
        let page = self.read_settled_page(list, after, count).await?;
        let key = page.next.or_else(|| page.entries.last().cloned());
        Ok(reserved.respond(wire::ListInstanceIdsResponse {
            instance_ids: page.entries.into_iter().map(|it| it.instance).collect(),
            last_instance_key: PageToken::encode_next(order, key).map(Text::from),
        }))
    }

    async fn read_settled_page(
        &self,
        list: ListFilter,
        after: Option<ListCursor>,
        count: usize,
    ) -> Result<Page<ListCursor>, Status> {
        // Only a time that was settled before the read says that the read has missed nothing.
        let settled = self.0.settled_time.load(Ordering::Acquire);
        let page = self.read_cursors(list.clone(), after.clone(), count).await?;
        let Some(last) = page.entries.last().filter(|it| it.time >= settled) else {
            return Ok(page);
        };
        if !self.supports(Feature::PartitionTimes) {
            return Ok(page);
        }
        let settled = self.settle_after(last.time).await?;
        let before = Some(list.before.map_or(settled, |it| it.min(settled)));
        self.read_cursors(ListFilter { before, ..list }, after, count).await
    }

    async fn read_cursors(
        &self,
        list: ListFilter,
        after: Option<ListCursor>,
        count: usize,
    ) -> Result<Page<ListCursor>, Status> {
        let load = async |entries: Vec<(ListCursor, String)>| {
            Ok(entries.into_iter().map(|(cursor, _)| (cursor.clone(), cursor)).collect())
        };
        let query = ListInstances { list, ..Default::default() };
        self.read_and_load_page(query, after, count, 1, load).await
    }

    /// Returns a settled time. It is later than `time`, unless the clocks of the nodes differ by seconds.
    async fn settle_after(&self, time: i64) -> Result<i64, Status> {
        let times = self.0.partitions.all().iter().map(|it| time_after(it, time));
        let settled = try_join_all(times).await?.into_iter().min().unwrap_or(time);
        self.0.settled_time.fetch_max(settled, Ordering::AcqRel);
        Ok(settled)
    }
}

/// Commits a command with a later time than `wanted`, if that takes at most [`CLOCK_WAIT`]. Returns the time of the partition.
async fn time_after(partition: &Partition, wanted: i64) -> Result<i64, Status> {
    let give_up = Instant::now() + CLOCK_WAIT;
    loop {
        let now = match propose(partition, Command::ReadTime(ReadTime {})).await? {
            Reply::Time { now } => now,
            other => return Err(Status::internal(format!("unexpected reply: {other:?}"))),
        };
        let lag = Duration::from_nanos(wanted.abs_diff(now)) + Duration::from_millis(1);
        if now > wanted || Instant::now() + lag > give_up {
            return Ok(now);
        }
        sleep(lag).await;
    }
}
