//! Tests that a job acts on each orchestration once, in whatever order its steps arrive (invariant S14).

use super::*;
use crate::command::{AdvanceJob, ClearHub, CreateHub, CreateJob, DeleteHub, SetJobState};
use crate::read::{GetJobs, ListFilter, ListOrder, Query as _};
use crate::state::message::MessageBody;
use crate::state::tables::OUTBOX;
use crate::state::{JOBS_KEPT, JobAction, JobProgress, JobRecord, JobSpec, JobState, SkipReason};
use crate::{Rejection, Reply};

const AS_OF: i64 = 5 * SECOND;

fn spec(action: JobAction) -> JobSpec {
    let filter = ListFilter {
        hub: HUB,
        order: ListOrder::Created.into(),
        as_of: Some(AS_OF),
        ..Default::default()
    };
    JobSpec { filter, action: action.into(), event: "e".into(), ..Default::default() }
}

fn ids() -> impl Iterator<Item = String> {
    (0..10).map(|number| format!("i{number}"))
}

/// Fails each of the ten instances that can run. Returns their number.
fn fail_all(partition: &mut TestPartition) -> usize {
    let turns: Vec<_> = ids().filter_map(|id| partition.next_turn(&id)).collect();
    for turn in &turns {
        partition.complete_turn(&turn.id, vec![action(1, complete(OrchestrationStatus::Failed))]);
    }
    turns.len()
}

fn ten_instances(have_failed: bool) -> TestPartition {
    ten_instances_in(TestPartition::default(), have_failed)
}

fn ten_instances_in(mut partition: TestPartition, have_failed: bool) -> TestPartition {
    ids().for_each(|id| drop(partition.start(start_request(&id))));
    if have_failed {
        fail_all(&mut partition);
    }
    partition.now = AS_OF;
    partition
}

fn progress(partition: &TestPartition) -> JobProgress {
    GetJobs { hub: HUB, number: Some(1) }
        .run(&partition.rows)
        .progress
        .remove(&1)
        .unwrap_or_default()
}

fn next_step(partition: &TestPartition, action: JobAction) -> Command {
    let (spec, after) = (spec(action), progress(partition).cursor);
    let read::ListSlice { cursors: targets, reached, .. } =
        read::list(&partition.rows, &spec.filter, after.as_ref(), 3);
    Command::AdvanceJob(AdvanceJob {
        number: 1,
        spec,
        after,
        targets,
        reached,
        id_length: 100,
        marks_instances: true,
        repairs: partition.command_set > 0,
        ..Default::default()
    })
}

/// Runs a job. After each step, calls `between` and then repeats all earlier steps.
fn run(
    partition: &mut TestPartition,
    action: JobAction,
    mut between: impl FnMut(&mut TestPartition),
) {
    let mut steps = Vec::new();
    while !progress(partition).finished {
        steps.push(next_step(partition, action));
        assert!(steps.len() <= 4, "the job ends");
        partition.propose(steps[steps.len() - 1].clone());
        between(partition);
        assert!(!steps.iter().any(|step| partition.propose(step.clone()).has_changes()));
    }
    partition.check_replay();
}

#[test]
fn a_repeated_step_raises_no_second_event() {
    let mut partition = ten_instances(false);
    run(&mut partition, JobAction::RaiseEvent, |_| ());
    assert!(
        ids().all(|id| read::head(&partition.rows, &key(&id)).unwrap().events().unprocessed() == 1)
    );
}

#[test]
fn an_instance_that_fails_again_does_not_run_a_third_time() {
    let newest = command::COMMAND_SET;
    for (action, command_set) in
        [(JobAction::Restart, newest), (JobAction::Rewind, newest), (JobAction::Rewind, 0)]
    {
        let empty = TestPartition { command_set, ..Default::default() };
        let (mut partition, mut runs) = (ten_instances_in(empty, true), 0);
        run(&mut partition, action, |partition| runs += fail_all(partition));
        assert_eq!((runs, progress(&partition).changed), (10, 10));
        let executions: std::collections::BTreeSet<_> = ids()
            .map(|id| read::head(&partition.rows, &key(&id)).unwrap().execution_id().to_owned())
            .collect();
        assert_eq!(executions.len(), 10);
    }
}

#[test]
fn a_filter_finds_the_instances_that_a_job_has_changed() {
    let marked = |partition: &TestPartition| {
        let filter = ListFilter { jobs: vec![1], as_of: None, ..spec(JobAction::Purge).filter };
        read::list(&partition.rows, &filter, None, 20).cursors.len()
    };
    for (action, have_failed, expected) in [
        (JobAction::Suspend, false, 10),
        (JobAction::Terminate, false, 10),
        (JobAction::RaiseEvent, false, 10),
        (JobAction::Rewind, true, 10),
        (JobAction::Restart, true, 10),
        (JobAction::Rewind, false, 0),
        (JobAction::RestartWithNewId, true, 0),
        (JobAction::Purge, true, 0),
    ] {
        let mut partition = ten_instances(have_failed);
        run(&mut partition, action, |partition| _ = have_failed && fail_all(partition) > 0);
        assert_eq!(marked(&partition), expected, "{action:?}");
    }
    // The command of an older version leaves the records as that version does.
    let mut partition = ten_instances(false);
    let Command::AdvanceJob(step) = next_step(&partition, JobAction::Suspend) else {
        unreachable!()
    };
    partition.propose(Command::AdvanceJob(AdvanceJob { marks_instances: false, ..step }));
    assert_eq!((progress(&partition).changed, marked(&partition)), (3, 0));
}

#[test]
fn each_copy_is_started_once() {
    let mut partition = ten_instances(true);
    run(&mut partition, JobAction::RestartWithNewId, |_| ());
    let copies = read::outbox_after(&partition.rows, None, usize::MAX)
        .into_iter()
        .map(|(_, to)| to.instance);
    assert!(copies.eq(ids().map(|id| format!("{id}-job1"))));
}

#[test]
fn a_copy_names_its_source_once_all_nodes_know_that() {
    let source_of_first_copy = |command_set| {
        let mut partition = TestPartition { command_set, ..ten_instances(true) };
        run(&mut partition, JobAction::RestartWithNewId, |_| ());
        let (position, _) = read::outbox_after(&partition.rows, None, 1).remove(0);
        let body = OUTBOX.get(&partition.rows, position).and_then(|it| it.body);
        let Some(MessageBody::Start(start)) = body else { panic!("{body:?}") };
        start.request.tags.get("MS_DurableFunctions_SourceInstanceId").cloned()
    };
    assert_eq!([13, 14].map(source_of_first_copy), [None, ids().next()]);
}

#[test]
fn a_step_waits_for_a_leader_whose_clock_is_behind() {
    let mut partition = ten_instances(true);
    partition.now = AS_OF - 1;
    assert!(!partition.propose(next_step(&partition, JobAction::Restart)).has_changes());
}

#[test]
fn a_step_omits_an_instance_that_has_changed_since_it_was_listed() {
    let mut partition = ten_instances(true);
    let step = next_step(&partition, JobAction::Purge);
    let revision = command::Revision::of(&read::head(&partition.rows, &key("i1")).unwrap());
    let rewind =
        command::Repair { hub: HUB, instance: "i1".into(), revision, ..Default::default() };
    assert!(partition.propose(Command::Repair(rewind)).is_ok());
    fail_all(&mut partition);
    partition.propose(step);
    assert_eq!(
        ["i0", "i1", "i2"].map(|id| read::head(&partition.rows, &key(id)).is_some()),
        [false, true, false]
    );
}

#[test]
fn a_rejection_skips_only_its_instance() {
    let mut partition = ten_instances(false);
    partition.limits.waiting_events = 1;
    partition.raise_event("i4", "earlier");
    run(&mut partition, JobAction::RaiseEvent, |_| ());
    let JobProgress { changed, skipped, first_skipped, .. } = progress(&partition);
    assert_eq!(
        (changed, skipped, &*first_skipped[0].instance, first_skipped[0].reason()),
        (9, 1, "i4", SkipReason::InboxFull)
    );
}

#[test]
fn a_task_hub_keeps_a_hundred_jobs_until_its_deletion() {
    let mut partition = TestPartition::default();
    partition.propose(Command::CreateHub(CreateHub {
        name: "h".into(),
        recreate: false,
        ..Default::default()
    }));
    let job = JobRecord { spec: spec(JobAction::Purge), ..Default::default() };
    let create = Command::CreateJob(CreateJob { hub_name: "h".into(), job });
    for number in 1..=JOBS_KEPT {
        assert_eq!(partition.propose(create.clone()).result, Ok(Reply::Job { number }));
    }
    assert_eq!(partition.propose(create.clone()).result, Err(Rejection::TooManyJobs { oldest: 1 }));
    // A stopped job cannot run again.
    for state in [JobState::Stopped, JobState::Running] {
        partition.propose(Command::SetJobState(SetJobState {
            hub: HUB,
            number: 1,
            state: state.into(),
        }));
    }
    assert!(partition.propose(create.clone()).is_ok());
    let all = GetJobs { hub: HUB, number: None };
    assert!(all.run(&partition.rows).jobs.iter().map(|job| job.number).eq(2..=101));

    partition.now = AS_OF;
    run(&mut partition, JobAction::Purge, |_| ());
    partition.propose(Command::DeleteHub(DeleteHub { name: "h".into() }));
    partition.propose(Command::ClearHub(ClearHub { hub: HUB }));
    assert_eq!((all.run(&partition.rows), read::running_jobs(&partition.rows)), Default::default());
    assert_eq!(partition.propose(create).result, Err(Rejection::HubDeleted));
}
