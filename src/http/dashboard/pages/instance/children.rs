//! Counts the failed children of an orchestration, for the top of its page.

use durahub_api::model::{Execution, HubView, Step, StepKind, StepState};
use durahub_base::input::words::quote;
use maud::{Markup, html};

use crate::dashboard::page::Page;
use crate::dashboard::parts::text::number;

/// The error that a parent gets for a cancelled or terminated child. Somebody has wanted that end, so it is no failure.
const STOPPED: &str = "SubOrchestrationTerminated";

/// The children of one execution. If the code retries a child, only its last attempt counts.
pub(super) struct Children {
    total: usize,
    /// The ids of those that have failed.
    failed: Vec<String>,
    /// Whether the orchestration waits for a child's compensation that has stopped.
    have_stopped_compensation: bool,
}

impl Children {
    pub(super) async fn of(hub: &HubView, run: &Execution) -> Children {
        let have_stopped_compensation =
            hub.awaits_stopped_handler(run.instance_id()).await.unwrap_or(false);
        let mut children = Children { total: 0, failed: Vec::new(), have_stopped_compensation };
        for joined in run.joined_steps() {
            let step: &Step = &joined.whole;
            if step.kind != StepKind::Child {
                continue;
            }
            children.total += 1;
            if step.state == StepState::Failed && step.error_type.as_deref() != Some(STOPPED) {
                children.failed.push(step.instance_id.clone().unwrap_or_default());
            }
        }
        children
    }

    pub(super) fn have_failure(&self) -> bool {
        !self.failed.is_empty() || self.have_stopped_compensation
    }

    /// The sentence with the count and the link. Empty if no child has failed.
    pub(super) fn failures(&self, page: &Page, parent: &str) -> Markup {
        let link = match self.failed.as_slice() {
            [] => return html! {},
            // A repair may have changed the children since, so only the steps still show their failures.
            _ if page.query.has("execution") => page
                .links
                .instance(parent)
                .with("execution", page.query.get("execution"))
                .with("only", "failed"),
            [only] if !only.is_empty() => page.links.instance(only),
            _ => page.links.list(&format!("parent:{} status:failed", quote(parent))),
        };
        let text = match (self.failed.len(), self.total) {
            (_, 1) => "Its child has failed.".to_owned(),
            (1, total) => format!("1 of {} children has failed.", number(total)),
            (failed, total) => {
                format!("{} of {} children have failed.", number(failed), number(total))
            }
        };
        let label = if self.failed.len() == 1 { "Failed child ›" } else { "Failed children ›" };
        html! { p { i.symbol.failed {} b { (text) } " " a href=(link) { (label) } } }
    }
}
