//! The clients of the load: they start orchestrations, raise events and purge some ended instances, until the load
//! ends. Other clients send payments and transfers ([`transfer_model`]).
//!
//! Every call is repeated until it is answered, however often the server is killed. A start is repeated with a reuse
//! policy that replaces nothing. If the first attempt had succeeded, the repeated one fails with `ALREADY_EXISTS`
//! (R2.17). The server cannot recognize a repeated event (R2.46), so the recorded history counts how often each event
//! was sent.

use std::sync::Arc;
use std::time::Duration;

use durahub_proto::wire::{
    CreateInstanceRequest, GetInstanceRequest, OrchestrationIdReusePolicy, PurgeInstancesRequest,
    RaiseEventRequest, purge_instances_request,
};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tonic::{Code, Status};

use super::calls::{Client, Gateways, is_broken, within};
use super::pace::Pace;
use super::recorded_history::{EVENT, Kind, RecordedHistory, Step};
use super::transfer_model;

/// Time limit for the end of an instance, in seconds. Every instance ends earlier, so a call that waits longer has
/// missed the end (S8).
const WAIT: u64 = 50;

/// The size of the load.
#[derive(Clone, Copy, Debug)]
pub struct LoadOptions {
    /// Clients that start instances at the same time.
    pub clients: usize,
    /// Largest number of open instances. It is small, so that the work that a killed server leaves is done soon after
    /// its restart.
    pub open: usize,
    /// Pause of a client between two starts, in milliseconds.
    pub pause: u64,
    /// Number of clients that send payments and transfers, and the longest pause of each, in milliseconds.
    pub transfer_clients: (usize, u64),
}

/// Runs until the load has ended and the server has acknowledged every start and event.
pub async fn run(
    gateways: Arc<Gateways>,
    recorded_history: Arc<RecordedHistory>,
    options: LoadOptions,
    pace: Pace,
    mut random: fastrand::Rng,
) -> anyhow::Result<()> {
    let open = Arc::new(Semaphore::new(options.open));
    let mut clients = JoinSet::new();
    for client_number in 0..options.clients {
        clients.spawn(serve(
            client_number,
            Arc::clone(&gateways),
            Arc::clone(&recorded_history),
            Arc::clone(&open),
            options,
            pace.clone(),
            random.fork(),
        ));
    }
    let (transfer_clients, pause) = options.transfer_clients;
    for number in 0..transfer_clients {
        let (gateways, recorded_history, random) =
            (Arc::clone(&gateways), Arc::clone(&recorded_history), random.fork());
        let pace = pace.clone();
        clients.spawn(async move {
            transfer_model::serve(&gateways, &recorded_history, &pace, random, (number, pause))
                .await;
        });
    }
    while let Some(ended) = clients.join_next().await {
        ended?;
    }
    Ok(())
}

async fn serve(
    client_number: usize,
    gateways: Arc<Gateways>,
    recorded_history: Arc<RecordedHistory>,
    open: Arc<Semaphore>,
    options: LoadOptions,
    pace: Pace,
    mut random: fastrand::Rng,
) {
    let mut running = JoinSet::new();
    for number in 0.. {
        let Ok(permit) = Arc::clone(&open).acquire_owned().await else { break };
        if recorded_history.is_over() {
            break;
        }
        let kind = Kind::ALL[random.usize(..Kind::ALL.len())];
        let instance = format!("{client_number}-{number}");
        let padding = "x".repeat(random.usize(..200));
        let input = format!("\"{instance} {padding}\"");
        let pause = Duration::from_millis(random.u64(..20));
        let is_purged = random.u8(..5) == 0;
        start(&gateways, &recorded_history, &instance, kind, input).await;

        let (gateways, recorded_history) = (Arc::clone(&gateways), Arc::clone(&recorded_history));
        running.spawn(async move {
            for event in 0..kind.events() {
                raise(
                    &gateways,
                    &recorded_history,
                    &instance,
                    format!("\"{instance} event {event}\""),
                )
                .await;
                tokio::time::sleep(pause).await;
            }
            // The instance has got all its events. It counts as open until it ends.
            let has_ended = await_end(&gateways, &recorded_history, &instance).await;
            drop(permit);
            if has_ended && is_purged {
                purge(&gateways, &recorded_history, &instance, kind).await;
            }
        });
        while running.try_join_next().is_some() {}
        pace.pause(Duration::from_millis(options.pause)).await;
    }
    running.join_all().await;
}

/// Starts an instance and raises the events for which it waits.
pub async fn start_with_events(
    gateways: &Gateways,
    recorded_history: &RecordedHistory,
    instance: &str,
    kind: Kind,
) {
    start(gateways, recorded_history, instance, kind, format!("\"{instance} once more\"")).await;
    for event in 0..kind.events() {
        raise(gateways, recorded_history, instance, format!("\"{instance} new event {event}\""))
            .await;
    }
}

async fn start(
    gateways: &Gateways,
    recorded_history: &RecordedHistory,
    instance: &str,
    kind: Kind,
    input: String,
) {
    recorded_history.record_start_request(instance, kind, &input);
    let mut sends = 0;
    loop {
        let request = CreateInstanceRequest {
            instance_id: instance.to_owned(),
            name: kind.name().to_owned(),
            input: Some(input.as_str().into()),
            orchestration_id_reuse_policy: Some(OrchestrationIdReusePolicy::default()),
            ..Default::default()
        };
        let send = |mut client: Client| {
            sends += 1;
            let request = within(10, request.clone());
            async move { client.start_instance(request).await }
        };
        match gateways.call(send).await {
            Ok(answer) if answer.instance_id == instance => break,
            Ok(answer) => recorded_history
                .violation(format!("started {instance}, the answer names {answer:?}")),
            // An earlier attempt succeeded, but its response was lost.
            Err(status) if status.code() == Code::AlreadyExists && sends > 1 => break,
            Err(status)
                if may_repeat(recorded_history, &format!("start {instance}"), &status).await => {}
            Err(_) => break,
        }
    }
    recorded_history.record_start(instance);
}

async fn raise(
    gateways: &Gateways,
    recorded_history: &RecordedHistory,
    instance: &str,
    payload: String,
) {
    let mut sends = 0;
    loop {
        let request = RaiseEventRequest {
            instance_id: instance.to_owned(),
            name: EVENT.to_owned(),
            input: Some(payload.as_str().into()),
        };
        let send = |mut client: Client| {
            sends += 1;
            let request = within(10, request.clone());
            async move { client.raise_event(request).await }
        };
        match gateways.call(send).await {
            Ok(_) => {
                recorded_history.record_event(instance, payload, sends);
                return;
            }
            Err(status)
                if may_repeat(
                    recorded_history,
                    &format!("raise an event for {instance}"),
                    &status,
                )
                .await => {}
            Err(_) => return,
        }
    }
}

/// Purges an ended instance and its children. Afterwards no server may return it (S11).
async fn purge(
    gateways: &Gateways,
    recorded_history: &RecordedHistory,
    instance: &str,
    kind: Kind,
) {
    let mut sends = 0;
    let count = loop {
        let request = PurgeInstancesRequest {
            request: Some(purge_instances_request::Request::InstanceId(instance.to_owned())),
            recursive: true,
            ..Default::default()
        };
        let send = |mut client: Client| {
            sends += 1;
            let request = within(10, request.clone());
            async move { client.purge_instances(request).await }
        };
        match gateways.call(send).await {
            Ok(answer) => break answer.deleted_instance_count,
            Err(status)
                if may_repeat(recorded_history, &format!("purge {instance}"), &status).await => {}
            Err(_) => return,
        }
    };
    let children = kind.steps().iter().filter(|step| **step == Step::Child).count();
    if sends == 1 && count as usize != 1 + children {
        recorded_history
            .violation(format!("{instance}: {count} purged with {children} children (S11, R2.89)"));
    }
    recorded_history.record_purge(instance);
    let send = |mut client: Client| {
        let request = GetInstanceRequest { instance_id: instance.to_owned(), ..Default::default() };
        async move { client.get_instance(within(10, request)).await }
    };
    if gateways.call(send).await.is_ok_and(|answer| answer.exists) {
        recorded_history
            .violation(format!("{instance}: was purged, but a server returns it (S11, S12)"));
    }
}

/// Waits for the end of an instance as a client does (R2.34). Returns whether the server reported the end. The
/// checker compares the output later.
async fn await_end(
    gateways: &Gateways,
    recorded_history: &RecordedHistory,
    instance: &str,
) -> bool {
    loop {
        let request = GetInstanceRequest { instance_id: instance.to_owned(), ..Default::default() };
        let send = |mut client: Client| {
            let request = within(WAIT, request.clone());
            async move { client.wait_for_instance_completion(request).await }
        };
        match gateways.call(send).await {
            Ok(answer) if answer.exists => {
                recorded_history.record_end(instance);
                return true;
            }
            Ok(_) => {
                recorded_history
                    .violation(format!("{instance}: was acknowledged, but does not exist (S1)"));
                return false;
            }
            Err(status) if is_timeout(&status) => {
                recorded_history.violation(format!(
                    "{instance}: its end was not reported within {WAIT} s (S8, L1)"
                ));
                return false;
            }
            Err(status)
                if may_repeat(recorded_history, &format!("wait for {instance}"), &status).await => {
            }
            Err(_) => return false,
        }
    }
}

/// Whether a failed call may be repeated. Waits for the pause before a repetition. A killed server causes a broken
/// connection. Any other refusal is a violation, such as `NOT_FOUND` for an instance whose start was acknowledged
/// (S1).
pub async fn may_repeat(recorded_history: &RecordedHistory, what: &str, status: &Status) -> bool {
    if is_broken(status) {
        recorded_history.record_failed_call(format!("{what}: {status}"));
        tokio::time::sleep(Duration::from_millis(10)).await;
        return true;
    }
    let is_full = recorded_history.expects_full_disks && status.code() == Code::ResourceExhausted;
    if is_full || status.message().starts_with("the task hub is frozen") {
        tokio::time::sleep(Duration::from_millis(200)).await;
        return true;
    }
    recorded_history.violation(format!("{what}: {status}"));
    false
}

/// Whether a call ended at its deadline, by the clock of the client or of the server (R1.35, R1.36).
fn is_timeout(status: &Status) -> bool {
    matches!(status.code(), Code::DeadlineExceeded)
        || (status.code() == Code::Cancelled && status.message() == "Timeout expired")
}
