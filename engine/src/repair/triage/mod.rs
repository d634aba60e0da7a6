//! Chooses the next safe step for a failed orchestration and its descendants.
//!
//! A run has 200 payouts. Twelve have failed before they paid, so they continue. 70 have failed together with their refunds, so their
//! handlers run again. One was terminated, so it stays.
//!
//! - [`diagnosis`] reads one member of the family;
//! - this file collects the members, which can be in different partitions;
//! - [`compensation`] says how far each is undone;
//! - [`walk`] visits them, [`stopped`] has the table for one that has stopped, and [`handlers`] decides about a failed handler;
//! - [`waiting_parents`] keeps a failure from a running parent while the child starts over;
//! - [`outcome`] has the types of the result.

mod compensation;
mod diagnosis;
mod handlers;
mod outcome;
mod stopped;
mod waiting_parents;
mod walk;

pub(crate) use self::diagnosis::{ChildState, DiagnosedChild};
pub use self::diagnosis::{Diagnosis, GetDiagnosis};
pub use self::outcome::{MemberDecision, Problem, Treatment};

use crate::command::{Feature, RepairOptions};
use crate::read::ListFilter;
use crate::repair::{Preview, StepEffect};
use crate::state::message::ParentRef;
use crate::state::{InstanceKey, InstanceRecord, Phase, SkipReason};

/// A plan nests one message for each level, and a decoder refuses more than 100.
const LEVELS_MAX: usize = 40;

/// Maximum number of members that one pass examines.
const MEMBERS_MAX: usize = 100_000;

/// What an operator wants.
#[derive(Clone, Default)]
pub struct FamilyRequest {
    /// Number of the task hub.
    pub hub: u32,
    /// The chosen orchestration comes last, after its ancestors. Its descendants are chosen too.
    pub line: Vec<String>,
    /// The filter of a job, whose matches in the same family are chosen too.
    pub filter: Option<ListFilter>,
    /// Number of this job, or 0.
    pub job: u32,
    /// The options for each orchestration that continues.
    pub options: RepairOptions,
    /// Whether an orchestration that was undone gets a new first turn.
    pub starts_over: bool,
    /// Time at which the repair has begun. It is the same for all its passes, and above 0.
    pub attempt: i64,
    /// The current time, in nanoseconds since the Unix epoch.
    pub now: i64,
    /// Whether the line begins with a handler whose instance may have run again.
    pub is_outdated: bool,
    /// The command set that all nodes know.
    pub command_set: u32,
}

/// Collects the members of a family. The caller passes the answers to [`Family::queries`] to [`Family::add`], in their order,
/// until there are no more queries.
pub struct Family {
    request: FamilyRequest,
    /// The first member is the highest ancestor.
    members: Vec<Member>,
    /// Number of the members that have their diagnosis.
    answered: usize,
    is_truncated: bool,
}

#[derive(Default)]
struct Member {
    id: String,
    parent: Option<ParentRef>,
    level: usize,
    /// Whether the operator has chosen it, or one of its ancestors.
    is_chosen: bool,
    /// Whether the code of its parent gets its failure as soon as its compensation has completed.
    has_waiting_parent: bool,
    found: Diagnosis,
    /// The record of `found`.
    record: Option<InstanceRecord>,
    /// For each of `found.children`, its member. `None` if the child is not examined.
    children: Vec<Option<usize>>,
    /// The member of its handler, if the compensation is due.
    handler: Option<usize>,
}

impl Member {
    fn record(&self) -> Option<&InstanceRecord> {
        self.record.as_ref()
    }

    /// Why it cannot continue, or take failures back.
    fn refusal(&self, with_children: bool) -> Option<SkipReason> {
        let of_children = self.found.refusal_with_children.filter(|_| with_children);
        let reason = self.found.refusal.or(of_children)?;
        Some(SkipReason::try_from(reason).unwrap_or(SkipReason::NeedsPerson))
    }

    /// Whether one of its own steps has one of these effects, if it continues.
    fn has_effect(&self, effects: &[StepEffect]) -> bool {
        self.found.steps.iter().any(|it| effects.contains(&it.effect()))
    }
}

impl Family {
    /// Begins with the first orchestration of the request's line.
    pub fn new(request: FamilyRequest) -> Family {
        let top = request.line.first().map(|id| Member { id: id.clone(), ..Default::default() });
        Family { request, members: Vec::from_iter(top), answered: 0, is_truncated: false }
    }

    /// Returns the queries that have no answer yet.
    pub fn queries(&self) -> Vec<GetDiagnosis> {
        let FamilyRequest { hub, ref options, now, ref filter, command_set, .. } = self.request;
        let query = |member: &Member| GetDiagnosis {
            at: InstanceKey::new(hub, &member.id),
            parent: member.parent.clone(),
            options: options.clone(),
            now,
            filter: filter.clone(),
            command_set,
        };
        self.members[self.answered..].iter().map(query).collect()
    }

    /// Adds the answer to the first open query.
    pub fn add(&mut self, mut found: Diagnosis) {
        let index = self.answered;
        self.answered += 1;
        let member = &self.members[index];
        let (id, level) = (member.id.clone(), member.level + 1);
        // A handler undoes as a whole, whichever of its descendants an operator has named.
        let is_chosen = member.is_chosen
            || found.is_match
            || found.is_compensation_handler
            || self.request.line.last() == Some(&id);
        let record = found.take_record();
        let phase = record.as_ref().map(InstanceRecord::phase);
        let is_running = phase == Some(Phase::Active);
        let stays_untouched = index > 0 && phase == Some(Phase::Completed);
        let mut children = Vec::new();
        for child in &found.children {
            let may_be_chosen = is_chosen
                || self.request.filter.is_some()
                || self.request.line.get(level) == Some(&child.instance);
            let is_wanted =
                may_be_chosen && !stays_untouched && child.state() != ChildState::Refused;
            let fits = level < LEVELS_MAX && self.members.len() < MEMBERS_MAX;
            self.is_truncated |= is_wanted && !fits;
            let parent = Some(ParentRef { instance: id.clone(), link: child.link });
            let (id, has_waiting_parent) =
                (child.instance.clone(), child.has_delayed_failure && is_running);
            let member =
                Member { id, parent, level, is_chosen, has_waiting_parent, ..Default::default() };
            children.push((is_wanted && fits).then(|| self.push(member)));
        }
        let handler = record.as_ref().and_then(InstanceRecord::due_handler).cloned();
        let handler = handler.map(|id| self.push(Member { id, level, ..Default::default() }));
        let member = &mut self.members[index];
        (member.is_chosen, member.children, member.handler) = (is_chosen, children, handler);
        (member.found, member.record) = (found, record);
    }

    fn push(&mut self, member: Member) -> usize {
        self.members.push(member);
        self.members.len() - 1
    }

    /// Whether the chosen orchestration is a member. Its parent may have forgotten it, or an ancestor may have completed.
    pub fn has_chosen(&self) -> bool {
        let chosen = self.request.line.last();
        self.members.iter().any(|it| Some(&it.id) == chosen && it.record().is_some())
    }

    fn has(&self, feature: Feature) -> bool {
        self.request.command_set >= feature.command_set()
    }

    /// Decides about all members.
    pub fn plan(&self) -> Preview {
        Preview { is_truncated: self.is_truncated, ..walk::decide(self) }
    }
}
