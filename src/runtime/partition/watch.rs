//! Notifies calls that wait for an instance to start or to end (contract section 2.3), to change, or for the answer of an entity.
//!
//! A notification means that the instance may have reached the expected status, so the call must read the instance
//! again. A change of an instance costs nothing if no call waits for it.

use std::sync::Arc;

use durahub_base::collections::HashMap;
use durahub_engine::state::is_terminal;
use durahub_engine::{HubId, InstanceKey};
use durahub_proto::wire::OrchestrationStatus;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::change_tag::ChangeTag;

/// The status that a call waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WaitCondition {
    /// The instance has any status except pending (R2.33).
    Started,
    /// The instance has a terminal status (R2.34).
    Completed,
}

impl WaitCondition {
    /// Whether a status meets the condition.
    pub fn is_met_by(self, status: OrchestrationStatus) -> bool {
        match self {
            WaitCondition::Started => status != OrchestrationStatus::Pending,
            WaitCondition::Completed => is_terminal(status),
        }
    }
}

/// What a call waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Awaited {
    Status(WaitCondition),
    /// The answer of the entity's call with this id.
    Answer(String),
    /// Another tag than this one. `payloads` says whether the tag covers them.
    Change {
        tag: ChangeTag,
        payloads: bool,
    },
}

/// An instance, and the id of a call if the waiters want its answer. So an answer wakes only its own waiters.
type WatchKey = (InstanceKey, Option<String>);
type WatchList = HashMap<WatchKey, Vec<(Option<WaitCondition>, oneshot::Sender<()>)>>;

/// The waiting calls of this node.
#[derive(Clone, Default)]
pub struct InstanceWatchers(Arc<Mutex<WatchList>>);

impl InstanceWatchers {
    /// Registers a waiting call. The caller must register first and then read the instance, so that it cannot miss a
    /// change between the two.
    pub fn register(&self, at: &InstanceKey, awaited: &Awaited) -> InstanceWatch {
        let (key, condition) = match awaited {
            Awaited::Status(condition) => ((at.clone(), None), Some(*condition)),
            Awaited::Answer(id) => ((at.clone(), Some(id.clone())), None),
            Awaited::Change { .. } => ((at.clone(), None), None),
        };
        let (sender, receiver) = oneshot::channel();
        self.0.lock().entry(key.clone()).or_default().push((condition, sender));
        InstanceWatch { all: self.clone(), key, receiver }
    }

    /// Whether a call waits for the end of any instance.
    pub fn awaits_an_end(&self) -> bool {
        self.0
            .lock()
            .values()
            .flatten()
            .any(|(condition, _)| *condition == Some(WaitCondition::Completed))
    }

    /// Returns the number of calls that wait for an instance.
    #[cfg(test)]
    pub(crate) fn count(&self, at: &InstanceKey) -> usize {
        self.0.lock().get(&(at.clone(), None)).map_or(0, Vec::len)
    }

    /// Notifies the calls that wait for the new status of an instance, or for any change.
    pub(crate) fn notify_changed(&self, at: InstanceKey, status: OrchestrationStatus) {
        let (mut waiting, key) = (self.0.lock(), (at, None));
        let Some(list) = waiting.get_mut(&key) else { return };
        // Dropping a sender notifies its receiver.
        list.retain(|(condition, _)| condition.is_some_and(|it| !it.is_met_by(status)));
        if list.is_empty() {
            waiting.remove(&key);
        }
    }

    /// Notifies all calls that wait for an instance, because it was deleted (R2.37), or is an entity with a new state.
    pub(crate) fn notify_all(&self, at: InstanceKey) {
        self.0.lock().remove(&(at, None));
    }

    /// Notifies all calls of a deleted task hub.
    pub(crate) fn notify_hub_deleted(&self, hub: HubId) {
        self.0.lock().retain(|(at, _), _| at.hub != hub);
    }

    /// Notifies the calls that wait for the answer of an entity.
    pub(crate) fn notify_answered(&self, at: InstanceKey, id: String) {
        self.0.lock().remove(&(at, Some(id)));
    }
}

/// The registration of a waiting call. It ends when this value is dropped.
pub struct InstanceWatch {
    all: InstanceWatchers,
    key: WatchKey,
    receiver: oneshot::Receiver<()>,
}

impl InstanceWatch {
    /// Returns when the instance may have reached the expected status.
    pub async fn notified(&mut self) {
        // An error means that the sender was dropped. This is a notification too.
        let _ = (&mut self.receiver).await;
    }
}

impl Drop for InstanceWatch {
    fn drop(&mut self) {
        self.receiver.close();
        let mut waiting = self.all.0.lock();
        if let Some(list) = waiting.get_mut(&self.key) {
            list.retain(|(_, sender)| !sender.is_closed());
            if list.is_empty() {
                waiting.remove(&self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_status_notifies_the_calls_that_wait_for_it() {
        let waiters = InstanceWatchers::default();
        let at = InstanceKey::new(1, "o1");
        let mut started = waiters.register(&at, &Awaited::Status(WaitCondition::Started));
        let completed = waiters.register(&at, &Awaited::Status(WaitCondition::Completed));
        waiters.notify_changed(at.clone(), OrchestrationStatus::Pending);
        assert_eq!(waiters.count(&at), 2);
        waiters.notify_changed(at.clone(), OrchestrationStatus::Running);
        started.notified().await;
        assert_eq!(waiters.count(&at), 1);
        drop((started, completed));
        assert!(waiters.0.lock().is_empty());
    }

    #[tokio::test]
    async fn the_deletion_of_an_instance_notifies_all_waiting_calls() {
        let waiters = InstanceWatchers::default();
        let at = InstanceKey::new(1, "o1");
        let mut started = waiters.register(&at, &Awaited::Status(WaitCondition::Started));
        let mut completed = waiters.register(&at, &Awaited::Status(WaitCondition::Completed));
        waiters.notify_all(at);
        tokio::join!(started.notified(), completed.notified());
        assert!(waiters.0.lock().is_empty());
    }
}
