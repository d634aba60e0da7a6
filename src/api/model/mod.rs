//! The read model of the dashboard and the REST API: typed answers, and the reads that create them.
//!
//! For example, `hub.instance("order-7")` returns an [`Instance`]. Each feature defines its answers in its own directory, and this
//! module exports them all.
//!
//! The REST API returns these types as JSON, and their comments become the OpenAPI document. So fields may be added,
//! but never renamed or removed. Every read has a limit, and most reads are methods of [`HubView`].

pub(crate) mod cache;
mod cluster;

use std::fmt;
use std::hash::{BuildHasher as _, RandomState};

use durahub_base::clock;
use durahub_base::input::time::TimeReader;
use durahub_engine::time::{nanos, timestamp};
use durahub_engine::{HubId, InstanceKey, read};
use durahub_proto::ErrorReason;
use durahub_runtime::partition::state_machine::EngineView;
use prost_types::Timestamp;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use tonic::Status;
use utoipa::ToSchema;

use super::Api;
use cache::{BackgroundCache, Cache};

pub use super::endings::view::*;
pub use super::entities::locks::*;
pub use super::entities::view::*;
pub use super::hubs::attention::*;
pub use super::hubs::health::*;
pub use super::hubs::limits_view::*;
pub use super::hubs::series::*;
pub use super::hubs::uncounted::*;
pub use super::hubs::view::*;
pub use super::instances::answers::*;
pub use super::instances::holds::*;
pub use super::instances::matches::*;
pub use super::instances::progress::*;
pub use super::instances::retries::*;
pub use super::instances::steps::*;
pub use super::instances::view::*;
pub use super::jobs::job_request::*;
pub use super::jobs::view::*;
pub use super::repairs::effects::*;
pub use super::repairs::preview::*;
pub use super::repairs::reasons::*;
pub use super::repairs::rewind::RepairOptions;
pub use super::repairs::step_control::*;
pub use super::schedules::of_sdks::*;
pub use super::schedules::view::*;
pub use super::time::{AdvanceTime, AdvancedTime};
pub use super::workers::view::*;
pub use crate::actions::Action;
pub use cluster::*;
pub use durahub_engine::read::{excerpt, short_error_type, wraps_step_error};
pub use durahub_engine::repair::is_nondeterminism;
pub use durahub_engine::state::{HANDLER_TAG, SkipReason};
pub use durahub_runtime::partition::reader::allow_stale_reads;

/// Nanoseconds in a second.
pub const SECOND: i64 = 1_000_000_000;

/// Nanoseconds in a minute.
pub const MINUTE: i64 = 60 * SECOND;

/// The version of an instance covers this many instances: the instance itself and its newest descendants.
const VERSIONED_INSTANCES: usize = 8;

/// One task hub, as one caller may see it.
#[derive(Clone)]
pub struct HubView {
    pub api: Api,
    /// Number of the task hub.
    pub id: u32,
    pub name: String,
    /// Whether the caller may see payloads and error messages. If not, no answer of this view contains them.
    pub shows_payloads: bool,
}

/// State that the reads of all callers share.
#[derive(Default)]
pub(crate) struct SharedReads {
    pub(crate) steps: StepCache,
    pub(crate) reports: Cache<HubId, HubReport>,
    pub(crate) troubled_names: Cache<HubId, Vec<NameHealth>>,
    pub(crate) newest_failures: Cache<FailuresKey, Failures>,
    pub(crate) all_failures: BackgroundCache<FailuresKey, Failures>,
    pub(crate) schedule_gaps: Cache<HubId, Vec<(String, ScheduleGap)>>,
    pub(crate) old_locks: Cache<HubId, Vec<Lock>>,
    pub(crate) held: Cache<HubId, (u64, Vec<HeldInstances>)>,
    pub(crate) long_retries: Cache<HubId, Vec<LongRetries>>,
    pub(crate) event_names: Cache<(HubId, String), Vec<String>>,
    pub(crate) match_counts: Cache<(HubId, String), Count>,
    /// Hashes versions, so that they do not reveal the activity of other task hubs.
    hasher: RandomState,
}

impl Api {
    /// Opens a task hub for a caller. Never creates the task hub.
    pub async fn view(&self, name: &str, shows_payloads: bool) -> Result<HubView, Status> {
        let missing =
            || ErrorReason::HubNotFound.error(format!("task hub {} does not exist", excerpt(name)));
        let id = self.find_hub(name).await?.ok_or_else(missing)?;
        Ok(HubView { api: self.clone(), id, name: name.to_owned(), shows_payloads })
    }

    /// Opens a task hub without payloads, if this node knows the task hub. Needs no quorum.
    pub fn known_view(&self, name: &str) -> Option<HubView> {
        let id = self.0.metadata.read_stale(|rows| read::hub(&EngineView(rows), name))?.id;
        Some(HubView { api: self.clone(), id, name: name.to_owned(), shows_payloads: false })
    }

    /// Returns a number that changes when an instance changes, or without `instance` when anything changes. An open
    /// page compares this number instead of reading its data again. `None` if this node lacks a replica and cannot
    /// know.
    pub fn data_version(&self, instance: Option<(&str, &str)>) -> Option<u64> {
        let super::Shared { metadata, partitions, reads, .. } = &*self.0;
        let Some((hub, instance)) = instance else {
            let groups = partitions.all().iter().chain([metadata]);
            let applied: Option<Vec<_>> =
                groups.map(|group| group.progress().applied_index).collect();
            return Some(reads.hasher.hash_one(applied?));
        };
        let hub = self.known_view(hub)?.id;
        let (mut unread, mut states) =
            (vec![read::TreeNodeRef::root(instance.to_owned())], Vec::new());
        while states.len() < VERSIONED_INSTANCES
            && let Some(node) = unread.pop()
        {
            partitions.of(hub, &node.instance).try_read_stale(|rows| {
                let record = read::head(&EngineView(rows), &InstanceKey::new(hub, &node.instance))
                    .unwrap_or_default();
                states.push((
                    record.generation(),
                    record.history().events(),
                    record.status(),
                    record.events().unprocessed(),
                    (record.phase() as u8, record.handler().map(|it| it.status)),
                    (record.is_held(), record.interventions().made().last().map(|it| it.time)),
                ));
                if record.steps().pending() > 0 {
                    let newest = record.next_number().saturating_sub(VERSIONED_INSTANCES as u64);
                    unread.extend(
                        read::tree_node(&EngineView(rows), hub, &node, newest, None)
                            .into_iter()
                            .flat_map(|it| it.children),
                    );
                }
            })?;
        }
        Some(reads.hasher.hash_one(states))
    }
}

impl HubView {
    pub(crate) fn shared(&self) -> &SharedReads {
        &self.api.0.reads
    }

    /// Returns a payload only if the caller may see it.
    pub(crate) fn visible(&self, payload: Option<impl Into<String>>) -> Option<String> {
        if self.shows_payloads { payload.map(Into::into) } else { None }
    }

    /// Reads an orchestration or an entity, and the events that wait for it.
    pub(crate) async fn details(&self, id: &str) -> Result<read::DetailsAnswer, Status> {
        let query = read::GetDetails { at: InstanceKey::new(self.id, id) };
        super::read_partition(self.api.0.partitions.of(self.id, id), query).await
    }
}

/// A page of a list.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Items<T> {
    pub items: Vec<T>,
    /// Value of the parameter `page` for the next page. Null after the last page.
    pub next: Option<String>,
}

impl<T> From<Vec<T>> for Items<T> {
    fn from(items: Vec<T>) -> Items<T> {
        Items { items, next: None }
    }
}

/// A time in the format of RFC 3339.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, ToSchema)]
#[schema(value_type = String, format = DateTime)]
pub struct Time(
    // Nanoseconds since the Unix epoch.
    pub i64,
);

impl Time {
    pub fn now() -> Time {
        Time(clock::scheduler_now())
    }

    /// Reads a time that is no duration. Without a zone, it is in UTC.
    pub fn parse(text: &str) -> Option<Time> {
        TimeReader::utc(Time::now().0).absolute(text).map(|period| Time(period.start))
    }

    /// Nanoseconds from `earlier` to this time. Never negative, although the clocks of two nodes can differ.
    pub fn since(self, earlier: Time) -> i64 {
        self.0.saturating_sub(earlier.0).max(0)
    }

    /// Nanoseconds from this time to now.
    pub fn age(self) -> i64 {
        Time::now().since(self)
    }
}

impl From<Timestamp> for Time {
    fn from(time: Timestamp) -> Time {
        Time(nanos(&time))
    }
}

impl From<Time> for Timestamp {
    fn from(time: Time) -> Timestamp {
        timestamp(time.0)
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        timestamp(self.0).fmt(f)
    }
}

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Time, D::Error> {
        let invalid =
            || serde::de::Error::custom("is not a time; write it like 2030-01-31T08:00:00Z");
        Time::parse(&String::deserialize(deserializer)?).ok_or_else(invalid)
    }
}

/// Returns the name in `known` that `name` most likely misspells.
pub(crate) fn similar_name<'a>(
    name: &str,
    known: impl IntoIterator<Item = &'a String>,
) -> Option<String> {
    /// The comparison takes quadratic time, so the function limits the number and the length of the names.
    const NAMES_MAX: usize = 200;
    let short = |name: &str| name.chars().take(64).collect::<String>().to_lowercase();
    let name = short(name);
    let scored = known.into_iter().take(NAMES_MAX).map(|it| (strsim::jaro(&name, &short(it)), it));
    scored
        .filter(|(score, _)| *score > 0.8)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, it)| it.clone())
}
