//! Tests that each state has a stored form, and that the checks find illegal records. All other tests run these checks too.

use OrchestrationStatus::{Completed, Failed, Running, Suspended, Terminated};

use super::*;
use crate::InstanceRecord;
use crate::state::tables::INSTANCES;
use crate::state::{FORMAT, LateStop, Phase, PostponedEnd, StoredInstance};

fn with_status(status: OrchestrationStatus) -> StoredInstance {
    StoredInstance {
        format: FORMAT,
        status: status.into(),
        completed: crate::state::is_terminal(status).then_some(SECOND),
        suspension: (status == Suspended).then(Default::default),
        ..Default::default()
    }
}

/// One legal record for each phase, in the order of the phases.
fn legal_records() -> [StoredInstance; 9] {
    let cancelling = StoredInstance { cancel: Some(Box::default()), ..with_status(Running) };
    let stopping = StoredInstance { compensation: Some(Box::default()), ..cancelling.clone() };
    [
        with_status(Suspended),
        StoredInstance { terminating: true, ..with_status(Running) },
        cancelling,
        stopping.clone(),
        StoredInstance { handler: Some(Box::default()), ..stopping },
        with_status(Completed),
        with_status(Failed),
        with_status(Terminated),
        StoredInstance { cancel: Some(Box::default()), ..with_status(Terminated) },
    ]
}

fn passes_checks(stored: &StoredInstance) -> bool {
    stored.is_legal() && InstanceRecord::from(stored.clone()).check_phase().is_ok()
}

#[test]
fn each_phase_has_a_legal_record() {
    for (number, stored) in legal_records().into_iter().enumerate() {
        assert!(passes_checks(&stored), "{stored:?}");
        assert_eq!(InstanceRecord::from(stored).phase() as usize, number);
    }
}

#[test]
fn planted_combinations_are_illegal() {
    let cancelled_compensation =
        Box::new(PostponedEnd { is_cancelled: true, ..Default::default() });
    let plant = |phase: Phase, change: &dyn Fn(&mut StoredInstance)| {
        let mut stored = legal_records()[phase as usize].clone();
        change(&mut stored);
        assert!(!passes_checks(&stored), "{stored:?}");
    };
    plant(Phase::Active, &|it| it.completed = Some(SECOND));
    plant(Phase::Active, &|it| it.suspension = None);
    plant(Phase::Active, &|it| it.handler = Some(Box::default()));
    plant(Phase::Active, &|it| it.rewinding = true);
    plant(Phase::Active, &|it| it.is_waived = true);
    plant(Phase::Cancelling, &|it| it.terminating = true);
    plant(Phase::Cancelling, &|it| it.hold = Some(Box::default()));
    plant(Phase::Cancelling, &|it| it.late_stop = Some(LateStop::default()));
    plant(Phase::Stopping, &|it| it.cancel = None);
    plant(Phase::Stopping, &|it| it.compensation = Some(cancelled_compensation.clone()));
    plant(Phase::Compensating, &|it| {
        it.status = Suspended.into();
        it.suspension = Some(Default::default());
    });
    plant(Phase::Completed, &|it| it.handler = Some(Box::default()));
    plant(Phase::Failed, &|it| it.cancel = Some(Box::default()));
    plant(Phase::Terminated, &|it| it.compensation = Some(Box::default()));
}

/// Changes the row of a new orchestration, and lets a command read and write it.
fn raise_event_after(change: fn(&mut StoredInstance)) {
    let mut partition = TestPartition::default();
    partition.start(start_request("o"));
    let mut stored = StoredInstance::from(read::head(&partition.rows, &key("o")).unwrap());
    change(&mut stored);
    partition.rows.insert(INSTANCES.key(key("o")), prost::Message::encode_to_vec(&stored).into());
    partition.raise_event("o", "paid");
}

#[test]
#[should_panic(expected = "a stored record has an illegal combination")]
fn a_command_that_reads_an_illegal_record_fails_its_test() {
    raise_event_after(|it| it.handler = Some(Box::default()));
}

#[test]
#[should_panic(expected = "o is Active, and breaks the rule")]
fn a_command_that_writes_an_illegal_record_fails_its_test() {
    raise_event_after(|it| it.rewinding = true);
}
