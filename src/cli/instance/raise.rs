//! `durahub instance raise`: sends an external event, which can have a key and can start its orchestration.

use clap::Args;
use durahub_api::changes::{EventRequest, StartRequest};
use durahub_api::model::{InstanceStatus, SentEvent};

use super::change::Target;
use super::{Input, ORCHESTRATIONS};
use crate::connect::Output;
use crate::failure::Failure;
use crate::json;
use crate::values::{parse_json, parse_tag};

#[derive(Args, Debug)]
pub struct RaiseArgs {
    /// Id of the instance.
    pub(super) id: String,
    /// Name of the event.
    name: String,
    #[command(flatten)]
    data: Input,
    /// The event counts once, however often you repeat the command with the same key.
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    /// Start this orchestrator first, if the instance does not exist or has completed.
    #[arg(long, value_name = "NAME")]
    start: Option<String>,
    /// For --start: input of the orchestrator, as JSON.
    #[arg(long, value_name = "JSON", value_parser = parse_json, requires = "start")]
    start_input: Option<String>,
    /// For --start: version of the orchestrator.
    #[arg(long, value_name = "TEXT", requires = "start")]
    version_name: Option<String>,
    /// For --start: tag of the instance. Repeat the option for several tags.
    #[arg(long = "tag", value_name = "KEY=VALUE", value_parser = parse_tag, requires = "start")]
    tags: Vec<(String, String)>,
    /// For --start: also begin a new instance if the instance has the status failed or terminated.
    #[arg(
        long,
        value_enum,
        value_name = "STATUS",
        value_delimiter = ',',
        requires = "start",
        hide_possible_values = true
    )]
    replace: Vec<InstanceStatus>,
    /// For --start: start only an instance that does not exist. An instance that has ended refuses the event.
    #[arg(long, requires = "start", conflicts_with = "replace")]
    only_if_missing: bool,
}

pub(super) async fn run(target: Target, args: RaiseArgs) -> anyhow::Result<()> {
    let input = args.data.payload()?.map(String::from);
    let is_plain = args.idempotency_key.is_none() && args.start.is_none();
    let start = args.start.map(|name| StartRequest {
        name,
        input: args.start_input,
        version: args.version_name,
        scheduled_start_at: None,
        only_if_missing: args.only_if_missing,
        tags: args.tags.into_iter().collect(),
        replace: args.replace,
    });
    let call = target.rest.post(&[ORCHESTRATIONS, &args.id, "events", &args.name]);
    let call = call.body(EventRequest { input, start }).key(args.idempotency_key);
    let response = call.run().await.map_err(Failure::unchanged_if_ended)?;
    // Only the answer to an event with a start has a body.
    let sent = match response.body.as_str() {
        "" => SentEvent { instance_id: args.id, has_started: false, warnings: response.warnings },
        body => json::decode(body)?,
    };
    match target.output {
        Output::Json if !is_plain => json::print(&sent),
        _ if sent.has_started => target.print_done("the event has started the instance"),
        _ => target.print_done("the server has stored the event"),
    }
}
