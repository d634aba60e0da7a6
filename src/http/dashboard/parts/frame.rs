//! The HTML document around the content of a page: navigation bar, settings, and the list of keys.

use std::time::Duration;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{Html, IntoResponse as _, Response};
use durahub_api::Call;
use durahub_base::input::words::quote;
use maud::{DOCTYPE, Markup, html};
use tonic::{Code, Status};

use super::text::{name, reveal_invisible, sentence};
use crate::HttpState;
use crate::dashboard::forms;
use crate::dashboard::links::{Links, Section};
use crate::dashboard::page::{Content, Page};
use crate::rest::ProblemType;

/// The entries of the navigation bar, each with the key that opens it after `g`.
const SECTIONS: [(Section, &str, char); 9] = [
    (Section::Overview, "Overview", 'o'),
    (Section::Health, "Health", 'h'),
    (Section::Orchestrations, "Orchestrations", 'i'),
    (Section::Entities, "Entities", 'e'),
    (Section::Schedules, "Schedules", 's'),
    (Section::Workers, "Workers", 'w'),
    (Section::Limits, "Rules", 'l'),
    (Section::Jobs, "Jobs", 'j'),
    (Section::Cluster, "Cluster", 'c'),
];

const KEYS: [(&str, &str); 10] = [
    ("/", "Search"),
    (
        "g, then o h i e s w l j c",
        "Go to Overview, Health, Orchestrations, Entities, Schedules, Workers, Rules, Jobs, Cluster",
    ),
    ("j k", "Move to the next or the previous row"),
    ("Enter", "Open the row"),
    ("x", "Select the row"),
    ("u", "Go to the parent"),
    (".", "Move to the actions"),
    ("r", "Stop or resume live updates"),
    ("y", "Copy a link with fixed times"),
    ("?", "Show these keys"),
];

/// The settings that the script stores in the browser: key, label and values. The first value is the default.
const SETTINGS: [(&str, &str, &[&str]); 4] = [
    ("theme", "Theme", &["system", "light", "dark"]),
    ("zone", "Times", &["UTC", "local"]),
    ("rows", "Rows", &["normal", "compact"]),
    ("keys", "Keys", &["on", "off"]),
];

/// Returns a whole page. `cost` is the time that its reads have taken; the script updates an expensive page less often.
pub(crate) fn render(
    page: &Page,
    content: &Content,
    attention: &Markup,
    version: &str,
    cost: Duration,
) -> Response {
    let body = html! {
        (navigation(page, content.refresh.is_some()))
        @if page.caller.port.is_demo {
            aside #demo aria-label="Demo" { "This is a demo. Its orders are made up, and all data is lost when it ends." }
        }
        aside aria-label="Problems" {
            p #connection .problem role="alert" hidden {
                span {} " " a href=(page.links.root("/login")) target="_blank" { "Log in again" }
            }
            section #attention { (attention) }
        }
        main #main data-refresh=[content.refresh.as_ref()] data-version=(version) data-cost=(cost.as_millis()) {
            (content.body)
        }
        p #notice role="status" { (forms::confirmation(page.query.get("done"))) }
        dialog #dialog aria-label="Action" {}
        dialog #keys aria-label="Keys" {
            h2 { "Keys" }
            dl.facts { @for (key, meaning) in KEYS { dt { kbd { (key) } } dd { (meaning) } } }
            form method="dialog" { button { "Close" } }
        }
    };
    let title = [name(&content.title), page.links.hub.clone()].join(" · ");
    document(&page.links, content.status, title.trim_end_matches(" · "), &body)
}

fn navigation(page: &Page, is_live: bool) -> Markup {
    let (links, has_hub) = (&page.links, !page.links.hub.is_empty());
    let is_offered =
        |section| if section == Section::Cluster { page.may(Call::Status) } else { has_hub };
    html! {
        header.bar {
            a.skip href="#main" { "Skip to the content" }
            a.home href=(links.root("/hubs")) title="All task hubs" {
                img src=(links.asset("icon.svg")) alt="" width="20" height="20";
                @if has_hub { (name(&links.hub)) } @else { "Durahub" }
            }
            nav aria-label="Main" {
                @for (section, label, key) in SECTIONS.into_iter().filter(|(section, ..)| is_offered(*section)) {
                    @let current = (page.section == Some(section)).then_some("page");
                    a href=(links.section(section)) data-go=(key) aria-current=[current] { (label) }
                }
            }
            @if has_hub {
                form role="search" action=(links.page("search")) {
                    input #search type="search" name="q" aria-label="Search" placeholder="Search id, name or filter";
                }
            }
            @if is_live { button #live .quiet.script-only title="Stop or resume live updates" { "live" } }
            (menu(page))
        }
    }
}

fn menu(page: &Page) -> Markup {
    let caller = &page.caller;
    html! {
        details.menu {
            summary { @if caller.port.authorizer.is_open() { "Menu" } @else { (name(&caller.identity.name)) } }
            div {
                @for (key, label, values) in SETTINGS {
                    label.script-only {
                        (label) select data-setting=(key) { @for value in values { option { (value) } } }
                    }
                }
                button #show-keys .quiet.script-only { "Show all keys" }
                a href=(page.links.root("/hubs")) { "All task hubs" }
                a href=(page.links.root("/api").with("taskhub", &page.links.hub)) { "REST API" }
                @if caller.has_cookie {
                    form method="post" action=(page.links.root("/logout")) { button { "Log out" } }
                }
                span.muted { "Durahub " (env!("CARGO_PKG_VERSION")) }
            }
        }
    }
}

/// The content of a page whose read has failed.
pub(crate) fn error(page: &Page, status: &Status) -> Markup {
    let missing_id = if status.code() == Code::NotFound { page.path.optional("id") } else { None };
    html! {
        div.empty {
            h1 { (ProblemType::of(status).title) }
            p #error { (sentence(status.message())) }
            @match missing_id {
                Some(id) if page.section == Some(Section::Entities) => {
                    a href=(page.links.section(Section::Entities).with("prefix", id)) { "Search for similar ids" }
                }
                Some(id) => {
                    p.muted { "The instance may have been purged, or may belong to another task hub." }
                    a href=(page.links.list(&format!("id:{}*", quote(id)))) { "Search for similar ids" }
                }
                None => a href=(page.links.root("/hubs")) { "Show all task hubs" },
            }
        }
    }
}

/// The page of a node that has not started yet. The browser loads it again every two seconds.
pub(crate) fn starting(port: &HttpState) -> Response {
    let body = html! {
        h1 { "This node is starting" }
        dl.facts { @for check in port.health.report().checks { dt { (check.name) } dd { (check) } } }
        p.muted { "The dashboard appears when the node is ready." }
    };
    let mut response =
        without_navigation(&port.links(), StatusCode::SERVICE_UNAVAILABLE, "Starting", &body);
    response.headers_mut().insert(header::REFRESH, HeaderValue::from(2));
    response
}

pub(crate) fn without_navigation(
    links: &Links,
    status: StatusCode,
    title: &str,
    content: &Markup,
) -> Response {
    let body = html! { main.alone { img src=(links.asset("icon.svg")) alt="" width="32" height="32"; (content) } };
    document(links, status, title, &body)
}

fn document(links: &Links, status: StatusCode, title: &str, body: &Markup) -> Response {
    fragment(
        status,
        html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { (title) " · Durahub" }
                    link rel="icon" href=(links.asset("icon.svg"));
                    link rel="stylesheet" href=(links.asset("style.css"));
                    // The script runs before the first paint, because it applies the chosen theme.
                    script src=(links.asset("app.js")) {}
                }
                body { (body) }
            }
        },
    )
}

/// Returns HTML as a response. All HTML of the dashboard passes this function.
pub(crate) fn fragment(status: StatusCode, html: Markup) -> Response {
    (status, Html(reveal_invisible(&html.into_string()))).into_response()
}
