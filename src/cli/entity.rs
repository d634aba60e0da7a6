//! `durahub entity`: shows the state of entities and the owners of their locks, and signals, calls and deletes entities.

use clap::Subcommand;
use durahub_api::model::{DeletedEntity, EntityDetails, Lock, LockParty, Time};
use durahub_base::clock;
use durahub_proto::{ErrorReason, wire};
use prost_types::Timestamp;
use serde_json::{Value, json};

use super::connect::{ChangesData, Output, ServerArgs};
use super::failure::{Failure, Reason};
use super::instance::Input;
use super::rest::PAGE_MAX;
use super::values::{Period, parse_future_time, parse_period, parse_time};
use super::{call, confirm, json, output};

#[derive(Debug, Subcommand)]
pub enum EntityCommand {
    /// Show one entity, its state, and what its operations wait for.
    Get {
        /// Id of the entity, as @name@key.
        id: String,
    },
    /// List the entities of a task hub.
    ///
    /// The list is sorted by id. With --changed-from or --changed-to, it is sorted by the time of the last change.
    List {
        /// List only entities whose id begins with this text, such as @account@.
        #[arg(long, value_name = "TEXT")]
        prefix: Option<String>,
        /// List only entities that changed at this time or later: a time in UTC such as 2030-01-31T08:00:00Z, or a
        /// duration before now such as 1h.
        #[arg(long, value_name = "TIME", value_parser = parse_time)]
        changed_from: Option<Timestamp>,
        /// List only entities that changed at this time or earlier.
        #[arg(long, value_name = "TIME", value_parser = parse_period)]
        changed_to: Option<Period>,
        /// Include entities without a state, for example an entity that is only locked.
        #[arg(long)]
        transient: bool,
        /// Maximum number of entities to list.
        #[arg(long, value_name = "N", default_value_t = 100, conflicts_with = "all")]
        limit: usize,
        /// List all entities, without a limit.
        #[arg(long)]
        all: bool,
    },
    /// Send an operation to an entity, without waiting for its result.
    ///
    /// The entity executes the operation after the operations that arrived before. If the entity does not exist, the
    /// operation can create it.
    Signal {
        /// Id of the entity, as @name@key.
        id: String,
        /// Name of the operation.
        operation: String,
        #[command(flatten)]
        input: Input,
        /// Time of the operation: a time in UTC such as 2030-01-31T08:00:00Z, or a duration from now such as 10s.
        /// Default: the entity executes the operation at once.
        #[arg(long, value_name = "TIME", value_parser = parse_future_time)]
        at: Option<Timestamp>,
    },
    /// Call an operation of an entity, and print its result.
    ///
    /// The operation waits behind earlier operations, and behind a lock. If it fails, the command prints its error and exits
    /// with 7.
    Call(call::CallArgs),
    /// Delete the state of an entity.
    ///
    /// No code of the entity runs. The next operation begins with an empty state. The command refuses a locked entity.
    Delete {
        /// Id of the entity, as @name@key.
        id: String,
        /// Also end the waiting, running and delayed operations. Their callers get the failure DurahubEntityDeleted.
        #[arg(long)]
        waiting: bool,
        /// Do not ask for a confirmation at a terminal.
        #[arg(long)]
        yes: bool,
    },
    /// List locked entities, their lock owners and the waiting orchestrations.
    ///
    /// Use this command to find the orchestration that blocks an entity.
    Locks {
        /// List only entities whose id begins with this text, such as @account@.
        #[arg(long, value_name = "TEXT", default_value = "")]
        prefix: String,
    },
}

impl ChangesData for EntityCommand {
    fn changes_data(&self) -> bool {
        matches!(
            self,
            EntityCommand::Signal { .. } | EntityCommand::Call(_) | EntityCommand::Delete { .. }
        )
    }
}

/// Runs a command and prints its output.
pub async fn run(
    command: EntityCommand,
    server: &ServerArgs,
    task_hub: &str,
) -> anyhow::Result<()> {
    match command {
        EntityCommand::Get { id } => get(server, task_hub, &id).await,
        EntityCommand::List { prefix, changed_from, changed_to, transient, limit, all } => {
            let query = wire::EntityQuery {
                instance_id_starts_with: prefix.as_deref().map(Into::into),
                last_modified_from: changed_from,
                last_modified_to: changed_to.map(|it| it.last),
                include_transient: transient,
                ..Default::default()
            };
            list(server, task_hub, query, if all { usize::MAX } else { limit }).await
        }
        EntityCommand::Signal { id, operation, input, at } => {
            let request = wire::SignalEntityRequest {
                instance_id: id,
                name: operation,
                input: input.payload()?,
                // The server applies only one signal with this id, even if it receives the call twice.
                request_id: format!("{:016x}{:016x}", clock::entropy(), clock::entropy()),
                scheduled_time: at,
                ..Default::default()
            };
            signal(server, task_hub, request).await
        }
        EntityCommand::Call(args) => call::run(server, task_hub, args).await,
        EntityCommand::Delete { id, waiting, yes } => {
            if !yes && confirm::has_terminal() {
                let what = if waiting { "the state and the operations" } else { "the state" };
                confirm::ask(
                    &format!("Delete {what} of {}?", output::escape_controls(&id)),
                    "deletion",
                )?;
            }
            delete(server, task_hub, id, waiting).await
        }
        EntityCommand::Locks { prefix } => locks(server, task_hub, prefix).await,
    }
}

async fn get(server: &ServerArgs, hub: &str, id: &str) -> anyhow::Result<()> {
    let request = wire::GetEntityRequest { instance_id: id.to_owned(), include_state: true };
    let rest = server.open(hub).await?;
    // Unlike the REST API, this call does not count the running operations as waiting.
    let answer = rest.rpc().get_entity(request).await.map_err(Failure::from)?.into_inner();
    let details: EntityDetails = match rest.get(&["entities", id]).read().await {
        Err(failure) if failure.reason == Reason::NotFound => Default::default(),
        details => details?,
    };
    // For the SDKs, an entity without a state does not exist. But it can have operations.
    let without_state = (!details.operations.is_empty()).then(|| wire::EntityMetadata {
        instance_id: details.entity.entity_id,
        backlog_queue_size: details.entity.waiting_operations,
        locked_by: details.entity.locked_by.map(Into::into),
        ..Default::default()
    });
    let with_state = if answer.exists { answer.entity } else { None };
    let entity = with_state.or(without_state).ok_or_else(|| {
        Failure::new(
            Reason::NotFound,
            format!("there is no entity {}", output::escape_controls(id)),
        )
        .because(ErrorReason::EntityNotFound)
    })?;
    let delayed =
        details.operations.iter().filter_map(|it| it.due_at).max().filter(|it| it.age() <= 0);
    let lock_requests = details.lock.map_or(0, |lock| lock.waiting_count);
    match server.output {
        Output::Table => {
            let failed_signals = details.failed_signals.map(|failed| {
                format!(
                    "{}; the last was {} at {}: {}: {}",
                    failed.count,
                    failed.operation,
                    output::time(failed.last_at),
                    failed.error_type,
                    failed.error_message.unwrap_or_default()
                )
            });
            output::print(&output::facts([
                ("Entity", Some(entity.instance_id)),
                ("Changed", Some(output::time(entity.last_modified_time.map(Time::from)))),
                ("Waiting", Some(entity.backlog_queue_size.to_string())),
                ("Reason", details.waiting_reason),
                ("Delayed signals", delayed.map(|due| format!("until {}", output::time(due)))),
                ("Locked by", entity.locked_by.map(String::from)),
                ("State", entity.serialized_state.map(String::from)),
                ("Lock requests", (lock_requests > 0).then(|| lock_requests.to_string())),
                ("Failed signals", failed_signals),
            ]))
        }
        Output::Json => {
            let mut json = entity_json(&entity);
            if let Some(failed) = details.failed_signals {
                json["failedSignals"] = json!(failed);
            }
            if let Some(reason) = details.waiting_reason {
                json["waitingReason"] = reason.into();
            }
            output::print_json(&json)
        }
    }
}

async fn signal(
    server: &ServerArgs,
    hub: &str,
    request: wire::SignalEntityRequest,
) -> anyhow::Result<()> {
    let id = request.instance_id.clone();
    let mut rpc = server.connect_to_hub(hub).await?;
    rpc.signal_entity(request).await.map_err(Failure::from)?;
    let text = format!("{}: the server has stored the signal\n", output::escape_controls(&id));
    server.output.print(&text, &json!({ "entityId": id }))
}

async fn delete(server: &ServerArgs, hub: &str, id: String, waiting: bool) -> anyhow::Result<()> {
    let call = server.open(hub).await?.call("DELETE", &["entities", &id]);
    let DeletedEntity { had_state, ended_operations, has_operations } =
        match call.with("waiting", waiting).with("result", true).send().await {
            Err(failure)
                if server.idempotent
                    && failure.error_reason == Some(ErrorReason::EntityNotFound) =>
            {
                Default::default()
            }
            response => json::decode(&response?.body)?,
        };
    if has_operations {
        output::note("operations still wait, and can create a new state; --waiting ends them");
    }
    let state = if had_state { "the state was deleted" } else { "it had no state" };
    let operations = match ended_operations {
        0 => String::new(),
        1 => "; 1 operation was ended".to_owned(),
        count => format!("; {count} operations were ended"),
    };
    let json =
        json!({ "entityId": id, "hadState": had_state, "endedOperations": ended_operations });
    server.output.print(&format!("{}: {state}{operations}\n", output::escape_controls(&id)), &json)
}

fn entity_json(entity: &wire::EntityMetadata) -> Value {
    let mut json = json!({
        "entityId": entity.instance_id,
        "lastModifiedAt": entity.last_modified_time.map_or_else(|| "-".to_owned(), |time| time.to_string()),
        "waitingOperations": entity.backlog_queue_size,
    });
    for (name, text) in [("lockedBy", &entity.locked_by), ("state", &entity.serialized_state)] {
        if let Some(text) = text {
            json[name] = text.as_str().into();
        }
    }
    json
}

async fn list(
    server: &ServerArgs,
    hub: &str,
    mut query: wire::EntityQuery,
    limit: usize,
) -> anyhow::Result<()> {
    let mut rpc = server.connect_to_hub(hub).await?;
    let (mut entities, mut has_more) = (Vec::new(), false);
    while entities.len() < limit {
        query.page_size = Some((limit - entities.len()).min(PAGE_MAX) as i32);
        let request = wire::QueryEntitiesRequest { query: Some(query.clone()) };
        let page = rpc.query_entities(request).await.map_err(Failure::from)?.into_inner();
        entities.extend(page.entities);
        query.continuation_token = page.continuation_token.filter(|token| !token.is_empty());
        has_more = query.continuation_token.is_some();
        if !has_more {
            break;
        }
    }
    match server.output {
        Output::Table => {
            let head = ["ENTITY", "CHANGED", "WAITING", "LOCKED BY"];
            let table = output::list(head, &entities, |entity| {
                let locked_by = entity.locked_by.as_ref().map_or("-", |owner| owner.as_str());
                [
                    output::escape_controls(&entity.instance_id),
                    output::time(entity.last_modified_time.map(Time::from)),
                    entity.backlog_queue_size.to_string(),
                    output::escape_controls(locked_by),
                ]
            });
            let hint = if has_more { "there are more; see --limit and --all\n" } else { "" };
            output::print(&(table + hint))
        }
        Output::Json => {
            let entities: Vec<Value> = entities.iter().map(entity_json).collect();
            output::print_json(&json!({ "entities": entities, "hasMore": has_more }))
        }
    }
}

async fn locks(server: &ServerArgs, hub: &str, prefix: String) -> anyhow::Result<()> {
    let locks: Vec<Lock> =
        server.open(hub).await?.get(&["locks"]).with("prefix", prefix).read_all().await?;
    if server.output == Output::Json {
        let locks = locks.iter().map(|lock| {
            json!({
                "entityId": lock.entity_id,
                "holder": lock.owner,
                "waiting": lock.waiting_count,
                "firstWaiting": lock.waiting,
                "waitingOperations": lock.waiting_operations,
            })
        });
        return output::print_json(&json!({ "locks": locks.collect::<Vec<_>>() }));
    }
    let party = |party: Option<&LockParty>| {
        let id = party.map_or("-", |it| &it.instance_id);
        (output::escape_controls(id), output::time(party.and_then(|it| it.since)))
    };
    let head = ["ENTITY", "LOCKED BY", "SINCE", "WAITING", "NEXT", "WAITING SINCE"];
    output::print(&output::list(head, &locks, |lock| {
        let (owner, owned_since) = party(lock.owner.as_ref());
        let (next, waiting_since) = party(lock.waiting.first());
        let entity = output::escape_controls(&lock.entity_id);
        [entity, owner, owned_since, lock.waiting_count.to_string(), next, waiting_since]
    }))
}
