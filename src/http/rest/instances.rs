//! Operations on orchestrations.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use durahub_api::Call;
use durahub_api::actions::{
    ActionRequest, CancelOptions, PurgeOptions, RaiseOptions, ReasonRequest, RestartOptions,
    TerminateOptions,
};
use durahub_api::changes::{EventRequest, InstanceAction, SendEvent, StartInstance, StartRequest};
use durahub_api::model::{
    Action, Count, HeldTurn, HistoryEvent, Instance, InstancePage, Items, RetentionNote,
    SearchOptions, SentEvent, Step, StepDetails, StepKind, WaitingReason, Watched as _,
};
use tonic::{Code, Status};
use utoipa_axum::routes;

use super::conditional::with_tag;
use super::request::{ApiRequest, invalid};
use super::waits::{Started, Waited};
use super::{Answer, Problem, Routes};
use crate::{download, export};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_orchestrations, start_orchestration))
        .routes(routes!(get_orchestration, start_orchestration_with_id, purge_orchestration))
        .routes(routes!(count_orchestrations))
        .routes(routes!(export_orchestrations))
        .routes(routes!(list_waiting_reasons))
        .routes(routes!(explain_retention))
        .routes(routes!(get_held_turn))
        .routes(routes!(list_steps))
        .routes(routes!(get_step))
        .routes(routes!(list_children))
        .routes(routes!(list_history_events))
        .routes(routes!(get_payload))
        .routes(routes!(raise_event))
        .routes(routes!(suspend_orchestration))
        .routes(routes!(resume_orchestration))
        .routes(routes!(cancel_orchestration))
        .routes(routes!(terminate_orchestration))
        .routes(routes!(rewind_orchestration))
        .routes(routes!(restart_orchestration))
}

/// Lists the orchestrations that match a filter, newest first.
#[utoipa::path(get, path = "/hubs/{hub}/orchestrations", tag = "Orchestrations",
    params(("q", Query), ("limit", Query), ("page", Query), ("oldestFirst", Query), ("payloads", Query)),
    responses((status = 200, body = InstancePage)))]
async fn list_orchestrations(request: ApiRequest) -> Answer<InstancePage> {
    let (query, page) = (request.query.get("q"), request.query.get("page"));
    let hub = request.hub().await?;
    let options = SearchOptions {
        oldest_first: request.switch("oldestFirst")?,
        payloads: request.switch("payloads")?,
        newest: None,
    };
    let found = hub.search(query, page, request.limit()?, options).await?;
    let notes = hub.filter_notes(query, page.is_empty() && found.items.is_empty()).await;
    Ok(Json(InstancePage { notes, ..found }))
}

/// Counts the orchestrations that match a filter.
#[utoipa::path(get, path = "/hubs/{hub}/count", tag = "Orchestrations",
    params(("q", Query), ("page", Query)), responses((status = 200, body = Count)))]
async fn count_orchestrations(request: ApiRequest) -> Answer<Count> {
    Ok(Json(request.hub().await?.count(request.query.get("q"), request.query.get("page")).await?))
}

/// Downloads all orchestrations that match a filter.
///
/// In CSV, an apostrophe precedes each text that a spreadsheet would read as a formula, a number or a date.
#[utoipa::path(get, path = "/hubs/{hub}/export", tag = "Orchestrations", params(("q", Query), ("format", Query)),
    responses((status = 200, content((Vec<Instance> = "application/json"), (String = "text/csv")))))]
async fn export_orchestrations(request: ApiRequest) -> Result<Response, Problem> {
    Ok(export::respond(request.hub().await?, request.query.get("q"), request.query.get("format"))
        .await?)
}

/// Starts an orchestration.
///
/// The id is random, or a hash of the header `Idempotency-Key`. With this header, the request is safe to repeat. With
/// `Prefer: wait`, the answer has the output or the failure.
#[utoipa::path(post, path = "/hubs/{hub}/orchestrations", tag = "Orchestrations",
    params(("Idempotency-Key", Header), ("Prefer", Header), ("values", Query)), request_body = StartRequest,
    responses((status = 201, body = Started), (status = 200, body = Started, description = "A repeated request."),
        (status = 202, body = Started)))]
async fn start_orchestration(request: ApiRequest) -> Result<Response, Problem> {
    start(request.id_from_key(), request).await
}

/// Starts an orchestration with a chosen id.
///
/// Without `replace`, the request is safe to repeat while the instance exists, and with `Idempotency-Key` also afterwards. A
/// different request with the same id fails with 409. With `Prefer: wait`, the answer has the output or the failure.
#[utoipa::path(put, path = "/hubs/{hub}/orchestrations/{id}", tag = "Orchestrations",
    params(("Idempotency-Key", Header), ("Prefer", Header), ("values", Query)), request_body = StartRequest,
    responses((status = 201, body = Started), (status = 200, body = Started, description = "A repeated request."),
        (status = 202, body = Started)))]
async fn start_orchestration_with_id(request: ApiRequest) -> Result<Response, Problem> {
    start(request.id(), request).await
}

async fn start(id: String, mut request: ApiRequest) -> Result<Response, Problem> {
    // An empty key gets only a warning.
    let key = request.key().ok().flatten();
    let (time, body) = (request.take_wait_time(), request.take_json()?);
    let started = Box::pin(request.apply(StartInstance { id, request: body, key })).await?;
    let status = if started.is_repeated { StatusCode::OK } else { StatusCode::CREATED };
    let id = started.instance_id;
    let (Some(time), Some(run)) = (time, started.run) else {
        return Ok((status, Json(Started::new(id))).into_response());
    };
    let wait = async {
        let hub = Box::pin(request.caller.view(request.path.get("hub"))).await?;
        request.wait_for_end(&hub, &id, Some(&run), time).await
    };
    Ok(match wait.await {
        Ok(Waited::Ended(instance)) => {
            (status, request.body_of(Started::from(*instance))).into_response()
        }
        Ok(Waited::Unfinished(response)) => response,
        // The header `Location` of a 202 could lead to the result of another start.
        Err(Problem(error)) if error.code() == Code::NotFound => {
            request.warn("the instance has started; it has since been deleted or replaced, so its result is unknown");
            (status, Json(Started::new(id))).into_response()
        }
        // After an error, the caller would think that nothing has started.
        Err(_) => request.unfinished(Started::new(id)),
    })
}

/// Returns an orchestration with its payloads.
///
/// With `Prefer: wait`, the request waits for its end. If it also has `If-None-Match`, it waits for a change of the status, the
/// execution or the custom status.
#[utoipa::path(get, path = "/hubs/{hub}/orchestrations/{id}", tag = "Orchestrations",
    params(("If-None-Match", Header), ("Prefer", Header), ("values", Query)),
    responses((status = 200, body = Instance), (status = 202, body = Started), (status = 304)))]
async fn get_orchestration(mut request: ApiRequest) -> Result<Response, Problem> {
    let (hub, id) = (Box::pin(request.hub()).await?, request.id());
    match (request.known_tags(), request.take_wait_time()) {
        (None, Some(time)) => Ok(match request.wait_for_end(&hub, &id, None, time).await? {
            Waited::Ended(instance) => with_tag(instance.tag(), request.body_of(instance)),
            Waited::Unfinished(response) => response,
        }),
        (known, time) => request.read_if_changed::<Instance>(&hub, known, time).await,
    }
}

/// Explains why an orchestration waits.
#[utoipa::path(get, path = "/hubs/{hub}/orchestrations/{id}/waiting", tag = "Orchestrations",
    responses((status = 200, body = Items<WaitingReason>)))]
async fn list_waiting_reasons(request: ApiRequest) -> Answer<Items<WaitingReason>> {
    let (hub, id) = (request.hub().await?, request.id());
    hub.find_instance(&id).await?.ok_or_else(|| hub.no_instance(&id))?;
    Ok(Json(hub.waiting_reasons(&id).await?.into()))
}

/// Explains why retention keeps an ended orchestration.
#[utoipa::path(get, path = "/hubs/{hub}/orchestrations/{id}/retention", tag = "Orchestrations",
    responses((status = 200, body = RetentionNote)))]
async fn explain_retention(request: ApiRequest) -> Answer<RetentionNote> {
    let (hub, id) = (request.hub().await?, request.id());
    hub.find_instance(&id).await?.ok_or_else(|| hub.no_instance(&id))?;
    Ok(Json(RetentionNote { text: hub.retention_note(&id).await }))
}

/// Returns the turn for which an orchestration is held, so that new code can try it. Requires the role reader.
#[utoipa::path(get, path = "/hubs/{hub}/orchestrations/{id}/held-turn", tag = "Orchestrations",
    responses((status = 200, body = HeldTurn)))]
async fn get_held_turn(request: ApiRequest) -> Answer<HeldTurn> {
    Ok(Json(request.hub_with_payloads().await?.held_turn(&request.id()).await?))
}

/// Lists the steps of an execution, without payloads.
#[utoipa::path(get, path = "/hubs/{hub}/orchestrations/{id}/steps", tag = "Orchestrations",
    params(("limit", Query), ("page", Query), ("execution", Query)), responses((status = 200, body = Items<Step>)))]
async fn list_steps(request: ApiRequest) -> Answer<Items<Step>> {
    steps(&request, |_| true).await
}

/// Lists the steps that have started child orchestrations.
#[utoipa::path(get, path = "/hubs/{hub}/orchestrations/{id}/children", tag = "Orchestrations",
    params(("limit", Query), ("page", Query), ("execution", Query)), responses((status = 200, body = Items<Step>)))]
async fn list_children(request: ApiRequest) -> Answer<Items<Step>> {
    steps(&request, |step| step.kind == StepKind::Child).await
}

async fn steps(request: &ApiRequest, is_wanted: fn(&&Step) -> bool) -> Answer<Items<Step>> {
    let run = request
        .hub()
        .await?
        .execution_with_leases(&request.id(), request.query.get("execution"))
        .await?;
    Ok(Json(run.page(request.query.number("page")?, request.limit()?, is_wanted)))
}

/// Returns a step with its input, its output and its error.
#[utoipa::path(get, path = "/hubs/{hub}/orchestrations/{id}/steps/{step}", tag = "Orchestrations",
    params(("execution", Query), ("values", Query)), responses((status = 200, body = StepDetails)))]
async fn get_step(request: ApiRequest) -> Result<Response, Problem> {
    let hub = request.hub().await?;
    let run = hub.execution_with_leases(&request.id(), request.query.get("execution")).await?;
    Ok(request.body_of(hub.step(&run, request.path.number("step")?).await?))
}

/// Lists the raw events of an execution. Requires the role reader.
#[utoipa::path(get, path = "/hubs/{hub}/orchestrations/{id}/history", tag = "Orchestrations",
    params(("limit", Query), ("page", Query), ("execution", Query)), responses((status = 200, body = Items<HistoryEvent>)))]
async fn list_history_events(request: ApiRequest) -> Answer<Items<HistoryEvent>> {
    let hub = request.hub_with_payloads().await?;
    let run = hub.execution_by_id(&request.id(), request.query.get("execution")).await?;
    let items = hub.events(&run, request.query.number("page")?, request.limit()?).await?;
    let next = items.last().map(|last| last.index + 1).filter(|next| *next < run.event_count);
    Ok(Json(Items { items, next: next.map(|next| next.to_string()) }))
}

/// Returns a payload exactly as it is stored. Requires the role reader.
#[utoipa::path(get, path = "/hubs/{hub}/orchestrations/{id}/payloads/{payload}", tag = "Orchestrations",
    responses((status = 200, body = String, content_type = "text/plain")))]
async fn get_payload(request: ApiRequest) -> Result<Response, Problem> {
    let instance = request.hub_with_payloads().await?.instance(&request.id()).await?;
    let (name, payload) = match request.path.get("payload") {
        "input" => ("input", instance.input),
        "output" => ("output", instance.output),
        "status" => ("status", instance.custom_status),
        _ => return Err(invalid("payload", "must be input, output or status")),
    };
    Ok(download(
        name,
        payload.ok_or_else(|| Status::not_found(format!("the instance has no {name}")))?,
    ))
}

/// Raises an external event.
///
/// With the header `Idempotency-Key`, the event counts once, and the request is safe to repeat. With `start`, the event also
/// starts its orchestration unless it runs.
#[utoipa::path(post, path = "/hubs/{hub}/orchestrations/{id}/events/{event}", tag = "Orchestrations",
    params(("Idempotency-Key", Header)), request_body = EventRequest,
    responses((status = 204), (status = 200, body = SentEvent, description = "An event with `start`.")))]
async fn raise_event(request: ApiRequest) -> Result<Response, Problem> {
    let (name, key) = (request.path.get("event").to_owned(), request.key()?);
    let event: EventRequest = request.json()?;
    let has_start = event.start.is_some();
    if key.is_none() && !has_start {
        let options = RaiseOptions { event: name, input: event.input };
        return Ok(request.act(ActionRequest::Raise(options)).await?.into_response());
    }
    // Programs can send many events with a key, so only those of the command line get an audit line.
    let call =
        if has_start || request.caller.is_forwarded() { Call::SendEvent } else { Call::RaiseEvent };
    let sent =
        request.apply(SendEvent { call, id: request.id(), name, request: event, key }).await?;
    Ok(if has_start { Json(sent).into_response() } else { StatusCode::NO_CONTENT.into_response() })
}

/// Suspends an orchestration.
#[utoipa::path(post, path = "/hubs/{hub}/orchestrations/{id}/suspend", tag = "Orchestrations",
    request_body = ReasonRequest, responses((status = 204)))]
async fn suspend_orchestration(request: ApiRequest) -> Result<StatusCode, Problem> {
    request.act(request.json::<ReasonRequest>()?.for_action(Action::Suspend)?).await
}

/// Resumes a suspended orchestration.
#[utoipa::path(post, path = "/hubs/{hub}/orchestrations/{id}/resume", tag = "Orchestrations",
    request_body = ReasonRequest, responses((status = 204)))]
async fn resume_orchestration(request: ApiRequest) -> Result<StatusCode, Problem> {
    request.act(request.json::<ReasonRequest>()?.for_action(Action::Resume)?).await
}

/// Repeats the failed steps of a failed orchestration.
///
/// The request fails if new steps have followed the failure. The preview shows this beforehand.
#[utoipa::path(post, path = "/hubs/{hub}/orchestrations/{id}/rewind", tag = "Orchestrations",
    request_body = ReasonRequest, responses((status = 204)))]
async fn rewind_orchestration(request: ApiRequest) -> Result<StatusCode, Problem> {
    request.act(request.json::<ReasonRequest>()?.for_action(Action::Rewind)?).await
}

/// Cancels an orchestration and its descendants.
///
/// No further step starts. After the running steps, the orchestration is terminated, and its handler starts. The request
/// returns at once, and is safe to repeat. It fails with 409 if the orchestration has ended without a cancellation.
#[utoipa::path(post, path = "/hubs/{hub}/orchestrations/{id}/cancel", tag = "Orchestrations",
    request_body = CancelOptions, responses((status = 204)))]
async fn cancel_orchestration(request: ApiRequest) -> Result<StatusCode, Problem> {
    request.act(ActionRequest::Cancel(request.json()?)).await
}

/// Requests the termination of an orchestration. The status changes a moment later.
#[utoipa::path(post, path = "/hubs/{hub}/orchestrations/{id}/terminate", tag = "Orchestrations",
    request_body = TerminateOptions, responses((status = 204)))]
async fn terminate_orchestration(request: ApiRequest) -> Result<StatusCode, Problem> {
    request.act(ActionRequest::Terminate(request.json()?)).await
}

/// Runs an ended orchestration again from its beginning, with the same input.
#[utoipa::path(post, path = "/hubs/{hub}/orchestrations/{id}/restart", tag = "Orchestrations",
    request_body = RestartOptions, responses((status = 200, body = Started)))]
async fn restart_orchestration(request: ApiRequest) -> Answer<Started> {
    let restart =
        InstanceAction { id: request.id(), request: ActionRequest::Restart(request.json()?) };
    Ok(Json(Started::new(request.apply(restart).await?)))
}

/// Purges an ended orchestration.
#[utoipa::path(delete, path = "/hubs/{hub}/orchestrations/{id}", tag = "Orchestrations",
    params(("recursive", Query)), responses((status = 204)))]
async fn purge_orchestration(request: ApiRequest) -> Result<StatusCode, Problem> {
    let recursive = request.switch("recursive")?;
    request.act(ActionRequest::Purge(PurgeOptions { recursive })).await
}
