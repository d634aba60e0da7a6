//! The list of orchestrations, and the search box.

use std::collections::BTreeMap;
use std::sync::Arc;

use durahub_api::Call;
use durahub_api::instances::filter::{KEYS, with_fixed_times, with_utc_times};
use durahub_api::instances::list::DueHandler;
use durahub_api::model::{
    Action, Failure, HubView, Instance, InstancePage, InstanceStatus, SearchOptions, Time,
    entity_name,
};
use durahub_base::input::words::{clean, key_and_value, quote, words};
use maud::{Markup, html};
use tonic::Code;

use crate::dashboard::links::{ROOTS, Section};
use crate::dashboard::page::{Content, Page, PageResult, Reply, redirect};
use crate::dashboard::parts::attention::retry_text;
use crate::dashboard::parts::text::{
    capitalize, duration, error_name, exact_time, instances, name, relative_time, sentence, shorten,
};
use crate::dashboard::parts::{PAGE_ROWS, form_button, instance_badge, instance_link, pager, tab};
use crate::rest::ProblemType;

/// Number of words that an empty list removes, one at a time, to find the word that excludes all instances.
const TESTED_WORDS: usize = 5;

/// Opens the instance or the entity with the entered id. Other text filters the list.
pub(crate) async fn search(page: Arc<Page>, hub: HubView) -> PageResult {
    let text = page.query.get("q").trim();
    if entity_name(text).is_some() || hub.find_instance(text).await?.is_some() {
        return redirect(&page.links.instance(text));
    }
    if text.starts_with('@') {
        return redirect(&page.links.section(Section::Entities).with("prefix", text));
    }
    redirect(&page.links.list(&filter_of(&hub, text).await))
}

pub(crate) async fn export(page: Arc<Page>, hub: HubView) -> PageResult {
    crate::export::respond(hub, page.query.get("q"), page.query.get("format")).await.map(Reply::Raw)
}

/// Completes text without filter words: it means a status, the name of an orchestrator, the beginning of an id, or the
/// type of an error.
async fn filter_of(hub: &HubView, text: &str) -> String {
    let is_key = |key: &str| {
        key == key.to_lowercase() || KEYS.iter().any(|it| it.0.eq_ignore_ascii_case(key))
    };
    let with_key = |word: &str| {
        let (key, value) = key_and_value(word).filter(|(key, _)| is_key(key))?;
        Some(format!("{}:{value}", key.to_lowercase()))
    };
    let text = clean(text);
    let mut filter: Vec<_> = words(&text).into_iter().filter_map(with_key).collect();
    let plain: Vec<_> = words(&text).into_iter().filter(|word| with_key(word).is_none()).collect();
    if plain.is_empty() {
        return filter.join(" ");
    }
    let (plain, names) = (plain.join(" "), hub.counts().await.unwrap_or_default().by_name);
    let word = match (
        names.keys().find(|name| name.eq_ignore_ascii_case(&plain)),
        InstanceStatus::from_name(&plain),
    ) {
        (Some(name), _) => format!("name:{}", quote(name)),
        (None, Some(status)) => format!("status:{}", status.name()),
        (None, None) => {
            let [id, error] =
                ["id", "error"].map(|key| format!("{key}:{}*", quote(plain.trim_end_matches('*'))));
            if !has_match(hub, &id).await && has_match(hub, &error).await { error } else { id }
        }
    };
    filter.push(word);
    filter.join(" ")
}

async fn has_match(hub: &HubView, filter: &str) -> bool {
    hub.search(filter, "", 1, Default::default()).await.is_ok_and(|found| !found.items.is_empty())
}

pub(crate) async fn show(page: Arc<Page>, hub: HubView) -> PageResult {
    let filter = &with_utc_times(&filter_of(&hub, page.query.get("q")).await, &page.times);
    if let (Some(key), Some(value)) = (page.query.optional("key"), page.query.optional("value")) {
        let value = value.trim();
        let value = if value.contains([' ', '"']) { quote(value) } else { value.to_owned() };
        let others = words(filter)
            .into_iter()
            .filter(|word| key == "tag" || !word.starts_with(&format!("{key}:")));
        return redirect(
            &page
                .links
                .list(format!("{} {key}:{value}", others.collect::<Vec<_>>().join(" ")).trim()),
        );
    }
    // An update of the page contains the time of its first row, so that new instances do not move the rows.
    let (token, newest) = (page.query.get("page"), Time::parse(page.query.get("newest")));
    let found = match hub
        .search(filter, token, PAGE_ROWS, SearchOptions { newest, ..Default::default() })
        .await
    {
        Err(status) if status.code() == Code::InvalidArgument => {
            let body = html! { (controls(&page, filter)) p.problem role="alert" { (sentence(status.message())) } };
            return Ok(Content {
                status: ProblemType::of(&status).status,
                ..Content::new("Orchestrations", body)
            }
            .into());
        }
        found => found?,
    };
    let newer = match newest {
        Some(newest) => hub.count_newer(filter, newest, PAGE_ROWS).await?,
        None => 0,
    };
    let is_searching = found.next.is_some() && found.items.len() < PAGE_ROWS;
    let total = page.query.number::<u32>("found")? as usize + found.items.len();
    let end = match &found.next {
        Some(next) if is_searching && total < PAGE_ROWS => {
            search_progress(&page, &found, next, total)
        }
        None if total == 0 && newer == 0 => no_matches(&page, &hub, filter).await,
        None if token.is_empty() => summary(&page, filter, instances(total)),
        _ => {
            let all = hub.recent_count(filter).await.ok();
            let (count, is_exact) = all.map_or((0, false), |it| (it.count, it.next.is_none()));
            let text = match (count > total as u64, is_exact) {
                (false, _) if found.next.is_none() => instances(total),
                (_, true) => format!("{total} of {}", instances(count.max(total as u64))),
                (_, false) => format!("{total} of at least {}", instances(count.max(total as u64))),
            };
            summary(&page, filter, text)
        }
    };
    let handlers = hub.due_handlers_of(&found.items).await;
    let is_by_id = words(filter).iter().any(|word| word.starts_with("id:"));
    let directions = if is_by_id { ["Previous", "Next"] } else { ["Newer", "Older"] };
    let body = html! {
        (controls(&page, filter))
        // After "Back", a browser would restore check marks by position, although new instances have moved the rows.
        form #selection action=(page.links.page("create-job")) autocomplete="off" data-dialog {
            input type="hidden" name="q" value=(filter);
            div.toolbar {
                @if page.may(Call::CreateJob) && (total > 0 || is_searching) { (actions(filter)) }
                @if newer > 0 {
                    a #newer .button.primary href=(page.links.list(filter)) {
                        (newer) @if newer == PAGE_ROWS { "+" } " new"
                    }
                }
            }
            section #instances { (rows(&page, &found.items, &handlers)) }
        }
        div #end { (end) (pager(&page, found.next.as_deref(), directions)) }
    };
    // An empty list shows new instances at once.
    let newest =
        if token.is_empty() && !found.items.is_empty() { newest.or(found.newest) } else { None };
    let refresh =
        page.here().with("newest", newest.map(|time| time.to_string()).unwrap_or_default());
    Ok(Content {
        refresh: (!is_searching).then_some(refresh),
        ..Content::new("Orchestrations", body)
    }
    .into())
}

fn summary(page: &Page, filter: &str, count: String) -> Markup {
    let download = |format| page.links.page("export").with("q", filter).with("format", format);
    html! {
        p #count .muted { (count) "." }
        p.muted { "Download as " a href=(download("csv")) { "CSV" } " or " a href=(download("json")) { "JSON" } }
    }
}

fn controls(page: &Page, filter: &str) -> Markup {
    let (links, now) = (&page.links, Time::now());
    let views = [
        ("Roots", ROOTS),
        ("All", ""),
        ("Running", "status:pending,running"),
        ("Retrying", "retrying:yes"),
        ("Failed today", "status:failed ended:today"),
        ("Cancelled", "cause:cancelled,deadline"),
    ];
    html! {
        div.title data-share=(links.list(&with_fixed_times(filter, now.0))) {
            h1 { "Orchestrations" }
            nav.tabs aria-label="Views" {
                @for (label, view) in views { (tab(&links.list(view), label, with_utc_times(view, &page.times) == filter)) }
                span #saved-views data-keep {}
            }
            @if page.may(Call::StartInstance) { div.end { (form_button(&links.page("start"), "Start…")) } }
        }
        div #filter data-keep {
            form.line action=(links.list("")) {
                input.id name="q" value=(filter) aria-label="Filter" spellcheck="false" autocomplete="off"
                    placeholder="No filter. Example: status:failed ended:-1h";
                button { "Apply" }
            }
            details.menu {
                summary.button { "Add a condition" }
                div {
                    form.line action=(links.list("")) {
                        input type="hidden" name="q" value=(filter);
                        select name="key" aria-label="Kind of condition" { @for (key, ..) in KEYS { option { (key) } } }
                        input name="value" aria-label="Value" list="condition-values" required;
                        datalist #condition-values {
                            @for status in InstanceStatus::ALL { option value=(status.name()) {} }
                            @for value in ["cancelled", "deadline", "yes", "no", "today", "-1h"] { option value=(value) {} }
                        }
                        button { "Add" }
                    }
                    dl.facts { @for (key, value, text) in KEYS { dt { code { (key) ":" (value) } } dd { (text) } } }
                }
            }
            details.menu.script-only {
                summary.button { "Save view" }
                div { form #save-view .line { input aria-label="Name of the view" required; button { "Save" } } }
            }
            p.chips {
                @for word in words(filter).into_iter().take(KEYS.len()) {
                    a href=(links.list(&without(filter, word))) title="Remove this word" { (shorten(word, 60)) " ×" }
                }
            }
        }
    }
}

fn without(filter: &str, word: &str) -> String {
    words(filter).into_iter().filter(|own| *own != word).collect::<Vec<_>>().join(" ")
}

/// The buttons that open a dry run. The bar omits the actions that no status in the filter allows.
fn actions(filter: &str) -> Markup {
    let statuses = words(filter)
        .into_iter()
        .filter_map(|word| word.strip_prefix("status:"))
        .flat_map(|it| it.split(','));
    let statuses: Vec<_> = statuses.filter_map(InstanceStatus::from_name).collect();
    let is_offered = |action: &Action| {
        statuses.is_empty() || statuses.iter().any(|status| action.applies_to(*status))
    };
    let mut offered: Vec<_> = Action::ALL.into_iter().filter(is_offered).collect();
    // "Repair" chooses among the other repairs, so it comes before them.
    let first_repair = offered.iter().position(|action| {
        matches!(action, Action::Repair | Action::Rewind | Action::Reset | Action::Restart)
    });
    let repair = offered.iter().position(|action| *action == Action::Repair);
    if let Some((first_repair, repair)) = first_repair.zip(repair) {
        offered[first_repair..=repair].rotate_right(1);
    }
    html! {
        div.actions {
            span #scope .muted data-keep { "The selected rows, or all matches:" }
            @for action in offered {
                button name="do" value=(action.name()) { (action.info().label) "…" }
            }
            button #clear-selection .quiet type="button" hidden data-keep { "The selected rows have left the list. Use all matches" }
        }
    }
}

fn rows(page: &Page, instances: &[Instance], handlers: &BTreeMap<String, DueHandler>) -> Markup {
    let can_select = page.may(Call::CreateJob);
    html! {
        table.instances hidden[instances.is_empty()] {
            thead { tr {
                @if can_select {
                    td.check { input #select-page .script-only type="checkbox" aria-label="Select this page"; }
                }
                th.status { "Status" } th.name { "Name" } th.instance { "Id" } th.created { "Created" }
                th.number { "Duration" } th { "Details" }
            } }
            tbody {
                @for instance in instances { (row(page, instance, handlers.get(&instance.instance_id), can_select)) }
            }
        }
    }
}

fn row(page: &Page, instance: &Instance, handler: Option<&DueHandler>, can_select: bool) -> Markup {
    let (links, id) = (&page.links, quote(&instance.instance_id));
    html! {
        tr data-key=(id) {
            @if can_select {
                td.check { input type="checkbox" name="selected" value=(id) aria-label={"Select " (id)}; }
            }
            td.status { (instance_badge(instance)) }
            td.name {
                (display_name(instance))
                @if let Some(version) = &instance.version {
                    " " span.muted { @if version.starts_with(char::is_numeric) { "v" } (shorten(version, 20)) }
                }
            }
            td.instance { (instance_link(links, &instance.instance_id)) }
            td.created { (relative_time(instance.created_at)) }
            td.number { (duration(instance.completed_at.unwrap_or_else(Time::now).since(instance.created_at))) }
            td.details {
                @if let Some(handler) = handler {
                    a.bad href=(links.instance(&handler.instance_id)) { "Handler " (handler.status.name()) } " · "
                }
                (details(page, instance))
            }
        }
    }
}

fn details(page: &Page, instance: &Instance) -> Markup {
    let error = |failure: &Failure| {
        html! {
            span.bad { (error_name(&failure.error_type)) }
            @if let Some(message) = &failure.error_message { ": " (message) }
        }
    };
    // The field that the user has searched for can be anywhere in the status.
    let shows_whole_status = page.query.get("q").to_lowercase().contains("custom:");
    html! {
        @if let Some(cause) = &instance.end_cause {
            @if cause == "deadline" { "The deadline has passed" } @else { (capitalize(cause)) }
            @if let Some(reason) = &instance.end_reason { ": " (reason) }
            @if instance.custom_status.is_some() { " · " }
        }
        @if let Some(hold) = &instance.hold {
            "Held by " (error(&hold.failure))
        } @else if let Some(retrying) = &instance.retrying {
            @if let Some(retries) = &retrying.server_retries {
                // A line may break only between two clauses.
                span.wraps {
                    b { (name(&retrying.step)) }
                    @for clause in retry_text(page, retries).split_inclusive(';') { " " span.clause { (clause.trim()) } }
                }
            } @else {
                "Retrying " b { (name(&retrying.step)) } " after " (error(&retrying.failure))
            }
            @if let Some(status) = &instance.custom_status { span.muted.wraps[shows_whole_status] { " · " (status) } }
        } @else if let Some(failure) = &instance.failure {
            (error(failure))
        } @else if let Some(status) = &instance.custom_status {
            span.muted.wraps[shows_whole_status] { @if instance.status.has_ended() { "Last status: " } (status) }
        }
    }
}

pub(super) fn display_name(instance: &Instance) -> String {
    name(instance.tags.get("durabletask.displayName").unwrap_or(&instance.name))
}

/// The end of a page that has reached its limit of rows to read. The script follows the link until the page is full.
fn search_progress(page: &Page, found: &InstancePage, next: &str, total: usize) -> Markup {
    html! {
        p role="status" {
            (total) " found. The search is not complete"
            @if let Some(time) = found.looked_back_to { ", and has reached " (exact_time(time)) } ". "
            a #continue href=(page.here().with("page", next).with("found", total)) { "Continue" }
        }
    }
}

async fn no_matches(page: &Page, hub: &HubView, filter: &str) -> Markup {
    if matches!(filter, "" | "root:yes" | ROOTS) && !page.query.has("page") {
        return html! {
            p.empty {
                "This list is empty, because the task hub has no such orchestrations yet. "
                a href=(page.links.overview()) { "The overview shows how to start one." }
            }
        };
    }
    let mut excluding = None;
    for word in words(filter).into_iter().rev().take(TESTED_WORDS) {
        if has_match(hub, &without(filter, word)).await {
            excluding = Some(word);
            break;
        }
    }
    html! {
        p.empty {
            "No instance matches. "
            @for (word, better) in hub.near_matches(filter).await {
                "Did you mean " a.id href=(page.links.list(format!("{} {better}", without(filter, &word)).trim())) { (shorten(&better, 60)) } "? "
            }
            @if let Some(word) = excluding {
                "The word " code { (shorten(word, 60)) } " excludes the instances that match all other words. "
                a href=(page.links.list(&without(filter, word))) { "Remove it" }
            }
        }
    }
}
