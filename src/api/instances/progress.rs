//! The change tags of orchestrations and entities, and the wait for another tag.

use std::time::Duration;

use durahub_engine::InstanceKey;
use durahub_engine::state::{entity_id, is_entity};
use futures::FutureExt as _;
use tonic::Status;

use super::waits::read_tag;
use crate::model::{EntityDetails, HubView, Instance};
use crate::{open_partition, status};
pub use durahub_runtime::partition::change_tag::ChangeTag;

/// An answer for whose change a caller can wait.
pub trait Watched: Sized {
    /// Returns the stored form of an id. `None` if nothing of this kind can have the id.
    fn stored_id(id: &str) -> Option<String>;

    fn read(hub: &HubView, id: &str) -> impl Future<Output = Result<Self, Status>> + Send;

    fn tag(&self) -> ChangeTag;
}

impl Watched for Instance {
    fn stored_id(id: &str) -> Option<String> {
        (!is_entity(id)).then(|| id.to_owned())
    }

    async fn read(hub: &HubView, id: &str) -> Result<Self, Status> {
        hub.instance(id).await
    }

    fn tag(&self) -> ChangeTag {
        ChangeTag::of_progress(
            &self.execution_id,
            self.created_at.0,
            self.status.wire(),
            self.custom_status.as_deref(),
        )
    }
}

impl Watched for EntityDetails {
    fn stored_id(id: &str) -> Option<String> {
        entity_id(id)
    }

    async fn read(hub: &HubView, id: &str) -> Result<Self, Status> {
        hub.entity(id).await
    }

    fn tag(&self) -> ChangeTag {
        let modified = self.entity.last_modified_at.map_or(0, |time| time.0);
        match self.entity.state_bytes {
            Some(_) => ChangeTag::of_state(self.state.as_deref(), modified),
            None => ChangeTag::MISSING,
        }
    }
}

impl HubView {
    /// Returns the current tag of an orchestration or an entity. `id` has its stored form.
    pub async fn change_tag(&self, id: &str) -> Result<ChangeTag, Status> {
        let reader = open_partition(self.api.0.partitions.of(self.id, id)).await?;
        read_tag(reader, &InstanceKey::new(self.id, id), self.shows_payloads)
            .await
            .map_err(status::from_cluster_error)
    }

    /// Waits for another tag. Returns `false` if the time is over first, or if the node stops.
    pub async fn changes_within(
        &self,
        id: &str,
        tag: ChangeTag,
        time: Duration,
    ) -> Result<bool, Status> {
        let at = InstanceKey::new(self.id, id);
        let wait = self.api.wait_for_change(&at, tag, self.shows_payloads).boxed();
        Ok(self.within(time, wait).await.transpose()?.is_some())
    }
}
