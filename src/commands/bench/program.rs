//! The orchestrators and activities of all workloads, as one program for the worker.

use durahub_proto::{Text, wire};
use wire::history_event::EventType;

use super::entities;
use super::orders::{self, Order};
use super::worker::{ActivityResult, Names, Program};
use super::workload::{self, ACTIVITY, Workload};

#[derive(Clone, Copy)]
pub(super) struct Benchmark;

impl Program for Benchmark {
    fn names(self) -> Names {
        let workloads = Workload::ALL.map(Workload::orchestration);
        Names {
            orchestrations: [&workloads[..], &[entities::CALLS, entities::LOCKS], &orders::NAMES]
                .concat(),
            activities: vec![ACTIVITY, orders::ACTIVITY],
            entity: entities::ENTITY,
        }
    }

    fn run_turn(
        self,
        id: &str,
        started: &wire::ExecutionStartedEvent,
        events: &[EventType],
    ) -> Option<(Vec<wire::OrchestratorAction>, Option<Text>)> {
        if orders::NAMES.contains(&started.name.as_str()) {
            let (actions, status) = Order::parse(id)?.run_turn(events);
            return Some((actions, Some(status)));
        }
        let input = started.input.as_ref()?.as_str();
        let kind = Workload::ALL.into_iter().find(|kind| kind.orchestration() == started.name);
        let actions = match kind {
            Some(kind) => workload::run_turn(kind, serde_json::from_str(input).ok()?, events),
            None => entities::run_turn(&started.name, input, events),
        };
        Some((actions.unwrap_or_else(|reason| vec![workload::fail(reason)]), None))
    }

    async fn run_activity(
        self,
        id: &str,
        request: &wire::ActivityRequest,
    ) -> Option<ActivityResult> {
        match request.name.as_str() {
            ACTIVITY => workload::run_activity(&request.input).map(Ok),
            orders::ACTIVITY => Order::parse(id)?.run_activity(&request.input).map(Ok),
            _ => None,
        }
    }
}
