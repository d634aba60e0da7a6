//! The parts that all turns share.

use crate::wire::{OrchestratorEntityParameters, OrchestratorRequest};

impl OrchestratorRequest {
    /// Returns a turn without an instance and without events.
    #[must_use]
    pub fn for_worker() -> OrchestratorRequest {
        // The server itself keeps entity messages in order. A reorder window of zero tells the worker not to reorder
        // them. The field must be present (R3.28).
        let entity_message_reorder_window = Some(prost_types::Duration::default());
        let entity_parameters =
            Some(OrchestratorEntityParameters { entity_message_reorder_window });
        OrchestratorRequest { entity_parameters, ..Default::default() }
    }
}
