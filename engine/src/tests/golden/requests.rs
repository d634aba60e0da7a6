//! Table of the encodings for idempotency keys, starting events, backlogs, and calls of entities.

use durahub_proto::wire;

use super::commands::{HUB, command, failure};
use super::records::answer;
use super::{Entry, TIME, record};
use crate::command::{
    CallEntity, CompleteTurn, DeliveredAnswer, ExpireEntities, ExpireRuns, Keyed, MarkDelivered,
    RequestKey, SendEvent, Start,
};
use crate::event::StartExtension;
use crate::read::{GetCompletedRun, GetRequestKey, RequestKeyAnswer};
use crate::state::{
    Backlog, EarlierExecution, KeyRecord, KeyUsage, Operation, StoredInstance, TimerKind,
    TimerRecord,
};
use crate::{Command, InstanceKey, Rejection, Reply};

fn key() -> RequestKey {
    RequestKey {
        id: "k".into(),
        fingerprint: "f".into(),
        lifetime: 3,
        max_keys: 4,
        max_bytes: 5,
        ..Default::default()
    }
}

fn start() -> wire::CreateInstanceRequest {
    wire::CreateInstanceRequest { name: "N".into(), ..Default::default() }
}

fn keyed(change: Command) -> Keyed {
    Keyed { at: InstanceKey::new(HUB, "o1"), key: key(), change: Some(change) }
}

pub(super) fn commands() -> Vec<Entry> {
    let request = wire::RaiseEventRequest {
        instance_id: "o1".into(),
        name: "e".into(),
        input: Some("i".into()),
    };
    let event = SendEvent {
        hub: HUB,
        request,
        key: Some(key()),
        start: Some(Box::new(start())),
        ..Default::default()
    };
    let call = CallEntity {
        hub: HUB,
        instance: "@a@b".into(),
        operation: "op".into(),
        input: Some("i".into()),
        key: key(),
    };
    vec![
        command(
            Command::ExpireEntities,
            ExpireEntities { hub: HUB, instances: vec!["@a@b".into()], idle_since: 3 },
            &["0801ea020a 0807 120440614062 1803"],
        ),
        command(
            Command::MarkDelivered,
            MarkDelivered { answers: vec![Default::default()] },
            &["0801da0704 0a020a00"],
        ),
        command(
            Command::ExpireRuns,
            ExpireRuns { hub: HUB, status: 1, ended_before: TIME },
            &["0801e2070e 0807 1001 18959a97ece39fe7cb17"],
        ),
        command(
            |it| Command::Keyed(Box::new(it)),
            keyed(Command::Start(Default::default())),
            &["0801d2071b 0a06080712026f31 12021200 f2010c0a016b120166180320042805"],
        ),
        command(
            Command::SendEvent,
            event,
            &[
                "0801c20723 0807 120c0a026f311201651a030a0169 1a0c0a016b120166180320042805 220312014e",
            ],
        ),
        command(
            Command::CallEntity,
            call,
            &["0801ca071f 0807 120440614062 1a026f70 22030a0169 2a0c0a016b120166180320042805"],
        ),
    ]
}

pub(super) fn records() -> Vec<Entry> {
    let stored = KeyRecord {
        format: 1,
        fingerprint: "f".into(),
        lifetime: 3,
        expires: Some(TIME),
        has_started: true,
        output: Some("o".into()),
        failure: Some(failure()),
        ..Default::default()
    };
    let instance = || "o1".to_owned();
    vec![
        record(key(), &["0a016b 120166 1803 2004 2805"]),
        record(
            stored,
            &["0801 120166 1803 20959a97ece39fe7cb17 2801 32030a016f 3a0a0a044f6f707312026e6f"],
        ),
        record(
            keyed(Command::Terminate(Default::default())),
            &["0a06080712026f31 42021200 f2010c0a016b120166180320042805"],
        ),
        record(
            keyed(Command::Suspend(Default::default())),
            &["0a06080712026f31 4a021200 f2010c0a016b120166180320042805"],
        ),
        record(
            keyed(Command::Resume(Default::default())),
            &["0a06080712026f31 52021200 f2010c0a016b120166180320042805"],
        ),
        record(
            keyed(Command::Purge(Default::default())),
            &["0a06080712026f31 a20100 f2010c0a016b120166180320042805"],
        ),
        record(
            keyed(Command::SignalEntity(Default::default())),
            &["0a06080712026f31 c202021200 f2010c0a016b120166180320042805"],
        ),
        record(
            keyed(Command::PurgeEntities(Default::default())),
            &["0a06080712026f31 da0200 f2010c0a016b120166180320042805"],
        ),
        record(KeyRecord { reply: "r".into(), ..Default::default() }, &["420172"]),
        record(
            CompleteTurn { next_custom_status: Some("s".into()), ..Default::default() },
            &["0a00 8201030a0173"],
        ),
        record(CompleteTurn { resends_events: true, ..Default::default() }, &["0a00 900101"]),
        record(
            StoredInstance { next_custom_status: Some("s".into()), ..Default::default() },
            &["f205030a0173"],
        ),
        record(
            RequestKey {
                value_hash: "v".into(),
                other_id: "o".into(),
                kind: 3,
                ..Default::default()
            },
            &["320176 3a016f 4003"],
        ),
        record(
            KeyRecord { value_hash: "v".into(), kind: 3, dropped_events: 2, ..Default::default() },
            &["4a0176 5003 5802"],
        ),
        record(
            DeliveredAnswer { at: InstanceKey::new(HUB, "@a@b"), id: "k".into(), expires: TIME },
            &["0a080807120440614062 12016b 18959a97ece39fe7cb17"],
        ),
        record(Start { value_hash: "v".into(), ..Default::default() }, &["1200 220176"]),
        record(
            SendEvent { only_if_missing: true, start_hash: "v".into(), ..Default::default() },
            &["1200 2801 320176"],
        ),
        record(
            EarlierExecution { is_run: true, is_repaired: true, ..Default::default() },
            &["3801 4001"],
        ),
        record(EarlierExecution { start_id: Some("s".into()), ..Default::default() }, &["4a0173"]),
        record(
            StoredInstance {
                event_bytes: 1,
                backlog: Some(Default::default()),
                open_calls: 2,
                start_hash: "v".into(),
                ..Default::default()
            },
            &["f80501 820600 880602 92060176"],
        ),
        record(
            Backlog {
                events: 1,
                bytes: 2,
                first_timer: 3,
                is_inherited: true,
                has_waited: true,
                is_overdue: true,
                first_step: 7,
                first_name: 8,
                has_other_name: true,
            },
            &["0801 1002 1803 2001 2801 3001 3807 410800000000000000 4801"],
        ),
        record(
            TimerRecord {
                kind: TimerKind::Backlog.into(),
                is_backoff: true,
                limited_steps: 7,
                ..Default::default()
            },
            &["100c 3001 3807"],
        ),
        answer(Ok(Reply::Repeated { id: instance() }), &["087e 12026f31"]),
        answer(Ok(Reply::EventsDropped { count: 2 }), &["087f c00202"]),
        record(KeyUsage { keys: 1, bytes: 2 }, &["0801 1002"]),
        record(Operation { key_id: Some("k".into()), ..Default::default() }, &["2a016b"]),
        record(StartExtension { start: Some(start()) }, &["92b5180312014e"]),
        record(
            GetRequestKey { at: InstanceKey::new(HUB, "o1"), id: "k".into() },
            &["0a06080712026f31 12016b"],
        ),
        record(RequestKeyAnswer { record: Some(Default::default()) }, &["0a00"]),
        record(GetCompletedRun { state: Default::default(), since: 5 }, &["0a020a00 1005"]),
        answer(Ok(Reply::EventSent { has_started: true }), &["0878 d00201"]),
        answer(
            Err(Rejection::Ended { instance: instance(), status: "Failed".into() }),
            &["0879 12026f31 c207064661696c6564"],
        ),
        answer(Err(Rejection::Terminating { instance: instance() }), &["087a 12026f31"]),
        answer(Err(Rejection::KeyReused { instance: instance() }), &["087b 12026f31"]),
        answer(Err(Rejection::TooManyKeys), &["087c"]),
        answer(Err(Rejection::KeysTooLarge), &["087d"]),
    ]
}
