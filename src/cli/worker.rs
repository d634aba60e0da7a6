//! `durahub worker`: shows the connected workers, and the work that none of them accepts.

use clap::Subcommand;
use durahub_api::model::{ItemKind, Slots, UnclaimedName, Work, Worker};
use serde_json::{Value, json};

use super::connect::{ChangesData, Output, ServerArgs};
use super::output;

#[derive(Debug, Subcommand)]
pub enum WorkerCommand {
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
pub async fn run(
    WorkerCommand::List: WorkerCommand,
    server: &ServerArgs,
    task_hub: &str,
) -> anyhow::Result<()> {
    let answer: Work = server.open(task_hub).await?.get(&["work"]).read().await?;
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

fn table(task_hub: &str, answer: &Work) -> String {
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
            [
                output::escape_controls(&worker.name),
                output::escape_controls(&worker.sdk),
                worker.node.to_string(),
                output::age(worker.connected_at),
                slots(&worker.slots[&ItemKind::Orchestrator]),
                slots(&worker.slots[&ItemKind::Activity]),
                slots(&worker.slots[&ItemKind::Entity]),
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
                work.kind.name().to_owned(),
                output::escape_controls(&work.name),
                output::escape_controls(version),
                work.waiting.to_string(),
                output::age(work.since),
            ]
        });
    }
    text
}

/// Formats how many work items of one kind a worker executes and accepts.
fn slots(slots: &Slots) -> String {
    match slots.names.as_deref() {
        Some([]) => "-".to_owned(),
        _ => format!("{}/{}", slots.used, slots.total),
    }
}

fn worker_json(worker: &Worker) -> Value {
    json!({
        "name": if worker.name == worker.address { "" } else { &worker.name },
        "address": worker.address,
        "sdk": worker.sdk,
        "identity": worker.identity,
        "node": worker.node,
        "isSilent": worker.is_silent,
        "connectedAt": worker.connected_at,
        "orchestrators": worker.slots[&ItemKind::Orchestrator],
        "activities": worker.slots[&ItemKind::Activity],
        "entities": worker.slots[&ItemKind::Entity],
    })
}

fn unclaimed_json(work: &UnclaimedName) -> Value {
    json!(UnclaimedName { name: work.name.to_lowercase(), ..work.clone() })
}
