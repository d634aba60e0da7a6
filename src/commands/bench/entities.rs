//! `durahub bench entities`: five measurements of entities, one after the other.
//!
//! | Part | What the benchmark counts |
//! | --- | --- |
//! | signals to one entity | signals; all of them go to the same entity |
//! | signals over 1,000 | signals; they are distributed evenly over 1,000 entities |
//! | calls | entity calls; an orchestration waits for the result of each call |
//! | lock pairs of 20 | critical sections; each of them locks two of 20 entities and calls both |
//! | lock pairs of 1,000 | critical sections; each of them locks two of 1,000 entities and calls both |
//!
//! For signals, the measured time ends when the entities have executed all of them. Clients do not wait for the result
//! of a signal. Therefore the benchmark keeps more signals than orchestrations in flight.
//!
//! With 20 entities, the lock pairs measure waiting time, because many orchestrations own one lock and wait for
//! another. With 1,000 entities, the lock pairs measure the cost of a critical section, because orchestrations rarely
//! wait for each other.
//!
//! Each entity counts its operations. If the sum of all entities differs from the number of sent operations, the server
//! has lost or repeated operations, and the benchmark fails.

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use durahub_cli::connect::Rpc;
use durahub_proto::wire;
use serde::Serialize;
use wire::history_event::EventType;
use wire::operation_result::ResultType;
use wire::orchestrator_action::OrchestratorActionType as Action;
use wire::send_entity_message_action::EntityMessageType as Message;

use super::BenchArgs;
use super::client::{Client, Target};
use super::load::{self, JobError};
use super::report::{Latency, round};
use super::workload::{action, complete};

/// Name of the entity.
pub(super) const ENTITY: &str = "benchcounter";
/// Name of the orchestrator that calls an entity several times, one call after the other. Its input is `COUNT ENTITY`.
pub(super) const CALLS: &str = "BenchCalls";
/// Name of the orchestrator that locks two entities and calls both. Its input is `ENTITY ENTITY`.
pub(super) const LOCKS: &str = "BenchLocks";

/// Number of entities in the parts of the benchmark that use many entities.
const MANY: u64 = 1_000;
/// Number of entities in the part of the benchmark that uses few entities.
const FEW: u64 = 20;
/// The number of signals in flight is `--concurrency` multiplied by this factor.
const SIGNAL_FACTOR: u32 = 5;
/// Time between two queries of the entity states.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Result of one part of the benchmark.
#[derive(Clone, Debug, Serialize)]
pub(super) struct PartResult {
    /// Name of the part.
    part: &'static str,
    /// Name of the counted unit, such as `signals`.
    unit: &'static str,
    /// Number of signals, calls or lock pairs.
    count: u64,
    /// Time until the entities have executed all operations, in seconds.
    seconds: f64,
    /// Number of signals, calls or lock pairs per second.
    per_second: f64,
    /// Median duration of a signal call or of an orchestration, in milliseconds.
    p50_ms: f64,
    /// 99th percentile of the durations of signal calls or orchestrations, in milliseconds.
    p99_ms: f64,
}

/// Formats the results as one line for each part.
pub(super) fn table(parts: &[PartResult]) -> String {
    let line = |it: &PartResult| {
        let PartResult { part, unit, count, seconds, per_second, p50_ms, p99_ms } = it;
        format!(
            "{part:<22} {per_second:>9.1} {unit}/s   {count} in {seconds:.2} s, p50 {p50_ms:.2} ms, p99 {p99_ms:.2} ms\n"
        )
    };
    parts.iter().map(line).collect()
}

/// Kind of job that the load generator runs in one part of the benchmark.
#[derive(Clone, Copy)]
enum Job {
    /// Sends one signal to an entity.
    Signal,
    /// Runs an orchestration that calls an entity this number of times.
    Calls(u64),
    /// Runs an orchestration that locks two entities and calls both.
    LockPair,
}

/// Runs all parts of the entity benchmark and returns their results.
///
/// # Errors
///
/// If the server refuses a call, or has lost or repeated an operation.
pub(super) async fn run(target: &Target, args: &BenchArgs) -> anyhow::Result<Vec<PartResult>> {
    ensure!(!args.no_worker, "the workload entities needs the built-in worker; remove --no-worker");
    let calls = Job::Calls(u64::from(args.activities.unwrap_or(5)));
    let mut results = Vec::new();
    for (part, unit, job, entities) in [
        ("signals to one entity", "signals", Job::Signal, 1),
        ("signals over 1,000", "signals", Job::Signal, MANY),
        ("calls", "calls", calls, MANY),
        ("lock pairs of 20", "pairs", Job::LockPair, FEW),
        ("lock pairs of 1,000", "pairs", Job::LockPair, MANY),
    ] {
        let run = run_part(target, args, job, entities);
        let (count, elapsed, latency) = run.await.with_context(|| format!("part {part:?}"))?;
        let seconds = elapsed.as_secs_f64();
        results.push(PartResult {
            part,
            unit,
            count,
            seconds: round(seconds),
            per_second: round(count as f64 / seconds),
            p50_ms: latency.p50,
            p99_ms: latency.p99,
        });
    }
    Ok(results)
}

/// Runs one part of the benchmark on `entities` entities. Returns the `count` of the part, its total duration, and the
/// latency of its jobs.
async fn run_part(
    target: &Target,
    args: &BenchArgs,
    job: Job,
    entities: u64,
) -> anyhow::Result<(u64, Duration, Latency)> {
    let orchestrations = (args.instances / 10).max(1);
    let (jobs, in_flight, count, operations) = match job {
        Job::Signal => {
            (args.instances, args.concurrency * SIGNAL_FACTOR, args.instances, args.instances)
        }
        Job::Calls(calls) => {
            (orchestrations, args.concurrency, orchestrations * calls, orchestrations * calls)
        }
        Job::LockPair => (orchestrations, args.concurrency, orchestrations, orchestrations * 2),
    };
    // The random text makes the ids of the entities and instances unique.
    let id = format!("{:08x}", fastrand::u32(..));
    let prefix = format!("@{ENTITY}@{id}-");
    let began = Instant::now();
    let result = load::run(target, args, jobs, in_flight, |client, index| {
        run_job(client, job, id.clone(), entities, index)
    })
    .await?;
    ensure!(!result.interrupted, "interrupted");
    ensure!(result.reasons.is_empty(), "some calls or instances failed: {:?}", result.reasons);
    let mut elapsed = result.elapsed;
    let deadline = Instant::now() + Duration::from_secs(args.timeout);
    let client = target.worker(u32::MAX)?;
    loop {
        let executed = executed_operations(&client, &prefix).await?;
        if executed == operations {
            return Ok((count, elapsed, Latency::new(&result.latency)));
        }
        ensure!(
            executed < operations && Instant::now() < deadline,
            "the entities {prefix}* executed {executed} operations, but {operations} operations were sent"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
        elapsed = began.elapsed();
    }
}

/// Runs the job with this index. The ids of the job's entities and of its instance contain `id`.
async fn run_job(
    client: Client,
    job: Job,
    id: String,
    entities: u64,
    index: u64,
) -> Result<(), JobError> {
    let entity = |number: u64| format!("@{ENTITY}@{id}-{number}");
    let (orchestrator, input) = match job {
        Job::Signal => return send_signal(&client, entity(index % entities)).await,
        Job::Calls(calls) => (CALLS, format!("{calls} {}", entity(index % entities))),
        Job::LockPair => {
            let (first, second) = pair(index, entities);
            (LOCKS, format!("{} {}", entity(first), entity(second)))
        }
    };
    let instance = format!("bench-{id}-{index}");
    client.start(&instance, orchestrator, input.into()).await?;
    client.wait_for_output(&instance).await.map(drop)
}

pub(super) async fn send_signal(client: &Client, entity: String) -> Result<(), JobError> {
    let request = wire::SignalEntityRequest {
        instance_id: entity,
        name: "add".into(),
        // A repeated call has the same request id, so the entity executes the signal only once.
        request_id: format!("{:032x}", fastrand::u128(..)),
        ..Default::default()
    };
    let signal = |mut rpc: Rpc, _| {
        let request = request.clone();
        async move { rpc.signal_entity(request).await }
    };
    client.call(signal).await.map(drop).map_err(load::refused("signal"))
}

/// Selects the two entities that the orchestration with this index locks. With enough orchestrations, every possible
/// pair of entities occurs.
fn pair(index: u64, among: u64) -> (u64, u64) {
    let first = if among == FEW { index % among } else { index.wrapping_mul(389) % among };
    (first, (first + 1 + index / among % (among - 1)) % among)
}

/// Returns the number of operations that all entities with this id prefix have executed.
async fn executed_operations(client: &Client, prefix: &str) -> anyhow::Result<u64> {
    let mut query = wire::EntityQuery {
        instance_id_starts_with: Some(prefix.into()),
        include_state: true,
        page_size: Some(1000),
        ..Default::default()
    };
    let mut sum = 0;
    loop {
        let request = wire::QueryEntitiesRequest { query: Some(query.clone()) };
        let response = client.rpc.clone().query_entities(request).await;
        let page = response.context("query entities")?.into_inner();
        for state in page.entities.into_iter().filter_map(|entity| entity.serialized_state) {
            let count = state.as_str().parse::<u64>();
            sum += count.context("the state of an entity is not a number")?;
        }
        query.continuation_token = page.continuation_token;
        if query.continuation_token.is_none() {
            return Ok(sum);
        }
    }
}

/// Executes a batch of entity operations. Each operation increments the state of the entity and returns the new value.
pub(super) fn run_batch(request: &wire::EntityRequest, token: &str) -> wire::EntityBatchResult {
    let state = request.entity_state.as_ref().and_then(|state| state.as_str().parse::<u64>().ok());
    let before = state.unwrap_or(0);
    let operations = request.operation_requests.len() as u64;
    let success = |count: u64| wire::OperationResult {
        result_type: Some(ResultType::Success(wire::OperationResultSuccess {
            result: Some(count.to_string().into()),
            ..Default::default()
        })),
    };
    wire::EntityBatchResult {
        results: (before + 1..=before + operations).map(success).collect(),
        entity_state: Some((before + operations).to_string().into()),
        completion_token: token.to_owned(),
        ..Default::default()
    }
}

/// Runs one turn of the orchestrator [`CALLS`] or [`LOCKS`] and returns its actions. If the orchestration cannot
/// continue, returns the reason.
pub(super) fn run_turn(
    orchestrator: &str,
    input: &str,
    history: &[EventType],
) -> Result<Vec<wire::OrchestratorAction>, &'static str> {
    let (mut is_requested, mut is_granted, mut called, mut completed) = (false, false, 0, 0);
    for event in history {
        match event {
            EventType::EntityLockRequested(_) => is_requested = true,
            EventType::EntityLockGranted(_) => is_granted = true,
            EventType::EntityOperationCalled(_) => called += 1,
            EventType::EntityOperationCompleted(_) => completed += 1,
            EventType::EntityOperationFailed(_) => return Err("an entity call failed"),
            _ => {}
        }
    }
    let (first, second) = input.split_once(' ').ok_or("the input is not valid")?;
    let is_locking = orchestrator == LOCKS;
    let count = if is_locking { 2 } else { first.parse().unwrap_or(0) };
    let completion = || complete(wire::OrchestrationStatus::Completed, None, None);
    let id = called * 2 + 1;
    Ok(match (completed >= count, called == completed) {
        (true, _) if is_locking => {
            vec![unlock(id, first), unlock(id + 1, second), completion()]
        }
        (true, _) => vec![completion()],
        (false, true) if !is_locking => vec![call(id, second)],
        (false, true) if is_granted => vec![call(id + 1, first), call(id + 2, second)],
        (false, true) if !is_requested => vec![lock(id, [first, second])],
        _ => Vec::new(),
    })
}

fn call(id: i32, entity: &str) -> wire::OrchestratorAction {
    let call = wire::EntityOperationCalledEvent {
        request_id: format!("call-{id}"),
        operation: "add".into(),
        target_instance_id: Some(entity.into()),
        ..Default::default()
    };
    message(id, Message::EntityOperationCalled(call))
}

/// Id of the critical section. It can be constant, because each orchestration has only one critical section.
const CRITICAL_SECTION_ID: &str = "section";

fn lock(id: i32, set: [&str; 2]) -> wire::OrchestratorAction {
    let request = wire::EntityLockRequestedEvent {
        critical_section_id: CRITICAL_SECTION_ID.into(),
        lock_set: set.map(str::to_owned).to_vec(),
        ..Default::default()
    };
    message(id, Message::EntityLockRequested(request))
}

fn unlock(id: i32, entity: &str) -> wire::OrchestratorAction {
    let unlock = wire::EntityUnlockSentEvent {
        critical_section_id: CRITICAL_SECTION_ID.into(),
        target_instance_id: Some(entity.into()),
        ..Default::default()
    };
    message(id, Message::EntityUnlockSent(unlock))
}

fn message(id: i32, message: Message) -> wire::OrchestratorAction {
    let message = wire::SendEntityMessageAction { entity_message_type: Some(message) };
    action(id, Action::SendEntityMessage(message))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_contain_different_entities_and_cover_all_combinations() {
        for among in [FEW, 100] {
            let all = among * (among - 1);
            let pairs: std::collections::BTreeSet<_> = (0..all).map(|n| pair(n, among)).collect();
            assert_eq!(pairs.len() as u64, all);
            assert!(pairs.iter().all(|(first, second)| first != second && *second < among));
        }
    }

    #[test]
    fn entity_counts_each_operation() {
        let request = wire::EntityRequest {
            entity_state: Some("7".into()),
            operation_requests: vec![Default::default(); 3],
            ..Default::default()
        };
        let result = run_batch(&request, "token");
        assert_eq!((result.results.len(), result.entity_state), (3, Some("10".into())));
    }
}
