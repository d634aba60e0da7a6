//! Explains why retention keeps an ended child.

use tonic::Status;

use crate::api::{Api, read_partition};
use crate::engine::read::{GetHead, GetParent, ParentAnswer};
use crate::engine::state::message::ParentRef;
use crate::engine::{HubId, InstanceKey};

impl Api {
    /// Returns a sentence if a rewind of its parent may need an ended instance.
    pub(crate) async fn explain_retention(
        &self,
        hub: HubId,
        instance: &str,
    ) -> Result<Option<String>, Status> {
        let query = GetHead { at: InstanceKey::new(hub, instance), steps: false };
        let record = read_partition(self.0.partitions.of(hub, instance), query).await?.record;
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
