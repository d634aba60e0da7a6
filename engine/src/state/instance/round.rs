//! A *round* lasts from a start or a continue-as-new to the next continue-as-new. The generations of its repairs belong to it.

use durahub_proto::Text;

use super::InstanceRecord;
use super::life::Standing;
use crate::state::{ActionKey, CancelRequest, InstanceKey};

/// A generation stores reports of its children up to this size in bytes, because some commands read all its children.
const REPORT_BYTES: u64 = 16 << 20;

/// A repair keeps these fields, because it moves the children and the timers to its generation.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Round {
    pub(super) next_number: u64,
    /// Number of the timer that will start the orchestration. Unset after the start.
    pub(super) start_timer: Option<u64>,
    /// The custom status after the first turn, unless this turn sets one (R10.11).
    pub(super) next_custom_status: Option<Text>,
    /// Set if the orchestration has processed a termination that also applies to its children (R2.51).
    pub(super) termination_cascade: Option<TerminationCascade>,
    pub(super) earlier_handlers: Vec<String>,
    /// Size of the reports in the records of the children, in bytes.
    pub(super) report_bytes: u64,
    pub(super) run_since: u64,
    pub(super) status_before_failure: Option<u64>,
}

/// A termination that also applies to the children. They receive it when their parent has ended.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct TerminationCascade {
    /// Output of the terminated orchestrations.
    #[prost(message, optional, tag = "1")]
    pub(crate) output: Option<Text>,
    /// Set if the orchestrations are cancelled instead.
    #[prost(message, optional, tag = "2")]
    pub(crate) cancel: Option<CancelRequest>,
}

impl InstanceRecord {
    /// Number of the next task, timer or child.
    pub fn next_number(&self) -> u64 {
        self.round.next_number
    }

    /// Returns the key of the next task, timer or child.
    pub(crate) fn next_key(&mut self, at: &InstanceKey) -> ActionKey {
        let number = self.round.next_number;
        self.round.next_number += 1;
        ActionKey { at: at.clone(), generation: self.generation(), number }
    }

    /// Whether a timer will start the orchestration.
    pub fn awaits_start_time(&self) -> bool {
        self.round.start_timer.is_some()
    }

    /// The orchestration is pending until its start time. Returns the key for the timer.
    pub(crate) fn await_start_time(&mut self, at: &InstanceKey) -> ActionKey {
        let item = self.next_key(at);
        self.round.start_timer = Some(item.number);
        self.progress.has_run = false;
        if let Some(standing) = self.life.standing_mut() {
            *standing = Standing::Pending;
        }
        item
    }

    /// The start time has come, or the orchestration ends before it.
    pub(crate) fn end_wait_for_start(&mut self) {
        self.round.start_timer = None;
    }

    /// Whether the children get a termination when the orchestration ends.
    pub(crate) fn has_termination_cascade(&self) -> bool {
        self.round.termination_cascade.is_some()
    }

    pub(crate) fn cascade_termination(&mut self, cascade: Option<TerminationCascade>) {
        self.round.termination_cascade = cascade;
    }

    pub(crate) fn take_termination_cascade(&mut self) -> Option<TerminationCascade> {
        self.round.termination_cascade.take()
    }

    /// The first generation of this round since its last reset. To start a child of that or a later generation again is a retry.
    /// 0 until a repair, a rewind or a reset.
    pub(crate) fn run_since(&self) -> u64 {
        self.round.run_since
    }

    /// The value of [`InstanceRecord::run_since`] for a successor that goes on with this run.
    pub(crate) fn first_generation_of_run(&self) -> u64 {
        if self.round.run_since == 0 { self.generation() } else { self.round.run_since }
    }

    pub(crate) fn continue_run_since(&mut self, generation: u64) {
        self.round.run_since = generation;
    }

    /// Hash of the custom status that the last turn has replaced, if this turn has failed the orchestration.
    pub(crate) fn status_before_failure(&self) -> Option<u64> {
        self.round.status_before_failure
    }

    pub(crate) fn note_status_before_failure(&mut self, hash: Option<u64>) {
        self.round.status_before_failure = hash;
    }

    /// Instance ids of the last handlers from before a repair, the newest first.
    pub(crate) fn earlier_handlers(&self) -> &[String] {
        &self.round.earlier_handlers
    }

    /// The bytes that the report of a further child may take. Each report leaves most of the remaining room to later ones.
    pub(crate) fn room_for_report(&self) -> usize {
        (REPORT_BYTES.saturating_sub(self.round.report_bytes) / 16) as usize
    }

    pub(crate) fn count_report(&mut self, bytes: usize) {
        self.round.report_bytes += bytes as u64;
    }
}
