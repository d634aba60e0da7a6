//! Explains why retention, or a purge of many instances, keeps an ended orchestration.

use std::collections::BTreeSet;

use durahub_engine::read::{GetParent, ParentAnswer, TreeNodeRef};
use durahub_engine::state::message::ParentRef;
use durahub_engine::{HubId, InstanceKey};
use durahub_runtime::partition::compensations;
use tonic::Status;

use crate::{Api, read_partition, status};

impl Api {
    /// Returns a sentence if an unfinished compensation needs an ended instance, or if its parent may need it.
    pub(crate) async fn explain_retention(
        &self,
        hub: HubId,
        instance: &str,
    ) -> Result<Option<String>, Status> {
        let Some(record) = self.record(hub, instance).await? else { return Ok(None) };
        let rules = self.end_rules(hub);
        if record.is_due(&rules) || record.handler().is_some_and(|it| it.is_due()) {
            let text = "The compensation is unfinished until its handler has completed, or is waived. Retention keeps this instance until then.";
            return Ok(Some(text.to_owned()));
        }
        if !self.needed_by_compensations(hub, vec![instance.to_owned()]).await?.is_empty() {
            let text = "Retention keeps this instance until an unfinished compensation in its family has completed, or is waived. \
                        The filter due:yes lists its handler.";
            return Ok(Some(text.to_owned()));
        }
        if !record.earlier().replaced_runs().is_empty() {
            let text = "Retention keeps this instance as long as the failed or terminated runs that it has replaced. A purge still deletes it.";
            return Ok(Some(text.to_owned()));
        }
        let Some(parent) = record.parent_ref() else { return Ok(None) };
        let answer = self.ask_parent(hub, instance, &parent).await?;
        let parent = &parent.instance;
        let reason = if answer.may_need(record.status()) {
            format!("a rewind of its parent {parent} may need it")
        } else if rules.runs_once(&record) && answer.can_go_on() {
            format!("it has the rule once, and its parent {parent} could start it again")
        } else if record.is_stopped_by_client() && answer.can_go_on() {
            format!("it was cancelled or terminated, and its parent {parent} could start it again")
        } else {
            return Ok(None);
        };
        Ok(Some(format!(
            "Retention keeps this instance, because {reason}. A purge still deletes it."
        )))
    }

    /// Returns those of the orchestrations that only a purge by id may delete.
    pub(crate) async fn needed_by_compensations(
        &self,
        hub: HubId,
        instances: Vec<String>,
    ) -> Result<BTreeSet<String>, Status> {
        let mut needed = BTreeSet::new();
        if !self.has_obstacles(hub) {
            return Ok(needed);
        }
        let instances = instances.into_iter().map(TreeNodeRef::root).collect();
        for node in self.read_tree_nodes(hub, instances).await? {
            let is_needed = compensations::is_needed(&self.0.partitions, hub, &node).await;
            if node.ended && is_needed.map_err(status::from_cluster_error)? {
                needed.insert(node.target.instance);
            }
        }
        Ok(needed)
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
