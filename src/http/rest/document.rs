//! Completes the generated OpenAPI document with the parts that many operations share.

use std::sync::LazyLock;

use durahub_api::model::LimitTarget;
use serde_json::{Value, json};
use utoipa::PartialSchema as _;

use super::problem::{PROBLEM_TYPES, ProblemBody};
use super::request::{DEFAULT_LIMIT, LIMIT_MAX};

/// The OpenAPI document of the REST API.
pub(crate) static DOCUMENT: LazyLock<Value> = LazyLock::new(|| {
    let mut document = json!(super::operations().into_openapi());
    document["info"] = json!({
        "title": "Durahub REST API",
        "version": "1",
        "description": "Payloads are strings, as in the gRPC protocol, except in fields such as inputValue. \
                        Version 1 only gains operations and fields. \
                        Unknown fields and parameters are errors. The header Durahub-Warning says if a change has \
                        probably not done what was meant. A request for an orchestration or an entity fails with 412 if its \
                        header If-Match has an outdated ETag.",
    });
    // The address is relative to the document, so it also works behind a proxy with a path.
    document["servers"] = json!([{ "url": ".." }]);
    document["security"] = json!([{ "token": [] }, {}]);
    let components = &mut document["components"];
    components["securitySchemes"] = json!({ "token": { "type": "http", "scheme": "bearer" } });
    components["schemas"]["Problem"] = json!(ProblemBody::schema());
    super::values::describe(&mut components["schemas"]);
    components["responses"]["Problem"] = json!({
        "description": "An error. The page /api explains each type.",
        "content": { "application/problem+json": { "schema": { "$ref": "#/components/schemas/Problem" } } },
    });
    for (path, methods) in document["paths"].as_object_mut().into_iter().flatten() {
        methods
            .as_object_mut()
            .into_iter()
            .flatten()
            .for_each(|(_, operation)| complete(path, operation));
    }
    document
});

fn complete(path: &str, operation: &mut Value) {
    if let Some(unfinished) = operation["responses"].get_mut("202") {
        unfinished["description"] = "The wait is over before the result.".into();
        let location =
            json!({ "description": "Where to wait again.", "schema": { "type": "string" } });
        unfinished["headers"] = json!({ "Location": location });
    }
    if let Some(unchanged) = operation["responses"].get_mut("304") {
        unchanged["description"] = "The tag is still the same.".into();
        let tag = json!({ "description": "The value for `If-None-Match`.", "schema": { "type": "string" } });
        operation["responses"]["200"]["headers"] = json!({ "ETag": tag });
    }
    for (_, response) in operation["responses"].as_object_mut().into_iter().flatten() {
        if response["description"].as_str().is_none_or(str::is_empty) {
            response["description"] = "Success.".into();
        }
    }
    for problem in PROBLEM_TYPES {
        operation["responses"][problem.status.as_str()] =
            json!({ "$ref": "#/components/responses/Problem" });
    }
    let in_path =
        path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
    let mut parameters: Vec<_> =
        in_path.map(|name| json!({ "name": name, "in": "path" })).collect();
    parameters.extend(operation["parameters"].as_array().cloned().unwrap_or_default());
    if path.contains("{id}") {
        parameters.push(json!({ "name": "id", "in": "query" }));
    }
    for parameter in &mut parameters {
        let is_in_path = parameter["in"] == "path";
        let (schema, description) =
            describe(parameter["name"].as_str().unwrap_or_default(), is_in_path);
        *parameter = json!({
            "name": parameter["name"], "in": parameter["in"],
            "required": is_in_path, "schema": schema, "description": description,
        });
    }
    operation["parameters"] = parameters.into();
}

/// Returns the schema and the description of a parameter. A name has the same meaning in all operations.
fn describe(name: &str, is_in_path: bool) -> (Value, &'static str) {
    let (text, number) = (
        json!({ "type": "string" }),
        json!({ "type": "integer", "minimum": 0, "maximum": u32::MAX }),
    );
    let switch = json!({ "type": "boolean" });
    let one_of = |values: &[&str]| json!({ "type": "string", "enum": values });
    match name {
        "hub" => (
            json!({ "type": "string", "pattern": "^[A-Za-z0-9_-]{1,64}$", "examples": ["default"] }),
            "Name of the task hub.",
        ),
        "id" if is_in_path => {
            (text, "The percent-encoded id, or `-` if the query contains the id.")
        }
        "id" => (
            text,
            "The id, if the path contains `-`. Use this form for ids such as `..` and `a/b`.",
        ),
        "schedule" => (
            json!({ "type": "string", "pattern": "^[A-Za-z0-9][A-Za-z0-9_.-]{0,63}$", "examples": ["nightly"] }),
            "Name of the schedule.",
        ),
        "kind" => (one_of(&LimitTarget::KINDS), "Kind of the limited work."),
        "name" => (text, "Name of the work, in any case. `*` stands for any text."),
        "only" => (text, "Returns only this name, with the causes of its errors."),
        "perTag" => (text, "Each value of this tag has its own limit."),
        "format" => (one_of(&["csv", "json"]), "Default: `json`."),
        "event" => (text, "Name of the event."),
        "operation" => (text, "Name of the operation."),
        "payload" => (one_of(&["input", "output", "status"]), "`status` is the custom status."),
        "job" => (number, "Number of the job."),
        "step" => (number, "Number of the step."),
        "to" => (text, "Number or name of the step of a reset."),
        "execution" => (text, "Id of a stored execution. Default: the current one."),
        "partition" => (number, "Number of the partition."),
        "node" => (json!({ "type": "integer", "minimum": 0 }), "Number of the node."),
        "q" => {
            (json!({ "type": "string", "examples": ["status:failed ended:-1h"] }), "The filter.")
        }
        "prefix" => (text, "Beginning of the ids."),
        "limit" => (
            json!({ "type": "integer", "minimum": 1, "maximum": LIMIT_MAX, "default": DEFAULT_LIMIT }),
            "Maximum number of items.",
        ),
        "page" => (text, "The field `next` of the previous page."),
        "since" => (
            json!({ "type": "string", "format": "date-time" }),
            "Default without `q`: one hour ago.",
        ),
        "range" => (one_of(&["1h", "24h"]), "Default: `1h`."),
        "recursive" => (switch, "Includes all descendants."),
        "startOver" | "repeatFailed" | "shiftTimers" | "toEnd" | "undoAnyway" => {
            (switch, "The option of the change that this request shows.")
        }
        "dropEvents" => (text, "The option of a reset, with commas between its entries."),
        "onlyIfMissing" => (switch, "Fails with 409 if the name is in use."),
        "paused" => (
            switch,
            "The limit is paused, and gets its numbers at the next resume. A schedule is paused only if it is new.",
        ),
        "revision" => (
            json!({ "type": "integer", "minimum": 0 }),
            "Fails with 409 unless the schedule still has this field `revision`.",
        ),
        "dryRun" => (switch, "Only shows what the request would do."),
        "prune" => (switch, "Removes all entries that the file lacks."),
        "allowDeletion" => {
            (switch, "Confirms a change that can delete data, such as a shorter retention.")
        }
        "result" => (switch, "The answer has a body that says what has happened."),
        "payloads" => (switch, "The items have their whole payloads, but no cause, retry or hold."),
        "oldestFirst" => (switch, "Reverses a list by time."),
        "current" => {
            (switch, "Waits for a quorum, so that the list has every change that was made before.")
        }
        "waiting" => (
            switch,
            "Whether the operations end too, so that their callers get a failure. Both values refuse a locked entity.",
        ),
        "call" => (text, "The field `callId` of the call."),
        "Prefer" => (
            json!({ "type": "string", "examples": ["wait=30"] }),
            "`wait=SECONDS` waits this long for the result, at most for 600 seconds.",
        ),
        "If-None-Match" => (text, "The header `ETag` of the last answer, also of a 404."),
        "values" => {
            (switch, "Adds each payload as a JSON value, such as `outputValue` beside `output`.")
        }
        "Idempotency-Key" => (text, "A repeated request with the same key has no further effect."),
        // `tests/tools/dashboard` fails on a parameter without a description.
        _ => (text, ""),
    }
}
