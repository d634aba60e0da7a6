//! Completion tokens. A worker receives a token with each work item and returns it unchanged with the result (R3.43).
//!
//! The token names the lease and the work item. So a result can be committed even if the lease is unknown, for example
//! after a restart or on a new leader (R3.48). The token grants no access rights. The engine accepts a result only if
//! the work item is still open, and only in the task hub of the caller.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use durahub_engine::HubId;
use durahub_engine::command::{BatchId, TaskId, TurnId};
use prost::Message as _;

use crate::dispatch::queue::WorkKey;

/// Content of a completion token.
#[derive(Clone, PartialEq, prost::Message)]
pub struct CompletionToken {
    /// Boot id of the node that created the lease. Lease ids are unique only until the node starts again.
    #[prost(fixed64, tag = "1")]
    pub(crate) boot_id: u64,
    /// Id of the lease.
    #[prost(fixed64, tag = "2")]
    pub(crate) lease: u64,
    /// The leased work item.
    #[prost(oneof = "LeasedWork", tags = "3, 4, 5")]
    pub(crate) work: Option<LeasedWork>,
    /// Whether the worker must request the history of the turn separately (R3.30).
    #[prost(bool, tag = "6")]
    pub(crate) streams_history: bool,
}

/// A work item that was sent to a worker.
#[derive(Clone, Eq, PartialEq, prost::Oneof)]
pub(crate) enum LeasedWork {
    /// An orchestrator turn.
    #[prost(message, tag = "3")]
    Turn(TurnId),
    /// An activity.
    #[prost(message, tag = "4")]
    Activity(LeasedActivity),
    /// A batch of entity operations. Only the completion token says which batch a result belongs to (R3.45).
    #[prost(message, tag = "5")]
    Entity(BatchId),
}

/// An activity, with the task id that its worker knows.
#[derive(Clone, Eq, PartialEq, prost::Message)]
pub(crate) struct LeasedActivity {
    /// The activity.
    #[prost(message, required, tag = "1")]
    pub(crate) task: TaskId,
    /// Id of the action that scheduled the activity. Several activities of an instance can have the same id (R3.34).
    #[prost(int32, tag = "2")]
    pub(crate) task_id: i32,
}

impl LeasedWork {
    /// Number of the task hub that the work item belongs to.
    pub(crate) fn hub(&self) -> HubId {
        match self {
            LeasedWork::Turn(turn) => turn.hub,
            LeasedWork::Activity(activity) => activity.task.hub,
            LeasedWork::Entity(batch) => batch.hub,
        }
    }

    /// Key of the work item in the queue of its task hub.
    pub(crate) fn key(&self) -> WorkKey {
        match self {
            LeasedWork::Turn(turn) => WorkKey::Turn { instance: turn.instance.as_str().into() },
            LeasedWork::Activity(LeasedActivity { task, .. }) => WorkKey::Activity {
                instance: task.instance.as_str().into(),
                generation: task.generation,
                number: task.number,
            },
            LeasedWork::Entity(batch) => {
                WorkKey::Entity { instance: batch.instance.as_str().into() }
            }
        }
    }
}

impl CompletionToken {
    pub(crate) fn new(boot_id: u64, lease: u64, work: LeasedWork) -> CompletionToken {
        CompletionToken { boot_id, lease, work: Some(work), streams_history: false }
    }

    /// Encodes the token as text for the worker.
    pub fn to_text(&self) -> String {
        URL_SAFE_NO_PAD.encode(self.encode_to_vec())
    }

    /// Decodes the text that a worker has returned. `None` if the text is not a valid token.
    pub fn from_text(text: &str) -> Option<CompletionToken> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        CompletionToken::decode(bytes.as_slice()).ok().filter(|token| token.work.is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_read_back_and_garbage_does_not() {
        let task = TaskId { hub: 1, instance: "ü".into(), generation: 2, number: 3 };
        let work = LeasedWork::Activity(LeasedActivity { task, task_id: -1 });
        let token = CompletionToken::new(u64::MAX, 7, work);
        assert_eq!(CompletionToken::from_text(&token.to_text()), Some(token));
        for garbage in ["", "garbage", "????", "AAAA", "id:id:00000000-0000-0000-0000-000000000000"]
        {
            assert_eq!(CompletionToken::from_text(garbage), None, "{garbage}");
        }
    }
}
