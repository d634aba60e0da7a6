//! `durahub schedule`: creates, shows and controls the schedules that the server runs.

mod settings;
mod show;

use clap::{Args, Subcommand};
use durahub_proto::ErrorReason;
use durahub_proto::own::schedule_service_client::ScheduleServiceClient;
use durahub_proto::own::{self, Overlap};
use serde_json::json;
use tonic::Code;

use self::settings::{Settings, overlap_parser, to_nanos};
use super::connect::{ChangesData, Output, ServerArgs};
use super::failure::{Failure, Reason};
use super::output;
use super::values::Boundary;
use crate::input::cron;

const EXAMPLES: &str = r#"Examples:
  durahub schedule create nightly --cron "0 3 * * mon-fri" --zone Europe/Berlin --start report --input '{"days":1}'
  durahub schedule create poll --every 10m --jitter 30s --overlap skip --start fetch"#;

#[derive(Debug, Subcommand)]
pub(super) enum ScheduleCommand {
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
pub(super) struct Name {
    /// Name of the schedule.
    name: String,
}

impl From<Name> for own::ScheduleName {
    fn from(Name { name }: Name) -> own::ScheduleName {
        own::ScheduleName { name }
    }
}

impl ChangesData for ScheduleCommand {
    fn changes_data(&self) -> bool {
        !matches!(self, ScheduleCommand::List | ScheduleCommand::Get(_))
    }
}

/// Runs a command and prints its output.
pub(super) async fn run(
    command: ScheduleCommand,
    server: &ServerArgs,
    task_hub: &str,
) -> anyhow::Result<()> {
    let format = server.output;
    let mut rpc = ScheduleServiceClient::new(server.connect(Some(task_hub)).await?);
    let schedule = match command {
        ScheduleCommand::Create { name, settings, paused } => {
            let overlap = Overlap::FOR_NEW_SCHEDULES.into();
            let names_overlap = settings.names_overlap();
            let spec = Some(settings.apply(own::ScheduleSpec { overlap, ..Default::default() })?);
            let request = own::PutScheduleRequest {
                name: name.clone(),
                spec: spec.clone(),
                revision: Some(0),
                is_paused: paused,
            };
            match rpc.put_schedule(request).await {
                Err(status) if server.idempotent && status.code() == Code::AlreadyExists => {
                    let old = rpc.get_schedule(own::ScheduleName { name }).await;
                    let stored = old.as_ref().ok().and_then(|old| old.get_ref().spec.as_ref());
                    let mut wanted = spec.and_then(|spec| cron::normalize(spec).ok());
                    if let (Some(wanted), Some(stored), false) =
                        (&mut wanted, stored, names_overlap)
                    {
                        wanted.overlap = stored.overlap;
                    }
                    Failure::from(status).unless(stored.is_some() && stored == wanted.as_ref())?;
                    old
                }
                created => created,
            }
        }
        ScheduleCommand::Update { name, settings, unset } => {
            let old = rpc.get_schedule(own::ScheduleName { name: name.clone() }).await;
            let old = old.map_err(Failure::from)?.into_inner();
            let spec = Some(settings.apply(settings::unset(old.spec.unwrap_or_default(), &unset))?);
            rpc.put_schedule(own::PutScheduleRequest {
                name,
                spec,
                revision: Some(old.revision),
                is_paused: false,
            })
            .await
        }
        ScheduleCommand::Get(name) => rpc.get_schedule(own::ScheduleName::from(name)).await,
        ScheduleCommand::Pause(name) => rpc.pause_schedule(own::ScheduleName::from(name)).await,
        ScheduleCommand::Resume(name) => rpc.resume_schedule(own::ScheduleName::from(name)).await,
        ScheduleCommand::List => {
            let (mut schedules, mut after) = (Vec::new(), String::new());
            loop {
                let page =
                    rpc.list_schedules(own::ListSchedulesRequest { after, page_size: 0 }).await;
                let page = page.map_err(Failure::from)?.into_inner();
                schedules.extend(page.schedules);
                after = page.next_after;
                if after.is_empty() {
                    return show::print_list(format, &schedules);
                }
            }
        }
        ScheduleCommand::Trigger { name, overlap } => {
            let request = own::TriggerScheduleRequest { name, overlap: overlap.map(Into::into) };
            let runs = rpc.trigger_schedule(request).await.map_err(Failure::from)?.into_inner();
            let unchanged = "the previous run has not ended, so the schedule has skipped this run; see --overlap";
            let text =
                if runs.started > 0 { "has started" } else { "starts after the previous run" };
            return print_runs(format, &runs, &format!("{} {text}", runs.instance_id), unchanged);
        }
        ScheduleCommand::Backfill { name, from, to, at_once } => {
            let schedule = rpc.get_schedule(own::ScheduleName { name: name.clone() }).await;
            let spec = schedule.map_err(Failure::from)?.into_inner().spec.unwrap_or_default();
            from.warn("--from", false, spec.zone_name());
            to.warn("--to", true, spec.zone_name());
            let request = own::BackfillScheduleRequest {
                name,
                from: to_nanos(from.time),
                to: to_nanos(to.time),
                at_once,
            };
            let runs = rpc.backfill_schedule(request).await.map_err(Failure::from)?.into_inner();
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
            if let Err(status) = rpc.delete_schedule(own::ScheduleName { name: name.clone() }).await
            {
                let is_gone =
                    ErrorReason::stated_in(&status) == Some(ErrorReason::ScheduleNotFound);
                Failure::from(status).unless(server.idempotent && is_gone)?;
            }
            return match format {
                Output::Table => output::print(&format!("schedule {name} deleted\n")),
                Output::Json => output::print_json(&json!({ "name": name })),
            };
        }
    };
    let schedule = schedule.map_err(Failure::from)?.into_inner();
    schedule.spec.iter().flat_map(cron::warnings).for_each(|warning| output::note(&warning));
    show::print_schedule(format, &schedule)
}

/// Prints `text`, or fails with the message `unchanged` if the request has no run.
fn print_runs(
    format: Output,
    runs: &own::AddedRuns,
    text: &str,
    unchanged: &str,
) -> anyhow::Result<()> {
    let own::AddedRuns { started, waiting, existing, instance_id, .. } = runs;
    match format {
        _ if started + waiting + existing == 0 => {
            Err(Failure::new(Reason::Unchanged, unchanged).into())
        }
        Output::Table => output::print(&format!("{text}\n")),
        Output::Json => output::print_json(
            &json!({ "started": started, "waiting": waiting, "existing": existing, "instanceId": instance_id }),
        ),
    }
}
