//! `durahub worker`: shows the connected workers, and the work that none of them accepts.

use clap::Subcommand;
use durahub_proto::own;
use durahub_proto::own::instance_service_client::InstanceServiceClient;
use serde_json::{Value, json};

use super::connect::{ChangesData, Output, ServerArgs};
use super::failure::Failure;
use super::output;

#[derive(Debug, Subcommand)]
pub(super) enum WorkerCommand {
    /// List the workers that are connected to any node, and waiting work that none of them accepts.
    ///
    /// The columns ORCHESTRATORS, ACTIVITIES and ENTITIES show how many work items a worker executes, and how many it
    /// accepts at the same time. --output json also shows the names that a worker accepts.
    ///
    /// A silent worker lets work expire, and answers nothing. It gets no work that another worker accepts.
    List,
}

impl ChangesData for WorkerCommand {
    fn changes_data(&self) -> bool {
        false
    }
}

/// Runs a command and prints its output.
pub(super) async fn run(
    WorkerCommand::List: WorkerCommand,
    server: &ServerArgs,
    task_hub: &str,
) -> anyhow::Result<()> {
    let mut rpc = InstanceServiceClient::new(server.connect(Some(task_hub)).await?);
    let answer = rpc.list_workers(own::ListWorkersRequest {}).await.map_err(Failure::from)?;
    let answer = answer.into_inner();
    match server.output {
        Output::Table => output::print(&table(task_hub, &answer)),
        Output::Json => output::print_json(&json!({
            "workers": answer.workers.iter().map(worker_json).collect::<Vec<_>>(),
            "unclaimedWork": answer.unclaimed.iter().map(unclaimed_json).collect::<Vec<_>>(),
            "missingNodes": answer.missing_nodes,
            "omittedWorkers": answer.omitted_workers,
        })),
    }
}

fn table(task_hub: &str, answer: &own::ListWorkersResponse) -> String {
    let mut text = if answer.workers.is_empty() {
        format!("no worker is connected to task hub {task_hub}\n")
    } else {
        let head = [
            "WORKER",
            "SDK",
            "NODE",
            "CONNECTED",
            "ORCHESTRATORS",
            "ACTIVITIES",
            "ENTITIES",
            "STATE",
        ];
        output::list(head, &answer.workers, |worker| {
            let name = if worker.name.is_empty() { &worker.address } else { &worker.name };
            [
                output::escape_controls(name),
                output::escape_controls(&worker.sdk),
                worker.node.to_string(),
                output::age(worker.connected.as_ref()),
                slots(worker.orchestrators.as_ref()),
                slots(worker.activities.as_ref()),
                slots(worker.entities.as_ref()),
                if worker.is_silent { "silent" } else { "ok" }.to_owned(),
            ]
        })
    };
    if answer.omitted_workers > 0 {
        text += &format!("there are {} more workers\n", answer.omitted_workers);
    }
    if !answer.missing_nodes.is_empty() {
        let nodes: Vec<_> = answer.missing_nodes.iter().map(u64::to_string).collect();
        text += &format!("no information from node {}\n", nodes.join(", "));
    }
    if !answer.unclaimed.is_empty() {
        text += "\nWaiting work that no connected worker accepts:\n";
        let head = ["KIND", "NAME", "VERSION", "WAITING", "OLDEST"];
        text += &output::list(head, &answer.unclaimed, |work| {
            let version = if work.version.is_empty() { "-" } else { &work.version };
            [
                kind(work).to_owned(),
                output::escape_controls(&work.name),
                output::escape_controls(version),
                work.waiting.to_string(),
                output::age(work.since.as_ref()),
            ]
        });
    }
    text
}

/// Formats how many work items of one kind a worker executes and accepts.
fn slots(slots: Option<&own::Slots>) -> String {
    match slots {
        Some(slots) if slots.is_filtered && slots.names.is_empty() => "-".to_owned(),
        Some(slots) => format!("{}/{}", slots.used, slots.total),
        None => "-".to_owned(),
    }
}

fn kind(work: &own::UnclaimedWork) -> &'static str {
    match work.kind() {
        own::WorkKind::Orchestrator => "orchestrator",
        own::WorkKind::Activity => "activity",
        own::WorkKind::Entity => "entity",
    }
}

fn worker_json(worker: &own::Worker) -> Value {
    let slots = |slots: Option<&own::Slots>| {
        let slots = slots.cloned().unwrap_or_default();
        let names = slots.is_filtered.then_some(slots.names);
        json!({ "used": slots.used, "total": slots.total, "names": names })
    };
    json!({
        "name": worker.name,
        "address": worker.address,
        "sdk": worker.sdk,
        "identity": worker.identity,
        "node": worker.node,
        "isSilent": worker.is_silent,
        "connectedAt": worker.connected.map(|time| time.to_string()),
        "orchestrators": slots(worker.orchestrators.as_ref()),
        "activities": slots(worker.activities.as_ref()),
        "entities": slots(worker.entities.as_ref()),
    })
}

fn unclaimed_json(work: &own::UnclaimedWork) -> Value {
    json!({
        "kind": kind(work),
        "name": work.name,
        "version": work.version,
        "waiting": work.waiting,
        "since": work.since.map(|time| time.to_string()),
    })
}
