//! Tests which gaps of a schedule are long, and when they end. No run ends here, so the rule `allow` lets the next one start.

use durahub_proto::own::{self, Overlap, ScheduleGap};

use super::super::SECOND;
use crate::command::{AddRuns, Feature, PauseSchedule, PutSchedule};
use crate::state::{PlannedRun, ScheduleRecord};
use crate::tests::builders::key;
use crate::tests::partition::TestPartition;
use crate::{Command, Effect, calendar, read};

const MINUTE: i64 = 60 * SECOND;
const HOUR: i64 = 60 * MINUTE;
const DAY: i64 = 24 * HOUR;

/// The leader of a partition with the schedule `s`.
#[derive(Default)]
struct Leader {
    partition: TestPartition,
    effects: Vec<Effect>,
}

fn every(interval: i64, overlap: Overlap) -> own::ScheduleSpec {
    own::ScheduleSpec {
        every_seconds: vec![(interval / SECOND) as u32],
        overlap: overlap.into(),
        ..Default::default()
    }
}

impl Leader {
    fn with(spec: own::ScheduleSpec) -> Leader {
        let mut leader = Leader::default();
        leader.put(spec);
        leader
    }

    fn propose(&mut self, command: Command) {
        let outcome = self.partition.propose(command);
        assert!(outcome.is_ok());
        self.effects.extend(outcome.effects);
    }

    fn put(&mut self, spec: own::ScheduleSpec) {
        let request =
            own::PutScheduleRequest { name: "s".into(), spec: Some(spec), ..Default::default() };
        self.propose(Command::PutSchedule(PutSchedule { hub: key("s").hub, request }));
    }

    fn trigger(&mut self, overlap: Overlap) {
        let runs = vec![PlannedRun { time: self.partition.now, is_manual: true }];
        let overlap = Some(overlap.into());
        self.propose(Command::AddRuns(AddRuns { at: key("s"), runs, overlap }));
    }

    fn record(&self) -> ScheduleRecord {
        read::schedules_after(&self.partition.rows, None, 1).remove(0).1
    }

    fn run_until(&mut self, end: i64) {
        while let Some(due) = self.record().due.filter(|due| *due <= end) {
            self.partition.now = self.partition.now.max(due);
            let advance = calendar::advance(key("s"), &self.record(), self.partition.now).unwrap();
            self.propose(Command::AdvanceSchedule(advance));
        }
        self.partition.now = end;
    }

    fn down_until(&mut self, end: i64) {
        self.partition.now = end;
        self.run_until(end);
    }

    fn long_gaps_begun(&self) -> usize {
        self.effects.iter().filter(|it| matches!(it, Effect::LongGapBegan { .. })).count()
    }
}

#[test]
fn one_skipped_night_is_a_long_gap_that_outlasts_the_next_run() {
    let mut leader = Leader::with(every(DAY, Overlap::Skip));
    leader.run_until(2 * DAY);
    let first_night = ScheduleGap {
        skipped: 1,
        missed: 0,
        since: 2 * DAY,
        last: 2 * DAY,
        is_open: true,
        blocking_instance_id: "s-1970-01-02T00:00:00Z".into(),
        waiting: 0,
    };
    assert_eq!(leader.record().long_gap.as_ref(), Some(&first_night));
    assert!(first_night.needs_attention(30 * DAY));

    leader.run_until(3 * DAY);
    leader.put(every(DAY, Overlap::Allow));
    leader.run_until(4 * DAY);
    let both = ScheduleGap { skipped: 2, last: 3 * DAY, is_open: false, ..first_night };
    assert_eq!(leader.record().long_gap.as_ref(), Some(&both));
    assert!(both.needs_attention(4 * DAY - 1) && !both.needs_attention(4 * DAY));
    assert_eq!(leader.long_gaps_begun(), 1);
}

#[test]
fn a_poll_that_skips_by_design_has_a_long_gap_only_if_it_hangs() {
    let mut leader = Leader::default();
    let run_and_skip = |leader: &mut Leader, minutes: i64| {
        leader.put(every(MINUTE, Overlap::Allow));
        leader.run_until(leader.partition.now + MINUTE);
        leader.put(every(MINUTE, Overlap::Skip));
        leader.run_until(leader.partition.now + minutes * MINUTE);
    };
    for _ in 0..3 {
        run_and_skip(&mut leader, 14);
    }
    assert_eq!((leader.record().omitted.skipped, leader.record().long_gap), (42, None));

    run_and_skip(&mut leader, 15);
    let hang = leader.record().long_gap.unwrap();
    assert_eq!(hang.skipped, 15);
    run_and_skip(&mut leader, 2);
    assert_eq!(leader.record().long_gap, Some(ScheduleGap { is_open: false, ..hang }));
}

#[test]
fn an_outage_is_a_long_gap_although_the_schedule_catches_up_at_once() {
    let mut leader = Leader::with(every(MINUTE, Overlap::Skip));
    leader.run_until(2 * SECOND);
    leader.down_until(HOUR + 3 * MINUTE + SECOND);
    let gap = leader.record().long_gap.unwrap();
    assert_eq!((gap.summary().as_str(), gap.since, gap.is_open), ("missed 3 runs", MINUTE, false));
    assert!(leader.effects.contains(&Effect::RunsOmitted { hub: 1, skipped: 0, missed: 3 }));
}

#[test]
fn the_last_time_of_a_schedule_leaves_no_gap_open() {
    let spec = own::ScheduleSpec { last: Some(2 * MINUTE), ..every(MINUTE, Overlap::Skip) };
    let mut leader = Leader::with(spec);
    leader.run_until(HOUR);
    let gap = leader.record().long_gap.unwrap();
    assert_eq!((gap.skipped, gap.is_open), (1, false));
}

#[test]
fn a_person_begins_no_gap_and_ends_one_with_a_run_or_a_pause() {
    let pause = || Command::PauseSchedule(PauseSchedule { at: key("s"), is_paused: true });
    let mut leader = Leader::with(every(DAY, Overlap::Wait));
    leader.run_until(DAY);
    leader.trigger(Overlap::Skip);
    leader.propose(pause());
    assert_eq!((leader.record().omitted.skipped, leader.record().gap), (1, None));
    assert!(!leader.effects.iter().any(|it| matches!(it, Effect::RunsOmitted { .. })));

    let mut leader = Leader::with(every(DAY, Overlap::Skip));
    leader.run_until(2 * DAY);
    leader.trigger(Overlap::Skip);
    assert_eq!(leader.record().long_gap.unwrap().skipped, 1);
    leader.trigger(Overlap::Wait);
    assert_eq!(leader.record().long_gap, None);
    leader.run_until(3 * DAY);
    assert_eq!(leader.record().long_gap.unwrap().since, 3 * DAY);
    // The first pause drops the triggered run, which is a new gap.
    leader.propose(pause());
    leader.propose(pause());
    assert_eq!(leader.record().long_gap, None);
}

#[test]
fn the_runs_that_a_pause_drops_are_a_gap() {
    for (command_set, expected) in [(14, None), (15, Some((3, 2 * DAY)))] {
        let mut leader = Leader::with(every(DAY, Overlap::Wait));
        leader.partition.command_set = command_set;
        leader.run_until(4 * DAY);
        for is_paused in [true, false] {
            leader.propose(Command::PauseSchedule(PauseSchedule { at: key("s"), is_paused }));
            assert_eq!(leader.record().long_gap.map(|it| (it.skipped, it.since)), expected);
        }
    }
}

#[test]
fn a_gap_ends_when_the_schedule_has_no_further_times() {
    let mut leader = Leader::with(every(DAY, Overlap::Skip));
    leader.run_until(2 * DAY);
    assert!(leader.record().long_gap.unwrap().is_open);
    leader.put(own::ScheduleSpec { last: Some(2 * DAY + HOUR), ..every(DAY, Overlap::Skip) });
    leader.run_until(3 * DAY);
    assert!(!leader.record().long_gap.unwrap().is_open);
}

#[test]
fn a_command_of_an_old_log_stores_no_gap() {
    let mut leader = Leader::default();
    leader.partition.command_set = Feature::OmittedRunTimes.command_set() - 1;
    leader.put(every(DAY, Overlap::Skip));
    leader.run_until(2 * DAY);
    let record = leader.record();
    assert_eq!((record.omitted.skipped, record.gap, record.long_gap), (1, None, None));
}
