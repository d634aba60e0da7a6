//! The list of entities, and the page of one entity.

use std::sync::Arc;
use std::time::Duration;

use durahub_api::Call;
use durahub_api::model::{
    CallStatus, Entity, EntityCall, EntityDetails, HubView, Lock, QueuedOperation,
};
use maud::{Markup, html};

use crate::dashboard::links::{Links, Section};
use crate::dashboard::page::{Page, PageResult};
use crate::dashboard::parts::payload::{failure, payload};
use crate::dashboard::parts::text::{
    bytes, count, exact_time, name, number, relative_time, rough_duration, sentence,
};
use crate::dashboard::parts::{
    PAGE_ROWS, copy_button, form_button, instance_link, pager, tab, table,
};

/// The page waits this long for the answer of a call. Its later updates show a slower one.
const ANSWER_WAIT: Duration = Duration::from_millis(500);

pub(crate) async fn list(page: Arc<Page>, hub: HubView) -> PageResult {
    let (links, is_locked) = (&page.links, page.query.has("locked"));
    let (prefix, token) = (page.query.get("prefix"), page.query.get("page"));
    let (rows, next) = if is_locked {
        let locks = hub.locks(prefix, token, PAGE_ROWS).await?;
        ((!locks.items.is_empty()).then(|| lock_table(links, &locks.items)), locks.next)
    } else {
        let entities = hub.entities(prefix, token, PAGE_ROWS).await?;
        let mut waiting = Vec::new();
        for entity in &entities.items {
            let locks = match entity.locked_by {
                Some(_) => hub.locks(&entity.entity_id, "", 1).await?.items,
                None => Vec::new(),
            };
            waiting.push(
                locks
                    .iter()
                    .filter(|it| it.entity_id == entity.entity_id)
                    .map(|it| it.waiting_count)
                    .sum(),
            );
        }
        (
            (!entities.items.is_empty()).then(|| entity_table(links, &entities.items, &waiting)),
            entities.next,
        )
    };
    let all = links.section(Section::Entities).with("prefix", prefix);
    page.live("Entities", html! {
        div.title {
            h1 { "Entities" }
            nav.tabs aria-label="Views" {
                (tab(&all, "All", !is_locked)) (tab(&all.with("locked", 1), "Locked", is_locked))
            }
            @if page.may(Call::SignalEntity) { div.actions { (form_button(&links.page("signal"), "Signal…")) } }
        }
        form #filter .line action=(links.section(Section::Entities)) data-keep {
            @if is_locked { input type="hidden" name="locked" value="1"; }
            input.id name="prefix" value=(prefix) aria-label="Filter" placeholder="Name, or beginning of @name@key";
            button { "Apply" }
        }
        section #entities {
            @match rows {
                Some(rows) => (rows),
                None if !prefix.is_empty() => p.empty { "No entity in this view has such an id." },
                None if is_locked => p.empty { "No entity is locked." },
                None => p.empty { "This task hub has no entities. The first signal or call creates an entity." },
            }
            (pager(&page, next.as_deref(), ["Previous", "Next"]))
        }
    })
}

/// `waiting` has the number of orchestrations that wait for the lock of each entity.
fn entity_table(links: &Links, entities: &[Entity], waiting: &[u32]) -> Markup {
    table(
        "Entities",
        &["Id", "#State", "Last change", "#Waiting operations", "Locked by"],
        html! {
            @for (it, waiting) in entities.iter().zip(waiting) {
                tr data-key=(it.entity_id) {
                    td { (instance_link(links, &it.entity_id)) }
                    td.number { @if let Some(size) = it.state_bytes { (bytes(size as u64)) } @else { "none" } }
                    td { @if let Some(time) = it.last_modified_at { (relative_time(time)) } }
                    td.number { (number(it.waiting_operations)) }
                    td {
                        @if let Some(owner) = &it.locked_by { (instance_link(links, owner)) }
                        @if *waiting > 0 { span.muted { " · " (count(waiting, "orchestration waits", "orchestrations wait")) } }
                    }
                }
            }
        },
    )
}

fn lock_table(links: &Links, locks: &[Lock]) -> Markup {
    table(
        "Locks",
        &["Id", "Locked by", "Since", "#Waiting", "Next in the queue"],
        html! {
            @for it in locks {
                tr data-key=(it.entity_id) {
                    td { (instance_link(links, &it.entity_id)) }
                    td { @if let Some(owner) = &it.owner { (instance_link(links, &owner.instance_id)) } }
                    td {
                        @if let Some(since) = it.owner.as_ref().and_then(|owner| owner.since) { (relative_time(since)) }
                    }
                    td.number { (number(it.waiting_count)) }
                    td { @for next in it.waiting.iter().take(3) { (instance_link(links, &next.instance_id)) " " } }
                }
            }
        },
    )
}

pub(crate) async fn show(page: Arc<Page>, hub: HubView) -> PageResult {
    let call = match page.query.optional("call") {
        Some(call) => Some(hub.call(page.path.get("id"), call, ANSWER_WAIT).await),
        None => None,
    };
    let details = match (hub.entity(page.path.get("id")).await, &call) {
        // An operation can answer without leaving a state.
        (Err(missing), Some(Ok(call))) if missing.code() == tonic::Code::NotFound => {
            let entity = Entity { entity_id: call.entity_id.clone(), ..Default::default() };
            EntityDetails { entity, ..Default::default() }
        }
        (details, _) => details?,
    };
    let EntityDetails { entity, state, operations, lock, failed_signals, waiting_reason } = details;
    let (links, id) = (&page.links, &entity.entity_id);
    let owner = lock.as_ref().and_then(|lock| lock.owner.as_ref());
    page.live(id, html! {
        nav.ancestors aria-label="Parents" { a href=(links.section(Section::Entities)) { "Entities" } }
        div.title {
            h1 { (id) } (copy_button(id))
            div.actions {
                @if page.may(Call::SignalEntity) { (form_button(&links.page("signal").with("id", id), "Signal…")) }
                @if page.may(Call::CallEntity) { (form_button(&links.page("call").with("id", id), "Call…")) }
                @if page.may(Call::DeleteEntity) && owner.is_none() && (entity.state_bytes.is_some() || !operations.is_empty()) {
                    (form_button(&links.page("delete-entity").with("id", id), "Delete…"))
                }
            }
        }
        section #headline {
            div.headline.warning[owner.is_some() || failed_signals.is_some()] {
                @if let Some(owner) = owner {
                    p {
                        (instance_link(links, &owner.instance_id)) " has held the lock"
                        @if let Some(since) = owner.since { " for " (rough_duration(since.age())) }
                        ". Only the owner can release the lock. A termination of the owner also releases it."
                    }
                }
                p {
                    @if owner.is_none() { "This entity is not locked. " }
                    (count(entity.waiting_operations, "operation is", "operations are")) " waiting."
                }
                @if let Some(reason) = &waiting_reason { p { (reason) } }
                @if let Some(failed) = &failed_signals {
                    p {
                        (count(failed.count, "signal has", "signals have")) " failed. The last one was "
                        (name(&failed.operation)) ", " (relative_time(failed.last_at)) ": " (name(&failed.error_type))
                        @if let Some(message) = &failed.error_message { ": " (message) }
                    }
                }
            }
        }
        @if let Some(call) = &call {
            section #answer {
                h2 { "Answer" }
                @match call {
                    Ok(call) => (answer(links, call)),
                    Err(problem) => p.muted { (sentence(problem.message())) },
                }
            }
        }
        div.halves {
            section #state {
                h2 { "State" }
                @if let Some(time) = entity.last_modified_at { p.muted { "Changed at " (exact_time(time)) "." } }
                @if entity.state_bytes.is_none() { p.muted { "This entity has no state." } }
                (payload("Value", state.as_deref(), entity.state_bytes, &links.payload(id, "state")))
            }
            section #queue {
                @if let Some(lock) = lock.as_ref().filter(|lock| lock.waiting_count > 0) { (lock_queue(links, lock)) }
                @if !operations.is_empty() { h2 { "Queued operations" } (operation_table(links, &operations)) }
            }
        }
    })
}

fn answer(links: &Links, call: &EntityCall) -> Markup {
    let whole = |field| links.payload(&call.entity_id, field).with("call", &call.call_id);
    html! {
        @if call.status == CallStatus::Waiting {
            p.muted { "The operation has not ended yet." }
        } @else if let Some(error) = &call.failure {
            (failure(error, &whole("error")))
        } @else if call.output_bytes.is_none() {
            p.muted { "The operation has completed without a result." }
        }
        (payload("Result", call.output.as_deref(), call.output_bytes, &whole("output")))
    }
}

fn lock_queue(links: &Links, lock: &Lock) -> Markup {
    html! {
        h2 { (count(lock.waiting_count, "orchestration waits", "orchestrations wait")) " for the lock" }
        ol {
            @for it in &lock.waiting {
                li {
                    (instance_link(links, &it.instance_id))
                    @if let Some(since) = it.since { span.muted { " for " (rough_duration(since.age())) } }
                }
            }
        }
    }
}

fn operation_table(links: &Links, operations: &[QueuedOperation]) -> Markup {
    table(
        "Queued operations",
        &["Operation", "Sent", "Due", "Caller", "Input"],
        html! {
            @for it in operations {
                tr {
                    td { (name(&it.name)) }
                    td { (relative_time(it.sent_at)) }
                    td { @if let Some(due) = it.due_at { (relative_time(due)) } }
                    td { @if let Some(caller) = &it.caller { (instance_link(links, caller)) } @else if it.call_id.is_some() { "a client" } @else { "a signal" } }
                    td.id.cut { (it.input.as_deref().unwrap_or_default()) }
                }
            }
        },
    )
}
