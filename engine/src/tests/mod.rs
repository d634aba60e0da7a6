//! Tests of the engine as a whole. They run in memory and use no other module of the program.
//!
//! - [`scripts`] runs the files in `testscripts/`, which contain commands and the expected events and effects.
//! - [`random`] runs random commands and compares the results with a simple model of an instance.
//! - [`message_simulation`] and [`lock_simulation`] run several partitions with faulty deliveries between them.
//! - [`speculation`] lets the leader fail between a speculative turn and the commit of its event.
//! - [`history_rows`] checks that readers do not notice the merge of history rows.
//! - [`payloads`] checks that the engine does not change texts, tags and failures on their way to a worker.
//! - [`instance_sizes`] checks that an instance that reaches a limit fails or accepts no further events.
//! - [`long_keys`] uses ids and tags that do not fit into a key.
//! - [`backlogs`] sends an orchestration more events than fit into its history.
//! - [`holds`] checks which errors hold an orchestration, and drops queued events.
//! - [`kept_generations`] continues as new, and checks which histories stay.
//! - [`cancels`] checks cancels, deadlines and the inputs of handlers.
//! - [`endings`] mixes all ways to end at random, and guards the results of the released command sets.
//! - [`counts`] compares the stored counts with the instances. [`jobs`] repeats and reorders the steps of jobs.
//! - [`permits`] checks the limits of task hubs.
//! - [`phases`] plants illegal combinations of fields.
//! - [`repairs`] rewinds and resets random programs.
//! - [`repartition`] moves rows into other partitions, and freezes task hubs.
//! - [`requests`] repeats events and calls with keys, and starts orchestrations with events.
//! - [`search`] compares searches with scans, and checks that deletions find the histories of both layouts.
//! - [`wrong_clock`] applies commands whose stamps are ahead of the leader's clock.
//! - [`golden`] checks that the encodings of commands, stored records, queries and replies never change.

mod backlogs;
pub(crate) mod builders;
mod cancels;
pub(crate) mod counting_partition;
mod counts;
mod endings;
mod golden;
mod history_rows;
mod holds;
mod index_checks;
mod instance_sizes;
mod jobs;
mod kept_generations;
mod lock_simulation;
mod long_keys;
mod message_simulation;
pub(crate) mod partition;
mod payloads;
mod permits;
mod phases;
mod random;
mod repairs;
mod repartition;
mod requests;
mod scripts;
mod search;
mod seeds;
mod simulation;
mod speculation;
mod wrong_clock;

use std::collections::BTreeMap;

use bytes::Bytes;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::{self, OrchestrationStatus};

use self::builders::*;
use self::partition::{Outcome, TestPartition, encoded_history};
use super::command::{self, TurnId};
use super::{ActionKey, Command, Effect, InstanceSizes, read};

/// Number of the task hub that all engine tests use.
const HUB: u32 = 1;
/// Number of nanoseconds in a second.
pub(crate) const SECOND: i64 = 1_000_000_000;
