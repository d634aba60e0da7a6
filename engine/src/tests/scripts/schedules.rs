//! The script command `schedule`, for one schedule with the name `s`.
//!
//! `schedule run-until TIME` acts as a leader that runs until TIME, and `schedule down-until TIME` as one that starts at
//! TIME. Both compute the times with the real calendar. The output shows only the messages and the rejections.

use durahub_proto::own::{self, Overlap};

use super::arguments::Arguments;
use super::{HUB, ScriptPartition, ScriptResult, lines};
use crate::command::{AddRuns, DeleteSchedule, PauseSchedule, PutSchedule};
use crate::read::{self, GetSchedules, Query as _};
use crate::state::PlannedRun;
use crate::tests::builders::key;
use crate::{Command, calendar, time};

fn parse_time(text: &str) -> ScriptResult<i64> {
    Ok(time::nanos(&text.parse()?))
}

impl ScriptPartition {
    pub(super) fn run_schedule_command(&mut self, args: &mut Arguments) -> ScriptResult<String> {
        let (verb, at) = (args.next()?, key("s"));
        let named = |name: &str| Overlap::ALL.into_iter().find(|it| it.name() == name);
        let overlap = args.value("overlap").and_then(|name| named(&name)).map(i32::from);
        let command = match verb.as_str() {
            "create" | "update" => {
                let spec = own::ScheduleSpec {
                    cron: Vec::from_iter(args.value("cron")),
                    every_seconds: Vec::from_iter(args.number("every")?),
                    zone: args.value("zone").unwrap_or_default(),
                    jitter_seconds: args.number("jitter")?.unwrap_or(0),
                    last: args.value("last").as_deref().map(parse_time).transpose()?,
                    overlap: overlap.unwrap_or(0),
                    catch_up_seconds: args.number("catch-up")?,
                    orchestration: "Report".into(),
                    input: args.value("input"),
                    ..Default::default()
                };
                let revision = args.number("revision")?.or_else(|| (verb == "create").then_some(0));
                let request = own::PutScheduleRequest {
                    name: at.instance,
                    spec: Some(spec),
                    revision,
                    is_paused: false,
                };
                Command::PutSchedule(PutSchedule { hub: HUB, request })
            }
            "pause" | "resume" => {
                Command::PauseSchedule(PauseSchedule { at, is_paused: verb == "pause" })
            }
            "delete" => Command::DeleteSchedule(DeleteSchedule { at }),
            "trigger" => {
                let runs = vec![PlannedRun { time: self.partition.now, is_manual: true }];
                Command::AddRuns(AddRuns { at, runs, overlap })
            }
            "backfill" => {
                let run =
                    |text: String| Ok(PlannedRun { time: parse_time(&text)?, is_manual: false });
                let runs = args.rest().into_iter().map(run).collect::<ScriptResult<_>>()?;
                Command::AddRuns(AddRuns { at, runs, overlap })
            }
            "run-until" | "down-until" => {
                return self.advance_until(parse_time(&args.next()?)?, verb == "down-until");
            }
            "end" => return self.end_last_run(args),
            _ => return Ok(self.show_schedule()),
        };
        Ok(self.propose_and_deliver(command))
    }

    fn advance_until(&mut self, end: i64, is_down: bool) -> ScriptResult<String> {
        let mut out = String::new();
        while let Some(due) =
            read::next_schedule_due(&self.partition.rows).filter(|due| *due <= end)
        {
            self.partition.now = self.partition.now.max(if is_down { end } else { due });
            for (at, record) in read::due_schedules(&self.partition.rows, self.partition.now, 1) {
                let command =
                    Command::AdvanceSchedule(calendar::advance(at, &record, self.partition.now)?);
                out += &self.propose_and_deliver(command.clone());
                assert!(
                    !self.partition.propose(command).has_changes(),
                    "a repeated command changes nothing (S18)"
                );
            }
        }
        self.partition.now = self.partition.now.max(end);
        Ok(out)
    }

    /// Lets a worker run one turn of the last run, with the actions in `args`.
    fn end_last_run(&mut self, args: &Arguments) -> ScriptResult<String> {
        let instance = self.schedule().ok_or("no schedule")?.runs.remove(0).instance_id;
        self.take(&instance)?;
        let out = self.commit(&instance, args)?;
        Ok(self.deliver_messages(out))
    }

    fn propose_and_deliver(&mut self, command: Command) -> String {
        let out = self.propose(command);
        self.deliver_messages(out)
    }

    fn deliver_messages(&mut self, mut out: String) -> String {
        while !read::outbox_after(&self.partition.rows, None, 1).is_empty() {
            out += &(self.deliver() + &self.truncate());
        }
        lines(
            out.lines()
                .filter(|line| line.starts_with(['✉']) || line.starts_with("rejected"))
                .map(str::to_owned),
        )
    }

    fn schedule(&self) -> Option<own::Schedule> {
        GetSchedules { hub: HUB, name: "s".into(), limit: None }
            .run(&self.partition.rows)
            .schedules
            .pop()
    }

    fn show_schedule(&self) -> String {
        let Some(schedule) = self.schedule() else { return "none".into() };
        let (text, omitted) =
            (|nanos| time::timestamp(nanos).to_string(), schedule.omitted.unwrap_or_default());
        let next = schedule.next_times.first().copied().map_or_else(|| "none".to_owned(), text);
        let runs = schedule.runs.iter().rev();
        let runs = runs.map(|run| {
            format!(
                "{} {:?}, started {}",
                run.instance_id,
                run.status(),
                &text(run.started)[11..19]
            )
        });
        lines(
            [format!("next {next}, {} waiting, {omitted:?}", schedule.waiting)]
                .into_iter()
                .chain(runs),
        )
    }
}
