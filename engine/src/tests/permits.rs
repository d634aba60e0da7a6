//! Tests of limits and permits in the metadata group (invariant S17).

use durahub_proto::own::{Limit, WorkKind};

use super::SECOND;
use super::partition::TestPartition;
use crate::command::{CreateHub, DeleteHub, PermitRequest, SetLimit, UpdatePermits};
use crate::state::tables::LIMIT_COUNTERS;
use crate::state::{CounterKey, PermitKey, PermitRank, WorkLimits};
use crate::{Command, CommandResult, Rejection, Reply, read};

const MILLISECOND: i64 = SECOND / 1000;

/// The metadata group with one task hub. The leaders of the partitions 1 to 3 have taken over.
struct Metadata(TestPartition);

fn limit(name: &str, concurrent: Option<u32>, per_second: Option<f64>) -> Limit {
    Limit {
        kind: WorkKind::Activity.into(),
        name: name.into(),
        concurrent,
        per_second,
        ..Default::default()
    }
}

fn permit(instance: &str) -> PermitKey {
    PermitKey { hub: 1, instance: instance.into(), ..Default::default() }
}

impl Metadata {
    fn with(limits: &[Limit]) -> Metadata {
        let mut metadata = Metadata(TestPartition::default());
        metadata.0.propose(Command::CreateHub(CreateHub {
            name: "hub".into(),
            recreate: false,
            ..Default::default()
        }));
        limits.iter().for_each(|limit| metadata.set(limit.clone()).map(drop).unwrap());
        for partition in 1..=3 {
            metadata
                .update(UpdatePermits { partition, takes_over: true, ..Default::default() })
                .unwrap();
        }
        metadata
    }

    fn set(&mut self, limit: Limit) -> CommandResult {
        self.0
            .propose(Command::SetLimit(SetLimit {
                hub_name: "hub".into(),
                limit,
                ..Default::default()
            }))
            .result
    }

    fn update(&mut self, command: UpdatePermits) -> CommandResult {
        self.0.propose(Command::UpdatePermits(command)).result
    }

    fn limits(&self) -> WorkLimits {
        read::work_limits(&self.0.rows).remove(&1).unwrap_or_default()
    }

    /// A request for activities with the name `charge`. `tenant` is the value for the limits with a tag.
    fn request(&self, tenant: &str, instances: &[&str]) -> PermitRequest {
        let limits = self.limits();
        let counters = limits.matching(WorkKind::Activity, "charge").map(|it| CounterKey {
            limit: it.id,
            value: if it.settings.per_tag.is_empty() { String::new() } else { tenant.into() },
        });
        let items = instances.iter().copied().map(permit).collect();
        PermitRequest {
            hub: 1,
            revision: limits.revision,
            counters: counters.collect(),
            items,
            has_more: false,
            rank: None,
        }
    }

    fn send(&mut self, partition: u32, request: PermitRequest) -> u32 {
        match self.update(UpdatePermits {
            partition,
            requests: vec![request],
            ..Default::default()
        }) {
            Ok(Reply::Permits { granted }) => granted[0],
            other => panic!("{other:?}"),
        }
    }

    fn acquire(&mut self, partition: u32, instances: &[&str]) -> u32 {
        self.send(partition, self.request("", instances))
    }

    /// Lets partitions with endless work compete for one permit. Returns the partitions in the order of their permits.
    fn compete(&mut self, count: usize, rank: impl Fn(u32, usize) -> PermitRank) -> String {
        let mut order = String::new();
        let ask = |metadata: &mut Metadata, order: &str, partition: u32| {
            let rank = Some(rank(partition, order.matches(&partition.to_string()).count()));
            metadata.send(partition, PermitRequest { rank, ..metadata.request("", &["a"]) }) == 1
        };
        let mut holder = 1;
        assert_eq!(self.acquire(holder, &["a"]), 1);
        for _ in 0..count {
            assert!(!(1..=3).any(|partition| ask(self, &order, partition)));
            self.release(holder, &["a"]);
            holder = (1..=3).find(|partition| ask(self, &order, *partition)).unwrap();
            order += &holder.to_string();
        }
        self.0.check_replay();
        order
    }

    fn release(&mut self, partition: u32, instances: &[&str]) {
        let releases = instances.iter().copied().map(permit).collect();
        self.update(UpdatePermits { partition, releases, ..Default::default() }).unwrap();
    }
}

#[test]
fn all_partitions_share_the_permits_and_a_repeated_release_frees_only_one() {
    let mut metadata = Metadata::with(&[limit("Charge", Some(3), None)]);
    assert_eq!(metadata.acquire(1, &["a", "b"]), 2);
    assert_eq!(metadata.acquire(2, &["c", "d"]), 1);
    metadata.release(1, &["a", "a", "unknown", "c"]);
    metadata.release(1, &["a"]);
    assert_eq!(metadata.acquire(2, &["d", "e"]), 1);
    metadata.0.check_replay();
}

#[test]
fn a_free_permit_goes_to_the_partition_that_has_waited_longest() {
    let mut metadata = Metadata::with(&[limit("*", Some(1), None)]);
    assert_eq!(metadata.acquire(1, &["a"]), 1);
    assert_eq!([metadata.acquire(2, &["b"]), metadata.acquire(3, &["c"])], [0, 0]);
    metadata.0.now += 60 * SECOND;
    metadata.release(1, &["a"]);
    assert_eq!([metadata.acquire(1, &["d"]), metadata.acquire(3, &["c"])], [0, 0]);
    assert_eq!(metadata.acquire(2, &["b"]), 1);

    metadata.release(2, &["b"]);
    metadata.0.now += SECOND - 1;
    assert_eq!(metadata.acquire(1, &["d"]), 0, "the permit is reserved for partition 3");
    metadata.0.now += 1;
    assert_eq!(metadata.acquire(1, &["d"]), 1, "the reservation has expired");
}

#[test]
fn a_better_priority_of_another_partition_gets_most_permits_but_not_all() {
    let rank =
        |partition, _| PermitRank { priority: 2 + u32::from(partition < 3), ..Default::default() };
    let order = Metadata::with(&[limit("*", Some(1), None)]).compete(20, rank);
    assert_eq!(order, "33333333123333333331");
}

#[test]
fn the_oldest_work_of_a_tenant_comes_first_and_tenants_take_turns() {
    // Partition 3 has the oldest three items.
    let since = |partition, served| {
        [10, 20, 7][partition as usize - 1] + served as i64 * [6, 6, 1][partition as usize - 1]
    };
    let order = |tenants: [Option<u64>; 3]| {
        let rank = |partition: u32, served| PermitRank {
            priority: 3,
            tenant: tenants[partition as usize - 1],
            since: since(partition, served),
        };
        Metadata::with(&[limit("*", Some(1), None)]).compete(6, rank)
    };
    assert_eq!(order([Some(1); 3]), "333133");
    assert_eq!(order([Some(1), Some(2), Some(3)]), "123123");
    assert_eq!(order([None; 3]), "123123");
}

#[test]
fn a_better_priority_takes_the_next_start_of_a_rate() {
    let mut metadata = Metadata::with(&[limit("charge", None, Some(1.0))]);
    let ask = |metadata: &mut Metadata, partition, priority| {
        let rank = Some(PermitRank { priority, ..Default::default() });
        metadata.send(partition, PermitRequest { rank, ..metadata.request("", &["a"]) })
    };
    assert_eq!(
        [(1, 5), (1, 5), (2, 1)].map(|(it, priority)| ask(&mut metadata, it, priority)),
        [1, 0, 0]
    );
    metadata.0.now += SECOND;
    assert_eq!([(1, 5), (2, 1)].map(|(it, priority)| ask(&mut metadata, it, priority)), [0, 1]);
}

#[test]
fn a_rate_spreads_the_starts_and_saves_up_none() {
    let mut metadata = Metadata::with(&[limit("charge", None, Some(10.0))]);
    let mut starts = Vec::new();
    metadata.0.now += 3600 * SECOND;
    for millisecond in (0..400).step_by(10) {
        starts.extend((0..metadata.acquire(1, &["a", "b", "c"])).map(|_| millisecond));
        metadata.0.now += 10 * MILLISECOND;
    }
    assert_eq!(starts, [0, 50, 150, 250, 350]);
    assert_eq!(read::permits(&metadata.0.rows, 1, None, 9), [], "a rate needs no record");
}

#[test]
fn a_changed_rate_applies_to_the_next_start() {
    let mut metadata = Metadata::with(&[limit("charge", None, Some(0.001))]);
    metadata.0.now += SECOND;
    assert_eq!([metadata.acquire(1, &["a"]), metadata.acquire(2, &["b"])], [1, 0]);
    metadata.set(limit("charge", None, Some(1.0))).unwrap();
    assert_eq!(metadata.acquire(1, &["c"]), 0);
    metadata.0.now += SECOND;
    assert_eq!(metadata.acquire(1, &["c"]), 1);
}

#[test]
fn stopped_work_reserves_no_permit_of_a_general_limit() {
    let mut metadata = Metadata::with(&[limit("*", Some(1), None), limit("charge", Some(0), None)]);
    let limits = metadata.limits();
    let general = limits
        .matching(WorkKind::Activity, "other")
        .map(|it| CounterKey { limit: it.id, value: String::new() });
    let other = PermitRequest { counters: general.collect(), ..metadata.request("", &["other"]) };
    assert_eq!([metadata.send(1, other.clone()), metadata.acquire(2, &["a"])], [1, 0]);
    metadata.release(1, &["other"]);
    assert_eq!(metadata.send(1, other), 1);
}

#[test]
fn work_needs_all_its_limits_and_a_refusal_uses_none_of_them() {
    let per_tenant = Limit { per_tag: "tenant".into(), ..limit("charge", Some(2), None) };
    let mut metadata = Metadata::with(&[limit("ch*", Some(5), None), per_tenant]);
    let mut acquire = |tenant, ids: [&str; 3]| metadata.send(1, metadata.request(tenant, &ids));
    assert_eq!(acquire("x", ["a", "b", "c"]), 2);
    assert_eq!(acquire("y", ["d", "e", "f"]), 2);
    assert_eq!(acquire("z", ["g", "h", "i"]), 1);
}

#[test]
fn a_changed_limit_keeps_its_count_and_refuses_requests_for_the_old_limits() {
    let mut metadata = Metadata::with(&[limit("charge", Some(2), None)]);
    assert_eq!(metadata.acquire(1, &["a", "b"]), 2);
    metadata.set(limit("CHARGE", Some(0), None)).unwrap();
    metadata.release(1, &["a"]);
    assert_eq!(metadata.acquire(1, &["c"]), 0);
    let outdated = metadata.request("", &["c"]);
    metadata.set(limit("charge", Some(3), None)).unwrap();
    assert_eq!(metadata.send(1, outdated), 0);
    assert_eq!(metadata.acquire(1, &["c", "d", "e"]), 2);
}

#[test]
fn a_former_leader_can_change_no_permit() {
    let mut metadata = Metadata::with(&[limit("charge", Some(1), None)]);
    assert_eq!(metadata.acquire(1, &["a"]), 1);
    let successor =
        UpdatePermits { partition: 1, owner: 7, takes_over: true, ..Default::default() };
    metadata.update(successor).unwrap();
    let late = UpdatePermits { partition: 1, releases: vec![permit("a")], ..Default::default() };
    assert_eq!(metadata.update(late), Err(Rejection::StalePermitOwner));
    assert_eq!(metadata.acquire(2, &["b"]), 0);
}

#[test]
fn tag_values_leave_no_counters_behind() {
    let per_tenant = Limit { per_tag: "tenant".into(), ..limit("charge", Some(1), Some(1.0)) };
    let mut metadata = Metadata::with(&[per_tenant]);
    assert_eq!(metadata.send(1, metadata.request("0", &["kept"])), 1);
    for tenant in 1..1000 {
        assert_eq!(metadata.send(1, metadata.request(&tenant.to_string(), &["a"])), 1);
        metadata.release(1, &["a"]);
        metadata.0.now += SECOND;
    }
    let counters = LIMIT_COUNTERS.with(()).keys(&metadata.0.rows).len();
    assert!(counters <= 4, "{counters} counters");
    assert_eq!(metadata.send(1, metadata.request("0", &["b"])), 0, "a used counter remains");
}

#[test]
fn a_task_hub_has_at_most_100_limits_and_takes_them_along_when_it_is_deleted() {
    let limits: Vec<_> = (0..100).map(|number| limit(&number.to_string(), Some(1), None)).collect();
    let mut metadata = Metadata::with(&limits);
    assert_eq!(metadata.set(limit("more", Some(1), None)), Err(Rejection::TooManyLimits));
    metadata.set(limit("7", None, None)).unwrap();
    assert_eq!(metadata.limits().limits.len(), 99);
    metadata.0.propose(Command::DeleteHub(DeleteHub { name: "hub".into() }));
    assert!(read::work_limits(&metadata.0.rows).is_empty());
}

#[test]
fn one_command_changes_all_its_limits_or_none() {
    let mut metadata =
        Metadata::with(&[limit("paused", Some(0), None), limit("old", Some(1), None)]);
    let mut replace_old = |count| {
        let new = (0..count).map(|number| limit(&format!("new-{number}"), Some(1), None));
        let command = SetLimit {
            hub_name: "hub".into(),
            limit: limit("paused", Some(7), None),
            keeps_pause: true,
            further_limits: new.chain([limit("old", None, None)]).collect(),
        };
        (metadata.0.propose(Command::SetLimit(command)).result, metadata.limits().limits)
    };
    let (result, limits) = replace_old(100);
    assert_eq!((result, limits.len()), (Err(Rejection::TooManyLimits), 2));

    let (_, limits) = replace_old(99);
    assert_eq!(limits[0].settings, limit("paused", Some(7), None).with_pause(true));
    let ids: std::collections::BTreeSet<_> = limits.iter().map(|it| it.id).collect();
    assert_eq!(ids.len(), 100, "each limit needs its own counters");
}
