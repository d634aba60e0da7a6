//! The load balancer and the workers, and the operator who adds and removes nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio::time::sleep;

use crate::clients;
use crate::machine::Machine;
use crate::process::{End, Process};
use crate::restore::Backup;
use crate::world::{machines, one_in, random, world};
use harness::history_checker::calls::{Channel, Gateways};
use harness::history_checker::recorded_history::RecordedHistory;
use harness::history_checker::worker;

/// The cluster grows to at most this number of nodes.
const MAX_NODES: usize = 5;

pub(crate) struct Load {
    pub(crate) gateways: Arc<Gateways>,
    pub(crate) history: Arc<RecordedHistory>,
    pub(crate) is_changing_members: AtomicBool,
    clients: Arc<Process>,
    /// One worker for each node.
    workers: Mutex<BTreeMap<u64, AbortHandle>>,
    last_id: AtomicU64,
}

impl Load {
    pub(crate) fn new(clients: Arc<Process>) -> Arc<Load> {
        Arc::new(Load {
            gateways: Arc::default(),
            history: Arc::new(RecordedHistory::for_simulation(clients.wall_clock.clone())),
            is_changing_members: AtomicBool::new(false),
            clients,
            workers: Mutex::default(),
            last_id: AtomicU64::new(0),
        })
    }

    pub(crate) fn add_machine(&self) {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed) + 1;
        let nodes = world().layout.nodes;
        Machine::add(id, (id <= nodes).then_some(1..=nodes), None);
        self.connect(id);
    }

    /// Replaces all machines by a new cluster that restores a backup.
    pub(crate) fn replace_machines(&self, nodes: u64, backup: &Arc<Backup>) {
        let (old, last) = (machines(), self.last_id.fetch_add(nodes, Ordering::Relaxed));
        let members = last + 1..=last + nodes;
        for id in members.clone() {
            Machine::add(id, Some(members.clone()), Some(Arc::clone(backup)));
            self.connect(id);
        }
        old.iter().for_each(|machine| self.forget(machine.id));
    }

    fn connect(&self, id: u64) {
        self.gateways.add(id, clients::connect(&self.clients, id));
        self.restart_worker(id);
    }

    fn forget(&self, id: u64) {
        self.gateways.remove(id);
        self.workers.lock().remove(&id).inspect(AbortHandle::abort);
        world().machines.lock().remove(&id);
    }

    /// A new connection to a random node.
    pub(crate) fn any_channel(&self) -> Channel {
        clients::connect(&self.clients, random().choice(machines()).unwrap().id)
    }

    /// Kills the worker of a node with all its work items, and starts a new one.
    pub(crate) fn restart_worker(&self, id: u64) {
        let run = worker::run(
            clients::connect(&self.clients, id),
            Arc::clone(&self.history),
            random().fork(),
        );
        let killed = self.workers.lock().insert(id, tokio::spawn(run).abort_handle());
        killed.inspect(AbortHandle::abort);
    }

    /// Adds a node, or begins the removal of a node. Does nothing while a removal runs.
    pub(crate) fn change_members(self: &Arc<Self>) {
        let all = machines();
        if self.is_changing_members.load(Ordering::Relaxed) {
            return;
        }
        if all.len() < 3 || (all.len() < MAX_NODES && one_in(2)) {
            return self.add_machine();
        }
        // An operator can remove only a node that has joined.
        let machine = Arc::clone(&all[random().usize(..all.len())]);
        if machine.serves_clients() {
            self.is_changing_members.store(true, Ordering::Relaxed);
            tokio::spawn(Arc::clone(self).remove(machine));
        }
    }

    async fn remove(self: Arc<Self>, leaving: Arc<Machine>) {
        let id = leaving.id;
        tracing::info!(node = id, "the operator removes a node");
        leaving.is_leaving.store(true, Ordering::Relaxed);
        while !request_removal(id).await {
            tracing::debug!(node = id, "the node is still a member");
            sleep(Duration::from_millis(300)).await;
        }
        tracing::info!(node = id, "the node is removed");
        self.forget(id);
        leaving.process().inspect(|process| process.end_now(End::Killed));
        self.is_changing_members.store(false, Ordering::Relaxed);
    }
}

/// Asks a random other node to remove the node `id`. Returns true if the removal is complete.
async fn request_removal(id: u64) -> bool {
    let others = machines().into_iter().filter(|it| it.id != id && it.serves_clients());
    let Some(machine) = random().choice(others.collect::<Vec<_>>()) else { return false };
    let (process, admin) = (machine.process().unwrap(), machine.node().unwrap().cluster.admin());
    let request = process.spawn(async move {
        let _ = admin.remove_node(id).await;
        admin.status().await.is_ok_and(|it| !it.outdated && it.nodes.iter().all(|it| it.node != id))
    });
    request.await.unwrap_or(false)
}
