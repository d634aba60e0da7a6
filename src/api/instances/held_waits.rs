//! The setting `fail_waits_on_hold`: a test that waits for a held orchestration fails with its error, instead of timing out.
//!
//! A test may also fix the code, and then wait. So a wait first lets the held turn run once more, and fails only if that try does.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use durahub_engine::state::Hold;
use durahub_engine::{HubId, InstanceKey, InstanceRecord, read};
use durahub_proto::{ErrorReason, Text};
use durahub_runtime::partition::state_machine::EngineView;
use durahub_runtime::policy::failures;
use tonic::Status;

use crate::Api;

/// A hold wakes no waiting call, so each one looks for it at this interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A wait examines this many held orchestrations of each partition, each with this many ancestors.
const HELD_MAX: usize = 1000;
const ANCESTORS_MAX: usize = 64;

/// An error travels in a header, and the clients accept 8 KiB of these.
const TEXT_BYTES: usize = 2000;

impl Api {
    pub fn fail_waits_on_hold(&self) {
        self.0.fails_waits_on_hold.store(true, Ordering::Relaxed);
    }

    /// Returns the error for a wait, once the orchestration or one on which it depends is held. Without the setting, never returns.
    pub(super) async fn error_of_hold(&self, awaited: &InstanceKey) -> Status {
        if !self.0.fails_waits_on_hold.load(Ordering::Relaxed) {
            return std::future::pending().await;
        }
        let (dispatch, mut tried) = (&self.0.dispatch, BTreeSet::new());
        loop {
            for at in self.held_instances(awaited.hub) {
                if !self.line_from(&at).any(|id| id == awaited.instance) {
                    continue;
                }
                if !tried.contains(&at) {
                    tried.extend(dispatch.end_backoff_of_turn(&at).then_some(at));
                } else if dispatch.is_turn_in_backoff(&at)
                    && let Some(record) = self.local_record(&at)
                    && let Some(hold) = record.hold()
                {
                    return error(&at.instance, hold);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    fn held_instances(&self, hub: HubId) -> Vec<InstanceKey> {
        let partitions = self.0.partitions.all().iter();
        let held = partitions.filter_map(|it| {
            it.try_read_stale(|rows| read::held_instances(&EngineView(rows), hub, HELD_MAX))
        });
        held.flatten().collect()
    }

    /// Returns the ids of an orchestration and of its ancestors. An instance counts as the parent of its handler.
    fn line_from(&self, at: &InstanceKey) -> impl Iterator<Item = String> {
        let above = |id: &String| {
            let record = self.local_record(&InstanceKey::new(at.hub, id))?;
            record.parent_instance().or_else(|| record.handler_of()).map(str::to_owned)
        };
        std::iter::successors(Some(at.instance.clone()), above).take(ANCESTORS_MAX)
    }

    fn local_record(&self, at: &InstanceKey) -> Option<InstanceRecord> {
        let partition = self.0.partitions.of(at.hub, &at.instance);
        partition.try_read_stale(|rows| read::head(&EngineView(rows), at))?
    }
}

fn error(instance: &str, hold: &Hold) -> Status {
    let trace = hold.failure.stack_trace.as_ref().map_or("", Text::as_str);
    let details = format!("{}\n{trace}", hold.failure.error_message);
    ErrorReason::InstanceHeld.error(format!(
        "instance {} is held by {}: {}",
        read::excerpt(instance),
        read::excerpt(hold.error_name()),
        failures::shortened(details.trim_end(), TEXT_BYTES)
    ))
}
