//! The Go worker.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use durahub_proto::wire;
use prost::Message as _;
use tokio::task::JoinSet;
use tonic::Status;
use wire::history_event::EventType;
use wire::orchestrator_action::OrchestratorActionType as Action;
use wire::work_item::Request as Work;

use crate::actions::terminated;
use crate::client::{Client, Rpc};
use crate::history::History;
use crate::program::{Counts, Program, Running};
use crate::worker::activity_response;

/// The `user-agent` header of the SDK.
pub const USER_AGENT: &str = "grpc-go/1.60.1";

/// Runs a program as the Go SDK does. A completion identifies its item by the ids of instance and task, without a
/// token (R3.44).
pub fn run(program: &Program, client: &Client) -> Running {
    let counts = Arc::new(Counts::default());
    let rpc = client.with_user_agent(USER_AGENT).rpc();
    let worker = Go { program: program.clone(), rpc, counts: counts.clone() };
    Running::new(counts, async move {
        let mut items = JoinSet::new();
        let mut pause = Duration::from_millis(20);
        loop {
            // The worker reconnects after every status code, and after the end of the stream.
            if worker.serve(&mut items).await.is_ok() {
                pause = Duration::from_millis(20);
            }
            worker.counts.streams_ended.fetch_add(1, Relaxed);
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(Duration::from_secs(15));
        }
    })
}

/// Removes the terminations from a turn. The SDK executes an orchestration as if it were not terminated, and adds a
/// completion action for each termination.
fn take_terminations(turn: &mut wire::OrchestratorRequest) -> Vec<String> {
    let mut outputs = Vec::new();
    turn.new_events.retain(|event| {
        let event = wire::HistoryEvent::decode(event.clone()).expect("an event");
        let Some(EventType::ExecutionTerminated(event)) = event.event_type else { return true };
        outputs.push(event.input.map(String::from).unwrap_or_default());
        false
    });
    outputs
}

/// The completion of a turn as the SDK sends it, with the actions of the orchestrator.
pub fn response(
    turn: &wire::OrchestratorRequest,
    mut actions: Vec<wire::OrchestratorAction>,
) -> wire::OrchestratorResponse {
    let outputs = take_terminations(&mut turn.clone());
    actions.extend((1_000..).zip(outputs).map(|(id, output)| terminated(id, &output)));
    wire::OrchestratorResponse {
        instance_id: turn.instance_id.clone(),
        actions,
        custom_status: Some("".into()),
        ..Default::default()
    }
}

#[derive(Clone)]
struct Go {
    program: Program,
    rpc: Rpc,
    counts: Arc<Counts>,
}

impl Go {
    async fn serve(&self, items: &mut JoinSet<()>) -> Result<(), Status> {
        let mut rpc = self.rpc.clone();
        rpc.hello(()).await?;
        let mut stream =
            rpc.get_work_items(wire::GetWorkItemsRequest::default()).await?.into_inner();
        while let Some(item) = stream.message().await? {
            while items.try_join_next().is_some() {}
            match item.request {
                Some(Work::OrchestratorRequest(turn)) => drop(items.spawn(self.clone().turn(turn))),
                Some(Work::ActivityRequest(it)) => drop(items.spawn(self.clone().activity(it))),
                // The SDK only logs unknown work items.
                _ => {}
            }
        }
        Ok(())
    }

    async fn turn(self, request: wire::OrchestratorRequest) {
        let mut without_terminations = request.clone();
        take_terminations(&mut without_terminations);
        let history = History::of(&without_terminations);
        let turn = self.counts.turns.fetch_add(1, Relaxed);
        let mut actions = self.program.decide(&history);
        for action in &mut actions {
            if let Some(Action::CreateSubOrchestration(child)) =
                &mut action.orchestrator_action_type
            {
                child.instance_id.clear();
            }
        }
        let mut response = response(&request, actions);
        // The SDK iterates over a map, so the actions have a random order.
        fastrand::Rng::with_seed(turn).shuffle(&mut response.actions);
        let answer = self.rpc.clone().complete_orchestrator_task(response).await;
        self.counts.refused.fetch_add(u64::from(answer.is_err()), Relaxed);
    }

    async fn activity(self, request: wire::ActivityRequest) {
        self.counts.activities.fetch_add(1, Relaxed);
        let outcome = self.program.perform(&request).await;
        let response = activity_response("", &request, outcome);
        let answer = self.rpc.clone().complete_activity_task(response).await;
        self.counts.refused.fetch_add(u64::from(answer.is_err()), Relaxed);
    }
}
