//! Table entries for schedules.

use durahub_proto::{own, wire};

use super::commands::command;
use super::{Entry, record};
use crate::Command;
use crate::command::{
    AddRuns, AdvanceSchedule, DeleteSchedule, PauseSchedule, PutSchedule, ReplanSchedule,
};
use crate::read::GetSchedules;
use crate::state::message::{MessageBody, RunEndedMessage, StartRunMessage};
use crate::state::{MessageRecord, PlannedRun, RunRef, ScheduleRecord};
use crate::tests::builders::key;

const PLANNED: PlannedRun = PlannedRun { time: 5, is_manual: true };

fn spec() -> own::ScheduleSpec {
    own::ScheduleSpec {
        cron: vec!["c".into()],
        every_seconds: vec![2],
        zone: "z".into(),
        jitter_seconds: 4,
        first: Some(5),
        last: Some(6),
        overlap: 3,
        catch_up_seconds: Some(8),
        orchestration: "o".into(),
        version: Some("v".into()),
        input: Some("i".into()),
        tags: [("k".into(), "v".into())].into(),
    }
}

pub(crate) fn run() -> RunRef {
    RunRef { schedule: "s".into(), schedule_id: 2, number: 3 }
}

pub(crate) fn commands() -> Vec<Entry> {
    let request = own::PutScheduleRequest {
        name: "s".into(),
        spec: Some(spec()),
        revision: Some(3),
        is_paused: true,
    };
    let advance =
        AdvanceSchedule { at: key("s"), revision: 2, planned: Some(3), missed: 4, next: Some(5) };
    vec![
        command(
            Command::PutSchedule,
            PutSchedule { hub: 1, request },
            &["0801a20631 0801 \
             122d0a017312240a01631201021a017a200428053006380340084a016f5201765a016962060a016b12017618032001"],
        ),
        command(
            Command::PauseSchedule,
            PauseSchedule { at: key("s"), is_paused: true },
            &["0801aa0609 0a050801120173 1001"],
        ),
        command(
            Command::DeleteSchedule,
            DeleteSchedule { at: key("s") },
            &["0801b20607 0a050801120173"],
        ),
        command(
            Command::ReplanSchedule,
            ReplanSchedule { at: key("s") },
            &["0801ca0607 0a050801120173"],
        ),
        command(
            Command::AdvanceSchedule,
            advance,
            &["0801ba060f 0a050801120173 1002 1803 2004 2805"],
        ),
        command(
            Command::AddRuns,
            AddRuns { at: key("s"), runs: vec![PLANNED], overlap: Some(1) },
            &["0801c2060f 0a050801120173 120408051001 1801"],
        ),
    ]
}

pub(crate) fn records() -> Vec<Entry> {
    let last_run = own::ScheduleRun {
        number: 1,
        instance_id: "i".into(),
        planned: 3,
        started: 4,
        ended: Some(5),
        status: 1,
    };
    let schedule = ScheduleRecord {
        id: 1,
        revision: 2,
        spec: spec(),
        is_paused: true,
        created: 5,
        cursor: 6,
        next: Some(7),
        due: Some(8),
        waiting: vec![PLANNED],
        runs: vec![last_run],
        last_run: 11,
        omitted: own::OmittedRuns { skipped: 1, missed: 2, existing: 3 },
        ..Default::default()
    };
    let gap = own::ScheduleGap {
        skipped: 1,
        missed: 2,
        since: 3,
        last: 4,
        is_open: true,
        blocking_instance_id: "i".into(),
        waiting: 0,
    };
    let request = wire::CreateInstanceRequest { name: "n".into(), ..Default::default() };
    let start = StartRunMessage { request, run: run() };
    let ended = RunEndedMessage { run: run(), status: Some(1) };
    let message = |body| MessageRecord {
        partition: 0,
        sender: String::new(),
        format: 1,
        hub: 1,
        instance: "i".into(),
        body: Some(body),
    };
    vec![
        record(
            schedule,
            &[
                "0801 1002 1a240a01631201021a017a200428053006380340084a016f5201765a016962060a016b120176 2001 2805 \
             3006 3807 4008 4a0408051001 520d08011201691803200428053001 580b 6206080110021803",
            ],
        ),
        record(
            ScheduleRecord {
                gap: Some(gap),
                long_gap: Some(Default::default()),
                ..Default::default()
            },
            &["1a00 6200 6a0d08011002180320042801320169 7200"],
        ),
        record(PLANNED, &["0805 1001"]),
        record(run(), &["0a0173 1002 1803"]),
        record(start.clone(), &["0a0312016e 12070a017310021803"]),
        record(ended.clone(), &["0a070a017310021803 1001"]),
        record(
            message(MessageBody::StartRun(start)),
            &["0801 1001 1a0169 f2010e0a0312016e12070a017310021803"],
        ),
        record(
            message(MessageBody::RunEnded(ended)),
            &["0801 1001 1a0169 fa010b0a070a0173100218031001"],
        ),
        record(GetSchedules { hub: 1, name: "s".into(), limit: Some(3) }, &["0801 120173 1803"]),
    ]
}
