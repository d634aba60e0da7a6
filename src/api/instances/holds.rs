//! Held orchestrations as users see them: one with its error, and all of a task hub by name and error.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use data_encoding::BASE64;
use durahub_engine::read::{GetHeldTurn, GetHolds, excerpt};
use durahub_engine::state;
use durahub_engine::{HubId, InstanceKey, InstanceRecord};
use durahub_runtime::policy::hub_settings;
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tonic::Status;
use utoipa::ToSchema;

use super::waiting_reasons::for_time;
use crate::model::{Failure, HubView, InstanceStatus, Time, WaitingFor, WaitingReason};
use crate::{Api, read_partition};

/// Why an orchestration waits for other code. Its events stay queued.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Hold {
    pub since: Time,
    /// True if the setting `hold-on` lists the error. Otherwise the code does not fit the history.
    pub is_bug: bool,
    /// The error of the last try.
    pub failure: Failure,
}

impl Hold {
    pub(crate) fn of(stored: state::Hold, shows_payloads: bool) -> Hold {
        let state::Hold { since, is_bug, failure, .. } = stored;
        let failure = Failure {
            error_type: failure.error_type,
            error_message: Some(failure.error_message).filter(|_| shows_payloads),
            stack_trace: failure.stack_trace.filter(|_| shows_payloads).map(String::from),
            is_non_retriable: false,
            inner_failure: None,
        };
        Hold { since: Time(since), is_bug, failure }
    }
}

/// The turn for which an orchestration is held.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct HeldTurn {
    /// The new events of the turn, as the protocol of the SDKs encodes them, in Base64. Empty unless the orchestration is held. A
    /// suspended one has no turn either.
    pub new_events: Vec<String>,
    /// The history that these events follow.
    pub execution_id: String,
    /// Number of the events in this history.
    pub history_events: u32,
    /// The setting `hold-on` of the task hub.
    pub hold_on: String,
}

/// The orchestrations of one name that are held with the same type of error.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct HeldInstances {
    #[serde(skip)]
    pub name: String,
    /// The type without its module.
    pub error_type: String,
    pub count: u64,
    /// See the field `hold` of an instance.
    pub is_bug: bool,
    /// One of the instances, and the beginning of its error's message.
    pub instance_id: String,
    pub error_message: Option<String>,
}

impl HeldInstances {
    /// What the user must do.
    pub fn remedy(&self) -> &'static str {
        if self.is_bug { "deploy a fix" } else { "roll the deploy back" }
    }
}

impl HubView {
    /// Returns the largest group first. It omits the partitions that do not answer, such as those of an older node.
    pub(crate) async fn held_instances(&self) -> Vec<HeldInstances> {
        let partitions = self.api.0.partitions.all().iter();
        let answers =
            join_all(partitions.map(|it| read_partition(it, GetHolds { hub: self.id }))).await;
        let mut groups = BTreeMap::new();
        for group in answers.into_iter().flatten().flat_map(|it| it.groups) {
            let key = (group.name.clone(), group.error_type.clone());
            let sum = groups.entry(key).or_insert_with(|| HeldInstances {
                name: group.name,
                error_type: group.error_type,
                count: 0,
                is_bug: group.is_bug,
                instance_id: group.instance,
                error_message: self.visible(Some(group.error_message)),
            });
            sum.count += group.count;
        }
        let mut groups: Vec<_> = groups.into_values().collect();
        groups.sort_by_key(|it| Reverse(it.count));
        groups
    }

    pub async fn held_turn(&self, id: &str) -> Result<HeldTurn, Status> {
        let query = GetHeldTurn { at: InstanceKey::new(self.id, id), now: self.api.now() };
        let turn = read_partition(self.api.0.partitions.of(self.id, id), query).await?;
        let hub = self.api.read_hub(&self.name).await?.unwrap_or_default();
        Ok(HeldTurn {
            new_events: turn.new_events.iter().map(|it| BASE64.encode(it)).collect(),
            execution_id: turn.execution_id,
            history_events: turn.history_events,
            hold_on: hub_settings::hold_on(&hub).0.to_owned(),
        })
    }
}

impl Api {
    /// Says why an orchestration is held. Without `payloads`, the text lacks the message of the error.
    pub(super) async fn hold_reason(
        &self,
        hub: HubId,
        instance: &str,
        record: &InstanceRecord,
        payloads: bool,
    ) -> Option<WaitingReason> {
        let hold = record.hold()?;
        let (time, error_type) = (for_time(hold.since), &hold.failure.error_type);
        let message = if payloads { &hold.failure.error_message } else { "(hidden)" };
        let cause = match hold.is_bug {
            true => format!(
                "Held by {}{time}; deploy a fix. The instance keeps its events, and then continues by itself.",
                hold.error_name()
            ),
            false => format!(
                "Held{time}, because the worker's code does not fit the history. The instance continues after a rollback."
            ),
        };
        let parent = self.note_on_parent(hub, instance, record).await.unwrap_or_default();
        Some(WaitingReason {
            kind: WaitingFor::Rollback,
            text: format!("{cause}{parent} {error_type}: {message}"),
            since: Some(Time(hold.since)),
            name: Some(record.name().to_owned()),
            ..Default::default()
        })
    }

    /// A parent can give a held child up, for example after a timeout. The fix would then still run the child's steps.
    async fn note_on_parent(
        &self,
        hub: HubId,
        child: &str,
        record: &InstanceRecord,
    ) -> Option<String> {
        let parent = record.parent_ref()?;
        let answer = self.ask_parent(hub, child, &parent).await.ok()?;
        let state = match answer.status.map(|_| InstanceStatus::from(answer.status())) {
            None => "has finished or continued as new".to_owned(),
            Some(status) if status.has_ended() => format!("has finished ({})", status.name()),
            Some(_) => return None,
        };
        Some(format!(
            " Its parent {} {state}, so terminate this child first if its steps must not run any more.",
            excerpt(&parent.instance)
        ))
    }
}
