//! The duties of a partition's leader.
//!
//! Every node runs one [`PartitionLeader`] for each partition. While this node leads the partition, the
//! [`PartitionLeader`]
//! - passes work to the dispatcher, which sends it to workers;
//! - fires timers that are due, and advances [`schedules`];
//! - runs the [`outbox`] delivery, which sends messages to other instances;
//! - runs the [`sweeper`], which deletes the rows of purged instances;
//! - starts the stored counts of orchestrations ([`counting`]) and the search index ([`indexing`]);
//! - acquires and releases the permits of limits ([`keeper`]);
//! - tells [`cancels`] which activities were never sent;
//! - ends terminated orchestrations that no worker ends ([`termination`]).
//!
//! A new leader finds all open work in the rows of the partition. Afterwards, the engine reports new work with effects,
//! and the [`EffectRouter`] passes them to the leader. On the other nodes, effects only notify waiting calls and end
//! the worker streams of deleted task hubs.
//!
//! Four duties run once per node and not once per partition. [`retention`] purges the expired instances of all
//! partitions that the node leads. [`hub_deletion`] deletes the rows of deleted task hubs, on the leader of the
//! metadata group. [`wrong_clock`] repairs plans after a clock was ahead. [`end_rules`] copies handlers and deadlines.

mod cancels;
mod counting;
pub mod end_rules;
pub mod hub_deletion;
pub mod indexing;
pub(crate) mod outbox;
pub mod retention;
mod schedules;
pub(crate) mod sweeper;
mod termination;
pub mod wrong_clock;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use durahub_base::telemetry::metrics as names;
use durahub_cluster::{GroupId, Leadership};
use durahub_engine::command::{FireTimers, WithdrawActivities};
use durahub_engine::read::{self, OpenItem, OpenWorkScan};
use durahub_engine::{Command, Effect, InstanceSizes};
use futures::FutureExt as _;
use futures::future::{BoxFuture, Fuse, FusedFuture};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;

use crate::dispatch::dispatcher::Dispatcher;
use crate::dispatch::leader_terms::FAILOVER_TIME;
use crate::dispatch::lease_transfer::LeaseTransfer;
use crate::dispatch::limits::keeper;
use crate::dispatch::reporting::hub_metrics::seconds;
use crate::dispatch::{Dispatch, deadlines, timeouts};
use crate::partition::run_blocking;
use crate::partition::state_machine::{EffectListener, EngineView, Partition, VersionGate as _};

/// The leader of this term has no predecessor.
const FIRST_TERM: u64 = 1;

/// A new leader sends all work without a lease again. The gateways first get this time to deliver the results that they keep.
const KEPT_RESULTS_WAIT: Duration = Duration::from_millis(500);

/// Number of instances, entities or activities that a new leader reads at a time. The partition applies no commands
/// during such a read.
const READ_AT_ONCE: usize = 256;

/// Passes the effects of each partition to its [`PartitionLeader`]. An effect is a notice of the engine, for example
/// that work is ready.
pub struct EffectRouter {
    /// Effects of the metadata group, followed by the effects of the partitions in the order of their numbers.
    effects: Vec<mpsc::UnboundedReceiver<Vec<Effect>>>,
    /// Notified when the metadata group emits effects.
    metadata_changes: watch::Sender<()>,
}

impl EffectRouter {
    /// Creates the router for a number of partitions, and the listener that receives their effects.
    pub fn new(partitions: u32) -> (EffectListener, EffectRouter) {
        let (senders, effects): (Vec<_>, Vec<_>) =
            (0..=partitions).map(|_| mpsc::unbounded_channel()).unzip();
        let listener = move |group: GroupId, effects: Vec<Effect>| {
            let sender: Option<&mpsc::UnboundedSender<Vec<Effect>>> = senders.get(group.0 as usize);
            // Sending fails only while the node is stopping, because the receiver was dropped.
            let _ = sender.map(|sender| sender.send(effects));
        };
        (Box::new(listener), EffectRouter { effects, metadata_changes: watch::Sender::default() })
    }

    /// Returns a receiver that is notified when a task hub was deleted, or when a retention time or a job has changed.
    /// Sometimes the receiver is notified although nothing has changed.
    pub fn metadata_changes(&self) -> watch::Receiver<()> {
        self.metadata_changes.subscribe()
    }

    /// Starts the tasks of all partitions. They run until the returned set is dropped.
    pub fn run(self, dispatch: &Dispatch) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        let mut effects = self.effects.into_iter();
        if let Some(mut metadata_effects) = effects.next() {
            let dispatcher = dispatch.dispatcher().clone();
            // The metadata group emits effects on every node, but only for deleted task hubs, retention times, jobs
            // and limits.
            tasks.spawn(async move {
                while let Some(effects) = metadata_effects.recv().await {
                    if !effects.iter().all(|it| {
                        matches!(it, Effect::PermitsChanged | Effect::CounterChanged { .. })
                    }) {
                        self.metadata_changes.send_replace(());
                    }
                    for effect in effects {
                        dispatcher.handle_effect(effect, 0);
                    }
                }
            });
        }
        for (partition, effects) in dispatch.partitions().all().iter().zip(effects) {
            tasks.spawn(PartitionLeader::new(dispatch, partition).run(effects));
        }
        tasks.spawn(deadlines::run_deadlines(dispatch.dispatcher().clone()));
        tasks.spawn(deadlines::run_overdue_checks(dispatch.dispatcher().clone()));
        tasks.spawn(timeouts::run_checks(dispatch.dispatcher().clone()));
        tasks.spawn(dispatch.dispatcher().clone().run_load_sampling());
        tasks
    }
}

/// A background task that runs while this node leads a partition. The task ends when this value is dropped.
struct LeaderTask {
    wake: Arc<Notify>,
    _task: JoinSet<()>,
}

impl LeaderTask {
    /// Starts the task `run`. The parameter of `run` is notified when there is new work for the task.
    fn start<F>(run: impl FnOnce(Arc<Notify>) -> F) -> LeaderTask
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let (wake, mut task) = (Arc::new(Notify::new()), JoinSet::new());
        task.spawn(run(wake.clone()));
        LeaderTask { wake, _task: task }
    }
}

/// Performs the duties of the leader for one partition, as long as this node leads it.
pub(crate) struct PartitionLeader {
    dispatcher: Arc<Dispatcher>,
    lease_transfer: Arc<LeaseTransfer>,
    partition: Partition,
    /// Term in which this node leads the partition. `None` if it does not lead.
    term: Option<u64>,
    /// Time at which the next known timer is due, in nanoseconds since the Unix epoch.
    pub(crate) next_due: Option<i64>,
    outbox_delivery: Option<LeaderTask>,
    sweeper: Option<LeaderTask>,
    counting: Option<LeaderTask>,
    indexing: Option<LeaderTask>,
    permit_keeper: Option<LeaderTask>,
    schedules: Option<LeaderTask>,
    /// The task that ends terminated orchestrations, and the channel to it.
    terminations: Option<(mpsc::UnboundedSender<termination::Terminated>, JoinSet<()>)>,
    /// The tasks of [`cancels`].
    withdrawals: JoinSet<()>,
    /// The in-flight command that fires timers. `Fuse::terminated()` if there is none.
    pub(crate) timer_command: Fuse<BoxFuture<'static, ()>>,
}

impl PartitionLeader {
    pub(crate) fn new(dispatch: &Dispatch, partition: &Partition) -> PartitionLeader {
        PartitionLeader {
            dispatcher: dispatch.dispatcher().clone(),
            lease_transfer: dispatch.lease_transfer().clone(),
            partition: partition.clone(),
            term: None,
            next_due: None,
            outbox_delivery: None,
            sweeper: None,
            counting: None,
            indexing: None,
            permit_keeper: None,
            schedules: None,
            terminations: None,
            withdrawals: JoinSet::new(),
            timer_command: Fuse::terminated(),
        }
    }

    async fn run(mut self, mut effects: mpsc::UnboundedReceiver<Vec<Effect>>) {
        let mut leadership = self.partition.leadership();
        leadership.mark_changed();
        let dispatcher = self.dispatcher.clone();
        loop {
            let due = if self.timer_command.is_terminated() { self.next_due } else { None };
            tokio::select! {
                Some(batch) = effects.recv() => self.handle_effects(batch, &mut effects),
                changed = leadership.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let term = match *leadership.borrow_and_update() {
                        Leadership::Leader { term } => Some(term),
                        Leadership::Follower { .. } => None,
                    };
                    // A start applies the log again. As the leader, this node would count those instances a second time, and
                    // queue work that is done.
                    if let Ok(batch) = effects.try_recv() {
                        self.handle_effects(batch, &mut effects);
                    }
                    self.change_term(term).await;
                }
                // If this node still leads the partition, the transfer may have failed.
                () = dispatcher.terms.transfer_due(&self.partition).notified() => {
                    self.resume_after_transfer().await;
                }
                () = &mut self.timer_command, if !self.timer_command.is_terminated() => {
                    self.refresh_next_timer();
                }
                () = dispatcher.clock.sleep_until(due.unwrap_or_default()), if due.is_some() => {
                    self.next_due = None;
                    let (dispatcher, partition) = (dispatcher.clone(), self.partition.clone());
                    self.timer_command = fire_timers(dispatcher, partition, due).boxed().fuse();
                }
            }
        }
    }

    fn handle_effects(
        &mut self,
        mut batch: Vec<Effect>,
        more: &mut mpsc::UnboundedReceiver<Vec<Effect>>,
    ) {
        while let Ok(next) = more.try_recv() {
            batch.extend(next);
        }
        if self.term.is_none() {
            // This node does not lead the partition. It handles only the effects that concern its own waiting calls and
            // worker streams.
            batch.retain(|effect| {
                matches!(
                    effect,
                    Effect::InstanceChanged { .. }
                        | Effect::InstanceGone { .. }
                        | Effect::EntityChanged { .. }
                        | Effect::CallAnswered { .. }
                        | Effect::HubGone { .. }
                )
            });
        }
        self.apply_effects(batch);
    }

    /// Begins or ends the leadership of this node. In each new term, the node scans the partition for unfinished work,
    /// because another leader may have completed work in the meantime.
    ///
    /// Notifications from the engine are handled after the scan. They may repeat work that the scan found, which is
    /// harmless.
    pub(crate) async fn change_term(&mut self, term: Option<u64>) {
        let previous = std::mem::replace(&mut self.term, term);
        if previous == term {
            return;
        }
        // The leases of the previous term must become invalid before their items are removed from the queues. Otherwise
        // the node would ignore a completion for such a lease as outdated.
        let Dispatcher { terms, queues, .. } = &*self.dispatcher;
        let is_transfer = terms.has_received_leases(&self.partition);
        let leases = terms.begin_term(&self.partition, term, queues.next_id());
        if previous.is_some() {
            self.stop_leading();
        }
        let Some(new_term) = term else { return };
        let open = Self::read_open_work(self.partition.clone()).await;
        if !self.still_leads(new_term) {
            // Another node became the leader during the scan. The next change of `leadership` starts this function
            // again.
            return self.abandon_term();
        }
        tracing::debug!(
            partition = %self.partition.id(),
            open = open.len(),
            told = leases.len(),
            "this node now leads the partition and distributes its work"
        );
        metrics::gauge!(names::PARTITIONS_LED).increment(1.0);
        if new_term > FIRST_TERM {
            self.dispatcher.queues.wait_for_names();
        }
        let (sender, terminated) = mpsc::unbounded_channel();
        let (partition, clock) = (self.partition.clone(), self.dispatcher.clock.clone());
        let mut task = JoinSet::new();
        task.spawn(termination::run(partition, clock, terminated));
        // Look for terminations before `install_leases` removes the leased turns from `open`. Their workers may
        // never answer.
        open.iter().for_each(|open| termination::watch(&sender, &open.effect));
        let permits = self.dispatcher.limiter.begin_term(&self.partition);
        let open = self.lease_transfer.install_leases(&self.partition, leases, open);
        #[cfg(feature = "testing")]
        let open = if durahub_cluster::testing::Mistake::ForgetOpenWork.is_on() {
            Vec::new()
        } else {
            open
        };
        if !is_transfer && self.may_have_kept_results(&open) {
            tokio::time::sleep(KEPT_RESULTS_WAIT).await;
            if !self.still_leads(new_term) {
                // The next leader sends this work.
                self.abandon_term();
                return self.stop_leading();
            }
        }
        self.queue_open_work(open);
        self.terminations = Some((sender, task));
        self.dispatcher.terms.set_queue_complete(&self.partition, new_term);
        self.refresh_next_timer();
        let (partition, partitions) = (&self.partition, &self.dispatcher.partitions);
        self.counting = Some(LeaderTask::start(|_| {
            counting::run(partition.clone(), partitions.all().len() as u32)
        }));
        self.indexing = Some(LeaderTask::start(|_| indexing::run(partition.clone())));
        let dispatcher = self.dispatcher.clone();
        let keeper = keeper::run(
            dispatcher.limiter.clone(),
            move |hub| dispatcher.dispatch_ready(hub),
            partition.clone(),
            permits,
        );
        self.permit_keeper = Some(LeaderTask::start(|_| keeper));
        self.schedules = Some(LeaderTask::start(|wake| {
            schedules::run(self.dispatcher.clone(), partition.clone(), wake)
        }));
        self.sweeper = Some(LeaderTask::start(|wake| sweeper::run(partition.clone(), wake)));
        self.outbox_delivery = Some(LeaderTask::start(|wake| {
            outbox::run(partitions.clone(), partition.clone(), wake)
        }));
    }

    fn still_leads(&self, term: u64) -> bool {
        *self.partition.leadership().borrow() == Leadership::Leader { term }
    }

    /// Gives up a term that has ended before the leader could begin its duties.
    fn abandon_term(&mut self) {
        self.term = None;
        let Dispatcher { terms, queues, .. } = &*self.dispatcher;
        terms.begin_term(&self.partition, None, queues.next_id());
    }

    /// Whether an activity or an entity batch is old enough to have ended during a long time without a leader.
    fn may_have_kept_results(&self, open: &[OpenItem]) -> bool {
        let now = self.dispatcher.clock.now();
        // After a clock was ahead, the stored times are in the future, and the age is unknown.
        let may_be_old =
            |it: &OpenItem| Duration::from_nanos(now.abs_diff(it.since)) > FAILOVER_TIME;
        let mut work = open.iter().filter(|it| !matches!(it.effect, Effect::TurnReady { .. }));
        !self.partition.is_only_member() && work.any(may_be_old)
    }

    /// Sends work to workers again after a leader transfer has failed. Does nothing if the transfer began in an earlier
    /// term.
    pub(crate) async fn resume_after_transfer(&mut self) {
        let Some(term) = self.term else { return };
        let open = Self::read_open_work(self.partition.clone()).await;
        let still_leads = self.still_leads(term);
        // Work that became ready during the scan is not lost: the engine's notifications about it are queued, and are
        // handled after this function returns.
        if still_leads && self.dispatcher.terms.cancel_transfer(&self.partition, term) {
            self.queue_open_work(open);
        }
    }

    /// Reads all work that waits for a worker. There can be a million items. Therefore the scan uses a blocking thread
    /// and reads a few items at a time, so that the partition can apply commands during the scan.
    async fn read_open_work(partition: Partition) -> Vec<OpenItem> {
        let reading = run_blocking(move || {
            let mut work = OpenWorkScan::default();
            while partition.read_stale(|rows| work.read_next(&EngineView(rows), READ_AT_ONCE)) {}
            work.oldest_first()
        });
        reading.await.unwrap_or_default()
    }

    /// Stops all duties of the leader.
    fn stop_leading(&mut self) {
        tracing::info!(
            partition = %self.partition.id(),
            "this node is no longer leading the partition"
        );
        metrics::gauge!(names::PARTITIONS_LED).decrement(1.0);
        self.next_due = None;
        // The command that fires timers can be dropped, because the next leader fires these timers.
        self.timer_command = Fuse::terminated();
        self.outbox_delivery = None;
        self.sweeper = None;
        self.counting = None;
        self.indexing = None;
        self.schedules = None;
        self.permit_keeper = None;
        self.dispatcher.limiter.end_term(&self.partition);
        self.terminations = None;
        self.withdrawals.abort_all();
        let Dispatcher { partitions, queues, .. } = &*self.dispatcher;
        for hub in queues.hub_ids() {
            let is_affected = partitions.instance_filter(&self.partition, hub);
            queues.with_hub(hub, |work| work.forget_partition(is_affected));
            // The removed work items have freed credit (the right to send items to workers). Items of other partitions
            // can use it now.
            self.dispatcher.dispatch_ready(hub);
        }
    }

    fn queue_open_work(&self, open: Vec<OpenItem>) {
        let hubs: BTreeSet<_> =
            open.into_iter().filter_map(|it| self.dispatcher.queue_open_work(it)).collect();
        hubs.into_iter().for_each(|hub| self.dispatcher.dispatch_ready(hub));
    }

    /// Handles notifications from the engine.
    fn apply_effects(&mut self, effects: Vec<Effect>) {
        let (now, mut hubs) = (self.dispatcher.clock.now(), BTreeSet::new());
        for effect in effects {
            match effect {
                Effect::TimerSet { due } => self.schedule_timer(due),
                Effect::SweepDue => self.sweeper.iter().for_each(|task| task.wake.notify_one()),
                Effect::ScheduleChanged => {
                    self.schedules.iter().for_each(|task| task.wake.notify_one())
                }
                Effect::MessageSent => {
                    self.outbox_delivery.iter().for_each(|task| task.wake.notify_one());
                }
                Effect::CancelBegan { at, generation, activities } => {
                    while self.withdrawals.try_join_next().is_some() {}
                    let open = WithdrawActivities { at, generation, activities };
                    self.withdrawals.spawn(cancels::withdraw_unsent(
                        self.dispatcher.clone(),
                        self.partition.clone(),
                        open,
                    ));
                }
                effect => {
                    if let Some((terminated, _)) = &self.terminations {
                        termination::watch(terminated, &effect);
                    }
                    hubs.extend(self.dispatcher.handle_effect(effect, now));
                }
            }
        }
        hubs.into_iter().for_each(|hub| self.dispatcher.dispatch_ready(hub));
    }

    fn schedule_timer(&mut self, due: i64) {
        self.next_due = Some(self.next_due.map_or(due, |next| next.min(due)));
    }

    fn refresh_next_timer(&mut self) {
        if let Some(due) = self.partition.read_stale(|rows| read::next_due(&EngineView(rows))) {
            self.schedule_timer(due);
        }
    }
}

/// Fires the timers that are due. `earliest` is the time of the first one, in nanoseconds since the Unix epoch.
async fn fire_timers(dispatcher: Arc<Dispatcher>, partition: Partition, earliest: Option<i64>) {
    dispatcher.wait_until_resumed().await;
    let command = Command::FireTimers(FireTimers { up_to: dispatcher.clock.now() });
    if let Err(error) = partition.propose(partition.encode(command, &InstanceSizes::DEFAULT)).await
    {
        // The timers are still stored. This node or the next leader fires them later. If the partition has lost its
        // quorum, `node/readiness.rs` reports that.
        tracing::debug!(
            partition = %partition.id(),
            %error,
            "cannot fire timers now; the leader will try again"
        );
        tokio::time::sleep(Duration::from_millis(100)).await;
    } else if let Some(due) = earliest.filter(|due| *due != read::AT_ONCE) {
        // A client can set a due time in the distant past, so the subtraction must not overflow.
        let lag = dispatcher.clock.now().saturating_sub(due);
        metrics::histogram!(names::TIMER_LAG).record(seconds(lag));
    }
}
