//! Table of the encodings that the replicated log uses for commands.

use ::bytes::Bytes;
use durahub_proto::wire;
use prost::Message;
use prost::encoding::encode_varint;

use super::{Entry, TIME, bytes, entities, name_of};
use crate::Command;
use crate::command::{
    ClearHub, CompleteActivity, CompleteTurn, CreateHub, DeleteHub, Deliver, Delivery, FailTurn,
    FireTimers, ForceTerminate, ForgetHub, Purge, PurgeTarget, RaiseEvent, RecordLostDelivery,
    Restart, Resume, RetentionTime, Rewind, SetHubSettings, SetRetention, Start, Suspend, Sweep,
    TaskId, Terminate, TruncateOutbox, TurnId,
};

pub(crate) const HUB: u32 = 7;

fn instance() -> String {
    "o1".to_owned()
}

pub(crate) fn turn() -> TurnId {
    TurnId {
        hub: HUB,
        instance: instance(),
        generation: 1 << 40,
        history_events: 300,
        through_sequence: 1 << 41,
        through_sub: 2,
        clock: TIME,
        inbox_events: 3,
        ..Default::default()
    }
}

pub(crate) fn task() -> TaskId {
    TaskId { hub: HUB, instance: instance(), generation: 1 << 40, number: 5, ..Default::default() }
}

pub(crate) fn target() -> PurgeTarget {
    PurgeTarget { instance: instance(), generation: 1 << 40, ..Default::default() }
}

pub(crate) fn keep_for() -> RetentionTime {
    RetentionTime { milliseconds: Some(87_016), ..Default::default() }
}

pub(crate) fn delivery() -> Delivery {
    Delivery { sequence: 1 << 41, sub: 2, message: "message".into(), ..Default::default() }
}

pub(crate) fn failure() -> wire::TaskFailureDetails {
    wire::TaskFailureDetails {
        error_type: "Oops".into(),
        error_message: "no".into(),
        ..Default::default()
    }
}

/// Returns one table entry for each command.
#[rustfmt::skip]
pub(crate) fn table() -> Vec<Entry> {
    let mut entries = vec![
        command(Command::Start, Start {
            hub: HUB,
            request: wire::CreateInstanceRequest { instance_id: instance(), name: "Hello".into(), input: Some("in".into()), ..Default::default() },
            is_repeatable: true,
            ..Default::default()
        }, &[
            "08011215 0807 12110a026f31120548656c6c6f22040a02696e",
            "08011217 0807 12110a026f31120548656c6c6f22040a02696e 1801",
        ]),
        command(Command::CompleteTurn, CompleteTurn {
            turn: turn(),
            actions: vec![wire::OrchestratorAction { id: 1, ..Default::default() }],
            custom_status: Some("half".into()),
            span: Some(wire::OrchestrationTraceContext { span_id: Some("span".into()), ..Default::default() }),
            processed: Some(2),
            id_length: 100,
            merges_history: true,
            inherits_tags: true,
            names_id_setting: true,
            ..Default::default()
        }, &[
            "08011a3f 0a25080712026f311880808080802020ac0228808080808040300238959a97ece39fe7cb174003 \
             12020801 1a060a0468616c66 22080a060a047370616e 2802",
            "08011a41 0a25080712026f311880808080802020ac0228808080808040300238959a97ece39fe7cb174003 \
             12020801 1a060a0468616c66 22080a060a047370616e 2802 6064",
            "08011a43 0a25080712026f311880808080802020ac0228808080808040300238959a97ece39fe7cb174003 \
             12020801 1a060a0468616c66 22080a060a047370616e 2802 6064 6801",
            "08011a45 0a25080712026f311880808080802020ac0228808080808040300238959a97ece39fe7cb174003 \
             12020801 1a060a0468616c66 22080a060a047370616e 2802 6064 6801 7001",
            "08011a47 0a25080712026f311880808080802020ac0228808080808040300238959a97ece39fe7cb174003 \
             12020801 1a060a0468616c66 22080a060a047370616e 2802 6064 6801 7001 7801",
        ]),
        command(Command::FailTurn, FailTurn { turn: turn(), reason: "too large".into(), ..Default::default() }, &[
            "08012232 0a25080712026f311880808080802020ac0228808080808040300238959a97ece39fe7cb174003 \
             1209746f6f206c61726765",
        ]),
        command(Command::CompleteActivity, CompleteActivity {
            task: task(),
            result: Some("out".into()),
            failure: Some(failure()),
            run_micros: Some(1500),
            time: Some(7),
            ..Default::default()
        }, &[
            "08012a24 0a0f080712026f31188080808080202005 12050a036f7574 1a0a0a044f6f707312026e6f",
            "08012a27 0a0f080712026f31188080808080202005 12050a036f7574 1a0a0a044f6f707312026e6f 20dc0b",
            "08012a29 0a0f080712026f31188080808080202005 12050a036f7574 1a0a0a044f6f707312026e6f 20dc0b 2807",
        ]),
        command(Command::RecordLostDelivery, RecordLostDelivery { task: task(), lost_deliveries: 3, ..Default::default() }, &[
            "0801b20413 0a0f080712026f31188080808080202005 1003",
        ]),
        command(Command::FireTimers, FireTimers { up_to: -2, ..Default::default() }, &["0801320b 08feffffffffffffffff01"]),
        command(Command::RaiseEvent, RaiseEvent {
            hub: HUB,
            request: wire::RaiseEventRequest { instance_id: instance(), name: "Go".into(), input: Some("in".into()) },
            ..Default::default()
        }, &["08013a12 0807 120e0a026f311202476f1a040a02696e"]),
        command(Command::Terminate, Terminate {
            hub: HUB,
            request: wire::TerminateRequest { instance_id: instance(), output: Some("out".into()), recursive: true, ..Default::default() },
            ..Default::default()
        }, &["08014211 0807 120d0a026f3112050a036f75741801"]),
        command(Command::Suspend, Suspend {
            hub: HUB,
            request: wire::SuspendRequest { instance_id: instance(), reason: Some("why".into()) },
            ..Default::default()
        }, &["08014a0f 0807 120b0a026f3112050a03776879"]),
        command(Command::Resume, Resume {
            hub: HUB,
            request: wire::ResumeRequest { instance_id: instance(), reason: Some("why".into()) },
            ..Default::default()
        }, &["0801520f 0807 120b0a026f3112050a03776879"]),
        command(Command::CreateHub, CreateHub { name: "default".into(), recreate: true, ..Default::default() }, &[
            "08015a09 0a0764656661756c74",
            "08015a0c 0a0764656661756c74 a00101",
        ]),
        command(Command::Deliver, Deliver {
            from: 3,
            messages: vec![delivery()],
            ..Default::default()
        }, &["08016216 0803 12120880808080804010021a076d657373616765"]),
        command(Command::TruncateOutbox, TruncateOutbox { sequences: vec![1 << 41, 9], subs: vec![2, 0], ..Default::default() }, &["08016a0d 0a0780808080804009 12020200"]),
        command(Command::Rewind, Rewind {
            hub: HUB,
            request: wire::RewindInstanceRequest { instance_id: instance(), reason: Some("why".into()), ..Default::default() },
            ..Default::default()
        }, &["0801720f 0807 120b0a026f3112050a03776879"]),
        command(Command::Restart, Restart { hub: HUB, instance: instance(), ..Default::default() }, &["08017a06 0807 12026f31"]),
        command(Command::Purge, Purge {
            hub: HUB,
            targets: vec![target()],
            statuses: vec![wire::OrchestrationStatus::Failed.into(), wire::OrchestrationStatus::Terminated.into()],
            created_from: Some(-5),
            created_before: Some(TIME),
            ended_before: Some(-3),
            ..Default::default()
        }, &[
            "0801a20128 0807 120b0a026f3110808080808020 1a020305 20fbffffffffffffffff01 \
             28959a97ece39fe7cb17",
            "0801a20133 0807 120b0a026f3110808080808020 1a020305 20fbffffffffffffffff01 \
             28959a97ece39fe7cb17 30fdffffffffffffffff01",
        ]),
        command(Command::Sweep, Sweep {}, &["0801aa0100"]),
        command(Command::ForceTerminate, ForceTerminate {
            hub: HUB,
            instances: vec![instance(), "o2".into()],
            reason: Some("why".into()),
            generation: Some(3),
            ..Default::default()
        }, &["0801b20111 0807 12026f31 12026f32 1a050a03776879", "0801b20113 0807 12026f31 12026f32 1a050a03776879 2003"]),
        command(Command::DeleteHub, DeleteHub { name: "default".into(), ..Default::default() }, &["0801ba0109 0a0764656661756c74"]),
        command(Command::ClearHub, ClearHub { hub: HUB, ..Default::default() }, &["0801c20102 0807"]),
        command(Command::ForgetHub, ForgetHub { id: HUB, ..Default::default() }, &["0801ca0102 0807"]),
        command(Command::SetRetention, SetRetention {
            name: "default".into(),
            completed: Some(keep_for()),
            failed: Some(keep_for()),
            terminated: Some(keep_for()),
            ..Default::default()
        }, &["0801d2011b 0a0764656661756c74 120408e8a705 1a0408e8a705 220408e8a705"]),
        command(Command::SetHubSettings, SetHubSettings {
            retention: SetRetention { name: "h".into(), ..Default::default() },
            values: [("a".into(), "b".into())].into(),
            ..Default::default()
        }, &["0801da010d 0a030a0168 12060a0161120162"]),
    ];
    entries.extend(entities::commands());
    entries.extend(super::dashboard::commands());
    entries.extend(super::permits::commands());
    entries.extend(super::schedules::commands());
    entries.extend(super::repairs::commands());
    entries.extend(super::requests::commands());
    entries.extend(super::search::commands());
    entries.extend(super::cancels::commands());
    entries.extend(super::retries::commands());
    entries.extend(super::waivers::commands());
    entries.extend(super::replacements::commands());
    entries.extend(super::families::commands());
    entries
}

/// Creates a table entry for a command. The encoding includes the envelope of the command.
pub(crate) fn command<C>(
    variant: fn(C) -> Command,
    value: C,
    encodings: &'static [&'static str],
) -> Entry
where
    C: Message + Clone + 'static,
{
    let body = value.encode_to_vec();
    let written = variant(value.clone()).into_bytes(0, &crate::InstanceSizes::DEFAULT);
    let tag = bytes::fields(&written)[1].tag;
    Entry {
        name: name_of::<C>(),
        head: Box::new(move |body| {
            let mut head = vec![0x08, 1];
            encode_varint(u64::from(tag << 3 | 2), &mut head);
            encode_varint(body.len() as u64, &mut head);
            head
        }),
        body,
        rewrite: Box::new(|encoding| {
            Some(read(encoding)?.into_bytes(0, &crate::InstanceSizes::DEFAULT).to_vec())
        }),
        is_value: Box::new(move |encoding| read(encoding) == Some(variant(value.clone()))),
        encodings,
    }
}

fn read(encoding: &[u8]) -> Option<Command> {
    Some(Command::from_bytes(&Bytes::copy_from_slice(encoding)).ok()??.0)
}

/// Returns the tag that identifies a command in its envelope.
pub(crate) fn tag(entry: &Entry) -> u32 {
    bytes::fields(&entry.whole(&entry.body))[1].tag
}
