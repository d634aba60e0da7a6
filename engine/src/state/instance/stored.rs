//! The stored form of an instance record, and the conversions between both forms.
//!
//! The message is flat, because each release has added fields to it. Replicas of two versions compare their rows, so each stored
//! record must come back with the same bytes. In tests, each read of a row checks this.

use std::collections::BTreeMap;

use bytes::Bytes;
use durahub_proto::Text;
use durahub_proto::wire::{self, OrchestrationStatus};
use prost::Message as _;

use super::generation::Generation;
use super::life::{Code, Life, Standing};
use super::progress::{Period, Progress};
use super::round::Round;
use super::{
    EarlierExecution, EarlierExecutions, ExternalEvents, HandlerRole, HistorySize, Identity,
    Indexed, InstanceRecord, Intervention, Interventions, KeptEvents, NextAttempt, Origin,
    PendingSteps, RepairState, Retries, Suspension, TerminationCascade,
};
use crate::state::keys::Value;
use crate::state::message::{ChildRef, Parent};
use crate::state::{
    Ancestors, Backlog, CancelRecord, CriticalSection, Deadline, EarlierChildren, FORMAT,
    HandlerRef, Hold, LateStop, PostponedEnd, Receipt, RepairTurn, RunRef, Unawaited,
};

/// An [`InstanceRecord`] in a row, or in the answer to a query. The groups of the record explain the fields.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct StoredInstance {
    #[prost(uint32, tag = "1")]
    pub(crate) format: u32,
    #[prost(string, tag = "2")]
    pub(crate) name: String,
    #[prost(message, optional, tag = "3")]
    pub(crate) version: Option<Text>,
    #[prost(enumeration = "OrchestrationStatus", tag = "4")]
    pub(crate) status: i32,
    #[prost(int64, tag = "5")]
    pub(crate) created: i64,
    #[prost(int64, tag = "6")]
    pub(crate) updated: i64,
    #[prost(int64, optional, tag = "7")]
    pub(crate) completed: Option<i64>,
    #[prost(string, tag = "8")]
    pub(crate) execution_id: String,
    #[prost(uint64, tag = "9")]
    pub(crate) generation: u64,
    #[prost(message, optional, tag = "10")]
    pub(crate) scheduled_start: Option<prost_types::Timestamp>,
    #[prost(uint64, optional, tag = "11")]
    pub(crate) start_timer: Option<u64>,
    #[prost(btree_map = "string, string", tag = "12")]
    pub(crate) tags: BTreeMap<String, String>,
    #[prost(message, optional, tag = "13")]
    pub(crate) parent: Option<wire::ParentInstanceInfo>,
    #[prost(uint32, tag = "14")]
    pub(crate) history_events: u32,
    #[prost(uint64, tag = "15")]
    pub(crate) history_bytes: u64,
    #[prost(uint32, tag = "16")]
    pub(crate) last_chunk: u32,
    #[prost(message, optional, tag = "17")]
    pub(crate) custom_status: Option<Text>,
    #[prost(message, optional, tag = "18")]
    pub(crate) span: Option<wire::OrchestrationTraceContext>,
    #[prost(message, optional, tag = "19")]
    pub(crate) parent_trace: Option<wire::TraceContext>,
    #[prost(message, optional, tag = "20")]
    pub(crate) suspension: Option<Suspension>,
    #[prost(bool, tag = "21")]
    pub(crate) terminating: bool,
    #[prost(int64, tag = "22")]
    pub(crate) clock: i64,
    #[prost(uint64, tag = "23")]
    pub(crate) next_number: u64,
    #[prost(bool, tag = "24")]
    pub(crate) has_run: bool,
    #[prost(message, optional, tag = "30")]
    pub(crate) link: Option<ChildRef>,
    #[prost(message, optional, tag = "31")]
    pub(crate) termination_cascade: Option<TerminationCascade>,
    #[prost(uint32, repeated, tag = "32")]
    pub(crate) hidden: Vec<u32>,
    #[prost(bool, tag = "33")]
    pub(crate) rewinding: bool,
    #[prost(message, optional, tag = "60")]
    pub(crate) critical_section: Option<CriticalSection>,
    #[prost(uint32, tag = "50")]
    pub(crate) raised_events: u32,
    #[prost(uint32, tag = "51")]
    pub(crate) pending: u32,
    #[prost(enumeration = "OrchestrationStatus", optional, tag = "40")]
    pub(crate) indexed_status: Option<i32>,
    #[prost(message, optional, boxed, tag = "70")]
    pub(crate) run: Option<Box<RunRef>>,
    #[prost(message, repeated, tag = "80")]
    pub(crate) earlier: Vec<EarlierExecution>,
    #[prost(uint64, optional, tag = "81")]
    pub(crate) first_generation: Option<u64>,
    #[prost(message, optional, boxed, tag = "82")]
    pub(crate) hold: Option<Box<Hold>>,
    #[prost(bool, tag = "83")]
    pub(crate) is_counted_as_held: bool,
    #[prost(message, repeated, tag = "84")]
    pub(crate) interventions: Vec<Intervention>,
    #[prost(uint32, tag = "85")]
    pub(crate) last_job: u32,
    #[prost(string, optional, tag = "86")]
    pub(crate) start_id: Option<String>,
    #[prost(message, optional, tag = "94")]
    pub(crate) next_custom_status: Option<Text>,
    #[prost(uint32, tag = "87")]
    pub(crate) kept_events: u32,
    #[prost(bool, tag = "88")]
    pub(crate) keeps_results: bool,
    #[prost(uint64, optional, tag = "89")]
    pub(crate) calls_since: Option<u64>,
    #[prost(bool, tag = "90")]
    pub(crate) has_deferred_children: bool,
    #[prost(message, repeated, tag = "91")]
    pub(crate) next_attempts: Vec<NextAttempt>,
    #[prost(uint64, tag = "92")]
    pub(crate) kept_bytes: u64,
    #[prost(uint32, tag = "93")]
    pub(crate) dropped_events: u32,
    #[prost(uint64, tag = "95")]
    pub(crate) event_bytes: u64,
    #[prost(message, optional, boxed, tag = "96")]
    pub(crate) backlog: Option<Box<Backlog>>,
    #[prost(uint32, tag = "97")]
    pub(crate) open_calls: u32,
    #[prost(bytes = "bytes", tag = "98")]
    pub(crate) start_hash: Bytes,
    #[prost(btree_map = "int32, int64", tag = "99")]
    pub(crate) renewed_timers: BTreeMap<i32, i64>,
    #[prost(message, optional, boxed, tag = "100")]
    pub(crate) cancel: Option<Box<CancelRecord>>,
    #[prost(message, optional, tag = "101")]
    pub(crate) deadline: Option<Deadline>,
    #[prost(message, optional, boxed, tag = "102")]
    pub(crate) handler: Option<Box<HandlerRef>>,
    #[prost(message, optional, tag = "103")]
    pub(crate) handler_of: Option<String>,
    #[prost(string, repeated, tag = "104")]
    pub(crate) earlier_handlers: Vec<String>,
    #[prost(uint64, tag = "105")]
    pub(crate) report_bytes: u64,
    #[prost(message, optional, boxed, tag = "106")]
    pub(crate) compensation: Option<Box<PostponedEnd>>,
    #[prost(string, tag = "107")]
    pub(crate) undone_with: String,
    #[prost(message, optional, boxed, tag = "108")]
    pub(crate) ancestors: Option<Box<Ancestors>>,
    #[prost(bool, tag = "109")]
    pub(crate) has_begun_step: bool,
    #[prost(bool, tag = "110")]
    pub(crate) starts_no_handler: bool,
    #[prost(message, repeated, tag = "111")]
    pub(crate) receipts: Vec<Receipt>,
    #[prost(message, optional, tag = "112")]
    pub(crate) earlier_children: Option<EarlierChildren>,
    #[prost(bool, tag = "113")]
    pub(crate) keeps_activities: bool,
    #[prost(message, optional, boxed, tag = "114")]
    pub(crate) unawaited: Option<Box<Unawaited>>,
    #[prost(string, repeated, tag = "115")]
    pub(crate) waived_handlers: Vec<String>,
    #[prost(bool, tag = "116")]
    pub(crate) awaits_consent: bool,
    #[prost(uint64, tag = "117")]
    pub(crate) retries_from: u64,
    #[prost(bool, tag = "118")]
    pub(crate) is_waived: bool,
    #[prost(bool, tag = "119")]
    pub(crate) hears_of_waiver: bool,
    #[prost(int32, repeated, tag = "120")]
    pub(crate) overtaken_tasks: Vec<i32>,
    #[prost(bool, tag = "121")]
    pub(crate) is_outdated: bool,
    #[prost(int64, tag = "122")]
    pub(crate) last_repair: i64,
    #[prost(message, optional, tag = "123")]
    pub(crate) late_stop: Option<LateStop>,
    #[prost(message, optional, tag = "124")]
    pub(crate) events_of_handler: Option<u32>,
    #[prost(bool, tag = "125")]
    pub(crate) reports_ends: bool,
    #[prost(message, optional, tag = "126")]
    pub(crate) unanswered_timer: Option<u64>,
    #[prost(uint64, tag = "127")]
    pub(crate) overtaken_below: u64,
    #[prost(message, optional, boxed, tag = "128")]
    pub(crate) repair_turn: Option<Box<RepairTurn>>,
    #[prost(bool, tag = "129")]
    pub(crate) lacks_requests: bool,
    #[prost(message, repeated, tag = "130")]
    pub(crate) kept_generations: Vec<EarlierExecution>,
    #[prost(message, repeated, tag = "131")]
    pub(crate) replaced_runs: Vec<EarlierExecution>,
    #[prost(uint64, tag = "132")]
    pub(crate) run_since: u64,
    #[prost(message, optional, boxed, tag = "133")]
    pub(crate) postponed_turn: Option<Box<RepairTurn>>,
    #[prost(bool, tag = "134")]
    pub(crate) is_ended_by_event: bool,
    #[prost(uint64, tag = "135")]
    pub(crate) omitted_bytes: u64,
    #[prost(uint64, tag = "136")]
    pub(crate) message_bytes: u64,
    #[prost(uint32, repeated, tag = "137")]
    pub(crate) dropped_from_history: Vec<u32>,
    #[prost(fixed64, optional, tag = "138")]
    pub(crate) status_before_failure: Option<u64>,
}

impl InstanceRecord {
    /// For the tests of other packages: a running orchestration with a history of this size, and with `pending` open steps.
    pub fn with_history(history_events: u32, history_bytes: u64, pending: u32) -> InstanceRecord {
        StoredInstance { history_events, history_bytes, pending, ..Default::default() }.into()
    }
}

impl Value for InstanceRecord {
    fn from_row(row: Bytes) -> InstanceRecord {
        let stored = StoredInstance::from_row(row);
        #[cfg(any(test, feature = "testing"))]
        assert!(stored.is_legal(), "a stored record has an illegal combination: {stored:?}");
        stored.into()
    }

    fn to_row(&self) -> Bytes {
        self.clone().into_row()
    }
}

impl InstanceRecord {
    /// Like `to_row`, without a copy.
    pub(crate) fn into_row(self) -> Bytes {
        StoredInstance::from(self).to_row()
    }

    /// The size of its row.
    pub(crate) fn stored_bytes(&self) -> usize {
        StoredInstance::from(self.clone()).encoded_len()
    }
}

impl StoredInstance {
    /// Whether a record has a place for all values. Only tests ask, because in the product a panic would end all replicas.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn is_legal(&self) -> bool {
        StoredInstance::from(InstanceRecord::from(self.clone())) == *self
    }
}

/// The stored fields of [`Life`], without the status.
#[derive(Default)]
struct FlatLife {
    completed: Option<i64>,
    suspension: Option<Suspension>,
    terminating: bool,
    hold: Option<Box<Hold>>,
    repair_turn: Option<Box<RepairTurn>>,
    cancel: Option<Box<CancelRecord>>,
    end: Option<Box<PostponedEnd>>,
    handler: Option<Box<HandlerRef>>,
    late_stop: Option<LateStop>,
}

impl FlatLife {
    fn into_life(self, status: OrchestrationStatus) -> Life {
        use OrchestrationStatus::{Completed, Failed, Pending, Terminated};
        let FlatLife { hold, repair_turn, late_stop, .. } = self;
        let time = self.completed.unwrap_or_default();
        let standing = match self.suspension {
            Some(suspension) => Standing::Suspended(suspension),
            None if status == Pending => Standing::Pending,
            None => Standing::Running,
        };
        match (status, self.cancel, self.end, self.handler) {
            (Completed, ..) => Life::Completed { time },
            (Failed, .., handler) => Life::Failed { time, handler, late_stop },
            (Terminated, None, _, handler) => Life::Terminated { time, handler },
            (Terminated, Some(cancel), _, handler) => {
                Life::Cancelled { time, cancel, handler, late_stop }
            }
            (_, None, ..) if self.terminating => {
                Life::Terminating(Code { standing, hold, repair_turn })
            }
            (_, None, ..) => Life::Active(Code { standing, hold, repair_turn }),
            (_, Some(cancel), None, _) => Life::Cancelling { standing, cancel, late_stop },
            (_, Some(cancel), Some(end), None) => Life::Stopping { cancel, end, late_stop },
            (_, Some(cancel), Some(end), Some(handler)) => {
                Life::Compensating { cancel, end, handler, late_stop }
            }
        }
    }

    fn of(life: Life) -> FlatLife {
        let suspension_in = |standing| match standing {
            Standing::Suspended(suspension) => Some(suspension),
            Standing::Pending | Standing::Running => None,
        };
        let empty =
            FlatLife { terminating: matches!(life, Life::Terminating(_)), ..Default::default() };
        match life {
            Life::Active(code) | Life::Terminating(code) => {
                let Code { standing, hold, repair_turn } = code;
                FlatLife { suspension: suspension_in(standing), hold, repair_turn, ..empty }
            }
            Life::Cancelling { standing, cancel, late_stop } => {
                let suspension = suspension_in(standing);
                FlatLife { suspension, cancel: Some(cancel), late_stop, ..empty }
            }
            Life::Stopping { cancel, end, late_stop } => {
                FlatLife { cancel: Some(cancel), end: Some(end), late_stop, ..empty }
            }
            Life::Compensating { cancel, end, handler, late_stop } => {
                let handler = Some(handler);
                FlatLife { cancel: Some(cancel), end: Some(end), handler, late_stop, ..empty }
            }
            Life::Completed { time } => FlatLife { completed: Some(time), ..empty },
            Life::Failed { time, handler, late_stop } => {
                FlatLife { completed: Some(time), handler, late_stop, ..empty }
            }
            Life::Terminated { time, handler } => {
                FlatLife { completed: Some(time), handler, ..empty }
            }
            Life::Cancelled { time, cancel, handler, late_stop } => FlatLife {
                completed: Some(time),
                cancel: Some(cancel),
                handler,
                late_stop,
                ..empty
            },
        }
    }
}

impl From<StoredInstance> for InstanceRecord {
    fn from(stored: StoredInstance) -> InstanceRecord {
        let status = stored.status();
        let life = FlatLife {
            completed: stored.completed,
            suspension: stored.suspension,
            terminating: stored.terminating,
            hold: stored.hold,
            repair_turn: stored.repair_turn,
            cancel: stored.cancel,
            end: stored.compensation,
            handler: stored.handler,
            late_stop: stored.late_stop,
        };
        InstanceRecord {
            earlier: EarlierExecutions {
                predecessors: stored.earlier,
                kept_generations: stored.kept_generations,
                replaced_runs: stored.replaced_runs,
            },
            identity: Identity {
                name: stored.name,
                version: stored.version,
                tags: stored.tags,
                created: stored.created,
                scheduled_start: stored.scheduled_start,
                parent_trace: stored.parent_trace,
                origin: Origin {
                    parent: stored
                        .parent
                        .zip(stored.link)
                        .map(|(info, link)| Parent { info, link }),
                    start_id: stored.start_id,
                    start_hash: stored.start_hash,
                    ancestors: stored.ancestors,
                    run: stored.run,
                },
            },
            handler_role: stored.handler_of.map(|instance| HandlerRole {
                instance,
                has_begun_step: stored.has_begun_step,
                is_waived: stored.is_waived,
                awaits_consent: stored.awaits_consent,
                hears_of_waiver: stored.hears_of_waiver,
            }),
            progress: Progress {
                first_generation: stored.first_generation,
                has_run: stored.has_run,
                clock: stored.clock,
                custom_status: stored.custom_status,
                reports_ends: stored.reports_ends,
                earlier_children: stored.earlier_children,
                unawaited: stored.unawaited,
                starts_no_handler: stored.starts_no_handler,
                receipts: stored.receipts,
                last_job: stored.last_job,
                last_repair: stored.last_repair,
                waived_handlers: stored.waived_handlers,
                is_outdated: stored.is_outdated,
            },
            period: Period { span: stored.span, deadline: stored.deadline },
            round: Round {
                next_number: stored.next_number,
                start_timer: stored.start_timer,
                next_custom_status: stored.next_custom_status,
                termination_cascade: stored.termination_cascade,
                earlier_handlers: stored.earlier_handlers,
                report_bytes: stored.report_bytes,
                run_since: stored.run_since,
                status_before_failure: stored.status_before_failure,
            },
            generation: Generation {
                number: stored.generation,
                execution_id: stored.execution_id,
                updated: stored.updated,
                keeps_activities: stored.keeps_activities,
                message_bytes: stored.message_bytes,
                undone_with: stored.undone_with,

                history: HistorySize {
                    events: stored.history_events,
                    bytes: stored.history_bytes,
                    last_chunk: stored.last_chunk,
                    hidden: stored.hidden,
                    dropped: stored.dropped_from_history,
                    omitted_bytes: stored.omitted_bytes,
                },
                events: ExternalEvents {
                    unprocessed: stored.raised_events,
                    bytes: stored.event_bytes,
                    backlog: stored.backlog,
                },
                steps: PendingSteps {
                    pending: stored.pending,
                    open_calls: stored.open_calls,
                    calls_since: stored.calls_since,
                    critical_section: stored.critical_section,
                },
                retries: Retries {
                    ended_below: stored.retries_from,
                    is_ended_by_event: stored.is_ended_by_event,
                    overtaken_tasks: stored.overtaken_tasks,
                    unanswered_timer: stored.unanswered_timer,
                    overtaken_below: stored.overtaken_below,
                },
                repair: RepairState {
                    is_rewinding: stored.rewinding,
                    lacks_requests: stored.lacks_requests,
                    renewed_timers: stored.renewed_timers,
                    has_deferred_children: stored.has_deferred_children,
                    postponed_turn: stored.postponed_turn,
                },
                interventions: Interventions {
                    made: stored.interventions,
                    next_attempts: stored.next_attempts,
                },
                kept: KeptEvents {
                    count: stored.kept_events,
                    bytes: stored.kept_bytes,
                    dropped: stored.dropped_events,
                    keeps_results: stored.keeps_results,
                    given_to_handler: stored.events_of_handler,
                },
            },
            life: life.into_life(status),
            indexed: Indexed { status: stored.indexed_status, is_held: stored.is_counted_as_held },
        }
    }
}

impl From<InstanceRecord> for StoredInstance {
    fn from(record: InstanceRecord) -> StoredInstance {
        let status = record.status().into();
        let InstanceRecord {
            earlier,
            identity,
            handler_role,
            progress,
            period,
            round,
            generation,
            life,
            indexed,
        } = record;
        let Generation { history, events, steps, retries, repair, interventions, kept, .. } =
            generation;
        let (origin, life) = (identity.origin, FlatLife::of(life));
        let (parent, link) = origin.parent.map(|Parent { info, link }| (info, link)).unzip();
        let has_role = handler_role.is_some();
        let role = handler_role.unwrap_or_default();
        StoredInstance {
            format: FORMAT,
            status,
            parent,
            link,
            handler_of: has_role.then_some(role.instance),
            earlier: earlier.predecessors,
            kept_generations: earlier.kept_generations,
            replaced_runs: earlier.replaced_runs,
            name: identity.name,
            version: identity.version,
            tags: identity.tags,
            created: identity.created,
            scheduled_start: identity.scheduled_start,
            parent_trace: identity.parent_trace,
            start_id: origin.start_id,
            start_hash: origin.start_hash,
            ancestors: origin.ancestors,
            run: origin.run,
            first_generation: progress.first_generation,
            has_run: progress.has_run,
            clock: progress.clock,
            custom_status: progress.custom_status,
            reports_ends: progress.reports_ends,
            earlier_children: progress.earlier_children,
            unawaited: progress.unawaited,
            starts_no_handler: progress.starts_no_handler,
            receipts: progress.receipts,
            last_job: progress.last_job,
            last_repair: progress.last_repair,
            waived_handlers: progress.waived_handlers,
            is_outdated: progress.is_outdated,
            span: period.span,
            deadline: period.deadline,
            next_number: round.next_number,
            start_timer: round.start_timer,
            next_custom_status: round.next_custom_status,
            termination_cascade: round.termination_cascade,
            earlier_handlers: round.earlier_handlers,
            report_bytes: round.report_bytes,
            run_since: round.run_since,
            status_before_failure: round.status_before_failure,
            generation: generation.number,
            execution_id: generation.execution_id,
            updated: generation.updated,
            keeps_activities: generation.keeps_activities,
            message_bytes: generation.message_bytes,
            undone_with: generation.undone_with,
            history_events: history.events,
            history_bytes: history.bytes,
            last_chunk: history.last_chunk,
            hidden: history.hidden,
            dropped_from_history: history.dropped,
            omitted_bytes: history.omitted_bytes,
            raised_events: events.unprocessed,
            event_bytes: events.bytes,
            backlog: events.backlog,
            pending: steps.pending,
            open_calls: steps.open_calls,
            calls_since: steps.calls_since,
            critical_section: steps.critical_section,
            retries_from: retries.ended_below,
            is_ended_by_event: retries.is_ended_by_event,
            overtaken_tasks: retries.overtaken_tasks,
            unanswered_timer: retries.unanswered_timer,
            overtaken_below: retries.overtaken_below,
            rewinding: repair.is_rewinding,
            lacks_requests: repair.lacks_requests,
            renewed_timers: repair.renewed_timers,
            has_deferred_children: repair.has_deferred_children,
            postponed_turn: repair.postponed_turn,
            interventions: interventions.made,
            next_attempts: interventions.next_attempts,
            kept_events: kept.count,
            kept_bytes: kept.bytes,
            dropped_events: kept.dropped,
            keeps_results: kept.keeps_results,
            events_of_handler: kept.given_to_handler,
            completed: life.completed,
            suspension: life.suspension,
            terminating: life.terminating,
            hold: life.hold,
            repair_turn: life.repair_turn,
            cancel: life.cancel,
            compensation: life.end,
            handler: life.handler,
            late_stop: life.late_stop,
            indexed_status: indexed.status,
            is_counted_as_held: indexed.is_held,
            has_begun_step: role.has_begun_step,
            is_waived: role.is_waived,
            awaits_consent: role.awaits_consent,
            hears_of_waiver: role.hears_of_waiver,
        }
    }
}
