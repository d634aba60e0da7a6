//! Random actions for the turns of the orchestrations in the lock simulation.

use durahub_proto::wire::orchestrator_action::OrchestratorActionType as Action;
use durahub_proto::wire::send_entity_message_action::EntityMessageType as Message;
use durahub_proto::wire::{self, OrchestrationStatus};

use super::orchestrator::SectionView;
use super::{LockSimulation, complete};

type Actions = Vec<wire::OrchestratorAction>;

impl LockSimulation {
    pub(super) fn teller_actions(&mut self, sender: &str, section: &SectionView) -> Actions {
        use OrchestrationStatus::{Completed, ContinuedAsNew, Failed};
        let chance = if self.is_draining { 0 } else { self.random.below(100) };
        let end = match self.is_draining {
            true => Completed,
            false => *self.random.pick(&[Completed, Failed, ContinuedAsNew]),
        };
        if !section.is_inside() {
            self.actions_outside(sender, chance, end)
        } else if !section.is_granted {
            self.actions_while_waiting(section, chance, end)
        } else {
            self.actions_with_locks(sender, section, chance, end)
        }
    }

    /// Actions of an orchestration outside a critical section. The orchestration ends, signals an entity or requests
    /// locks.
    fn actions_outside(&mut self, sender: &str, chance: u64, end: OrchestrationStatus) -> Actions {
        if self.is_draining || chance < 15 {
            return vec![self.next_action(complete(end))];
        }
        let mut actions = Vec::new();
        if chance < 40 {
            let account = self.random_account();
            actions.push(self.signal_action(sender, &account));
        }
        if chance >= 30 {
            actions.push(self.lock_action());
        }
        if chance > 95 {
            self.counts.add("ended while waiting", 1);
            actions.push(self.next_action(complete(end)));
        }
        actions
    }

    /// Returns the next actions of an orchestration that waits for its locks. Usually there are none. Sometimes the
    /// orchestration withdraws its lock request or ends.
    fn actions_while_waiting(
        &mut self,
        section: &SectionView,
        chance: u64,
        end: OrchestrationStatus,
    ) -> Actions {
        let mut actions = Vec::new();
        if chance > 92 {
            self.counts.add("requested again", 1);
            actions.extend(self.unlock_actions(section));
            actions.push(self.lock_action());
        } else if chance > 85 {
            self.counts.add("left while waiting", 1);
            actions.extend(self.unlock_actions(section));
            actions.push(self.next_action(complete(end)));
        } else if chance > 75 {
            self.counts.add("ended while waiting", 1);
            actions.push(self.next_action(complete(end)));
        }
        actions
    }

    /// Actions of an orchestration that owns its locks. It moves money between two entities, waits for the results, and
    /// then releases the locks or ends.
    fn actions_with_locks(
        &mut self,
        sender: &str,
        section: &SectionView,
        chance: u64,
        end: OrchestrationStatus,
    ) -> Actions {
        let mut actions = Vec::new();
        if section.calls == 0 && section.accounts.len() > 1 {
            self.counts.add("transfer", 1);
            let amount = 1 + self.random.below(50) as i64;
            for (account, amount) in section.accounts.iter().zip([-amount, amount]) {
                actions.push(self.call_action(sender, account, amount));
            }
        }
        if section.calls > section.results || !actions.is_empty() {
            if chance > 90 {
                self.counts.add("ended with locks", 1);
                actions.push(self.next_action(complete(end)));
            }
            return actions;
        }
        if chance < 70 {
            actions.extend(self.unlock_actions(section));
            if chance < 30 {
                return actions;
            }
        } else if end == OrchestrationStatus::ContinuedAsNew {
            self.counts.add("continue-as-new with locks", 1);
        } else {
            self.counts.add("ended with locks", 1);
        }
        actions.push(self.next_action(complete(end)));
        actions
    }

    fn lock_action(&mut self) -> wire::OrchestratorAction {
        let count = 1 + self.random.below(3);
        let lock_set = (0..count).map(|_| self.random_account()).collect();
        let request = wire::EntityLockRequestedEvent {
            // There are only two ids, because some workers use the same id for several critical sections.
            // The second id does not fit into a key.
            critical_section_id: "section".repeat(*self.random.pick(&[1, 300])),
            lock_set,
            ..Default::default()
        };
        self.entity_action(Message::EntityLockRequested(request))
    }

    fn unlock_actions(&mut self, section: &SectionView) -> Actions {
        let unlock = |account: &String| {
            self.entity_action(Message::EntityUnlockSent(wire::EntityUnlockSentEvent {
                critical_section_id: section.id.clone(),
                parent_instance_id: None,
                target_instance_id: Some(account.as_str().into()),
            }))
        };
        section.accounts.iter().map(unlock).collect()
    }

    fn call_action(
        &mut self,
        sender: &str,
        account: &str,
        amount: i64,
    ) -> wire::OrchestratorAction {
        let call = wire::EntityOperationCalledEvent {
            request_id: format!("call{}", self.next_number),
            operation: "add".into(),
            input: Some(self.operation_input(sender, account, amount).into()),
            target_instance_id: Some(account.into()),
            ..Default::default()
        };
        self.entity_action(Message::EntityOperationCalled(call))
    }

    fn signal_action(&mut self, sender: &str, account: &str) -> wire::OrchestratorAction {
        let signal = wire::EntityOperationSignaledEvent {
            request_id: format!("signal{}", self.next_number),
            operation: "add".into(),
            input: Some(self.operation_input(sender, account, 0).into()),
            target_instance_id: Some(account.into()),
            ..Default::default()
        };
        self.entity_action(Message::EntityOperationSignaled(signal))
    }

    fn entity_action(&mut self, message: Message) -> wire::OrchestratorAction {
        let entity_message_type = Some(message);
        let message = wire::SendEntityMessageAction { entity_message_type };
        self.next_action(Action::SendEntityMessage(message))
    }
}
