//! Cancels orchestrations, and gives the rules for handlers and deadlines to the partitions.

use std::collections::BTreeMap;

use durahub_engine::command::{Cancel, CopyEndRules};
use durahub_engine::read;
use durahub_engine::state::{DEFAULT_GRACE, EndRules};
use durahub_engine::{Command, HubId, InstanceKey, InstanceRecord};
use durahub_proto::ErrorReason;
use durahub_runtime::partition::state_machine::EngineView;
use durahub_runtime::policy::handlers::{self, HANDLERS_MAX};
use futures::future::join_all;
use tonic::Status;

use crate::actions::{Action, CancelOptions};
use crate::model::{HubView, excerpt};
use crate::repairs::step_control::RETRIES_ANYWAY;
use crate::{Api, propose, status};

/// Seven days, in milliseconds.
const GRACE_MAX: u64 = 7 * 86_400_000;
/// In characters. The record of each descendant stores the reason.
const REASON_LENGTH: usize = 1000;

impl Api {
    /// Checks the options of a cancel. Returns its grace in nanoseconds.
    pub(crate) fn check_cancel(
        &self,
        reason: Option<&str>,
        grace_milliseconds: Option<u64>,
    ) -> Result<i64, Status> {
        let length = reason.map_or(0, |it| it.chars().count());
        if length > REASON_LENGTH {
            return Err(Status::invalid_argument(format!(
                "reason: its length is {length} characters, the limit is {REASON_LENGTH}; write a shorter one"
            )));
        }
        if grace_milliseconds.is_some_and(|grace| grace > GRACE_MAX) {
            return Err(Status::invalid_argument("grace: is out of range; use 0 to seven days"));
        }
        Ok(grace_milliseconds.map_or(DEFAULT_GRACE, |it| it as i64 * 1_000_000))
    }

    /// Checks and completes a change of the handlers in the `settings` of a task hub.
    pub(crate) fn check_handlers(
        mut settings: BTreeMap<String, String>,
        changes: &mut BTreeMap<String, String>,
    ) -> Result<(), Status> {
        handlers::update_marks(&settings, changes).map_err(Status::invalid_argument)?;
        settings.extend(changes.clone());
        if settings
            .iter()
            .filter(|(name, value)| handlers::split(name).is_some() && !value.is_empty())
            .count()
            > HANDLERS_MAX
        {
            return Err(ErrorReason::LimitReached.error(format!(
                "a task hub has at most {HANDLERS_MAX} handlers; remove one with the value default, or combine names with *"
            )));
        }
        Ok(())
    }

    /// Returns when all partitions follow the current handlers and deadlines of a task hub.
    pub(crate) async fn copy_end_rules(&self, hub: HubId) -> Result<(), Status> {
        let rules = self.0.metadata.read(|rows| read::end_rules_of(&EngineView(rows), hub)).await;
        let Some(rules) = rules.map_err(status::from_cluster_error)? else { return Ok(()) };
        let command = || Command::CopyEndRules(CopyEndRules { hub, rules: rules.clone() });
        let replies =
            join_all(self.0.partitions.all().iter().map(|it| propose(it, command()))).await;
        replies.into_iter().find_map(Result::err).map_or(Ok(()), |error| {
            Err(ErrorReason::OutcomeUnknown.error(format!(
                "the change is stored, but a partition follows it only when it has a leader again: {}",
                error.message()
            )))
        })
    }
}

impl HubView {
    /// Returns what a user should know before the cancel of an instance.
    pub async fn cancel_warnings(&self, id: &str) -> Result<Vec<String>, Status> {
        let Some(record) = self.api.record(self.id, id).await?.filter(|it| !it.is_terminal())
        else {
            return Ok(Vec::new());
        };
        let has_descendants = self.api.may_have_children(self.id, id).await?;
        Ok(self.warnings_for(&record, has_descendants))
    }

    fn warnings_for(&self, record: &InstanceRecord, has_descendants: bool) -> Vec<String> {
        if record.phase().is_being_undone() {
            return vec![
                "the instance is already being undone, so no further handler starts".to_owned(),
            ];
        }
        if record.is_cancelling() {
            return vec![
                "the instance is already being cancelled, so only a shorter grace counts"
                    .to_owned(),
            ];
        }
        let mut warnings = Vec::from_iter(match record.handler_of() {
            Some(handled) => Some(format!(
                "the instance handles the end of {handled}, and starts no handler itself"
            )),
            None => self.missing_handler(record.name(), has_descendants),
        });
        if let Some(section) = record.steps().critical_section().filter(|it| it.granted) {
            warnings.push(format!(
                "the cancellation releases the locks of {}, so others can see unfinished work before a handler locks them again",
                excerpt(&section.set.join(", "))
            ));
        }
        if let Some(parent) = record.parent_instance() {
            warnings.push(format!(
                "its parent {parent} is not cancelled, and gets a failure that is not retriable; {RETRIES_ANYWAY} still start the \
                 child again if they give it a new id, and then repeat its steps"
            ));
        }
        warnings
    }

    /// Returns a warning if a cancellation of orchestrations with this name starts no handler.
    pub(crate) fn missing_handler(&self, name: &str, may_have_children: bool) -> Option<String> {
        let rules = self.end_rules();
        let others = rules.on_cancel.iter().filter(|(_, it)| *it != EndRules::OFF);
        let others: Vec<_> =
            others.map(|(name, handler)| format!("{handler} for {name}")).collect();
        let result = match may_have_children && !others.is_empty() {
            true => format!(
                "only the handlers of its descendants can undo steps ({})",
                excerpt(&others.join(", "))
            ),
            false => "nothing is undone".to_owned(),
        };
        rules.handler_for(name, true).is_none().then(|| {
            format!(
                "the name {} has no handler for a cancellation, so {result}; `durahub hub rule {}` shows and sets handlers",
                excerpt(name),
                self.name
            )
        })
    }

    /// The rules in this node's copy of the metadata.
    pub(crate) fn end_rules(&self) -> EndRules {
        self.api.end_rules(self.id)
    }
}

impl Api {
    /// Returns warnings about effects that the user may not expect.
    pub(crate) async fn cancel(
        &self,
        hub: &HubView,
        id: &str,
        options: CancelOptions,
    ) -> Result<Vec<String>, Status> {
        let CancelOptions { reason, grace_milliseconds } = options;
        let grace = self.check_cancel(reason.as_deref(), grace_milliseconds)?;
        let warnings = hub.cancel_warnings(id).await?;
        let command = Command::Cancel(Cancel { at: InstanceKey::new(hub.id, id), reason, grace });
        let result = self.change(hub.id, id, command, "instance cancelled").await;
        if let Err(status) = &result
            && ErrorReason::of(status) == ErrorReason::InstanceEnded
            && self.takes_late_stop(hub.id, id, Action::Terminate).await?
        {
            return Err(ErrorReason::InstanceEnded.error(format!(
                "{}, so its handler for a cancellation cannot start; terminate it to keep repairs from continuing it, and \
                 compensate its steps in another way",
                status.message()
            )));
        }
        result.map(|()| warnings)
    }

    /// Whether a failure has stopped an orchestration, and it would now store a cancellation or a termination.
    pub async fn takes_late_stop(
        &self,
        hub: HubId,
        id: &str,
        action: Action,
    ) -> Result<bool, Status> {
        if !matches!(action, Action::Cancel | Action::Terminate) {
            return Ok(false);
        }
        let Some(record) = self.record(hub, id).await? else { return Ok(false) };
        let is_cancel = action == Action::Cancel;
        let is_refused = is_cancel && self.end_rules(hub).needs_handler_after_failure(&record);
        Ok(record.takes_late_stop(is_cancel) && !is_refused)
    }
}
