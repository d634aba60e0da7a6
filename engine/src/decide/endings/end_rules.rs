//! Derives the [`EndRules`] of a task hub in the metadata group. `CopyEndRules` stores them in a partition.

use std::collections::BTreeMap;

use crate::command::{CopyEndRules, Feature};
use crate::decide::Plan;
use crate::read;
use crate::reply::{CommandResult, Reply};
use crate::state::tables::END_RULES;
use crate::state::{EndRules, HubId, HubRecord, WorkLimits};

/// Maximum length of [`EndRules::former_handlers`].
const FORMER_HANDLERS: usize = 32;

pub(crate) fn copy_end_rules(plan: &mut Plan<'_>, command: CopyEndRules) -> CommandResult {
    let CopyEndRules { hub, rules } = command;
    if read::lacks_end_rules(plan.view, hub, &rules) {
        plan.put(&END_RULES, hub, &rules);
    }
    Ok(Reply::Done)
}

impl Plan<'_> {
    pub(crate) fn derive_handlers(&mut self, hub: &HubRecord) {
        let with_prefix = |prefix: &str| -> BTreeMap<_, _> {
            let settings = hub.settings.iter();
            settings
                .filter_map(|(name, value)| {
                    Some((name.strip_prefix(prefix)?.to_owned(), value.clone()))
                })
                .collect()
        };
        let (on_cancel, on_failure) =
            (with_prefix(EndRules::ON_CANCEL), with_prefix(EndRules::ON_FAILURE));
        let compensation = with_prefix(EndRules::UNDOES).into_keys().collect();
        let remembers = self.has(Feature::Compensations);
        self.change_end_rules(hub.id, |old| {
            let mut rules = EndRules { on_cancel, on_failure, compensation, ..old.clone() };
            for name in old.handlers() {
                let is_known = rules.handlers().chain(&rules.former_handlers).any(|it| it == name);
                if remembers && !is_known {
                    rules.former_handlers.insert(0, name.clone());
                }
            }
            rules.former_handlers.truncate(FORMER_HANDLERS);
            rules
        });
    }

    pub(crate) fn derive_from_limits(&mut self, hub: HubId, limits: &WorkLimits) {
        let settings = || limits.limits.iter().map(|it| &it.settings);
        let deadlines = settings()
            .filter_map(|it| Some((it.name.clone(), it.deadline_milliseconds?)))
            .collect();
        let once = settings().filter_map(|it| Some((it.name.clone(), it.once?))).collect();
        self.change_end_rules(hub, |old| EndRules { deadlines, once, ..old });
    }

    /// A task hub that has never had a rule gets no row, as in older versions.
    fn change_end_rules(&mut self, hub: HubId, change: impl FnOnce(EndRules) -> EndRules) {
        let old = END_RULES.get(self.view, hub).unwrap_or_default();
        let rules = change(old.clone());
        if rules != old {
            self.put(&END_RULES, hub, &EndRules { revision: old.revision + 1, ..rules });
        }
    }
}
