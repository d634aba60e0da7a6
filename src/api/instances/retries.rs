//! The activities that the server retries: what people see of them, and how an operator ends their backoffs.

use std::collections::BTreeMap;

use durahub_base::clock::rough_duration;
use durahub_engine::command::EndBackoffs;
use durahub_engine::read::{ListRetries, RetriedStep, RetryProgress};
use durahub_engine::state::NamePattern;
use durahub_engine::{Command, HubId};
use durahub_runtime::partition::state_machine::Partition;
use durahub_runtime::policy::retries::has_rule;
use futures::future::try_join_all;
use serde::{Deserialize, Serialize};
use tonic::Status;
use utoipa::ToSchema;

use super::waiting_reasons::time_in_text;
use crate::model::{HubView, MINUTE, Time, short_error_type};
use crate::{Api, propose, read_partition};

/// An activity is a problem after it has failed for this time. The alert `DurahubActivityKeepsFailing` has the same time.
const LONG_RETRY: i64 = 60 * MINUTE;

/// How far the server has come with the retries of an activity.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ServerRetries {
    /// Number of the failed attempts.
    pub failures: u32,
    /// Time of the first failure.
    pub since: Time,
    /// End of the backoff. Null while the next attempt waits for a worker, or runs.
    pub next_attempt_at: Option<Time>,
    /// Whether a timer has fired, and the next attempt waits for the orchestrator's answer to it.
    #[serde(default)]
    pub is_held: bool,
    /// Type of the last attempt's innermost error.
    pub error_type: String,
    /// The same for people. The wording can change.
    pub text: String,
}

impl ServerRetries {
    pub(crate) fn of(progress: RetryProgress, error_type: &str) -> ServerRetries {
        let mut retries = ServerRetries {
            failures: progress.failures,
            since: Time(progress.since),
            next_attempt_at: progress.next_attempt.map(Time),
            is_held: progress.is_held,
            error_type: error_type.to_owned(),
            text: String::new(),
        };
        retries.text = retries.describe(&time_in_text(retries.since));
        retries
    }

    /// `None` if a policy in the code retries the step.
    pub(crate) fn of_step(step: &RetriedStep) -> Option<ServerRetries> {
        Some(ServerRetries::of(step.progress?, &step.failure.error_type))
    }

    /// Returns a text such as "has failed 14 times since 02:10 (ConnectionError); next attempt in 3 min".
    pub fn describe(&self, since: &str) -> String {
        let mut text = match self.failures {
            1 => format!("has failed once, at {since}"),
            count => format!("has failed {count} times since {since}"),
        };
        if !self.error_type.is_empty() {
            text += &format!(" ({})", short_error_type(&self.error_type));
        }
        if self.is_held {
            text += "; the next attempt waits until the orchestrator has answered a timer";
        }
        if let Some(next) = self.next_attempt_at {
            text += &format!("; next attempt in {}", rough_duration(next.since(Time::now())));
        }
        text
    }
}

/// The activities of one name that have failed for a long time.
#[derive(Clone, Debug)]
pub struct LongRetries {
    pub name: String,
    pub count: u64,
    /// Whether there may be more than `count`.
    pub has_more: bool,
    /// The oldest first failure.
    pub since: Time,
}

impl HubView {
    /// Whether a limit of the task hub lets the server retry activities.
    pub fn has_retry_rule(&self) -> bool {
        has_rule(&self.known_limits())
    }

    /// Returns the names whose activities have failed for a long time, the oldest first. Reads one page of each partition.
    pub(crate) async fn long_retries(&self) -> Result<Vec<LongRetries>, Status> {
        let query = ListRetries { hub: self.id, through: Time::now().0 - LONG_RETRY, after: None };
        let pages = self.api.read_all(query).await?;
        let has_more = pages.iter().any(|page| page.has_more);
        let mut names = BTreeMap::<String, LongRetries>::new();
        for activity in pages.into_iter().flat_map(|page| page.activities) {
            let since = Time(activity.since);
            let key = activity.name.to_lowercase();
            let first = LongRetries { name: activity.name, count: 0, has_more, since };
            let of_name = names.entry(key).or_insert(first);
            of_name.count += 1;
            of_name.since = of_name.since.min(since);
        }
        let mut names: Vec<_> = names.into_values().collect();
        names.sort_by_key(|it| it.since);
        Ok(names)
    }
}

impl Api {
    /// Ends the backoff of the retried activities whose name matches a pattern. Returns their number.
    pub(crate) async fn resend_activities(&self, hub: HubId, name: &str) -> Result<u64, Status> {
        self.limits().check_name("name", name).map_err(Status::invalid_argument)?;
        if name.is_empty() {
            return Err(Status::invalid_argument(
                "name: is empty; set it to the name of an activity, or to a pattern such as *",
            ));
        }
        let (pattern, partitions) = (name.to_lowercase(), self.0.partitions.all());
        let sent = partitions.iter().map(|it| end_backoffs(it, hub, NamePattern(&pattern)));
        let retried: u64 = try_join_all(sent).await?.into_iter().sum();
        let count = retried + self.0.dispatch.leaders().resend_returned(hub, &pattern).await;
        let hub = self.0.dispatch.hub_name(hub);
        tracing::info!(%hub, name, count, "an operator has ended the backoff of retried activities");
        Ok(count)
    }
}

/// An activity keeps its place in the list, so one that fails again at once gets no second attempt.
async fn end_backoffs(
    partition: &Partition,
    hub: HubId,
    name: NamePattern<'_>,
) -> Result<u64, Status> {
    let (mut count, mut after) = (0, None);
    loop {
        let page = read_partition(partition, ListRetries { hub, through: i64::MAX, after }).await?;
        let paused = page
            .activities
            .iter()
            .filter(|it| it.is_in_backoff && name.matches(&it.name.to_lowercase()));
        let tasks: Vec<_> = paused.map(|it| it.task.clone()).collect();
        count += tasks.len() as u64;
        if !tasks.is_empty() {
            propose(partition, Command::EndBackoffs(EndBackoffs { hub, tasks })).await?;
        }
        if !page.has_more {
            return Ok(count);
        }
        after = page.activities.last().cloned();
    }
}
