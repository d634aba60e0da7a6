//! `durahub instance raise`: sends an external event, which can have a key and can start its orchestration.

use clap::Args;
use durahub_proto::own::instance_service_client::InstanceServiceClient;
use durahub_proto::{ErrorReason, own, wire};
use serde_json::json;

use super::change::Target;
use super::{Input, StatusName};
use crate::api::changes::{EventRequest, StartRequest};
use crate::api::model::{Action, SentEvent};
use crate::cli::connect::Output;
use crate::cli::failure::{Failure, Reason};
use crate::cli::values::{parse_json, parse_tag};
use crate::cli::{json, output};

#[derive(Args, Debug)]
pub(in crate::cli) struct RaiseArgs {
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
    replace: Vec<StatusName>,
    /// For --start: start only an instance that does not exist. An instance that has ended refuses the event.
    #[arg(long, requires = "start", conflicts_with = "replace")]
    only_if_missing: bool,
}

pub(super) async fn run(mut target: Target, args: RaiseArgs) -> anyhow::Result<()> {
    const STORED: &str = "the server has stored the event";
    let RaiseArgs { id: instance_id, name, idempotency_key, .. } = args;
    let input = args.data.payload()?;
    if idempotency_key.is_none() && args.start.is_none() {
        target.needs(Action::Raise).await?;
        let request = wire::RaiseEventRequest { instance_id, name, input };
        target.rpc.raise_event(request).await.map_err(Failure::from)?;
        return target.print_done(STORED);
    }
    let start = args.start.map(|name| StartRequest {
        name,
        input: args.start_input,
        version: args.version_name,
        scheduled_start_at: None,
        only_if_missing: args.only_if_missing,
        tags: args.tags.into_iter().collect(),
        replace: args
            .replace
            .into_iter()
            .map(|it| wire::OrchestrationStatus::from(it).into())
            .collect(),
    });
    let json = json!(EventRequest { input: input.map(String::from), start }).to_string();
    let request = own::SendEventRequest { instance_id, name, json, idempotency_key };
    let sent: SentEvent =
        match InstanceServiceClient::new(target.connection.clone()).send_event(request).await {
            // An ended instance has the same exit code as without a key.
            Err(status)
                if matches!(
                    ErrorReason::stated_in(&status),
                    Some(ErrorReason::InstanceEnded | ErrorReason::InstanceTerminating)
                ) =>
            {
                let mut failure = Failure::from(status);
                failure.reason = Reason::Unchanged;
                return Err(failure.into());
            }
            answer => json::parse(answer)?,
        };
    sent.warnings.iter().for_each(|warning| output::note(warning));
    match target.output {
        Output::Json => json::print(&sent),
        Output::Table if sent.has_started => {
            target.print_done("the event has started the instance")
        }
        Output::Table => target.print_done(STORED),
    }
}
