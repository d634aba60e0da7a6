//! The engine: the deterministic state machine of one partition.
//!
//! [`apply`] takes the rows of the partition, a [`Command`] and its [`Stamp`]. It returns the events that happened,
//! the row changes, the effects and the reply. The engine has no I/O, clock, randomness or async code. Time and
//! randomness come only from the stamp, so all replicas compute the same rows from the same log.
//!
//! - `decide` turns a command into events.
//! - `evolve` turns events into row changes.
//! - [`state`] contains the stored records and the tables with their keys.
//! - [`read`] contains the queries of the engine and of the rest of the binary.
//! - [`repair`] computes the histories of rewinds and resets.
//! - `rerun` is the gate that decides whether steps may run a second time.
//! - `report` builds the input of a handler.
//! - [`repartition`] converts the rows of a backup for another number of partitions.
//!
//! # Orchestration
//!
//! 1. `Start` stores the instance record and puts the event `executionStarted` into the inbox of the instance.
//! 2. All later events for the instance wait in the same inbox: results, fired timers, external events, terminations.
//! 3. A worker receives a turn. A turn is the history of the instance and the first events of its inbox.
//! 4. `CompleteTurn` moves these events from the inbox to the history and carries out the actions of the worker. The
//!    engine rejects the turn if the history or these inbox events have changed since the worker received them.
//! 5. `executionCompleted` is the last event of a history. Continue-as-new starts a new generation with an empty
//!    history.
//!
//! # Activity
//!
//! The action `scheduleTask` stores a task row. The activity can be sent to workers several times. The first
//! `CompleteActivity` deletes the task row and puts the result into the inbox. Without a task row the engine rejects
//! a result, so each activity has exactly one result.
//!
//! # Timer
//!
//! The action `createTimer` stores a timer row. `FireTimers` deletes the timers that are due and puts a `timerFired`
//! event into the inbox for each of them.
//!
//! # Message
//!
//! Instances send messages to each other: start a child, return its result, raise an event, terminate. The sender's
//! partition stores each message in its outbox. The outbox delivery, which is outside the engine, sends it to the
//! receiver's partition. There, `Deliver` applies each message once. `TruncateOutbox` then deletes it from the
//! outbox.
//!
//! # Entity
//!
//! Operations wait in the queue of the entity. A worker receives an entity batch, which is the state of the entity
//! and its first operations. `CompleteBatch` removes these operations and stores the new state. An orchestration can
//! lock several entities. The engine releases the locks when the generation of the orchestration ends.
//!
//! # What is absent
//!
//! - Leases, credit and worker streams: `dispatch` manages them.
//! - The mapping from instances to partitions: it is in `partition`.
//! - Storage errors: they stop the process before the engine sees them.
//!
//! Comments cite rules of the protocol contract (`R4.11`, "contract section 2.1"; see `proto/CONTRACT.md`) and
//! invariants (`S7`; see `docs/internals/invariants.md`).

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod apply;
pub mod calendar;
pub mod command;
mod decide;
mod effect;
mod event;
mod evolve;
pub mod functions;
mod ledger;
pub mod read;
pub mod repair;
pub mod repartition;
mod reply;
pub mod report;
mod rerun;
mod runs;
mod sizes;
pub mod state;
pub mod time;
mod view;
mod work_class;

#[cfg(test)]
mod tests;

pub use apply::{Applied, apply};
pub use command::{Command, Stamp};
pub use effect::Effect;
pub use event::{EarlyEnd, Event, EventExtension};
pub use ledger::{PermitLedger, PermitRefusal};
pub use reply::{CommandResult, Rejection, Reply, decode as decode_answer};
pub use runs::{EndedRuns, RunKind};
pub use sizes::InstanceSizes;
pub use state::{ActionKey, HubId, InstanceKey, InstanceRecord, ListCursor, TaskRecord, is_entity};
pub use view::{Changes, View};
pub use work_class::{PRIORITY_RATIO, PRIORITY_TAG, WorkClass, parse_priority};
