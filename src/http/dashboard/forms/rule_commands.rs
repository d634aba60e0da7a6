//! Turns the forms for limits and handlers into commands. `hub rule` has its own words: `default` removes, and `never` exempts.

use durahub_api::changes::ChangeLimit;
use durahub_api::handlers::{HandlerChange, Handlers, names_handler};
use durahub_api::hub_settings::DEFAULT;
use durahub_api::limit_options::{LIMIT_OPTIONS, LimitOption, NEVER};
use durahub_api::model::{HubView, LimitChange, LimitTarget};
use durahub_base::input::choice;

use super::change::Change;
use super::commands::CommandLine;

/// Returns the commands for a change of a rule. `None` if it has none.
pub(super) async fn of(hub: &HubView, change: &Change) -> Option<Vec<CommandLine>> {
    match change {
        Change::Limit(ChangeLimit { target, change }) => {
            let stored = hub.limit(target).await.ok()?;
            let runs_once = stored.is_some_and(|it| it.settings.once == Some(true));
            Some(of_limit(&hub.name, target, change, runs_once))
        }
        Change::Handlers(it) => Some(vec![of_handlers(&hub.name, it, &hub.handlers().ok()?)?]),
        _ => None,
    }
}

/// A pause is no rule, so a form that sets numbers and pauses needs two commands.
fn of_limit(
    hub: &str,
    target: &LimitTarget,
    change: &LimitChange,
    runs_once: bool,
) -> Vec<CommandLine> {
    let command = |name| {
        let line = CommandLine::new(name, &[hub]).option(target.kind(), [target.name()]);
        line.option("per-tag", target.per_tag())
    };
    let pause = command("hub limit").flag("pause", true);
    let settings = match change {
        LimitChange::Pause => return vec![pause],
        LimitChange::Resume => return vec![command("hub limit").flag("resume", true)],
        // The form refuses this, but the command would remove the limit.
        LimitChange::Set(it) if !it.is_set() => return Vec::new(),
        LimitChange::Set(it) | LimitChange::SetPaused(it) => it.clone(),
        LimitChange::Lift => Default::default(),
    };
    let limit = settings.of(Default::default());
    let value = |option: &LimitOption| match option.name {
        // The number for the resume stays, and a lifted limit keeps the rule `once`.
        "concurrent" if limit.is_paused() => None,
        "once" if runs_once && matches!(change, LimitChange::Lift) => None,
        _ => (option.get)(&limit).or_else(|| target.has(option).then(|| DEFAULT.to_owned())),
    };
    let rule =
        LIMIT_OPTIONS.iter().fold(command("hub rule"), |line, it| line.option(it.name, value(it)));
    match limit.is_paused() || matches!(change, LimitChange::SetPaused(_)) {
        true => vec![rule, pause],
        false => vec![rule],
    }
}

/// The answer of the form concerns the edited handlers, but `--undoes` concerns both. So this needs the `stored` handlers.
fn of_handlers(hub: &str, change: &HandlerChange, stored: &[Handlers]) -> Option<CommandLine> {
    let edited = || change.on_cancel.iter().chain(&change.on_failure);
    // The command cannot name a handler with its own word.
    if edited().any(|it| choice::is(it, NEVER)) {
        return None;
    }
    let name = change.orchestration.to_lowercase();
    let stored = stored.iter().find(|it| it.orchestration == name).cloned().unwrap_or_default();
    let undoes = change.undoes.filter(|_| edited().any(|it| names_handler(it))).map(|answer| {
        let is_marked = |edited: &Option<String>, was_marked| {
            edited.as_deref().map_or(was_marked, |it| answer && names_handler(it))
        };
        let on_cancel = is_marked(&change.on_cancel, stored.on_cancel_undoes);
        match (on_cancel, is_marked(&change.on_failure, stored.on_failure_undoes)) {
            (true, true) => "yes",
            (true, false) => "on_cancel",
            (false, true) => "on_failure",
            (false, false) => "no",
        }
    });
    let word = |handler: &String| match names_handler(handler) || choice::is(handler, DEFAULT) {
        true => handler.clone(),
        false => NEVER.to_owned(),
    };
    let line = CommandLine::new("hub rule", &[hub])
        .option("orchestration", [&change.orchestration])
        .option("on-cancel", change.on_cancel.as_ref().map(word))
        .option("on-failure", change.on_failure.as_ref().map(word));
    Some(line.option("undoes", undoes))
}
