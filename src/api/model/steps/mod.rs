//! The steps of an orchestration, their payloads, and the raw events of its history.
//!
//! The node reads a history in parts and keeps only a summary without payloads ([`summary`]). A history only grows, so
//! the next read of the same generation needs only the new events.

mod summary;

use std::collections::HashMap;
use std::sync::{Arc, LazyLock};

use bytes::Bytes;
use durahub_proto::wire;
use parking_lot::Mutex;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor};
use serde::Serialize;
use tonic::Status;
use utoipa::ToSchema;

use super::{Failure, HubView, InstanceStatus, Time};
use crate::api::read_partition;
use crate::engine::InstanceKey;
use crate::engine::read::{GetHistoryPart, HistoryPart};
use summary::{HistorySummary, contents};

pub(crate) use summary::{Step, StepKind, StepState};

/// A read takes no further history rows after this number of bytes.
const PART_BYTES: u32 = 128 << 10;

/// The cache is emptied when it contains this many steps, which take about 32 MiB.
const CACHED_STEPS_MAX: usize = 120_000;

/// Number of attempts to read a history. An attempt fails if a new generation begins during the read.
const ATTEMPTS: usize = 5;

/// Summaries by instance and generation, and the number of their steps.
#[derive(Default)]
pub(super) struct StepCache(Mutex<(HashMap<(InstanceKey, u64), Arc<HistorySummary>>, usize)>);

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

/// The current generation of an orchestration.
#[derive(Clone)]
pub(crate) struct Execution {
    at: InstanceKey,
    generation: u64,
    pub(crate) status: InstanceStatus,
    pub(crate) ended_at: Option<Time>,
    /// Whether a termination waits for the next turn.
    pub(crate) is_terminating: bool,
    /// Number of events in the history.
    pub(crate) event_count: u32,
    pub(crate) history_bytes: u64,
    /// Whether the steps lack some events of a long inbox.
    pub(crate) has_long_inbox: bool,
    /// The first events of the inbox. Steps refer to them with the numbers that follow those of the history.
    inbox: Vec<Bytes>,
    summary: Arc<HistorySummary>,
}

impl Execution {
    pub(crate) fn instance_id(&self) -> &str {
        &self.at.instance
    }

    /// Beginning of this execution. After a continue-as-new, this time is later than the creation of the instance.
    pub(crate) fn began_at(&self) -> Time {
        self.summary.began_at
    }

    /// All steps in the order in which they began.
    pub(crate) fn steps(&self) -> &[Step] {
        &self.summary.steps
    }
}

/// A step with its payloads.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StepDetails {
    pub(crate) step: Step,
    pub(crate) input: Option<String>,
    pub(crate) output: Option<String>,
    pub(crate) failure: Option<Failure>,
}

/// An event of a history.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct HistoryEvent {
    /// Position in the history, from 0.
    pub(crate) index: u32,
    /// The message `HistoryEvent` of the protocol, in the JSON form of protobuf.
    #[schema(value_type = Object)]
    pub(crate) event: serde_json::Value,
}

impl HubView {
    /// Reads the steps of an orchestration.
    pub(crate) async fn execution(&self, id: &str) -> Result<Execution, Status> {
        let mut attempts = 1;
        loop {
            match self.read_execution(id).await {
                Err(status) if status.code() == tonic::Code::Aborted && attempts < ATTEMPTS => {
                    attempts += 1
                }
                result => return result,
            }
        }
    }

    async fn read_execution(&self, id: &str) -> Result<Execution, Status> {
        let details = self.details(id).await?;
        let has_long_inbox = details.is_truncated();
        let record = details.record.ok_or_else(|| self.no_instance(id))?;
        let key = (InstanceKey::new(self.id, id), record.generation);
        let cached = self.shared().steps.0.lock().0.get(&key).cloned();
        let mut run = Execution {
            at: key.0.clone(),
            generation: record.generation,
            status: record.status().into(),

            ended_at: record.completed.map(Time),
            is_terminating: record.terminating,
            event_count: record.history_events,
            history_bytes: record.history_bytes,
            has_long_inbox,
            inbox: details.waiting,
            // Another caller may have stored a summary that is newer than this record and this inbox.
            summary: cached
                .filter(|summary| summary.event_count <= record.history_events)
                .unwrap_or_default(),
        };
        while run.summary.event_count < run.event_count {
            let part = self.read_part(&run, run.summary.event_count).await?;
            Arc::make_mut(&mut run.summary).add_part(&part.events);
        }
        self.shared().steps.store(key, run.summary.clone());
        if !run.inbox.is_empty() {
            Arc::make_mut(&mut run.summary).add_inbox(&run.inbox);
        }
        Ok(run)
    }

    /// Reads the steps of an orchestration, including the workers of its open activities.
    pub(crate) async fn execution_with_leases(&self, id: &str) -> Result<Execution, Status> {
        let mut run = self.execution(id).await?;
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
            let (_, lease) = leases.remove(index);
            step.waits_for_worker = lease.is_none();
            (step.started_at, step.worker) =
                lease.map_or((None, None), |(since, worker)| (Some(Time(since)), worker));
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
    pub(crate) async fn step(&self, run: &Execution, number: usize) -> Result<StepDetails, Status> {
        let details = self
            .step_details(run, run.steps().get(number..=number).unwrap_or_default())
            .await?
            .pop();
        details
            .ok_or_else(|| Status::not_found(format!("the current execution has no step {number}")))
    }

    /// Reads the payloads of some steps.
    pub(crate) async fn step_details(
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
    pub(crate) async fn events(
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
