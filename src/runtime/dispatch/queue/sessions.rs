//! Extended sessions: workers that keep an orchestrator in memory between its turns (R10.18).
//!
//! Say that a worker has run turn 500 of an orchestration, and keeps its state. Turn 501 then needs only the new events, if
//! it goes to this worker, and if the history still ends with exactly that turn. This module remembers the worker and the
//! turn. To forget a session is always safe, because the next turn then has the whole history.

use std::time::Duration;

use durahub_base::collections::HashMap;
use durahub_engine::InstanceRecord;
use durahub_engine::command::TurnId;

use super::time::Timers;
use super::{StreamId, Uptime, WorkKey};

/// Bounds the memory of a task hub, whatever its workers claim.
const SESSIONS_MAX: usize = 50_000;
const LONGEST_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// A turn after which its worker keeps the orchestrator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeptTurn {
    pub(crate) id: TurnId,
    /// The completion token, by which the worker finds its session.
    pub(crate) token: String,
    /// How long the worker waits for the next turn.
    pub(crate) timeout: Duration,
    /// The ids of the turn's actions, unless they are a fan-out.
    pub(crate) steps: Vec<i32>,
}

impl KeptTurn {
    /// Whether the history ends with this turn. A committed turn does not prove this: the engine may since have recorded a
    /// suspension, or an operator may have reset the orchestration.
    pub(crate) fn is_last_of(&self, record: &InstanceRecord) -> bool {
        // Each turn is one row of the history, and has a later time than the previous turn.
        record.generation() == self.id.generation
            && record.history().last_chunk() == self.id.history_events
            && record.clock() == self.id.clock
            && !record.repair().is_rewinding()
    }
}

struct Session {
    stream: StreamId,
    turn: KeptTurn,
    until: Uptime,
}

/// The sessions that wait for their next turn.
#[derive(Default)]
pub(super) struct Sessions {
    waiting: HashMap<WorkKey, Session>,
    timeouts: Timers,
}

impl Sessions {
    pub(super) fn add(&mut self, key: &WorkKey, stream: StreamId, turn: KeptTurn, now: Uptime) {
        self.remove(key);
        if self.waiting.len() < SESSIONS_MAX {
            let until = now + turn.timeout.min(LONGEST_TIMEOUT);
            self.timeouts.add(Some(until), key);
            self.waiting.insert(key.clone(), Session { stream, turn, until });
        }
    }

    pub(super) fn remove(&mut self, key: &WorkKey) {
        // Most task hubs have no sessions, and need not hash each key.
        if !self.waiting.is_empty()
            && let Some(session) = self.waiting.remove(key)
        {
            self.timeouts.remove(Some(session.until), key);
        }
    }

    /// The stream whose worker has the session of an item. This stream may have ended.
    pub(super) fn stream_of(&self, key: &WorkKey) -> Option<StreamId> {
        self.waiting.get(key).map(|session| session.stream)
    }

    pub(super) fn turn_kept_by(&self, key: &WorkKey, stream: StreamId) -> Option<&KeptTurn> {
        self.waiting.get(key).filter(|it| it.stream == stream).map(|it| &it.turn)
    }

    pub(super) fn expire(&mut self, now: Uptime) {
        while let Some(key) = self.timeouts.pop_due(now) {
            self.waiting.remove(&key);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Uptime> {
        self.timeouts.first()
    }
}
