//! Tests that the check of the phases finds illegal combinations of fields. All other tests run it after each command.

use OrchestrationStatus::{Completed, Failed, Running, Suspended, Terminated};

use super::*;
use crate::InstanceRecord;
use crate::state::tables::INSTANCES;
use crate::state::{Phase, Undoing};

fn with_status(status: OrchestrationStatus) -> InstanceRecord {
    InstanceRecord {
        status: status.into(),
        completed: crate::state::is_terminal(status).then_some(SECOND),
        suspension: (status == Suspended).then(Default::default),
        ..Default::default()
    }
}

/// One legal record for each phase, in the order of the phases.
fn legal_records() -> [InstanceRecord; 9] {
    let cancelling = InstanceRecord { cancel: Some(Box::default()), ..with_status(Running) };
    let stopping = InstanceRecord { undoing: Some(Box::default()), ..cancelling.clone() };
    [
        with_status(Suspended),
        InstanceRecord { terminating: true, ..with_status(Running) },
        cancelling,
        stopping.clone(),
        InstanceRecord { handler: Some(Box::default()), ..stopping },
        with_status(Completed),
        with_status(Failed),
        with_status(Terminated),
        InstanceRecord { cancel: Some(Box::default()), ..with_status(Terminated) },
    ]
}

#[test]
fn each_phase_has_a_legal_record() {
    for (number, record) in legal_records().iter().enumerate() {
        assert_eq!((record.phase() as usize, record.check_phase()), (number, Ok(())));
    }
}

#[test]
fn planted_combinations_are_illegal() {
    let cancelled_undoing = Box::new(Undoing { is_cancelled: true, ..Default::default() });
    let plant = |phase: Phase, change: &dyn Fn(&mut InstanceRecord)| {
        let mut record = legal_records()[phase as usize].clone();
        change(&mut record);
        assert!(record.check_phase().is_err(), "{record:?}");
    };
    plant(Phase::Active, &|it| it.completed = Some(SECOND));
    plant(Phase::Active, &|it| it.suspension = None);
    plant(Phase::Active, &|it| it.handler = Some(Box::default()));
    plant(Phase::Active, &|it| it.rewinding = true);
    plant(Phase::Cancelling, &|it| it.terminating = true);
    plant(Phase::Cancelling, &|it| it.hold = Some(Box::default()));
    plant(Phase::Stopping, &|it| it.cancel = None);
    plant(Phase::Stopping, &|it| it.undoing = Some(cancelled_undoing.clone()));
    plant(Phase::Undoing, &|it| {
        it.status = Suspended.into();
        it.suspension = Some(Default::default());
    });
    plant(Phase::Completed, &|it| it.handler = Some(Box::default()));
    plant(Phase::Failed, &|it| it.cancel = Some(Box::default()));
    plant(Phase::Terminated, &|it| it.undoing = Some(Box::default()));
}

#[test]
#[should_panic(expected = "o is Active, and breaks the rule")]
fn a_command_that_writes_an_illegal_record_fails_its_test() {
    let mut partition = TestPartition::default();
    partition.start(start_request("o"));
    let mut record = read::head(&partition.rows, &key("o")).unwrap();
    record.handler = Some(Box::default());
    partition.rows.insert(INSTANCES.key(key("o")), prost::Message::encode_to_vec(&record).into());
    partition.raise_event("o", "paid");
}
