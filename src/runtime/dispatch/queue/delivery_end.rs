//! The end of a delivery. Every lease ends in [`HubQueue::end_delivery`], and [`Cause::consequences`] says what follows.

use std::time::Duration;

use super::leases::{Afterwards, Lease, ResultState, TokenUse, WorkerState};
use super::time::doubled;
use super::token::LeasedWork;
use super::waiting::ALL_STREAMS;
use super::{BATCH_OPERATIONS, Event, HubQueue, LeaseId, WorkKey, WorkKind};

/// The pause of an item that has come back without a usable result (R3.62).
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// A run that has timed out keeps its credit until its result arrives. That result may be lost, so there is this limit.
const TIMED_OUT_RUN: Duration = Duration::from_secs(600);
/// The next leader needs this time to read its rows, and to claim the credit of the leases that it has received.
const HANDOVER_TIME: Duration = Duration::from_secs(2);

/// Why a delivery ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The result is committed, or the item had no open work.
    Done,
    /// The item has not reached its worker, or the engine has rejected an outdated result.
    Resend,
    /// The item was not sent, and cannot be sent for this time.
    Postponed(Duration),
    /// The worker has refused the item, for example because of its version.
    Abandoned,
    /// The result cannot be used now, and another worker would probably do no better.
    Failed,
    /// The lease has expired although the worker is connected.
    Unanswered,
    /// The worker is gone, and its grace period is over.
    WorkerLost,
    /// The commit of the result had an unknown outcome, and nobody has repeated it.
    ResultLost,
    /// The activity has failed because of its timeout.
    TimedOut,
    /// An operator has ended the work.
    GivenUp,
    /// The partition gets another leader, and the item was not sent yet.
    Withdrawn,
    /// The partition has got another leader while a worker has the item.
    Moved,
}

/// Whether the worker still runs the item. This decides how long its credit and its permit stay in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunState {
    /// It has ended, or has never begun.
    Over,
    /// It may go on, and its result may still arrive.
    Unknown,
    /// It goes on, and keeps its thread.
    GoesOn,
    /// The next leader awaits it.
    Moved,
}

/// When and how an item is sent again.
enum NextDelivery {
    Never,
    /// Only if new work has arrived during the delivery, such as an event for a turn.
    ForNewWork,
    AtOnce,
    After(Duration),
    /// After a pause, which doubles once all workers have had the item.
    ToEachWorker,
    /// After a pause that doubles each time.
    WithBackoff,
    /// At once, to another worker if possible, and with a longer lease.
    WithMoreTime,
    /// At once, unless the item may have crashed its worker ([`super::suspects`]).
    UnlessSuspect,
}

impl Cause {
    /// The item cannot be sent now, and nobody knows for how long.
    pub(crate) const DEFERRED: Cause = Cause::Postponed(FIRST_PAUSE);

    fn consequences(self) -> (RunState, NextDelivery) {
        match self {
            Cause::Done => (RunState::Over, NextDelivery::ForNewWork),
            Cause::Resend => (RunState::Over, NextDelivery::AtOnce),
            Cause::Postponed(time) => (RunState::Over, NextDelivery::After(time)),
            Cause::Abandoned => (RunState::Over, NextDelivery::ToEachWorker),
            Cause::Failed => (RunState::Over, NextDelivery::WithBackoff),
            Cause::Unanswered => (RunState::Unknown, NextDelivery::WithMoreTime),
            Cause::WorkerLost => (RunState::Unknown, NextDelivery::UnlessSuspect),
            Cause::ResultLost => (RunState::Unknown, NextDelivery::AtOnce),
            Cause::TimedOut => (RunState::GoesOn, NextDelivery::Never),
            Cause::GivenUp => (RunState::Unknown, NextDelivery::Never),
            Cause::Withdrawn => (RunState::Over, NextDelivery::Never),
            Cause::Moved => (RunState::Moved, NextDelivery::Never),
        }
    }

    fn of_expiry(lease: &Lease) -> Cause {
        match (lease.result, lease.worker_state) {
            (ResultState::Unknown { .. }, _) => Cause::ResultLost,
            (_, WorkerState::Running | WorkerState::Stopping { .. }) => Cause::Unanswered,
            (_, WorkerState::Lost { .. } | WorkerState::Reserved) => Cause::WorkerLost,
        }
    }
}

impl HubQueue {
    /// Ends the lease `id` of an item. Does nothing if the item has another lease or none.
    pub(crate) fn end_delivery(&mut self, key: &WorkKey, id: LeaseId, cause: Cause) {
        let Some(mut lease) = self.leases.remove(key, id) else { return };
        let (run_state, next_delivery) = cause.consequences();
        self.release_resources(key, &mut lease, run_state);
        if cause == Cause::Done {
            self.record_run_time(key, &lease);
            if lease.delivery.is_some() {
                self.streams.record_result(lease.stream, key.kind(), &lease.item.ready_key);
            }
        }
        if run_state == RunState::Unknown {
            self.expect_late_result(&mut lease);
        }
        if lease.afterwards != Afterwards::Obsolete {
            self.queue_again(key, *lease, next_delivery);
        }
    }

    /// Like [`HubQueue::end_delivery`], but does nothing while a worker's result for this lease is being committed.
    pub(crate) fn end_unclaimed_delivery(&mut self, key: &WorkKey, id: LeaseId, cause: Cause) {
        if self.leases.find(key, id).is_some_and(|lease| !lease.is_committing()) {
            self.end_delivery(key, id, cause);
        }
    }

    /// Ends the deliveries whose deadlines have passed, and returns their items.
    pub(super) fn expire_leases(&mut self) -> Vec<WorkKey> {
        let now = self.now.uptime;
        let mut expired = Vec::new();
        // This visits all leases, and most calls come from the end of a pause.
        if self.leases.next_deadline(&self.rules).is_some_and(|it| it <= now) {
            self.streams.update_starts(&mut self.leases);
        }
        while let Some((key, lease)) = self.leases.next_expired(&self.rules, now) {
            let cause = Cause::of_expiry(lease);
            if cause == Cause::Unanswered {
                let allowed = self.rules.allowed_time(key.kind(), lease.item.name());
                self.streams.record_no_answer(lease, allowed, now);
            }
            if self.streams.may_be_unread(lease.stream) {
                // Otherwise the stream would get the next item before it ends.
                self.streams.revoke_credit(lease.stream, key.kind(), 0, 1);
                self.events.push(Event::UnreadStream(lease.stream));
            }
            let id = lease.id;
            self.end_delivery(&key, id, cause);
            expired.push(key);
        }
        expired
    }

    fn release_resources(&mut self, key: &WorkKey, lease: &mut Lease, run_state: RunState) {
        self.parts.remove(key);
        self.streams.end_repetition(lease);
        // A worker must not get a further item while this run still takes one of its places.
        let now = self.now.uptime;
        match (run_state, self.streams.get(lease.stream)) {
            (RunState::GoesOn, Some(stream)) if stream.worker.habits.enforces_capacity => {
                self.streams.retain_credit(lease.stream, key, now + TIMED_OUT_RUN);
            }
            (RunState::Moved, Some(_)) if lease.is_exported() => {
                self.streams.retain_credit(lease.stream, key, now + HANDOVER_TIME);
            }
            _ => self.streams.release(lease.stream, key),
        }
        if lease.has_permit {
            self.events.push(Event::PermitEnded(key.clone(), run_state));
        }
        if run_state == RunState::Unknown {
            self.events.extend(lease.span.take().map(Event::ExpiredSpan));
        }
    }

    fn record_run_time(&mut self, key: &WorkKey, lease: &Lease) {
        let ResultState::Committing { is_failure } = lease.result else { return };
        if key.kind() == WorkKind::Turn || lease.delivery.is_none() {
            return;
        }
        let time = self.now.uptime.since(lease.sent());
        // At this speed, a full batch would end in time.
        let quick = self.rules.times.entity / BATCH_OPERATIONS as u32;
        if key.kind() == WorkKind::Entity && time < quick {
            self.single_operations.count_quick_batch(key.instance());
        }
        // An early failure says nothing about the time of a whole run.
        if !is_failure {
            self.rules.run_times.record(key.kind(), lease.item.name(), time, self.now.wall);
        }
    }

    fn expect_late_result(&self, lease: &mut Lease) {
        // A result without a token does not show which copy of a turn it answers. So all copies must be equal (R3.44).
        if self.rules.token_use == TokenUse::Missing
            && let Some(LeasedWork::Turn(turn)) = lease.work()
        {
            lease.item.earlier_mut().turn = Some(turn.clone());
        }
        let earlier = lease.item.earlier_mut();
        earlier.expired_lease = Some(lease.id);
        earlier.is_excused = false;
    }

    fn queue_again(&mut self, key: &WorkKey, mut lease: Lease, next: NextDelivery) {
        match next {
            NextDelivery::Never => return,
            NextDelivery::ForNewWork if lease.afterwards != Afterwards::NewWork => return,
            // With its old age, the new work would overtake items that have waited longer.
            NextDelivery::ForNewWork => lease.item.reset(self.waiting.new_age(self.now.wall)),
            NextDelivery::AtOnce => {}
            NextDelivery::After(time) => {
                // The worker of a session may lose its credit during the pause.
                lease.item.earlier_mut().has_asked_for_credit = false;
                lease.item.pause(self.now.uptime + time, ALL_STREAMS);
            }
            NextDelivery::ToEachWorker => {
                if key.kind() == WorkKind::Activity {
                    self.count_return(&mut lease);
                }
                let had_all_workers = self.streams.mark_tried(key.kind(), &mut lease);
                self.pause_returned_item(&mut lease, had_all_workers);
            }
            NextDelivery::WithBackoff => {
                self.streams.mark_tried(key.kind(), &mut lease);
                self.pause_returned_item(&mut lease, true);
            }
            NextDelivery::WithMoreTime => self.prepare_copy(key.kind(), &mut lease),
            NextDelivery::UnlessSuspect => {
                if let Some(exit) = &lease.exit {
                    let age = self.waiting.new_age(self.now.wall);
                    self.suspects.record_loss(key, &mut lease.item, exit, age, self.now.uptime);
                }
                // A batch of one operation shows which operation crashes the worker.
                if key.kind() == WorkKind::Entity && lease.item.is_suspect() {
                    self.single_operations.begin(key.instance(), BATCH_OPERATIONS);
                }
            }
        }
        self.waiting.insert(key.clone(), lease.item);
    }

    fn pause_returned_item(&self, lease: &mut Lease, doubles_next_pause: bool) {
        let earlier = lease.item.earlier_mut();
        let pause = doubled(FIRST_PAUSE, earlier.pause_doublings).min(LONGEST_PAUSE);
        if doubles_next_pause {
            earlier.pause_doublings = earlier.pause_doublings.saturating_add(1);
        }
        earlier.abandoned = earlier.abandoned.saturating_add(1);
        earlier.expired_lease = None;
        // A worker that connects later may run another version of the code. So the pause does not apply to it.
        lease.item.pause(self.now.uptime + pause, self.streams.newest());
    }

    fn prepare_copy(&self, kind: WorkKind, lease: &mut Lease) {
        let had_all_workers = self.streams.mark_tried(kind, lease);
        let sent = lease.sent();
        let earlier = lease.item.earlier_mut();
        // Turns are quick. So their worker is more likely at fault, until all workers have been too slow.
        if had_all_workers || kind != WorkKind::Turn {
            earlier.lease_doublings = earlier.lease_doublings.saturating_add(1);
        }
        if kind == WorkKind::Activity {
            earlier.last_copy_sent = sent;
            earlier.copies.push(lease.stream);
            earlier.copies.retain(|id| self.streams.get(*id).is_some());
            earlier.copies.sort_unstable();
        }
    }
}
