//! Explains why retention keeps an ended orchestration.

use tonic::Status;

use crate::api::{Api, read_partition};
use crate::engine::read::{GetParent, ParentAnswer};
use crate::engine::state::message::ParentRef;
use crate::engine::{HubId, InstanceKey};

impl Api {
    /// Returns a sentence if an undoing is due, or if a rewind of its parent may need an ended instance.
    pub(crate) async fn explain_retention(
        &self,
        hub: HubId,
        instance: &str,
    ) -> Result<Option<String>, Status> {
        let record = self.record(hub, instance).await?;
        let is_due = record.as_ref().is_some_and(|it| {
            it.is_due(&self.end_rules(hub)) || it.handler.as_ref().is_some_and(|it| it.is_due())
        });
        if is_due {
            let text = "The undoing is due until its handler has completed, or is waived. Retention keeps this instance until then.";
            return Ok(Some(text.to_owned()));
        }
        let Some((status, parent)) = record.and_then(|it| Some((it.status(), it.parent_ref()?)))
        else {
            return Ok(None);
        };
        let is_needed = self.ask_parent(hub, instance, &parent).await?.may_need(status);
        Ok(is_needed.then(|| {
            format!(
                "Retention keeps this instance, because a rewind of its parent {} may need it. A purge still deletes it.",
                parent.instance
            )
        }))
    }

    pub(crate) async fn ask_parent(
        &self,
        hub: HubId,
        child: &str,
        parent: &ParentRef,
    ) -> Result<ParentAnswer, Status> {
        let query = GetParent { child: InstanceKey::new(hub, child), parent: parent.clone() };
        read_partition(self.0.partitions.of(hub, &parent.instance), query).await
    }
}
