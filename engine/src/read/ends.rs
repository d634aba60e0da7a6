//! Reads cancels, deadlines and handlers.

use std::collections::BTreeMap;

use super::{has_unawaited_activities, has_work_to_drop, hub_closed, hub_frozen, periods_begin};
use crate::state::tables::{COMPENSATIONS, DUE_ENDS, END_RULES};
use crate::state::{
    CancelRecord, Deadline, EndRules, HandlerRef, HubId, InstanceKey, InstanceRecord, LateStop,
    Phase,
};
use crate::view::View;

/// What users see of the cancel, the deadline and the handler of an orchestration.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct EndState {
    /// See [`InstanceRecord::cancel`].
    #[prost(message, optional, boxed, tag = "1")]
    pub cancel: Option<Box<CancelRecord>>,
    /// The deadline, while it can still cancel the orchestration.
    #[prost(message, optional, tag = "2")]
    pub deadline: Option<Deadline>,
    /// See [`InstanceRecord::handler`].
    #[prost(message, optional, boxed, tag = "3")]
    pub handler: Option<Box<HandlerRef>>,
    /// See [`InstanceRecord::handler_of`].
    #[prost(string, optional, tag = "4")]
    pub handler_of: Option<String>,
    /// Set while the orchestration waits for its compensation: the time of its last turn.
    #[prost(int64, optional, tag = "5")]
    pub compensation_since: Option<i64>,
    /// See [`InstanceRecord::earlier_handlers`].
    #[prost(string, repeated, tag = "6")]
    pub earlier_handlers: Vec<String>,
    /// See [`InstanceRecord::undone_with`].
    #[prost(string, tag = "7")]
    pub undone_with: String,
    /// Whether activities of ended generations must still run.
    #[prost(bool, tag = "8")]
    pub has_unawaited_activities: bool,
    /// Number of such activities that were dropped.
    #[prost(uint64, tag = "9")]
    pub dropped_activities: u64,
    /// See [`InstanceRecord::is_waived`].
    #[prost(bool, tag = "10")]
    pub is_waived: bool,
    /// See [`EndRules::is_compensation`].
    #[prost(bool, tag = "11")]
    pub is_compensation: bool,
    /// Whether this is a handler that a person must repair or waive.
    #[prost(bool, tag = "12")]
    pub needs_person: bool,
    /// See [`InstanceRecord::late_stop`].
    #[prost(message, optional, tag = "13")]
    pub late_stop: Option<LateStop>,
}

impl EndState {
    /// Returns `None` if no field would be set.
    pub(super) fn of(
        view: &dyn View,
        at: &InstanceKey,
        record: &InstanceRecord,
    ) -> Option<Box<EndState>> {
        let state = EndState {
            cancel: record.requested_cancel().cloned().map(Box::new),
            deadline: current_deadline(view, at.hub, record),
            handler: record.handler().cloned().map(Box::new),
            handler_of: record.handler_of().map(str::to_owned),
            compensation_since: record.postponed_end().map(|it| it.since),
            earlier_handlers: record.earlier_handlers().to_vec(),
            undone_with: record.undone_with().to_owned(),
            has_unawaited_activities: has_unawaited_activities(view, at, record)
                || has_work_to_drop(view, at, record),
            is_waived: record.is_waived(),
            late_stop: record.late_stop(),
            is_compensation: is_compensation(view, at.hub, record),
            needs_person: needs_person(view, at.hub, record),
            dropped_activities: record.unawaited().map_or(0, |it| it.dropped_count),
        };
        (state != EndState::default()).then(|| Box::new(state))
    }
}

/// Returns the rules of all task hubs that have had any.
pub fn end_rules(view: &dyn View) -> BTreeMap<HubId, EndRules> {
    END_RULES.with(()).rows(view).into_iter().collect()
}

/// Returns `None` if the task hub has never had a rule.
pub fn end_rules_of(view: &dyn View, hub: HubId) -> Option<EndRules> {
    END_RULES.get(view, hub)
}

/// Reads the rules only for a handler or its descendant, so that other orchestrations cost no read.
fn rules_of_handler(view: &dyn View, hub: HubId, record: &InstanceRecord) -> Option<EndRules> {
    record.handler_of().map(|_| end_rules_of(view, hub).unwrap_or_default())
}

/// See [`EndRules::is_compensation`].
pub(crate) fn is_compensation(view: &dyn View, hub: HubId, record: &InstanceRecord) -> bool {
    rules_of_handler(view, hub, record).is_some_and(|rules| rules.is_compensation(record))
}

/// See [`InstanceRecord::needs_person`].
pub(crate) fn needs_person(view: &dyn View, hub: HubId, record: &InstanceRecord) -> bool {
    rules_of_handler(view, hub, record).is_some_and(|rules| record.needs_person(&rules))
}

/// If a compensation is due, returns the id of its handler. The orchestration is this handler, or its instance.
pub(crate) fn due_handler<'a>(
    view: &dyn View,
    at: &'a InstanceKey,
    record: &'a InstanceRecord,
) -> Option<&'a String> {
    let is_due = rules_of_handler(view, at.hub, record).is_some_and(|rules| record.is_due(&rules));
    if is_due { Some(&at.instance) } else { record.due_handler() }
}

/// Whether a partition needs a copy of these rules.
pub fn lacks_end_rules(view: &dyn View, hub: HubId, rules: &EndRules) -> bool {
    END_RULES.get(view, hub).is_none_or(|own| own.revision < rules.revision)
        && !hub_closed(view, hub)
}

pub(crate) fn current_deadline(
    view: &dyn View,
    hub: HubId,
    record: &InstanceRecord,
) -> Option<Deadline> {
    // Users still see the deadline while a termination waits for its turn.
    if record.deadline().is_none() || record.phase() > Phase::Terminating {
        return None;
    }
    let earliest_start = periods_begin(view, hub).unwrap_or(i64::MIN);
    END_RULES.get(view, hub)?.current_deadline(record, earliest_start)
}

/// Returns the earliest deadline or end of a grace in a task hub.
pub(crate) fn first_end_of(view: &dyn View, hub: HubId) -> Option<i64> {
    DUE_ENDS.with(hub).first_key(view).map(|(_, cursor)| cursor.time)
}

/// Like [`first_end_of`], for all task hubs that are not frozen. Also returns the task hub.
pub(crate) fn next_end(view: &dyn View) -> Option<(i64, HubId)> {
    let after = |hub: Option<HubId>| DUE_ENDS.with(()).after(hub).first_key(view);
    let firsts = std::iter::successors(after(None), |(hub, _)| after(Some(*hub)));
    firsts.filter(|(hub, _)| !hub_frozen(view, *hub)).map(|(hub, cursor)| (cursor.time, hub)).min()
}

/// Returns for each task hub since when an orchestration has waited for its compensation.
pub fn oldest_compensations(view: &dyn View) -> Vec<(HubId, i64)> {
    let after = |hub: Option<HubId>| COMPENSATIONS.with(()).after(hub).first_key(view);
    let firsts = std::iter::successors(after(None), |(hub, _)| after(Some(*hub)));
    firsts.map(|(hub, cursor)| (hub, cursor.time)).collect()
}
