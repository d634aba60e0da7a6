//! Requests that count once: events with an idempotency key or a start, calls of entities (R10.9), and changes with a call
//! key (R10.10).

use std::time::Duration;

use bytes::Bytes;
use durahub_base::input::json_value;
use durahub_engine::command::{CallEntity, Keyed, RequestKey, SendEvent};
use durahub_engine::state::KeyKind;
use durahub_engine::{Command, CommandResult, HubId, InstanceKey, Rejection, Reply};
use durahub_proto::{Text, wire};
use prost::Message as _;
use ring::digest::{SHA256, digest};
use tonic::Status;

use crate::{Api, status};

pub use durahub_proto::KEY_HEADER;

/// Lifetime of the key that the server creates for a call without one. The caller needs it only to fetch the answer.
const GENERATED_KEY_LIFETIME: Duration = Duration::from_secs(600);

/// Without the setting `retention.idempotency_keys`, no key of an event or a call is evicted before this age.
const PROMISED_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// Number of the bytes of a hash that the server stores.
const HASH_BYTES: usize = 16;

/// A change of an instance with a longer id gets no key.
const KEYED_ID_BYTES: usize = 900;

/// The key with which a client recognizes its request.
#[derive(Clone, Debug)]
pub struct IdempotencyKey {
    id: String,
    /// The id for the same key with or without quotes. The standard's draft has them, and most clients omit them.
    other_id: String,
    kind: KeyKind,
    /// Replaces the setting `retention.idempotency_keys`.
    pub lifetime: Option<Duration>,
}

impl IdempotencyKey {
    pub fn new(key: &[u8]) -> Result<IdempotencyKey, Status> {
        // With an unset variable in a script, all requests would have the same key, or none.
        if key.trim_ascii().is_empty() {
            return Err(Status::invalid_argument(
                "Idempotency-Key: is empty; set it to a text that only this request has, such as a UUID",
            ));
        }
        let key = key.trim_ascii();
        let other_id = match key {
            [b'"', inside @ .., b'"'] => id_from_key(inside),
            _ => id_from_key(&[b"\"", key, b"\""].concat()),
        };
        Ok(IdempotencyKey { id: id_from_key(key), other_id, kind: KeyKind::Fixed, lifetime: None })
    }

    /// A client can use one key for a start and for an event of the same instance, so their ids differ.
    pub(crate) fn for_start(self) -> IdempotencyKey {
        let (id, other_id) = (format!("s{}", self.id), format!("s{}", self.other_id));
        IdempotencyKey { id, other_id, kind: KeyKind::Start, ..self }
    }
}

/// Returns 32 hexadecimal digits that depend only on a key.
pub fn id_from_key(key: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&hash(key))
}

pub(crate) fn hash(content: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&digest(&SHA256, content).as_ref()[..HASH_BYTES])
}

/// Gives equal JSON values the same text. Any other payload stays as it is.
pub(crate) fn normalize(payload: &mut Option<Text>) {
    if let Some(normal) = payload.as_ref().and_then(|text| json_value::normalize(text.as_str())) {
        *payload = Some(normal.into());
    }
}

/// Lets a change of one instance count once, if it has a key.
pub(crate) fn with_key(
    hub: HubId,
    instance: &str,
    change: Command,
    key: Option<RequestKey>,
) -> Command {
    // A termination and a purge accept an id of any length, and the rows of a key contain it.
    if instance.len() > KEYED_ID_BYTES {
        return change;
    }
    let Some(key) = key else { return change };
    Command::Keyed(Box::new(Keyed {
        at: InstanceKey::new(hub, instance),
        key,
        change: Some(change),
    }))
}

impl Api {
    /// Returns the key for a change.
    pub fn call_key(
        &self,
        key: IdempotencyKey,
        kind: &str,
        request: &impl prost::Message,
    ) -> RequestKey {
        let mut content = request.encode_to_vec();
        content.extend_from_slice(kind.as_bytes());
        let key = self.stored_key(key, hash(&content), Bytes::new);
        // The last tenth is for events and calls, which are refused without room.
        let share = |limit: u64| limit - limit / 10;
        RequestKey { max_keys: share(key.max_keys), max_bytes: share(key.max_bytes), ..key }
    }

    /// Raises an event for a client of the SDKs, which expects success if the instance has ended (R2.43).
    pub async fn raise_once(
        &self,
        hub: HubId,
        request: wire::RaiseEventRequest,
        key: IdempotencyKey,
    ) -> Result<(), Status> {
        let event = SendEvent { hub, request, is_kept_after_end: true, ..Default::default() };
        match self.propose_event(event, Some(key)).await? {
            Ok(_) | Err(Rejection::Ended { .. }) => Ok(()),
            Err(rejection) => Err(status::from_rejection(rejection)),
        }
    }

    /// The caller must have checked the start of the event.
    pub(crate) async fn propose_event(
        &self,
        mut event: SendEvent,
        key: Option<IdempotencyKey>,
    ) -> Result<CommandResult, Status> {
        self.check_event(&event.request)?;
        event.key = key.map(|key| {
            // Without `only_if_missing`, a handler can begin to set this option between two repetitions.
            let (request, start) = (event.request.clone(), event.start.clone());
            let mut content = SendEvent { request, start, ..Default::default() };
            self.stored_key(key, hash(&content.encode_to_vec()), || {
                normalize(&mut content.request.input);
                content.start.iter_mut().for_each(|start| normalize(&mut start.input));
                hash(&content.encode_to_vec())
            })
        });
        let (hub, id) = (event.hub, &event.request.instance_id);
        let submit = |checks_family| {
            let command = Command::SendEvent(SendEvent { checks_family, ..event.clone() });
            self.submit_with_key(hub, id, command)
        };
        match event.start {
            Some(_) => Box::pin(self.submit_replacement(hub, id, submit)).await,
            None => submit(false).await,
        }
    }

    /// Queues an operation whose answer the entity stores. Returns the id of the call.
    pub(crate) async fn call_entity(
        &self,
        hub: HubId,
        entity: &str,
        operation: String,
        input: Option<Text>,
        key: Option<IdempotencyKey>,
    ) -> Result<String, Status> {
        let instance = self.check_entity(entity)?;
        Api::check_id_bytes("instanceId", &instance)?;
        if operation.is_empty() {
            return Err(Status::invalid_argument(
                "operation: is empty; set it to the name of the operation",
            ));
        }
        self.limits().check_name("operation", &operation).map_err(Status::invalid_argument)?;
        self.check_payload("input", input.as_ref())?;
        let key = key.unwrap_or_else(|| IdempotencyKey {
            id: self.new_id(),
            other_id: String::new(),
            kind: KeyKind::Generated,
            lifetime: Some(GENERATED_KEY_LIFETIME),
        });
        let call =
            CallEntity { instance: instance.clone(), operation, input, ..Default::default() };
        let key = self.stored_key(key, hash(&call.encode_to_vec()), || {
            let mut content = call.clone();
            normalize(&mut content.input);
            hash(&content.encode_to_vec())
        });
        let id = key.id.clone();
        match self
            .submit_with_key(hub, &instance, Command::CallEntity(CallEntity { hub, key, ..call }))
            .await?
        {
            Ok(Reply::Repeated { id }) => Ok(id),
            Ok(_) => Ok(id),
            Err(rejection) => Err(status::from_rejection(rejection)),
        }
    }

    /// A partition without room for the key may not know yet which answers this node has delivered.
    async fn submit_with_key(
        &self,
        hub: HubId,
        instance: &str,
        command: Command,
    ) -> Result<CommandResult, Status> {
        let may_free_room = self.0.delivered_answers.has_unreported();
        let again = may_free_room.then(|| Box::new(command.clone()));
        match (self.submit(hub, instance, command).await?, again) {
            (Err(Rejection::TooManyKeys | Rejection::KeysTooLarge), Some(again)) => {
                Box::pin(self.report_delivered_answers()).await;
                self.submit(hub, instance, *again).await
            }
            (result, _) => Ok(result),
        }
    }

    /// `fingerprint` is the hash of the encoded request, and `value_hash` that with normalized payloads. These encodings must
    /// not change, because stored keys contain the hashes.
    pub(crate) fn stored_key(
        &self,
        key: IdempotencyKey,
        fingerprint: Bytes,
        value_hash: impl FnOnce() -> Bytes,
    ) -> RequestKey {
        let limits = self.0.settings.policy.get().keys;
        let chosen_lifetime =
            key.lifetime.or_else(|| Some(limits.lifetime).filter(|it| !it.is_zero()));
        // A partition knows only its own keys, so each gets an equal share of the limits.
        let share = |limit: u64| limit.div_ceil(self.0.partitions.all().len() as u64);
        let mut stored = RequestKey {
            id: key.id,
            fingerprint,
            lifetime: chosen_lifetime
                .unwrap_or(PROMISED_LIFETIME)
                .as_nanos()
                .try_into()
                .unwrap_or(i64::MAX),
            max_keys: share(limits.count),
            max_bytes: share(limits.bytes),
            ..Default::default()
        };
        // A key with its own lifetime comes from the server or the provider, which repeat the same bytes.
        if key.lifetime.is_none() {
            (stored.value_hash, stored.other_id) = (value_hash(), key.other_id);
        }
        stored.kind = key.kind.into();
        if chosen_lifetime.is_none() {
            stored.lifetime += KeyKind::EXTRA_TIME;
            if key.kind == KeyKind::Fixed {
                stored.kind = KeyKind::Extended.into();
            }
        }
        stored
    }
}
