//! Requests to the leader of an instance. They are encoded only if the leader is on another node.

use bytes::Bytes;
use durahub_cluster::partition::leader_search::Repetition;
use durahub_engine::HubId;
use durahub_proto::peer::ask::About;
use durahub_proto::peer::{Abandon, Ask, HandedOut, WaitFor};
use durahub_proto::wire;
use prost::Message;

use crate::dispatch::probe::ProbeId;
use crate::dispatch::queue::token::CompletionToken;
use crate::dispatch::queue::{WorkKind, is_partial};

/// A request to the leader of an instance.
#[derive(Clone)]
pub(super) enum LeaderRequest {
    /// A worker has completed a turn.
    Turn(Box<wire::OrchestratorResponse>),
    /// A worker has completed an activity.
    Activity(Box<wire::ActivityResponse>),
    /// A worker has completed a batch of entity operations.
    Batch(Box<wire::EntityBatchResult>),
    /// A worker returns a work item without a result.
    Abandon(Abandon),
    /// Asks for the size of the work item that a worker processes for an instance.
    LeasedWork(HandedOut),
    /// Waits until an instance has started or ended.
    Wait(WaitFor),
}

impl LeaderRequest {
    /// Encodes the request for the leader on another node.
    pub(super) fn encode(&self, hub: HubId) -> Bytes {
        let about = match self {
            LeaderRequest::Turn(response) => About::Turn(encoded(response)),
            LeaderRequest::Activity(response) => About::Activity(encoded(response)),
            LeaderRequest::Batch(result) => About::Batch(encoded(result)),
            LeaderRequest::Abandon(request) => About::Abandon(request.clone()),
            LeaderRequest::LeasedWork(request) => About::HandedOut(request.clone()),
            LeaderRequest::Wait(request) => About::WaitFor(request.clone()),
        };
        encoded(&Ask { hub, about: Some(about) })
    }

    /// Decodes the request of another node. `None` if it is not a valid request to the leader of an instance.
    pub(super) fn decode(about: About) -> Option<LeaderRequest> {
        Some(match about {
            About::Turn(bytes) => LeaderRequest::Turn(Message::decode(bytes).ok()?),
            About::Activity(bytes) => LeaderRequest::Activity(Message::decode(bytes).ok()?),
            About::Batch(bytes) => LeaderRequest::Batch(Message::decode(bytes).ok()?),
            About::Abandon(request) => LeaderRequest::Abandon(request),
            About::HandedOut(request) => LeaderRequest::LeasedWork(request),
            About::WaitFor(request) => LeaderRequest::Wait(request),
            About::WorkOf(_)
            | About::TakeOver(_)
            | About::StoppingNode(_)
            | About::ItemsOf(_)
            | About::NamesOf(_)
            | About::ResendReturned(_)
            | About::WorkersOf(_) => {
                return None;
            }
        })
    }

    /// Id of the instance that the request belongs to. `None` if the request does not identify an instance.
    pub(super) fn instance(&self) -> Option<String> {
        let (token, instance) = match self {
            LeaderRequest::Turn(it) => (&it.completion_token, it.instance_id.as_str()),
            LeaderRequest::Activity(it) => (&it.completion_token, it.instance_id.as_str()),
            // The result of an entity batch contains no instance id. Only the token identifies the batch (R3.45).
            LeaderRequest::Batch(it) => (&it.completion_token, ""),
            LeaderRequest::Abandon(it) => (&it.token, ""),
            LeaderRequest::LeasedWork(HandedOut { instance, .. })
            | LeaderRequest::Wait(WaitFor { instance, .. }) => return Some(instance.clone()),
        };
        if token.is_empty() {
            return (!instance.is_empty()).then(|| instance.to_owned());
        }
        Some(CompletionToken::from_text(token)?.work?.key().instance().to_string())
    }

    /// Returns a request that gives the same work item back. `None` if this request has no completion token.
    pub(super) fn without_result(&self) -> Option<Abandon> {
        let (kind, token) = match self {
            LeaderRequest::Turn(it) => (WorkKind::Turn, &it.completion_token),
            LeaderRequest::Activity(it) => (WorkKind::Activity, &it.completion_token),
            LeaderRequest::Batch(it) => (WorkKind::Entity, &it.completion_token),
            LeaderRequest::Abandon(it) => return Some(it.clone()),
            LeaderRequest::LeasedWork(_) | LeaderRequest::Wait(_) => return None,
        };
        let abandon = Abandon { kind: kind as u32, token: token.clone(), is_result_lost: true };
        (!token.is_empty()).then_some(abandon)
    }

    /// Whether more parts of a completion must follow this one.
    pub(super) fn is_partial(&self) -> bool {
        matches!(self, LeaderRequest::Turn(response) if is_partial(response))
    }

    pub(super) fn answered_probe(&self) -> Option<ProbeId> {
        ProbeId::from_text(match self {
            LeaderRequest::Turn(it) if it.completion_token.is_empty() => &it.instance_id,
            LeaderRequest::Turn(it) => &it.completion_token,
            LeaderRequest::Abandon(it) => &it.token,
            _ => return None,
        })
    }

    /// Says whether the request can be sent again if its outcome is unknown. Most requests can, because the engine
    /// accepts a completion only once, and a worker can abandon an item only once per lease. A completion without a
    /// token cannot: the leader could mistake it for the completion of the worker's next item.
    pub(super) fn repetition(&self) -> Repetition {
        let has_token = match self {
            LeaderRequest::Turn(it) => !it.completion_token.is_empty(),
            LeaderRequest::Activity(it) => !it.completion_token.is_empty(),
            // A disconnected leader could keep a wait open for a long time, and nobody needs its answer.
            LeaderRequest::Wait(_) => return Repetition::Read,
            _ => true,
        };
        if has_token { Repetition::UntilKnown } else { Repetition::Forbidden }
    }
}

pub(super) fn encoded(message: &impl Message) -> Bytes {
    Bytes::from(message.encode_to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise a client could wait for a disconnected leader, although the instance has ended on the new leader.
    #[test]
    fn wait_for_an_instance_is_a_read() {
        assert_eq!(LeaderRequest::Wait(WaitFor::default()).repetition(), Repetition::Read);
    }
}
