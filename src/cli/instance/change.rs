//! Commands that start or change instances.

use std::io::Read as _;
use std::path::Path;

use anyhow::{Context as _, anyhow};
use durahub_proto::own::handler_service_client::HandlerServiceClient;
use durahub_proto::own::instance_control_service_client::InstanceControlServiceClient;
use durahub_proto::own::instance_service_client::InstanceServiceClient;
use durahub_proto::own::{self, Instance};
use durahub_proto::{ErrorReason, Text, wire};
use serde_json::json;
use tonic::{Code, Status};

use super::{Input, StartArgs, StatusName, Until, read, statuses};
use crate::api::actions::{
    CancelOptions, LATE_STOP_NOTE, NoEffect, RestartOptions, ResumeOptions, SuspendOptions,
    TerminateOptions, no_effect, no_effect_with,
};
use crate::api::model::{Action, Ending};
use crate::cli::connect::{Connection, MAX_MESSAGE, Output, Rpc, ServerArgs, durable_task_client};
use crate::cli::failure::{Failure, Reason};
use crate::cli::output;
use crate::input::{file, payload};

/// The rest of a message is for the other fields of the request.
const PAYLOAD_BYTES: usize = MAX_MESSAGE - (64 << 10);

impl Input {
    /// Reads the payload. Returns `None` if the arguments contain no payload.
    pub(in crate::cli) fn payload(self) -> anyhow::Result<Option<Text>> {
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
            return Err(Failure::new(Reason::Usage, text).into());
        }
        Ok(Some(text.into()))
    }
}

/// Says why an action would not change an instance.
pub(super) fn effect_on(action: Action, instance: &Instance) -> Option<NoEffect> {
    no_effect(action, wire::OrchestrationStatus::try_from(instance.status).ok()?.into())
}

pub(super) async fn start(
    connection: Connection,
    server: &ServerArgs,
    args: StartArgs,
) -> anyhow::Result<()> {
    let (mut rpc, output) = (durable_task_client(connection.clone()), server.output);
    let StartArgs { name, id, input, version_name, at, tags, mut replace, watch } = args;
    let may_replace = !replace.is_empty();
    if replace.iter().any(|status| status.is_active()) {
        // The server rejects a reuse policy that lists an active status but not `Terminated` (R2.19).
        replace.push(StatusName::Terminated);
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
        return read::watch(connection, output, &id, Until::End, true, watch.timeout).await;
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
    let status = output::status_name(old.status());
    if is_idempotent
        && wanted
            == (
                &old.name,
                old.version.unwrap_or_default(),
                old.input.unwrap_or_default(),
                &old.tags,
            )
    {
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
    match output {
        Output::Table => output::print(&format!("{}\n", output::escape_controls(id))),
        Output::Json => output::print_json(&json!({ "instanceId": id })),
    }
}

/// One instance that a command changes.
pub(super) struct Target {
    pub(super) connection: Connection,
    pub(super) rpc: Rpc,
    pub(super) output: Output,
    pub(super) id: String,
    pub(super) is_idempotent: bool,
}

impl Target {
    pub(super) async fn cancel(self, options: CancelOptions) -> anyhow::Result<()> {
        let request = options.into_wire(self.id.clone());
        let answer = InstanceControlServiceClient::new(self.connection.clone())
            .cancel_instance(request)
            .await;
        let answer = answer.map(tonic::Response::into_inner).map_err(|status| {
            let mut failure = Failure::from(status);
            if failure.error_reason == Some(ErrorReason::InstanceEnded) {
                failure.reason = Reason::Unchanged;
            }
            failure
        })?;
        if answer.was_over {
            let text = format!(
                "nothing has changed: instance {} was already cancelled",
                output::escape_controls(&self.id)
            );
            Failure::new(Reason::Unchanged, text)
                .because(ErrorReason::InstanceEnded)
                .unless(self.is_idempotent)?;
            return self.print_done("was cancelled");
        }
        answer.warnings.iter().for_each(|warning| output::note(warning));
        self.print_done("cancellation requested")
    }

    pub(super) async fn terminate(mut self, options: TerminateOptions) -> anyhow::Result<()> {
        let TerminateOptions { recursive, no_handler, .. } = options;
        let request = options.into_wire(self.id.clone());
        let question = own::GetWaitingReasonsRequest {
            instance_id: self.id.clone(),
            checks_descendants: true,
        };
        let has_ended = read::has_ended(&read::get_state(&mut self.rpc, &self.id, false).await?);
        let notes = match InstanceServiceClient::new(self.connection.clone())
            .get_waiting_reasons(question)
            .await
        {
            Err(status) if recursive && has_ended => {
                return Err(Failure::from(status).into());
            }
            answer => answer.map(tonic::Response::into_inner).unwrap_or_default(),
        };
        if notes.stores_termination {
            self.rpc.terminate_instance(request).await.map_err(Failure::from)?;
            output::note(LATE_STOP_NOTE);
            return self.print_done("termination stored");
        }
        if recursive && notes.has_running_descendant {
            self.rpc.terminate_instance(request).await.map_err(Failure::from)?;
            return self.print_done("has ended; termination of its descendants requested");
        }
        if !self.needs(Action::Terminate).await? {
            return self.print_done(if has_ended { "has ended" } else { "is being undone" });
        }
        self.rpc.terminate_instance(request).await.map_err(Failure::from)?;
        if !no_handler {
            notes.termination_notes.iter().for_each(|note| output::note(note));
        }
        self.print_done(if has_ended {
            "has ended; its unawaited activities are dropped"
        } else {
            "termination requested"
        })
    }

    pub(super) async fn suspend(mut self, options: SuspendOptions) -> anyhow::Result<()> {
        if !self.needs(Action::Suspend).await? {
            return self.print_done("is suspended");
        }
        let request = options.into_wire(self.id.clone());
        self.rpc.suspend_instance(request).await.map_err(Failure::from)?;
        let question =
            own::GetWaitingReasonsRequest { instance_id: self.id.clone(), ..Default::default() };
        let answer =
            InstanceServiceClient::new(self.connection.clone()).get_waiting_reasons(question).await;
        // The suspension has worked, so a missing note is no error.
        let notes = answer.map(|it| it.into_inner().suspension_notes).unwrap_or_default();
        notes.iter().for_each(|note| output::note(note));
        self.print_done("suspension requested")
    }

    pub(super) async fn resume(mut self, options: ResumeOptions) -> anyhow::Result<()> {
        if !self.needs(Action::Resume).await? {
            return self.print_done("is not suspended");
        }
        self.ending().await.resume_warning().inspect(|warning| output::note(warning));
        let request = options.into_wire(self.id.clone());
        self.rpc.resume_instance(request).await.map_err(Failure::from)?;
        self.print_done("resumption requested")
    }

    pub(super) async fn restart(mut self, options: RestartOptions) -> anyhow::Result<()> {
        let request = options.into_wire(self.id);
        let answer = self.rpc.restart_instance(request).await.map_err(Failure::from)?;
        print_id(self.output, &answer.into_inner().instance_id)
    }

    pub(super) async fn waive(self) -> anyhow::Result<()> {
        let request = own::WaiveHandlerRequest { instance_id: self.id.clone() };
        let answer =
            HandlerServiceClient::new(self.connection.clone()).waive_handler(request).await;
        let own::WaiveHandlerResponse { handler_id, was_waived, warnings } =
            answer.map_err(Failure::from)?.into_inner();
        warnings.iter().for_each(|warning| output::note(warning));
        if was_waived {
            let handler = output::escape_controls(&handler_id);
            let text = format!("nothing has changed: the handler {handler} is already waived");
            Failure::new(Reason::Unchanged, text).unless(self.is_idempotent)?;
        }
        Target { id: handler_id, ..self }.print_done("waived")
    }

    async fn ending(&self) -> Ending {
        read::ending_of(self.connection.clone(), &self.id).await
    }

    /// Whether the instance needs the action. If not, this is an error, unless `--idempotent` accepts its state.
    pub(super) async fn needs(&mut self, action: Action) -> Result<bool, Failure> {
        let status = read::get_state(&mut self.rpc, &self.id, false).await?.status;
        let Ok(status) = wire::OrchestrationStatus::try_from(status) else { return Ok(true) };
        match no_effect_with(action, status.into(), &self.ending().await) {
            None => Ok(true),
            Some(NoEffect { is_wanted_state: true, .. }) if self.is_idempotent => Ok(false),
            Some(NoEffect { reason, error_reason, .. }) => {
                let id = output::escape_controls(&self.id);
                Err(Failure::new(
                    Reason::Unchanged,
                    format!("nothing has changed: instance {id} {reason}"),
                )
                .because(error_reason))
            }
        }
    }

    pub(super) fn print_done(&self, result: &str) -> anyhow::Result<()> {
        let id = output::escape_controls(&self.id);
        match self.output {
            Output::Table => output::print(&format!("{id}: {result}\n")),
            Output::Json => print_id(Output::Json, &self.id),
        }
    }
}
