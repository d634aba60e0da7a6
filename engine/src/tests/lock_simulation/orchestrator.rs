//! Derives the critical section of an orchestration from its history, for the lock simulation.

use std::collections::BTreeSet;

use durahub_proto::wire::history_event::EventType;

/// The last critical section in the history of an orchestration, and the entity calls of the orchestration.
#[derive(Default)]
pub(crate) struct SectionView {
    pub(crate) id: String,
    /// Entities that the orchestration has locked or requested and not released, in the order of the lock request.
    pub(crate) accounts: Vec<String>,
    pub(crate) is_granted: bool,
    /// Number of entity calls since the lock request.
    pub(crate) calls: usize,
    /// Number of call results since the lock request.
    pub(crate) results: usize,
    pub(crate) is_terminated: bool,
}

impl SectionView {
    pub(crate) fn read(history: &[EventType]) -> SectionView {
        let mut view = SectionView::default();
        let (mut open_calls, mut starts) = (BTreeSet::new(), 0);
        for event in history {
            match event {
                EventType::ExecutionStarted(_) => starts += 1,
                EventType::ExecutionTerminated(_) => view.is_terminated = true,
                EventType::EntityLockRequested(it) => {
                    let accounts: BTreeSet<&String> = it.lock_set.iter().collect();
                    view = SectionView {
                        id: it.critical_section_id.clone(),
                        accounts: accounts.into_iter().cloned().collect(),
                        is_terminated: view.is_terminated,
                        ..SectionView::default()
                    };
                }
                EventType::EntityLockGranted(it) => {
                    assert_eq!(it.critical_section_id, view.id, "only the last request is granted");
                    assert!(!view.is_granted, "a request is granted once");
                    view.is_granted = true;
                }
                EventType::EntityUnlockSent(it) => {
                    let target = it.target_instance_id.as_ref().unwrap().as_str();
                    view.accounts.retain(|account| account != target);
                    view.is_granted &= !view.accounts.is_empty();
                }
                EventType::EntityOperationCalled(it) => {
                    view.calls += 1;
                    assert!(open_calls.insert(it.request_id.clone()));
                }
                EventType::EntityOperationCompleted(it) => {
                    view.results += 1;
                    assert!(open_calls.remove(&it.request_id), "a result without a call (R5.13)");
                }
                _ => {}
            }
        }
        assert_eq!(starts, 1, "R3.25");
        view
    }

    pub(crate) fn is_inside(&self) -> bool {
        !self.accounts.is_empty()
    }
}
