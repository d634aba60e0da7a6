//! Asks a person at a terminal before a command changes many instances.

use std::io::IsTerminal as _;

use anyhow::Context as _;
use durahub_api::model::Count;
use durahub_base::telemetry::logs;

use super::failure::Failure;

/// Whether a person can answer a question.
pub(crate) fn has_terminal() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Fails unless the answer is yes. Without a terminal, the answer is no. `change` is a noun, such as `reset`.
pub(crate) fn ask(question: &str, change: &str) -> anyhow::Result<()> {
    let mut answer = String::new();
    if std::io::stdin().is_terminal() {
        logs::print_error(&format!("{question} [y/N] "));
        std::io::stdin().read_line(&mut answer).context("read the answer")?;
    }
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::usage(format!("nothing has changed; add --yes to confirm the {change}"))
            .into()),
    }
}

/// Asks before instances are deleted, unless the server has counted none. A failed count must not prevent a purge.
pub(crate) fn ask_to_delete(
    count: Result<Count, Failure>,
    task_hub: &str,
    change: &str,
) -> anyhow::Result<()> {
    let amount = match count.map(|it| (it.count, it.next.is_none())) {
        Ok((0, true)) => return Ok(()),
        Ok((count, is_exact)) => super::output::instances_count(count, is_exact),
        Err(_) => "an unknown number of instances".to_owned(),
    };
    ask(&format!("The {change} deletes {amount} of task hub {task_hub}. Continue?"), change)
}
