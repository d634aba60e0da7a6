//! A simulated machine: a disk, the configuration of a node, and a supervisor that restarts its process.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use durahub::config::Config;
use durahub::node::in_process::InProcessNode;
use durahub_cluster::FaultHook;
use parking_lot::Mutex;

use crate::checks::groups;
use crate::disk::Disk;
use crate::live_worker;
use crate::peers::SimulatedTransport;
use crate::process::{End, Process, RunningProcess};
use crate::restore::Backup;
use crate::world::{Millis, between, machines, now, one_in, partitions, violation, world};

pub(crate) struct Machine {
    pub(crate) id: u64,
    pub(crate) config: Config,
    pub(crate) disk: Mutex<Disk>,
    /// The supervisor starts no process before this time.
    pub(crate) down_until: AtomicU64,
    /// True if an operator has asked the cluster to remove the node.
    pub(crate) is_leaving: AtomicBool,
    /// The first process restores this backup.
    backup: Mutex<Option<Arc<Backup>>>,
    process: Mutex<Option<Arc<Process>>>,
}

fn address(id: u64) -> String {
    format!("node-{id}:8083")
}

pub(crate) fn id_of_address(address: &str) -> u64 {
    address.trim_start_matches("node-").trim_end_matches(":8083").parse().unwrap()
}

/// The process that runs on the machine with this id.
pub(crate) fn process(id: u64) -> Option<Arc<Process>> {
    world().machines.lock().get(&id)?.process()
}

impl Machine {
    /// Adds a machine to the world. Its node is one of the initial `members`, or joins the other machines.
    pub(crate) fn add(id: u64, members: Option<RangeInclusive<u64>>, backup: Option<Arc<Backup>>) {
        let (layout, root) = (&world().layout, world().directory.join(id.to_string()));
        let mut config = Config {
            node_id: Some(id),
            data_dir: root.join("data"),
            partitions: partitions(),
            snapshot_every: layout.snapshot_every,
            cache_mb: 1,
            advertise_peer: Some(address(id)),
            ..Config::default()
        };
        config.limits.orchestrator_lease = layout.lease;
        config.limits.entity_lease = layout.lease;
        config.limits.drain_timeout = Duration::from_secs(3);
        config.limits.overdue_after = Duration::from_millis(live_worker::OVERDUE);
        config.limits.live_worker_grace = Duration::from_secs(10);
        config.limits.max_payload_bytes.0 = live_worker::PAYLOAD_BYTES;
        config.limits.max_entity_state_bytes = Some(config.limits.max_payload_bytes);
        config.task_hubs.extend([live_worker::HUB.into(), crate::cancels::HUB.into()]);
        match members {
            None => config.join = machines().iter().map(|machine| address(machine.id)).collect(),
            Some(members) if members.start() == members.end() => {}
            Some(members) => config.initial_cluster = members.map(|id| (id, address(id))).collect(),
        }
        let machine = Machine {
            id,
            config,
            disk: Mutex::new(Disk::new(root)),
            down_until: AtomicU64::new(now() + between(0..300)),
            is_leaving: AtomicBool::new(false),
            backup: Mutex::new(backup),
            process: Mutex::default(),
        };
        world().machines.lock().insert(id, Arc::new(machine));
    }

    pub(crate) fn process(&self) -> Option<Arc<Process>> {
        self.process.lock().clone().filter(|process| process.end().is_none())
    }

    pub(crate) fn node(&self) -> Option<Arc<InProcessNode>> {
        self.process()?.node.lock().clone()
    }

    pub(crate) fn serves_clients(&self) -> bool {
        let process = self.process().filter(|it| !it.is_stopping.load(Ordering::Relaxed));
        process.is_some_and(|process| process.services.lock().is_some())
    }

    pub(crate) fn restart_if_due(self: &Arc<Self>) -> Option<RunningProcess> {
        let mut process = self.process.lock();
        if process.is_some() || now() < self.down_until.load(Ordering::Relaxed) {
            return None;
        }
        let running = Process::start(self.id, Some(Arc::clone(self)));
        *process = Some(Arc::clone(&running.process));
        running.process.spawn(Arc::clone(self).run_node(Arc::clone(&running.process)));
        Some(running)
    }

    pub(crate) fn process_has_ended(&self, has_lost_power: bool) {
        *self.process.lock() = None;
        let downtime: Millis = if one_in(2) { between(10..200) } else { between(200..3000) };
        self.down_until.fetch_max(now() + downtime, Ordering::Relaxed);
        self.disk.lock().has_failed = false;
        if has_lost_power {
            self.disk.lock().lose_power();
        }
    }

    async fn run_node(self: Arc<Self>, process: Arc<Process>) {
        tracing::info!("the process starts");
        let exit = {
            let (machine, process) = (Arc::clone(&self), Arc::clone(&process));
            move |reason: &str| machine.exit(&process, reason)
        };
        let run = async {
            if let Some(backup) = self.backup.lock().take() {
                let Backup { point, snapshots } = &*backup;
                InProcessNode::repartition(
                    &self.config,
                    &process.wall_clock,
                    *point,
                    snapshots.clone(),
                )?;
            }
            let node =
                InProcessNode::start(self.config.clone(), process.wall_clock.clone(), |options| {
                    options.transport = Arc::new(SimulatedTransport::new(Arc::clone(&process)));
                    options.fault = FaultHook::new(exit.clone());
                    options.expelled = Arc::new(exit.clone());
                    options.cold_move_bytes = 2 << 10;
                    options.compare_every = Duration::from_secs(3);
                });
            let node = Arc::new(node.await?);
            let last_index = |group| node.cluster.group(group).progress().last_index.unwrap_or(0);
            process.first_indexes.get_or_init(|| groups().map(last_index).collect());
            *process.node.lock() = Some(Arc::clone(&node));
            let services = node.services().await?;
            *process.services.lock() = Some(services);
            anyhow::Ok(())
        };
        if let Err(error) = run.await {
            exit(&format!("{error:#}"));
        }
    }

    /// Ends the process as the real program does. Only a failed sync and the removal of the node are valid reasons.
    fn exit(&self, process: &Process, reason: &str) {
        let is_removed = self.is_leaving.load(Ordering::Relaxed) && reason.contains("removed");
        if process.end().is_none() && !self.disk.lock().has_failed && !is_removed {
            violation(format!("node {} has ended without a fault: {reason}", self.id));
        }
        // Linux drops the data of a failed sync.
        process.end_now(if one_in(2) { End::Killed } else { End::PowerLost });
    }
}
