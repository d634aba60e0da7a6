//! `durahub hub rule`: shows and changes the options of one name. The server reads the values, as it does for a file.

use std::collections::BTreeMap;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgGroup, ArgMatches, Args, FromArgMatches};
use durahub_api::hubs::hub_file::{RULE_FLAGS, Report, RuleList};
use durahub_proto::own::WorkKind;
use tonic::Code;

use super::connect::{Output, ServerArgs};
use super::failure::Failure;
use super::hub_file::changes_text;
use super::hub_name::HubFlag;
use super::rest::RestCall;
use super::{confirm, json, output};

const EXAMPLES: &str = "Special values:
  default  removes the name's own value, so that a pattern or the default applies
  never    exempts the name from a pattern's timeout, deadline, retries, once, handler or idle time

Examples:
  durahub hub rule default
  durahub hub rule default --activity charge
  durahub hub rule default --activity '*' --retry-for 1d --timeout 10m
  durahub hub rule default --activity export --timeout never
  durahub hub rule default --activity charge --concurrent 5 --retry-except CardDeclined
  durahub hub rule default --orchestration order --on-cancel undo_order --on-failure undo_order --undoes
  durahub hub rule default --orchestration order --deadline default";

/// Arguments of `durahub hub rule`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
#[command(group(ArgGroup::new("target").args(["activity", "orchestration", "entity"])))]
#[command(group(ArgGroup::new("change").args(flag_names()).multiple(true).requires("target")))]
pub(crate) struct RuleArgs {
    /// Name of the task hub.
    hub: Option<String>,
    /// The activities with this name. In a name, * stands for any text, and case does not matter.
    #[arg(long, value_name = "NAME")]
    activity: Option<String>,
    /// The orchestrations with this name.
    #[arg(long, value_name = "NAME")]
    orchestration: Option<String>,
    /// The entities with this name.
    #[arg(long, value_name = "NAME")]
    entity: Option<String>,
    /// Give each value of this tag its own --concurrent and --per-second.
    #[arg(long, value_name = "TAG", requires = "change")]
    per_tag: Option<String>,
    /// Confirm a change that can delete data, such as a shorter idle time.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    options: OptionArgs,
}

/// One flag for each option of the file. The map has the typed values.
#[derive(Debug)]
struct OptionArgs(BTreeMap<String, String>);

impl Args for OptionArgs {
    fn augment_args(command: clap::Command) -> clap::Command {
        command.args(RULE_FLAGS.iter().map(|flag| {
            let heading = match flag.kind {
                None => "Limits",
                Some(WorkKind::Activity) => "Activities",
                Some(WorkKind::Orchestrator) => "Orchestrations",
                Some(WorkKind::Entity) => "Entities",
            };
            let argument = Arg::new(&*flag.name).long(&*flag.name).help_heading(heading);
            let argument = argument.value_name(flag.value_name).help(flag.help);
            match flag.is_switch {
                true => argument.num_args(0..=1).require_equals(true).default_missing_value("true"),
                false => argument,
            }
        }))
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for OptionArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let value = |name: &str| Some((name.to_owned(), matches.get_one::<String>(name)?.clone()));
        Ok(Self(flag_names().filter_map(value).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|new| self.0.extend(new.0))
    }
}

fn flag_names() -> impl Iterator<Item = &'static str> {
    RULE_FLAGS.iter().map(|it| &*it.name)
}

/// clap suggests the word with the most similar letters, which would set the wrong handler, or miss this command.
pub fn with_better_tip(mut error: clap::Error) -> clap::Error {
    let text = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let (flag, usage) = (text(ContextKind::InvalidArg), text(ContextKind::Usage));
    let is_rule_flag = flag_names().any(|it| flag.strip_prefix("--") == Some(it));
    let is_rule = match error.kind() {
        ErrorKind::InvalidSubcommand => text(ContextKind::InvalidSubcommand) == "handler",
        ErrorKind::UnknownArgument => {
            let is_similar = usage.contains("hub limit") || usage.contains("hub retention");
            is_similar && (is_rule_flag || flag == "--entity" || flag == "--lift")
        }
        _ => false,
    };
    if is_rule {
        error.remove(ContextKind::SuggestedArg);
        error.remove(ContextKind::SuggestedSubcommand);
        let tip = "`durahub hub rule` shows and changes the rules of a name";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    let meant = match flag.as_str() {
        "--on-deadline" | "--on-timeout" => "--on-cancel",
        "--on-terminate" | "--on-termination" | "--on-error" => "--on-failure",
        _ => return error,
    };
    error.insert(ContextKind::SuggestedArg, ContextValue::String(meant.to_owned()));
    error
}

pub(crate) async fn run(server: &ServerArgs, flag: &HubFlag, args: RuleArgs) -> anyhow::Result<()> {
    let RuleArgs {
        hub,
        activity,
        orchestration,
        entity,
        per_tag,
        yes,
        options: OptionArgs(options),
    } = args;
    let names = [("activity", activity), ("orchestration", orchestration), ("entity", entity)];
    let (kind, name) =
        names.into_iter().find_map(|(kind, name)| Some((kind, name?))).unwrap_or_default();
    let rules = async |hub: &str, method| {
        let rules = server.rest(&["hubs", hub]).await?.call(method, &["rules"]);
        anyhow::Ok(rules.with("kind", kind).with("name", &name))
    };
    if options.is_empty() {
        return list(server, rules(&flag.select_or_default(server, hub)?, "GET").await?).await;
    }
    let hub = flag.select(server, hub)?;
    let call = rules(&hub, "PATCH").await?.with("perTag", per_tag.unwrap_or_default());
    change(server, &hub, call.body(options), yes).await
}

async fn list(server: &ServerArgs, call: RestCall) -> anyhow::Result<()> {
    let list: RuleList = call.read().await?;
    list.warnings.iter().for_each(|warning| output::note(warning));
    if server.output == Output::Json {
        return json::print(&list);
    }
    output::print(&output::list(["KIND", "NAME", "OPTION", "VALUE"], &list.rules, |it| {
        let tag = it.per_tag.as_ref().map(|tag| format!(" for each {tag}")).unwrap_or_default();
        [&it.kind, &it.name, &it.option, &format!("{}{tag}", it.value)]
            .map(|cell| output::escape_controls(cell))
    }))
}

async fn change(
    server: &ServerArgs,
    hub: &str,
    call: RestCall,
    mut allows_deletion: bool,
) -> anyhow::Result<()> {
    if !allows_deletion {
        let deletions = report_of(call.clone().with("dryRun", true)).await?.deletions;
        for deletion in &deletions {
            output::note(&format!("with this rule, {deletion}, which is sooner than before"));
        }
        if !deletions.is_empty() {
            confirm::ask(&format!("Change task hub {hub}?"), "shorter idle time")?;
            allows_deletion = true;
        }
    }
    let report = report_of(call.with("allowDeletion", allows_deletion)).await?;
    report.warnings.iter().for_each(|warning| output::note(warning));
    match server.output {
        Output::Json => json::print(&report),
        Output::Table if report.has_changes() => output::print(&changes_text(&report)),
        Output::Table => output::print(&format!("task hub {hub} already has this rule\n")),
    }
}

async fn report_of(call: RestCall) -> Result<Report, Failure> {
    call.read().await.map_err(|failure| match failure.code {
        Some(Code::InvalidArgument) => Failure::usage(failure.to_string()),
        _ => failure,
    })
}
