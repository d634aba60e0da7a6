//! Durahub's extensions of the protocol (contract section 10).

use tonic::Response;

use crate::wire;
use crate::wire::operation_action::OperationActionType;
use crate::wire::orchestrator_action::OrchestratorActionType;
use crate::wire::send_entity_message_action::EntityMessageType;

/// The version of the extensions. It grows by one with each release that adds some.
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
