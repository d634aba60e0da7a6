//! Durahub's extensions of the protocol (contract section 10).

use tonic::Response;

use crate::wire;
use crate::wire::operation_action::OperationActionType;
use crate::wire::orchestrator_action::OrchestratorActionType;
use crate::wire::send_entity_message_action::EntityMessageType;

/// The version of the extensions. It grows only for an extension that an older server must not ignore.
const VERSION: u32 = 1;

/// What a server with the extensions tells its clients.
#[derive(Clone, Copy, Debug)]
pub struct Extensions {
    /// Maximum size of a payload, in bytes.
    pub payload_bytes: usize,
    /// Maximum length of an instance id, in characters.
    pub id_length: usize,
}

impl Extensions {
    /// Adds the headers of R10.1 to the response to `Hello`.
    pub fn announce(self, response: &mut Response<()>) {
        let headers = response.metadata_mut();
        headers.insert("durahub-extensions", VERSION.into());
        headers.insert("durahub-max-payload-bytes", self.payload_bytes.into());
        headers.insert("durahub-max-instance-id-length", self.id_length.into());
    }
}

/// Header of a request that counts once (R10.9).
pub const KEY_HEADER: &str = "idempotency-key";
/// Header with the lifetime of this key, in seconds.
pub const KEY_SECONDS_HEADER: &str = "durahub-key-seconds";
/// Header of the response to `Hello`, as soon as all nodes know keys.
pub const KNOWS_KEYS_HEADER: &str = "durahub-idempotency-keys";
/// Trailer of an error after which the same request could succeed without its key.
pub const KEY_REFUSED_TRAILER: &str = "durahub-key-refused";
/// Header of a change that counts once if the server can store its key (R10.10).
pub const CALL_KEY_HEADER: &str = "durahub-call-key";
/// Header of the response to `Hello`, with the maximum length of an entity's id (R10.1).
pub const ENTITY_ID_LENGTH_HEADER: &str = "durahub-max-entity-id-length";
/// Header with the size of the largest response that a client accepts (R10.3).
pub const RECEIVE_BYTES_HEADER: &str = "durahub-max-receive-bytes";

impl wire::OrchestratorAction {
    /// Whether the action sends an entity operation with a note (R10.2).
    pub fn has_note(&self) -> bool {
        let Some(OrchestratorActionType::SendEntityMessage(it)) = &self.orchestrator_action_type
        else {
            return false;
        };
        match &it.entity_message_type {
            Some(EntityMessageType::EntityOperationSignaled(it)) => !it.note.is_empty(),
            Some(EntityMessageType::EntityOperationCalled(it)) => !it.note.is_empty(),
            _ => false,
        }
    }
}

impl wire::OperationAction {
    /// Whether the action sends a signal with a note (R10.2).
    pub fn has_note(&self) -> bool {
        matches!(&self.operation_action_type, Some(OperationActionType::SendSignal(it)) if !it.note.is_empty())
    }
}
