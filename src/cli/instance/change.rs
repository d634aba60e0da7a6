//! Commands that start or change instances.

use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, anyhow};
use durahub_api::actions::{
    CancelOptions, LATE_STOP_NOTE, NoEffect, RestartOptions, ResumeOptions, SuspendOptions,
    TerminateOptions, no_effect_with,
};
use durahub_api::changes::WaivedHandler;
use durahub_api::model::{Action, Instance, InstanceStatus};
use durahub_base::input::{file, payload};
use durahub_proto::{ErrorReason, Text, wire};
use serde::Serialize;
use serde_json::json;
use tonic::{Code, Status};

use super::read::{ORCHESTRATIONS, read_instance};
use super::{Input, StartArgs, Until, read, statuses};
use crate::connect::{MAX_MESSAGE, Output, Rpc, ServerArgs};
use crate::failure::{Failure, Reason};
use crate::rest::{Rest, RestCall};
use crate::{json, output};

/// The rest of a message is for the other fields of the request.
const PAYLOAD_BYTES: usize = MAX_MESSAGE - (64 << 10);

impl Input {
    /// Reads the payload. Returns `None` if the arguments contain no payload.
    pub(crate) fn payload(self) -> anyhow::Result<Option<Text>> {
        let Some(path) = self.input_file else { return Ok(self.input.map(Text::from)) };
        let name = format!("--input-file {}", path.display());
        let text = if path == Path::new("-") {
            let mut bytes = Vec::new();
            std::io::stdin().lock().read_to_end(&mut bytes).context("read standard input")?;
            file::decode(&bytes).map_err(str::to_owned)
        } else {
            file::read(&path)
        };
        let text = text.map_err(|problem| anyhow!("{name} {problem}"))?;
        // The server would end the connection before it could name its limit.
        if text.len() > PAYLOAD_BYTES {
            let text = format!(
                "{name}: takes {} bytes, the limit of this command is {PAYLOAD_BYTES}, and that of the server is usually lower \
                 (limits.max_payload_bytes); send less, or keep the data elsewhere and send a reference",
                text.len()
            );
            return Err(Failure::new(Reason::Refused, text)
                .because(ErrorReason::InvalidRequest)
                .into());
        }
        if let Some(problem) = payload::problem(&name, &text).filter(|_| !self.raw) {
            let text = format!("{problem}; correct the file, or add --raw to send it as it is");
            return Err(Failure::usage(text).into());
        }
        Ok(Some(text.into()))
    }
}

pub(super) async fn start(rest: &Rest, server: &ServerArgs, args: StartArgs) -> anyhow::Result<()> {
    let (mut rpc, output) = (rest.rpc(), server.output);
    let StartArgs { name, id, input, version_name, at, tags, mut replace, watch } = args;
    let may_replace = !replace.is_empty();
    if replace.iter().any(|status| !status.has_ended()) {
        // The server rejects a reuse policy that lists an active status but not `Terminated` (R2.19).
        replace.push(InstanceStatus::Terminated);
    }
    let request = wire::CreateInstanceRequest {
        instance_id: id.unwrap_or_default(),
        name,
        version: version_name.map(Text::from),
        input: input.payload()?,
        scheduled_start_timestamp: at,
        // Without a policy, the server would replace an ended instance (R2.15). With an empty policy, it replaces none
        // (R2.17).
        orchestration_id_reuse_policy: Some(wire::OrchestrationIdReusePolicy {
            replaceable_status: statuses(&replace),
            ..Default::default()
        }),
        tags: tags.into_iter().collect(),
        ..Default::default()
    };
    let id = match rpc.start_instance(request.clone()).await {
        Err(status) if status.code() == Code::AlreadyExists && !may_replace => {
            accept_existing(&mut rpc, &request, status, server.idempotent).await?;
            request.instance_id
        }
        answer => answer.map_err(Failure::from)?.into_inner().instance_id,
    };
    if watch.watch {
        return read::watch(rest, output, &id, Until::End, true, watch.timeout).await;
    }
    print_id(output, &id)
}

/// Fails for an instance id that is already in use, unless `--idempotent` finds the instance of an equal request.
async fn accept_existing(
    rpc: &mut Rpc,
    request: &wire::CreateInstanceRequest,
    status: Status,
    is_idempotent: bool,
) -> Result<(), Failure> {
    let id = output::escape_controls(&request.instance_id);
    let Ok(old) = read::get_state(rpc, &request.instance_id, is_idempotent).await else {
        return Err(status.into());
    };
    let text = |text: &Option<Text>| text.clone().map(String::from).unwrap_or_default();
    let wanted = (&request.name, text(&request.version), text(&request.input), &request.tags);
    let status = output::status_name(old.orchestration_status().into());
    if is_idempotent && wanted == (&old.name, text(&old.version), text(&old.input), &old.tags) {
        return Failure::new(
            Reason::Unchanged,
            format!("nothing has changed: instance {id} exists"),
        )
        .unless(true);
    }
    let text = format!(
        "instance {id} exists and has the status {status}; choose another --id, or add --replace {} to delete it first",
        status.to_lowercase()
    );
    Err(Failure::new(Reason::Refused, text).because(ErrorReason::InstanceExists))
}

/// Prints only the id, so that scripts can use the output: `id=$(durahub instance start Hello)`.
fn print_id(output: Output, id: &str) -> anyhow::Result<()> {
    output.print(&format!("{}\n", output::escape_controls(id)), &json!({ "instanceId": id }))
}

/// One instance that a command changes.
pub(super) struct Target {
    pub(super) rest: Rest,
    pub(super) output: Output,
    pub(super) id: String,
    pub(super) is_idempotent: bool,
}

impl Target {
    fn call(&self, action: Action, options: impl Serialize) -> RestCall {
        self.rest.post(&[ORCHESTRATIONS, &self.id, action.name()]).body(options)
    }

    pub(super) async fn cancel(self, options: CancelOptions) -> anyhow::Result<()> {
        let response =
            self.call(Action::Cancel, options).send().await.map_err(Failure::unchanged_if_ended)?;
        if response.no_effect.is_some() {
            let text = format!(
                "nothing has changed: instance {} was already cancelled",
                output::escape_controls(&self.id)
            );
            Failure::new(Reason::Unchanged, text)
                .because(ErrorReason::InstanceEnded)
                .unless(self.is_idempotent)?;
            return self.print_done("was cancelled");
        }
        response.warnings.iter().for_each(|warning| output::note(warning));
        self.print_done("cancellation requested")
    }

    /// Even after the end of the instance, a termination can stop its descendants or its repairs. Only the server knows that.
    pub(super) async fn terminate(self, options: TerminateOptions) -> anyhow::Result<()> {
        let before = read_instance(&self.rest, &self.id, false).await?;
        let has_unawaited = before.ending.as_ref().is_some_and(|it| it.has_unawaited_activities);
        let response = self.call(Action::Terminate, options).send().await?;
        if response.no_effect.is_some() {
            self.needs(Action::Terminate).await?;
            return self.print_done(if before.status.has_ended() {
                "has ended"
            } else {
                "is being undone"
            });
        }
        response.warnings.iter().for_each(|warning| output::note(warning));
        self.print_done(match before.status.has_ended() {
            _ if response.warnings.iter().any(|it| it == LATE_STOP_NOTE) => "termination stored",
            false => "termination requested",
            true if has_unawaited => "has ended; its unawaited activities are dropped",
            true => "has ended; termination of its descendants requested",
        })
    }

    pub(super) async fn suspend(self, options: SuspendOptions) -> anyhow::Result<()> {
        if !self.needs(Action::Suspend).await? {
            return self.print_done("is suspended");
        }
        self.call(Action::Suspend, options).run().await?;
        self.print_done("suspension requested")
    }

    pub(super) async fn resume(self, options: ResumeOptions) -> anyhow::Result<()> {
        if !self.needs(Action::Resume).await? {
            return self.print_done("is not suspended");
        }
        self.call(Action::Resume, options).run().await?;
        self.print_done("resumption requested")
    }

    pub(super) async fn restart(self, options: RestartOptions) -> anyhow::Result<()> {
        let answer = self.rest.rpc().restart_instance(options.into_wire(self.id)).await;
        print_id(self.output, &answer.map_err(Failure::from)?.into_inner().instance_id)
    }

    pub(super) async fn waive(self) -> anyhow::Result<()> {
        let response =
            self.rest.post(&[ORCHESTRATIONS, &self.id, "waive"]).with("result", true).run().await?;
        if let Some(text) = response.no_effect {
            Failure::new(Reason::Unchanged, output::escape_controls(&text))
                .unless(self.is_idempotent)?;
        }
        let WaivedHandler { instance_id: id } = json::decode(&response.body)?;
        Target { id, ..self }.print_done("waived")
    }

    /// Whether the instance needs the action. If not, this is an error, unless `--idempotent` accepts its state.
    async fn needs(&self, action: Action) -> Result<bool, Failure> {
        let Instance { status, ending, .. } = read_instance(&self.rest, &self.id, false).await?;
        match no_effect_with(action, status, &ending.unwrap_or_default()) {
            None => Ok(true),
            Some(NoEffect { is_wanted_state: true, .. }) if self.is_idempotent => Ok(false),
            Some(NoEffect { reason, error_reason, .. }) => {
                let text = format!(
                    "nothing has changed: instance {} {reason}",
                    output::escape_controls(&self.id)
                );
                Err(Failure::new(Reason::Unchanged, text).because(error_reason))
            }
        }
    }

    pub(super) fn print_done(&self, result: &str) -> anyhow::Result<()> {
        let id = output::escape_controls(&self.id);
        self.output.print(&format!("{id}: {result}\n"), &json!({ "instanceId": self.id }))
    }
}
