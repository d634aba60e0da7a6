//! `durahub schedule`: creates, shows and controls the schedules that the server runs.

mod settings;
mod show;

use clap::{Args, Subcommand};
use durahub_api::model::{AddedRuns, BackfillRequest, Overlap, ScheduleSettings, ServerSchedule};
use durahub_base::input::cron;
use durahub_proto::ErrorReason;
use serde_json::json;
use tonic::Code;

use self::settings::{Settings, overlap_parser};
use super::connect::{ChangesData, Output, ServerArgs};
use super::failure::{Failure, Reason};
use super::json::cell;
use super::output;
use super::rest::Rest;
use super::values::Boundary;

const EXAMPLES: &str = r#"Examples:
  durahub schedule create nightly --cron "0 3 * * mon-fri" --zone Europe/Berlin --start report --input '{"days":1}'
  durahub schedule create poll --every 10m --jitter 30s --overlap skip --start fetch"#;

#[derive(Debug, Subcommand)]
pub enum ScheduleCommand {
    /// Create a schedule.
    ///
    /// Each planned time starts one orchestration with an id such as nightly-2030-01-31T02:00:00Z. The orchestration has
    /// the tags durahub.schedule and durahub.planned-time.
    #[command(after_help = EXAMPLES, mut_arg("start", |arg| arg.required(true)))]
    Create {
        /// Name of the schedule: 1 to 64 letters, digits, '-', '_' or '.'.
        name: String,
        #[command(flatten)]
        settings: Settings,
        /// Start nothing until the schedule is resumed.
        #[arg(long)]
        paused: bool,
    },
    /// List the schedules of a task hub.
    List,
    /// Show a schedule with its next five times and its last ten runs.
    Get(Name),
    /// Change a schedule.
    ///
    /// Flags that you omit keep their values. Either --cron or --every replaces all times, and --tag replaces all tags.
    Update {
        /// Name of the schedule.
        name: String,
        #[command(flatten)]
        settings: Settings,
        /// Remove these settings.
        #[arg(long, value_name = "SETTING", value_delimiter = ',', value_parser = settings::OPTIONAL)]
        unset: Vec<String>,
    },
    /// Start no planned runs until the schedule is resumed, and drop the runs that wait.
    Pause(Name),
    /// Continue with the next planned time. The times of the pause get no runs.
    Resume(Name),
    /// Add one run now, even if the schedule is paused.
    Trigger {
        /// Name of the schedule.
        name: String,
        /// The rule for a run whose previous run has not ended. Default: the setting of the schedule.
        #[arg(long, value_parser = overlap_parser())]
        overlap: Option<Overlap>,
    },
    /// Add a run for each planned time of a past period, at most 1,000.
    ///
    /// The runs start one after the other. A time whose orchestration still exists does not run again. If a planned time
    /// arrives meanwhile, the setting --overlap applies: `terminate` also drops the rest of the backfill.
    Backfill {
        /// Name of the schedule.
        name: String,
        /// Beginning of the period: a time such as 2030-01-31T08:00:00Z, or a duration before now such as 7d.
        #[arg(long, value_name = "TIME", value_parser = Boundary::parse_past)]
        from: Boundary,
        /// End of the period.
        #[arg(long, value_name = "TIME", value_parser = Boundary::parse_past, default_value = "0s")]
        to: Boundary,
        /// Start all runs at the same time.
        #[arg(long)]
        at_once: bool,
    },
    /// Delete a schedule. Its orchestrations remain.
    Delete(Name),
}

#[derive(Args, Debug)]
pub struct Name {
    /// Name of the schedule.
    name: String,
}

impl ChangesData for ScheduleCommand {
    fn changes_data(&self) -> bool {
        !matches!(self, ScheduleCommand::List | ScheduleCommand::Get(_))
    }
}

/// Runs a command and prints its output.
pub async fn run(
    command: ScheduleCommand,
    server: &ServerArgs,
    task_hub: &str,
) -> anyhow::Result<()> {
    let format = server.output;
    let rest =
        Rest::new(server.connect(Some(task_hub)).await?, &["hubs", task_hub, "server-schedules"]);
    let read = async |name: &str| rest.get(&[name]).read::<ServerSchedule>().await;
    // The schedule itself has the warnings of a change, so the changes print none.
    let name = match command {
        ScheduleCommand::Create { name, settings, paused } => {
            let settings = settings.apply(Default::default())?;
            let call =
                rest.call("PUT", &[&name]).with("onlyIfMissing", true).with("paused", paused);
            match call.body(&settings).send().await {
                Err(failure) if server.idempotent && failure.code == Some(Code::AlreadyExists) => {
                    failure.unless(
                        read(&name).await.is_ok_and(|old| is_same(old.settings, settings)),
                    )?;
                }
                created => drop(created?),
            }
            name
        }
        ScheduleCommand::Update { name, settings, unset } => {
            let old = read(&name).await?;
            let settings =
                settings.apply(settings::unset(old.settings.without_defaults(), &unset))?;
            rest.call("PUT", &[&name]).with("revision", old.revision).body(settings).send().await?;
            name
        }
        ScheduleCommand::Get(Name { name }) => name,
        ScheduleCommand::Pause(Name { name }) => {
            rest.post(&[&name, "pause"]).send().await.map(|_| name)?
        }
        ScheduleCommand::Resume(Name { name }) => {
            rest.post(&[&name, "resume"]).send().await.map(|_| name)?
        }
        ScheduleCommand::List => return show::print_list(format, &rest.get(&[]).read_all().await?),
        ScheduleCommand::Trigger { name, overlap } => {
            let runs: AddedRuns =
                rest.post(&[&name, "trigger"]).body(json!({ "overlap": overlap })).read().await?;
            let unchanged = "the previous run has not ended, so the schedule has skipped this run; see --overlap";
            let text =
                if runs.started > 0 { "has started" } else { "starts after the previous run" };
            return print_runs(
                format,
                &runs,
                &format!("{} {text}", cell(&runs.instance_id)),
                unchanged,
            );
        }
        ScheduleCommand::Backfill { name, from, to, at_once } => {
            let zone = read(&name).await?.settings.zone.unwrap_or_default();
            from.warn("--from", false, &zone);
            to.warn("--to", true, &zone);
            let request =
                BackfillRequest { from: from.time.into(), to: Some(to.time.into()), at_once };
            let runs: AddedRuns = rest.post(&[&name, "backfill"]).body(request).read().await?;
            let mut text =
                format!("runs started: {}; runs that wait: {}", runs.started, runs.waiting);
            if runs.existing > 0 {
                text += &format!("; times that have a run already: {}", runs.existing);
            }
            return print_runs(
                format,
                &runs,
                &text,
                "the schedule has no planned time in this period",
            );
        }
        ScheduleCommand::Delete(Name { name }) => {
            if let Err(failure) = rest.call("DELETE", &[&name]).send().await {
                let is_gone = failure.error_reason == Some(ErrorReason::ScheduleNotFound);
                failure.unless(server.idempotent && is_gone)?;
            }
            return format.print(&format!("schedule {name} deleted\n"), &json!({ "name": name }));
        }
    };
    let schedule = read(&name).await?;
    schedule.warnings.iter().for_each(|warning| output::note(warning));
    show::print_schedule(format, &schedule)
}

/// Whether a stored schedule has the wanted settings. Without `--overlap`, any rule is wanted.
fn is_same(stored: ScheduleSettings, mut wanted: ScheduleSettings) -> bool {
    wanted.overlap = wanted.overlap.or(stored.overlap);
    let [stored, wanted] = [stored, wanted].map(|it| cron::normalize(it.without_defaults().into()));
    stored.is_ok() && stored == wanted
}

/// Prints `text`, or fails with the message `unchanged` if the request has no run.
fn print_runs(format: Output, runs: &AddedRuns, text: &str, unchanged: &str) -> anyhow::Result<()> {
    let AddedRuns { started, waiting, existing, instance_id, .. } = runs;
    match format {
        _ if started + waiting + existing == 0 => {
            Err(Failure::new(Reason::Unchanged, unchanged).into())
        }
        Output::Table => output::print(&format!("{text}\n")),
        Output::Json => output::print_json(
            &json!({ "started": started, "waiting": waiting, "existing": existing, "instanceId": instance_id.as_deref().unwrap_or_default() }),
        ),
    }
}
