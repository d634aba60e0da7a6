//! Commands that start, change or delete instances.

use std::io::Read as _;
use std::path::Path;

use anyhow::Context as _;
use durahub_proto::own::{Instance, InstanceStatus};
use durahub_proto::{Text, wire};
use serde_json::json;
use tonic::{Code, Status};
use wire::purge_instances_request::Request as Selection;

use super::{Input, PurgeArgs, StartArgs, StatusName, Until, read, statuses};
use crate::cli::connect::{Connection, Output, Rpc, durable_task_client};
use crate::cli::failure::{Failure, Reason};
use crate::cli::output;
use crate::telemetry::logs;

impl Input {
    /// Reads the payload. Returns `None` if the arguments contain no payload.
    pub(in crate::cli) fn payload(self) -> anyhow::Result<Option<Text>> {
        let Some(path) = self.input_file else { return Ok(self.input.map(Text::from)) };
        let text = if path == Path::new("-") {
            let mut text = String::new();
            std::io::stdin().lock().read_to_string(&mut text).context("read standard input")?;
            text
        } else {
            std::fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?
        };
        Ok(Some(text.into()))
    }
}

pub(super) async fn start(
    connection: Connection,
    output: Output,
    args: StartArgs,
) -> anyhow::Result<()> {
    let mut rpc = durable_task_client(connection.clone());
    let StartArgs { name, id, input, version_name, at, tags, mut replace, watch } = args;
    let may_replace = !replace.is_empty();
    if replace.iter().any(|status| status.is_active()) {
        // The server rejects a reuse policy that lists an active status but not `Terminated` (R2.19).
        replace.push(StatusName::Terminated);
    }
    let request = wire::CreateInstanceRequest {
        instance_id: id.clone().unwrap_or_default(),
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
    let answer = match rpc.start_instance(request).await {
        Err(status) if status.code() == Code::AlreadyExists && !may_replace => {
            return Err(explain_existing(&mut rpc, &id.unwrap_or_default(), status).await.into());
        }
        answer => answer.map_err(Failure::from)?.into_inner(),
    };
    let id = answer.instance_id;
    if watch.watch {
        return read::watch(connection, output, &id, Until::End, true, watch.timeout).await;
    }
    print_id(output, &id)
}

/// Returns the error for an instance id that is already in use. The message says how to replace the existing instance.
async fn explain_existing(rpc: &mut Rpc, id: &str, status: Status) -> Failure {
    let Ok(existing) = read::get_state(rpc, id, false).await else { return status.into() };
    let status = output::status_name(existing.status());
    let text = format!(
        "instance {} exists and has the status {status}; choose another --id, or add --replace {} to delete it first",
        output::escape_controls(id),
        status.to_lowercase()
    );
    Failure::new(Reason::Refused, text)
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
    pub(super) rpc: Rpc,
    pub(super) output: Output,
    pub(super) id: String,
}

impl Target {
    pub(super) async fn raise(mut self, name: String, data: Input) -> anyhow::Result<()> {
        let (instance_id, input) = (self.id.clone(), data.payload()?);
        self.get_active().await?;
        let request = wire::RaiseEventRequest { instance_id, name, input };
        self.rpc.raise_event(request).await.map_err(Failure::from)?;
        self.print_done("the server has stored the event")
    }

    pub(super) async fn terminate(
        mut self,
        output: Option<Text>,
        recursive: bool,
    ) -> anyhow::Result<()> {
        let request = wire::TerminateRequest { instance_id: self.id.clone(), output, recursive };
        self.get_active().await?;
        self.rpc.terminate_instance(request).await.map_err(Failure::from)?;
        self.print_done("termination requested")
    }

    pub(super) async fn suspend(mut self, reason: Option<Text>) -> anyhow::Result<()> {
        if self.get_active().await?.status() == InstanceStatus::Suspended {
            return Err(self.unchanged("is already suspended").into());
        }
        let request = wire::SuspendRequest { instance_id: self.id.clone(), reason };
        self.rpc.suspend_instance(request).await.map_err(Failure::from)?;
        self.print_done("suspension requested")
    }

    pub(super) async fn resume(mut self, reason: Option<Text>) -> anyhow::Result<()> {
        if self.get_active().await?.status() != InstanceStatus::Suspended {
            return Err(self.unchanged("is not suspended").into());
        }
        let request = wire::ResumeRequest { instance_id: self.id.clone(), reason };
        self.rpc.resume_instance(request).await.map_err(Failure::from)?;
        self.print_done("resumption requested")
    }

    pub(super) async fn restart(mut self, new_id: bool) -> anyhow::Result<()> {
        let request = wire::RestartInstanceRequest {
            instance_id: self.id,
            restart_with_new_instance_id: new_id,
        };
        let answer = self.rpc.restart_instance(request).await.map_err(Failure::from)?;
        print_id(self.output, &answer.into_inner().instance_id)
    }

    pub(super) async fn rewind(mut self, reason: Option<Text>) -> anyhow::Result<()> {
        let request = wire::RewindInstanceRequest { instance_id: self.id.clone(), reason };
        self.rpc.rewind_instance(request).await.map_err(Failure::from)?;
        self.print_done("the failed activities and child orchestrations run again")
    }

    /// Returns the instance. Returns an error if it has ended, because the command would then change nothing.
    async fn get_active(&mut self) -> Result<Instance, Failure> {
        let state = read::get_state(&mut self.rpc, &self.id, false).await?;
        if read::has_ended(&state) {
            let status = output::status_name(state.status());
            return Err(self.unchanged(&format!("has already ended with status {status}")));
        }
        Ok(state)
    }

    fn unchanged(&self, reason: &str) -> Failure {
        let id = output::escape_controls(&self.id);
        Failure::new(Reason::Unchanged, format!("nothing has changed: instance {id} {reason}"))
    }

    fn print_done(&self, result: &str) -> anyhow::Result<()> {
        let id = output::escape_controls(&self.id);
        match self.output {
            Output::Table => output::print(&format!("{id}: {result}\n")),
            Output::Json => print_id(Output::Json, &self.id),
        }
    }
}

pub(super) async fn purge(mut rpc: Rpc, output: Output, args: PurgeArgs) -> anyhow::Result<()> {
    let filter = args.filter;
    let filtered =
        !filter.status.is_empty() || filter.created_from.is_some() || filter.created_to.is_some();
    if args.ids.is_empty() && !filtered && !args.all {
        let text = "no instances are selected; pass instance ids, --status, --created-from, --created-to or --all";
        return Err(Failure::new(Reason::Usage, text).into());
    }
    let ids = args.ids;
    let selection = if ids.is_empty() {
        let timeout = args.timeout.map(|time| {
            prost_types::Duration::try_from(time).map_err(|_| {
                Failure::new(Reason::Usage, "--timeout is too long; use a shorter time")
            })
        });
        Selection::PurgeInstanceFilter(wire::PurgeInstanceFilter {
            created_time_from: filter.created_from,
            created_time_to: filter.created_to,
            runtime_status: statuses(&filter.status),
            timeout: timeout.transpose()?,
        })
    } else {
        Selection::InstanceBatch(wire::InstanceBatch { instance_ids: ids.clone() })
    };
    let request = wire::PurgeInstancesRequest {
        request: Some(selection),
        recursive: args.recursive,
        ..Default::default()
    };
    let problems = find_unpurgeable(&mut rpc, &ids).await?;
    let answer = rpc.purge_instances(request).await.map_err(Failure::from)?.into_inner();
    let (count, complete) = (answer.deleted_instance_count, answer.is_complete.unwrap_or(true));
    if !ids.is_empty() && count == 0 {
        let is_missing = problems.iter().all(|problem| problem.reason == Reason::NotFound);
        let reason = if is_missing { Reason::NotFound } else { Reason::Unchanged };
        // `problems` never lists a missing entity, because the server does not say whether an entity existed.
        let texts = problems.iter().map(|problem| format!("; {problem}")).collect::<String>();
        return Err(Failure::new(reason, format!("nothing was purged{texts}")).into());
    }
    problems.iter().for_each(|problem| logs::print_error(&format!("not purged: {problem}\n")));
    match output {
        Output::Table => {
            let hint = if complete {
                ""
            } else {
                "; --timeout ended the purge early, run the command again to purge the other instances"
            };
            output::print(&format!("{count} instances purged{hint}\n"))
        }
        Output::Json => {
            output::print_json(&json!({ "deletedInstanceCount": count, "isComplete": complete }))
        }
    }
}

/// Returns an error for each instance that cannot be purged because it does not exist or has not ended.
async fn find_unpurgeable(rpc: &mut Rpc, ids: &[String]) -> Result<Vec<Failure>, Failure> {
    let mut problems = Vec::new();
    // Entities can be purged at any time. Their ids begin with @.
    for id in ids.iter().filter(|id| !id.starts_with('@')) {
        match read::get_state(rpc, id, false).await {
            Ok(state) if read::has_ended(&state) => {}
            Ok(state) => {
                let status = output::status_name(state.status());
                let id = output::escape_controls(id);
                let text = format!("instance {id} has the status {status} and must end first");
                problems.push(Failure::new(Reason::Unchanged, text));
            }
            Err(failure) if failure.reason == Reason::NotFound => problems.push(failure),
            Err(failure) => return Err(failure),
        }
    }
    Ok(problems)
}
