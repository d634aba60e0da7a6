//! Commands that show instances or wait for an instance.

use std::time::Duration;

use durahub_proto::own::instance_service_client::InstanceServiceClient;
use durahub_proto::own::{
    self, GetWaitingReasonsResponse as Notes, Instance, InstanceStatus, WaitingReason,
};
use durahub_proto::{ErrorReason, wire};
use serde_json::Value;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::Until;
use crate::api::model::{Ending, Hold};
use crate::cli::connect::{Connection, Output, Rpc, durable_task_client};
use crate::cli::failure::{Failure, Reason};
use crate::cli::output;
use crate::clock;
use crate::engine::time::timestamp;
use crate::telemetry::logs;

/// With `--watch`, the command requests the instance again after this time. The protocol has no call that reports every
/// change.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// While the server cannot be reached, the command repeats its call after this time.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// With `--watch`, the command asks what the instance waits for if the instance has not changed for this time.
const QUIET_TIME: Duration = Duration::from_secs(1);

pub(super) async fn get(
    connection: Connection,
    output: Output,
    id: &str,
    payloads: bool,
) -> anyhow::Result<()> {
    let mut rpc = durable_task_client(connection.clone());
    let mut state = get_state(&mut rpc, id, payloads).await?;
    add_failure(&mut rpc, &mut state).await;
    let notes = explain(connection, id).await;
    print_instance(output, &state, &notes)
}

/// Adds the failure details to a failed instance. This needs a second call, because the server sends the details only
/// together with the payloads. If that call fails, `state` stays unchanged.
async fn add_failure(rpc: &mut Rpc, state: &mut Instance) {
    if state.status() == InstanceStatus::Failed && state.failure.is_none() {
        let complete = get_state(rpc, &state.instance_id, true).await;
        state.failure = complete.ok().and_then(|state| state.failure);
    }
}

fn print_instance(output: Output, state: &Instance, notes: &Notes) -> anyhow::Result<()> {
    let retention = Some(&notes.retention).filter(|text| !text.is_empty());
    match output {
        Output::Table => {
            let retention = retention.map(|text| format!("\n{}\n", output::escape_controls(text)));
            let trace =
                hold_in(notes).and_then(|it| it.failure.stack_trace).map(|it| stack_trace(&it));
            output::print(
                &(output::instance(state, &notes.reasons, &ending_in(notes).unwrap_or_default())
                    + &trace.unwrap_or_default()
                    + &retention.unwrap_or_default()),
            )
        }
        Output::Json => {
            let mut json = instance_json(state, &notes.reasons);
            if let Some(text) = retention {
                json["retention"] = text.as_str().into();
            }
            if let Some(ending) = ending_in(notes) {
                json["ending"] = serde_json::json!(ending);
            }
            if let Some(hold) = hold_in(notes) {
                json["hold"] = serde_json::json!(hold);
            }
            output::print_json(&json)
        }
    }
}

fn hold_in(notes: &Notes) -> Option<Hold> {
    serde_json::from_str(&notes.hold_json).ok()
}

fn stack_trace(trace: &str) -> String {
    let lines = trace
        .lines()
        .map(|line| format!("  {}\n", output::escape_controls(&line.replace('\t', "  "))));
    format!("\nStack trace:\n{}", String::from_iter(lines))
}

fn instance_json(state: &Instance, waiting: &[WaitingReason]) -> Value {
    let mut json = output::instance_json(state);
    if !waiting.is_empty() {
        json["waitingFor"] = waiting.iter().map(output::waiting_json).collect();
    }
    json
}

/// Returns what an instance waits for. The result is empty if the instance has ended, or if the server cannot say it.
async fn waiting_reasons(connection: Connection, state: &Instance) -> Vec<WaitingReason> {
    if has_ended(state) {
        Vec::new()
    } else {
        explain(connection, &state.instance_id).await.reasons
    }
}

pub(in crate::cli) fn ending_in(notes: &Notes) -> Option<Ending> {
    serde_json::from_str(&notes.ending_json).ok()
}

pub(super) async fn ending_of(connection: Connection, id: &str) -> Ending {
    ending_in(&explain(connection, id).await).unwrap_or_default()
}

pub(in crate::cli) async fn explain(connection: Connection, id: &str) -> Notes {
    let request =
        own::GetWaitingReasonsRequest { instance_id: id.to_owned(), checks_descendants: false };
    let response = InstanceServiceClient::new(connection).get_waiting_reasons(request).await;
    response.map(tonic::Response::into_inner).unwrap_or_default()
}

pub(super) async fn get_state(
    rpc: &mut Rpc,
    id: &str,
    payloads: bool,
) -> Result<Instance, Failure> {
    let response = rpc.get_instance(get_request(id, payloads)).await?.into_inner();
    existing_state(id, response)
}

fn get_request(id: &str, payloads: bool) -> wire::GetInstanceRequest {
    wire::GetInstanceRequest { instance_id: id.to_owned(), get_inputs_and_outputs: payloads }
}

fn existing_state(id: &str, response: wire::GetInstanceResponse) -> Result<Instance, Failure> {
    let state = if response.exists { response.orchestration_state } else { None };
    state.map(Instance::from).ok_or_else(|| {
        Failure::new(
            Reason::NotFound,
            format!("there is no instance {}", output::escape_controls(id)),
        )
        .because(ErrorReason::InstanceNotFound)
    })
}

/// Repeats calls while the server cannot be reached, for example because it restarts. The first problem is reported on
/// standard error.
#[derive(Default)]
pub(in crate::cli) struct Reconnect {
    is_reported: bool,
}

impl Reconnect {
    /// Pauses before a retry if `status` means that the server is unreachable. Returns any other status as an error.
    pub(in crate::cli) async fn wait_after(&mut self, status: Status) -> Result<(), Failure> {
        // A status with a `source` is a transport error, not a response of the server.
        let is_interrupted =
            status.code() == Code::Unavailable || std::error::Error::source(&status).is_some();
        if !is_interrupted {
            return Err(status.into());
        }
        if !std::mem::replace(&mut self.is_reported, true) {
            logs::print_error(&format!("{}; trying again\n", Failure::from(status)));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
        Ok(())
    }
}

/// Waits until an instance has started or ended, then prints the instance. The command does not poll: the server
/// responds to the call when the instance has reached this state.
pub(super) async fn wait(
    connection: Connection,
    output: Output,
    id: &str,
    until: Until,
    timeout: Option<Duration>,
) -> anyhow::Result<()> {
    let mut rpc = durable_task_client(connection.clone());
    let call = async {
        let (mut reconnect, mut is_known) = (Reconnect::default(), false);
        loop {
            let request = get_request(id, is_known);
            let response = match until {
                // First check that the instance exists. With a mistyped id, the server would keep waiting for the
                // instance to be created.
                _ if !is_known => rpc.get_instance(request).await,
                Until::Start => rpc.wait_for_instance_start(request).await,
                Until::End => rpc.wait_for_instance_completion(request).await,
            };
            match response {
                Ok(response) => {
                    let state = existing_state(id, response.into_inner())?;
                    if std::mem::replace(&mut is_known, true) {
                        return Ok::<_, Failure>(state);
                    }
                }
                Err(status) => reconnect.wait_after(status).await?,
            }
        }
    };
    let state = match timeout {
        None => call.await?,
        Some(time) => {
            tokio::time::timeout(time, call).await.map_err(|_| timed_out(id, until, time))??
        }
    };
    let notes = match state.status() {
        InstanceStatus::Failed | InstanceStatus::Terminated => explain(connection, id).await,
        _ => Notes::default(),
    };
    print_instance(output, &state, &notes)?;
    check_completed(&state, until)
}

/// Prints the instance after each change, until it has started or ended.
pub(super) async fn watch(
    connection: Connection,
    output: Output,
    id: &str,
    until: Until,
    payloads: bool,
    timeout: Option<Duration>,
) -> anyhow::Result<()> {
    let limit = timeout.unwrap_or(Duration::MAX);
    tokio::time::timeout(limit, print_changes(connection, output, id, until, payloads))
        .await
        .map_err(|_| timed_out(id, until, limit))?
}

/// Prints the instance after each change: as a line of text, or as a JSON object on one line. If the instance does not
/// change for a while, prints what it waits for.
async fn print_changes(
    connection: Connection,
    output: Output,
    id: &str,
    until: Until,
    payloads: bool,
) -> anyhow::Result<()> {
    let mut rpc = durable_task_client(connection.clone());
    let mut reconnect = Reconnect::default();
    let mut printed: Option<Instance> = None;
    let (mut asked, mut waiting) = (Instant::now(), String::new());
    loop {
        let state = match rpc.get_instance(get_request(id, payloads)).await {
            Ok(response) => {
                reconnect = Reconnect::default();
                Some(existing_state(id, response.into_inner())?)
            }
            Err(status) => reconnect.wait_after(status).await.map(|()| None)?,
        };
        if let Some(mut state) = state {
            add_failure(&mut rpc, &mut state).await;
            let is_reached = match until {
                Until::Start => state.status() != InstanceStatus::Pending,
                Until::End => has_ended(&state),
            };
            if printed.as_ref() != Some(&state) {
                match output {
                    Output::Table => output::print(&status_line(&state))?,
                    Output::Json => output::print(&format!("{}\n", instance_json(&state, &[])))?,
                }
                (asked, waiting) = (Instant::now(), String::new());
            } else if asked.elapsed() >= QUIET_TIME {
                asked = Instant::now();
                let reasons = waiting_reasons(connection.clone(), &state).await;
                // Compare the texts without their digits, because the durations in them change all the time.
                let texts = reasons.iter().map(|reason| reason.text.as_str()).collect::<String>();
                let texts = texts.replace(|c: char| c.is_ascii_digit(), "");
                if std::mem::replace(&mut waiting, texts) != waiting {
                    match output {
                        Output::Table => output::print(&waiting_lines(&state, &reasons))?,
                        Output::Json => {
                            output::print(&format!("{}\n", instance_json(&state, &reasons)))?;
                        }
                    }
                }
            }
            if is_reached {
                return check_completed(&state, until);
            }
            printed = Some(state);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Formats an instance as one line: the time of the last change, the status, and the failure, output or custom status.
fn status_line(state: &Instance) -> String {
    let at = output::time(state.last_updated.as_ref());
    let failure = state.failure.as_ref().map(output::failure_text);
    let details = failure.as_ref().or(state.output.as_ref()).or(state.custom_status.as_ref());
    line(&at, state, details.map_or("", String::as_str))
}

/// Formats what an instance waits for, with one line for each reason.
fn waiting_lines(state: &Instance, reasons: &[WaitingReason]) -> String {
    let now = output::time(Some(&timestamp(clock::now())));
    reasons.iter().map(|reason| line(&now, state, &reason.text)).collect()
}

fn line(at: &str, state: &Instance, details: &str) -> String {
    let status = output::status_name(state.status());
    let line = format!("{at}  {status:11}  {}", output::escape_controls(details));
    format!("{}\n", line.trim_end())
}

pub(super) fn has_ended(state: &Instance) -> bool {
    use InstanceStatus::{Canceled, Completed, Failed, Terminated};
    matches!(state.status(), Canceled | Completed | Failed | Terminated)
}

fn timed_out(id: &str, until: Until, time: Duration) -> Failure {
    let awaited = if until == Until::Start { "started" } else { "ended" };
    let time = humantime::format_duration(time);
    Failure::new(
        Reason::TimedOut,
        format!("instance {} has not {awaited} after {time}", output::escape_controls(id)),
    )
}

/// Returns an error if the instance has ended with another status than `Completed`. Scripts use the exit code to detect
/// this.
fn check_completed(state: &Instance, until: Until) -> anyhow::Result<()> {
    let status = state.status();
    if until == Until::Start || status == InstanceStatus::Completed {
        return Ok(());
    }
    let text = format!(
        "instance {} has ended with status {}",
        output::escape_controls(&state.instance_id),
        output::status_name(status)
    );
    Err(Failure::new(Reason::NotCompleted, text).into())
}
