//! The top of an instance's page: its ancestors, its name, its buttons and its tags.

use durahub_api::Call;
use durahub_api::model::{Action, Ending, HANDLER_TAG, HubView, Instance, InstanceStatus};
use durahub_base::input::words::quote;
use maud::{Markup, html};

use super::children::Children;
use super::repairs;
use crate::dashboard::links::Section;
use crate::dashboard::page::Page;
use crate::dashboard::pages::list::display_name;
use crate::dashboard::parts::text::{name, relative_time, shorten};
use crate::dashboard::parts::{copy_button, form_button, instance_badge};

/// Maximum number of ancestors above the title.
const ANCESTORS_MAX: usize = 8;

/// Maximum number of tags below the title. A longer tag than `LINKED_TAG_BYTES` has no link.
const TAGS_MAX: usize = 20;
const LINKED_TAG_BYTES: usize = 200;

/// With these repairs, the operator decides what runs again. They are in a menu, because "Repair" chooses the safe one.
const IN_MENU: [Action; 3] = [Action::Rewind, Action::Reset, Action::Restart];

pub(super) async fn ancestors(page: &Page, hub: &HubView, instance: &Instance) -> Markup {
    let (mut ancestors, mut next) = (Vec::new(), instance.parent_instance_id.clone());
    while let Some(id) = next
        && ancestors.len() < ANCESTORS_MAX
    {
        let parent = hub.find_instance(&id).await.ok().flatten();
        ancestors.push((parent.as_ref().map(display_name).unwrap_or_default(), id));
        next = parent.and_then(|parent| parent.parent_instance_id);
    }
    html! {
        nav.ancestors aria-label="Parents" {
            a href=(page.links.section(Section::Orchestrations)) { "Orchestrations" }
            @for (orchestrator, id) in ancestors.iter().rev() {
                " › " a href=(page.links.instance(id)) { (orchestrator) " " span.id { (shorten(id, 40)) } }
            }
        }
    }
}

pub(super) fn show(page: &Page, instance: &Instance, children: &Children) -> Markup {
    let (links, id) = (&page.links, &instance.instance_id);
    let tags = instance.tags.iter().filter(|(key, _)| !key.starts_with("durabletask."));
    html! {
        div.title {
            h1 { (display_name(instance)) " " span.id { (id) } }
            (copy_button(id))
            (buttons(page, instance, children))
        }
        p.chips {
            (instance_badge(instance))
            span.muted { "created " (relative_time(instance.created_at)) }
            @if let Some(version) = &instance.version { span.muted { "version " (name(version)) } }
            @for tag in tags.clone().take(TAGS_MAX).map(|(key, value)| format!("{key}={value}")) {
                @let link = (tag.len() <= LINKED_TAG_BYTES).then(|| links.list(&format!("tag:{}", quote(&tag))));
                a href=[link] { (name(&tag)) }
            }
            @if tags.count() > TAGS_MAX { span.muted { "and more tags" } }
        }
    }
}

fn buttons(page: &Page, instance: &Instance, children: &Children) -> Markup {
    let (links, id) = (&page.links, &instance.instance_id);
    // A failed instance stores a termination, so that no repair continues it.
    let takes_late_stop = instance.status == InstanceStatus::Failed
        && instance.ending.as_ref().is_none_or(|it| it.late_stop.is_none() && it.cause.is_none());
    let is_offered = |action: Action| {
        (action.applies_to(instance.status) || (action == Action::Terminate && takes_late_stop))
            && !page.query.has("execution")
            && page.may(action.info().call)
    };
    let (in_menu, in_row): (Vec<Action>, Vec<Action>) = Action::ALL
        .into_iter()
        .filter(|action| *action != Action::Repair && is_offered(*action))
        .partition(|action| IN_MENU.contains(action));
    let button = |action: Action| {
        form_button(&links.page(action.name()).with("id", id), &format!("{}…", action.info().label))
    };
    let repair = repairs::form_link(page, id).filter(|_| repairs::needs_repair(instance, children));
    html! {
        div.actions {
            @if let Some(link) = repair { a.button.primary href=(link) data-dialog { "Repair…" } }
            @if instance.status_word() == "terminated" && is_offered(Action::Reset) {
                (form_button(&links.page(Action::Reset.name()).with("id", id).with("to-end", "yes"), "Continue…"))
            }
            @for action in in_row { (button(action)) }
            @if instance.ending.as_deref().is_some_and(can_be_waived) && page.may(Call::WaiveHandler) {
                (form_button(&links.page("waive").with("id", id), "Waive…"))
            }
            // A copy of a handler would refund a second time.
            @if instance.status.has_ended() && page.may(Call::StartInstance) && !instance.tags.contains_key(HANDLER_TAG) {
                @let form = links.page("start").with("like", id).with("execution", page.query.get("execution"));
                (form_button(&form, "Start similar…"))
            }
            @if !in_menu.is_empty() {
                details.menu {
                    summary.button { "More" }
                    div {
                        @for action in in_menu {
                            (button(action)) small { (action.effect("this instance")) }
                        }
                    }
                }
            }
        }
    }
}

/// Whether an instance is a handler that needs a person, or has a handler that has failed.
fn can_be_waived(ending: &Ending) -> bool {
    ending.is_due || (ending.handler_status == Some(InstanceStatus::Failed) && !ending.is_waived)
}
