//! Connects the engine to the `cluster` package, which replicates the engine's commands.
//!
//! [`EngineStateMachine`] converts the rows, stamps and results between the two packages. It passes the effects of each
//! partition to a listener.

use std::fmt::{self, Write as _};
use std::io;
use std::ops::ControlFlow;

use bytes::Bytes;
use durahub_cluster::{ApplyOutcome, GroupId, Rows, Stamp, StateMachine};
use durahub_engine::command::{BASELINE_COMMAND_SET, COMMAND_SET, Feature};
use durahub_engine::state::is_terminal;
use durahub_engine::{self as engine, Command, Effect, InstanceSizes, View};

/// Access of this node to one partition.
pub type Partition = durahub_cluster::Partition<EngineStateMachine>;
/// This node of the cluster, with access to all partitions.
pub type Node = durahub_cluster::Node<EngineStateMachine>;

/// Asks whether a leader may use a feature.
pub trait VersionGate {
    /// Whether all nodes of the cluster know the feature.
    fn supports(&self, feature: Feature) -> bool;

    /// The newest command set that all nodes know.
    fn common_command_set(&self) -> u32;

    /// Encodes a command with the newest behaviour that all nodes know.
    fn encode(&self, command: Command, limits: &InstanceSizes) -> Bytes;

    /// The same for a command that adds nothing to an instance, such as a deletion.
    fn encode_upkeep(&self, command: Command) -> Bytes {
        self.encode(command, &InstanceSizes::DEFAULT)
    }
}

impl VersionGate for Partition {
    fn supports(&self, feature: Feature) -> bool {
        debug_assert!(feature.command_set() > BASELINE_COMMAND_SET, "every node knows {feature:?}");
        self.all_nodes_know(feature.command_set())
    }

    fn common_command_set(&self) -> u32 {
        let common = (BASELINE_COMMAND_SET..=COMMAND_SET).rfind(|set| self.all_nodes_know(*set));
        common.unwrap_or(BASELINE_COMMAND_SET)
    }

    fn encode(&self, command: Command, limits: &InstanceSizes) -> Bytes {
        command.into_bytes(self.common_command_set(), limits)
    }
}

/// Receives the effects of a partition in the order of the log. The function must return quickly.
pub type EffectListener = Box<dyn Fn(GroupId, Vec<Effect>) + Send + Sync>;

/// The engine as a replicated state machine.
pub struct EngineStateMachine {
    listener: EffectListener,
}

impl EngineStateMachine {
    /// Creates a state machine that passes its effects to `listener`.
    pub fn new(listener: EffectListener) -> EngineStateMachine {
        EngineStateMachine { listener }
    }
}

impl StateMachine for EngineStateMachine {
    type Effect = Effect;

    const COMMAND_SET: u32 = COMMAND_SET;
    const BASELINE_COMMAND_SET: u32 = BASELINE_COMMAND_SET;

    fn apply(
        &self,
        rows: &dyn Rows,
        stamp: Stamp,
        clock: i64,
        command: &Bytes,
    ) -> io::Result<ApplyOutcome<Effect>> {
        let stamp = engine::Stamp { now: stamp.now, seed: stamp.seed, sequence: stamp.sequence };
        let applied =
            engine::apply(&EngineView(rows), stamp, clock, command).map_err(io::Error::other)?;
        for event in &applied.events {
            tracing::trace!(event = %event_name(event), sequence = stamp.sequence, "applied");
        }
        Ok(ApplyOutcome {
            changes: applied.changes,
            reply: applied.reply,
            effects: applied.effects,
        })
    }

    fn read(&self, rows: &dyn Rows, query: &Bytes) -> Option<Bytes> {
        engine::read::answer(&EngineView(rows), query)
    }

    fn committed(&self, group: GroupId, effects: Vec<Effect>) {
        if !effects.is_empty() {
            (self.listener)(group, effects);
        }
    }

    fn is_awaited(effect: &Effect) -> bool {
        match effect {
            Effect::InstanceChanged { status, .. } => is_terminal(*status),
            effect => matches!(effect, Effect::CallAnswered { .. }),
        }
    }
}

/// Returns only the name of an event. Its fields can contain payloads, which must not be logged.
fn event_name(event: &engine::Event) -> String {
    /// A writer that stores only the first text that it receives. The derived `Debug` of an enum writes the name of the
    /// variant first.
    struct FirstPart(String);

    impl fmt::Write for FirstPart {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            self.0.push_str(text);
            Err(fmt::Error)
        }
    }

    let mut name = FirstPart(String::new());
    // After the name, the writer returns an error. So the formatting ends before the fields, which can be long.
    let _ = write!(name, "{event:?}");
    name.0
}

/// The rows of a partition, as the engine reads them.
pub struct EngineView<'a>(pub &'a dyn Rows);

impl View for EngineView<'_> {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) {
        self.0.scan(from, to, visit);
    }
}

/// This node's rows of a group. The group can apply commands between two reads.
pub struct LocalRows<'a>(pub &'a Partition);

impl View for LocalRows<'_> {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.0.read_stale_if_present(|rows| rows.get(key))?
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) {
        self.0.read_stale_if_present(|rows| rows.scan(from, to, visit));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_an_event_contains_no_fields() {
        assert_eq!(event_name(&engine::Event::HubClosed { hub: 7 }), "HubClosed");
    }
}
