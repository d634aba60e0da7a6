//! What users should know about handlers: which one will start, which ones have run or failed, and which names look wrong.

use std::collections::{BTreeMap, BTreeSet};

use durahub_base::input::choice::most_similar;
use durahub_base::input::words::exactly;
use durahub_engine::state::{EndRules, HandlerRule, Phase, Request};
use durahub_runtime::policy::handlers;
use tonic::Status;

use crate::model::{Action, HubView, InstanceStatus, StepKind, StepState, excerpt};

/// The warning of a repair names the steps of this many handlers.
const READ_HANDLERS: usize = 3;

/// Up to this number of failed and terminated instances, the search for failed handlers reads all of them.
const FAILED_READ_MAX: u64 = 500;

/// Values that sound like `off`.
const LIKE_OFF: [&str; 5] = ["none", "no", "null", "false", "-"];

/// A name counts as misspelt if it differs from a known one in at most this many places, apart from its case.
const TYPOS_MAX: usize = 2;

fn announce(rule: HandlerRule<'_>, subject: &str) -> String {
    let order = match rule.undoes {
        true => {
            "; first the descendants stop and the running steps finish, and the instance ends only after this compensation"
        }
        false => "",
    };
    format!("the handler {} starts for {}{order}", rule.name, excerpt(subject))
}

impl HubView {
    /// Names the handler that a cancel or a termination of an instance starts.
    pub async fn coming_handler(&self, id: &str, action: Action) -> Result<Option<String>, Status> {
        let rules = self.end_rules();
        if rules.handlers().next().is_none() {
            return Ok(None);
        }
        let record = self.details(id).await?.take_record();
        let Some(record) = record.filter(|it| it.accepts(Request::Terminate)) else {
            return Ok(None);
        };
        if action == Action::Terminate
            && record.phase() == Phase::Stopping
            && record.is_being_terminated()
        {
            let text = "the instance is already terminated, and waits for its running steps before its compensation; a cancellation with \
                        --grace 0s ends this wait";
            return Ok(Some(text.to_owned()));
        }
        let rule = match action {
            Action::Cancel => rules.handler_after_cancel(&record),
            _ => rules.handler_at_end(&record),
        };
        Ok(rule.map(|rule| announce(rule, id)))
    }

    /// Like [`HubView::coming_handler`], for all orchestrations with this name. Warns of a cancel without a handler.
    pub(crate) fn coming_handler_of_name(&self, name: &str, action: Action) -> Option<String> {
        match self.end_rules().handler_for(name, action == Action::Cancel) {
            Some(rule) => Some(announce(rule, &format!("each {name}"))),
            None if action == Action::Cancel => self.missing_handler(name, true),
            None => None,
        }
    }

    /// Names the handlers that descendants can start. The rules for the names in `announced` are left out.
    pub fn handlers_of_descendants(&self, announced: &BTreeSet<String>) -> Option<String> {
        let rules = self.end_rules();
        let is_announced = |pattern: &str| announced.iter().any(|it| it.to_lowercase() == pattern);
        let all = rules.on_cancel.iter().chain(&rules.on_failure);
        let others = all.filter(|(pattern, name)| !is_announced(pattern) && *name != EndRules::OFF);
        let texts: BTreeSet<_> =
            others.map(|(pattern, name)| format!("{name} for {pattern}")).collect();
        let list = Vec::from_iter(texts).join(", ");
        (!list.is_empty()).then(|| {
            format!("descendants that end too can start their own handlers: {}", excerpt(&list))
        })
    }

    /// Returns a warning for each handler among these settings whose name is probably wrong.
    pub async fn misspelt_handlers(&self, settings: &BTreeMap<String, String>) -> Vec<String> {
        let counts = self.counts().await.unwrap_or_default().by_name;
        // An instance with a wrong name fails or waits, so only the other statuses prove a name.
        let proofs = [InstanceStatus::Completed, InstanceStatus::Running];
        let known = counts.iter().filter(|(_, it)| proofs.iter().any(|status| it.of(*status) > 0));
        let known: BTreeSet<_> = known.map(|(name, _)| name.as_str()).collect();
        let mut warnings = BTreeSet::new();
        for (setting, name) in settings {
            let Some((_, orchestration)) = handlers::split(setting) else { continue };
            if !handlers::names_handler(name) || known.contains(name.as_str()) {
                continue;
            }
            let lower = name.to_lowercase();
            let is_near = |it: &&str| {
                !it.eq_ignore_ascii_case(orchestration)
                    && strsim::damerau_levenshtein(excerpt(&lower), &it.to_lowercase()) <= TYPOS_MAX
            };
            if LIKE_OFF.contains(&lower.as_str()) {
                warnings.insert(format!(
                    "{name} counts as the name of an orchestration; for no handler, write never in `hub rule`, and off elsewhere"
                ));
            } else if let Some(similar) = most_similar(name, known.iter().copied()).filter(is_near)
            {
                warnings.insert(format!(
                    "no orchestration has run under the name {name}; did you mean {similar}?"
                ));
            }
        }
        Vec::from_iter(warnings)
    }

    /// Returns the filter for the handlers that need a person. `None` if the task hub has never had a rule.
    pub(crate) async fn failed_handlers_filter(&self) -> Option<String> {
        let rules = Some(self.end_rules()).filter(|it| it.revision > 0)?;
        let filter = "due:yes".to_owned();
        if self.recent_count("status:failed,terminated").await.ok()?.count <= FAILED_READ_MAX {
            return Some(filter);
        }
        // With the names, the search uses an index.
        let names: BTreeSet<_> =
            rules.handlers().chain(&rules.former_handlers).map(|it| exactly(it)).collect();
        (!names.is_empty()).then(|| format!("{filter} name:{}", Vec::from_iter(names).join(",")))
    }

    /// Says what the handlers of earlier ends have done, for the preview of a repair.
    pub(crate) async fn handler_warning(&self, handlers: &[String]) -> Option<String> {
        use StepKind::{Activity, Child, EntityCall, EventSent, Signal};
        let first = handlers.first()?;
        let mut names = BTreeSet::new();
        for id in handlers.iter().take(READ_HANDLERS) {
            let run = self.execution(id).await.ok();
            let steps = run.iter().flat_map(|run| run.steps()).filter(|step| {
                step.state != StepState::Failed
                    && matches!(step.kind, Activity | Child | EntityCall | EventSent | Signal)
            });
            names.extend(steps.map(|step| step.name.clone()));
        }
        let names = Vec::from_iter(names).join(", ");
        let names = if names.is_empty() { names } else { format!(" ({})", excerpt(&names)) };
        Some(match handlers.len() {
            1 => format!(
                "the steps of the handler {first}{names} stay in effect; if it has undone a step, reset to the first such step"
            ),
            // These are often the handlers of children, and a reset to a child would repeat its siblings.
            count => format!(
                "the steps of {count} handlers{names} stay in effect; one of them is {first}"
            ),
        })
    }
}
