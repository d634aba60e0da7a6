//! Queries: functions that read the rows of a partition through a [`View`](super::View). They change nothing.

mod actions;
mod answers;
mod counts;
mod descendants;
mod details;
mod ends;
mod entities;
mod entity;
mod entity_locks;
mod history;
mod holds;
mod hubs;
mod idle_entities;
mod inbox;
mod instance;
mod jobs;
mod list;
mod open_steps;
mod open_work;
mod outbox;
mod parent;
mod permits;
pub(crate) mod query;
mod restored;
mod retries;
mod retrying;
mod schedules;
mod speculation;
pub(crate) mod tombstones;
mod tree;
mod turn;

pub use actions::{AT_ONCE, next_due, next_skip, task};
pub(crate) use actions::{children, has_unawaited_activities, has_work_to_drop};
pub use answers::{CountRuns, GetCompletedRun, GetRequestKey, oldest_run};
pub(crate) use answers::{CountRunsAnswer, RequestKeyAnswer};
pub use counts::{COUNTED_NAMES_MAX, CountByName, GetCounts, counts_are_complete, held_counts};
pub(crate) use counts::{CountByNameAnswer, CountsAnswer};
pub(crate) use descendants::{
    ChildrenAnswer, earlier_generations, first_generation, has_earlier_generations,
};
pub use descendants::{EarlierGenerations, GetChildren, children_are_indexed};
pub use details::{DetailsAnswer, GetDetails, UnawaitedActivity};
pub use ends::{EndState, end_rules, end_rules_of, lacks_end_rules, oldest_compensations};
pub(crate) use ends::{
    current_deadline, due_handler, first_end_of, is_compensation, needs_person, next_end,
};
pub(crate) use entities::metadata;
pub use entities::{EntityListFilter, EntitySlice, ListedEntity};
#[cfg(test)]
pub(crate) use entity::queue;
pub use entity::{
    Batch, BatchBudget, BatchTooLarge, batch, batch_is_current, calls_in, entity, entity_state,
};
pub(crate) use entity::{first_in_main, lock_request_of, operations_of};
pub use entity_locks::{EntityLock, LockParty};
pub(crate) use history::last_events;
pub use history::{HistoryPart, events, first_events_in};
pub use holds::{FindQueuedEvents, GetHeldTurn, GetHolds, HoldGroup, QueuedEvent, held_instances};
pub(crate) use holds::{
    HeldTurnAnswer, HoldsAnswer, QueuedEventsAnswer, hash_queued_event, stored_event_hash,
};
pub(crate) use hubs::hub_closed;
pub use hubs::{deleted_hubs, frozen_hubs, has_instances, hub, hub_frozen, hubs};
pub use idle_entities::{Idleness, entities_changed_before, idleness};
pub(crate) use inbox::{
    first_event, first_position, inbox, inbox_one_by_one, inbox_positions, unprocessed_events,
};
pub use instance::{EXCERPT_LENGTH, excerpt, head, short_error_type, state, wraps_step_error};
pub(crate) use instance::{active, beginning_of, completion, input, root_cause};
pub(crate) use jobs::JobsAnswer;
pub use jobs::{GetJobs, running_jobs};
pub(crate) use list::listed_record;
pub use list::{
    END_CAUSES, ListFilter, ListNotes, ListOrder, ListSlice, TextCondition, TextField, TextPattern,
    TimeRange, list, search_index_percent,
};
pub use open_steps::{OpenActivity, OpenCall, OpenSteps, RepeatedFailure};
pub use open_work::{OpenItem, OpenWorkScan, open_work};
pub use outbox::{delivered, message, outbox_after, outbox_receivers};
pub use parent::{GetParent, ParentAnswer};
pub use permits::{permits, running_counts, work_limits};
pub use query::{
    GetEntity, GetHead, GetHistoryPart, GetHubUsage, GetListedStates, GetState, GetTreeNodes,
    ListEntities, ListInstances, ListLocks, LocksAnswer, Query, StateAnswer, TreeNodesAnswer,
    answer,
};
pub(crate) use restored::resuming_hubs;
pub use restored::{periods_begin, restore_marks};
pub use retries::{
    ListRetries, ListedRetry, RetriedActivity, RetryProgress, is_attempt_unwanted, oldest_retries,
};
pub(crate) use retries::{RetriesAnswer, is_in_backoff, retried_tasks};
pub use retrying::RetriedStep;
pub use schedules::{GetSchedules, due_schedules, next_schedule_due, schedules_after};
pub use speculation::ExpectedEvent;
pub(crate) use speculation::hash_event;
pub use tombstones::sweep_due;
pub(crate) use tombstones::{
    action_ranges, deletable_rows, entity_ranges, instance_ranges, tombstone_rows, tombstones,
};
pub use tree::{TreeNode, TreeNodeRef, tree_node};
pub(crate) use turn::{EVENT_OVERHEAD, current_turn, is_rewound};
pub use turn::{
    Turn, TurnBudget, TurnEvents, TurnTooLarge, hide_events, termination, turn, turn_is_current,
    turn_without_history,
};
#[cfg(test)]
pub(crate) use {actions::next_due_of_instances, answers::request_key};
