//! What a row of a list says besides the state: why the orchestration was ended or is held, and which step it is retrying.

use durahub_proto::wire::{self, OrchestrationStatus};

use super::{ListFilter, listed_record};
use crate::read::instance::{completion, excerpt, root_cause, state_of};
use crate::read::{RetriedStep, StateAnswer};
use crate::state::{Hold, InstanceRecord, ListCursor, Phase};
use crate::view::View;

/// The values of [`ListNotes::cause`]. Filters of jobs store them.
pub const END_CAUSES: [&str; 3] = ["cancelled", "deadline", "terminated"];

/// The notes about one orchestration. They contain only the beginnings of its texts.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ListNotes {
    /// One of [`END_CAUSES`]. A cancel counts from its request on.
    #[prost(string, optional, tag = "1")]
    pub cause: Option<String>,
    /// The reason of the cancel, or the output of the termination.
    #[prost(string, optional, tag = "2")]
    pub reason: Option<String>,
    /// The retried step, with its innermost error.
    #[prost(message, optional, tag = "3")]
    pub retry: Option<RetriedStep>,
    /// The hold, without its stack trace.
    #[prost(message, optional, tag = "4")]
    pub hold: Option<Hold>,
}

/// Jobs replicate the result, so it must never change.
pub(super) fn end_cause(record: &InstanceRecord) -> Option<&'static str> {
    match record.requested_cancel() {
        Some(cancel) => Some(cancel.request.cause()),
        None => (record.status() == OrchestrationStatus::Terminated).then_some("terminated"),
    }
}

/// Like [`super::listed_state`], with notes. The only payloads are the beginnings of the custom status and of the error.
pub(in crate::read) fn listed_excerpt(
    view: &dyn View,
    list: &ListFilter,
    cursor: &ListCursor,
) -> Option<StateAnswer> {
    let (at, record) = listed_record(view, list, cursor)?;
    let cause = end_cause(&record);
    let reason = match record.requested_cancel() {
        Some(cancel) => cancel.request.reason.clone(),
        None => cause.and_then(|_| completion(view, &at, &record)?.result).map(String::from),
    };
    // A cancelled orchestration gets no further attempt.
    let is_cancelled = record.is_cancelling() || record.phase() == Phase::Cancelled;
    let retry = if is_cancelled { None } else { list.retried_step(view, &at, &record) };
    let notes = ListNotes {
        cause: cause.map(str::to_owned),
        reason: reason.map(|it| excerpt(&it).to_owned()),
        retry: retry.map(|it| RetriedStep {
            name: excerpt(&it.name).to_owned(),
            failure: root_cause(&it.failure),
            progress: it.progress,
        }),
        hold: record.hold().map(|it| Hold { failure: root_cause(&it.failure), ..*it }),
    };
    let state = wire::OrchestrationState {
        custom_status: record.custom_status().map(|status| excerpt(status.as_str()).into()),
        failure_details: list.errors(view, &at, &record, false).pop(),
        ..state_of(view, &at, record, false)
    };
    let notes = (notes != ListNotes::default()).then(|| Box::new(notes));
    Some(StateAnswer { state: Some(state), notes, ..Default::default() })
}
