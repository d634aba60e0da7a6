//! The orchestration of a transfer. It locks two accounts, reads them, moves money, and ends in one of several ways.

use durahub_proto::wire;
use durahub_proto::wire::OrchestrationStatus as Status;
use durahub_proto::wire::history_event::EventType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType as Message;
use prost::Message as _;

/// The ways in which a transfer ends. `unlock` unlocks the accounts and completes. The others leave the accounts locked:
/// the orchestration completes, fails or continues as new.
pub const ENDINGS: [&str; 5] = ["unlock", "unlock", "complete", "fail", "continue"];

/// The next actions of a transfer, given its history.
///
/// # Errors
/// The history is invalid. The text says why.
pub fn next(request: &wire::OrchestratorRequest) -> Result<Vec<wire::OrchestratorAction>, String> {
    let mut history = TransferHistory::default();
    for event in request.past_events.iter().chain(&request.new_events) {
        let event = wire::HistoryEvent::decode(event.clone()).map_err(|error| error.to_string())?;
        history.add(event.event_type.ok_or("an event without a type")?)?;
    }
    let parts: Vec<&str> = history.input.split(' ').collect();
    let [instance, from, to, amount, ending] = parts.as_slice() else {
        // After the ending `continue`, the next generation has another input. Its transfer is already done.
        return Ok(numbered(&history, vec![complete(Status::Completed, "done")]));
    };
    let amount: i64 = amount.parse().map_err(|_| "an amount")?;
    if history.terminated {
        return Ok(numbered(&history, vec![complete(Status::Terminated, "")]));
    }
    let mut actions = Vec::new();
    let calls = |operation: &str, inputs: [String; 2]| {
        let [first, second] = inputs;
        vec![call(from, operation, instance, first), call(to, operation, instance, second)]
    };
    match (history.asked, history.granted, history.called.len(), history.answers.len()) {
        (false, ..) => {
            let request = wire::EntityLockRequestedEvent {
                critical_section_id: format!("section-{instance}"),
                lock_set: vec![(*to).to_owned(), (*from).to_owned()],
                ..Default::default()
            };
            actions.push(message(Message::EntityLockRequested(request)));
        }
        (true, true, 0, 0) => actions = calls("get", [String::new(), String::new()]),
        (true, true, 2, 2) => {
            actions = calls(
                "add",
                [format!("{instance}-from {}", -amount), format!("{instance}-to {amount}")],
            );
        }
        (true, true, 4, 4) => {
            history.check_balances([from, to], [-amount, amount])?;
            match *ending {
                "complete" => actions.push(complete(Status::Completed, "still locked")),
                "fail" => actions.push(complete(Status::Failed, "")),
                "continue" => actions.push(complete(Status::ContinuedAsNew, "next")),
                _ => {
                    actions.extend([from, to].map(|account| unlock(instance, account)));
                    actions.push(complete(Status::Completed, "unlocked"));
                }
            }
        }
        _ => {}
    }
    Ok(numbered(&history, actions))
}

#[derive(Default)]
struct TransferHistory {
    input: String,
    asked: bool,
    granted: bool,
    terminated: bool,
    /// Request ids of all calls, in the order of the calls. Each contains the operation and the account.
    called: Vec<String>,
    answers: Vec<(String, i64)>,
}

impl TransferHistory {
    fn add(&mut self, event: EventType) -> Result<(), String> {
        match event {
            EventType::ExecutionStarted(it) => {
                self.input = it.input.map(String::from).unwrap_or_default();
            }
            EventType::ExecutionTerminated(_) => self.terminated = true,
            EventType::EntityLockRequested(_) => self.asked = true,
            EventType::EntityLockGranted(_) if self.granted => {
                return Err("a lock was granted twice".to_owned());
            }
            EventType::EntityLockGranted(_) => self.granted = true,
            EventType::EntityOperationCalled(it) => self.called.push(it.request_id),
            EventType::EntityOperationCompleted(it) => {
                let known = self.called.contains(&it.request_id);
                if !known || self.answers.iter().any(|(id, _)| *id == it.request_id) {
                    return Err(format!(
                        "{}: answered twice, or never called (R5.13)",
                        it.request_id
                    ));
                }
                let output = it.output.map(String::from).unwrap_or_default();
                self.answers.push((it.request_id, output.parse().map_err(|_| "a balance")?));
            }
            EventType::EntityOperationFailed(it) => {
                return Err(format!("{} failed: {:?}", it.request_id, it.failure_details));
            }
            _ => {}
        }
        Ok(())
    }

    /// S10: no other operation changed the account between the read and the write of this transfer.
    fn check_balances(&self, accounts: [&&str; 2], amounts: [i64; 2]) -> Result<(), String> {
        for (account, amount) in accounts.into_iter().zip(amounts) {
            let of = |operation: &str| {
                let found = self
                    .answers
                    .iter()
                    .find(|(id, _)| id.starts_with(operation) && id.ends_with(account));
                found
                    .map(|(_, balance)| *balance)
                    .ok_or_else(|| format!("no {operation} of {account}"))
            };
            let (before, after) = (of("get")?, of("add")?);
            if after != before + amount {
                return Err(format!(
                    "{account}: read {before}, added {amount}, found {after} (S10)"
                ));
            }
        }
        Ok(())
    }
}

fn call(account: &str, operation: &str, instance: &str, input: String) -> Action {
    message(Message::EntityOperationCalled(wire::EntityOperationCalledEvent {
        request_id: format!("{operation}-{instance}-{account}"),
        operation: operation.to_owned(),
        input: Some(input.into()),
        target_instance_id: Some(account.into()),
        ..Default::default()
    }))
}

fn unlock(instance: &str, account: &str) -> Action {
    message(Message::EntityUnlockSent(wire::EntityUnlockSentEvent {
        critical_section_id: format!("section-{instance}"),
        target_instance_id: Some(account.into()),
        ..Default::default()
    }))
}

fn message(message: Message) -> Action {
    let entity_message_type = Some(message);
    Action::SendEntityMessage(wire::SendEntityMessageAction { entity_message_type })
}

fn complete(status: Status, result: &str) -> Action {
    Action::CompleteOrchestration(wire::CompleteOrchestrationAction {
        orchestration_status: status.into(),
        result: Some(result.into()),
        ..Default::default()
    })
}

/// Continues the ids of the history, as an SDK does. With a used id, the server would hold the orchestration.
fn numbered(history: &TransferHistory, actions: Vec<Action>) -> Vec<wire::OrchestratorAction> {
    let number =
        |(id, action)| wire::OrchestratorAction { id, orchestrator_action_type: Some(action) };
    let used = i32::from(history.asked) + history.called.len() as i32;
    (used + 1..).zip(actions).map(number).collect()
}
