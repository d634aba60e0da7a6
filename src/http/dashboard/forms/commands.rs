//! Shows a change as a `durahub` command and as a `curl` command, so that users can move a repair into a script.

use durahub_api::Call;
use durahub_api::actions::{ActionRequest, Argument, FamilyOptions, ResetOptions, arguments_of};
use durahub_api::changes::{
    CallEntity, ChangeJob, ChangeLimit, ChangeSchedule, ChangeSdkSchedule, ChangeSettings,
    ControlStep, DeleteEntity, InstanceAction, SignalEntity, StartInstance,
};
use durahub_api::model::{
    Action, ClusterChange, JobRequest, JobState, LimitChange, ScheduleChange, ServerScheduleChange,
};
use durahub_base::input::shell::Syntax;
use maud::{Markup, html};
use serde_json::{Map, Value, json};

use super::change::Change;
use super::rule_commands;
use crate::dashboard::links::Link;
use crate::dashboard::page::Page;
use crate::dashboard::parts::code_block;

/// A page does not show a longer command, in bytes.
const COMMAND_BYTES: usize = 8 << 10;

pub(super) async fn show(page: &Page, hub: &str, change: &Change) -> Markup {
    let lines = match change {
        Change::Limit(_) | Change::Handlers(_) => {
            match page.caller.open(Call::ViewTaskHub, hub).await {
                Ok(hub) => Box::pin(rule_commands::of(&hub, change)).await.unwrap_or_default(),
                Err(_) => Vec::new(),
            }
        }
        _ => Vec::from_iter(durahub(hub, change)),
    };
    let finish =
        |line: CommandLine| line.option("endpoint", [page.grpc_endpoint()]).finish(page.shell);
    let line = Vec::from_iter(lines.into_iter().map(finish)).join(" && ");
    let commands = (!line.is_empty())
        .then_some(("Command line", line))
        .into_iter()
        .chain([("REST API", curl(page, hub, change))]);
    html! {
        @if page.shell == Syntax::PowerShell {
            p.muted { "These commands are for PowerShell 7.3 or newer." }
        }
        @for (label, command) in commands {
            // A terminal would interpret a pasted control character, even inside quotes.
            @if command.contains(|c: char| c.is_control() && c != '\n') {
                p.muted { (label) ": the command would contain control characters." }
            } @else if command.len() <= COMMAND_BYTES {
                (code_block(label, &command))
            } @else {
                p.muted { (label) ": the command is too long for this page." }
            }
        }
    }
}

/// The words of a `durahub` command.
pub(super) struct CommandLine {
    command: String,
    options: Vec<Argument>,
    arguments: Vec<String>,
}

impl CommandLine {
    pub(super) fn new(command: &str, arguments: &[&str]) -> CommandLine {
        CommandLine {
            command: command.to_owned(),
            options: Vec::new(),
            arguments: arguments.iter().map(|it| (*it).to_owned()).collect(),
        }
    }

    /// Adds an option once for each value.
    pub(super) fn option(
        mut self,
        name: &str,
        values: impl IntoIterator<Item = impl ToString>,
    ) -> CommandLine {
        self.options.extend(values.into_iter().map(|it| (name.to_owned(), Some(it.to_string()))));
        self
    }

    pub(super) fn flag(mut self, name: &str, is_set: bool) -> CommandLine {
        self.options.extend(is_set.then(|| (name.to_owned(), None)));
        self
    }

    fn options(mut self, options: Vec<Argument>) -> CommandLine {
        self.options.extend(options);
        self
    }

    fn finish(self, shell: Syntax) -> String {
        let mut words = vec!["durahub".to_owned(), self.command];
        words.extend(self.options.iter().map(|(name, value)| match value {
            Some(value) => format!("--{name}={}", shell.quote(value)),
            None => format!("--{name}"),
        }));
        // After `--`, an id cannot be mistaken for an option.
        if self.arguments.iter().any(|it| it.starts_with('-')) {
            words.push("--".to_owned());
        }
        words.extend(self.arguments.iter().map(|it| shell.quote(it)));
        words.join(" ")
    }
}

/// Returns `None` if the command line cannot make this change, or if [`rule_commands`] has its commands.
fn durahub(hub: &str, change: &Change) -> Option<CommandLine> {
    let in_hub = |command: &str, arguments: &[&str]| {
        CommandLine::new(command, arguments).option("task-hub", [hub])
    };
    let line = match change {
        Change::Start(StartInstance { id, request, .. }) => {
            in_hub("instance start", &[&request.name])
                .option("id", Some(id).filter(|id| !id.is_empty()))
                .option("input", &request.input)
                .option("version-name", &request.version)
                .option("at", request.scheduled_start_at)
                .option("tag", request.tags.iter().map(|(key, value)| format!("{key}={value}")))
                .option("replace", request.replace.iter().map(|status| status.name()))
        }
        Change::Instance(InstanceAction { id, request }) => {
            let mut line = in_hub(&format!("instance {}", request.action().name()), &[id]);
            if let ActionRequest::Raise(options) = request {
                line.arguments.push(options.event.clone());
            }
            line.options(request.arguments())
        }
        Change::Step(ControlStep { id, step, request }) => {
            in_hub("instance step", &[id, step, request.action.name()])
                .option("result", &request.result)
                .option("error", &request.error)
                .flag("no-retry", request.no_retry)
        }
        Change::Signal(SignalEntity { id, operation, request, .. }) => {
            in_hub("entity signal", &[id, operation])
                .option("input", &request.input)
                .option("at", request.scheduled_at)
        }
        Change::Call(CallEntity { id, operation, request, .. }) => {
            in_hub("entity call", &[id, operation]).option("input", &request.input)
        }
        Change::ServerSchedule(ChangeSchedule { name, change }) => {
            let line = |verb: &str| in_hub(&format!("schedule {verb}"), &[name]);
            let seconds = |seconds: &u32| format!("{seconds}s");
            match change {
                ServerScheduleChange::Put { settings, revision, .. } => {
                    let is_new = *revision == Some(0);
                    let optional = "first,last,input,version-name,tag,zone,jitter,catch-up";
                    line(if is_new { "create" } else { "update" })
                        .option("unset", (!is_new).then_some(optional))
                        .option("cron", &settings.cron)
                        .option("every", settings.every_seconds.iter().map(seconds))
                        .option("zone", &settings.zone)
                        .option("start", [&settings.orchestration])
                        .option("input", &settings.input)
                        .option("version-name", &settings.version)
                        .option(
                            "tag",
                            settings.tags.iter().map(|(key, value)| format!("{key}={value}")),
                        )
                        .option("overlap", settings.overlap.map(|it| it.name()))
                        .option("catch-up", settings.catch_up_seconds.iter().map(seconds))
                        .option("jitter", settings.jitter_seconds.iter().map(seconds))
                        .option("first", settings.first_at)
                        .option("last", settings.last_at)
                }
                ServerScheduleChange::Pause => line("pause"),
                ServerScheduleChange::Resume => line("resume"),
                ServerScheduleChange::Delete => line("delete"),
                ServerScheduleChange::Trigger(overlap) => {
                    line("trigger").option("overlap", overlap.map(|it| it.name()))
                }
                ServerScheduleChange::Backfill(period) => line("backfill")
                    .option("from", [period.from])
                    .option("to", period.to)
                    .flag("at-once", period.at_once),
            }
        }
        Change::Waive(it) => in_hub("instance waive", &[&it.id]),
        Change::Resend(it) => CommandLine::new("hub resend", &[hub]).option("activity", [&it.name]),
        Change::CreateHub(_) => CommandLine::new("hub create", &[hub]),
        Change::DeleteHub(_) => CommandLine::new("hub delete", &[hub]).flag("yes", true),
        Change::Settings(ChangeSettings { values, .. }) => {
            let line = CommandLine::new("hub set", &[hub]);
            values.iter().fold(line, |line, (name, value)| line.option(name, [value]))
        }
        Change::Cluster(ClusterChange::Drain { node, undo }) => {
            CommandLine::new("cluster drain", &[&node.to_string()]).flag("undo", *undo)
        }
        Change::Cluster(ClusterChange::Lead { partition, node }) => CommandLine::new(
            "cluster transfer-leader",
            &[&partition.to_string(), &node.to_string()],
        ),
        Change::CreateJob(job) => {
            let has_json = matches!(job.action, Action::Raise | Action::Terminate);
            let arguments = [job.action.name(), &job.q];
            in_hub("job create", &arguments[..if job.q.is_empty() { 1 } else { 2 }])
                .flag("all", job.q.is_empty())
                .option("as-of", job.as_of)
                .options(arguments_of(job))
                .option(if has_json { "input" } else { "reason" }, &job.payload)
        }
        Change::JobState(ChangeJob { number, state }) => {
            in_hub(&format!("job {}", job_verb(*state)), &[&number.to_string()])
        }
        Change::DeleteEntity(DeleteEntity { id, waiting }) => {
            in_hub("entity delete", &[id]).flag("waiting", *waiting)
        }
        // The SDKs' schedules are entities, and the names of their operations differ between the SDKs.
        Change::Schedule(_) | Change::Limit(_) | Change::Handlers(_) => return None,
    };
    Some(line)
}

pub(super) fn job_verb(state: JobState) -> &'static str {
    match state {
        JobState::Paused => "pause",
        JobState::Running => "resume",
        JobState::Stopped | JobState::Finished => "stop",
    }
}

fn curl(page: &Page, hub: &str, change: &Change) -> String {
    let port = &page.caller.port;
    let origin =
        match port.settings.public_url.as_ref().and_then(|url| url.scheme().zip(url.authority())) {
            Some((scheme, host)) => format!("{scheme}://{host}"),
            None => {
                format!("{}://{}", if port.settings.has_tls { "https" } else { "http" }, page.host)
            }
        };
    let (method, link, body) = rest_request(&page.links.root("/api/v1"), hub, change);
    let (curl, token) = match page.shell {
        Syntax::Posix => ("curl", "$DURAHUB_TOKEN"),
        // In Windows PowerShell, `curl` is another command.
        Syntax::PowerShell => ("curl.exe", "$env:DURAHUB_TOKEN"),
    };
    let mut command =
        format!("{curl} -X {method} {}", page.shell.quote(&format!("{origin}{link}")));
    if !port.authorizer.is_open() {
        command += &format!(" -H \"Authorization: Bearer {token}\"");
    }
    let mut fields: Map<_, _> = body.as_object().cloned().unwrap_or_default();
    // An empty value is the default, except that `once: false` exempts a name from a pattern.
    let is_empty =
        |value: &Value| [json!(null), json!(false), json!([]), json!({})].contains(value);
    fields.retain(|name, value| !is_empty(value) || (name == "once" && value.is_boolean()));
    if !fields.is_empty() {
        command += &format!(
            " -H 'Content-Type: application/json' -d {}",
            page.shell.quote(&Value::from(fields).to_string())
        );
    }
    command
}

/// Returns the method, the URL and the body of the request for a change.
fn rest_request(api: &Link, hub: &str, change: &Change) -> (&'static str, Link, Value) {
    let (cluster, hub) = (api.clone().join("cluster"), api.clone().join("hubs").join(hub));
    let item = |collection: &str, id: &str| hub.clone().join(collection).join_id(id);
    let post = |link| ("POST", link, Value::Null);
    match change {
        Change::Start(StartInstance { id, request, .. }) if id.is_empty() => {
            ("POST", hub.join("orchestrations"), json!(request))
        }
        Change::Start(StartInstance { id, request, .. }) => {
            ("PUT", item("orchestrations", id), json!(request))
        }
        Change::Instance(InstanceAction { id, request }) => {
            let (method, segment) = request.action().info().route;
            let link = segment.into_iter().fold(item("orchestrations", id), Link::join);
            match request {
                ActionRequest::Raise(it) => (method, link.join(&it.event), json!(request)),
                ActionRequest::Purge(it) => {
                    (method, link.with("recursive", it.recursive), Value::Null)
                }
                // The revision of this preview would be outdated in a script.
                ActionRequest::Reset(it) => {
                    (method, link, json!(ResetOptions { revision: None, ..it.clone() }))
                }
                ActionRequest::Repair(it) => {
                    (method, link, json!(FamilyOptions { attempt: None, ..it.clone() }))
                }
                _ => (method, link, json!(request)),
            }
        }
        Change::Step(ControlStep { id, step, request }) => (
            "POST",
            item("orchestrations", id).join("steps").join(step).join("control"),
            json!(request),
        ),
        Change::Signal(SignalEntity { id, operation, request, .. }) => {
            ("POST", item("entities", id).join("signals").join(operation), json!(request))
        }
        Change::Call(CallEntity { id, operation, request, .. }) => {
            ("POST", item("entities", id).join("calls").join(operation), json!(request))
        }
        Change::DeleteEntity(DeleteEntity { id, waiting }) => {
            ("DELETE", item("entities", id).with("waiting", waiting), Value::Null)
        }
        Change::Schedule(ChangeSdkSchedule { id, change }) => match change {
            ScheduleChange::Pause => post(item("schedules", id).join("pause")),
            ScheduleChange::Resume => post(item("schedules", id).join("resume")),
            ScheduleChange::Delete => ("DELETE", item("schedules", id), Value::Null),
        },
        Change::ServerSchedule(ChangeSchedule { name, change }) => {
            let link = hub.join("server-schedules").join(name);
            match change {
                ServerScheduleChange::Put { settings, revision: Some(0), .. } => {
                    ("PUT", link.with("onlyIfMissing", true), json!(settings))
                }
                ServerScheduleChange::Put { settings, .. } => ("PUT", link, json!(settings)),
                ServerScheduleChange::Pause => post(link.join("pause")),
                ServerScheduleChange::Resume => post(link.join("resume")),
                ServerScheduleChange::Delete => ("DELETE", link, Value::Null),
                ServerScheduleChange::Trigger(overlap) => {
                    ("POST", link.join("trigger"), json!({ "overlap": overlap }))
                }
                ServerScheduleChange::Backfill(period) => {
                    ("POST", link.join("backfill"), json!(period))
                }
            }
        }
        Change::CreateJob(request) => {
            let mut request = request.clone();
            if request.q.trim().is_empty() {
                JobRequest::ALL.clone_into(&mut request.q);
            }
            ("POST", hub.join("jobs"), json!(request))
        }
        Change::JobState(ChangeJob { number, state }) => {
            post(hub.join("jobs").join(number).join(job_verb(*state)))
        }
        Change::Limit(ChangeLimit { target, change }) => {
            let link = hub
                .join("limits")
                .join(target.kind())
                .join(target.name())
                .with("perTag", target.per_tag().unwrap_or_default());
            match change {
                LimitChange::Set(settings) => ("PUT", link, json!(settings)),
                LimitChange::SetPaused(settings) => {
                    ("PUT", link.with("paused", true), json!(settings))
                }
                LimitChange::Pause => post(link.join("pause")),
                LimitChange::Resume => post(link.join("resume")),
                LimitChange::Lift => ("DELETE", link, Value::Null),
            }
        }
        Change::Handlers(it) => ("PATCH", hub.join("settings"), json!(it.clone().into_settings())),
        Change::Waive(it) => post(item("orchestrations", &it.id).join("waive")),
        Change::Resend(it) => post(hub.join("activities").join(&it.name).join("resend")),
        Change::CreateHub(_) => ("PUT", hub, Value::Null),
        Change::DeleteHub(_) => ("DELETE", hub, Value::Null),
        Change::Settings(ChangeSettings { values, .. }) => {
            ("PATCH", hub.join("settings"), json!(values))
        }
        Change::Cluster(ClusterChange::Drain { node, undo }) => {
            post(cluster.join("nodes").join(node).join(if *undo { "undrain" } else { "drain" }))
        }
        Change::Cluster(ClusterChange::Lead { partition, node }) => (
            "POST",
            cluster.join("partitions").join(partition).join("lead"),
            json!({ "node": node }),
        ),
    }
}
