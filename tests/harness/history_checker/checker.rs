//! Compares the recorded history with the state of each server after the load.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use durahub_proto::wire::{
    GetInstanceRequest, InstanceQuery, OrchestrationState, OrchestrationStatus,
    QueryInstancesRequest, StreamInstanceHistoryRequest,
};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use tonic::Status;

use super::calls::{Client, Gateways, within};
use super::instance_check::check_instance;
use super::recorded_history::{Kind, Record, RecordedHistory, child};
use super::{client_load, transfer_model};

/// Instances that are read at the same time.
const CONCURRENT_READS: usize = 16;
/// Number of purged instances that are started again under their old ids.
const RESTARTED: usize = 12;
/// Instances on one page of a list.
const PAGE: u32 = 500;

/// Waits until all instances have ended, and returns all violations. Workers must run until this function returns.
pub async fn find_violations(
    gateways: &Gateways,
    recorded_history: &RecordedHistory,
    limit: Duration,
) -> Vec<String> {
    let mut wrong = Vec::new();
    let results = async {
        wait_for_ends(gateways, recorded_history, limit).await?;
        wrong.extend(check_purged(gateways, recorded_history).await?);
        restart_purged(gateways, recorded_history, limit).await?;
        wrong.extend(check_instances(gateways, recorded_history).await?);
        anyhow::Ok(())
    };
    if let Err(error) = results.await {
        wrong.push(format!("{error:#}"));
    }
    wrong.extend(transfer_model::settle(gateways, recorded_history, limit).await);
    wrong.extend(recorded_history.violations());
    wrong
}

/// Checks that no server has data of purged instances (S11), and that every server lists all others.
async fn check_purged(
    gateways: &Gateways,
    recorded_history: &RecordedHistory,
) -> anyhow::Result<Vec<String>> {
    let instances = recorded_history.instances();
    let mut wrong = Vec::new();
    for (server, client) in gateways.all() {
        let listed = list_ids(client.clone()).await?;
        for (instance, record) in &instances {
            if record.purged == listed.contains(instance) {
                let purged = if record.purged { "was purged" } else { "was not purged" };
                wrong.push(format!(
                    "{instance} {purged}, but the list of server {server} says otherwise (S11, S12)"
                ));
            }
        }
        let purged = instances.iter().filter(|(_, record)| record.purged);
        let reads = stream::iter(purged).map(|(instance, _)| {
            let client = client.clone();
            async move {
                let state = get(client.clone(), instance).await?.into_inner();
                let events = history(client, instance).await?;
                Ok::<_, Status>((instance, state.is_some() || !events.is_empty()))
            }
        });
        let results: Vec<_> = reads.buffer_unordered(CONCURRENT_READS).try_collect().await?;
        let found = results.into_iter().filter(|(_, is_there)| *is_there);
        wrong.extend(found.map(|(instance, _)| {
            format!("{instance} was purged, but server {server} returns it (S11)")
        }));
    }
    Ok(wrong)
}

/// Starts some purged instances again under their old ids, and waits until they have ended. [`check_instances`] then
/// checks that their histories contain no old events (S11).
async fn restart_purged(
    gateways: &Gateways,
    recorded_history: &RecordedHistory,
    limit: Duration,
) -> anyhow::Result<()> {
    let instances = recorded_history.instances();
    let purged = instances.iter().filter(|(id, record)| record.purged && !id.contains('.'));
    for (instance, record) in purged.take(RESTARTED) {
        client_load::start_with_events(gateways, recorded_history, instance, record.kind).await;
    }
    wait_for_ends(gateways, recorded_history, limit).await
}

/// The ids of all orchestrations in the list of a server.
async fn list_ids(mut client: Client) -> Result<BTreeSet<String>, Status> {
    let mut ids = BTreeSet::new();
    let mut continuation_token = None;
    loop {
        let query = InstanceQuery {
            max_instance_count: PAGE as i32,
            continuation_token: continuation_token.take(),
            ..Default::default()
        };
        let request = QueryInstancesRequest { query: Some(query) };
        let page = client.query_instances(within(10, request)).await?.into_inner();
        ids.extend(page.orchestration_state.into_iter().map(|state| state.instance_id));
        continuation_token = page.continuation_token.filter(|token| !token.is_empty());
        if continuation_token.is_none() {
            return Ok(ids);
        }
    }
}

/// Waits until every instance has ended (L1). The error names instances that have not ended.
async fn wait_for_ends(
    gateways: &Gateways,
    recorded_history: &RecordedHistory,
    limit: Duration,
) -> anyhow::Result<()> {
    let deadline = super::now() + limit;
    let expected = || {
        let instances =
            recorded_history.instances().into_iter().filter(|(_, record)| !record.purged);
        instances.map(|(id, _)| id).collect::<Vec<String>>()
    };
    let mut open = expected();
    loop {
        let reads = stream::iter(open).map(|instance| async move {
            let state = gateways.call(|client| get(client, &instance)).await?;
            let ended = state.is_some_and(|state| is_terminal(state.orchestration_status));
            anyhow::Ok((!ended).then_some(instance))
        });
        let results: Vec<_> = reads.buffer_unordered(CONCURRENT_READS).collect().await;
        // A server may still fail some calls for a while after the last fault.
        let mut open_instances = Vec::new();
        let mut problem = None;
        for look in results {
            match look {
                Ok(instance) => open_instances.extend(instance),
                Err(error) => problem = Some(error),
            }
        }
        if open_instances.is_empty() && problem.is_none() {
            return Ok(());
        }
        if super::now() > deadline {
            let shown = &open_instances[..open_instances.len().min(10)];
            anyhow::bail!(
                "{} instances did not end within {limit:?} (L1), such as {shown:?}; {problem:?}",
                open_instances.len()
            );
        }
        open = if problem.is_some() { expected() } else { open_instances };
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// An instance as one server returns it.
#[derive(PartialEq)]
struct InstanceView {
    state: Option<OrchestrationState>,
    events: Vec<Bytes>,
}

/// Checks every instance that was not purged, on every server.
async fn check_instances(
    gateways: &Gateways,
    recorded_history: &RecordedHistory,
) -> anyhow::Result<Vec<String>> {
    let mut instances = recorded_history.instances();
    instances.retain(|_, record| !record.purged);
    let reads = stream::iter(&instances).map(|(instance, record)| async move {
        let mut seen = Vec::new();
        for (server, client) in gateways.all() {
            let state = get(client.clone(), instance).await?.into_inner();
            let events =
                if state.is_some() { history(client, instance).await? } else { Vec::new() };
            seen.push((server, InstanceView { state, events }));
        }
        Ok::<_, Status>((instance.clone(), record, seen))
    });
    let results: Vec<_> = reads.buffer_unordered(CONCURRENT_READS).try_collect().await?;
    let mut violations = Vec::new();
    let mut outputs = BTreeMap::new();
    for (instance, record, seen) in results {
        let mut wrong = Vec::new();
        let (server, first) = &seen[0];
        wrong.extend(seen.iter().skip(1).filter(|(_, other)| other != first).map(|(other, _)| {
            format!(
                "server {other} and server {server} return different states or histories (S3, S13)"
            )
        }));
        match &first.state {
            None => wrong.push("was acknowledged, but does not exist (S1)".to_owned()),
            Some(state) => {
                wrong.extend(check_instance(&instance, record, state, &first.events));
                let output = state.output.clone().map(String::from).unwrap_or_default();
                outputs.insert(instance.clone(), output);
            }
        }
        violations.extend(
            wrong.into_iter().map(|what| format!("{instance} ({}): {what}", record.kind.name())),
        );
    }
    violations.extend(check_child_results(&instances, &outputs));
    Ok(violations)
}

/// Checks that each parent received the result with which its child ended (S9).
fn check_child_results(
    instances: &BTreeMap<String, Record>,
    outputs: &BTreeMap<String, String>,
) -> Vec<String> {
    let parents = instances.iter().filter(|(_, record)| record.kind == Kind::Family);
    let wrong = parents.filter_map(|(parent, record)| {
        let (child, _) = child(parent, record.kind.steps().len() as i32);
        let (received, ended) = (outputs.get(parent)?, outputs.get(&child));
        let same = ended.is_some_and(|ended| received.ends_with(&format!(",{ended}]")));
        (!same).then(|| {
            format!("{parent}: its output is {received}, but its child ended with {ended:?} (S9)")
        })
    });
    wrong.collect()
}

async fn get(
    mut client: Client,
    instance: &str,
) -> Result<tonic::Response<Option<OrchestrationState>>, Status> {
    let request =
        GetInstanceRequest { instance_id: instance.to_owned(), get_inputs_and_outputs: true };
    let answer = client.get_instance(within(10, request)).await?;
    Ok(answer.map(|answer| answer.orchestration_state))
}

async fn history(mut client: Client, instance: &str) -> Result<Vec<Bytes>, Status> {
    let request =
        StreamInstanceHistoryRequest { instance_id: instance.to_owned(), ..Default::default() };
    let mut chunks = client.stream_instance_history(within(10, request)).await?.into_inner();
    let mut events = Vec::new();
    while let Some(chunk) = chunks.message().await? {
        events.extend(chunk.events);
    }
    Ok(events)
}

pub fn is_terminal(status: i32) -> bool {
    use OrchestrationStatus::{Completed, Failed, Terminated};
    [Completed, Failed, Terminated].into_iter().any(|terminal| terminal as i32 == status)
}
