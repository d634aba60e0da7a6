//! Notifies calls that wait for an instance to start or to end (contract section 2.3).
//!
//! A notification means that the instance may have reached the expected status, so the call must read the instance
//! again. A change of an instance costs nothing if no call waits for it.

use std::sync::Arc;

use durahub_proto::wire::OrchestrationStatus;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::collections::HashMap;
use crate::engine::InstanceKey;
use crate::engine::state::is_terminal;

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

type WatchList = HashMap<InstanceKey, Vec<(WaitCondition, oneshot::Sender<()>)>>;

/// The waiting calls of this node.
#[derive(Clone, Default)]
pub(crate) struct InstanceWatchers(Arc<Mutex<WatchList>>);

impl InstanceWatchers {
    /// Registers a waiting call. The caller must register first and then read the instance, so that it cannot miss a
    /// change between the two.
    pub(crate) fn register(&self, at: &InstanceKey, condition: WaitCondition) -> InstanceWatch {
        let (sender, receiver) = oneshot::channel();
        self.0.lock().entry(at.clone()).or_default().push((condition, sender));
        InstanceWatch { all: self.clone(), at: at.clone(), receiver }
    }

    /// Whether a call waits for the end of any instance.
    pub(crate) fn awaits_an_end(&self) -> bool {
        self.0
            .lock()
            .values()
            .flatten()
            .any(|(condition, _)| *condition == WaitCondition::Completed)
    }

    /// Returns the number of calls that wait for an instance.
    #[cfg(test)]
    pub(crate) fn count(&self, at: &InstanceKey) -> usize {
        self.0.lock().get(at).map_or(0, Vec::len)
    }

    /// Notifies the calls that wait for the new status of an instance.
    pub(crate) fn notify_changed(&self, at: &InstanceKey, status: OrchestrationStatus) {
        let mut waiting = self.0.lock();
        let Some(list) = waiting.get_mut(at) else { return };
        for (_, sender) in list.extract_if(.., |(condition, _)| condition.is_met_by(status)) {
            // The send fails if the call was cancelled.
            let _ = sender.send(());
        }
        if list.is_empty() {
            waiting.remove(at);
        }
    }

    /// Notifies all calls that wait for an instance, because the instance was deleted (R2.37).
    pub(crate) fn notify_deleted(&self, at: &InstanceKey) {
        // Dropping a sender notifies its receiver.
        self.0.lock().remove(at);
    }
}

/// The registration of a waiting call. It ends when this value is dropped.
pub(crate) struct InstanceWatch {
    all: InstanceWatchers,
    at: InstanceKey,
    receiver: oneshot::Receiver<()>,
}

impl InstanceWatch {
    /// Returns when the instance may have reached the expected status.
    pub(crate) async fn notified(&mut self) {
        // An error means that the sender was dropped. This is a notification too.
        let _ = (&mut self.receiver).await;
    }
}

impl Drop for InstanceWatch {
    fn drop(&mut self) {
        self.receiver.close();
        let mut waiting = self.all.0.lock();
        if let Some(list) = waiting.get_mut(&self.at) {
            list.retain(|(_, sender)| !sender.is_closed());
            if list.is_empty() {
                waiting.remove(&self.at);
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
        let mut started = waiters.register(&at, WaitCondition::Started);
        let completed = waiters.register(&at, WaitCondition::Completed);
        waiters.notify_changed(&at, OrchestrationStatus::Pending);
        assert!(started.receiver.try_recv().is_err());
        waiters.notify_changed(&at, OrchestrationStatus::Running);
        started.notified().await;
        assert_eq!(waiters.0.lock()[&at].len(), 1);
        drop((started, completed));
        assert!(waiters.0.lock().is_empty());
    }

    #[tokio::test]
    async fn the_deletion_of_an_instance_notifies_all_waiting_calls() {
        let waiters = InstanceWatchers::default();
        let at = InstanceKey::new(1, "o1");
        let mut started = waiters.register(&at, WaitCondition::Started);
        let mut completed = waiters.register(&at, WaitCondition::Completed);
        waiters.notify_deleted(&at);
        tokio::join!(started.notified(), completed.notified());
        assert!(waiters.0.lock().is_empty());
    }
}
