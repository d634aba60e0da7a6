//! Completions that a worker sends in several parts (contract section 3.11).
//!
//! The queue stores the parts until the last one arrives. They are lost with the lease of the turn: when the
//! worker abandons the turn, when the lease expires, or when the node restarts.

use std::collections::BTreeMap;

use durahub_proto::wire;
use prost::Message as _;

use super::WorkKey;
use super::leases::Leases;

/// Maximum size of all unfinished completions of a task hub, in bytes.
const PARTS_BYTES: usize = 256 << 20;

#[derive(Default)]
pub(super) struct UnfinishedCompletions {
    by_turn: BTreeMap<WorkKey, CompletionParts>,
    bytes: usize,
}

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

impl UnfinishedCompletions {
    /// `limit` is the maximum size of all parts of one completion.
    pub(super) fn store(
        &mut self,
        turn: &WorkKey,
        part: wire::OrchestratorResponse,
        limit: usize,
    ) -> StoreResult {
        let size = part.encoded_len();
        if self.bytes + size > PARTS_BYTES {
            return StoreResult::LimitReached;
        }
        let stored = self.by_turn.entry(turn.clone()).or_default();
        let index = index_of(&part).unwrap_or(0);
        if index > stored.parts.len() {
            return StoreResult::MissingPart;
        }
        // A worker may send parts again, so a part replaces the one with its number and all later ones (R3.68).
        let replaced: usize = stored.parts.drain(index..).map(|(bytes, _)| bytes).sum();
        stored.parts.push((size, part));
        stored.bytes = stored.bytes + size - replaced;
        self.bytes = self.bytes + size - replaced;
        if stored.bytes > limit { StoreResult::TooLarge(stored.bytes) } else { StoreResult::Stored }
    }

    pub(super) fn get(&self, turn: &WorkKey) -> Option<&CompletionParts> {
        self.by_turn.get(turn)
    }

    pub(super) fn remove(&mut self, turn: &WorkKey) {
        self.bytes -= self.by_turn.remove(turn).map_or(0, |parts| parts.bytes);
    }

    pub(super) fn check_invariants(&self, leases: &Leases) {
        assert_eq!(
            self.bytes,
            self.by_turn.values().map(|it| it.bytes).sum::<usize>(),
            "bytes of parts"
        );
        assert!(
            self.by_turn.keys().all(|turn| leases.get(turn).is_some()),
            "parts without a lease"
        );
    }
}

impl CompletionParts {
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
