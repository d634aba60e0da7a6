//! The public paths of `durahub_engine`. `tests/list-public-paths` writes this file.

names!(durahub_engine: ActionKey, Applied, Changes, Command, CommandResult, Effect, Event, EventExtension, FAIRNESS_TAG,
    HubId, InstanceKey, InstanceLimits, InstanceRecord, InstanceSizes, ListCursor, PRIORITY_RATIO, PRIORITY_TAG,
    PermitLedger, PermitRefusal, Rejection, Reply, Stamp, TaskRecord, View, WorkClass, apply, calendar, command,
    decode_answer, is_entity, parse_priority, read, repair, repartition, state, time);
names!(durahub_engine::Command: AddRuns, AdvanceJob, AdvanceSchedule, CallEntity, ClearHub, CompleteActivity,
    CompleteBatch, CompleteTurn, ControlStep, CountInstances, CreateHub, CreateJob, DeleteHub, DeleteSchedule, Deliver,
    FailBatch, FailTurn, FireTimers, ForceTerminate, ForgetHub, HoldTurn, IndexChildren, PauseSchedule, Purge,
    PurgeEntities, PutSchedule, RaiseEvent, RecordLostDelivery, Repair, Restart, Resume, Rewind, SendEvent, SetFrozen,
    SetHubSettings, SetJobState, SetLimit, SetRetention, SignalEntity, Start, Suspend, Sweep, Terminate, TruncateOutbox,
    UpdatePermits);
methods!(durahub_engine::Command: encoded_len, into_bytes, into_bytes_for, into_bytes_with_limits);
names!(durahub_engine::Effect: ActivityGivenUp, ActivityGone, ActivityReady, CallAnswered, CounterChanged, EntityReady,
    HoldEnded, HubGone, InstanceChanged, InstanceEnded, InstanceGone, InstanceStarted, JobChanged, LimitsChanged,
    MessageSent, PermitsChanged, RetentionSet, ScheduleChanged, SignalFailed, SweepDue, TimerSet, TurnReady);
names!(durahub_engine::Event: ChangedByJob, ChildWritten, ChildrenIndexed, CounterWritten, CountersSwept, DeliveryLost,
    EntityRemoved, EntityStateWritten, EntityWritten, EventKept, EventReceived, EventTaken, FrozenSet,
    GenerationDiscarded, HistoryAppended, HistoryMerged, HubClosed, HubCreated, HubDeleted, HubForgotten,
    InstanceRemoved, InstanceWritten, InstancesCounted, JobAdvanced, JobWritten, KeyExpired, KeyWritten, LeftoverSwept,
    LimitsWritten, MessageDelivered, MessageSent, MessagesTaken, PermitGranted, PermitsTakenOver, RequestSeen,
    RetentionSet, RowsDeleted, ScheduleWritten, TaskClosed, TaskOpened, TimerArmed, TimerCleared, WaitBegan, WaitEnded);
methods!(durahub_engine::EventExtension: run_micros);
methods!(durahub_engine::InstanceKey: is_entity);
methods!(durahub_engine::InstanceLimits: DEFAULT);
methods!(durahub_engine::InstanceRecord: calls_since, completed, completed_since, filter_version, first_generation,
    indexed_status, is_child, is_dispatchable, is_rewound, is_terminal, parent, parent_instance, parent_ref,
    set_indexed_status, set_status, start_id, start_timer, status);
methods!(durahub_engine::InstanceSizes: DEFAULT);
methods!(durahub_engine::PermitLedger: acquire, check, new, release, revision, used_counters);
names!(durahub_engine::Rejection: AlreadyExists, Ended, HubDeleted, HubFrozen, InboxFull, InstanceChanged,
    InvalidReusePolicy, KeyReused, KeysTooLarge, LocksLost, NoSchedule, NotEnded, NotFailed, NotFound, QueueFull,
    ScheduleChanged, ScheduleExists, StaleBatch, StalePermitOwner, StaleTurn, TaskNotOpen, Terminating, TooManyJobs,
    TooManyKeys, TooManyLimits, TooManyRuns, UnknownCommand);
names!(durahub_engine::Reply: BatchFailed, Done, EventSent, Held, Hub, Job, NotTerminated, Permits, Progress, Purged,
    Runs, Started);
names!(durahub_engine::calendar: Calendar, advance);
methods!(durahub_engine::calendar::Calendar: check_dates, new, times_after);
names!(durahub_engine::command: AddRuns, AdvanceJob, AdvanceSchedule, BatchId, COMMAND_SET, CallEntity, ClearHub,
    Command, CompleteActivity, CompleteBatch, CompleteTurn, ControlStep, CountInstances, CreateHub, CreateJob,
    DeleteHub, DeleteSchedule, Deliver, Delivery, FailBatch, FailTurn, Feature, FireTimers, ForceTerminate, ForgetHub,
    HoldTurn, IndexChildren, PauseSchedule, PermitRequest, Purge, PurgeEntities, PurgeTarget, PutSchedule, RaiseEvent,
    RecordLostDelivery, Repair, RepairOptions, RequestKey, Restart, Resume, RetentionTime, Revision, Rewind, SendEvent,
    SetFrozen, SetHubSettings, SetJobState, SetLimit, SetRetention, SignalEntity, Stamp, Start, StepControl, StepResult,
    Suspend, Sweep, TaskId, Terminate, TruncateOutbox, TurnId, UpdatePermits);
methods!(durahub_engine::command::AddRuns: overlap, set_overlap);
methods!(durahub_engine::command::AdvanceSchedule: next, planned);
methods!(durahub_engine::command::BatchId: at, through);
names!(durahub_engine::command::Command: AddRuns, AdvanceJob, AdvanceSchedule, CallEntity, ClearHub, CompleteActivity,
    CompleteBatch, CompleteTurn, ControlStep, CountInstances, CreateHub, CreateJob, DeleteHub, DeleteSchedule, Deliver,
    FailBatch, FailTurn, FireTimers, ForceTerminate, ForgetHub, HoldTurn, IndexChildren, PauseSchedule, Purge,
    PurgeEntities, PutSchedule, RaiseEvent, RecordLostDelivery, Repair, Restart, Resume, Rewind, SendEvent, SetFrozen,
    SetHubSettings, SetJobState, SetLimit, SetRetention, SignalEntity, Start, Suspend, Sweep, Terminate, TruncateOutbox,
    UpdatePermits);
methods!(durahub_engine::command::Command: encoded_len, into_bytes, into_bytes_for, into_bytes_with_limits);
methods!(durahub_engine::command::CompleteActivity: RUN_TIME_COMMAND_SET, retry_for, run_micros, time);
methods!(durahub_engine::command::CompleteBatch: TAGS_COMMAND_SET);
methods!(durahub_engine::command::CompleteTurn: INHERIT_COMMAND_SET, MERGE_COMMAND_SET, processed);
methods!(durahub_engine::command::ControlStep: control, set_control);
methods!(durahub_engine::command::CountInstances: COMMAND_SET);
methods!(durahub_engine::command::CreateJob: COMMAND_SET);
methods!(durahub_engine::command::Delivery: new, position);
names!(durahub_engine::command::Feature: AnnouncedStop, Backlogs, Cancels, ChangeWaits, ChildIndex, Counts,
    CustomStatusFilter, EntityDeletion, EntityExpiry, EntityStartTags, Extensions, FailedSignals, Families,
    FilterPatterns, FinalTerminations, Freezing, GoTokens, Hold, HubSettings, IdBytes, IdSettingInErrors, InheritedTags,
    JobMarks, Jobs, KeptEvents, KeyKinds, KeyedChanges, LargeEntityStates, LeaderClock, LeasesOfNames, Limits,
    LongEntityIds, LostDeliveries, MergedHistory, NextCustomStatus, PausedLimits, RankedPermits, RenewedTimers,
    RepairOptions, Repairs, RequestKeys, Retries, RunTimes, Schedules, SearchIndex, SeparateRuns, Speculation,
    StatedCommandSet, TerminateGeneration, TimeoutsAndBatches);
methods!(durahub_engine::command::Feature: command_set);
methods!(durahub_engine::command::ForceTerminate: GENERATION_COMMAND_SET, generation);
methods!(durahub_engine::command::Purge: created_before, created_from, ended_before, push_statuses, statuses);
methods!(durahub_engine::command::PutSchedule: COMMAND_SET);
methods!(durahub_engine::command::RecordLostDelivery: COMMAND_SET);
methods!(durahub_engine::command::RepairOptions: deferred_at);
methods!(durahub_engine::command::RetentionTime: milliseconds);
methods!(durahub_engine::command::Revision: of);
methods!(durahub_engine::command::SetJobState: set_state, state);
methods!(durahub_engine::command::SetLimit: COMMAND_SET);
names!(durahub_engine::command::StepControl: Complete, Fail, Fire, Resend);
methods!(durahub_engine::command::StepControl: from_i32, is_valid);
methods!(durahub_engine::command::TruncateOutbox: positions);
methods!(durahub_engine::command::TurnId: SPECULATION_COMMAND_SET, at, expected_event, through);
names!(durahub_engine::read: Batch, BatchBudget, BatchTooLarge, COUNTED_NAMES_MAX, ChildrenAnswer, CountsAnswer,
    DetailsAnswer, EarlierGenerations, EntityListFilter, EntityLock, EntitySlice, ExpectedEvent, GetChildren,
    GetCompletedRun, GetCounts, GetDetails, GetEntity, GetHead, GetHistoryPart, GetHubUsage, GetJobs, GetListedStates,
    GetParent, GetRequestKey, GetSchedules, GetState, GetTreeNodes, HistoryPart, JobsAnswer, ListEntities, ListFilter,
    ListInstances, ListLocks, ListOrder, ListSlice, ListedEntity, LockParty, LocksAnswer, OpenActivity, OpenCall,
    OpenItem, OpenSteps, OpenWorkScan, ParentAnswer, Query, RepeatedFailure, RequestKeyAnswer, StateAnswer,
    TextCondition, TextField, TextPattern, TimeRange, TreeNode, TreeNodeRef, TreeNodesAnswer, Turn, TurnBudget,
    TurnEvents, TurnTooLarge, answer, batch, batch_is_current, children, children_are_indexed, counts_are_complete,
    deleted_hubs, delivered, due_schedules, entity, entity_state, events, events_in, excerpt, frozen_hubs,
    has_instances, head, held_counts, hide_events, hub, hub_frozen, hubs, list, listed_state, message, metadata,
    newest_first, next_due, next_due_of_instances, next_schedule_due, open_work, outbox_after, outbox_receivers,
    permits, request_key, running_counts, running_jobs, short_error_type, state, sweep_due, task, termination,
    tree_node, turn, turn_is_current, turn_without_history, work_limits, wraps_step_error);
methods!(durahub_engine::read::ChildrenAnswer: next);
methods!(durahub_engine::read::DetailsAnswer: is_truncated);
methods!(durahub_engine::read::EntityListFilter: from, is_by_time, to);
methods!(durahub_engine::read::ExpectedEvent: of);
methods!(durahub_engine::read::GetJobs: number);
methods!(durahub_engine::read::GetSchedules: limit);
methods!(durahub_engine::read::ListFilter: as_of, before, error_type, from, includes_name_and_tags, includes_parent,
    includes_update, is_extended, is_held, is_retrying, is_root, matches, order, push_statuses, set_order, statuses,
    updated_before, version);
names!(durahub_engine::read::ListOrder: Created, Ended, Id);
methods!(durahub_engine::read::ListOrder: from_i32, is_valid);
methods!(durahub_engine::read::OpenActivity: task_id);
methods!(durahub_engine::read::OpenSteps: suspended_since, turn_since);
methods!(durahub_engine::read::OpenWorkScan: oldest_first, read_next);
methods!(durahub_engine::read::ParentAnswer: matters_for, may_need, set_status, status);
methods!(durahub_engine::read::StateAnswer: too_large);
methods!(durahub_engine::read::TextCondition: field, set_field);
names!(durahub_engine::read::TextField: CustomStatus, ErrorMessage, ErrorType, Id, Name, Parent, Tag, Version);
methods!(durahub_engine::read::TextField: from_i32, is_valid);
methods!(durahub_engine::read::TextPattern: matches);
methods!(durahub_engine::read::TimeRange: before, from);
methods!(durahub_engine::read::TreeNode: due_handler, more);
methods!(durahub_engine::read::TreeNodeRef: parent, root);
methods!(durahub_engine::read::TreeNodesAnswer: covered);
names!(durahub_engine::read::TurnEvents: Again, Expected, Inbox);
names!(durahub_engine::repair: ChildCheck, ChildNeed, Compensation, FilteredTurn, GetNextAttempts, GetRepair,
    NextAttemptsAnswer, Pairing, Preview, PreviewRefusal, RESET_TAG, RepairAnswer, StepChange, StepEffect, StepGroup,
    StepKind, StepRef, check_last_turn, filter_last_turn, is_nondeterminism, nondeterminism_in);
names!(durahub_engine::repair::ChildNeed: AnyResult, Ended, NewResult);
methods!(durahub_engine::repair::ChildNeed: from_i32, is_valid);
methods!(durahub_engine::repair::FilteredTurn: dropped);
methods!(durahub_engine::repair::GetRepair: due_handler, need, set_need);
methods!(durahub_engine::repair::Pairing: add, steps);
methods!(durahub_engine::repair::Preview: add, add_found, forgotten_senders, include, new, steps, take_checks,
    take_searches);
methods!(durahub_engine::repair::RepairAnswer: lost_handler, refusal, set_refusal, step);
names!(durahub_engine::repair::StepChange: Answers, Begins, Unlocks);
names!(durahub_engine::repair::StepEffect: ArrivesAgain, Dropped, FiresAtOnce, Forgotten, ReleasesLocks, Repeats,
    RunsAgain, SentAgain, StartsAgain, StaysFailed);
methods!(durahub_engine::repair::StepEffect: from_i32, is_valid);
methods!(durahub_engine::repair::StepGroup: effect, kind, set_effect, set_kind);
names!(durahub_engine::repair::StepKind: Activity, Child, EntityCall, EventReceived, EventSent, Lock, Rewind, Signal,
    Suspension, Termination, Timer);
methods!(durahub_engine::repair::StepKind: from_i32, is_valid, of);
methods!(durahub_engine::repair::StepRef: number);
names!(durahub_engine::repartition: Layout, Placement, RULES_VERSION, Repartition, RepartitionError, Row);
methods!(durahub_engine::repartition::Repartition: check_hubs, convert, deliver_next, finish, new);
names!(durahub_engine::repartition::RepartitionError: NoSuchHub, UnknownRow);
names!(durahub_engine::state: ActionKey, CLIENT_CALLER, ChildIndex, ChildRecord, CountCursor, CounterKey, CountsRecord,
    CriticalSection, DeletedHubRecord, DeliveredRecord, EARLIER_EXECUTIONS_MAX, EarlierExecution, EarlierProgress,
    EntityRecord, FailedSignals, GenerationRef, Hold, HubId, HubRecord, INTERVENTIONS_MAX, InstanceKey, InstanceRecord,
    Intervention, JOBS_KEPT, JobAction, JobProgress, JobRecord, JobSpec, JobState, KeyRecord, KeyUsage, LIMITS_MAX,
    LimitCounter, ListCursor, Lock, LockOwner, LockRequest, MessageRecord, NextAttempt, Operation, PermitKey,
    PermitRank, PermitRecord, PermitWaiter, PlannedRun, Position, QueueLane, QueuePosition, QueueRecord, QueuedRequest,
    RetentionRecord, RunRef, SKIPPED_KEPT, ScheduleRecord, SkipReason, SkippedInstance, Suspension, TaskRecord,
    TerminationCascade, TimerKind, TimerRecord, Tombstone, WAITING_RUNS_MAX, WorkLimit, WorkLimits, entity_id,
    entity_name, is_entity, is_terminal, message);
methods!(durahub_engine::state::ChildRecord: link);
methods!(durahub_engine::state::CountsRecord: add);
methods!(durahub_engine::state::CriticalSection: lock_owner);
methods!(durahub_engine::state::DeliveredRecord: position);
methods!(durahub_engine::state::EarlierExecution: set_status, start_id, status);
methods!(durahub_engine::state::EntityRecord: backlog, indexed_second, is_contended, is_empty, is_runnable);
methods!(durahub_engine::state::HubRecord: FROZEN, is_frozen);
methods!(durahub_engine::state::InstanceKey: is_entity);
methods!(durahub_engine::state::InstanceRecord: calls_since, completed, completed_since, filter_version,
    first_generation, indexed_status, is_child, is_dispatchable, is_rewound, is_terminal, parent, parent_instance,
    parent_ref, set_indexed_status, set_status, start_id, start_timer, status);
methods!(durahub_engine::state::Intervention: control, set_control);
names!(durahub_engine::state::JobAction: Purge, RaiseEvent, Reset, Restart, RestartWithNewId, Resume, Rewind, Suspend,
    Terminate);
methods!(durahub_engine::state::JobAction: applies_to, from_i32, is_valid, skips_children);
methods!(durahub_engine::state::JobRecord: set_state, state);
methods!(durahub_engine::state::JobSpec: action, set_action);
names!(durahub_engine::state::JobState: Finished, Paused, Running, Stopped);
methods!(durahub_engine::state::JobState: from_i32, has_ended, is_valid);
methods!(durahub_engine::state::KeyRecord: expires, is_answered);
methods!(durahub_engine::state::LockRequest: next);
methods!(durahub_engine::state::MessageRecord: to);
methods!(durahub_engine::state::NextAttempt: timer_id);
methods!(durahub_engine::state::Operation: key_id);
methods!(durahub_engine::state::PermitKey: kind, set_kind);
methods!(durahub_engine::state::PermitRank: tenant);
methods!(durahub_engine::state::PermitWaiter: deadline);
methods!(durahub_engine::state::PlannedRun: instance_id);
names!(durahub_engine::state::QueueLane: Main, Priority);
names!(durahub_engine::state::QueuedRequest: Lock, Operation);
methods!(durahub_engine::state::QueuedRequest: encoded_len);
methods!(durahub_engine::state::RetentionRecord: completed, failed, terminated);
methods!(durahub_engine::state::ScheduleRecord: active_runs, due, next);
names!(durahub_engine::state::SkipReason: ActiveDescendant, Child, ChildReplaced, InCriticalSection, InboxFull,
    LocksLost, NewSteps, NoSuchEvent, NoSuchStep, OpenEntityCall, RunningChild, Terminated, Terminating,
    UnsafeDescendant, WrongStatus);
methods!(durahub_engine::state::SkipReason: from_i32, is_valid);
methods!(durahub_engine::state::SkippedInstance: reason, set_reason);
methods!(durahub_engine::state::Suspension: position, resume_position);
names!(durahub_engine::state::TimerKind: Forget, Signal, Start, Timer);
methods!(durahub_engine::state::TimerKind: from_i32, is_valid);
methods!(durahub_engine::state::TimerRecord: kind, set_kind);
methods!(durahub_engine::state::WorkLimits: lease_of, matching, of);
names!(durahub_engine::state::message: ChildRef, ChildResultMessage, DeliveredRecord, MessageBody, MessageRecord,
    OperationMessage, OperationResultMessage, Parent, ParentRef, ReleaseMessage, RewindMessage, RunEndedMessage,
    StartMessage, StartRunMessage, TerminateChildrenMessage, TerminateMessage);
methods!(durahub_engine::state::message::ChildRef: item, of);
methods!(durahub_engine::state::message::DeliveredRecord: position);
names!(durahub_engine::state::message::MessageBody: ChildEnded, Lock, LockGranted, Operation, OperationEnded, Raise,
    Release, Rewind, RunEnded, Start, StartRun, Terminate, TerminateChildren);
methods!(durahub_engine::state::message::MessageBody: encoded_len);
methods!(durahub_engine::state::message::MessageRecord: to);
methods!(durahub_engine::state::message::OperationMessage: due);
methods!(durahub_engine::state::message::Parent: instance);
methods!(durahub_engine::state::message::RewindMessage: need, set_need);
methods!(durahub_engine::state::message::RunEndedMessage: set_status, status);
names!(durahub_engine::time: nanos, timestamp);
