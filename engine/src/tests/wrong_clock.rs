//! A clock was two hours ahead, so the stamps are in the future.

use durahub_proto::own;

use super::partition::{Rows, write};
use super::*;
use crate::time::timestamp;
use crate::{InstanceSizes, Stamp, apply, calendar};

const HOUR: i64 = 3600 * SECOND;

#[derive(Default)]
struct Partition {
    rows: Rows,
    stamp: Stamp,
}

impl Partition {
    fn apply(&mut self, clock: i64, command_set: u32, command: Command) {
        self.stamp =
            Stamp { now: self.stamp.now.max(clock), seed: 0, sequence: self.stamp.sequence + 1 };
        let command = command.into_bytes(command_set, &InstanceSizes::DEFAULT);
        let applied = apply(&self.rows, self.stamp, clock, &command).unwrap();
        write(&mut self.rows, &applied.changes);
    }

    /// Plays the leader of the schedule `s`. Returns the hours of all runs so far.
    fn advance(&mut self, clock: i64) -> Vec<i64> {
        loop {
            let (at, record) = read::schedules_after(&self.rows, None, 1).remove(0);
            let command = if calendar::is_ahead(&record, clock) {
                Command::ReplanSchedule(command::ReplanSchedule { at })
            } else if record.due.is_some_and(|due| due <= clock) {
                Command::AdvanceSchedule(calendar::advance(at, &record, clock).unwrap())
            } else {
                return record.runs.iter().map(|it| it.planned / HOUR).collect();
            };
            self.apply(clock, command::COMMAND_SET, command);
        }
    }
}

#[test]
fn a_planned_start_waits_unless_its_command_stems_from_an_older_version() {
    for (command_set, due) in [(10, None), (command::COMMAND_SET, Some(HOUR))] {
        let mut partition = Partition::default();
        partition.stamp.now = 2 * HOUR;
        let request = wire::CreateInstanceRequest {
            scheduled_start_timestamp: Some(timestamp(HOUR)),
            ..start_request("o")
        };
        partition.apply(SECOND, command_set, start(request));
        assert_eq!(read::next_due(&partition.rows), due);
    }
}

#[test]
fn a_schedule_runs_the_skipped_times_and_no_time_twice() {
    let spec = own::ScheduleSpec {
        every_seconds: vec![3600],
        catch_up_seconds: Some(60),
        overlap: own::Overlap::Allow.into(),
        ..Default::default()
    };
    let request =
        own::PutScheduleRequest { name: "s".into(), spec: Some(spec), ..Default::default() };
    let mut partition = Partition::default();
    partition.apply(
        SECOND,
        command::COMMAND_SET,
        Command::PutSchedule(command::PutSchedule { hub: HUB, request }),
    );
    assert_eq!(partition.advance(HOUR), [1]);
    assert_eq!(partition.advance(3 * HOUR), [1, 3]);
    assert_eq!(partition.advance(HOUR + SECOND), [1, 3]);
    assert_eq!(partition.advance(2 * HOUR), [1, 3, 2]);
    assert_eq!(partition.advance(3 * HOUR), [1, 3, 2]);
    assert_eq!(partition.advance(4 * HOUR), [1, 3, 2, 4]);
}
