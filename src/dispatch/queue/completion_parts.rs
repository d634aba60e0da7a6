//! Completions that a worker sends in several parts (contract section 3.11).
//!
//! The lease of the turn stores the parts until the last one arrives. The parts are lost with the lease: when the
//! worker abandons the turn, when the lease expires, or when the node restarts.

use durahub_proto::wire;

/// The parts of one completion that have arrived.
#[derive(Clone, Default)]
pub(crate) struct CompletionParts {
    /// Each part with its size in bytes.
    parts: Vec<(usize, wire::OrchestratorResponse)>,
    bytes: usize,
}

/// Result of storing a part of a completion.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StoreResult {
    /// The part was stored. More parts must follow.
    Stored,
    /// An earlier part is missing.
    MissingPart,
    /// All parts together exceed the size limit for a completion. The value is their total size in bytes.
    TooLarge(usize),
    /// The task hub has no memory left for parts. The worker should send the part again.
    LimitReached,
    /// The lease has ended, or its completion is already being committed.
    Stale,
}

impl CompletionParts {
    /// Stores the part with the number `index`, counted from 0. A worker may send parts again, so a part replaces the
    /// stored part with the same number and all later ones (R3.68). Returns false if an earlier part is missing.
    pub(crate) fn store(
        &mut self,
        index: usize,
        bytes: usize,
        part: wire::OrchestratorResponse,
    ) -> bool {
        if index > self.parts.len() {
            return false;
        }
        self.bytes -= self.parts.drain(index..).map(|(bytes, _)| bytes).sum::<usize>();
        self.bytes += bytes;
        self.parts.push((bytes, part));
        true
    }

    /// Size of all parts in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Joins all parts to one completion. Returns `None` if a part before `last` is missing. The actions of all parts
    /// are joined in order. The custom status comes from the last part, the tracing span from the first part that has
    /// one, and everything else from the first part (R3.66, R3.67).
    pub(crate) fn assemble(
        self,
        last: wire::OrchestratorResponse,
    ) -> Option<wire::OrchestratorResponse> {
        if index_of(&last) != Some(self.parts.len()) {
            return None;
        }
        let mut parts = self.parts.into_iter().map(|(_, part)| part).chain([last]);
        let mut whole = parts.next()?;
        for part in parts {
            whole.actions.extend(part.actions);
            whole.custom_status = part.custom_status;
            whole.next_custom_status = part.next_custom_status;
            whole.orchestration_trace_context =
                whole.orchestration_trace_context.or(part.orchestration_trace_context);
        }
        Some(whole)
    }
}

/// Number of a part, counted from 0. `None` if the completion was not split.
#[expect(deprecated, reason = "some clients still split large completions (R3.65)")]
pub(crate) fn index_of(part: &wire::OrchestratorResponse) -> Option<usize> {
    part.chunk_index.and_then(|index| usize::try_from(index).ok())
}

/// Whether more parts of the completion follow.
#[expect(deprecated, reason = "some clients still split large completions (R3.65)")]
pub(crate) fn is_partial(part: &wire::OrchestratorResponse) -> bool {
    part.is_partial
}
