//! Finds the item that ends its worker, for example because it needs too much memory.
//!
//! All items of a lost worker come back together, so they would be lost together again and again.
//!
//! 1. An item that was lost repeatedly, soon after its delivery, is a *suspect*.
//! 2. A suspect is sent only in a [*trial*](super::trials). A worker usually has one trial at a time, beside its other work.
//! 3. A suspect that is lost in the only trial of its worker is a *culprit*. It waits with growing pauses.
//!
//! A bad deploy makes culprits of healthy items. So the culprits take turns, and one that passes ends the pauses of the others.

use std::collections::BTreeSet;
use std::time::Duration;

use durahub_proto::peer::WorkerExit;

use super::item::{ItemState, QueuedItem};
use super::lease_rules::doubled;
use super::trials::Trial;
use super::{BATCH_OPERATIONS, HubQueue, StreamId, WorkKey, WorkKind, nanos};

/// An item that is lost within this time may have ended its worker.
pub(crate) const SOON: Duration = Duration::from_secs(15);
/// An item is a suspect after this many losses. A rolling update loses an item less often.
pub(super) const SUSPICIOUS_LOSSES: u32 = 3;
/// More suspects than this suggest that most of them are healthy, and must not wait long.
pub(crate) const FEW_SUSPECTS: usize = 16;

const FIRST_PAUSE: Duration = Duration::from_secs(10);
/// The longest pause of a culprit. Kubernetes delays the restart of a container that has run for less than ten minutes.
const LONGEST_PAUSE: Duration = Duration::from_secs(15 * 60);
/// The longest pause of one of many.
const LONGEST_PAUSE_OF_MANY: Duration = Duration::from_secs(60);

/// Decides which workers may get a ready item.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Suspicion {
    #[default]
    None,
    /// The item waits for any trial.
    Suspect,
    /// A culprit waits for the end of its pause.
    Paused,
    /// A culprit waits for a trial on a worker without other lost items, for at most its longest pause.
    Culprit,
}

/// A series of losses of one item.
#[derive(Clone, Copy, Default)]
pub(crate) struct Losses {
    pub(super) count: u32,
    pub(super) suspicion: Suspicion,
    /// The longest time from a delivery to its loss, in nanoseconds. At most [`SOON`].
    pub(super) longest_run: i64,
    /// Streams with higher ids have opened after the first loss.
    pub(super) newest_stream: StreamId,
    /// How often the item was lost in the only trial of its worker.
    pub(super) failed_trials: u32,
    is_one_of_many: bool,
    /// When the last pause has ended, in nanoseconds since the start of the node.
    pause_end: i64,
}

impl Losses {
    fn longest_pause(self) -> Duration {
        if self.is_one_of_many { LONGEST_PAUSE_OF_MANY } else { LONGEST_PAUSE }
    }

    fn pause(self) -> i64 {
        nanos(doubled(FIRST_PAUSE, self.failed_trials.saturating_sub(1)).min(self.longest_pause()))
    }
}

/// The situation of a lease when its worker ended the stream. It counts only if no result follows.
#[derive(Clone, Copy)]
pub(crate) struct Exit {
    stream: StreamId,
    newest_stream: StreamId,
    /// Nanoseconds since the delivery.
    age: i64,
    is_soon: bool,
    is_only_item: bool,
    trial: Trial,
    trials_of_worker: u32,
}

/// The suspects of a task hub.
#[derive(Default)]
pub(super) struct Suspects {
    /// May contain items that are no suspects any more.
    pub(super) keys: BTreeSet<WorkKey>,
    /// The pause of the next culprit has begun at this time, in nanoseconds since the start of the node.
    pause_start: i64,
    /// A culprit with this many failed trials has passed one.
    pub(super) passed_culprit: Option<u32>,
}

impl HubQueue {
    /// Notes in the leases of an open stream that its worker has ended it.
    pub(super) fn record_exit(&mut self, id: StreamId, exit: WorkerExit, now: i64) {
        self.apply_progress();
        let Some(stream) = self.streams.get(id) else { return };
        let is_only_item = stream.leases().count() == 1 && !exit.has_several_senders;
        for key in stream.leases() {
            let Some(ItemState::Leased(lease)) = self.items.get_mut(key) else { continue };
            // The last answer, to any node, may have freed the thread that this item has waited for.
            let may_have_just_begun = stream.habits.has_few_threads
                && stream.answers.newest_sent <= Some(lease.sent)
                && self.uptime - stream.answers.last < nanos(SOON);
            lease.exit = (lease.stream == id && lease.work.is_some()).then(|| {
                Box::new(Exit {
                    stream: id,
                    newest_stream: self.streams.newest(),
                    age: self.uptime - lease.sent,
                    is_soon: may_have_just_begun
                        || now.saturating_sub(lease.queued_until) < nanos(SOON),
                    is_only_item,
                    trial: lease.trial,
                    trials_of_worker: exit.trials,
                })
            });
        }
    }

    /// Records that an item was lost with its worker.
    pub(super) fn record_loss(
        &mut self,
        key: &WorkKey,
        item: &mut QueuedItem,
        exit: Exit,
        now: i64,
    ) {
        let is_on_trial = matches!(exit.trial, Trial::Running { .. });
        let has_other_trials = exit.trials_of_worker > u32::from(is_on_trial);
        let has_failed_trial = is_on_trial && !has_other_trials;
        let is_cleared = exit.trial == Trial::Passed && has_other_trials;
        let may_be_cause = is_on_trial || exit.is_soon && !is_cleared;

        let past = item.retry_history_mut();
        past.is_excused =
            !has_failed_trial && (has_other_trials || exit.is_soon && !exit.is_only_item);
        let losses = &mut past.losses;
        if losses.count == 0 || !may_be_cause {
            *losses = Losses { newest_stream: exit.newest_stream, ..Losses::default() };
        }
        losses.count = losses.count.saturating_add(1);
        if may_be_cause {
            losses.longest_run = losses.longest_run.max(exit.age.min(nanos(SOON)));
        }
        // A rolling update ends no worker that has connected after its first loss.
        if losses.count < SUSPICIOUS_LOSSES && exit.stream <= losses.newest_stream {
            return;
        }
        self.suspects.keys.insert(key.clone());
        if key.kind() == WorkKind::Entity {
            self.single_operations.begin(key.instance(), BATCH_OPERATIONS);
        }
        losses.suspicion = Suspicion::Suspect;
        losses.failed_trials = losses.failed_trials.saturating_add(has_failed_trial.into());
        if losses.failed_trials > 0 {
            losses.suspicion = Suspicion::Paused;
            losses.is_one_of_many = self.suspects.keys.len() > FEW_SUSPECTS;
            self.suspects.pause_start = self.uptime;
            item.age = self.new_age(now);
        }
    }

    /// Ends the waits of culprits that are over.
    pub(super) fn release_culprits(&mut self) {
        let (passed, mut released, mut next) =
            (self.suspects.passed_culprit.take(), Vec::new(), None);
        let mut keys = std::mem::take(&mut self.suspects.keys);
        keys.retain(|key| {
            self.item(key).is_some_and(|it| it.losses().suspicion != Suspicion::None)
        });
        for key in &keys {
            let Some(ItemState::Ready(item)) = self.items.get(key) else { continue };
            let losses = item.losses();
            // The culprits take turns, so those of one deploy differ by at most one trial.
            let is_like_passed =
                passed.is_some_and(|it| losses.failed_trials <= it.saturating_add(1));
            let has_waited = self.uptime - losses.pause_end >= nanos(losses.longest_pause());
            match losses.suspicion {
                Suspicion::Paused | Suspicion::Culprit if is_like_passed => released.push(key),
                Suspicion::Culprit if has_waited => released.push(key),
                Suspicion::Paused
                    if self.streams.all().any(|it| it.handles(key.kind(), &item.ready_key)) =>
                {
                    let place = (losses.pause(), losses.failed_trials, item.age, key);
                    next = next.into_iter().chain([place]).min();
                }
                _ => {}
            }
        }
        released.into_iter().for_each(|key| self.end_wait(key, Suspicion::Suspect));
        match next {
            Some((pause, ..)) if self.uptime - self.suspects.pause_start < pause => {}
            // The pause does not run without a worker. Otherwise a culprit could end each restarted worker at once.
            _ => {
                self.suspects.pause_start = self.uptime;
                next.into_iter().for_each(|(.., key)| self.end_wait(key, Suspicion::Culprit));
            }
        }
        self.suspects.keys = keys;
    }

    fn end_wait(&mut self, key: &WorkKey, suspicion: Suspicion) {
        if let Some(mut item) = self.take_ready(key) {
            let losses = &mut item.retry_history_mut().losses;
            (losses.suspicion, losses.pause_end) = (suspicion, self.uptime);
            self.enqueue(key.clone(), item);
        }
    }

    /// The shortest time until a culprit is sent again, in nanoseconds.
    pub(super) fn remaining_pause(&self, losses: Losses) -> i64 {
        let remaining = self.suspects.pause_start + losses.pause() - self.uptime;
        if losses.suspicion == Suspicion::Paused { remaining.max(0) } else { 0 }
    }

    /// Whether another item may have caused the last loss of an item.
    pub(crate) fn is_excused(&self, key: &WorkKey) -> bool {
        self.item(key).and_then(|it| it.retry_history.as_ref()).is_some_and(|it| it.is_excused)
    }
}
