//! The workload `orders`: data like that of an application, to fill a database and to measure its growth.
//!
//! An order has a random id, one of six names, three tags, a custom status, one activity, and JSON of a random size. 3 % of
//! the orders fail, and 15 % are subscriptions that sleep for 30 days. Every tenth comes with a new entity.
//!
//! The id of an order determines all its data. So the worker and the client can check each payload that they receive.

use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use durahub_cli::connect::Rpc;
use durahub_proto::{Text, wire};
use fastrand::Rng;
use wire::OrchestrationStatus::{Completed, Failed, Pending, Running, Terminated};
use wire::history_event::EventType;
use wire::orchestrator_action::OrchestratorActionType as Action;

use super::client::{Client, backoff};
use super::entities::{ENTITY, send_signal};
use super::load::{JobError, refused};
use super::workload::{action, complete, fail};

const SUBSCRIPTION: &str = "BenchSubscription";
/// Names of the orchestrators.
pub(super) const NAMES: [&str; 6] =
    [SUBSCRIPTION, "BenchOrder", "BenchInvoice", "BenchAccount", "BenchImport", "BenchRefund"];
pub(super) const ACTIVITY: &str = "BenchCharge";

const SLEEP: Duration = Duration::from_secs(30 * 86_400);
/// The stage in the custom status of a subscription that sleeps.
const SLEEPING: &str = "awaiting renewal";
const DECLINED: &str = "PaymentError";

/// Average size of a line in [`LINES`].
const LINE_BYTES: f64 = 185.0;

/// The lines of all documents. They compress about as well as real JSON.
static LINES: LazyLock<Vec<String>> = LazyLock::new(|| {
    let mut random = Rng::with_seed(1);
    let word = |_| (0..random.usize(3..10)).map(|_| random.lowercase()).collect();
    let words: Vec<String> = (0..500).map(word).collect();
    let line = |_| {
        let title = [(); 5].map(|()| words[random.usize(..words.len())].as_str()).join(" ");
        let line = serde_json::json!({
            "id": format!("{:032x}", random.u128(..)),
            "sku": format!("SKU-{}", random.u32(..1_000_000)),
            "title": title,
            "quantity": random.u8(1..10),
            "price": f64::from(random.u32(..100_000)) / 100.0,
            "currency": "EUR",
            "shipped": format!("2026-{:02}-{:02}T08:00:00Z", random.u8(1..13), random.u8(1..29)),
        });
        line.to_string()
    };
    (0..5000).map(line).collect()
});

/// The payloads of an order. The value is the average share of its JSON, in percent.
#[derive(Clone, Copy)]
enum Part {
    Input = 41,
    Charge = 5,
    Receipt = 39,
    Output = 15,
}

#[derive(Clone, Copy)]
pub(super) struct Order {
    number: u128,
}

impl Order {
    /// The last digits of the id contain the average size of the JSON, so that the worker knows it.
    pub(super) fn random(bytes: u32) -> Order {
        Order { number: fastrand::u128(..) << 32 | u128::from(bytes) }
    }

    pub(super) fn parse(id: &str) -> Option<Order> {
        Some(Order { number: u128::from_str_radix(id, 16).ok()? })
    }

    fn id(self) -> String {
        format!("{:032x}", self.number)
    }

    /// Each `purpose` gives other numbers.
    fn numbers(self, purpose: u64) -> Rng {
        Rng::with_seed((self.number >> 32) as u64 ^ purpose)
    }

    fn name(self) -> &'static str {
        match self.numbers(0).usize(..100) {
            ..15 => SUBSCRIPTION,
            number => NAMES[1 + number % 5],
        }
    }

    fn is_declined(self) -> bool {
        self.numbers(0).usize(..100) >= 97
    }

    fn document(self, part: Part) -> Text {
        let mut random = self.numbers(part as u64);
        let average = f64::from(self.number as u32) * f64::from(part as u8) / 100.0 / LINE_BYTES;
        // The sizes have an exponential distribution, up to ten times the average.
        let factor = (-random.f64().ln()).min(10.0);
        let count = (average * factor + random.f64()) as usize;
        let first = random.usize(..LINES.len());
        let lines: Vec<_> =
            (first..first + count).map(|it| LINES[it % LINES.len()].as_str()).collect();
        format!(r#"{{"lines":[{}]}}"#, lines.join(",")).into()
    }

    /// Starts the order, and waits until it has ended or sleeps.
    pub(super) async fn run(self, client: Client, index: u64) -> Result<(), JobError> {
        let id = self.id();
        let tenant = format!("t{}", self.numbers(1).u32(..200));
        let tags = [("order", &id[..12]), ("tenant", &tenant), ("region", "eu")];
        let request = wire::CreateInstanceRequest {
            instance_id: id.clone(),
            name: self.name().into(),
            input: Some(self.document(Part::Input)),
            tags: tags.map(|(key, value)| (key.to_owned(), value.to_owned())).into(),
            ..Default::default()
        };
        client.start_with(request).await?;
        if index.is_multiple_of(10) {
            send_signal(&client, format!("@{ENTITY}@{id}")).await?;
        }
        let is_subscription = self.name() == SUBSCRIPTION;
        let state = match is_subscription {
            true => wait_for_sleep(&client, &id).await?,
            false => client.wait_for_end(&id).await?,
        };
        match (state.orchestration_status(), &state.failure_details) {
            (Running, _) if is_subscription => Ok(()),
            (Failed, Some(error)) if self.is_declined() && error.error_type == DECLINED => Ok(()),
            (Completed, _) if state.output == Some(self.document(Part::Output)) => Ok(()),
            (Completed, _) => Err(JobError::Failed("completed with a wrong result".into())),
            _ => Err(JobError::of_status(state)),
        }
    }

    /// Runs one turn. Returns its actions and its custom status.
    pub(super) fn run_turn(self, history: &[EventType]) -> (Vec<wire::OrchestratorAction>, Text) {
        let mut stage = "billing";
        let mut next = None;
        for event in history {
            next = match event {
                EventType::ExecutionStarted(it) if it.input == Some(self.document(Part::Input)) => {
                    Some(self.charge())
                }
                EventType::TaskCompleted(it) if it.result == Some(self.document(Part::Receipt)) => {
                    stage = if self.name() == SUBSCRIPTION { SLEEPING } else { "billed" };
                    Some(if stage == SLEEPING { sleep() } else { self.end() })
                }
                EventType::ExecutionStarted(_) | EventType::TaskCompleted(_) => {
                    Some(fail("a payload has changed"))
                }
                EventType::TaskFailed(_) => Some(fail("an activity failed")),
                EventType::TaskScheduled(_) | EventType::TimerCreated(_) => None,
                EventType::TimerFired(_) => Some(self.end()),
                EventType::ExecutionTerminated(it) => {
                    Some(complete(Terminated, it.input.clone(), None))
                }
                _ => next,
            };
        }
        let status = format!(r#"{{"stage":"{stage}","invoice":"{}"}}"#, &self.id()[12..22]);
        (next.into_iter().collect(), status.into())
    }

    /// Returns `None` if the input is not that of this order.
    pub(super) fn run_activity(self, input: &Option<Text>) -> Option<Text> {
        (*input == Some(self.document(Part::Charge))).then(|| self.document(Part::Receipt))
    }

    fn charge(self) -> wire::OrchestratorAction {
        let input = Some(self.document(Part::Charge));
        let task = wire::ScheduleTaskAction { name: ACTIVITY.into(), input, ..Default::default() };
        action(1, Action::ScheduleTask(task))
    }

    fn end(self) -> wire::OrchestratorAction {
        if !self.is_declined() {
            return complete(Completed, Some(self.document(Part::Output)), None);
        }
        let error = wire::TaskFailureDetails {
            error_type: DECLINED.into(),
            error_message: format!("order {} was declined", &self.id()[..12]),
            ..Default::default()
        };
        complete(Failed, None, Some(error))
    }
}

fn sleep() -> wire::OrchestratorAction {
    let fire_at = Some((SystemTime::now() + SLEEP).into());
    action(2, Action::CreateTimer(wire::CreateTimerAction { fire_at }))
}

/// Waits until a subscription sleeps or has ended. The protocol has no call that waits for a custom status.
async fn wait_for_sleep(client: &Client, id: &str) -> Result<wire::OrchestrationState, JobError> {
    let get = |mut rpc: Rpc, _| {
        let request =
            wire::GetInstanceRequest { instance_id: id.into(), get_inputs_and_outputs: true };
        async move { rpc.get_instance(request).await }
    };
    let mut attempts = 0;
    loop {
        attempts += 1;
        tokio::time::sleep(backoff(attempts)).await;
        let state = client.call(get).await.map_err(refused("get"))?.orchestration_state;
        let state = state.ok_or_else(JobError::unknown_instance)?;
        let sleeps = state.custom_status.as_ref().is_some_and(|it| it.as_str().contains(SLEEPING));
        if sleeps || !matches!(state.orchestration_status(), Pending | Running) {
            return Ok(state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn orders_have_the_requested_size_and_the_documented_mix() {
        fastrand::seed(1);
        let orders: Vec<_> = (0..5000).map(|_| Order::random(10_000)).collect();
        let parts = [Part::Input, Part::Charge, Part::Receipt, Part::Output];
        let bytes: usize =
            orders.iter().flat_map(|it| parts.map(|part| it.document(part).len())).sum();
        assert!((9_700..10_300).contains(&(bytes / 5000)), "{bytes}");
        assert!((675..825).contains(&orders.iter().filter(|it| it.name() == SUBSCRIPTION).count()));
        assert!((110..190).contains(&orders.iter().filter(|it| it.is_declined()).count()));
    }

    #[test]
    fn a_changed_payload_fails_the_order() {
        let result = wire::TaskCompletedEvent { task_scheduled_id: 1, result: Some("{}".into()) };
        let (actions, _) = Order::random(100).run_turn(&[EventType::TaskCompleted(result)]);
        assert_eq!(actions, [fail("a payload has changed")]);
    }
}
