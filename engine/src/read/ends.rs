//! Reads cancels, deadlines and handlers.

use std::collections::BTreeMap;

use super::{hub_closed, hub_frozen};
use crate::state::tables::{DUE_ENDS, END_RULES};
use crate::state::{CancelRecord, Deadline, EndRules, HandlerRef, HubId, InstanceRecord};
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
}

impl EndState {
    /// Returns `None` if no field would be set.
    pub(super) fn of(
        view: &dyn View,
        hub: HubId,
        record: &InstanceRecord,
    ) -> Option<Box<EndState>> {
        let state = EndState {
            cancel: record.cancel.clone(),
            deadline: current_deadline(view, hub, record),
            handler: record.handler.clone(),
            handler_of: record.handler_of.clone(),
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
    record.deadline.filter(|_| record.cancel.is_none() && !record.is_terminal())?;
    END_RULES.get(view, hub)?.current_deadline(record)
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
