//! Runs the test scripts in `testscripts/`. A script contains commands for one partition and the expected output.
//!
//! A script is a list of blocks. Each block consists of commands, a line `---`, and the recorded output. The output
//! shows each command after `>`. The lines below the command have these meanings:
//!
//! ```text
//! o1 ← EventRaised#-1 go     the event waits in the inbox of instance o1
//! o1 + TaskScheduled#1 A     the event is new in the history of o1; #1 is its id
//! o1 is RUNNING              the engine has written the record of o1
//! ✉ to o2: event go          a message waits in the outbox of the partition
//! ⇒ turn ready: o1 Hello     an effect: a hint for the leader about work that can be done now
//! [A, B] | C, D              a turn for a worker: past events | new events
//! rejected: ...              the command changed nothing
//! ```
//!
//! `UPDATE_GOLDENFILES=1 cargo test -p durahub-engine scripts` records new output. Read the difference before you commit
//! it. After each script, the test replays the commands and checks that they produce the same rows.
//!
//! The scripts have the newest command set. Those in `old_logs/` have the commands of the oldest release, where their results
//! differ. A node can still find such commands in its log, so the rows and replies of these scripts must never change.

mod arguments;
mod entities;
mod schedules;
mod show;
mod tables;

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::Write as _;

use bytes::Bytes;
use durahub_proto::{Text, wire};
use goldenscript::Context;

use self::arguments::{Arguments, parse_attempt, parse_response, parse_statuses, parse_tags};
pub(super) use self::show::show_brief;
use self::show::{is_for_counting, show_effect, show_event, show_state};
use super::builders::{key, raise_event, resume, rewind, start, suspend, terminate};
use super::index_checks::check_index;
use super::partition::{Rows, TestPartition, encoded_history, outbox};
use super::{HUB, SECOND};
use crate::command::{self, BatchId, TurnId};
use crate::state::history::KEYED_BY_GENERATION;
use crate::state::{ActionKey, ChildRecord, EndRules, InstanceKey};
use crate::{Command, Effect, View, read, time};

type ScriptResult<T> = Result<T, Box<dyn Error>>;

/// The partition of a test script, and the turns and batches that workers have received from it.
struct ScriptPartition {
    partition: TestPartition,
    turns: BTreeMap<String, TurnId>,
    batches: BTreeMap<String, BatchId>,
    /// Effects that only change metrics. The command `counts` shows them.
    counted: Vec<Effect>,
    last_delivery: command::Deliver,
}

#[test]
fn scripts_produce_the_recorded_output() {
    // A leader builds these indexes when it first leads a partition.
    let mut indexed = TestPartition::default();
    indexed.propose(Command::IndexChildren(command::IndexChildren { partitions: 1 }));
    indexed.propose(Command::IndexTerms(command::IndexTerms {}));
    run_scripts("testscripts", command::COMMAND_SET, &indexed.rows);
}

#[test]
fn scripts_of_old_logs_keep_their_output() {
    run_scripts("testscripts/old_logs", 0, &Rows::new());
}

/// Each script of the directory begins with `rows`.
fn run_scripts(directory: &str, command_set: u32, rows: &Rows) {
    let directory = format!("{}/src/tests/{directory}", env!("CARGO_MANIFEST_DIR"));
    let entries = std::fs::read_dir(&directory).unwrap().map(|entry| entry.unwrap().path());
    let mut paths: Vec<_> = entries.filter(|path| path.is_file()).collect();
    paths.sort();
    assert!(!paths.is_empty(), "{directory} has no scripts");
    for path in paths {
        let partition = TestPartition {
            rows: rows.clone(),
            restored: (rows.clone(), 0),
            now: 0,
            command_set,
            ..Default::default()
        };
        let mut script = ScriptPartition {
            partition,
            turns: BTreeMap::new(),
            batches: BTreeMap::new(),
            counted: Vec::new(),
            last_delivery: command::Deliver::default(),
        };
        goldenscript::run(&mut script, &path).unwrap_or_else(|e| panic!("{path:?}: {e}"));
    }
}

impl goldenscript::Runner for ScriptPartition {
    type Command = goldenscript::Command;

    /// Repeats the command above its output, so that a reader sees which lines belong to the command.
    fn start_command(&mut self, command: &Self::Command, _: &Context) -> ScriptResult<String> {
        Ok(format!("> {command}"))
    }

    fn run(&mut self, command: &Self::Command, _: &Context) -> ScriptResult<String> {
        let mut args = Arguments::new(command);
        match command.name.as_str() {
            // Commands of clients.
            "start" => {
                let request = wire::CreateInstanceRequest {
                    instance_id: args.next()?,
                    name: args.value("name").unwrap_or_else(|| "Hello".into()),
                    version: args.text("version"),
                    input: args.text("input"),
                    execution_id: args.text("execution"),
                    scheduled_start_timestamp: args.time("at")?,
                    orchestration_id_reuse_policy: args
                        .value("reuse")
                        .map(|it| parse_statuses(&it)),
                    tags: args.value("tag").as_deref().map(parse_tags).unwrap_or_default(),
                    ..Default::default()
                };
                Ok(self.propose(start(request)))
            }
            "raise" => {
                Ok(self.propose(raise_event(&args.next()?, &args.next()?, args.text("input"))))
            }
            "terminate" => {
                let is_recursive = args.value("recursive").is_some();
                Ok(self.propose(terminate(&args.next()?, args.text("output"), is_recursive)))
            }
            "force-terminate" => {
                Ok(self.propose(Command::ForceTerminate(command::ForceTerminate {
                    hub: HUB,
                    instances: args.rest(),
                    reason: args.text("reason"),
                    generation: None,
                })))
            }
            "cancel" => {
                let grace = args.number::<i64>("grace")?.unwrap_or_default() * SECOND;
                let cancel = command::Cancel { at: key(&args.next()?), reason: None, grace };
                Ok(self.propose(Command::Cancel(cancel)))
            }
            "suspend" => Ok(self.propose(suspend(&args.next()?, args.text("reason")))),
            "resume" => Ok(self.propose(resume(&args.next()?, args.text("reason")))),
            "rewind" => Ok(self.rewind(&args.next()?, args.text("reason"))),
            "restart" => {
                let restart =
                    command::Restart { hub: HUB, instance: args.next()?, is_retry: false };
                Ok(self.propose(Command::Restart(restart)))
            }
            "purge" => self.purge(&mut args),

            // Commands of workers.
            "take" => self.take(&args.next()?),
            "commit" => self.commit(&args.next()?, &args),
            "turn" => {
                let instance = args.next()?;
                Ok(self.take(&instance)? + &self.commit(&instance, &args)?)
            }
            "turn-of-handler" => {
                let record = read::head(&self.partition.rows, &key(&args.next()?));
                let handler =
                    record.and_then(|it| it.handler().cloned()).ok_or("no handler")?.instance;
                Ok(self.take(&handler)? + &self.commit(&handler, &args)?)
            }
            "fail-turn" => {
                let turn = self.turns.get(&args.next()?).ok_or("no turn was taken")?.clone();
                let reason = args.value("reason").unwrap_or_default();
                Ok(self.propose(Command::FailTurn(command::FailTurn { turn, reason })))
            }
            "result" | "fail" => {
                let instance = args.next()?;
                let head = read::head(&self.partition.rows, &key(&instance));
                let current = head.ok_or("no such instance")?.generation();
                let generation =
                    args.number("generation")?.map_or(current, |it| self.generation(it));
                let number = parse_attempt(&args.next()?)?;
                let failure = (command.name == "fail").then(|| {
                    crate::event::failure("Oops", args.value("message").unwrap_or_default())
                });
                let task = command::TaskId { hub: HUB, instance, generation, number };
                let result = args.text("result");
                let complete = command::CompleteActivity {
                    task,
                    result,
                    failure,
                    run_micros: None,
                    time: None,
                    retry_for: args.number::<i64>("retry-for")?.map(|it| it * SECOND),
                    task_id: None,
                };
                Ok(self.propose(Command::CompleteActivity(complete)))
            }
            "lose" => {
                let instance = args.next()?;
                let head = read::head(&self.partition.rows, &key(&instance));
                let generation = head.ok_or("no such instance")?.generation();
                let number = args.next()?.parse()?;
                let task = command::TaskId { hub: HUB, instance, generation, number };
                let lost_deliveries = args.next()?.parse()?;
                let record = command::RecordLostDelivery { task, lost_deliveries };
                Ok(self.propose(Command::RecordLostDelivery(record)))
            }

            // Commands of operators and leaders for one attempt.
            "end-pause" | "withdraw-attempt" => {
                let instance = args.next()?;
                let head = read::head(&self.partition.rows, &key(&instance));
                let generation = head.ok_or("no such instance")?.generation();
                let number = parse_attempt(&args.next()?)?;
                let task = command::TaskId { hub: HUB, instance, generation, number };
                Ok(self.propose(match command.name.as_str() {
                    "end-pause" => {
                        Command::EndBackoffs(command::EndBackoffs { hub: HUB, tasks: vec![task] })
                    }
                    _ => Command::WithdrawAttempt(command::WithdrawAttempt { task }),
                }))
            }

            // Commands of the partition's leader.
            "wait" => {
                self.partition.now += (args.next()?.parse::<f64>()? * SECOND as f64) as i64;
                Ok(self.propose(Command::FireTimers(command::FireTimers { up_to: i64::MAX })))
            }
            "deliver" => Ok(self.deliver()),
            "deliver-again" => Ok(self.propose(Command::Deliver(self.last_delivery.clone()))),
            "truncate" => Ok(self.truncate()),
            "deliver-all" => {
                let mut out = String::new();
                while !read::outbox_after(&self.partition.rows, None, 1).is_empty() {
                    out += &self.deliver();
                    out += &self.truncate();
                }
                Ok(out)
            }
            "sweep" => Ok(self.propose(Command::Sweep(command::Sweep {}))),
            "undecodable-command" => Ok(self.apply(Bytes::from_static(b"\x08\x63garbage"))),

            // Commands for task hubs.
            "hub" => {
                let recreate = args.value("recreate").is_some();
                let create =
                    command::CreateHub { name: args.next()?, recreate, ..Default::default() };
                Ok(self.propose(Command::CreateHub(create)))
            }
            "retention" => Ok(self.propose(Command::SetRetention(command::SetRetention {
                name: args.next()?,
                completed: args.retention("completed")?,
                failed: args.retention("failed")?,
                terminated: args.retention("terminated")?,
            }))),
            "on-cancel" => {
                let name = args.next()?.to_lowercase();
                let mut rules = EndRules { revision: 1, ..Default::default() };
                let setting = format!("{}{name}", EndRules::ON_CANCEL);
                rules.compensation.extend(args.value("undoes").map(|_| setting));
                rules.on_cancel.insert(name, args.next()?);
                Ok(self.propose(Command::CopyEndRules(command::CopyEndRules { hub: HUB, rules })))
            }
            "delete-hub" => {
                let delete = command::DeleteHub { name: args.next()? };
                Ok(self.propose(Command::DeleteHub(delete)))
            }
            "clear-hub" => Ok(self.propose(Command::ClearHub(command::ClearHub { hub: HUB }))),
            "forget-hub" => {
                let forget = command::ForgetHub { id: args.next()?.parse()? };
                Ok(self.propose(Command::ForgetHub(forget)))
            }
            "deleted-hubs" => {
                let hubs = read::deleted_hubs(&self.partition.rows);
                Ok(lines(hubs.iter().map(|hub| format!("{} {}", hub.id, hub.name))))
            }

            "schedule" => self.run_schedule_command(&mut args),

            // Queries that read the rows of the partition.
            "history" => {
                let history = encoded_history(&self.partition.rows, &key(&args.next()?));
                Ok(lines(history.iter().map(show_brief)))
            }
            "state" => {
                let state = read::state(&self.partition.rows, &key(&args.next()?), true);
                Ok(state.map_or_else(|| "none".into(), |state| show_state(&state)))
            }
            "children" => Ok(self.children(&key(&args.next()?))),
            "open" => {
                let open = read::open_work(&self.partition.rows);
                Ok(lines(open.iter().map(|open| show_effect(&open.effect))))
            }
            "rows" => Ok(self.count_rows()),
            "tables" => Ok(tables::show_tables(&self.partition.rows)),
            "counts" => Ok(lines(self.counted.drain(..).map(|effect| show_effect(&effect)))),
            _ => self.run_entity_command(&command.name, &mut args),
        }
    }

    fn end_script(&mut self) -> ScriptResult<()> {
        self.partition.check_replay();
        Ok(())
    }
}

impl ScriptPartition {
    fn propose(&mut self, command: Command) -> String {
        self.apply(command.into_bytes(self.partition.command_set, &self.partition.limits))
    }

    fn is_old_log(&self) -> bool {
        self.partition.command_set == 0
    }

    /// Scripts write the number of a generation without the bit for the layout of its history.
    fn generation(&self, number: u64) -> u64 {
        if self.is_old_log() || number == 0 { number } else { number | KEYED_BY_GENERATION }
    }

    /// Like a gateway, proposes the rewind only if its preview allows it.
    fn rewind(&mut self, instance: &str, reason: Option<Text>) -> String {
        if self.is_old_log() {
            return self.propose(rewind(instance, reason));
        }
        let TestPartition { ref rows, now, .. } = self.partition;
        if read::head(rows, &key(instance)).is_none() {
            return "refused: no such instance".into();
        }
        let options = Some(command::RepairOptions::default());
        let query = crate::repair::GetRepair {
            at: key(instance),
            options,
            now,
            command_set: self.partition.command_set,
            ..Default::default()
        };
        let (preview, repair) = super::repairs::prepare(&[rows], |_| rows, query);
        match preview.refusal {
            Some(refusal) => format!("refused: {:?} in {}", refusal.reason, refusal.instance),
            None => self.propose(Command::Repair(command::Repair { reason, ..repair })),
        }
    }

    /// Applies a command one millisecond after the previous command. Returns its events, effects and result as text.
    fn apply(&mut self, command: Bytes) -> String {
        self.partition.now += SECOND / 1000;
        let is_result =
            matches!(Command::from_bytes(&command), Ok(Some((Command::CompleteActivity(_), _))));
        let outcome = self.partition.apply(command, None);
        check_index(&self.partition.rows);

        let (counted, effects): (Vec<_>, Vec<_>) =
            outcome.effects.into_iter().partition(is_for_counting);
        self.counted.extend(counted);
        let events = outcome.events.iter().filter_map(show_event);
        // The lines with the new state and the results say the same.
        let effects = effects.iter().filter(|it| match it {
            Effect::EntityChanged { .. } | Effect::RunsEnded(_) => false,
            Effect::ActivityGone { .. } => !is_result,
            _ => true,
        });
        let effects = effects.map(|effect| format!("⇒ {}", show_effect(effect)));
        let out = lines(events.chain(effects));
        match outcome.result {
            Ok(reply) if out.is_empty() => format!("{reply:?}\n"),
            Ok(_) => out,
            Err(rejection) => format!("{out}rejected: {rejection}\n"),
        }
    }

    /// Delivers all messages in the outbox in one command. The partition is both sender and receiver.
    fn deliver(&mut self) -> String {
        let messages = outbox(&self.partition.rows, |_, _| true).collect();
        self.last_delivery = command::Deliver { from: 1, messages };
        self.propose(Command::Deliver(self.last_delivery.clone()))
    }

    /// Deletes the messages of the last delivery from the outbox.
    fn truncate(&mut self) -> String {
        let positions = self.last_delivery.messages.iter().map(command::Delivery::position);
        let truncate = command::TruncateOutbox::new(positions);
        self.propose(Command::TruncateOutbox(truncate))
    }

    /// Purges the instances in the arguments. `id` purges any generation, `id@generation` only the given one.
    fn purge(&mut self, args: &mut Arguments) -> ScriptResult<String> {
        let mut targets = Vec::new();
        for target in args.rest() {
            let (instance, generation) = target.split_once('@').unwrap_or((&target, "0"));
            let (instance, generation) =
                (instance.to_owned(), self.generation(generation.parse()?));
            targets.push(command::PurgeTarget { instance, generation });
        }
        let statuses = args.value("status").map(|list| parse_statuses(&list).replaceable_status);
        Ok(self.propose(Command::Purge(command::Purge {
            hub: HUB,
            targets,
            statuses: statuses.unwrap_or_default(),
            created_from: args.time("from")?.as_ref().map(time::nanos),
            created_before: args.time("before")?.as_ref().map(time::nanos),
            ended_before: args.time("ended-before")?.as_ref().map(time::nanos),
        })))
    }

    fn commit(&mut self, instance: &str, args: &Arguments) -> ScriptResult<String> {
        let turn = self.turns.get(instance).ok_or("no turn was taken")?.clone();
        let response = parse_response(&args.values)?;
        let complete = command::CompleteTurn {
            turn,
            id_length: 100,
            merges_history: !self.is_old_log(),
            names_id_setting: !self.is_old_log(),
            ..response
        };
        Ok(self.propose(Command::CompleteTurn(complete)))
    }

    /// Gives the next turn of an instance to a worker. Returns the turn as text.
    fn take(&mut self, instance: &str) -> ScriptResult<String> {
        let Some(turn) = self.partition.next_turn(instance) else { return Ok("no turn\n".into()) };
        let list = |events: &[Bytes]| events.iter().map(show_brief).collect::<Vec<_>>().join(", ");
        let shown = format!("[{}] | {}\n", list(&turn.history), list(&turn.new_events));
        self.turns.insert(instance.to_owned(), turn.id);
        Ok(shown)
    }

    fn children(&self, at: &InstanceKey) -> String {
        let rows = &self.partition.rows;
        let generation = read::head(rows, at).map_or(0, |record| record.generation());
        let show = |(item, child): &(ActionKey, ChildRecord)| {
            let result = if child.has_result { ", has a result" } else { "" };
            format!("{}: {} of action {}{result}", item.number, child.instance, child.task_id)
        };
        lines(read::children(rows, at, generation).iter().map(show))
    }

    /// Returns the number of rows of each kind. Some kinds are omitted if the partition has no such rows.
    fn count_rows(&self) -> String {
        let kinds = [
            (0x10, "instance", true),
            (0x11, "inbox", true),
            (0x12, "history", true),
            (0x13, "task", true),
            (0x14, "timer", true),
            (0x15, "due", true),
            (0x16, "outbox", false),
            (0x1a, "deleted hub", false),
            (0x1b, "tombstone", false),
            (0x1c, "child", false),
            (0x1d, "entity", false),
            (0x1e, "entity state, index and requests", false),
            (0x1f, "entity queue", false),
            (0x24, "schedule", false),
            (0x25, "due schedule", false),
        ];
        let mut shown = Vec::new();
        for (kind, name, is_always_shown) in kinds {
            // Histories have two tables.
            let has_kind = |key: &&Vec<u8>| key[0] == kind || (key[0], kind) == (0x31, 0x12);
            let count = self.partition.rows.keys().filter(has_kind).count();
            if is_always_shown || count > 0 {
                shown.push(format!("{name} {count}"));
            }
        }
        shown.join(", ")
    }
}

fn lines(lines: impl Iterator<Item = String>) -> String {
    lines.fold(String::new(), |mut out, line| {
        writeln!(out, "{line}").expect("a string accepts text");
        out
    })
}

#[test]
fn a_scan_of_rows_in_memory_excludes_its_end() {
    let rows: Rows =
        [(vec![1], Bytes::from_static(b"a")), (vec![2], Bytes::from_static(b"b"))].into();
    let mut seen = Vec::new();
    View::scan(&rows, &[1], &[2], &mut |key, _| {
        seen.push(key.to_vec());
        std::ops::ControlFlow::Continue(())
    });
    assert_eq!(seen, [vec![1]]);
}
