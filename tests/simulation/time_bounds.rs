//! How long calls, timers and a restart may take. A test with real processes cannot check this, because a busy machine can
//! delay anything. Simulated time passes only while a process waits.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use durahub_cluster::GroupId;
use durahub_proto::wire;
use futures::future::join_all;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status, Streaming};
use wire::work_item::Request as Item;

use crate::checks::{LIMIT, QUIET_TIME, replicas, wait_until_stable};
use crate::machine::Machine;
use crate::process::{End, Process};
use crate::scenario::id_in_partition;
use crate::world::{EPOCH, Millis, between, machines, now, partitions, violation, world};
use crate::{clients, faults};
use harness::actions::{complete, schedule_task};
use harness::history::History;
use harness::history_checker::calls::{Client, within};
use harness::rest::{forward, message};
use serde_json::json;

/// The time for some packets and syncs. It is also the precision of a delayed signal (R7.3).
const PROMPT: Millis = 100;
/// A call waits this long for a missing instance (R2.36).
const MISSING_WAIT: Millis = 30_000;
/// Less than the shortest election timeout.
const RESTART: Millis = 300;
/// A node without a majority refuses a call within this time.
const REFUSAL: Millis = 10_000;

/// A client of each node, and a worker at the first node.
struct Callers {
    clients: Vec<Client>,
    items: Streaming<wire::WorkItem>,
}

pub(crate) async fn run(process: Arc<Process>) {
    let members = 1..=world().layout.nodes;
    members.clone().for_each(|id| Machine::add(id, Some(members.clone()), None));
    wait_until_stable().await.unwrap();
    sleep(QUIET_TIME).await;
    let mut clients: Vec<_> =
        members.map(|id| Client::new(clients::connect(&process, id))).collect();
    let items = clients[0].get_work_items(wire::GetWorkItemsRequest::default()).await;
    let mut callers = Callers { clients, items: items.unwrap().into_inner() };

    callers.waits_end_with_their_instance().await;
    callers.only_a_wait_for_a_missing_instance_has_a_limit().await;
    callers.delayed_signals_come_at_their_times().await;
    callers.scheduled_start_comes_at_its_time("scheduled").await;
    callers.plans_keep_their_times_after_the_clocks_were_ahead(&process).await;
    if world().layout.nodes == 1 {
        callers.single_node_restarts_without_an_election_timeout().await;
    } else {
        callers.calls_outlast_the_isolation_of_their_leader().await;
        callers.results_outlast_the_loss_of_the_majority("paused").await;
        callers.results_outlast_the_loss_of_the_majority("killed").await;
        callers.isolated_nodes_refuse_calls().await;
    }
}

/// Checks that `what` happens now, at an allowed time after `since`.
fn expect_time(what: &str, since: Millis, allowed: RangeInclusive<Millis>) {
    let time = now() as i64 - since as i64;
    tracing::info!(time, "{what}");
    if !u64::try_from(time).is_ok_and(|time| allowed.contains(&time)) {
        violation(format!("{what} after {time} ms, and not after {allowed:?} ms"));
    }
}

fn wall_time(time: Millis) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_nanos(EPOCH as u64) + Duration::from_millis(time)
}

fn start_request(id: &str) -> wire::CreateInstanceRequest {
    wire::CreateInstanceRequest { instance_id: id.into(), name: "A".into(), ..Default::default() }
}

async fn start(client: &Client, id: &str) -> Result<(), Status> {
    client.clone().start_instance(within(60, start_request(id))).await.map(drop)
}

/// Waits for the end of an instance. Returns whether it exists.
async fn wait(mut client: Client, instance_id: String) -> bool {
    let request = wire::GetInstanceRequest { instance_id, ..Default::default() };
    client.wait_for_instance_completion(within(60, request)).await.unwrap().into_inner().exists
}

impl Callers {
    async fn next_item(&mut self) -> wire::WorkItem {
        let next = async {
            loop {
                let item = self.items.message().await.unwrap().unwrap();
                if !matches!(item.request, Some(Item::HealthPing(_))) {
                    return item;
                }
            }
        };
        timeout(LIMIT, next).await.expect("the worker gets an item")
    }

    async fn complete_next_turn(&mut self) {
        let item = self.next_item().await;
        self.complete_turn(item, complete(1, "")).await;
    }

    async fn complete_turn(
        &mut self,
        wire::WorkItem { request, completion_token }: wire::WorkItem,
        action: wire::OrchestratorAction,
    ) {
        let Some(Item::OrchestratorRequest(turn)) = request else { panic!("{request:?}") };
        let response = wire::OrchestratorResponse {
            instance_id: turn.instance_id,
            actions: vec![action],
            completion_token,
            ..Default::default()
        };
        self.clients[0].complete_orchestrator_task(within(60, response)).await.unwrap();
    }

    /// With five nodes, the calls wait at the leader, at followers, and at nodes without a replica.
    async fn waits_end_with_their_instance(&mut self) {
        for partition in 1..=partitions() {
            let id = id_in_partition("awaited", partition);
            start(&self.clients[0], &id).await.unwrap();
            let waits = self.clients.iter().map(|client| wait(client.clone(), id.clone()));
            let waits = tokio::spawn(join_all(waits));
            sleep(Duration::from_millis(2 * PROMPT)).await;
            self.complete_next_turn().await;
            let ended = now();
            assert!(!waits.await.unwrap().contains(&false));
            expect_time("the waits of all nodes end", ended, 0..=PROMPT);
        }
    }

    async fn only_a_wait_for_a_missing_instance_has_a_limit(&mut self) {
        let before = now();
        let [missing, late] = ["missing", "late"].map(|id| {
            tokio::spawn(join_all(self.clients.iter().map(|it| wait(it.clone(), id.into()))))
        });
        sleep(Duration::from_millis(MISSING_WAIT - 1000)).await;
        start(&self.clients[0], "late").await.unwrap();
        assert!(!missing.await.unwrap().contains(&true));
        expect_time("a wait for a missing instance ends", before + MISSING_WAIT, 0..=PROMPT);

        sleep(Duration::from_secs(1)).await;
        assert!(!late.is_finished(), "a wait that began before the start has ended too early");
        self.complete_next_turn().await;
        assert!(!late.await.unwrap().contains(&false));
    }

    /// Each further signal is due before the earlier ones, so the leader must shorten its sleep.
    async fn delayed_signals_come_at_their_times(&mut self) {
        let times = [500, 730, 2100].map(|delay| now() + delay);
        for due in times.into_iter().rev() {
            let signal = wire::SignalEntityRequest {
                instance_id: "@clock@1".into(),
                name: due.to_string(),
                scheduled_time: Some(wall_time(due).into()),
                ..Default::default()
            };
            self.clients[0].signal_entity(within(60, signal)).await.unwrap();
        }
        for due in times {
            let wire::WorkItem { request, completion_token } = self.next_item().await;
            expect_time("a delayed signal comes", due, 0..=PROMPT);
            let Some(Item::EntityRequestV2(batch)) = request else { panic!("{request:?}") };
            let result = crate::live_worker::run_batch(&batch);
            let names = result.entity_state.as_ref().unwrap().as_str();
            assert!(names.ends_with(&due.to_string()), "the signals have the order {names}");
            let result = wire::EntityBatchResult { completion_token, ..result };
            self.clients[0].complete_entity_task(within(60, result)).await.unwrap();
        }
    }

    async fn scheduled_start_comes_at_its_time(&mut self, id: &str) {
        let due = now() + 1300;
        let request = wire::CreateInstanceRequest {
            scheduled_start_timestamp: Some(wall_time(due).into()),
            ..start_request(id)
        };
        self.clients[0].start_instance(within(60, request)).await.unwrap();
        let item = self.next_item().await;
        expect_time("a scheduled instance starts", due, 0..=PROMPT);
        let Some(Item::OrchestratorRequest(turn)) = &item.request else { panic!("{item:?}") };
        assert!(
            History::of(turn).now() <= wall_time(now() + PROMPT),
            "the orchestrator's clock is ahead"
        );
        self.complete_turn(item, complete(1, "")).await;
    }

    /// All clocks jump ahead by hours or years. Each partition, a rate and a schedule store this time.
    async fn plans_keep_their_times_after_the_clocks_were_ahead(&mut self, process: &Arc<Process>) {
        let send = async |route, body| {
            forward(clients::connect(process, 1), within(60, message(route, body))).await.unwrap()
        };
        send("PUT /limits/orchestration/A", json!({ "perSecond": 1000 })).await;
        let first_run = (now() / 1000 + 12) * 1000;
        let time = |at| prost_types::Timestamp::from(wall_time(at)).to_string();
        let (first, last) = (time(first_run), time(first_run + 1000));
        let settings = json!({ "everySeconds": [1], "firstAt": first, "lastAt": last, "overlap": "skip", "orchestration": "B" });
        send("PUT /server-schedules/s", settings).await;

        let error = 3_600_000_000_000 << between(1..16);
        for step in [error, -error] {
            machines().iter().for_each(|it| it.process().unwrap().wall_clock.shift(step));
            sleep(Duration::from_secs(2)).await;
            for partition in 1..=partitions() {
                start(&self.clients[0], &id_in_partition(&step.to_string(), partition))
                    .await
                    .unwrap();
                self.complete_next_turn().await;
            }
        }
        send("DELETE /limits/orchestration/A", json!(null)).await;
        for planned in [first_run, first_run + 1000] {
            self.complete_next_turn().await;
            expect_time("a run of the schedule ends", planned, 0..=2 * PROMPT);
        }
        self.delayed_signals_come_at_their_times().await;
        self.scheduled_start_comes_at_its_time("after-the-jump").await;
    }

    async fn single_node_restarts_without_an_election_timeout(&self) {
        let machine = &machines()[0];
        machine.process().unwrap().end_now(End::Killed);
        let restart = now() + 5000;
        machine.down_until.store(restart, Ordering::Relaxed);
        sleep(Duration::from_secs(5)).await;
        wait_until_stable().await.unwrap();
        start(&self.clients[0], "restarted").await.unwrap();
        expect_time("a restarted node accepts a call", restart, 0..=RESTART);
    }

    /// The isolation lasts longer than an election. The call at the old leader must then reach the new one.
    async fn calls_outlast_the_isolation_of_their_leader(&self) {
        let leader = replicas(GroupId(1)).values().find_map(|it| it.leader).unwrap();
        let before = now();
        faults::split(&[leader], before + 2500);
        let calls = self.clients.iter().enumerate().map(async |(number, client)| {
            start(client, &id_in_partition(&format!("isolated-{number}"), 1)).await.unwrap();
        });
        join_all(calls).await;
        expect_time("all calls succeed", before, 0..=5000);
        wait_until_stable().await.unwrap();
    }

    /// The worker sends each result only once, and must not get its activity again.
    async fn results_outlast_the_loss_of_the_majority(&mut self, fault: &str) {
        sleep(QUIET_TIME).await;
        let mut open: BTreeSet<_> =
            (1..=partitions()).map(|it| id_in_partition(fault, it)).collect();
        let tokens = self.begin_activities(&open).await;
        sleep(Duration::from_secs(1)).await;
        let back = now() + 35_000;
        for machine in &machines()[1..] {
            let process = machine.process().unwrap();
            if fault == "paused" {
                process.paused_until.store(back, Ordering::Relaxed);
            } else {
                machine.down_until.store(back, Ordering::Relaxed);
                process.end_now(End::Killed);
            }
        }
        let results = tokens.into_iter().map(async |completion_token| {
            let result = wire::ActivityResponse { completion_token, ..Default::default() };
            self.clients[0].clone().complete_activity_task(within(60, result)).await.unwrap_err();
        });
        join_all(results).await;
        while !open.is_empty() {
            let item = self.next_item().await;
            match &item.request {
                // The turn after a result can come before its commit.
                Some(Item::OrchestratorRequest(_)) if now() < back => {}
                Some(Item::OrchestratorRequest(turn)) => {
                    open.remove(&turn.instance_id);
                    self.complete_turn(item, complete(2, "")).await;
                }
                Some(Item::ActivityRequest(it)) => return violation(format!("{it:?} runs again")),
                _ => {}
            }
        }
        expect_time("the results reach their orchestrations", back, 0..=5000);
        wait_until_stable().await.unwrap();
    }

    /// Starts orchestrations with one activity each, and completes all others. Returns the tokens of the activities.
    async fn begin_activities(&mut self, ids: &BTreeSet<String>) -> Vec<String> {
        for id in ids {
            start(&self.clients[0], id).await.unwrap();
        }
        let mut tokens = Vec::new();
        while tokens.len() < ids.len() {
            let item = self.next_item().await;
            match &item.request {
                Some(Item::OrchestratorRequest(turn)) if ids.contains(&turn.instance_id) => {
                    self.complete_turn(item, schedule_task(1, "charge", "")).await;
                }
                Some(Item::OrchestratorRequest(_)) => {
                    self.complete_turn(item, complete(1, "")).await
                }
                Some(Item::ActivityRequest(_)) => tokens.push(item.completion_token),
                _ => {}
            }
        }
        tokens
    }

    async fn isolated_nodes_refuse_calls(&self) {
        machines().iter().for_each(|machine| faults::split(&[machine.id], Millis::MAX));
        let calls = self.clients.iter().map(async |client| {
            // The node has not noticed its isolation yet, so it cannot know whether this write counts.
            let before = now();
            start(client, "in-doubt").await.unwrap_err();
            expect_time("the first write fails", before, 0..=2 * REFUSAL);

            let before = now();
            assert_eq!(start(client, "refused").await.unwrap_err().code(), Code::Unavailable);
            expect_time("a write is refused", before, 0..=REFUSAL);

            let before = now();
            let read =
                wire::GetInstanceRequest { instance_id: "late".into(), ..Default::default() };
            let refused = client.clone().get_instance(within(60, read)).await.unwrap_err();
            assert_eq!(refused.code(), Code::Unavailable);
            expect_time("a read is refused", before, 0..=REFUSAL);
        });
        join_all(calls).await;
    }
}
