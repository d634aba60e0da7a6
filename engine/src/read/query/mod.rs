//! Queries for the rows of a partition. A node that does not store the partition sends them to another node.
//!
//! Each [`Query`] and its response are protobuf messages. The same method `run` answers local queries and queries from
//! other nodes, so the results are equal. A local query is not encoded.
//!
//! Nodes with different versions send queries to each other, so fields and variants are only added. The size of a
//! response is limited to a few MiB. If a result is larger, the response contains a part of it and says where the next
//! part begins.

use bytes::Bytes;
use durahub_proto::{own, wire};
use prost::Message as _;

use super::list::{listed_excerpt, listed_state};
use super::open_steps::open_steps;
use super::{
    ChildrenAnswer, CountByName, CountByNameAnswer, CountRuns, CountRunsAnswer, CountsAnswer,
    DetailsAnswer, EndState, EntityListFilter, EntityLock, EntitySlice, FindQueuedEvents,
    GetChildren, GetCompletedRun, GetCounts, GetDetails, GetHeldTurn, GetHolds, GetJobs, GetParent,
    GetRequestKey, GetSchedules, HeldTurnAnswer, HistoryPart, HoldsAnswer, JobsAnswer, ListFilter,
    ListRetries, ListSlice, OpenSteps, ParentAnswer, QueuedEventsAnswer, RequestKeyAnswer,
    RetriesAnswer, TreeNode, TreeNodeRef,
};
use crate::repair::{
    Diagnosis, GetDiagnosis, GetNextAttempts, GetRepair, NextAttemptsAnswer, RepairAnswer,
};
use crate::state::{Hold, InstanceKey, InstanceRecord, ListCursor, StoredInstance};
use crate::view::{MeteredView, View};

/// Format version that this build sends with each query.
const VERSION: u32 = 1;

/// When a response has reached this size in bytes, the engine adds no further states to it.
const STATES_BYTES: usize = 4 << 20;
/// When a response has reached this size in bytes, the engine adds no further children to it.
const TREE_BYTES: usize = 256 << 10;

/// A query for the rows of one partition.
pub trait Query: Clone + Send + Sync + 'static {
    /// Type of the response.
    type Answer: prost::Message + Default + 'static;

    /// Answers the query from the rows of the partition.
    fn run(&self, view: &dyn View) -> Self::Answer;

    /// Encodes the query for another node.
    fn into_bytes(self) -> Bytes;
}

/// A query as it is sent to another node.
#[derive(Clone, PartialEq, prost::Message)]
struct Envelope {
    #[prost(uint32, tag = "1")]
    version: u32,
    #[prost(
        oneof = "AnyQuery",
        tags = "2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28"
    )]
    query: Option<AnyQuery>,
}

/// Declares all queries, and the function that answers a query from another node.
macro_rules! queries {
    ($($variant:ident($name:ident) => $answer:ty, $tag:tt;)*) => {
        #[derive(Clone, PartialEq, prost::Oneof)]
        enum AnyQuery {
            $(#[prost(message, tag = $tag)] $variant($name),)*
        }

        #[cfg(test)]
        const TAGS: &[&str] = &[$($tag),*];

        $(impl Query for $name {
            type Answer = $answer;

            fn run(&self, view: &dyn View) -> $answer {
                self.answer(view)
            }

            fn into_bytes(self) -> Bytes {
                let query = Some(AnyQuery::$variant(self));
                Envelope { version: VERSION, query }.encode_to_vec().into()
            }
        })*

        /// Answers a query from another node. Returns `None` if this version does not know the query.
        pub fn answer(view: &dyn View, query: &Bytes) -> Option<Bytes> {
            let envelope = Envelope::decode(query.clone()).ok()?;
            if envelope.version != VERSION {
                return None;
            }
            let query = envelope.query?;
            let answer = match query.is_known().then_some(query)? {
                $(AnyQuery::$variant(query) => query.run(view).encode_to_vec(),)*
            };
            Some(answer.into())
        }
    };
}

queries! {
    Head(GetHead) => HeadAnswer, "2";
    State(GetState) => StateAnswer, "3";
    List(ListInstances) => ListSlice, "4";
    Listed(GetListedStates) => ListedStates, "5";
    History(GetHistoryPart) => HistoryPartAnswer, "6";
    Entity(GetEntity) => EntityAnswer, "7";
    Entities(ListEntities) => EntitySlice, "8";
    Locks(ListLocks) => LocksAnswer, "9";
    Tree(GetTreeNodes) => TreeNodesAnswer, "10";
    Hub(GetHubUsage) => HubUsage, "11";
    Counts(GetCounts) => CountsAnswer, "12";
    Details(GetDetails) => DetailsAnswer, "13";
    Jobs(GetJobs) => JobsAnswer, "14";
    Schedules(GetSchedules) => own::ListSchedulesResponse, "15";
    Repair(GetRepair) => RepairAnswer, "16";
    Children(GetChildren) => ChildrenAnswer, "17";
    Parent(GetParent) => ParentAnswer, "18";
    NextAttempts(GetNextAttempts) => NextAttemptsAnswer, "19";
    RequestKey(GetRequestKey) => RequestKeyAnswer, "20";
    CompletedRun(GetCompletedRun) => StateAnswer, "21";
    CountByName(CountByName) => CountByNameAnswer, "22";
    Retries(ListRetries) => RetriesAnswer, "23";
    Diagnosis(GetDiagnosis) => Diagnosis, "24";
    Holds(GetHolds) => HoldsAnswer, "25";
    HeldTurn(GetHeldTurn) => HeldTurnAnswer, "26";
    QueuedEvents(FindQueuedEvents) => QueuedEventsAnswer, "27";
    CountRuns(CountRuns) => CountRunsAnswer, "28";
}

impl AnyQuery {
    /// Whether this version knows all values in the query. If not, it must not answer, because it could misunderstand
    /// the query.
    fn is_known(&self) -> bool {
        match self {
            AnyQuery::List(ListInstances { list, .. })
            | AnyQuery::CountByName(CountByName { list })
            | AnyQuery::Diagnosis(GetDiagnosis { filter: Some(list), .. })
            | AnyQuery::Listed(GetListedStates { list, .. }) => list.is_known(),
            _ => true,
        }
    }
}

/// Requests the record of an orchestration.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GetHead {
    /// The orchestration.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// Whether the response includes the unfinished steps of the orchestration.
    #[prost(bool, tag = "2")]
    pub steps: bool,
}

/// Response to [`GetHead`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct HeadAnswer {
    /// The record. Unset if the orchestration does not exist.
    #[prost(message, optional, tag = "1")]
    pub(crate) record: Option<StoredInstance>,
    /// The unfinished steps, if the query requests them.
    #[prost(message, optional, tag = "2")]
    pub steps: Option<OpenSteps>,
}

impl HeadAnswer {
    /// Takes the record out of the answer.
    pub fn take_record(&mut self) -> Option<InstanceRecord> {
        self.record.take().map(InstanceRecord::from)
    }
}

impl GetHead {
    fn answer(&self, view: &dyn View) -> HeadAnswer {
        let record = super::head(view, &self.at);
        let steps = record.as_ref().filter(|_| self.steps).map(|it| open_steps(view, &self.at, it));
        HeadAnswer { record: record.map(StoredInstance::from), steps }
    }
}

/// Requests the state of an orchestration.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GetState {
    /// The orchestration.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// Whether the response includes the input, output, custom status and failure details.
    #[prost(bool, tag = "2")]
    pub payloads: bool,
    /// Maximum size of the state in bytes. 0 means no limit.
    #[prost(uint64, tag = "3")]
    pub limit: u64,
}

/// Response to [`GetState`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct StateAnswer {
    /// The state. Unset if the orchestration does not exist or its state is too large.
    #[prost(message, optional, tag = "1")]
    pub state: Option<wire::OrchestrationState>,
    /// Size of the state in bytes. Set only if the state exceeds the limit of the query.
    #[prost(uint64, optional, tag = "2")]
    pub too_large: Option<u64>,
    /// Only [`GetState`] sets this field.
    #[prost(message, optional, boxed, tag = "3")]
    pub end: Option<Box<EndState>>,
    /// Only [`GetListedStates`] sets this field, together with the excerpts.
    #[prost(message, optional, boxed, tag = "4")]
    pub notes: Option<Box<super::ListNotes>>,
    /// Only [`GetState`] sets this field.
    #[prost(message, optional, boxed, tag = "5")]
    pub hold: Option<Box<Hold>>,
}

impl StateAnswer {
    /// Omits a state that is larger than `limit` bytes. 0 means no limit.
    pub(super) fn within(state: Option<wire::OrchestrationState>, limit: u64) -> StateAnswer {
        let bytes = state.as_ref().map_or(0, prost::Message::encoded_len) as u64;
        if limit > 0 && bytes > limit {
            return StateAnswer { too_large: Some(bytes), ..Default::default() };
        }
        StateAnswer { state, ..Default::default() }
    }
}

impl GetState {
    fn answer(&self, view: &dyn View) -> StateAnswer {
        let Some(mut record) = super::head(view, &self.at) else { return StateAnswer::default() };
        let (end, hold) = (EndState::of(view, &self.at, &record), record.end_hold());
        let state = super::instance::state_of(view, &self.at, record, self.payloads);
        StateAnswer { end, hold, ..StateAnswer::within(Some(state), self.limit) }
    }
}

/// Requests the next part of a list of orchestrations.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ListInstances {
    /// Filters and sort order of the query.
    #[prost(message, required, tag = "1")]
    pub list: ListFilter,
    /// The requested part begins after this cursor of the list.
    #[prost(message, optional, tag = "2")]
    pub after: Option<ListCursor>,
    /// Maximum number of orchestrations.
    #[prost(uint32, tag = "3")]
    pub limit: u32,
    /// Whether the newest orchestrations come first. Those with equal times are still ordered by id. A list that is ordered by id
    /// ignores this field.
    #[prost(bool, tag = "4")]
    pub newest_first: bool,
}

/// Requests the states of orchestrations that an earlier list query has returned.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GetListedStates {
    /// Conditions and order of the list.
    #[prost(message, required, tag = "1")]
    pub list: ListFilter,
    /// Positions of the orchestrations in the list.
    #[prost(message, repeated, tag = "2")]
    pub cursors: Vec<ListCursor>,
    /// Whether the response includes the inputs, outputs, custom statuses and failure details.
    #[prost(bool, tag = "3")]
    pub payloads: bool,
    /// Whether the response includes the beginnings of the custom statuses and errors, instead of all payloads.
    #[prost(bool, tag = "4")]
    pub excerpts: bool,
}

/// Response to [`GetListedStates`]. The states are in the requested order. The response contains at least one state
/// and ends when it has reached its maximum size.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ListedStates {
    /// The states, in the requested order. A state is unset if the orchestration is no longer at this position of the
    /// list.
    #[prost(message, repeated, tag = "1")]
    pub states: Vec<StateAnswer>,
}

impl GetListedStates {
    fn answer(&self, view: &dyn View) -> ListedStates {
        let (mut states, mut bytes) = (Vec::new(), 0);
        let metered = MeteredView::new(view);
        for cursor in &self.cursors {
            if bytes >= STATES_BYTES || metered.is_exhausted() {
                break;
            }
            let answer = if self.excerpts {
                listed_excerpt(&metered, &self.list, cursor).unwrap_or_default()
            } else {
                let state = listed_state(view, &self.list, cursor, self.payloads);
                StateAnswer { state, ..Default::default() }
            };
            bytes += prost::Message::encoded_len(&answer);
            states.push(answer);
        }
        ListedStates { states }
    }
}

/// Requests a part of the history of a generation: the events from the index `from` to `end`. A history row contains
/// several events, and `from` must be the index of the first event in a row.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GetHistoryPart {
    /// The orchestration.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// Generation of the orchestration. Each restart and each continue-as-new begins a new generation.
    #[prost(uint64, tag = "2")]
    pub generation: u64,
    /// Index of the first event.
    #[prost(uint32, tag = "3")]
    pub from: u32,
    /// Index after the last requested event.
    #[prost(uint32, tag = "4")]
    pub end: u32,
    /// The response contains no further history rows after it has reached this size in bytes.
    #[prost(uint32, tag = "5")]
    pub bytes: u32,
}

/// Response to [`GetHistoryPart`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct HistoryPartAnswer {
    /// The requested part of the history. Unset if the events were deleted.
    #[prost(message, optional, tag = "1")]
    pub part: Option<HistoryPart>,
}

/// Requests an entity that has a state.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GetEntity {
    /// The entity.
    #[prost(message, required, tag = "1")]
    pub at: InstanceKey,
    /// Whether the response includes the state of the entity.
    #[prost(bool, tag = "2")]
    pub state: bool,
}

/// Response to [`GetEntity`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct EntityAnswer {
    /// The entity. Unset if it does not exist or has no state.
    #[prost(message, optional, tag = "1")]
    pub entity: Option<wire::EntityMetadata>,
}

impl GetEntity {
    fn answer(&self, view: &dyn View) -> EntityAnswer {
        let record = super::entity(view, &self.at).filter(|record| record.has_state);
        let entity = record.map(|record| super::metadata(view, &self.at, &record, self.state));
        EntityAnswer { entity }
    }
}

/// Requests the next part of a list of entities.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ListEntities {
    /// Conditions of the list.
    #[prost(message, required, tag = "1")]
    pub list: EntityListFilter,
    /// The requested part begins after this cursor of the list.
    #[prost(message, optional, tag = "2")]
    pub after: Option<ListCursor>,
    /// Maximum number of entities.
    #[prost(uint32, tag = "3")]
    pub limit: u32,
}

/// Requests the entities that are locked or that have waiting lock requests.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ListLocks {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// Prefix of the entity ids.
    #[prost(string, tag = "2")]
    pub prefix: String,
    /// The response begins after this entity id.
    #[prost(string, tag = "3")]
    pub after: String,
    /// Maximum number of entities.
    #[prost(uint32, tag = "4")]
    pub limit: u32,
}

/// Response to [`ListLocks`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct LocksAnswer {
    /// The entities, ordered by id.
    #[prost(message, repeated, tag = "1")]
    pub locks: Vec<EntityLock>,
}

/// Requests orchestrations and their direct children. See [`tree_node`](super::tree_node).
#[derive(Clone, PartialEq, prost::Message)]
pub struct GetTreeNodes {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
    /// The orchestrations.
    #[prost(message, repeated, tag = "2")]
    pub known: Vec<TreeNodeRef>,
    /// For each orchestration, the response contains only children with this number or a higher one.
    #[prost(uint64, tag = "3")]
    pub from: u64,
    /// Always set, because the last release would otherwise answer without a limit.
    #[prost(bool, tag = "4")]
    pub in_parts: bool,
}

/// Response to [`GetTreeNodes`]. It contains the orchestrations that still exist.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TreeNodesAnswer {
    /// The orchestrations.
    #[prost(message, repeated, tag = "1")]
    pub seen: Vec<TreeNode>,
    /// Set if the response is partial: the number of requested orchestrations that it covers.
    #[prost(uint32, optional, tag = "2")]
    pub covered: Option<u32>,
}

impl GetTreeNodes {
    fn answer(&self, view: &dyn View) -> TreeNodesAnswer {
        let (mut tree, mut bytes) = (TreeNodesAnswer::default(), 0);
        for (covered, known) in self.known.iter().enumerate() {
            if bytes >= TREE_BYTES {
                tree.covered = Some(covered as u32);
                break;
            }
            let seen = super::tree_node(view, self.hub, known, self.from, Some(TREE_BYTES));
            bytes += seen.as_ref().map_or(0, prost::Message::encoded_len);
            tree.seen.extend(seen);
        }
        tree
    }
}

/// Asks whether a task hub has orchestrations in the partition.
#[derive(Clone, PartialEq, prost::Message)]
pub struct GetHubUsage {
    /// Number of the task hub.
    #[prost(uint32, tag = "1")]
    pub hub: u32,
}

/// Response to [`GetHubUsage`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct HubUsage {
    /// Whether the task hub has orchestrations in the partition.
    #[prost(bool, tag = "1")]
    pub has_instances: bool,
}

impl GetHubUsage {
    fn answer(&self, view: &dyn View) -> HubUsage {
        HubUsage { has_instances: super::has_instances(view, self.hub) }
    }
}

#[cfg(test)]
mod tests;
