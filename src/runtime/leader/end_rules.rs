//! Copies the handlers and deadlines of the task hubs into the partitions that this node leads.
//!
//! The call that changes a rule copies it too, but its node can fail halfway.

use std::time::Duration;

use durahub_engine::command::CopyEndRules;
use durahub_engine::{Command, read};

use crate::partition::state_machine::VersionGate as _;
use crate::partition::state_machine::{LocalRows, Partition};
use crate::partition::{Partitions, leads};

const INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the future is dropped.
pub async fn run(metadata: Partition, partitions: Partitions) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        for (hub, rules) in read::end_rules(&LocalRows(&metadata)) {
            for partition in partitions.all() {
                if leads(partition) && read::lacks_end_rules(&LocalRows(partition), hub, &rules) {
                    let command = Command::CopyEndRules(CopyEndRules { hub, rules: rules.clone() });
                    // After an error, the next pass or the next leader tries again.
                    let _ = partition.propose_as_leader(partition.encode_upkeep(command)).await;
                }
            }
        }
    }
}
