//! The starts of the REST API and the dashboard, also those by an event.
//!
//! Two things recognize a repeated start. Its key does so even after the instance is deleted. The instance does so with a hash of
//! its first request, also without a key.

use std::collections::BTreeMap;

use bytes::Bytes;
use durahub_base::input::payload;
use durahub_engine::command::{RequestKey, SendEvent, Start};
use durahub_engine::read::{GetHead, GetRequestKey};
use durahub_engine::state::KeyRecord;
use durahub_engine::{InstanceKey, Rejection, Reply};
use durahub_proto::{ErrorReason, Text, wire};
use prost::Message as _;
use serde::{Deserialize, Serialize};
use tonic::{Code, Status};
use utoipa::ToSchema;

use super::keyed_requests::{IdempotencyKey, hash, normalize};
use super::started_run::StartedRun;
use crate::changes::Done;
use crate::model::{HubView, Instance, InstanceStatus, SentEvent, Time};
use crate::{read_partition, status};

/// A request to start an orchestration.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[serde(expecting = r#"an object such as {"name": "Order"}"#)]
pub struct StartRequest {
    /// Name of the orchestrator.
    #[schema(example = "OrderFlow", min_length = 1)]
    pub name: String,
    /// The input as text. The SDKs expect JSON in this text. A value that is no string stands for its own JSON.
    #[serde(default, deserialize_with = "payload::text_or_json")]
    pub input: Option<String>,
    pub version: Option<String>,
    /// The orchestration does not run before this time.
    pub scheduled_start_at: Option<Time>,
    #[serde(default)]
    pub tags: BTreeMap<String, String>,
    /// Replaces an existing instance with the same id if it has one of these statuses. Default: none.
    #[serde(default)]
    pub replace: Vec<InstanceStatus>,
    /// For an event: it starts only an instance that does not exist. An instance that has ended refuses the event with 409.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub only_if_missing: bool,
}

/// An external event.
#[derive(Clone, Debug, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct EventRequest {
    /// The data as text. The SDKs expect JSON in this text. A value that is no string stands for its own JSON.
    #[serde(default, deserialize_with = "payload::text_or_json")]
    pub input: Option<String>,
    /// Starts the orchestration first, if it does not exist or has completed. After a failure or a termination, a new instance
    /// needs this status in `replace`.
    pub start: Option<StartRequest>,
}

impl StartRequest {
    /// The request that would start the current generation of an instance.
    fn of(instance: Instance) -> StartRequest {
        let Instance { name, input, version, scheduled_start_at, tags, .. } = instance;
        StartRequest { name, input, version, scheduled_start_at, tags, ..Default::default() }
    }

    fn checked(self, hub: &HubView, id: &str) -> Result<wire::CreateInstanceRequest, Status> {
        if self.only_if_missing && !self.replace.is_empty() {
            return Err(Status::invalid_argument(
                "onlyIfMissing: contradicts replace; omit one of them",
            ));
        }
        let request = self.into_wire(id.to_owned());
        hub.api.check_start(hub.id, &request).map(|()| request)
    }

    fn into_wire(self, instance_id: String) -> wire::CreateInstanceRequest {
        wire::CreateInstanceRequest {
            instance_id,
            name: self.name,
            version: self.version.filter(|version| !version.is_empty()).map(Text::from),
            input: self.input.map(Text::from),
            scheduled_start_timestamp: self.scheduled_start_at.map(Into::into),
            tags: self.tags,
            orchestration_id_reuse_policy: Some(wire::OrchestrationIdReusePolicy {
                replaceable_status: self
                    .replace
                    .iter()
                    .map(|status| status.wire().into())
                    .collect(),
                ..Default::default()
            }),
            ..Default::default()
        }
    }
}

/// Equal for two starts that differ only in `replace`, or in the form of their JSON. Stored instances contain this hash.
fn value_hash(request: &wire::CreateInstanceRequest) -> Bytes {
    let mut content =
        wire::CreateInstanceRequest { orchestration_id_reuse_policy: None, ..request.clone() };
    normalize(&mut content.input);
    hash(&content.encode_to_vec())
}

pub struct StartedInstance {
    pub instance_id: String,
    /// Whether an earlier, equal request has already started it.
    pub is_repeated: bool,
    /// `None` if the instance was deleted or replaced after that earlier request.
    pub run: Option<StartedRun>,
}

pub(crate) async fn start(
    hub: &HubView,
    id: String,
    request: StartRequest,
    mut key: Option<IdempotencyKey>,
) -> Result<Done<StartedInstance>, Status> {
    let api = &hub.api;
    let id = if id.is_empty() { api.new_id() } else { id };
    let mut warnings = Vec::new();
    if !request.replace.is_empty() && key.take().is_some() {
        warnings.push("Idempotency-Key does not protect a start with replace: a repetition can start the orchestration again".to_owned());
    }
    let mut request = request.checked(hub, &id)?;
    api.check_repeating_start(hub.id, &request).await?;
    let content = value_hash(&request);
    // The instance keeps the execution id of a repeatable start, so that a wait can recognize it.
    let execution_id = api.new_id();
    request.execution_id = Some(execution_id.as_str().into());
    let start = Start {
        hub: hub.id,
        request,
        is_repeatable: true,
        value_hash: content.clone(),
        ..Default::default()
    };
    let key = key.map(|key| api.stored_key(key.for_start(), content.clone(), Bytes::new));
    let is_repeated = match api.submit_start(start, key.clone()).await? {
        Ok(reply) => matches!(reply, Reply::Repeated { .. }),
        Err(exists @ Rejection::AlreadyExists { .. }) => {
            if find_run(hub, &id, &content, None).await?.is_none() {
                return Err(ErrorReason::InstanceExists.error(format!(
                    "{exists}; it has another name, version, input, tags or start time"
                )));
            }
            true
        }
        Err(Rejection::InvalidReusePolicy) => {
            return Err(Status::invalid_argument(
                "replace: lists a status that has not ended; add terminated",
            ));
        }
        Err(reused @ Rejection::KeyReused { .. }) => {
            return Err(ErrorReason::KeyReused.with_code(Code::AlreadyExists, reused.to_string()));
        }
        Err(rejection) => return Err(status::from_rejection(rejection)),
    };
    let run = match is_repeated {
        true => find_run(hub, &id, &content, key).await?,
        false => Some(StartedRun::new(execution_id)),
    };
    if run.is_none() {
        warnings.push("an earlier request has started this instance; it has since been deleted or replaced, so its result is unknown".to_owned());
    }
    Ok(Done { warnings, ..Done::new(StartedInstance { instance_id: id, is_repeated, run }) })
}

/// Returns the run of an instance, if it comes from a start with this [`value_hash`] and this key.
async fn find_run(
    hub: &HubView,
    id: &str,
    content: &Bytes,
    key: Option<RequestKey>,
) -> Result<Option<StartedRun>, Status> {
    let (at, partition) = (InstanceKey::new(hub.id, id), hub.api.0.partitions.of(hub.id, id));
    let mut head = read_partition(partition, GetHead { at: at.clone(), steps: false }).await?;
    let Some(record) = head.take_record() else { return Ok(None) };
    // A start stores its key in its own command. So a younger instance comes from another start, even with equal content.
    for id in key.into_iter().flat_map(|key| [key.id, key.other_id]).filter(|id| !id.is_empty()) {
        let stored = read_partition(partition, GetRequestKey { at: at.clone(), id }).await?.record;
        if let Some(KeyRecord { expires: Some(expires), lifetime, .. }) = stored
            && expires < record.created().saturating_add(lifetime)
        {
            return Ok(None);
        }
    }
    let is_equal = record.start_hash() == content || has_content(hub, id, content).await?;
    Ok(is_equal.then(|| StartedRun::of(&record)))
}

/// An instance of an SDK or of an older version has no hash, so this function computes it.
async fn has_content(hub: &HubView, id: &str, content: &Bytes) -> Result<bool, Status> {
    match hub.instance(id).await {
        Ok(instance) => {
            Ok(value_hash(&StartRequest::of(instance).into_wire(id.to_owned())) == content)
        }
        Err(error) if error.code() == Code::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

pub(crate) async fn send_event(
    hub: &HubView,
    id: String,
    name: String,
    EventRequest { input, start }: EventRequest,
    key: Option<IdempotencyKey>,
) -> Result<SentEvent, Status> {
    if id.is_empty() {
        return Err(Status::invalid_argument(
            "instanceId: is empty; set it to the id of the instance",
        ));
    }
    let request =
        wire::RaiseEventRequest { instance_id: id.clone(), name, input: input.map(Text::from) };
    let mut event = SendEvent { hub: hub.id, request, ..Default::default() };
    if let Some(start) = start {
        add_start(hub, &mut event, start)?;
    }
    let may_replace = event.start.is_some() && !event.only_if_missing;
    let mut sent = SentEvent { instance_id: id, has_started: false, warnings: Vec::new() };
    match hub.api.propose_event(event, key).await? {
        Ok(Reply::EventsDropped { count }) => {
            tracing::warn!(hub = %hub.name, instance = sent.instance_id, count, "a new instance has dropped events that no worker had received");
            let events = if count == 1 { "event" } else { "events" };
            sent.has_started = true;
            sent.warnings.push(format!("the new instance has dropped {count} {events} that no worker had received before the end of the old one; send again what is still needed"));
        }
        Ok(reply) => sent.has_started = reply == Reply::EventSent { has_started: true },
        Err(ended @ Rejection::Ended { .. }) if may_replace => {
            return Err(ErrorReason::InstanceEnded.error(format!(
                "{ended}; to begin a new instance anyway, add this status to start.replace, or to --replace on the command line"
            )));
        }
        Err(rejection) => return Err(status::from_rejection(rejection)),
    }
    Ok(sent)
}

fn add_start(hub: &HubView, event: &mut SendEvent, start: StartRequest) -> Result<(), Status> {
    if start.replace.iter().any(|status| !status.has_ended()) {
        return Err(Status::invalid_argument(
            "start.replace: an instance that has not ended gets the event; write only failed or terminated",
        ));
    }
    event.only_if_missing = start.only_if_missing;
    let id = &event.request.instance_id;
    hub.api.check_orchestration_id(id)?;
    // The event has a name and an input too.
    let of_start = |it: Status| Status::invalid_argument(format!("start.{}", it.message()));
    let start = start.checked(hub, id).map_err(of_start)?;
    event.start_hash = value_hash(&start);
    event.start = Some(Box::new(start));
    Ok(())
}
