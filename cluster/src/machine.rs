//! The replicated state machine: the interface between this package and the application that uses it.
//!
//! This package keeps the replicas of a [`StateMachine`] equal. To apply a command, it calls the state machine with the
//! rows of one Raft group, a [`Stamp`] and the command. The state machine returns changed rows, a reply for the caller,
//! and effects. An effect is a hint for the leader that there is new work. The package does not know the meaning of
//! commands, rows or effects.
//!
//! A state machine must follow these rules, or its replicas diverge:
//! - the result depends only on the rows, the stamp and the command, and never on a clock, randomness or the order of a
//!   hash map;
//! - invalid input leads to a reply, never to a panic, because a panic in `apply` would repeat on every replica;
//! - effects are not stored. So after a restart or a change of the leader, the application must find the same work in the
//!   rows.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

/// Number of a Raft group. It is the same on every node. Group 0 stores the metadata of the cluster. The groups 1 to N
/// are the partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct GroupId(pub u32);

impl GroupId {
    /// The group that stores the nodes and settings of the cluster.
    pub const METADATA: GroupId = GroupId(0);
}

impl std::fmt::Display for GroupId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// Time, random seed and number of a command. A state machine has no other source of time or randomness.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stamp {
    /// Time of the leader in nanoseconds since the Unix epoch. It never decreases within a group.
    pub now: i64,
    /// Random number, different for each command.
    pub seed: u64,
    /// Number of the command within its group. It increases with each command and can have gaps.
    pub sequence: u64,
}

/// The ordered rows of one Raft group. Reads block the calling thread. If the disk fails during a read, the process
/// ends.
pub trait Rows {
    /// Returns the value of the row `key`.
    fn get(&self, key: &[u8]) -> Option<Bytes>;

    /// Visits the rows with `from <= key < to` in ascending order, until `visit` returns `Break`.
    #[allow(clippy::type_complexity)]
    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>);
}

/// Implements [`Rows`] in memory, for tests and for [`NO_ROWS`].
impl Rows for BTreeMap<Vec<u8>, Bytes> {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        BTreeMap::get(self, key).cloned()
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) {
        if from < to {
            let range = (Bound::Included(from), Bound::Excluded(to));
            let _ = self.range::<[u8], _>(range).try_for_each(|(key, value)| visit(key, value));
        }
    }
}

/// An empty set of rows. Reads use it on nodes without a replica of the group.
pub(crate) const NO_ROWS: &BTreeMap<Vec<u8>, Bytes> = &BTreeMap::new();

/// Changed rows by key. `None` deletes a row.
pub type Changes = BTreeMap<Vec<u8>, Option<Bytes>>;

/// Result of one command.
#[derive(Debug)]
pub struct ApplyOutcome<E> {
    /// Rows to write. The store writes them atomically, together with the applied position.
    pub changes: Changes,
    /// Reply to the caller that proposed the command.
    pub reply: Bytes,
    /// Hints for the leader that there is new work. [`StateMachine::committed`] receives them once the changed rows are
    /// readable.
    pub effects: Vec<E>,
}

/// A deterministic state machine. See the [module documentation](crate::machine) for its rules.
pub trait StateMachine: Send + Sync + 'static {
    /// Type of the effects. An effect is a hint for the leader that there is something to do now.
    type Effect: Send + 'static;

    /// Version of this state machine's set of commands. Increase it when you add a command. Do not propose the new
    /// command until [`Partition::all_nodes_know`](crate::Partition::all_nodes_know) returns true for the new version.
    const COMMAND_SET: u32 = 0;

    /// The command set of the oldest version that may share a cluster with this one.
    const BASELINE_COMMAND_SET: u32 = 0;

    /// Applies one command. Each replica calls it once per command, in log order.
    ///
    /// `clock` is the time that the leader's clock has shown. Unlike [`Stamp::now`], it can go back.
    ///
    /// # Errors
    /// If a later version has written the command. The node then stops, because the other replicas apply it.
    fn apply(
        &self,
        rows: &dyn Rows,
        stamp: Stamp,
        clock: i64,
        command: &Bytes,
    ) -> io::Result<ApplyOutcome<Self::Effect>>;

    /// Answers a query on the rows, usually for another node that has no replica of the group. Only the state machine
    /// knows the format of `query` and of the answer. Returns `None` if this version does not know the query.
    ///
    /// The group applies no commands while this function runs, so the function must be fast. The answer is sent in one
    /// message and should have at most a few MiB.
    fn read(&self, rows: &dyn Rows, query: &Bytes) -> Option<Bytes>;

    /// Receives the effects of applied commands, after the changed rows have become readable. Every replica calls this
    /// function, in log order.
    ///
    /// The group waits until the function returns. So the function must pass the effects on quickly and never block.
    fn committed(&self, group: GroupId, effects: Vec<Self::Effect>);

    /// Whether a caller on a follower may be waiting for this effect. Followers then learn of the commit sooner.
    fn is_awaited(_effect: &Self::Effect) -> bool {
        false
    }
}

/// A [`StateMachine`] without its type. With it, the code of this package and of openraft is not generic, and is compiled
/// only once.
pub(crate) trait AnyMachine: Send + Sync {
    fn command_set(&self) -> u32;

    fn baseline_command_set(&self) -> u32;

    /// See [`StateMachine::read`].
    fn answer(&self, rows: &dyn Rows, query: &Bytes) -> Option<Bytes>;

    fn begin_commands(&self) -> Box<dyn AppliedCommands + '_>;
}

/// Applies commands, and keeps their effects until the changed rows are readable.
pub(crate) trait AppliedCommands {
    /// Returns the changed rows and the reply.
    fn apply(
        &mut self,
        rows: &dyn Rows,
        stamp: Stamp,
        clock: i64,
        command: &Bytes,
    ) -> io::Result<(Changes, Bytes)>;

    /// See [`StateMachine::is_awaited`].
    fn is_awaited(&self) -> bool;

    fn committed(self: Box<Self>, group: GroupId);
}

impl<M: StateMachine> AnyMachine for M {
    fn command_set(&self) -> u32 {
        M::COMMAND_SET
    }

    fn baseline_command_set(&self) -> u32 {
        M::BASELINE_COMMAND_SET
    }

    fn answer(&self, rows: &dyn Rows, query: &Bytes) -> Option<Bytes> {
        self.read(rows, query)
    }

    fn begin_commands(&self) -> Box<dyn AppliedCommands + '_> {
        Box::new((self, Vec::new()))
    }
}

impl<M: StateMachine> AppliedCommands for (&M, Vec<M::Effect>) {
    fn apply(
        &mut self,
        rows: &dyn Rows,
        stamp: Stamp,
        clock: i64,
        command: &Bytes,
    ) -> io::Result<(Changes, Bytes)> {
        let ApplyOutcome { changes, reply, effects } = self.0.apply(rows, stamp, clock, command)?;
        self.1.extend(effects);
        Ok((changes, reply))
    }

    fn is_awaited(&self) -> bool {
        self.1.iter().any(M::is_awaited)
    }

    fn committed(self: Box<Self>, group: GroupId) {
        let (machine, effects) = *self;
        if !effects.is_empty() {
            machine.committed(group, effects);
        }
    }
}
