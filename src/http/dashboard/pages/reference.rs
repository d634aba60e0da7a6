//! The reference of the REST API, rendered from its OpenAPI document.

use std::sync::Arc;

use durahub_api::instances::filter::KEYS;
use maud::{Markup, html};
use serde_json::Value;

use crate::dashboard::links::Link;
use crate::dashboard::page::{Content, Page, PageResult};
use crate::dashboard::parts::table;
use crate::rest::{DOCUMENT, PROBLEM_TYPES};

/// The groups of operations, in the order of the page.
const TAGS: [&str; 8] = [
    "Orchestrations",
    "Jobs",
    "Entities",
    "Schedules",
    "Workers",
    "Limits",
    "Task hubs",
    "Cluster",
];

pub(crate) async fn show(page: Arc<Page>) -> PageResult {
    let types =
        &page.links.root("/api").with("taskhub", page.query.get("taskhub")).with("types", 1);
    if page.query.has("types") {
        return Ok(Content::new("Types of the REST API", all_types(types)).into());
    }
    Ok(Content::new("REST API", html! {
        div.reference {
            div.title {
                h1 { "REST API" }
                div.actions { a.button href=(types) { "Types" } a.button href=(page.links.root("/api/openapi.json")) { "OpenAPI document" } }
            }
            p {
                (prose(&DOCUMENT["info"]["description"])) " If the server requires credentials, send the header "
                code { "Authorization: Bearer TOKEN" }
                ". Each form of the dashboard shows its request as a curl command."
            }
            @for tag in TAGS {
                h2 { (tag) }
                @for (path, methods) in entries(&DOCUMENT["paths"]) {
                    @for (method, it) in entries(methods).filter(|(_, it)| it["tags"][0] == tag) {
                        (operation(types, method, path, it))
                    }
                }
            }
            h2 { "Filters" }
            p { "An instance must match all words. A value with spaces stands in double quotes." }
            dl.facts { @for (key, value, text) in KEYS { dt { code { (key) ":" (value) } } dd { (text) } } }
            h2 { "Errors" }
            p { "Each error is a " a href={ (types) "#Problem" } { "Problem" } "." }
            (table("Errors", &["Status", "Code", "Meaning"], html! {
                @for it in PROBLEM_TYPES {
                    tr id=(it.anchor()) {
                        td { (it.status.as_u16()) } td.id { (it.name) }
                        td.wrap { (it.title) ". " (prose(&it.remedy.into())) }
                    }
                }
            }))
        }
    }).into())
}

/// The types have their own page, because they are longer than all operations. `types` is its URL.
fn all_types(types: &Link) -> Markup {
    html! {
        div.reference {
            nav.ancestors aria-label="Parents" { a href=(types.clone().with("types", "")) { "REST API" } }
            h1 { "Types" }
            @for (name, it) in entries(&DOCUMENT["components"]["schemas"]) { h2 id=(name) { (name) } (definition(types, it)) }
        }
    }
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn items(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}

/// Shows a description. Text between backticks becomes code.
fn prose(text: &Value) -> Markup {
    let parts = text.as_str().unwrap_or_default().split('`').enumerate();
    html! { @for (index, part) in parts { @if index % 2 == 1 { code { (part) } } @else { (part) } } }
}

fn operation(types: &Link, method: &str, path: &str, operation: &Value) -> Markup {
    let body = |it: &Value| html! { @for (_, it) in entries(&it["content"]) { (type_name(types, &it["schema"])) " " } };
    html! {
        details id=[operation["operationId"].as_str()] {
            summary { code { b { (method.to_uppercase()) } " " (path) } " " span { (prose(&operation["summary"])) } }
            p { (prose(&operation["description"])) }
            dl.facts {
                @for it in items(&operation["parameters"]) {
                    dt { code { (prose(&it["name"])) } " in the " (prose(&it["in"])) }
                    dd { (prose(&it["description"])) }
                }
                @if let Some(request) = operation.get("requestBody") { dt { "Body" } dd { (body(request)) } }
                @for (status, it) in entries(&operation["responses"]).filter(|(status, _)| status.starts_with('2')) {
                    dt { "Answer " (status) } dd { (body(it)) (prose(&it["description"])) }
                }
            }
        }
    }
}

fn definition(types: &Link, schema: &Value) -> Markup {
    html! {
        p { (prose(&schema["description"])) }
        @if schema["properties"].is_object() {
            dl.facts {
                @for (field, it) in entries(&schema["properties"]) {
                    dt { code { (field) } }
                    dd {
                        (type_name(types, it)) @if !items(&schema["required"]).any(|it| it == field) { ", optional" } ". "
                        @for part in items(&it["oneOf"]).chain([it]) { (prose(&part["description"])) }
                        @if it["items"]["properties"].is_object() { (definition(types, &it["items"])) }
                    }
                }
            }
        } @else {
            p { (type_name(types, schema)) }
        }
    }
}

fn type_name(types: &Link, schema: &Value) -> Markup {
    // The type of an optional field is a list that ends with "null".
    let plain = schema["type"].as_str().or_else(|| schema["type"][0].as_str());
    html! {
        @if let Some(name) = schema["$ref"].as_str().and_then(|path| path.rsplit('/').next()) {
            a href={ (types) "#" (name) } { (name) }
        } @else if let Some(inner) = items(&schema["oneOf"]).find(|it| it["type"] != "null") {
            (type_name(types, inner))
        } @else if schema["enum"].is_array() {
            "One of" @for value in items(&schema["enum"]) { " " code { (value) } }
        } @else if plain == Some("array") {
            "list of " (type_name(types, &schema["items"]))
        } @else if schema["additionalProperties"].is_object() {
            "map to " (type_name(types, &schema["additionalProperties"]))
        } @else {
            (plain.unwrap_or("object"))
        }
    }
}
