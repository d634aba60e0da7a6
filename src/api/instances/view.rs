//! Orchestrations: search, one instance, and the reasons why an instance waits.

use std::collections::BTreeMap;
use std::time::Duration;

use durahub_base::input::choice::deserialize_by_name;
use durahub_engine::read::{
    GetState, ListFilter, ListInstances, ListOrder, StateAnswer, TextField,
};
use durahub_engine::{InstanceKey, ListCursor};
use durahub_proto::wire::{self, OrchestrationStatus};
use durahub_proto::{ErrorReason, Text};
use futures::FutureExt as _;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tonic::Status;
use utoipa::ToSchema;

use super::filter;
use super::list::{ListRow, StateDetail};
use super::retries::ServerRetries;
use super::waiting_reasons::time_in_text;
use crate::model::{Ending, Hold, HubView, Time, excerpt};
use crate::pages::{Page, PageToken};
use crate::read_partition;

/// A page that reads more rows belongs to a long search.
const LONG_SCAN_ROWS: u64 = 2000;

/// A long search pauses this many times as long as it has read, but at most for [`PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 3;
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A node is busy if it sends more than this number of work items per second.
const BUSY_ITEMS_PER_SECOND: f64 = 1000.0;
/// On a busy node, a long search without a match pauses this long for each row that it has read. The first
/// page has no such pause.
const BUSY_PAUSE_PER_ROW: Duration = Duration::from_micros(200);

/// Status of an orchestration.
#[derive(
    Clone, Debug, Serialize, ToSchema, Copy, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum,
)]
#[serde(rename_all = "camelCase")]
pub enum InstanceStatus {
    Pending,
    Running,
    Suspended,
    Completed,
    Failed,
    Terminated,
}

deserialize_by_name!(InstanceStatus);

impl InstanceStatus {
    pub const ALL: [Self; 6] = [
        Self::Pending,
        Self::Running,
        Self::Suspended,
        Self::Completed,
        Self::Failed,
        Self::Terminated,
    ];

    pub fn name(self) -> &'static str {
        ["pending", "running", "suspended", "completed", "failed", "terminated"][self as usize]
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|status| status.name().eq_ignore_ascii_case(name))
    }

    pub fn has_ended(self) -> bool {
        self >= Self::Completed
    }

    pub fn wire(self) -> OrchestrationStatus {
        use OrchestrationStatus::{Completed, Failed, Pending, Running, Suspended, Terminated};
        [Pending, Running, Suspended, Completed, Failed, Terminated][self as usize]
    }
}

impl From<OrchestrationStatus> for InstanceStatus {
    fn from(status: OrchestrationStatus) -> Self {
        // Only a kept generation has this status, and nothing has the status `Canceled` (R2.31).
        if status == OrchestrationStatus::ContinuedAsNew {
            return Self::Completed;
        }
        Self::ALL.into_iter().find(|own| own.wire() == status).unwrap_or(Self::Terminated)
    }
}

/// An orchestration. A list contains no input and no output, and only the beginnings of the other payloads. In a
/// list, `failure` is the error of the failed step if the SDK has only wrapped that error.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Instance {
    pub instance_id: String,
    /// Name of the orchestrator.
    pub name: String,
    pub version: Option<String>,
    pub status: InstanceStatus,
    /// Changes with each restart, rewind, reset and continue-as-new.
    pub execution_id: String,
    pub parent_instance_id: Option<String>,
    pub tags: BTreeMap<String, String>,
    pub scheduled_start_at: Option<Time>,
    pub created_at: Time,
    pub last_updated_at: Time,
    pub completed_at: Option<Time>,
    pub input: Option<String>,
    pub output: Option<String>,
    pub custom_status: Option<String>,
    pub failure: Option<Failure>,
    /// Missing in a list, and for an orchestration without a cancellation, a deadline and a handler.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ending: Option<Box<Ending>>,
    /// Missing for an orchestration that is not held. In a list, it has no stack trace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<Box<Hold>>,
    /// Only in a list: `cancelled`, `deadline` or `terminated`. A cancellation counts from its request on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_cause: Option<String>,
    /// Only in a list: the reason of the cancellation, or the output of the termination.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end_reason: Option<String>,
    /// Only in a list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retrying: Option<Box<Retrying>>,
    /// Sizes of the input, the output and the custom status in bytes, also if they are hidden.
    #[serde(skip)]
    pub sizes: [Option<usize>; 3],
}

impl Instance {
    /// The error with which it has failed, or is held.
    pub fn error(&self) -> Option<&Failure> {
        self.failure.as_ref().or_else(|| self.hold.as_ref().map(|it| &it.failure))
    }

    /// The status for people. The protocol has no status for a cancel, so JSON and filters say `terminated` instead of
    /// `cancelled`.
    pub fn status_word(&self) -> &'static str {
        let cause_in_list = self.end_cause.as_deref().filter(|cause| *cause != "terminated");
        let has_cancel =
            cause_in_list.is_some() || self.ending.as_ref().is_some_and(|it| it.cause.is_some());
        match self.status {
            InstanceStatus::Terminated if has_cancel => "cancelled",
            status => status.name(),
        }
    }
}

/// A failed step that waits for its next attempt, or whose next attempt is running.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Retrying {
    /// Name of the activity, orchestrator or operation.
    pub step: String,
    /// The innermost error of the last failed attempt.
    pub failure: Failure,
    /// Missing if a policy in the code retries the step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_retries: Option<ServerRetries>,
}

/// An error of an orchestration or of a step. The role viewer sees only the types.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Failure {
    pub error_type: String,
    pub error_message: Option<String>,
    pub stack_trace: Option<String>,
    pub is_non_retriable: bool,
    /// The error that has caused this error.
    #[schema(no_recursion)]
    pub inner_failure: Option<Box<Failure>>,
}

/// A page of a search.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct InstancePage {
    /// If few instances match, a page can be short or empty although further pages follow.
    pub items: Vec<Instance>,
    /// Value of the parameter `page` for the next page. Null after the last page.
    pub next: Option<String>,
    /// The search has covered all instances back to this time. Null after the last page, and unless the newest come first.
    pub looked_back_to: Option<Time>,
    /// Sentences for people about the words of the filter. An empty first page names near matches.
    pub notes: Vec<String>,
    /// Time by which the first item is sorted. `None` in a list by id.
    #[serde(skip)]
    pub newest: Option<Time>,
}

/// Something that an orchestration waits for.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct WaitingReason {
    /// One of `start_time`, `resume`, `lock`, `worker`, `result`, `child`, `timer`, `event`, `limit`, `rollback`,
    /// `unfreeze`, `cancel`, `retry` and `unspecified`.
    #[schema(value_type = String)]
    pub kind: WaitingFor,
    /// Explanation for people. The wording can change.
    pub text: String,
    /// Name of the orchestrator, activity or operation.
    pub name: Option<String>,
    /// Id of the child or entity.
    pub instance_id: Option<String>,
    pub since: Option<Time>,
    pub until: Option<Time>,
    /// The worker that executes the work.
    pub worker: Option<String>,
}

impl WaitingReason {
    /// Returns the text before a time, this time, and the rest. `None` if the text names neither `until` nor `since`.
    pub fn parts(&self) -> Option<(&str, Time, &str)> {
        self.until.into_iter().chain(self.since).find_map(|time| {
            let (before, after) = self.text.split_once(&time_in_text(time))?;
            Some((before, time, after))
        })
    }
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
pub enum WaitingFor {
    StartTime,
    /// The end of a suspension.
    Resume,
    Lock,
    /// A worker that accepts the next turn, activity or operation.
    Worker,
    /// The result of such work, which a worker executes.
    Result,
    Child,
    Timer,
    Event,
    Limit,
    /// A worker whose code fits the history. The orchestration is held.
    Rollback,
    Unfreeze,
    /// The open steps of a cancelled orchestration, or the end of its grace.
    Cancel,
    /// The next attempt of an activity that the server retries.
    Retry,
    #[default]
    Unspecified,
}

/// Why retention keeps an ended orchestration.
#[derive(Deserialize, Serialize, ToSchema)]
pub struct RetentionNote {
    /// A sentence for people. Null unless retention keeps the orchestration for its parent.
    pub text: Option<String>,
}

#[derive(Clone, Copy, Default)]
pub struct SearchOptions {
    pub oldest_first: bool,
    /// Whole payloads instead of their beginnings.
    pub payloads: bool,
    /// The page omits newer instances.
    pub newest: Option<Time>,
}

impl HubView {
    /// Returns the orchestrations that match a filter.
    pub async fn search(
        &self,
        query: &str,
        page: &str,
        limit: usize,
        SearchOptions { oldest_first, payloads, newest }: SearchOptions,
    ) -> Result<InstancePage, Status> {
        let mut list = self.parse_filter(query, Time::now())?;
        let order = list.order();
        if let Some(newest) = newest {
            list.before = Some(list.before.unwrap_or(i64::MAX).min(newest.0.saturating_add(1)));
        }
        let newest_first = !oldest_first && order != ListOrder::Id;
        // A page token is valid for one direction only.
        let token_order = if oldest_first { list.order } else { -list.order };
        let after = PageToken::parse("page", Some(&page.into()), token_order)?;
        let is_continued = after.is_some();
        let sent_items = || self.api.0.dispatch.sent_items();
        let (began, sent_before) = (Instant::now(), sent_items());
        let detail = if payloads { StateDetail::Payloads } else { StateDetail::Excerpts };
        let page = self.scan_in_order(&list, newest_first, after, limit, detail).await?;
        let is_busy = (sent_items() - sent_before) as f64
            > BUSY_ITEMS_PER_SECOND * began.elapsed().as_secs_f64();
        if is_busy && is_continued && page.entries.is_empty() && page.next.is_some() {
            tokio::time::sleep(BUSY_PAUSE_PER_ROW * page.rows as u32).await;
        }
        let items: Vec<_> = page.entries.into_iter().map(|row| self.listed_instance(row)).collect();
        Ok(InstancePage {
            newest: items.first().and_then(|first| match order {
                ListOrder::Created => Some(first.created_at),
                ListOrder::Ended => first.completed_at,
                ListOrder::Id => None,
            }),
            // The cursors of a list with the newest first contain inverted times.
            looked_back_to: page
                .next
                .as_ref()
                .filter(|_| newest_first)
                .map(|next| Time(!next.time)),
            next: PageToken::encode_next(token_order, page.next),
            notes: Vec::new(),
            items,
        })
    }

    /// Counts the matching orchestrations that are newer than `newest`, up to `limit`.
    pub async fn count_newer(
        &self,
        query: &str,
        newest: Time,
        limit: usize,
    ) -> Result<usize, Status> {
        let mut list = self.parse_filter(query, Time::now())?;
        list.from = list.from.max(Some(newest.0.saturating_add(1)));
        let _search = self.api.0.search_slots.acquire().await;
        let query = ListInstances { list, ..Default::default() };
        Ok(self.api.read_page(query, None, limit).boxed().await?.entries.len())
    }

    pub(crate) fn parse_filter(&self, query: &str, now: Time) -> Result<ListFilter, Status> {
        let list = filter::parse(query, self.id, now.0)?;
        // The matches of a search would reveal these texts.
        for (field, word) in
            [(TextField::ErrorMessage, "message"), (TextField::CustomStatus, "custom")]
        {
            if !self.shows_payloads && list.texts.iter().any(|it| it.field() == field) {
                let text = format!("the word {word}: needs the role reader in this task hub");
                return Err(Status::permission_denied(text));
            }
        }
        Ok(list)
    }

    /// Reads one page of a search, newest first or by id.
    pub(crate) async fn scan(
        &self,
        list: &ListFilter,
        after: Option<ListCursor>,
        limit: usize,
        detail: StateDetail,
    ) -> Result<Page<ListRow>, Status> {
        self.scan_in_order(list, list.order() != ListOrder::Id, after, limit, detail).await
    }

    /// A page that has read many rows is followed by a pause, so that a long search leaves most of the time to the dispatch of work.
    async fn scan_in_order(
        &self,
        list: &ListFilter,
        newest_first: bool,
        after: Option<ListCursor>,
        limit: usize,
        detail: StateDetail,
    ) -> Result<Page<ListRow>, Status> {
        let search = self.api.0.search_slots.acquire().await;
        let began = Instant::now();
        let page =
            self.api.read_states(list.clone(), newest_first, after, limit, detail).boxed().await?;
        drop(search);
        if page.rows > LONG_SCAN_ROWS && page.next.is_some() {
            tokio::time::sleep((began.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX)).await;
        }
        Ok(page)
    }

    /// Returns an orchestration with its payloads.
    pub async fn instance(&self, id: &str) -> Result<Instance, Status> {
        self.read_instance(id, true).await?.ok_or_else(|| self.no_instance(id))
    }

    /// Returns an orchestration without payloads and without its error.
    pub async fn find_instance(&self, id: &str) -> Result<Option<Instance>, Status> {
        self.read_instance(id, false).await
    }

    async fn read_instance(&self, id: &str, payloads: bool) -> Result<Option<Instance>, Status> {
        let query = GetState { at: InstanceKey::new(self.id, id), payloads, limit: 0 };
        let answer = read_partition(self.api.0.partitions.of(self.id, id), query).await?;
        Ok(self.answered_instance(answer))
    }

    pub(crate) fn answered_instance(&self, answer: StateAnswer) -> Option<Instance> {
        let ending = answer.end.map(|end| Box::new(Ending::of(*end, self.shows_payloads)));
        let hold = answer.hold.map(|hold| Box::new(Hold::of(*hold, self.shows_payloads)));
        Some(Instance { ending, hold, ..self.instance_of(answer.state?) })
    }

    pub fn no_instance(&self, id: &str) -> Status {
        ErrorReason::InstanceNotFound.error(format!(
            "instance {} does not exist in task hub {}",
            excerpt(id),
            self.name
        ))
    }

    /// Explains why an orchestration waits, the most important reason first. Empty if the orchestration has ended.
    pub async fn waiting_reasons(&self, id: &str) -> Result<Vec<WaitingReason>, Status> {
        self.api.explain_wait(self.id, id, self.shows_payloads).boxed().await
    }

    /// Says why retention keeps an ended orchestration for its parent.
    pub async fn retention_note(&self, id: &str) -> Option<String> {
        self.api.explain_retention(self.id, id).await.ok()?
    }

    pub(crate) fn listed_instance(&self, row: ListRow) -> Instance {
        let notes = *row.notes.unwrap_or_default();
        let retrying = notes.retry.map(|it| Retrying {
            server_retries: ServerRetries::of_step(&it),
            step: it.name,
            failure: self.failure_of(it.failure),
        });
        Instance {
            end_cause: notes.cause,
            end_reason: self.visible(notes.reason),
            retrying: retrying.map(Box::new),
            hold: notes.hold.map(|it| Box::new(Hold::of(it, self.shows_payloads))),
            ..self.instance_of(row.state)
        }
    }

    fn instance_of(&self, state: wire::OrchestrationState) -> Instance {
        Instance {
            status: state.orchestration_status().into(),
            sizes: [&state.input, &state.output, &state.custom_status]
                .map(|it| it.as_ref().map(Text::len)),
            instance_id: state.instance_id,
            name: state.name,
            version: state.version.filter(|version| !version.is_empty()).map(String::from),
            execution_id: state.execution_id.map(String::from).unwrap_or_default(),
            parent_instance_id: state.parent_instance_id.map(String::from),
            tags: state.tags,
            ending: None,
            hold: None,
            end_cause: None,
            end_reason: None,
            retrying: None,
            scheduled_start_at: state.scheduled_start_timestamp.map(Time::from),
            created_at: state.created_timestamp.unwrap_or_default().into(),
            last_updated_at: state.last_updated_timestamp.unwrap_or_default().into(),
            completed_at: state.completed_timestamp.map(Time::from),
            input: self.visible(state.input),
            output: self.visible(state.output),
            custom_status: self.visible(state.custom_status),
            failure: state.failure_details.map(|failure| self.failure_of(failure)),
        }
    }

    pub(crate) fn failure_of(&self, failure: wire::TaskFailureDetails) -> Failure {
        Failure {
            error_type: failure.error_type,
            error_message: self.visible(Some(failure.error_message)),
            stack_trace: self.visible(failure.stack_trace),
            is_non_retriable: failure.is_non_retriable,
            inner_failure: failure.inner_failure.map(|inner| Box::new(self.failure_of(*inner))),
        }
    }
}
