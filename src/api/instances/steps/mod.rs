//! The steps of an orchestration, their payloads, and the raw events of its history.
//!
//! The node reads a history in parts and keeps only a summary without payloads ([`summary`]). A history only grows, so
//! the next read of the same generation needs only the new events.

mod attempts;
mod event_names;
mod summary;

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use durahub_engine::read::{GetHistoryPart, HistoryPart};
use durahub_engine::{InstanceKey, InstanceRecord};
use durahub_proto::wire;
use parking_lot::Mutex;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use serde::{Deserialize, Serialize};
use tonic::Status;
use utoipa::ToSchema;

use super::waiting_reasons::ActivityState;
use crate::model::{Failure, HubView, Instance, InstanceStatus, Items, StepAction, Time};
use crate::read_partition;
use summary::{HistorySummary, Intervention, contents};

pub use attempts::JoinedStep;
pub use summary::{Step, StepKind, StepState};

/// A read takes no further history rows after this number of bytes.
const PART_BYTES: u32 = 128 << 10;

/// The cache is emptied when it contains this many steps, which take about 40 MiB.
const CACHED_STEPS_MAX: usize = 120_000;

/// Number of attempts to read a history. An attempt fails if a new generation begins during the read.
const ATTEMPTS: usize = 5;

/// Summaries by instance and generation, and the number of their steps.
#[derive(Default)]
pub(crate) struct StepCache(Mutex<(HashMap<(InstanceKey, u64), Arc<HistorySummary>>, usize)>);

impl StepCache {
    fn store(&self, key: (InstanceKey, u64), summary: Arc<HistorySummary>) {
        let weight = |summary: &HistorySummary| summary.steps.len() + 4;
        let (summaries, steps) = &mut *self.0.lock();
        if *steps > CACHED_STEPS_MAX {
            (*summaries, *steps) = Default::default();
        }
        *steps += weight(&summary);
        *steps -= summaries.insert(key, summary).map_or(0, |old| weight(&old));
    }
}

/// A stored execution of an orchestration.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct ExecutionInfo {
    /// Value of the parameter `execution`.
    pub execution_id: String,
    /// For an earlier execution, its last status.
    pub status: InstanceStatus,
    /// Time of the end, or of the reset that has replaced the execution.
    pub ended_at: Option<Time>,
    pub is_current: bool,
    /// Whether the setting `keep-generations` keeps it. Its status is then `completed`, and its output is the next input.
    #[serde(default)]
    #[schema(required)]
    pub continued_as_new: bool,
    /// Whether a next run has replaced it.
    #[serde(skip)]
    pub is_run: bool,
}

impl ExecutionInfo {
    /// The status for people.
    pub fn status_word(&self) -> &'static str {
        if self.continued_as_new { "continued as new" } else { self.status.name() }
    }
}

fn executions_of(record: &InstanceRecord) -> Vec<ExecutionInfo> {
    let earlier = record.earlier().all().into_iter().map(|it| ExecutionInfo {
        execution_id: it.execution_id.clone(),
        status: it.status().into(),
        continued_as_new: it.status() == wire::OrchestrationStatus::ContinuedAsNew,
        ended_at: Some(Time(it.ended)),
        is_current: false,
        is_run: it.is_run,
    });
    let current = ExecutionInfo {
        execution_id: record.execution_id().to_owned(),
        status: record.status().into(),
        ended_at: record.completed().map(Time),
        is_current: true,
        continued_as_new: false,
        is_run: false,
    };
    earlier.chain([current]).collect()
}

/// A generation of an orchestration.
#[derive(Clone)]
pub struct Execution {
    at: InstanceKey,
    pub generation: u64,
    pub execution_id: String,
    /// All stored executions of the orchestration.
    pub executions: Vec<ExecutionInfo>,
    pub status: InstanceStatus,
    pub ended_at: Option<Time>,
    /// Whether a termination waits for the next turn.
    pub is_terminating: bool,
    /// Number of events in the history.
    pub event_count: u32,
    pub history_bytes: u64,
    /// Whether the steps lack some events of a long inbox.
    pub has_long_inbox: bool,
    /// The first events of the inbox. Steps refer to them with the numbers that follow those of the history.
    inbox: Vec<Bytes>,
    summary: Arc<HistorySummary>,
}

impl Execution {
    pub fn instance_id(&self) -> &str {
        &self.at.instance
    }

    /// Beginning of this execution. After a continue-as-new or a start-over, this time is later than the creation of
    /// the instance.
    pub fn began_at(&self) -> Time {
        self.summary.began_at
    }

    /// Whether this is a kept generation.
    pub fn has_continued_as_new(&self) -> bool {
        self.executions.iter().any(|it| it.execution_id == self.execution_id && it.continued_as_new)
    }

    /// Whether a repair may have given the instance this history from its first turn on.
    ///
    /// A rewind and a reset copy a history that began before the failure. A history that began afterwards comes from a
    /// start-over, or from a continue-as-new after a repair. The record does not tell these two apart.
    pub fn may_have_started_over(&self) -> bool {
        self.executions.iter().take_while(|it| it.execution_id != self.execution_id).any(|it| {
            it.status == InstanceStatus::Failed
                && !it.is_run
                && it.ended_at.is_some_and(|ended| ended <= self.began_at())
        })
    }

    /// All steps in the order in which they began.
    pub fn steps(&self) -> &[Step] {
        &self.summary.steps
    }

    /// Returns up to `limit` of the wanted steps, beginning with the number `from`.
    pub fn page(&self, from: usize, limit: usize, is_wanted: fn(&&Step) -> bool) -> Items<Step> {
        let mut steps = self.steps().iter().skip(from).filter(is_wanted);
        let items = steps.by_ref().take(limit).cloned().collect();
        Items { items, next: steps.next().map(|step| step.number.to_string()) }
    }
}

/// A step with its payloads.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct StepDetails {
    pub step: Step,
    pub input: Option<String>,
    pub output: Option<String>,
    pub failure: Option<Failure>,
}

/// An event of a history.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct HistoryEvent {
    /// Position in the history, from 0.
    pub index: u32,
    /// The message `HistoryEvent` of the protocol, in the JSON form of protobuf.
    #[schema(value_type = Object)]
    pub event: serde_json::Value,
}

impl HubView {
    pub async fn executions(&self, id: &str) -> Result<Vec<ExecutionInfo>, Status> {
        Ok(executions_of(
            &self.details(id).await?.take_record().ok_or_else(|| self.no_instance(id))?,
        ))
    }

    /// Returns an orchestration as it was at the end of an execution.
    pub async fn instance_in(&self, run: &Execution) -> Result<Instance, Status> {
        let instance = self.instance(run.instance_id()).await?;
        if run.executions.last().is_some_and(|current| current.execution_id == run.execution_id) {
            return Ok(instance);
        }
        let last = self.read_events(run, run.event_count.saturating_sub(1)).await?.pop();
        let end = match last.and_then(|it| wire::HistoryEvent::decode(it).ok()?.event_type) {
            Some(wire::history_event::EventType::ExecutionCompleted(end)) => end,
            _ => Default::default(),
        };
        // Each generation has its own input, and a replaced run can have another name too.
        let first = self.read_events(run, 0).await?.into_iter().take(2);
        let start = first
            .filter_map(|it| wire::HistoryEvent::decode(it).ok()?.event_type)
            .find_map(|it| match it {
                wire::history_event::EventType::ExecutionStarted(started) => Some(started),
                _ => None,
            });
        let (name, input) = match start {
            Some(start) => (start.name, start.input),
            None => (instance.name.clone(), None),
        };
        Ok(Instance {
            name,
            status: run.status,
            execution_id: run.execution_id.clone(),
            last_updated_at: run.ended_at.unwrap_or_default(),
            completed_at: run.ended_at,
            sizes: [
                input.as_ref().map(|it| it.len()),
                end.result.as_ref().map(|it| it.len()),
                None,
            ],
            input: self.visible(input),
            output: self.visible(end.result),
            custom_status: None,
            ending: None,
            hold: None,
            failure: end.failure_details.map(|failure| self.failure_of(failure)),
            ..instance
        })
    }

    /// Reads the steps of an orchestration's current execution.
    pub async fn execution(&self, id: &str) -> Result<Execution, Status> {
        self.execution_by_id(id, "").await
    }

    /// Reads the steps of one execution. The empty `execution` means the current one.
    pub async fn execution_by_id(&self, id: &str, execution: &str) -> Result<Execution, Status> {
        let mut attempts = 1;
        loop {
            match self.read_execution(id, execution).await {
                Err(status) if status.code() == tonic::Code::Aborted && attempts < ATTEMPTS => {
                    attempts += 1
                }
                result => return result,
            }
        }
    }

    /// Reads the steps of an execution. An empty `execution` means the current one.
    ///
    /// The history of a generation only grows, so its summary is cached. For example, a page that shows 10,000 steps reads only the
    /// new events at each refresh.
    async fn read_execution(&self, id: &str, execution: &str) -> Result<Execution, Status> {
        let mut details = self.details(id).await?;
        let record = details.take_record().ok_or_else(|| self.no_instance(id))?;
        let is_current = execution.is_empty() || execution == record.execution_id();
        let current = is_current.then_some(&record);
        let shown = if is_current {
            record.execution(self.api.now())
        } else {
            // The inbox belongs to the current execution.
            details.waiting.clear();
            details.retries.clear();
            details.unawaited.clear();
            let earlier =
                record.earlier().all().into_iter().rfind(|it| it.execution_id == execution);
            let missing =
                || Status::not_found(format!("{id} has no stored execution {execution:.100}"));
            earlier.cloned().ok_or_else(missing)?
        };
        let has_long_inbox = details.is_truncated();
        let key = (InstanceKey::new(self.id, id), shown.generation);
        let cached = self.shared().steps.0.lock().0.get(&key).cloned();
        let mut run = Execution {
            at: key.0.clone(),
            generation: shown.generation,
            status: shown.status().into(),
            is_terminating: is_current && record.is_terminating(),
            execution_id: shown.execution_id,
            executions: executions_of(&record),
            ended_at: current.map_or(Some(shown.ended), InstanceRecord::completed).map(Time),
            event_count: shown.history_events,
            history_bytes: shown.history_bytes,
            has_long_inbox,
            inbox: details.waiting,
            // Another caller may have stored a summary that is newer than this record and this inbox.
            summary: cached
                .filter(|summary| summary.event_count <= shown.history_events)
                .unwrap_or_default(),
        };
        while run.summary.event_count < run.event_count {
            let part = self.read_part(&run, run.summary.event_count).await?;
            Arc::make_mut(&mut run.summary).add_part(&part.events);
        }
        self.shared().steps.store(key, run.summary.clone());

        // The rest comes from the inbox and the record. It can change, so it is not cached.
        if !run.inbox.is_empty() {
            Arc::make_mut(&mut run.summary)
                .add_inbox(&run.inbox, run.status == InstanceStatus::Completed);
        }
        if !details.retries.is_empty() {
            Arc::make_mut(&mut run.summary).add_retries(details.retries);
        }
        if let Some(reset_at) = run.ended_at
            && !run.status.has_ended()
        {
            // A reset has replaced this execution while it was running, so its history has no end.
            Arc::make_mut(&mut run.summary).end(reset_at);
        }
        let Some(record) = current else { return Ok(run) };
        if let Some(unawaited) = record.unawaited().filter(|it| !it.dropped.is_empty()) {
            Arc::make_mut(&mut run.summary).mark_dropped(unawaited.dropped.clone());
        }
        if let dropped @ [_, ..] = record.history().dropped() {
            Arc::make_mut(&mut run.summary).mark_dropped_events(dropped);
        }
        if let Some(end) = record.postponed_end()
            && record.handler().is_some()
        {
            // Only the handler still runs.
            Arc::make_mut(&mut run.summary).end(Time(end.since));
        }
        if !details.unawaited.is_empty() {
            Arc::make_mut(&mut run.summary).add_unawaited(details.unawaited, run.generation);
        }
        for it in record.interventions().made() {
            let action = StepAction::ALL.into_iter().find(|action| action.stored() == it.control());
            if let Some(step) = Arc::make_mut(&mut run.summary).steps.get_mut(it.step as usize) {
                step.interventions
                    .extend(action.map(|action| Intervention { action, at: Time(it.time) }));
            }
        }
        Ok(run)
    }

    /// Reads the steps of an orchestration, including the workers of its open activities.
    pub async fn execution_with_leases(
        &self,
        id: &str,
        execution: &str,
    ) -> Result<Execution, Status> {
        let mut run = self.execution_by_id(id, execution).await?;
        self.add_leases(&mut run).await;
        Ok(run)
    }

    /// Adds to the oldest open activities whether they wait, or which worker has them. Only the leader knows this. If
    /// the leader does not answer, the steps stay unchanged.
    async fn add_leases(&self, run: &mut Execution) {
        let is_open =
            |step: &Step| step.kind == StepKind::Activity && step.state == StepState::Open;
        if !run.steps().iter().any(is_open) {
            return;
        }
        let Ok(mut leases) = self.api.activity_leases(&run.at).await else { return };
        for step in Arc::make_mut(&mut run.summary).steps.iter_mut().filter(|step| is_open(step)) {
            let Some(index) = leases.iter().position(|(task_id, _)| *task_id == step.event_id)
            else {
                continue;
            };
            match leases.remove(index).1 {
                ActivityState::Leased { since, worker } => {
                    (step.started_at, step.worker) = (Some(Time(since)), worker)
                }
                waiting => {
                    (step.started_at, step.waits_for_worker) = (None, true);
                    step.waits_for_limit = waiting == ActivityState::WaitsForLimit;
                }
            }
        }
    }

    async fn read_part(&self, run: &Execution, from: u32) -> Result<HistoryPart, Status> {
        let (at, generation, end) = (run.at.clone(), run.generation, run.event_count);
        let partition = self.api.0.partitions.of(self.id, &at.instance);
        let answer = read_partition(
            partition,
            GetHistoryPart { at, generation, from, end, bytes: PART_BYTES },
        )
        .await?;
        answer.part.ok_or_else(|| {
            Status::aborted("a new execution of the instance has begun; repeat the request")
        })
    }

    /// Returns at least one encoded event, beginning with the event `from`.
    async fn read_events(&self, run: &Execution, from: u32) -> Result<Vec<Bytes>, Status> {
        if let Some(in_inbox) = from.checked_sub(run.event_count) {
            return Ok(run.inbox.iter().skip(in_inbox as usize).cloned().collect());
        }
        let start = run.summary.part_start(from);
        Ok(self
            .read_part(run, start)
            .await?
            .events
            .into_iter()
            .skip((from - start) as usize)
            .collect())
    }

    /// Reads the payloads of the step with this number.
    pub async fn step(&self, run: &Execution, number: usize) -> Result<StepDetails, Status> {
        let details = self
            .step_details(run, run.steps().get(number..=number).unwrap_or_default())
            .await?
            .pop();
        details.ok_or_else(|| Status::not_found(format!("the execution has no step {number}")))
    }

    /// Reads the payloads of some steps.
    pub async fn step_details(
        &self,
        run: &Execution,
        steps: &[Step],
    ) -> Result<Vec<StepDetails>, Status> {
        let mut indices: Vec<_> = steps
            .iter()
            .flat_map(|step| step.last_event.into_iter().chain([step.first_event]))
            .collect();
        indices.sort_unstable();
        let (mut found, mut first, mut part) = (HashMap::new(), 0, Vec::new());
        for index in indices {
            if (index - first) as usize >= part.len() {
                (first, part) = (index, self.read_events(run, index).await?);
            }
            let event = part
                .get((index - first) as usize)
                .and_then(|it| wire::HistoryEvent::decode(it.clone()).ok());
            found.insert(
                index,
                event.and_then(|event| event.event_type).as_ref().map(contents).unwrap_or_default(),
            );
        }
        let details = steps.iter().map(|step| {
            let (input, _) = found.remove(&step.first_event).unwrap_or_default();
            let (output, failure) =
                step.last_event.and_then(|index| found.remove(&index)).unwrap_or_default();
            let failure = failure.map(|failure| self.failure_of(failure));
            StepDetails {
                step: step.clone(),
                input: self.visible(input),
                output: self.visible(output),
                failure,
            }
        });
        Ok(details.collect())
    }

    /// Returns at most `limit` events of a history, beginning with the event `from`. Returns fewer events if they are
    /// large, and none only at the end of the history.
    pub async fn events(
        &self,
        run: &Execution,
        from: u32,
        limit: usize,
    ) -> Result<Vec<HistoryEvent>, Status> {
        static EVENT: LazyLock<MessageDescriptor> = LazyLock::new(|| {
            let pool = DescriptorPool::decode(durahub_proto::DESCRIPTORS)
                .expect("the descriptors are valid");
            pool.get_message_by_name("HistoryEvent").expect("the protocol has history events")
        });
        if !self.shows_payloads {
            return Err(Status::permission_denied(
                "raw events contain payloads, so they require the role reader",
            ));
        }
        if from >= run.event_count {
            return Ok(Vec::new());
        }
        let (mut events, mut bytes) = (Vec::new(), 0);
        for (index, encoded) in (from..).zip(self.read_events(run, from).await?).take(limit) {
            bytes += encoded.len();
            // JSON cannot express every message, for example a time after the year 9999.
            let event = DynamicMessage::decode(EVENT.clone(), encoded)
                .ok()
                .and_then(|it| serde_json::to_value(it).ok());
            events.push(HistoryEvent {
                index,
                event: event.unwrap_or_else(|| serde_json::json!({ "unreadable": {} })),
            });
            if bytes >= PART_BYTES as usize {
                break;
            }
        }
        Ok(events)
    }
}
