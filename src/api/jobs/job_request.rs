//! The request for a job. It has the options of all actions, as the body of the REST API and for `durahub job create`.

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use durahub_base::input::choice::one_of;
use durahub_base::input::payload;
use durahub_engine::command;
use durahub_engine::read::ListFilter;
use durahub_engine::state::{JobAction, JobSpec};
use durahub_proto::Text;
use serde::{Deserialize, Serialize};
use tonic::Status;
use utoipa::ToSchema;

use crate::actions::{Action, ActionRequest};
use crate::model::{HubView, RepairOptions, Time};
use crate::repairs::rewind::stored_options;

/// Maximum size of the payload of a job in bytes. The job stores the payload and sends it with each command.
const PAYLOAD_BYTES: usize = 16 << 10;

/// Default and maximum number of instances per second.
pub const DEFAULT_RATE: u32 = 200;
pub(crate) const RATE_MAX: u32 = 10_000;

/// A request for a job.
#[derive(Args, Clone, Debug, Default, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JobRequest {
    /// The action.
    #[arg(value_parser = action_parser())]
    pub action: Action,
    /// The filter, such as `status:failed ended:-1h`. `id:*` matches all orchestrations. Only a dry run accepts the empty text.
    #[schema(example = "status:failed")]
    #[arg(skip)]
    pub q: String,
    /// Only counts the matches, and creates no job.
    #[serde(default)]
    #[arg(skip)]
    pub dry_run: bool,
    /// The job omits instances that were created, or have ended, after this time. Pass the time of a dry run, so that
    /// later failures do not join the job. The job checks the filter when it reaches an instance, so an active instance
    /// counts with its status at that time. Default: now.
    #[arg(skip)]
    pub as_of: Option<Time>,
    /// Maximum number of instances per second. Default: 200.
    #[schema(minimum = 1, maximum = 10_000)]
    #[arg(long, value_name = "N")]
    pub rate: Option<u32>,
    /// For terminate and purge: includes all descendants.
    #[serde(default)]
    #[arg(long)]
    pub recursive: bool,
    /// For terminate: starts no handler.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub no_handler: bool,
    /// For restart: starts a copy with the id ID-jobN, or with a random id if that id is too long.
    #[serde(default)]
    #[arg(long)]
    pub new_id: bool,
    /// For raise: name of the event.
    #[arg(long, value_name = "NAME")]
    pub event: Option<String>,
    /// For reset: name of the step. Each instance continues before the first attempt of its last step with this name.
    #[arg(long = "to", value_name = "STEP")]
    pub step: Option<String>,
    /// For reset, instead of a step: continues each terminated instance where it has stopped. No completed step runs again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long, conflicts_with = "step")]
    pub to_end: bool,
    /// Data of the event, output of a termination, or reason of another action. At most 16 KiB.
    #[serde(default, deserialize_with = "payload::text_or_json")]
    #[arg(skip)]
    pub payload: Option<String>,
    /// For repair: gives each instance that its handler has undone a new first turn.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub start_over: bool,
    /// For repair and rewind: repeats the last failed steps even if the orchestrator has ended with an error of its own.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub repeat_failed: bool,
    /// For repair, rewind and reset: moves the open timers by the time since the end of each instance.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[arg(long)]
    pub shift_timers: bool,
    /// For reset: names of the external events that do not arrive again. The job skips an instance without such an event.
    /// Can be repeated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[arg(long = "drop-event", value_name = "NAME")]
    pub drop_events: Vec<String>,
    /// For cancel: the longest wait for the running steps of each instance. Default: five minutes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[arg(long = "grace", value_name = "DURATION")]
    pub grace_milliseconds: Option<u64>,
}

fn action_parser() -> impl TypedValueParser<Value = Action> {
    let names = PossibleValuesParser::new(Action::ALL.map(Action::name));
    names.try_map(|name| one_of(&name.to_lowercase(), &Action::ALL, Action::name))
}

impl JobRequest {
    /// The filter with which a client of the REST API selects the whole task hub.
    pub const ALL: &str = "id:*";

    /// A job that applies an action to all matches of the filter `q`.
    pub fn new(request: ActionRequest, q: String) -> JobRequest {
        let job = JobRequest { action: request.action(), q, ..JobRequest::default() };
        let named = |name: String| (!name.is_empty()).then_some(name);
        match request {
            ActionRequest::Raise(it) => {
                JobRequest { payload: it.input, event: named(it.event), ..job }
            }
            ActionRequest::Suspend(it) => JobRequest { payload: it.reason, ..job },
            ActionRequest::Resume(it) => JobRequest { payload: it.reason, ..job },
            ActionRequest::Cancel(it) => {
                JobRequest { payload: it.reason, grace_milliseconds: it.grace_milliseconds, ..job }
            }
            ActionRequest::Terminate(it) => JobRequest {
                payload: it.output,
                recursive: it.recursive,
                no_handler: it.no_handler,
                ..job
            },
            ActionRequest::Rewind(it) => JobRequest {
                payload: it.reason,
                repeat_failed: it.repeat_failed,
                shift_timers: it.shift_timers,
                ..job
            },
            ActionRequest::Repair(it) => JobRequest {
                payload: it.reason,
                start_over: it.start_over,
                repeat_failed: it.repeat_failed,
                shift_timers: it.shift_timers,
                ..job
            },
            ActionRequest::Reset(it) => JobRequest {
                payload: it.reason,
                step: named(it.to),
                to_end: it.to_end,
                shift_timers: it.shift_timers,
                drop_events: it.drop_events,
                ..job
            },
            ActionRequest::Restart(it) => JobRequest { new_id: it.new_id, ..job },
            ActionRequest::Purge(it) => JobRequest { recursive: it.recursive, ..job },
        }
    }

    pub(crate) fn stored_options(&self) -> Result<command::RepairOptions, Status> {
        let JobRequest { repeat_failed, shift_timers, to_end, .. } = *self;
        let options = RepairOptions {
            repeat_failed,
            shift_timers,
            drop_events: self.drop_events.clone(),
            undo_anyway: false,
            to_end,
        };
        stored_options(&options, self.action == Action::Reset)
    }

    pub(crate) fn step_of_reset(&self) -> Option<&str> {
        (self.action == Action::Reset).then(|| self.step.as_deref().unwrap_or_default())
    }

    /// The subject of the audit line.
    pub(crate) fn subject(&self) -> String {
        format!("{} {}", self.action.name(), self.q)
    }
}

impl HubView {
    /// Checks all fields of a request except the filter.
    pub fn check_job(&self, request: &JobRequest) -> Result<(), Status> {
        let event = request.event.as_deref().unwrap_or_default();
        let bytes = request.payload.as_ref().map_or(0, String::len);
        self.api.limits().check_name("event", event).map_err(Status::invalid_argument)?;
        let step = request.step.as_deref().unwrap_or_default();
        self.api.limits().check_name("step", step).map_err(Status::invalid_argument)?;
        self.api.check_payload("payload", request.payload.clone().map(Text::from).as_ref())?;
        self.grace_of(request)?;
        Err(Status::invalid_argument(match request.rate {
            Some(rate) if !(1..=RATE_MAX).contains(&rate) => {
                format!("rate: {rate} is out of range; use 1 to {RATE_MAX}")
            }
            _ if request.action == Action::Raise && event.is_empty() => {
                "event: is empty; set it to the name of the event".to_owned()
            }
            _ if request.to_end && !step.is_empty() => {
                "step: a reset to the end has no step; omit step or toEnd".to_owned()
            }
            _ if request.action == Action::Reset && step.is_empty() && !request.to_end => {
                "step: is empty; set it to the name of an activity, or use --to-end for terminated instances".to_owned()
            }
            _ if request.action == Action::Reset && step.trim().parse::<u32>().is_ok() => {
                "step: a job takes no numbers, because each instance has its own; set it to the name of an activity, or use --to-end \
                 for terminated instances"
                    .to_owned()
            }
            _ if request.no_handler && request.action != Action::Terminate => {
                "noHandler: only the action terminate has this option".to_owned()
            }
            _ if request.start_over && request.action != Action::Repair => {
                "startOver: only the action repair has this option".to_owned()
            }
            _ if bytes > PAYLOAD_BYTES => format!(
                "payload: has {bytes} bytes, the limit for a job is {PAYLOAD_BYTES}; send less data"
            ),
            _ => return Ok(()),
        }))
    }

    /// Returns [`JobSpec::grace`].
    fn grace_of(&self, request: &JobRequest) -> Result<i64, Status> {
        match request.action {
            Action::Cancel => {
                self.api.check_cancel(request.payload.as_deref(), request.grace_milliseconds)
            }
            _ => Ok(0),
        }
    }

    /// What the engine stores of a request.
    pub(crate) fn job_spec(
        &self,
        request: &JobRequest,
        filter: ListFilter,
    ) -> Result<JobSpec, Status> {
        let action = match request.action {
            Action::Restart if request.new_id => JobAction::RestartWithNewId,
            action => action.info().in_job,
        };
        Ok(JobSpec {
            filter,
            action: action.into(),
            recursive: request.recursive && request.action.has_option("recursive"),
            event: request.event.clone().unwrap_or_default(),
            payload: request.payload.clone().map(Text::from),
            step: request.step_of_reset().unwrap_or_default().to_owned(),
            options: Some(request.stored_options()?).filter(|it| *it != Default::default()),
            grace: self.grace_of(request)?,
            no_handler: request.no_handler,
            starts_over: request.start_over,
        })
    }
}
