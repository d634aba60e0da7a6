//! Limits and retention times of instances. They can change while the node runs.

pub mod failures;
pub mod handlers;
pub mod hold_on;
pub mod hub_settings;
pub mod idle_entities;
pub mod limit_options;
pub mod message_sizes;
pub mod past_inputs;
pub mod refusals;
pub mod retention;
pub mod retries;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

pub use message_sizes::MessageSizes;
pub use retention::Retention;

/// Limits and retention times of instances.
#[derive(Clone, Copy, Debug)]
pub struct InstancePolicy {
    /// Size limits of one instance.
    pub limits: MessageSizes,
    /// Maximum length of an instance id, in characters (R2.3).
    pub instance_id_length: usize,
    /// Maximum number of times that an activity is sent to a worker without a result. 0 means no limit.
    pub max_deliveries: u32,
    /// Retention times for task hubs that do not set their own.
    pub retention: Retention,
    /// Whether task hubs without their own setting hold an orchestration after a non-determinism error.
    pub holds_nondeterminism: bool,
    /// Lifetime and limits of idempotency keys.
    pub keys: KeyPolicy,
}

/// Lifetime and limits of the idempotency keys of one task hub.
#[derive(Clone, Copy, Debug, Default)]
pub struct KeyPolicy {
    /// Time from the answer of a request to the expiry of its key. Zero stands for the setting `auto`.
    pub lifetime: Duration,
    /// Maximum number of keys. 0 means no limit.
    pub count: u64,
    /// Maximum size of the keys and their answers, in bytes. 0 means no limit.
    pub bytes: u64,
}

/// The current [`InstancePolicy`]. All clones of the handle share it.
#[derive(Clone, Debug)]
pub struct PolicyHandle(Arc<watch::Sender<InstancePolicy>>);

impl PolicyHandle {
    /// Creates a handle with an initial policy.
    #[must_use]
    pub fn new(policy: InstancePolicy) -> PolicyHandle {
        PolicyHandle(Arc::new(watch::Sender::new(policy)))
    }

    /// Returns a copy of the current policy. Later changes do not affect the copy.
    #[must_use]
    pub fn get(&self) -> InstancePolicy {
        *self.0.borrow()
    }

    /// Replaces the policy for all clones of the handle.
    pub fn set(&self, policy: InstancePolicy) {
        self.0.send_replace(policy);
    }

    /// Returns a receiver that is notified of each later change.
    pub(crate) fn subscribe(&self) -> watch::Receiver<InstancePolicy> {
        self.0.subscribe()
    }
}
