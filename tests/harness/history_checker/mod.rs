//! Checker for recorded histories: clients and workers record their operations, and the checker compares them with
//! the state of the servers.
//!
//! Clients start orchestrations, raise events and purge ended instances ([`client_load`]). Other clients pay money
//! into accounts and start transfers between them ([`transfer_model`], [`transfer_orchestration`], [`accounts`]).
//! Workers run all orchestrations, activities and entities ([`worker`]). All calls are repeated as an SDK does
//! ([`calls`]). [`recorded_history`] contains every request and every acknowledgement. After the load, [`checker`]
//! compares it with the state of each server, and [`instance_check`] with the history of each instance. In addition,
//! [`register`] records writes and reads of single values, and [`linearizability`] checks them. [`pace`] makes all
//! clients slower between faults.
//!
//! The checker verifies these invariants of `docs/internals/invariants.md`:
//!
//! - S1: every acknowledged start completes with the right output. No acknowledged event or activity result is lost.
//!   A refused write is never visible;
//! - S2: a start with a reuse policy replaces an instance atomically;
//! - S3, S4: the history that a worker has received never changes, and grows only at its end;
//! - S5: each scheduled task has one terminal event, and there is no result without a task;
//! - S6: timers fire once, and not early;
//! - S7: events and entity operations arrive in the order of their sender, and only once unless the client had to
//!   repeat the call;
//! - S8: an ended instance does not change, and calls that wait for the end return;
//! - S9: a parent gets one result per child, and it is the result of the child;
//! - S10: while an orchestration holds locks, no other operation changes the locked entities. No lock remains at the
//!   end;
//! - S11: no data of a purged instance remains, and a new instance with its id has a new history;
//! - S12: a read through any server returns every write that was acknowledged before the read began;
//! - S13: every server returns the same history of an instance, byte by byte;
//! - L1, L3: after the last fault every instance ends, although work was lost with a server.
//!
//! A client cannot see whether a purge leaves rows in the database. `engine/src/decide/endings/purge/tests.rs` checks that.
//!
//! `tests/server/harness_checks/mod.rs` tests that the checker detects each violation.

pub mod accounts;
pub mod calls;
pub mod checker;
pub mod client_load;
pub mod instance_check;
pub mod linearizability;
pub mod pace;
pub mod recorded_history;
pub mod register;
pub mod transfer_model;
pub mod transfer_orchestration;
pub mod worker;

/// The time of the runtime, which a simulation controls.
fn now() -> std::time::Instant {
    tokio::time::Instant::now().into_std()
}
