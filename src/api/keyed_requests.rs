//! Requests that count once: events with an idempotency key or a start, calls of entities (R10.9), and changes with a call
//! key (R10.10).

use std::time::Duration;

use durahub_proto::{ErrorReason, Text, wire};
use prost::Message as _;
use ring::digest::{SHA256, digest};
use tonic::Status;

use super::{Api, status};
use crate::engine::command::{CallEntity, Feature, Keyed, RequestKey, SendEvent};
use crate::engine::{Command, HubId, InstanceKey, Rejection, Reply};
use crate::partition::state_machine::VersionGate as _;

pub(crate) use durahub_proto::KEY_HEADER;

/// Lifetime of the key that the server creates for a call without one. The caller needs it only to fetch the answer.
const GENERATED_KEY_LIFETIME: Duration = Duration::from_secs(600);

/// Number of the bytes of a hash that the server stores.
const HASH_BYTES: usize = 16;

/// A change of an instance with a longer id gets no key.
const KEYED_ID_BYTES: usize = 900;

/// The key with which a client recognizes its request.
#[derive(Clone, Debug)]
pub(crate) struct IdempotencyKey {
    id: String,
    /// Replaces the setting `retention.idempotency_keys`.
    pub(crate) lifetime: Option<Duration>,
}

impl IdempotencyKey {
    pub(crate) fn new(key: &[u8]) -> Result<IdempotencyKey, Status> {
        // With an unset variable in a script, all requests would have the same key, or none.
        if key.trim_ascii().is_empty() {
            return Err(Status::invalid_argument(
                "Idempotency-Key: is empty; set it to a text that only this request has, such as a UUID",
            ));
        }
        Ok(IdempotencyKey { id: id_from_key(key.trim_ascii()), lifetime: None })
    }
}

/// Returns 32 hexadecimal digits that depend only on a key.
pub(crate) fn id_from_key(key: &[u8]) -> String {
    digest(&SHA256, key).as_ref()[..HASH_BYTES].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Lets a change of one instance count once, if it has a key.
pub(super) fn with_key(
    hub: HubId,
    instance: &str,
    change: Command,
    key: Option<RequestKey>,
) -> Command {
    // A termination and a purge accept an id of any length, and the rows of a key contain it.
    let Some(key) = key.filter(|_| instance.len() <= KEYED_ID_BYTES) else { return change };
    Command::Keyed(Box::new(Keyed {
        at: InstanceKey::new(hub, instance),
        key,
        change: Some(change),
    }))
}

impl Api {
    /// Returns the key for a change. `None` while a node does not know such keys.
    pub(crate) fn call_key(
        &self,
        key: IdempotencyKey,
        kind: &str,
        request: &impl prost::Message,
    ) -> Option<RequestKey> {
        if !self.0.metadata.supports(Feature::KeyedChanges) {
            return None;
        }
        let mut content = request.encode_to_vec();
        content.extend_from_slice(kind.as_bytes());
        let key = self.stored_key(key, &content);
        // The last tenth is for events and calls, which are refused without room.
        let share = |limit: u64| limit - limit / 10;
        Some(RequestKey { max_keys: share(key.max_keys), max_bytes: share(key.max_bytes), ..key })
    }

    /// Raises an event for a client of the SDKs, which expects success if the instance has ended (R2.43).
    pub(crate) async fn raise_once(
        &self,
        hub: HubId,
        request: wire::RaiseEventRequest,
        key: IdempotencyKey,
    ) -> Result<(), Status> {
        match self.propose_event(hub, request, Some(key), None).await? {
            Ok(_) | Err(Rejection::Ended { .. }) => Ok(()),
            Err(rejection) => Err(status::from_rejection(rejection)),
        }
    }

    /// Raises an event, and returns whether it has started its orchestration.
    pub(super) async fn send_event(
        &self,
        hub: HubId,
        request: wire::RaiseEventRequest,
        key: Option<IdempotencyKey>,
        start: Option<wire::CreateInstanceRequest>,
    ) -> Result<bool, Status> {
        let has_start = start.is_some();
        match self.propose_event(hub, request, key, start).await? {
            Ok(reply) => Ok(reply == Reply::EventSent { has_started: true }),
            Err(ended @ Rejection::Ended { .. }) if has_start => {
                Err(ErrorReason::InstanceEnded.error(format!(
                    "{ended}; to begin a new run anyway, add this status to start.replace, or to --replace on the command line"
                )))
            }
            Err(rejection) => Err(status::from_rejection(rejection)),
        }
    }

    async fn propose_event(
        &self,
        hub: HubId,
        request: wire::RaiseEventRequest,
        key: Option<IdempotencyKey>,
        start: Option<wire::CreateInstanceRequest>,
    ) -> Result<Result<Reply, Rejection>, Status> {
        self.check_event(&request)?;
        if let Some(start) = &start {
            self.check_orchestration_id(&start.instance_id)?;
            // The event has a name and an input too.
            let of_start = |it: Status| Status::invalid_argument(format!("start.{}", it.message()));
            self.check_start(start).map_err(of_start)?;
        }
        self.check_upgraded(Feature::RequestKeys, "events with a key or a start")
            .map_err(status::refusal_of_key)?;
        let instance = request.instance_id.clone();
        let mut event = SendEvent { hub, request, key: None, start: start.map(Box::new) };
        // The number of a task hub is no part of the request.
        event.key = key.map(|key| {
            self.stored_key(key, &SendEvent { hub: 0, ..event.clone() }.encode_to_vec())
        });
        self.submit(hub, &instance, Command::SendEvent(event)).await
    }

    /// Queues an operation whose answer the entity stores. Returns the id of the call.
    pub(super) async fn call_entity(
        &self,
        hub: HubId,
        entity: &str,
        operation: String,
        input: Option<Text>,
        key: Option<IdempotencyKey>,
    ) -> Result<String, Status> {
        let instance = self.check_entity(entity)?;
        if operation.is_empty() {
            return Err(Status::invalid_argument(
                "operation: is empty; set it to the name of the operation",
            ));
        }
        self.limits().check_name("operation", &operation).map_err(Status::invalid_argument)?;
        self.check_payload("input", input.as_ref())?;
        self.check_upgraded(Feature::RequestKeys, "calls of entities")?;
        let generated =
            || IdempotencyKey { id: self.new_id(), lifetime: Some(GENERATED_KEY_LIFETIME) };
        let mut call =
            CallEntity { instance: instance.clone(), operation, input, ..Default::default() };
        let key = self.stored_key(key.unwrap_or_else(generated), &call.encode_to_vec());
        let id = key.id.clone();
        (call.hub, call.key) = (hub, key);
        self.propose(hub, &instance, Command::CallEntity(call)).await.map(|_| id)
    }

    /// `content` is the encoded request. Its encoding must not change, because stored keys contain its hash.
    fn stored_key(&self, key: IdempotencyKey, content: &[u8]) -> RequestKey {
        let limits = self.0.settings.policy.get().keys;
        // A partition knows only its own keys, so each gets an equal share of the limits.
        let share = |limit: u64| limit.div_ceil(self.0.partitions.all().len() as u64);
        RequestKey {
            id: key.id,
            fingerprint: digest(&SHA256, content).as_ref()[..HASH_BYTES].to_vec().into(),
            lifetime: key
                .lifetime
                .unwrap_or(limits.lifetime)
                .as_nanos()
                .try_into()
                .unwrap_or(i64::MAX),
            max_keys: share(limits.count),
            max_bytes: share(limits.bytes),
        }
    }
}
