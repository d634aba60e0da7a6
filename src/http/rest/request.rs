//! Reads a request to the REST API: its caller, its parameters and its body.

use std::sync::Arc;

use axum::Json;
use axum::extract::{FromRequest, MatchedPath, Request};
use axum::http::{HeaderMap, Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use durahub_api::Call;
use durahub_api::actions::ActionRequest;
use durahub_api::changes::{InstanceAction, Operation};
use durahub_api::instances::keyed_requests::{IdempotencyKey, KEY_HEADER, id_from_key};
use durahub_api::model::{HubView, excerpt};
use durahub_base::input::{choice, file};
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::Status;

use super::{DOCUMENT, Problem, unused_headers, values};
use crate::HttpState;
use crate::caller::Caller;
use crate::parameters::Parameters;

/// Default and maximum number of items on a page.
pub(super) const DEFAULT_LIMIT: usize = 50;
pub(super) const LIMIT_MAX: usize = 1000;

/// Proxies limit the size of all headers, so a response has few and short warnings.
const WARNINGS_MAX: usize = 6;
const WARNING_LENGTH: usize = 250;
/// The escape of one character can have ten bytes.
const WARNING_BYTES: usize = 450;

/// An authenticated request.
pub(super) struct ApiRequest {
    pub(super) caller: Caller,
    pub(super) path: Parameters,
    pub(super) query: Parameters,
    pub(super) headers: HeaderMap,
    body: Bytes,
    /// The part of the OpenAPI document for this request.
    operation: &'static serde_json::Value,
    /// The parameter `values`.
    pub(super) wants_values: bool,
    warnings: Warnings,
}

/// Sentences about a request that has succeeded, but has probably not done what its sender has meant.
#[derive(Clone, Default)]
pub(crate) struct Warnings(Arc<Mutex<Sentences>>);

#[derive(Default)]
struct Sentences {
    no_effect: Option<String>,
    others: Vec<String>,
}

impl Warnings {
    /// Returns the list into which the handler of a request writes.
    pub(crate) fn of(request: &mut Request) -> Warnings {
        request.extensions_mut().get_or_insert_default::<Warnings>().clone()
    }

    /// Returns the sentence that says why nothing has changed, and the other ones.
    pub(super) fn take(&self) -> (Option<String>, Vec<String>) {
        let Sentences { no_effect, others } = std::mem::take(&mut *self.0.lock());
        (no_effect, others)
    }

    /// Adds a header `Durahub-Warning` for each warning.
    pub(crate) fn add_to(&self, headers: &mut HeaderMap) {
        let (no_effect, others) = self.take();
        for warning in no_effect.iter().chain(&others).take(WARNINGS_MAX) {
            let ascii = |c: char| {
                if (' '..='~').contains(&c) {
                    c.to_string()
                } else {
                    c.escape_unicode().to_string()
                }
            };
            let mut text: String = warning.chars().take(WARNING_LENGTH).map(ascii).collect();
            text.truncate(WARNING_BYTES);
            if let Ok(value) = text.parse() {
                headers.append("durahub-warning", value);
            }
        }
    }
}

impl FromRequest<Arc<HttpState>> for ApiRequest {
    type Rejection = Problem;

    async fn from_request(request: Request, port: &Arc<HttpState>) -> Result<ApiRequest, Problem> {
        let (mut head, body) = request.into_parts();
        let caller = Box::pin(Caller::identify(port, &head)).await?;
        let (path, query) = Parameters::of(&mut head).await?;
        // A misspelt parameter must be an error. Otherwise `?recursiv=true` would silently do something else.
        let route = head.extensions.get::<MatchedPath>().cloned();
        let route = route.as_ref().map_or("", MatchedPath::as_str);
        // The route begins with the path of a proxy if the proxy keeps that path.
        let route = route.rfind("/api/v1/").map_or(route, |start| &route[start..]);
        let method = if head.method == Method::HEAD {
            "get".to_owned()
        } else {
            head.method.as_str().to_lowercase()
        };
        let operation = &DOCUMENT["paths"][route][method];
        let declared = operation["parameters"].as_array().into_iter().flatten();
        let known: Vec<_> = declared
            .filter(|it| it["in"] == "query")
            .filter_map(|it| it["name"].as_str())
            .collect();
        for (name, _) in &query.0 {
            if !known.contains(&name.as_str()) || query.all(name).count() > 1 {
                return Err(invalid(
                    excerpt(name),
                    &format!(
                        "is unknown or repeated; the parameters of this operation are {known:?}"
                    ),
                ));
            }
        }
        let body = Box::pin(caller.read_body(body)).await?;
        if operation["requestBody"].is_null() && !matches!(body.trim_ascii(), b"" | b"{}") {
            return Err(invalid("body", "must be empty for this operation"));
        }
        let (headers, warnings) =
            (head.headers, head.extensions.remove::<Warnings>().unwrap_or_default());
        warnings.0.lock().others.extend(unused_headers::warnings(
            &head.method,
            operation,
            &headers,
        ));
        let request = ApiRequest {
            caller,
            path,
            query,
            headers,
            body,
            operation,
            wants_values: false,
            warnings,
        };
        if request.headers.contains_key(header::IF_MATCH) {
            Box::pin(request.check_if_match(route)).await?;
        }
        Ok(ApiRequest { wants_values: request.switch("values")?, ..request })
    }
}

pub(super) fn invalid(field: &str, problem: &str) -> Problem {
    Problem(Status::invalid_argument(format!("{field}: {problem}")))
}

impl ApiRequest {
    /// Opens the task hub of the path. The answers contain payloads only if the caller has the role reader.
    pub(super) async fn hub(&self) -> Result<HubView, Problem> {
        Ok(self.caller.open(Call::ViewTaskHub, self.path.get("hub")).await?)
    }

    /// Opens the task hub of the path for an answer that consists of payloads.
    pub(super) async fn hub_with_payloads(&self) -> Result<HubView, Problem> {
        Ok(self.caller.open(Call::GetInstance, self.path.get("hub")).await?)
    }

    /// The id of the orchestration, entity or schedule.
    pub(super) fn id(&self) -> String {
        self.path.get("id").to_owned()
    }

    pub(super) fn limit(&self) -> Result<usize, Problem> {
        match self.query.optional("limit").map(str::parse) {
            None => Ok(DEFAULT_LIMIT),
            Some(Ok(limit @ 1..=LIMIT_MAX)) => Ok(limit),
            Some(_) => Err(invalid("limit", &format!("is out of range; use 1 to {LIMIT_MAX}"))),
        }
    }

    /// Reads a parameter of the query that is true or false. Default: false.
    pub(super) fn switch(&self, name: &str) -> Result<bool, Problem> {
        let value = self.query.optional(name).map_or(Ok(false), choice::switch);
        value.map_err(|_| invalid(name, "must be true or false"))
    }

    /// Whether the request asks only for a preview.
    pub(super) fn is_dry_run(&self) -> Result<bool, Problem> {
        self.require_value("dryRun")?;
        self.switch("dryRun")
    }

    /// Refuses an empty value of a parameter that guards a change. Otherwise an unset variable in a script would remove the guard.
    pub(super) fn require_value(&self, name: &str) -> Result<(), Problem> {
        if self.query.all(name).any(str::is_empty) {
            return Err(invalid(name, "has no value; add one, or remove the parameter"));
        }
        Ok(())
    }

    /// Returns an id of 32 hexadecimal digits that depends only on the header `Idempotency-Key`. Empty without a key.
    pub(super) fn id_from_key(&self) -> String {
        let key = self.headers.get(KEY_HEADER).filter(|key| !key.is_empty());
        key.map(|key| id_from_key(key.as_bytes())).unwrap_or_default()
    }

    pub(super) fn header_values(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.headers.get_all(name).iter().filter_map(|it| it.to_str().ok())
    }

    /// The header `Idempotency-Key`. An empty one is an error.
    pub(super) fn key(&self) -> Result<Option<IdempotencyKey>, Problem> {
        Ok(self
            .headers
            .get(KEY_HEADER)
            .map(|key| IdempotencyKey::new(key.as_bytes()))
            .transpose()?)
    }

    /// Like [`ApiRequest::json`], and frees the body, because the request may wait for a long time.
    pub(super) fn take_json<T: DeserializeOwned>(&mut self) -> Result<T, Problem> {
        let value = self.json();
        self.body = Bytes::new();
        value
    }

    pub(super) fn text(&self) -> Result<String, Problem> {
        file::decode(&self.body).map_err(|problem| invalid("body", problem))
    }

    /// Parses the body. An empty body counts as `{}`.
    pub(super) fn json<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        let body = self.text()?;
        let replaced = values::replace_twins(self.operation, &body)?;
        let body = replaced.as_ref().map_or(&*body, |it| it.get());
        let body = if body.is_empty() { b"{}" } else { body.as_bytes().trim_ascii() };
        // serde would also accept an array with the values of the fields.
        if !body.starts_with(b"{") {
            return Err(invalid("body", "must be a JSON object"));
        }
        let mut json = serde_json::Deserializer::from_slice(body);
        let value = serde_path_to_error::deserialize(&mut json).map_err(|error| {
            let field = Some(error.path().to_string()).filter(|path| path != "." && path != "?");
            let problem = error.inner().to_string();
            invalid(excerpt(field.as_deref().unwrap_or("body")), excerpt(&problem))
        })?;
        json.end().map(|()| value).map_err(|error| invalid("body", &error.to_string()))
    }

    /// Returns the body of an answer that has payloads.
    pub(super) fn body_of(&self, answer: impl Serialize) -> Response {
        if self.wants_values { values::with_twins(answer) } else { Json(answer).into_response() }
    }

    pub(super) fn warn(&self, warning: &str) {
        self.warnings.0.lock().others.push(warning.to_owned());
    }

    pub(super) async fn apply<O: Operation>(&self, operation: O) -> Result<O::Output, Problem> {
        let of_values = operation.warnings();
        let done = self.caller.apply(operation, self.path.get("hub")).await?;
        let mut sentences = self.warnings.0.lock();
        sentences.no_effect = done.no_effect;
        sentences.others.extend(done.warnings.into_iter().chain(of_values));
        Ok(done.output)
    }

    /// Applies an action to the orchestration of the path.
    pub(super) async fn act(&self, request: ActionRequest) -> Result<StatusCode, Problem> {
        self.apply_without_answer(InstanceAction { id: self.id(), request }).await
    }

    /// Makes a change whose answer has a body only with the parameter `result`.
    pub(super) async fn apply_with_optional_answer(
        &self,
        status: StatusCode,
        change: impl Operation<Output: Serialize>,
    ) -> Result<Response, Problem> {
        match self.switch("result")? {
            true => Ok((status, Json(self.apply(change).await?)).into_response()),
            false => Ok(self.apply_without_answer(change).await?.into_response()),
        }
    }

    /// Makes a change whose answer has no body.
    pub(super) async fn apply_without_answer(
        &self,
        change: impl Operation,
    ) -> Result<StatusCode, Problem> {
        self.apply(change).await.map(|_| StatusCode::NO_CONTENT)
    }
}
