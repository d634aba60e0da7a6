//! The page of one orchestration: why it waits or has failed, its steps, and its payloads.
//!
//! From top to bottom, the page has a [`title`] with the buttons, a [`headline`], and the [`timeline`] or the [`history`]
//! beside a [`panel`].

mod axis;
mod children;
mod ending;
mod entries;
mod headline;
mod history;
mod panel;
mod repairs;
mod rows;
mod states;
mod timeline;
mod title;

use std::sync::Arc;

use durahub_api::model::{Execution, HubView, Instance, entity_name};
use maud::{Markup, html};

use crate::dashboard::page::{Page, PageResult, redirect};
use crate::dashboard::parts::text::relative_time;
use crate::dashboard::parts::{part, tab};
use children::Children;

pub(crate) async fn show(page: Arc<Page>, hub: HubView) -> PageResult {
    let id = page.path.get("id");
    if entity_name(id).is_some() {
        return redirect(&page.links.instance(id));
    }
    let execution = page.query.get("execution");
    let run = hub.execution_with_leases(id, execution).await?;
    let instance = hub.instance_in(&run).await?;
    let current = page.query.get("tab");
    let steps = match current {
        "history" => history::steps(&page, &hub, &run).await,
        "events" => history::events(&page, &hub, &run).await,
        _ => timeline::show(&page, &hub, &run).await,
    };
    let panel = match page.query.has("step") {
        true => panel::of_step(&page, &hub).await,
        false => Ok(panel::of_instance(&page, &instance, &run)),
    };
    let children = Children::of(&hub, &run).await;
    let ancestors = title::ancestors(&page, &hub, &instance).await;
    let headline = headline::show(&page, &hub, &instance, &run, &children).await;
    page.live(id, html! {
        section #head { (ancestors) (title::show(&page, &instance, &children)) }
        (part("headline", headline))
        div #details .with-panel.has-step[page.query.has("step")] {
            div {
                nav.tabs aria-label="Views of the steps" {
                    @for (label, key) in [("Timeline", ""), ("History", "history"), ("Events", "events")] {
                        (tab(&page.links.instance(id).with("execution", execution).with("tab", key), label, key == current))
                    }
                }
                @if current.is_empty() && !run.steps().is_empty() { (entries::filter_controls(&page)) }
                (part("steps", steps.map(|steps| html! { (repairs::executions(&page, &run)) (missing_steps(&instance, &run)) (steps) })))
            }
            (part("panel", panel))
        }
    })
}

/// Says which steps or results the page cannot show.
fn missing_steps(instance: &Instance, run: &Execution) -> Markup {
    html! {
        @if run.began_at() > instance.created_at.max(instance.scheduled_start_at.unwrap_or_default()) {
            p.muted {
                "This execution began " (relative_time(run.began_at())) "."
                @if !run.may_have_started_over() && !run.executions.iter().any(|it| it.continued_as_new) { " The history before continue-as-new is not stored." }
            }
        }
        @if run.has_long_inbox {
            p.muted { "Many events wait for the next turn. Some steps that look open may have ended." }
        }
    }
}
