//! Table entries for jobs, counts, and the queries of the dashboard.

use super::commands::command;
use super::{Entry, TIME, record};
use crate::command::{AdvanceJob, CountInstances, CreateJob, SetJobState};
use crate::read::{
    CountsAnswer, DetailsAnswer, GetCounts, GetDetails, GetJobs, GetListedStates, JobsAnswer,
    ListFilter, OpenActivity, TimeRange,
};
use crate::state::{
    CountCursor, CountsRecord, JobAction, JobProgress, JobRecord, JobSpec, JobState, SkipReason,
    SkippedInstance,
};
use crate::tests::builders::key;
use crate::{Command, EventExtension, ListCursor};

fn cursor(instance: &str) -> ListCursor {
    ListCursor { time: 5, instance: instance.into() }
}

fn spec() -> JobSpec {
    let filter = ListFilter { hub: 1, ..Default::default() };
    JobSpec {
        step: String::new(),
        options: None,
        grace: 0,
        filter,
        action: JobAction::Purge.into(),
        recursive: true,
        event: "e".into(),
        payload: Some("p".into()),
        ..Default::default()
    }
}

fn job() -> JobRecord {
    JobRecord {
        number: 2,
        spec: spec(),
        state: JobState::Finished.into(),
        query: "q".into(),
        creator: "c".into(),
        rate: 3,
        created: 4,
        updated: 5,
        matches: 6,
        is_exact: true,
        earlier: Vec::new(),
    }
}

pub(crate) fn commands() -> Vec<Entry> {
    let step = AdvanceJob {
        marks_instances: false,
        repairs: false,
        refused: Vec::new(),
        number: 2,
        spec: spec(),
        after: Some(cursor("a")),
        targets: vec![cursor("b")],
        reached: Some(cursor("c")),
        with_active_descendants: vec!["b".into()],
        id_length: 100,
        repaired: 0,
    };
    vec![
        command(
            Command::SetFrozen,
            crate::command::SetFrozen { hub: 1, is_frozen: true },
            &["0801e20104 0801 1001"],
        ),
        command(Command::CountInstances, CountInstances {}, &["0801820500"]),
        command(
            Command::CreateJob,
            CreateJob { hub_name: "h".into(), job: job() },
            &["08018a052d 0a0168 \
               1228080212120a0408011001100718012201652a030a017018032201712a016330033804400548065001"],
        ),
        command(
            Command::SetJobState,
            SetJobState { hub: 1, number: 2, state: JobState::Paused.into() },
            &["0801920506 0801 1002 1801"],
        ),
        command(
            Command::AdvanceJob,
            step,
            &[
                "08019a0530 0802 12120a0408011001100718012201652a030a0170 1a050805120161 22050805120162 \
               2a050805120163 320162 3864",
            ],
        ),
    ]
}

pub(crate) fn records() -> Vec<Entry> {
    let counts = CountsRecord {
        pending: 1,
        running: 2,
        suspended: 3,
        completed: 4,
        failed: 5,
        terminated: 6,
    };
    let skipped =
        SkippedInstance { instance: "a".into(), reason: SkipReason::ActiveDescendant.into() };
    let progress = JobProgress {
        cursor: Some(cursor("a")),
        finished: true,
        changed: 2,
        skipped: 3,
        first_skipped: vec![skipped.clone()],
    };
    let range = TimeRange { from: Some(1), before: Some(2) };
    let filter = ListFilter {
        ids: vec!["a".into()],
        version: Some("v".into()),
        error_type: Some("E".into()),
        is_root: Some(true),
        other_time: Some(range),
        as_of: Some(TIME),
        ..Default::default()
    };
    let details = DetailsAnswer {
        retries: Vec::new(),
        unawaited: Vec::new(),
        record: Some(Default::default()),
        entity: Some(Default::default()),
        waiting: vec!["w".into()],
        failed_signals: Some(Box::new(super::entities::failed_signals())),
    };
    vec![
        record(
            crate::state::EarlierProgress { partitions: vec![JobProgress::default()] },
            &["0a00"],
        ),
        record(
            JobRecord { earlier: vec![Default::default()], ..Default::default() },
            &["12040a021001 5a00"],
        ),
        record(counts, &["0801 1002 1803 2004 2805 3006"]),
        record(CountCursor { through: Some(key("a")) }, &["0a050801120161"]),
        record(spec(), &["0a0408011001 1007 1801 220165 2a030a0170"]),
        record(
            job(),
            &[
                "0802 12120a0408011001100718012201652a030a0170 1803 220171 2a0163 3003 3804 4005 4806 5001",
            ],
        ),
        record(skipped, &["0a0161 1003"]),
        record(progress, &["0a050805120161 1001 1802 2003 2a050a01611003"]),
        record(EventExtension { run_micros: Some(1500), ..Default::default() }, &["80b518dc0b"]),
        record(range, &["0801 1002"]),
        record(filter, &["1001 5a0161 620176 6a0145 7001 7a0408011002 8001959a97ece39fe7cb17"]),
        record(GetListedStates { excerpts: true, ..Default::default() }, &["0a021001 2001"]),
        record(OpenActivity { task_id: Some(7), ..Default::default() }, &["2007"]),
        record(GetCounts { hub: 1 }, &["0801"]),
        record(
            CountsAnswer {
                held: 0,
                total: counts,
                names: [("n".into(), counts)].into(),
                is_complete: true,
            },
            &["0a0c080110021803200428053006 12110a016e120c080110021803200428053006 1801"],
        ),
        record(GetDetails { at: key("a") }, &["0a050801120161"]),
        record(
            details,
            &[
                "0a00 1200 1a0177",
                "0a00 1200 1a0177 2215080210959a97ece39fe7cb171a016f2201742a016d",
            ],
        ),
        record(GetJobs { hub: 1, number: Some(2) }, &["0801 1002"]),
        record(
            JobsAnswer { jobs: vec![job()], progress: [(2, JobProgress::default())].into() },
            &[
                "0a28080212120a0408011001100718012201652a030a017018032201712a016330033804400548065001 12020802",
            ],
        ),
    ]
}
