//! The faults of a run, and the actions of operators. Each fault ends by itself, or with [`end_all`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use durahub::node::in_process::InProcessNode;
use durahub_base::admission::pressure::Capacity;
use durahub_cluster::{GroupId, Leadership};
use tokio::time::{sleep, timeout};

use crate::load::Load;
use crate::machine::Machine;
use crate::process::{End, Process};
use crate::world::{CLIENTS, Millis, between, machines, now, one_in, random, violation, world};

const DISK_BYTES: u64 = 100 << 30;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fault {
    Kill,
    PowerFailure,
    PowerFailureOfAllMachines,
    Pause,
    Restart,
    RestartDuringLease,
    CutOneDirection,
    Isolate,
    Split,
    CutClients,
    ResetConnections,
    SlowNetwork,
    SlowDisk,
    LowDisk,
    FullDisk,
    FailedSync,
    ClockJump,
    KillWorker,
    TransferLeader,
    ChangeMembers,
}

impl Fault {
    #[rustfmt::skip]
    pub(crate) const ALL: [Fault; 20] = [
        Fault::Kill, Fault::PowerFailure, Fault::PowerFailureOfAllMachines, Fault::Pause, Fault::Restart,
        Fault::CutOneDirection, Fault::Isolate, Fault::Split, Fault::CutClients, Fault::ResetConnections,
        Fault::SlowNetwork, Fault::SlowDisk, Fault::LowDisk, Fault::FullDisk, Fault::FailedSync, Fault::ClockJump,
        Fault::KillWorker, Fault::TransferLeader, Fault::ChangeMembers, Fault::RestartDuringLease,
    ];

    /// Begins the fault on a random machine.
    pub(crate) fn begin(self, load: &Arc<Load>) {
        let all = machines();
        let machine = &all[random().usize(..all.len())];
        let duration: Millis = if one_in(2) { between(50..1000) } else { between(1000..5000) };
        let (id, until) = (machine.id, now() + duration);
        tracing::info!(fault = ?self, node = id, until, "a fault begins");
        let any_id = || all[random().usize(..all.len())].id;
        match self {
            Fault::PowerFailureOfAllMachines => {
                processes().for_each(|it| it.end_now(End::PowerLost))
            }
            Fault::CutOneDirection => cut(id, any_id(), until),
            Fault::Isolate => split(&[id], until),
            Fault::Split => split(&[id, any_id()], until),
            Fault::CutClients if one_in(2) => cut(CLIENTS, id, until),
            Fault::CutClients => cut(id, CLIENTS, until),
            Fault::ResetConnections => world().network.lock().reset_connections(),
            Fault::SlowNetwork => world().network.lock().slow_until = until,
            Fault::SlowDisk => machine.disk.lock().slow_until = until,
            Fault::FullDisk => machine.disk.lock().full_until = until,
            Fault::FailedSync => machine.disk.lock().syncs_until_failure = Some(between(0..30)),
            Fault::KillWorker => load.restart_worker(id),
            Fault::ChangeMembers => load.change_members(),
            Fault::RestartDuringLease => {
                tokio::spawn(restart_during_lease(id, world().layout.faults_end));
            }
            _ => machine.process().iter().for_each(|it| self.begin_in(it, duration, any_id())),
        }
    }

    fn begin_in(self, process: &Arc<Process>, duration: Millis, other: u64) {
        match self {
            Fault::Kill => process.plan_crash(Some((between(0..60), End::Killed))),
            Fault::PowerFailure => process.plan_crash(Some((between(0..60), End::PowerLost))),
            Fault::Pause => process.paused_until.store(now() + duration, Ordering::Relaxed),
            Fault::ClockJump => {
                process
                    .wall_clock
                    .shift(duration as i64 * if one_in(2) { 500_000 } else { -500_000 });
            }
            _ => {
                let Some(node) = process.node.lock().clone() else { return };
                process.spawn(self.run_on(node, Arc::clone(process), duration, other));
            }
        }
    }

    async fn run_on(
        self,
        node: Arc<InProcessNode>,
        process: Arc<Process>,
        duration: Millis,
        other: u64,
    ) {
        match self {
            Fault::Restart => {
                process.is_stopping.store(true, Ordering::Relaxed);
                node.stop().await;
                process.end_now(End::Killed);
            }
            Fault::LowDisk => {
                node.set_disk_capacity(Capacity { free: 1 << between(20..31), total: DISK_BYTES });
                sleep(Duration::from_millis(duration)).await;
                node.set_disk_capacity(Capacity { free: DISK_BYTES, total: DISK_BYTES });
            }
            Fault::TransferLeader => {
                let group = random().u32(..=world().layout.partitions);
                let _ = node.cluster.admin().transfer_leader(group, other).await;
            }
            _ => unreachable!("{self:?} needs no node"),
        }
    }
}

/// The leader of partition 1 first loses all nodes except `follower`. Then it loses this node too, which restarts at
/// once. The old leader must answer no read after another node has begun to lead (S12). No step begins after `end`.
pub(crate) async fn restart_during_lease(follower: u64, end: Millis) -> Option<()> {
    let group = |machine: &Machine| Some(machine.node()?.cluster.group(GroupId(1)).clone());
    let term = |machine: &Machine| match *group(machine)?.leadership().borrow() {
        Leadership::Leader { term } => Some(term),
        Leadership::Follower { .. } => None,
    };
    let newest =
        || machines().into_iter().filter_map(|it| Some((term(&it)?, it))).max_by_key(|it| it.0);
    let (old_term, leader) = newest().filter(|(_, leader)| leader.id != follower)?;
    let others = || machines().into_iter().filter(|it| it.id != leader.id);
    // After this time, the other nodes ask for votes.
    let (wait, until) = (between(1400..2000), now() + 3000);
    for other in others().filter(|it| it.id != follower) {
        cut(leader.id, other.id, until);
        cut(other.id, leader.id, until);
    }
    sleep(Duration::from_millis(wait)).await;
    if now() >= end {
        return None;
    }
    split(&[leader.id], until);
    let follower = others().find(|it| it.id == follower)?;
    follower.process()?.end_now(End::Killed);
    // The old leader may have restarted, and may lead again in a later term.
    let has_successor =
        || others().filter_map(|it| term(&it)).max() > term(&leader).max(Some(old_term));
    while !has_successor() && now() < until {
        sleep(Duration::from_millis(10)).await;
        follower.down_until.store(0, Ordering::Relaxed);
    }
    let is_isolated = || {
        let network = world().network.lock();
        others().all(|it| network.cuts.get(&(it.id, leader.id)).is_some_and(|end| now() < *end))
    };
    let (partition, was_isolated) = (group(&leader)?, is_isolated() && now() < until);
    let read = async move { timeout(Duration::from_millis(20), partition.read(|_| ())).await };
    if let Ok(Ok(Ok(()))) = leader.process()?.spawn(read).await
        && was_isolated
        && is_isolated()
    {
        violation(format!(
            "S12: node {} answers a read, although a later leader exists",
            leader.id
        ));
    }
    Some(())
}

fn processes() -> impl Iterator<Item = Arc<Process>> {
    machines().into_iter().filter_map(|machine| machine.process())
}

fn cut(from: u64, to: u64, until: Millis) {
    world().network.lock().cuts.insert((from, to), until);
}

/// Separates some machines from all others. Clients still reach both sides.
pub(crate) fn split(side: &[u64], until: Millis) {
    for other in machines().iter().filter(|other| !side.contains(&other.id)) {
        for &id in side {
            cut(id, other.id, until);
            cut(other.id, id, until);
        }
    }
}

/// Repairs the network and all machines. Clocks keep their errors.
pub(crate) fn end_all() {
    tracing::info!("all faults end");
    let mut network = world().network.lock();
    (network.cuts, network.slow_until) = Default::default();
    for Machine { disk, down_until, .. } in machines().iter().map(Arc::as_ref) {
        let mut disk = disk.lock();
        (disk.slow_until, disk.full_until, disk.syncs_until_failure) = (0, 0, None);
        down_until.store(0, Ordering::Relaxed);
    }
    for process in processes() {
        process.plan_crash(None);
        process.paused_until.store(0, Ordering::Relaxed);
    }
}
