//! Table entries for limits and permits.

use durahub_proto::own;

use super::commands::command;
use super::{Entry, TIME, record};
use crate::Command;
use crate::command::{PermitRequest, SetLimit, UpdatePermits};
use crate::state::{
    CounterKey, LimitCounter, PermitKey, PermitRank, PermitRecord, PermitWaiter, WorkLimit,
    WorkLimits,
};

fn settings() -> own::Limit {
    own::Limit {
        kind: 1,
        name: "n".into(),
        per_tag: "t".into(),
        concurrent: Some(2),
        per_second: Some(0.5),
        grace_milliseconds: Some(3),
        lease_milliseconds: Some(9),
        ..Default::default()
    }
}

fn counter() -> CounterKey {
    CounterKey { limit: 4, value: "v".into() }
}

fn permit() -> PermitKey {
    PermitKey { hub: 1, instance: "i".into(), kind: 2, generation: 3, number: 4 }
}

fn request() -> PermitRequest {
    PermitRequest {
        hub: 1,
        revision: 2,
        counters: vec![counter()],
        items: vec![permit()],
        has_more: true,
        rank: Some(RANK),
    }
}

const RANK: PermitRank = PermitRank { priority: 1, tenant: Some(2), since: 3 };

pub(crate) fn commands() -> Vec<Entry> {
    let update = UpdatePermits {
        partition: 1,
        owner: 2,
        takes_over: true,
        releases: vec![permit()],
        requests: vec![request()],
    };
    vec![
        command(
            Command::SetLimit,
            SetLimit {
                hub_name: "h".into(),
                limit: settings(),
                keeps_pause: true,
                further_limits: vec![Default::default()],
            },
            &[
                "0801d2051a 0a0168 1215080112016e1a0174200229000000000000e03f3003",
                "0801d2051c 0a0168 1217080112016e1a0174200229000000000000e03f30033809",
                "0801d20520 0a0168 1217080112016e1a0174200229000000000000e03f30033809 1801 2200",
            ],
        ),
        command(
            Command::UpdatePermits,
            update,
            &[
                "0801da0536 0801 110200000000000000 1801 220b0801120169180220032804 \
             2a1a080110021a050804120176220b08011201691802200328042801",
                "0801da0545 0801 110200000000000000 1801 220b0801120169180220032804 \
             2a29080110021a050804120176220b08011201691802200328042801320d08011102000000000000001803",
            ],
        ),
    ]
}

pub(crate) fn records() -> Vec<Entry> {
    let limit = WorkLimit { id: 1, settings: settings() };
    let waiter =
        PermitWaiter { partition: 1, deadline: Some(TIME), rank: Some(RANK), passed_over: 4 };
    vec![
        record(
            request(),
            &[
                "0801 1002 1a050804120176 220b0801120169180220032804 2801",
                "0801 1002 1a050804120176 220b0801120169180220032804 2801 320d08011102000000000000001803",
            ],
        ),
        record(RANK, &["0801 110200000000000000 1803"]),
        record(
            limit.clone(),
            &[
                "0801 1215080112016e1a0174200229000000000000e03f3003",
                "0801 1217080112016e1a0174200229000000000000e03f30033809",
            ],
        ),
        record(
            WorkLimits { revision: 2, limits: vec![limit] },
            &[
                "0802 121908011215080112016e1a0174200229000000000000e03f3003",
                "0802 121b08011217080112016e1a0174200229000000000000e03f30033809",
            ],
        ),
        record(counter(), &["0804 120176"]),
        record(
            waiter,
            &[
                "0801 10959a97ece39fe7cb17",
                "0801 10959a97ece39fe7cb17 1a0d08011102000000000000001803 2004",
            ],
        ),
        record(
            LimitCounter { running: 1, next_start: TIME, waiters: vec![waiter], interval: 5 },
            &[
                "0801 10959a97ece39fe7cb17 1a0c080110959a97ece39fe7cb17 2005",
                "0801 10959a97ece39fe7cb17 1a1d080110959a97ece39fe7cb171a0d080111020000000000000018032004 2005",
            ],
        ),
        record(permit(), &["0801 120169 1802 2003 2804"]),
        record(
            PermitRecord { key: permit(), counters: vec![counter()] },
            &["0a0b0801120169180220032804 12050804120176"],
        ),
    ]
}
