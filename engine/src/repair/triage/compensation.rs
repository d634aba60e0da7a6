//! Says how far the members of a family are undone, and whether one of them could start over.

use self::CompensationState::{Complete, Due, Running, Unclear, Untouched};
use super::{ChildState, Family, FamilyRequest, Member, Problem};
use crate::state::{InstanceRecord, Phase, SkipReason};

/// The clocks of two nodes may differ by this time, in nanoseconds.
const CLOCK_DIFFERENCE: i64 = 60_000_000_000;

/// How far the handler of a member has come.
#[derive(Clone, Copy)]
pub(super) enum CompensationState<'a> {
    /// No handler has begun a step.
    Untouched,
    Running,
    /// This handler has failed.
    Due(&'a Member),
    Complete,
    Unclear(Problem),
}

/// When an orchestration can start over.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Readiness {
    Now,
    AfterHandlers,
}

impl Family {
    pub(super) fn compensation_of(
        &self,
        member: &Member,
        record: &InstanceRecord,
    ) -> CompensationState<'_> {
        let Some(handler) = record.handler() else { return Untouched };
        let is_complete = record.has_completed_compensation();
        let due = member.handler.map(|it| &self.members[it]);
        let has_begun_step = handler.has_begun_step
            || due.and_then(Member::record).is_some_and(|it| it.has_begun_step());
        // A rewind could continue it.
        let is_untouched =
            !has_begun_step && record.phase() == Phase::Failed && !record.is_stopped_on_purpose();
        match due {
            _ if handler.is_running() => Running,
            _ if handler.is_waived && is_untouched => Unclear(Problem::WaivedBeforeStep),
            _ if handler.is_waived => Unclear(Problem::Waived),
            Some(due) => match self.state_of_handler(due) {
                Unclear(Problem::HandlerFailedAgain) if is_untouched => {
                    Unclear(Problem::HandlerFailedBeforeStep)
                }
                state => state,
            },
            // A cancelled orchestration cannot continue, so it counts as undone even if there was nothing to undo.
            None if is_complete && (handler.has_begun_step || record.phase() != Phase::Failed) => {
                Complete
            }
            None if handler.has_begun_step => Unclear(Problem::OtherHandler),
            None => Untouched,
        }
    }

    pub(super) fn state_of_handler<'a>(&self, handler: &'a Member) -> CompensationState<'a> {
        // A client can have started another orchestration with its id.
        let Some(record) = handler.record().filter(|it| it.is_handler()) else {
            return Unclear(Problem::HandlerLost);
        };
        match record.phase() {
            // Its instance has yet to hear of the waiver.
            _ if record.is_waived() => Running,
            Phase::Failed if record.late_stop().is_some() => Unclear(Problem::HandlerTerminated),
            Phase::Failed if self.is_repaired(record) => Unclear(Problem::HandlerFailedAgain),
            Phase::Failed => Due(handler),
            Phase::Terminated | Phase::Cancelled => Unclear(Problem::HandlerTerminated),
            _ => Running,
        }
    }

    /// Returns the examined descendants of a member.
    pub(super) fn descendants(&self, member: &Member) -> Vec<&Member> {
        let children = member.children.iter().flatten().map(|it| &self.members[*it]);
        children.flat_map(|child| [child].into_iter().chain(self.descendants(child))).collect()
    }

    /// A new first turn starts all children anew, and so replaces them.
    pub(super) fn check_descendants(&self, member: &Member) -> Result<Readiness, Problem> {
        if member.found.has_completed_child {
            return Err(Problem::CompletedChild);
        }
        if member.found.runs_once {
            return Err(Problem::Refused(SkipReason::RunsOnce));
        }
        let mut readiness = Readiness::Now;
        for (known, child) in member.found.children.iter().zip(&member.children) {
            let child = &self.members[child.ok_or(Problem::UnsafeChild)?];
            let record = match child.record() {
                Some(record) => record,
                None if known.state() == ChildState::Retried => continue,
                None => return Err(Problem::UnsafeChild),
            };
            match (record.phase(), self.compensation_of(child, record)) {
                (Phase::Completed, _) => return Err(Problem::CompletedChild),
                _ if record.is_stopped_on_purpose() => return Err(Problem::UnsafeChild),
                (Phase::Active, _) => return Err(Problem::Refused(SkipReason::RunningChild)),
                (_, Unclear(problem)) if problem != Problem::OtherHandler => {
                    return Err(Problem::UnsafeChild);
                }
                (_, Due(_)) if self.is_repaired(record) => {
                    return Err(Problem::UnsafeChild);
                }
                (Phase::Cancelling, _) => return Err(Problem::Refused(SkipReason::RunningChild)),
                (Phase::Stopping, _) | (_, Running | Due(_)) => {
                    readiness = Readiness::AfterHandlers
                }
                _ => {}
            }
            readiness = readiness.max(self.check_descendants(child)?);
        }
        Ok(readiness)
    }

    /// Whether an earlier pass of this attempt has let an orchestration go on, or another operator has done so meanwhile.
    pub(super) fn is_repaired(&self, record: &InstanceRecord) -> bool {
        let FamilyRequest { attempt, now, .. } = self.request;
        // A clock that was far ahead must not block all later repairs.
        let latest = attempt.max(now.saturating_add(CLOCK_DIFFERENCE));
        (attempt..=latest).contains(&record.last_repair())
    }
}
