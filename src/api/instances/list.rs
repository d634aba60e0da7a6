//! Lists of orchestrations: `QueryInstances` (contract section 2.9), and the reads that it shares with a search.

use std::collections::BTreeMap;

use durahub_base::admission::throttle::RequestReservation;
use durahub_engine::read::{
    GetListedStates, ListFilter, ListInstances, ListNotes, ListOrder, ListSlice,
};
use durahub_engine::time::nanos;
use durahub_engine::{HubId, ListCursor};
use durahub_proto::{Text, wire};
use futures::FutureExt as _;
use futures::future::join_all;
use prost::Message;
use tonic::{Response, Status};

use crate::model::{HubView, Instance, InstanceStatus};
use crate::pages::{Page, PageToken, Slice, SliceQuery, page_size};
use crate::{Api, read_partition};

/// Maximum number of instance states that one read requests: 64 without payloads, 4 with payloads.
const STATES: [usize; 2] = [64, 4];

/// The payloads that the states in a list contain.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum StateDetail {
    NoPayloads,
    /// The beginnings of the custom status and of the error, and the notes.
    Excerpts,
    /// Input, output, custom status and failure details.
    Payloads,
}

/// An orchestration in a list. It is a message, because a page is limited by the size of its entries.
#[derive(Clone, prost::Message)]
pub(crate) struct ListRow {
    #[prost(message, required, tag = "1")]
    pub(crate) state: wire::OrchestrationState,
    /// Only with [`StateDetail::Excerpts`].
    #[prost(message, optional, boxed, tag = "2")]
    pub(crate) notes: Option<Box<ListNotes>>,
}

impl From<ListRow> for wire::OrchestrationState {
    fn from(row: ListRow) -> Self {
        row.state
    }
}

/// A handler that a person must repair or waive.
pub struct DueHandler {
    pub instance_id: String,
    /// `Failed`, or `Terminated` if the handler undoes.
    pub status: InstanceStatus,
}

impl HubView {
    /// Returns the due handlers of the instances on a page, by the ids of these instances. Omits those that it cannot read.
    pub async fn due_handlers_of(&self, page: &[Instance]) -> BTreeMap<String, DueHandler> {
        // A task hub that has never had a rule needs no read.
        if self.end_rules().revision == 0 {
            return BTreeMap::new();
        }
        let mut reads = Vec::new();
        for instance in page {
            if matches!(instance.status, InstanceStatus::Failed | InstanceStatus::Terminated) {
                reads.push(self.due_handler_of(&instance.instance_id).boxed());
            }
        }
        join_all(reads).await.into_iter().flatten().collect()
    }

    async fn due_handler_of(&self, id: &str) -> Option<(String, DueHandler)> {
        let ending = *self.find_instance(id).await.ok()??.ending?;
        let (instance_id, status) = (ending.handler_instance_id?, ending.handler_status?);
        let has_ended_early = status == InstanceStatus::Failed
            || (status == InstanceStatus::Terminated && ending.handler_undoes);
        let is_due = has_ended_early && !ending.is_waived;
        is_due.then(|| (id.to_owned(), DueHandler { instance_id, status }))
    }
}

impl Api {
    /// Returns a page of orchestrations with their states.
    pub async fn query(
        &self,
        hub: HubId,
        request: wire::QueryInstancesRequest,
        reservation: &RequestReservation,
    ) -> Result<Response<wire::QueryInstancesResponse>, Status> {
        let query = request.query.unwrap_or_default();
        let count = page_size("query.maxInstanceCount", query.max_instance_count)?;
        let prefix = query.instance_id_prefix.map_or_else(String::new, String::from);
        Api::check_prefix("query.instanceIdPrefix", &prefix)?;
        let list = ListFilter {
            hub,
            order: if prefix.is_empty() { ListOrder::Created } else { ListOrder::Id }.into(),
            statuses: statuses("query.runtimeStatus", &query.runtime_status)?,
            from: query.created_time_from.as_ref().map(nanos),
            before: query.created_time_to.as_ref().map(exclusive_end),
            prefix,
            ..Default::default()
        };
        let order = list.order;
        let token = query.continuation_token.as_ref();
        let after = PageToken::parse("query.continuationToken", token, order)?;
        let reserved = self.reserve_response(reservation).await?;
        let payloads = query.fetch_inputs_and_outputs;
        let detail = if payloads { StateDetail::Payloads } else { StateDetail::NoPayloads };
        let page =
            self.read_states::<wire::OrchestrationState>(list, false, after, count, detail).await?;
        page.check_size(self.send_limit(reservation), |it| &it.instance_id)?;
        Ok(reserved.respond(wire::QueryInstancesResponse {
            orchestration_state: page.entries,
            continuation_token: PageToken::encode_next(order, page.next).map(Text::from),
        }))
    }

    /// Reads a page of orchestrations with their states.
    pub(crate) async fn read_states<T: Message + From<ListRow>>(
        &self,
        list: ListFilter,
        newest_first: bool,
        after: Option<ListCursor>,
        count: usize,
        detail: StateDetail,
    ) -> Result<Page<T>, Status> {
        let (payloads, excerpts) =
            (detail == StateDetail::Payloads, detail == StateDetail::Excerpts);
        let list = &list;
        let load = async |entries: Vec<(ListCursor, String)>| {
            let cursors = entries.into_iter().map(|(cursor, _)| merge_key(cursor, newest_first));
            let mut states = Vec::new();
            for (partition, mut cursors) in
                self.group_by_partition(list.hub, cursors, |cursor| &cursor.instance)
            {
                // One response contains as many states as fit into it, so several reads can be necessary.
                while !cursors.is_empty() {
                    let query = GetListedStates {
                        list: list.clone(),
                        cursors: cursors.clone(),
                        payloads,
                        excerpts,
                    };
                    let answer = read_partition(&partition, query).await?.states;
                    if answer.is_empty() {
                        return Err(Status::internal("the partition returned no instance states"));
                    }
                    // A partition returns no state for an instance that has changed and no longer belongs to the list.
                    let read = cursors.drain(..answer.len().min(cursors.len())).zip(answer);
                    let read = read.filter_map(|(cursor, it)| {
                        Some((cursor, ListRow { state: it.state?, notes: it.notes }))
                    });
                    states.extend(read.map(|(at, state)| (merge_key(at, newest_first), state)));
                }
            }
            states.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
            Ok(states.into_iter().map(|(cursor, state)| (cursor, T::from(state))).collect())
        };
        let query = ListInstances { list: list.clone(), newest_first, ..Default::default() };
        self.read_and_load_page(query, after, count, STATES[usize::from(payloads)], load).await
    }
}

impl SliceQuery for ListInstances {
    /// The id of the orchestration.
    type Entry = String;

    fn next(&self, after: Option<ListCursor>, limit: u32) -> ListInstances {
        let newest_first = self.newest_first;
        let after = after.map(|cursor| merge_key(cursor, newest_first));
        ListInstances { list: self.list.clone(), after, limit, newest_first }
    }

    fn slice(answer: ListSlice) -> Slice<String> {
        let key = |cursor| merge_key(cursor, answer.newest_first);
        let entry = |cursor: ListCursor| (key(cursor.clone()), cursor.instance);
        let entries = answer.cursors.into_iter().map(entry).collect();
        Slice { entries, reached: answer.reached.map(key), rows: answer.rows }
    }
}

/// Converts a partition's cursor to a sort key for the merge. The merge always sorts in ascending order, so
/// `newest_first` inverts the time. Calling the function on a sort key restores the cursor.
fn merge_key(cursor: ListCursor, newest_first: bool) -> ListCursor {
    ListCursor { time: if newest_first { !cursor.time } else { cursor.time }, ..cursor }
}

/// Converts the end of a time range. The requested range includes its end (R2.74), but [`ListFilter::before`] is
/// exclusive.
pub(crate) fn exclusive_end(time: &prost_types::Timestamp) -> i64 {
    nanos(time).saturating_add(1)
}

/// Checks the statuses of a filter. An unknown status is an error. If unknown statuses were ignored, a filter that
/// contains only such a status would match all instances.
pub(crate) fn statuses(field: &str, numbers: &[i32]) -> Result<Vec<i32>, Status> {
    match numbers.iter().find(|number| !wire::OrchestrationStatus::is_valid(**number)) {
        Some(number) => Err(Status::invalid_argument(format!(
            "{field}: {number} is not an orchestration status; see OrchestrationStatus in the protocol"
        ))),
        None => Ok(numbers.to_vec()),
    }
}
