//! Tests of a cluster of real processes on loopback, under load and with faults.
//!
//! - [`kills`]: `kill -9` of any node and of leaders, pauses, a lost majority;
//! - [`cuts`]: links between nodes that deliver nothing, in one direction or both;
//! - [`clocks`]: a node with a wrong clock;
//! - [`copies`]: copied data directories, and nodes at new addresses;
//! - [`changes`]: rolling restarts, nodes that join, leave and are replaced;
//! - [`command_sets`]: the behaviour of a cluster while a member is missing, or has the previous version;
//! - [`event_order`]: unread events at continue-as-new, during an upgrade;
//! - [`holds`]: held bugs, kept generations and resets to the end, during an upgrade;
//! - [`agents`]: large inputs of steps, and the HTTP calls of Functions apps, during an upgrade;
//! - [`kept_results`]: results that arrive while the cluster has no majority;
//! - [`feeds`]: work of all leaders at any gateway;
//! - [`moves`]: planned changes of leaders while workers hold work items;
//! - [`lost_nodes`]: running activities after the loss of a node, and with nodes of two versions;
//! - [`answers`]: calls of entities and events with keys;
//! - [`parts`]: five nodes, three of which hold each partition;
//! - [`quorum`]: the health reports of a node without a quorum;
//! - [`read_errors`]: a node that cannot read its log;
//! - [`slow_disks`]: a node whose disk stands still;
//! - [`refusals`]: nodes that may not join;
//! - [`retention`]: retention while leaders change;
//! - [`backups`]: backup, restore, and the recovery from a lost majority;
//! - [`continuous_backups`]: restore points beside faults, and outages of the location;
//! - [`repartition`]: restores into another number of partitions;
//! - [`upgrade`]: a rolling upgrade and a rollback;
//! - [`idle`]: CPU time and memory of an idle cluster (run by hand).
//!
//! Most tests record the calls of their load and check them at the end (`tests/harness/history_checker/`, which lists
//! the invariants). They also fail if a node logs an error, or if two nodes lead a partition in the same term.
//! They print how long a failover took, but assert no such time, because a machine may be busy. The simulation asserts it.
//!
//! `DURAHUB_CLUSTER_KILLS` is the number of kills in the first test (default 4). `DURAHUB_CLUSTER_ROUNDS` is the
//! number of rounds of cuts and restarts (default 1). `DURAHUB_TEST_BINARY` names another server binary to test.

mod agents;
mod answers;
mod backups;
mod changes;
#[cfg(target_os = "linux")]
mod clocks;
mod command_line;
mod command_sets;
mod compensations;
#[cfg(target_os = "linux")]
mod continuous_backups;
mod copies;
mod cuts;
mod defaults;
mod deploys;
mod event_order;
mod extensions;
mod feeds;
mod holds;
mod idle;
mod kept_results;
mod kills;
mod load;
mod lost_nodes;
#[cfg(target_os = "linux")]
mod machine;
mod moves;
mod parts;
mod quorum;
mod read_errors;
mod refusals;
mod repartition;
mod retention;
mod retries;
mod runbook;
#[cfg(target_os = "linux")]
mod slow_disks;
mod upgrade;

/// A number from an environment variable.
fn setting(name: &str, default: u64) -> u64 {
    let Ok(text) = std::env::var(name) else { return default };
    text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number"))
}
