//! Hides the lock owners that have ended.
//!
//! The last turn of an orchestration only sends the release to the entity, which may be in another partition. A client
//! that has seen the end must not find the lock still held.

use std::collections::BTreeSet;
use std::time::Duration;

use durahub_engine::HubId;
use durahub_proto::wire;
use futures::{StreamExt as _, stream};

use crate::Api;

/// An owner whose partition does not answer within this time counts as running, so that entities stay readable.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
const READS_AT_ONCE: usize = 32;

impl Api {
    /// Returns those orchestrations of `owners` that have ended or were purged.
    pub(crate) async fn ended_owners(
        &self,
        hub: HubId,
        owners: BTreeSet<String>,
    ) -> BTreeSet<String> {
        if owners.is_empty() {
            return owners;
        }
        let read = |owner: String| async move {
            let record = self.record(hub, &owner).await.ok()?;
            record.is_none_or(|record| record.is_terminal()).then_some(owner)
        };
        let reads = stream::iter(owners).map(read).buffer_unordered(READS_AT_ONCE);
        let reads = reads.take_until(tokio::time::sleep(READ_TIMEOUT));
        Box::pin(reads.filter_map(std::future::ready).collect()).await
    }

    pub(crate) async fn hide_ended_owners(
        &self,
        hub: HubId,
        entities: &mut [wire::EntityMetadata],
    ) {
        let owners = entities.iter().filter_map(|it| it.locked_by.clone().map(String::from));
        let ended = self.ended_owners(hub, owners.collect()).await;
        for entity in entities {
            entity.locked_by.take_if(|owner| ended.contains(owner.as_str()));
        }
    }
}
