//! Task hubs: their settings, their numbers of orchestrations, and their recent failures.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use durahub_base::input::duration::milliseconds;
use durahub_base::input::words::quote;
use durahub_engine::HubId;
use durahub_engine::read::{self, COUNTED_NAMES_MAX, GetCounts, ListFilter};
use durahub_engine::state::{CountsRecord, HubRecord};
use durahub_proto::ErrorReason;
use durahub_runtime::dispatch::reporting::names::figures::pattern_of;
use durahub_runtime::partition::state_machine::EngineView;
use durahub_runtime::policy::handlers::{Handlers, is_handler};
use durahub_runtime::policy::hub_settings::HUB_SETTINGS;
use durahub_runtime::policy::{InstancePolicy, idle_entities};
use serde::{Deserialize, Serialize};
use tonic::Status;
use utoipa::ToSchema;

use crate::Api;
use crate::instances::list::StateDetail;
use crate::model::{HubView, InstanceStatus, SeriesRange, Time};
use crate::pages::PAGE_MAX;

/// Maximum number of pages that the node reads to group failures.
const FAILURE_PAGES: usize = 10;

/// The overview waits for this many failures.
const NEWEST_FAILURES: usize = 200;

/// Each grouped failure extends the time for which the node reuses the result. So the cost per second is constant.
const LIFETIME_PER_FAILURE: Duration = Duration::from_millis(3);

/// Maximum number of messages that a group of failures names.
const MESSAGES_MAX: usize = 5;

/// Only this many words of two messages are compared. A list cuts a long message, and a longer id would move the cut.
const COMPARED_WORDS: usize = 20;

/// The failures that callers may share: those of one task hub and one time, with or without their messages.
pub(crate) type FailuresKey = (HubId, SeriesRange, bool);

/// A task hub.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct TaskHub {
    pub name: String,
    pub created_at: Time,
    /// Retention of ended instances, by status.
    pub retention: BTreeMap<InstanceStatus, Retention>,
    /// All settings by name, including the retention.
    pub settings: BTreeMap<String, HubSetting>,
}

/// The value of a setting in one task hub.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct HubSetting {
    pub value: String,
    /// Whether the value comes from the settings of the server.
    pub is_default: bool,
}

/// Time for which a task hub keeps ended instances.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema, Copy)]
#[serde(rename_all = "camelCase")]
pub struct Retention {
    /// 0 means forever.
    pub milliseconds: u64,
    /// Whether the time comes from the settings of the server, because the task hub has no time of its own.
    pub is_default: bool,
}

impl TaskHub {
    pub(super) fn of(name: &str, hub: &HubRecord, policy: &InstancePolicy) -> TaskHub {
        let (effective, stored) =
            (policy.retention.for_hub(hub), hub.retention.unwrap_or_default());
        let time = |time: Option<Duration>, stored: Option<u64>| Retention {
            milliseconds: time.map_or(0, milliseconds),
            is_default: stored.is_none(),
        };
        let retention = [
            (InstanceStatus::Completed, time(effective.completed, stored.completed)),
            (InstanceStatus::Failed, time(effective.failed, stored.failed)),
            (InstanceStatus::Terminated, time(effective.terminated, stored.terminated)),
        ];
        let mut settings = BTreeMap::new();
        for setting in HUB_SETTINGS {
            let (value, is_default) = setting.value(hub, policy);
            settings.insert(setting.name.to_owned(), HubSetting { value, is_default });
        }
        for (name, value) in &hub.settings {
            if name.starts_with(idle_entities::PREFIX) || is_handler(name) {
                settings
                    .insert(name.clone(), HubSetting { value: value.clone(), is_default: false });
            }
        }
        TaskHub {
            name: name.to_owned(),
            created_at: Time(hub.created),
            retention: retention.into(),
            settings,
        }
    }
}

/// Numbers of orchestrations by status. A missing status means 0.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
pub struct StatusCounts(BTreeMap<InstanceStatus, u64>);

impl StatusCounts {
    pub fn of(&self, status: InstanceStatus) -> u64 {
        self.0.get(&status).copied().unwrap_or(0)
    }

    pub fn total(&self) -> u64 {
        self.0.values().sum()
    }

    /// Number of orchestrations that have not ended.
    pub fn active(&self) -> u64 {
        self.0.iter().filter(|(status, _)| !status.has_ended()).map(|(_, count)| count).sum()
    }

    pub(crate) fn add(&mut self, status: InstanceStatus, count: u64) {
        *self.0.entry(status).or_default() += count;
    }

    fn add_record(&mut self, record: CountsRecord) {
        let CountsRecord { pending, running, suspended, completed, failed, terminated } = record;
        let counts = [pending, running, suspended, completed, failed, terminated];
        InstanceStatus::ALL
            .into_iter()
            .zip(counts)
            .for_each(|(status, count)| self.add(status, count));
    }
}

/// The numbers of the orchestrations in a task hub, including child orchestrations.
#[derive(Clone, Debug, Serialize, ToSchema, Default)]
#[serde(rename_all = "camelCase")]
pub struct HubCounts {
    pub total: StatusCounts,
    /// Counts for the first 250 orchestrator names.
    pub by_name: BTreeMap<String, StatusCounts>,
    /// Number of orchestrations that wait for a worker whose code fits their history.
    pub held: u64,
    /// False after an upgrade, until the server has counted the instances that the older version has stored.
    pub is_complete: bool,
}

/// Failed and terminated orchestrations, grouped by error type and name.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Failures {
    /// The largest group comes first.
    pub groups: Vec<FailureGroup>,
    /// False if the groups contain only the newest instances, because more than 10,000 have failed.
    pub is_complete: bool,
}

/// Orchestrations with the same name that have ended with the same error type.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct FailureGroup {
    pub status: InstanceStatus,
    /// Null for terminated instances.
    pub error_type: Option<String>,
    pub name: String,
    pub count: u64,
    pub last_at: Time,
    pub last_instance_id: String,
    /// The five most frequent messages of the error, the most frequent first. Empty for the role viewer.
    #[serde(default)]
    pub messages: Vec<FailureMessage>,
}

/// Error messages that differ only in numbers and ids.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct FailureMessage {
    /// The beginning of one of these messages.
    pub text: String,
    pub count: u64,
}

impl FailureMessage {
    /// Returns the word of a filter that finds these messages, such as `message:"no room for"*today`. It also finds longer
    /// messages that contain the same words. `None` if the messages have only numbers and ids.
    pub fn filter_word(&self) -> Option<String> {
        let (pattern, mut parts) = (compared_part(&self.text), Vec::new());
        for phrase in pattern.split('*').map(str::trim).filter(|it| !it.is_empty()) {
            match self.text.contains(phrase) {
                true => parts.push(quote(phrase)),
                // The pattern has replaced a line break or several spaces.
                false => parts.extend(phrase.split(' ').map(quote)),
            }
        }
        (!parts.is_empty()).then(|| format!("message:{}", parts.join("*")))
    }
}

fn compared_part(message: &str) -> String {
    pattern_of(message).split(' ').take(COMPARED_WORDS).collect::<Vec<_>>().join(" ")
}

/// The instances of a [`FailureGroup`] that the node has read so far.
#[derive(Default)]
struct Tally {
    count: u64,
    /// The end and the id of the last instance.
    last: Option<(Time, String)>,
    /// By their [`compared_part`].
    messages: BTreeMap<String, FailureMessage>,
}

impl Tally {
    fn add(&mut self, ended: Time, instance_id: String, message: Option<String>) {
        self.count += 1;
        self.last = self.last.take().max(Some((ended, instance_id)));
        if let Some(text) = message.filter(|text| !text.trim().is_empty()) {
            let similar = self.messages.entry(compared_part(&text));
            similar.or_insert(FailureMessage { text, count: 0 }).count += 1;
        }
    }

    fn into_group(
        self,
        status: InstanceStatus,
        error_type: Option<String>,
        name: String,
    ) -> FailureGroup {
        let (count, (last_at, last_instance_id)) = (self.count, self.last.unwrap_or_default());
        let mut messages: Vec<_> = self.messages.into_values().collect();
        messages.sort_by_key(|message| Reverse(message.count));
        messages.truncate(MESSAGES_MAX);
        FailureGroup { status, error_type, name, count, last_at, last_instance_id, messages }
    }
}

impl Api {
    /// Returns the task hubs that this node knows, in the order of their names. Needs no quorum.
    pub fn known_hubs(&self) -> Vec<TaskHub> {
        let policy = self.0.settings.policy.get();
        let hubs = self.0.metadata.read_stale(|rows| read::hubs(&EngineView(rows)));
        hubs.iter().map(|(name, hub)| TaskHub::of(name, hub, &policy)).collect()
    }

    /// Whether clients may create and delete task hubs.
    pub fn allows_hub_calls(&self) -> bool {
        self.0.settings.hub_calls
    }
}

impl HubView {
    pub fn settings(&self) -> Result<TaskHub, Status> {
        let record =
            self.api.0.metadata.read_stale(|rows| read::hub(&EngineView(rows), &self.name));
        let record = record.ok_or_else(|| {
            ErrorReason::HubNotFound.error(format!("task hub {} was deleted", self.name))
        })?;
        Ok(TaskHub::of(&self.name, &record, &self.api.0.settings.policy.get()))
    }

    pub fn handlers(&self) -> Result<Vec<Handlers>, Status> {
        let settings = self.settings()?.settings.into_iter();
        Ok(Handlers::list(settings.map(|(name, it)| (name, it.value))))
    }

    pub async fn counts(&self) -> Result<HubCounts, Status> {
        let mut counts = HubCounts { is_complete: true, ..Default::default() };
        for answer in self.api.read_all(GetCounts { hub: self.id }).await? {
            counts.is_complete &= answer.is_complete;
            counts.held += answer.held;
            counts.total.add_record(answer.total);
            answer.names.into_iter().for_each(|(name, record)| {
                counts.by_name.entry(name).or_default().add_record(record)
            });
        }
        // A later name can be missing from the answers of some partitions, so its sum would be wrong.
        counts.by_name = counts.by_name.into_iter().take(COUNTED_NAMES_MAX).collect();
        Ok(counts)
    }

    /// Groups the failed instances of the last hour or day. Reading thousands takes seconds, so a first call then gets only
    /// the newest ones, and later calls get a result that can be a minute old.
    pub async fn recent_failures(&self, range: SeriesRange) -> Result<Arc<Failures>, Status> {
        let key = (self.id, range, self.shows_payloads);
        let newest = self.clone().read_recent_failures(range, 1, NEWEST_FAILURES);
        let newest = self.shared().newest_failures.get(key, newest).await?;
        if newest.is_complete {
            return Ok(newest);
        }
        let all = self.clone().read_recent_failures(range, FAILURE_PAGES, PAGE_MAX);
        Ok(self.shared().all_failures.get(key, Box::pin(all)).unwrap_or(newest))
    }

    async fn read_recent_failures(
        self,
        range: SeriesRange,
        pages: usize,
        page_size: usize,
    ) -> Result<(Failures, Duration), Status> {
        let query = format!("status:failed {}", range.ended_filter());
        let list = self.parse_filter(&query, Time::now())?;
        let failures = self.group_failures(&list, pages, page_size).await?;
        let count: u64 = failures.groups.iter().map(|group| group.count).sum();
        Ok((failures, LIFETIME_PER_FAILURE * count as u32))
    }

    /// Groups the failed and terminated instances that match a filter, and have ended after `since`.
    pub async fn failures(&self, query: &str, since: Option<Time>) -> Result<Failures, Status> {
        let since = since.map(|since| format!(" ended:{since}..")).unwrap_or_default();
        let mut list = self.parse_filter(&format!("{query}{since}"), Time::now())?;
        let bad =
            [InstanceStatus::Failed, InstanceStatus::Terminated].map(|it| i32::from(it.wire()));
        if list.is_retrying != Some(true) {
            list.statuses = bad
                .into_iter()
                .filter(|it| list.statuses.is_empty() || list.statuses.contains(it))
                .collect();
        }
        if list.statuses.is_empty() {
            return Ok(Failures { groups: Vec::new(), is_complete: true });
        }
        self.group_failures(&list, FAILURE_PAGES, PAGE_MAX).await
    }

    async fn group_failures(
        &self,
        list: &ListFilter,
        pages: usize,
        page_size: usize,
    ) -> Result<Failures, Status> {
        let (mut groups, mut after) = (BTreeMap::<_, Tally>::new(), None);
        for _ in 0..pages {
            let page = self.scan(list, after, page_size, StateDetail::Excerpts).await?;
            for instance in page.entries.into_iter().map(|row| self.listed_instance(row)) {
                let (error_type, message) =
                    instance.failure.map(|it| (it.error_type, it.error_message)).unzip();
                let ended = instance.completed_at.unwrap_or(instance.last_updated_at);
                let tally = groups.entry((instance.status, error_type, instance.name)).or_default();
                tally.add(ended, instance.instance_id, message.flatten());
            }
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        let mut groups: Vec<_> = groups
            .into_iter()
            .map(|((status, error_type, name), tally)| tally.into_group(status, error_type, name))
            .collect();
        groups.sort_by_key(|group| Reverse(group.count));
        Ok(Failures { groups, is_complete: after.is_none() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::instances::filter;

    #[test]
    fn the_filter_of_a_message_finds_those_with_other_ids() {
        for (text, similar, other) in [
            ("no room for trip-17 today", "no room for trip-1800 today", "no room for trip-17"),
            ("HTTP 503 from bank-1", "HTTP 503 from bank-2", "HTTP 401 from bank-1"),
            ("bad:\n  \"a, b\" * it's 7", "bad:\n  \"a, b\" * it's 8", "bad: a"),
        ] {
            assert_eq!(compared_part(text), compared_part(similar));
            let word = FailureMessage { text: text.into(), count: 1 }.filter_word().unwrap();
            let list = filter::parse(&word, 0, 0).unwrap();
            let matches = |it: &str| list.texts[0].patterns.iter().any(|own| own.matches(it));
            assert_eq!([text, similar, other].map(matches), [true, true, false], "{word}");
        }
        assert_eq!(FailureMessage { text: "4711".into(), count: 1 }.filter_word(), None);
    }
}
