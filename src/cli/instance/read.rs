//! Commands that show instances or wait for an instance.

use std::time::Duration;

use durahub_api::model::{Instance, InstanceStatus, Items, RetentionNote, Time, WaitingReason};
use durahub_proto::{ErrorReason, wire};
use tokio::time::Instant;

use super::{Until, show};
use crate::connect::{Output, Rpc};
use crate::failure::{Failure, Reason};
use crate::reconnect::{RETRY_INTERVAL, Reconnect};
use crate::rest::Rest;
use crate::{json, output};

/// With `--watch`, the command requests the instance again after this time. The protocol has no call that reports every
/// change.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// With `--watch`, the command asks what the instance waits for if the instance has not changed for this time.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// The first segment of the paths of instances.
pub(crate) const ORCHESTRATIONS: &str = "orchestrations";

pub(super) async fn get(
    rest: &Rest,
    output: Output,
    id: &str,
    payloads: bool,
) -> anyhow::Result<()> {
    print_instance(rest, output, &read_instance(rest, id, payloads).await?).await
}

/// The failure stays even without `payloads`.
pub(crate) async fn read_instance(
    rest: &Rest,
    id: &str,
    payloads: bool,
) -> Result<Instance, Failure> {
    let instance = rest.get(&[ORCHESTRATIONS, id]).read().await?;
    Ok(match payloads {
        true => instance,
        false => Instance { input: None, output: None, custom_status: None, ..instance },
    })
}

/// Prints an instance, and explains why it waits, or why it is kept. An explanation that cannot be read is omitted.
async fn print_instance(rest: &Rest, output: Output, instance: &Instance) -> anyhow::Result<()> {
    let waiting = waiting_reasons(rest, instance).await;
    let mut retention = None;
    if instance.status.has_ended() {
        let note = rest.get(&[ORCHESTRATIONS, &instance.instance_id, "retention"]).read().await;
        retention = note.ok().and_then(|it: RetentionNote| it.text);
    }
    if output == Output::Table {
        let retention = retention.map(|text| format!("\n{}\n", output::escape_controls(&text)));
        return output::print(
            &(show::details(instance, &waiting) + &retention.unwrap_or_default()),
        );
    }
    let mut json = show::to_json(instance, &waiting);
    if let Some(text) = retention {
        json["retention"] = text.into();
    }
    output::print_json(&json)
}

/// The result is empty if the instance has ended, or if the server cannot say what it waits for.
async fn waiting_reasons(rest: &Rest, instance: &Instance) -> Vec<WaitingReason> {
    if instance.status.has_ended() {
        return Vec::new();
    }
    let reasons = rest.get(&[ORCHESTRATIONS, &instance.instance_id, "waiting"]).read().await;
    reasons.map(|it: Items<_>| it.items).unwrap_or_default()
}

/// Reads an instance as the SDKs do. Unlike the REST API, their call can leave the payloads at the server.
pub(super) async fn get_state(
    rpc: &mut Rpc,
    id: &str,
    payloads: bool,
) -> Result<wire::OrchestrationState, Failure> {
    let request =
        wire::GetInstanceRequest { instance_id: id.to_owned(), get_inputs_and_outputs: payloads };
    let response = rpc.get_instance(request).await?.into_inner();
    response.orchestration_state.filter(|_| response.exists).ok_or_else(|| {
        let text = format!("there is no instance {}", output::escape_controls(id));
        Failure::new(Reason::NotFound, text).because(ErrorReason::InstanceNotFound)
    })
}

impl Until {
    fn is_reached_by(self, instance: &Instance) -> bool {
        match self {
            Until::Start => instance.status != InstanceStatus::Pending,
            Until::End => instance.status.has_ended(),
        }
    }
}

/// Waits until an instance has started or ended, then prints the instance.
pub(super) async fn wait(
    rest: &Rest,
    output: Output,
    id: &str,
    until: Until,
    timeout: Option<Duration>,
) -> anyhow::Result<()> {
    let call = async {
        let mut reconnect = Reconnect::default();
        loop {
            match wait_once(rest, id, until).await {
                Ok(Some(instance)) => return Ok::<_, Failure>(instance),
                Ok(None) => tokio::time::sleep(RETRY_INTERVAL).await,
                Err(failure) => reconnect.wait_after(failure).await?,
            }
        }
    };
    let limit = timeout.unwrap_or(Duration::MAX);
    let instance =
        tokio::time::timeout(limit, call).await.map_err(|_| timed_out(id, until, limit))??;
    print_instance(rest, output, &instance).await?;
    check_completed(&instance, until)
}

/// The server responds when the instance has reached the state. `None` if the server ends the wait earlier.
async fn wait_once(rest: &Rest, id: &str, until: Until) -> Result<Option<Instance>, Failure> {
    if until == Until::End {
        let response = rest.get(&[ORCHESTRATIONS, id]).wait(Duration::MAX).send().await?;
        return (response.status == 200).then(|| json::decode(&response.body)).transpose();
    }
    // With a mistyped id, the server would wait for the instance to be created.
    read_instance(rest, id, false).await?;
    let request = wire::GetInstanceRequest { instance_id: id.to_owned(), ..Default::default() };
    rest.rpc().wait_for_instance_start(request).await?;
    read_instance(rest, id, true).await.map(Some)
}

/// Prints the instance after each change, until it has started or ended.
pub(super) async fn watch(
    rest: &Rest,
    output: Output,
    id: &str,
    until: Until,
    payloads: bool,
    timeout: Option<Duration>,
) -> anyhow::Result<()> {
    let limit = timeout.unwrap_or(Duration::MAX);
    tokio::time::timeout(limit, print_changes(rest, output, id, until, payloads))
        .await
        .map_err(|_| timed_out(id, until, limit))?
}

/// Prints the instance after each change: as a line of text, or as a JSON object on one line. If the instance does not
/// change for a while, prints what it waits for.
async fn print_changes(
    rest: &Rest,
    output: Output,
    id: &str,
    until: Until,
    payloads: bool,
) -> anyhow::Result<()> {
    let (mut reconnect, mut printed) = (Reconnect::default(), None);
    let (mut asked, mut waiting) = (Instant::now(), String::new());
    loop {
        let instance = match read_instance(rest, id, payloads).await {
            Ok(instance) => instance,
            Err(failure) => {
                reconnect.wait_after(failure).await?;
                continue;
            }
        };
        reconnect = Reconnect::default();
        let print = |reasons: &[WaitingReason], lines: String| match output {
            Output::Table => output::print(&lines),
            Output::Json => output::print(&format!("{}\n", show::to_json(&instance, reasons))),
        };
        let state = Some(show::to_json(&instance, &[]));
        if printed != state {
            print(&[], status_line(&instance))?;
            (printed, asked, waiting) = (state, Instant::now(), String::new());
        } else if asked.elapsed() >= QUIET_TIME {
            asked = Instant::now();
            let reasons = waiting_reasons(rest, &instance).await;
            // Compare the texts without their digits, because the durations in them change all the time.
            let texts = reasons.iter().map(|reason| reason.text.as_str()).collect::<String>();
            let texts = texts.replace(|c: char| c.is_ascii_digit(), "");
            if std::mem::replace(&mut waiting, texts) != waiting {
                let lines = reasons.iter().map(|it| line(Time::now(), &instance, &it.text));
                print(&reasons, lines.collect())?;
            }
        }
        if until.is_reached_by(&instance) {
            return check_completed(&instance, until);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Formats an instance as one line: the time of the last change, the status, and the failure, output or custom status.
fn status_line(instance: &Instance) -> String {
    let failure = instance.failure.as_ref().map(show::failure_text);
    let details = failure.as_ref().or(instance.output.as_ref()).or(instance.custom_status.as_ref());
    line(instance.last_updated_at, instance, details.map_or("", String::as_str))
}

fn line(at: Time, instance: &Instance, details: &str) -> String {
    let (at, status) = (output::time(at), output::status_name(instance.status));
    let line = format!("{at}  {status:11}  {}", output::escape_controls(details));
    format!("{}\n", line.trim_end())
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
    let status = state.status;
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
