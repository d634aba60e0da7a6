//! Finds the item that crashes its worker, such as a PDF that needs too much memory.
//!
//! All items of a lost worker come back together, so they would be lost together again and again.
//!
//! 1. An item that was lost repeatedly, soon after its start, is a *suspect*.
//! 2. A suspect is sent only in a [*trial*](Trial). A worker usually has one trial at a time, beside its other work.
//! 3. A suspect that is lost in the only trial of its worker is a *culprit*. It waits with growing pauses.
//!
//! A bad deploy makes culprits of healthy items. So the culprits take turns, and one that passes ends the pauses of the others.

use std::collections::BTreeSet;
use std::time::Duration;

use durahub_proto::peer::WorkerExit;

use super::leases::{Lease, Leases};
use super::streams::{StreamTable, Trial};
use super::time::doubled;
use super::waiting::{Age, QueuedItem, WaitingItems};
use super::{StreamId, Uptime, WorkKey};

/// An item that is lost within this time after its start may have crashed its worker.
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

/// Decides which workers may get a waiting item.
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
    /// The longest time from a delivery to its loss. At most [`SOON`].
    pub(super) longest_run: Duration,
    /// Streams with higher ids have opened after the first loss.
    pub(super) newest_stream: StreamId,
    /// How often the item was lost in the only trial of its worker.
    pub(super) failed_trials: u32,
    is_one_of_many: bool,
    /// When the last pause has ended.
    pause_end: Uptime,
}

impl Losses {
    fn longest_pause(self) -> Duration {
        if self.is_one_of_many { LONGEST_PAUSE_OF_MANY } else { LONGEST_PAUSE }
    }

    fn pause(self) -> Duration {
        doubled(FIRST_PAUSE, self.failed_trials.saturating_sub(1)).min(self.longest_pause())
    }
}

/// What the loss of a worker says about one of its items.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Blame {
    /// The item was in the only trial of the worker.
    FailedTrial,
    /// The item had just begun, and the worker had no other.
    OnlyItem,
    /// The item may be the cause, but so may another one.
    OneOfSeveral,
    /// The item had run for a while, and another one was on trial.
    OtherSuspect,
    /// The item had run for a while, and nothing points to any item.
    Unexplained,
}

/// The situation of a lease when its worker ended the stream. It counts only if no result follows.
pub(crate) struct Exit {
    stream: StreamId,
    newest_stream: StreamId,
    /// The time since the delivery.
    age: Duration,
    blame: Blame,
}

impl Exit {
    /// The stream of the lease must still be open.
    pub(super) fn new(lease: &Lease, exit: WorkerExit, streams: &StreamTable, now: Uptime) -> Exit {
        let worker = streams.worker(lease.stream);
        let has_just_begun = worker.is_some_and(|it| now < it.latest_start(&lease.run) + SOON);
        let own_items = streams.get(lease.stream).map_or(0, |it| it.load());
        let has_other_items = own_items > 1 || exit.has_several_senders;
        // `exit.trials` counts the trials of all leaders, including that of this item.
        let blame = match (lease.trial, exit.trials) {
            (Trial::Running { .. }, 0 | 1) => Blame::FailedTrial,
            (Trial::Running { .. }, _) => Blame::OneOfSeveral,
            (Trial::None, 1..) if has_just_begun => Blame::OneOfSeveral,
            (_, 1..) => Blame::OtherSuspect,
            (_, 0) if !has_just_begun => Blame::Unexplained,
            (_, 0) if has_other_items => Blame::OneOfSeveral,
            (_, 0) => Blame::OnlyItem,
        };
        Exit {
            stream: lease.stream,
            newest_stream: streams.newest(),
            age: now.since(lease.sent()),
            blame,
        }
    }
}

/// The suspects of a task hub.
#[derive(Default)]
pub(super) struct Suspects {
    /// May contain items that are no suspects any more.
    keys: BTreeSet<WorkKey>,
    /// When the pause of the next culprit has begun.
    pause_start: Uptime,
    /// A culprit with this many failed trials has passed one.
    passed_culprit: Option<u32>,
}

impl Suspects {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &WorkKey> {
        self.keys.iter()
    }

    /// Records that an item was lost with its worker. A culprit gets the age `newest`, so that the culprits take turns.
    pub(super) fn record_loss(
        &mut self,
        key: &WorkKey,
        item: &mut QueuedItem,
        exit: &Exit,
        newest: Age,
        now: Uptime,
    ) {
        let earlier = item.earlier_mut();
        earlier.is_excused = matches!(exit.blame, Blame::OneOfSeveral | Blame::OtherSuspect);
        let losses = &mut earlier.losses;
        let first_loss =
            Losses { count: 1, newest_stream: exit.newest_stream, ..Losses::default() };
        match exit.blame {
            // The item has outlived its earlier losses, so they do not count against it any more.
            Blame::OtherSuspect | Blame::Unexplained => {
                *losses = first_loss;
                return;
            }
            _ if losses.count == 0 => *losses = first_loss,
            _ => losses.count = losses.count.saturating_add(1),
        }
        losses.longest_run = losses.longest_run.max(exit.age.min(SOON));
        // A rolling update ends no worker that has connected after its first loss.
        if losses.count < SUSPICIOUS_LOSSES && exit.stream <= losses.newest_stream {
            return;
        }
        self.keys.insert(key.clone());
        losses.suspicion = Suspicion::Suspect;
        if exit.blame == Blame::FailedTrial {
            losses.failed_trials = losses.failed_trials.saturating_add(1);
        }
        if losses.failed_trials > 0 {
            losses.suspicion = Suspicion::Paused;
            losses.is_one_of_many = self.keys.len() > FEW_SUSPECTS;
            self.pause_start = now;
            item.age = newest;
        }
    }

    /// Ends the trial of an item that has not crashed its worker. Does nothing if the lease has no trial.
    pub(super) fn pass_trial(&mut self, lease: &mut Lease, streams: &mut StreamTable) {
        let Trial::Running { .. } = lease.trial else { return };
        lease.trial = Trial::Passed;
        streams.count_passed_trial(lease);
        if let failed_trials @ 1.. = lease.item.losses().failed_trials {
            self.passed_culprit = self.passed_culprit.max(Some(failed_trials));
        }
    }

    pub(super) fn forget_cleared(&mut self, waiting: &WaitingItems, leases: &Leases) {
        self.keys.retain(|key| {
            let leased = leases.get(key).map(|lease| &lease.item);
            leased.or_else(|| waiting.get(key)).is_some_and(QueuedItem::is_suspect)
        });
    }

    /// Lets the culprits whose waits are over have a trial. Only one pause runs at a time: the shortest.
    pub(super) fn end_waits(
        &mut self,
        waiting: &mut WaitingItems,
        streams: &StreamTable,
        now: Uptime,
    ) {
        let passed = self.passed_culprit.take();
        let mut paused = Vec::new();
        for key in &self.keys {
            let Some(item) = waiting.get(key) else { continue };
            let losses = item.losses();
            // The culprits take turns, so those of one deploy differ by at most one trial.
            let is_like_passed =
                passed.is_some_and(|it| losses.failed_trials <= it.saturating_add(1));
            match losses.suspicion {
                Suspicion::Paused | Suspicion::Culprit if is_like_passed => {
                    end_wait(waiting, key, Suspicion::Suspect, now);
                }
                // A worker without other lost items may never come.
                Suspicion::Culprit if now >= losses.pause_end + losses.longest_pause() => {
                    end_wait(waiting, key, Suspicion::Suspect, now);
                }
                Suspicion::Paused
                    if streams.all().any(|it| streams.handles(it, key.kind(), &item.ready_key)) =>
                {
                    paused.push((losses.pause(), losses.failed_trials, item.age, key));
                }
                _ => {}
            }
        }
        match paused.into_iter().min() {
            // The pause does not run without a worker. Otherwise a culprit could crash each restarted worker at once.
            None => self.pause_start = now,
            Some((pause, .., key)) if now >= self.pause_start + pause => {
                self.pause_start = now;
                end_wait(waiting, key, Suspicion::Culprit, now);
            }
            Some(_) => {}
        }
    }

    /// The shortest time until a culprit is sent again.
    pub(super) fn remaining_pause(&self, losses: Losses, now: Uptime) -> Duration {
        match losses.suspicion {
            Suspicion::Paused => (self.pause_start + losses.pause()).since(now),
            _ => Duration::ZERO,
        }
    }
}

fn end_wait(waiting: &mut WaitingItems, key: &WorkKey, suspicion: Suspicion, now: Uptime) {
    waiting.change(key, |item| {
        let losses = &mut item.earlier_mut().losses;
        losses.suspicion = suspicion;
        losses.pause_end = now;
    });
}
