//! Checks whether writes and reads of one value are linearizable.
//!
//! Each operation takes effect at one moment between its begin and its end. A write with an unknown outcome may take
//! effect at any moment after its begin, or never. The checker goes through all begins and ends in the order of time.
//! It keeps all possible states: the value, and the open operations that have taken effect. To limit their number, an
//! operation takes effect only at its end, or when a read needs the written value. Any other moment would give the
//! same reads.

use std::collections::{BTreeMap, BTreeSet};

/// The kind of an operation, with its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperationKind {
    /// Set the value.
    Write(u64),
    /// Read this value. It is 0 before the first write.
    Read(u64),
}

/// One operation of a client. Each begin and each end has its own logical time.
#[derive(Clone, Debug)]
pub struct Operation {
    pub begin: u64,
    /// `None` if it is unknown whether and when the operation took effect. Reads without an answer are not recorded.
    pub end: Option<u64>,
    pub kind: OperationKind,
    /// The number of the server, for the message.
    pub through: u64,
}

/// The value, and the open operations that have taken effect.
type State = (u64, BTreeSet<usize>);

/// Describes the first operation that is not linearizable, if there is one.
pub fn violation(operations: &[Operation]) -> Option<String> {
    let mut moments = BTreeMap::new();
    for (number, operation) in operations.iter().enumerate() {
        let twice = moments.insert(operation.begin, (number, false));
        assert!(twice.is_none(), "two moments are the same");
        if let Some(end) = operation.end {
            assert!(end > operation.begin && moments.insert(end, (number, true)).is_none());
        }
    }
    let mut open = BTreeSet::new();
    let mut states = BTreeSet::from([(0, BTreeSet::new())]);
    for (number, ends) in moments.into_values() {
        if !ends {
            open.insert(number);
            continue;
        }
        let reached = reachable_states(&states, &open, operations);
        open.remove(&number);
        states = reached
            .into_iter()
            .filter(|(_, done)| done.contains(&number))
            .map(|(value, mut done)| {
                done.remove(&number);
                (value, done)
            })
            .collect();
        if states.is_empty() {
            return Some(describe(operations, number));
        }
    }
    None
}

/// All states that the open operations can cause.
fn reachable_states(
    states: &BTreeSet<State>,
    open: &BTreeSet<usize>,
    operations: &[Operation],
) -> BTreeSet<State> {
    let mut reached = states.clone();
    let mut fresh: Vec<State> = states.iter().cloned().collect();
    while let Some((value, done)) = fresh.pop() {
        for number in open.iter().filter(|number| !done.contains(number)) {
            let value = match operations[*number].kind {
                OperationKind::Read(read) if read == value => read,
                OperationKind::Read(_) => continue,
                // A write with an unknown outcome matters only if an open read returns its value.
                OperationKind::Write(written) => {
                    let found = |other: &usize| {
                        !done.contains(other)
                            && operations[*other].kind == OperationKind::Read(written)
                    };
                    if operations[*number].end.is_none() && !open.iter().any(found) {
                        continue;
                    }
                    written
                }
            };
            let mut done = done.clone();
            done.insert(*number);
            if reached.insert((value, done.clone())) {
                fresh.push((value, done));
            }
        }
    }
    reached
}

fn describe(operations: &[Operation], number: usize) -> String {
    let last = &operations[number];
    let mut around: Vec<_> = operations
        .iter()
        .filter(|other| other.begin < last.end.unwrap_or(u64::MAX))
        .filter(|other| other.end.is_none_or(|end| end + 60 > last.begin))
        .collect();
    around.sort_by_key(|operation| operation.begin);
    let around = around.iter().rev().take(16).rev().map(|operation| {
        let Operation { begin, end, kind, through } = operation;
        match end {
            Some(end) => format!("  [{begin}, {end}] {kind:?} through {through}"),
            None => format!("  [{begin}, ?] {kind:?} through {through}"),
        }
    });
    let around = around.collect::<Vec<_>>().join("\n");
    format!("{:?} is not linearizable (S1, S2, S12). Operations around it:\n{around}", last.kind)
}
