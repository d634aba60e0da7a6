//! Operations on task hubs, on their rules, and on the cluster.

use std::collections::BTreeMap;

use durahub_proto::own;
use durahub_runtime::policy::handlers::HandlerChange;
use futures::FutureExt as _;
use tonic::Status;

use super::{Actor, Done, Operation};
use crate::Call;
use crate::hubs::hub_file::{NewSchedules, Report, RuleChange};
use crate::model::{AdvanceTime, AdvancedTime, ClusterChange, LimitChange, LimitTarget};

#[derive(Clone, Debug)]
pub struct CreateHub;

impl Operation for CreateHub {
    type Output = ();

    fn call(&self) -> (Call, String) {
        (Call::CreateTaskHub, String::new())
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<()>, Status> {
        actor.api.create_task_hub(actor.hub, false).await.map(Done::new)
    }
}

#[derive(Clone, Debug)]
pub struct DeleteHub;

impl Operation for DeleteHub {
    type Output = ();

    fn call(&self) -> (Call, String) {
        (Call::DeleteTaskHub, String::new())
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<()>, Status> {
        actor.api.delete_task_hub(actor.hub).await.map(Done::new)
    }
}

#[derive(Clone, Debug)]
pub struct ChangeSettings {
    /// The name in the audit line.
    pub call: Call,
    pub values: BTreeMap<String, String>,
}

impl Operation for ChangeSettings {
    type Output = ();

    fn call(&self) -> (Call, String) {
        (self.call, String::new())
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<()>, Status> {
        actor.api.set_settings(actor.hub, &self.values).await.map(Done::with_warnings)
    }
}

impl Operation for HandlerChange {
    type Output = ();

    fn call(&self) -> (Call, String) {
        (Call::SetSettings, self.orchestration.clone())
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<()>, Status> {
        actor.api.set_settings(actor.hub, &self.into_settings()).await.map(Done::with_warnings)
    }
}

#[derive(Clone, Debug)]
pub struct ChangeLimit {
    pub target: LimitTarget,
    pub change: LimitChange,
}

impl Operation for ChangeLimit {
    type Output = ();

    fn call(&self) -> (Call, String) {
        (Call::SetLimit, self.target.name().to_owned())
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<()>, Status> {
        let hub = actor.view().await?;
        let warnings = actor.api.change_limit(&hub, self.target, self.change).boxed().await?;
        Ok(Done::with_warnings(warnings))
    }
}

pub struct ApplyFile(pub own::TaskHubFile);

impl Operation for ApplyFile {
    type Output = Report;

    fn call(&self) -> (Call, String) {
        (Call::ApplyFile, String::new())
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<Report>, Status> {
        actor.api.apply_file(actor.hub, &self.0, NewSchedules::Active).boxed().await.map(Done::new)
    }
}

impl Operation for RuleChange {
    type Output = Report;

    fn call(&self) -> (Call, String) {
        (Call::ChangeRule, format!("{:.200}", self.target.name()))
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<Report>, Status> {
        actor.api.change_rule(actor.hub, &self).boxed().await.map(Done::new)
    }
}

impl Operation for AdvanceTime {
    type Output = AdvancedTime;

    fn call(&self) -> (Call, String) {
        (Call::AdvanceTime, String::new())
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<AdvancedTime>, Status> {
        actor.api.advance_time(self).await.map(Done::new)
    }
}

impl Operation for ClusterChange {
    type Output = ();

    fn call(&self) -> (Call, String) {
        match self {
            ClusterChange::Drain { node, undo } => {
                (Call::Drain, format!("node {node}{}", if *undo { ", undo" } else { "" }))
            }
            ClusterChange::Lead { partition, node } => {
                (Call::TransferLeader, format!("partition {partition} to node {node}"))
            }
        }
    }

    async fn execute(self, actor: Actor<'_>) -> Result<Done<()>, Status> {
        (actor.cluster)()?.change(self).await.map(Done::new)
    }
}
