//! No node behaves like an older release than its cluster has (S20).

use std::sync::atomic::Ordering;

use durahub_cluster::GroupId;
use durahub_engine::command::{BASELINE_COMMAND_SET, COMMAND_SET};

use crate::checks::{eventually, exchange_versions, wait_until_stable};
use crate::load::Load;
use crate::machine::Machine;
use crate::process::End;
use crate::world::{Millis, machines, one_in, violation};

fn lacks(machine: &Machine, set: u32) -> bool {
    machine.node().is_some_and(|node| !node.cluster.group(GroupId::METADATA).all_nodes_know(set))
}

/// This holds at each moment: also in a new or restored cluster, and for a node that has just joined.
pub(crate) fn check_baseline() {
    for machine in machines().iter().filter(|it| lacks(it, BASELINE_COMMAND_SET)) {
        violation(format!("node {} uses a command set below the baseline (S20)", machine.id));
    }
}

/// Adds a node while a member is down. Its first check of readiness must give it the command set of the cluster.
pub(crate) async fn joining_node_adopts_the_set(load: &Load) -> Result<(), String> {
    if machines().len() < 3 || !one_in(4) {
        return Ok(());
    }
    wait_until_stable().await?;
    exchange_versions().await;
    let lost = machines().pop().unwrap();
    lost.down_until.store(Millis::MAX, Ordering::Relaxed);
    lost.process().unwrap().end_now(End::Killed);

    load.add_machine();
    let new = machines().pop().unwrap();
    let is_serving =
        || if new.serves_clients() { Ok(()) } else { Err("it serves no clients".into()) };
    eventually("a node joins while a member is down", is_serving).await?;
    let ask = new.node().unwrap().cluster.reachability();
    new.process().unwrap().spawn(ask()).await.unwrap();
    if lacks(&new, COMMAND_SET) {
        return Err(format!("node {} has joined with an older command set (S20)", new.id));
    }
    lost.down_until.store(0, Ordering::Relaxed);
    wait_until_stable().await
}
