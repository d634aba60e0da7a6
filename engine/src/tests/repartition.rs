//! Tests of the rules for single tables in a repartition, and of frozen task hubs. The simulations of messages and locks
//! change their partitions too.

use super::partition::{Rows, outbox};
use super::*;
use crate::command::{
    AdvanceJob, CreateHub, CreateJob, DeleteHub, Deliver, IndexChildren, PermitRequest, SetFrozen,
    SetHubSettings, SetLimit, SetRetention, SignalEntity, UpdatePermits,
};
use crate::read::{GetJobs, ListFilter, ListOrder, Query as _};
use crate::repartition::{Layout, Repartition, RepartitionError, Row};
use crate::state::tables::{LIMIT_COUNTERS, MOVED_MESSAGES, REQUEST_IDS};
use crate::state::{CounterKey, HubRecord, JobAction, JobRecord, JobSpec, PermitKey};
use crate::{Rejection, Stamp};

/// The partition of an instance in the tests of the engine, from 1 on.
pub(super) fn placement(_hub: u32, instance: &str, partitions: u32) -> u32 {
    instance.bytes().map(u32::from).sum::<u32>() % partitions + 1
}

/// Converts the metadata group and the partitions that follow it.
pub(super) fn repartition(
    groups: &[&TestPartition],
    new_partitions: u32,
    only_hubs: &[&str],
) -> Result<Vec<TestPartition>, RepartitionError> {
    let (old_partitions, only_hubs) =
        (groups.len() as u32 - 1, only_hubs.iter().map(|it| it.to_string()).collect());
    let mut conversion =
        Repartition::new(Layout { old_partitions, new_partitions, only_hubs, placement });
    let mut new = vec![Rows::new(); new_partitions as usize + 1];
    let mut store = |row: Row| {
        assert!(new[row.group as usize].insert(row.key, row.value).is_none(), "a key occurs twice")
    };
    for (group, old) in (0..).zip(groups) {
        for (key, value) in old.rows.clone() {
            conversion.convert(Row { group, key, value })?.for_each(&mut store);
        }
        conversion.check_hubs()?;
    }
    conversion.finish().into_iter().for_each(store);
    let now = groups.iter().map(|it| it.now).max().unwrap();
    let mut index = groups.iter().map(|it| it.last_index()).max().unwrap();
    let finish = |(group, mut rows): (u32, Rows)| {
        loop {
            index += 1;
            let stamp = Stamp { now, seed: index, sequence: index << 16 };
            let Some(changes) = conversion.deliver_next(group, &rows, stamp) else { break };
            partition::write(&mut rows, &changes);
        }
        assert!(MOVED_MESSAGES.with(()).is_empty(&rows));
        let (restored, command_set) = ((rows.clone(), index), groups[1].command_set);
        TestPartition { rows, restored, now, command_set, ..Default::default() }
    };
    Ok((0..).zip(new).map(finish).collect())
}

/// Returns a metadata group with the task hub `hub`.
pub(super) fn metadata() -> TestPartition {
    let mut metadata = TestPartition::default();
    metadata.propose(Command::CreateHub(CreateHub {
        name: "hub".into(),
        recreate: false,
        ..Default::default()
    }));
    metadata
}

/// The metadata group, followed by the partitions.
struct Cluster(Vec<TestPartition>);

impl Cluster {
    fn new(partitions: u32) -> Cluster {
        let partition = |_| {
            let mut partition = TestPartition::default();
            partition.propose(Command::IndexChildren(IndexChildren { partitions }));
            partition
        };
        Cluster(std::iter::once(metadata()).chain((0..partitions).map(partition)).collect())
    }

    fn count(&self) -> u32 {
        self.0.len() as u32 - 1
    }

    fn of(&mut self, instance: &str) -> &mut TestPartition {
        let partition = placement(HUB, instance, self.count());
        &mut self.0[partition as usize]
    }

    fn restored(&self, partitions: u32, only_hubs: &[&str]) -> Cluster {
        Cluster(repartition(&Vec::from_iter(&self.0), partitions, only_hubs).unwrap())
    }

    fn run_turn(&mut self, instance: &str, actions: Vec<wire::OrchestratorAction>) {
        let turn = self.of(instance).next_turn(instance).unwrap();
        assert!(self.of(instance).complete_turn(&turn.id, actions).is_ok());
    }

    /// Delivers the waiting messages for one partition, and leaves them in their outboxes.
    fn deliver_to(&mut self, to: u32) {
        for from in 1..=self.count() {
            let rows = &self.0[from as usize].rows;
            let mut wanted = read::outbox_receivers(rows, None, usize::MAX);
            wanted.retain(|(_, at, whole)| {
                whole.unwrap_or_else(|| placement(HUB, &at.instance, self.count())) == to
            });
            let messages =
                outbox(rows, |position, _| wanted.iter().any(|it| it.0 == *position)).collect();
            self.0[to as usize].propose(Command::Deliver(Deliver { from, messages }));
        }
    }

    /// Does what the leader of the metadata group does for job 1 in one partition. Returns whether the job has finished there.
    fn advance_job(&mut self, partition: usize) -> bool {
        let query = GetJobs { hub: HUB, number: Some(1) };
        let job = query.run(&self.0[0].rows).jobs.remove(0);
        let partition = &mut self.0[partition];
        partition.now = 9 * SECOND;
        let after = query.run(&partition.rows).progress.remove(&1).unwrap_or_default().cursor;
        let mut slice = read::list(&partition.rows, &job.spec.filter, after.as_ref(), 3);
        slice
            .cursors
            .retain(|it| !job.has_visited(it, |count| placement(HUB, &it.instance, count)));
        let (targets, reached) = (slice.cursors, slice.reached);
        let step =
            AdvanceJob { number: 1, spec: job.spec, after, targets, reached, ..Default::default() };
        partition.propose(Command::AdvanceJob(step)).result
            == Ok(crate::Reply::Progress { done: true })
    }
}

fn ids(count: usize) -> impl Iterator<Item = String> {
    (0..count).map(|number| format!("i{number}"))
}

fn signal(entity: &str) -> Command {
    let (instance_id, request_id) = (entity.into(), "once".into());
    let request = wire::SignalEntityRequest { instance_id, request_id, ..Default::default() };
    Command::SignalEntity(SignalEntity { hub: HUB, request })
}

#[test]
fn a_job_acts_once_on_each_instance_through_two_repartitions() {
    let mut cluster = Cluster::new(3);
    ids(60).for_each(|id| drop(cluster.of(&id).start(start_request(&id))));
    let (order, as_of) = (ListOrder::Created.into(), Some(5 * SECOND));
    let filter = ListFilter { hub: HUB, order, as_of, ..Default::default() };
    let spec = JobSpec {
        filter,
        action: JobAction::RaiseEvent.into(),
        event: "e".into(),
        ..Default::default()
    };
    let job = JobRecord { spec, ..Default::default() };
    assert!(
        cluster.0[0].propose(Command::CreateJob(CreateJob { hub_name: "hub".into(), job })).is_ok()
    );
    while !cluster.advance_job(1) {}
    for partition in [2, 2, 2, 2, 3] {
        assert!(!cluster.advance_job(partition));
    }
    let mut cluster = cluster.restored(2, &[]);
    for partition in [1, 1, 1, 1] {
        assert!(!cluster.advance_job(partition));
    }
    let mut cluster = cluster.restored(5, &[]);
    (1..=5).for_each(|partition| while !cluster.advance_job(partition) {});
    for id in ids(60) {
        assert_eq!(
            read::head(&cluster.of(&id).rows, &key(&id)).unwrap().events().unprocessed(),
            1,
            "{id}"
        );
    }
    let progress = |it: &TestPartition| GetJobs { hub: HUB, number: None }.run(&it.rows).progress;
    assert_eq!(cluster.0.iter().flat_map(progress).map(|(_, it)| it.changed).sum::<u64>(), 60);
}

#[test]
fn a_termination_on_its_way_reaches_each_child_of_an_earlier_generation_once() {
    let mut cluster = Cluster::new(3);
    cluster.of("p").start(start_request("p"));
    let child = |(id, instance_id)| {
        let child = wire::CreateSubOrchestrationAction {
            instance_id,
            name: "C".into(),
            ..Default::default()
        };
        action(id, Action::CreateSubOrchestration(child))
    };
    // A new partition has more children than one query returns.
    cluster.run_turn("p", (0..).zip(ids(300)).map(child).collect());
    (1..=3).for_each(|to| cluster.deliver_to(to));
    ids(300).for_each(|id| cluster.run_turn(&id, Vec::new()));
    cluster.of("p").raise_event("p", "e");
    cluster.run_turn("p", vec![action(300, complete(OrchestrationStatus::ContinuedAsNew))]);
    cluster.run_turn("p", Vec::new());
    cluster.of("p").propose(terminate("p", None, true));
    cluster.run_turn("p", vec![action(0, complete(OrchestrationStatus::Terminated))]);
    cluster.deliver_to(2);
    for partitions in [1, 2, 7] {
        let mut cluster = cluster.restored(partitions, &[]);
        for id in ids(300) {
            let inbox = read::inbox(&cluster.of(&id).rows, &key(&id), None);
            let events: Vec<_> = inbox.iter().map(|(_, event)| event_type(event)).collect();
            assert!(matches!(events[..], [EventType::ExecutionTerminated(_)]), "{id}: {events:?}");
        }
    }
}

#[test]
fn a_permit_moves_to_the_partition_of_its_instance_and_still_counts() {
    let mut cluster = Cluster::new(1);
    let limit =
        durahub_proto::own::Limit { name: "*".into(), concurrent: Some(4), ..Default::default() };
    cluster.0[0].propose(Command::SetLimit(SetLimit {
        hub_name: "hub".into(),
        limit,
        ..Default::default()
    }));
    let limits = read::work_limits(&cluster.0[0].rows).remove(&HUB).unwrap();
    let request = PermitRequest {
        hub: HUB,
        revision: limits.revision,
        counters: vec![CounterKey { limit: limits.limits[0].id, value: String::new() }],
        items: ids(5)
            .map(|instance| PermitKey { hub: HUB, instance, ..Default::default() })
            .collect(),
        ..Default::default()
    };
    let update = UpdatePermits {
        partition: 1,
        takes_over: true,
        requests: vec![request],
        ..Default::default()
    };
    cluster.0[0].propose(Command::UpdatePermits(update));
    let counter = |rows: &Rows| LIMIT_COUNTERS.with(()).values(rows).remove(0);
    assert_eq!(counter(&cluster.0[0].rows).waiters.len(), 1);

    let rows = cluster.restored(4, &[]).0.remove(0).rows;
    assert_eq!((counter(&rows).running, counter(&rows).waiters.len()), (4, 0));
    for id in ids(4) {
        let permits = read::permits(&rows, placement(HUB, &id, 4), None, 9);
        assert_eq!(Vec::from_iter(permits.into_iter().map(|it| it.key.instance)), [id]);
    }
}

#[test]
fn request_ids_stay_known_until_they_expire() {
    let (mut cluster, entities) = (Cluster::new(2), ["@a@0", "@a@1", "@a@2"]);
    entities.iter().for_each(|id| drop(cluster.of(id).propose(signal(id))));
    for partitions in [1, 3] {
        let mut cluster = cluster.restored(partitions, &[]);
        assert!(!entities.iter().any(|id| cluster.of(id).propose(signal(id)).has_changes()));
        for partition in &mut cluster.0[1..] {
            partition.now += 300 * SECOND;
            assert!(partition.fire_timers().has_changes());
            assert!(REQUEST_IDS.with(()).is_empty(&partition.rows));
        }
    }
}

#[test]
fn only_the_selected_task_hubs_that_exist_are_restored() {
    let mut cluster = Cluster::new(2);
    for name in ["second", "deleted"] {
        cluster.0[0].propose(Command::CreateHub(CreateHub {
            name: name.into(),
            recreate: false,
            ..Default::default()
        }));
    }
    cluster.0[0].propose(Command::DeleteHub(DeleteHub { name: "deleted".into() }));
    for hub in 1..=3 {
        cluster.of("a").propose(Command::Start(command::Start {
            hub,
            request: start_request("a"),
            ..Default::default()
        }));
    }
    for (only_hubs, expected) in
        [(&[][..], [true, true, false]), (&["second"], [false, true, false])]
    {
        let mut cluster = cluster.restored(3, only_hubs);
        assert_eq!([1, 2, 3].map(|hub| read::has_instances(&cluster.of("a").rows, hub)), expected);
        assert_eq!(
            ["hub", "second", "deleted"].map(|it| read::hub(&cluster.0[0].rows, it).is_some()),
            expected
        );
        let create = Command::CreateHub(CreateHub {
            name: "new".into(),
            recreate: false,
            ..Default::default()
        });
        assert_eq!(cluster.0[0].propose(create).result, Ok(crate::Reply::Hub { id: 4 }));
    }
    let error = repartition(&Vec::from_iter(&cluster.0), 1, &["deleted"]).err().unwrap();
    assert_eq!(
        error.to_string(),
        "the backup contains no task hub deleted; its task hubs are: hub, second"
    );
}

#[test]
fn a_frozen_task_hub_refuses_clients_takes_results_and_stays_frozen_in_other_partitions() {
    let mut cluster = Cluster::new(1);
    cluster.of("a").start(start_request("a"));
    let turn = cluster.of("a").next_turn("a").unwrap();
    let task = cluster
        .of("a")
        .complete_turn(&turn.id, vec![schedule_activity(1)])
        .ready_activities()
        .remove(0);
    let retention = SetRetention { name: "hub".into(), ..Default::default() };
    let values = [(HubRecord::FROZEN.into(), "yes".into())].into();
    cluster.0[0].propose(Command::SetHubSettings(SetHubSettings { retention, values }));
    cluster.0[1].propose(Command::SetFrozen(SetFrozen { hub: HUB, is_frozen: true }));

    for cluster in [&mut cluster.restored(3, &[]), &mut cluster] {
        let changes = [
            start(start_request("b")),
            raise_event("a", "e", None),
            terminate("a", None, false),
            signal("@a@0"),
        ];
        for partition in &mut cluster.0[1..] {
            for change in changes.clone() {
                assert_eq!(partition.propose(change).result, Err(Rejection::HubFrozen));
            }
        }
        assert!(cluster.of("a").complete_activity(&task, "1").is_ok());
        cluster.of("a").propose(Command::SetFrozen(SetFrozen { hub: HUB, is_frozen: false }));
        assert!(changes.into_iter().all(|change| cluster.of("a").propose(change).is_ok()));
    }
}
