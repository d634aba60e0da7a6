//! `durahub hub handler`: shows and changes the handlers of a task hub.

use clap::builder::BoolishValueParser;
use clap::error::{ContextKind, ContextValue};
use clap::{ArgGroup, Args};
use durahub_proto::own;
use durahub_proto::own::instance_service_client::InstanceServiceClient;
use durahub_proto::own::task_hub_service_client::TaskHubServiceClient;
use serde_json::json;

use super::connect::{Connection, Output, ServerArgs};
use super::failure::Failure;
use super::hub_name::HubFlag;
use super::{hub, output};
use crate::api::model::Count;
use crate::input::words::exactly;
use crate::policy::handlers::{HandlerChange, Handlers};

const EXAMPLES: &str = "Examples:
  durahub hub handler default --orchestration order --on-cancel undo_order --on-failure undo_order --undoes
  durahub hub handler default --orchestration '*' --on-failure tell_staff --undoes=no
  durahub hub handler default --orchestration order --on-cancel default";

/// Arguments of `durahub hub handler`.
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
#[command(group(ArgGroup::new("change").args(["on_cancel", "on_failure"]).multiple(true).requires("orchestration")))]
pub(super) struct HandlerArgs {
    /// Name of the task hub.
    hub: Option<String>,
    /// Name of the orchestrations that end. * stands for any text, case does not matter, and the most specific name counts.
    #[arg(long, value_name = "NAME", requires = "change")]
    orchestration: Option<String>,
    /// The orchestration that starts after a cancellation or a deadline. off: none. default: remove this rule.
    #[arg(long, value_name = "HANDLER")]
    on_cancel: Option<String>,
    /// The orchestration that starts after a failure or a termination. off: none. default: remove this rule.
    #[arg(long, value_name = "HANDLER")]
    on_failure: Option<String>,
    /// Marks the handlers of this command as compensation handlers, which undo steps. An instance then ends only after its handler, and no rewind continues it.
    /// A new handler needs --undoes or --undoes=no. A stored one keeps its mark.
    #[arg(long, value_name = "yes|no", requires = "change", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "yes")]
    undoes: Option<bool>,
}

/// Changes handlers if the arguments name some, and prints all handlers.
pub(super) async fn run(
    server: &ServerArgs,
    flag: &HubFlag,
    args: HandlerArgs,
) -> anyhow::Result<()> {
    let HandlerArgs { hub, orchestration, on_cancel, on_failure, undoes } = args;
    let mut hub = hub::find(server, &flag.select(server, hub)?).await?;
    if let Some(orchestration) = orchestration {
        let values =
            HandlerChange { orchestration: orchestration.clone(), on_cancel, on_failure, undoes }
                .into_settings();
        let connection = server.connect(Some(&hub.name)).await?;
        let mut rpc = TaskHubServiceClient::new(connection.clone());
        hub = rpc
            .set_settings(own::SetSettingsRequest { values })
            .await
            .map_err(Failure::from)?
            .into_inner();
        hub.warnings.iter().for_each(|warning| output::note(warning));
        warn_of_unknown_name(connection, &orchestration).await;
    }
    let handlers = Handlers::list(hub.settings.into_iter().map(|it| (it.name, it.value)));
    if server.output == Output::Json {
        return output::print_json(&json!({ "handlers": handlers }));
    }
    output::print(&output::list(["ORCHESTRATION", "ON CANCEL", "ON FAILURE"], &handlers, |it| {
        it.cells().map(|cell| output::escape_controls(&cell))
    }))
}

/// clap suggests the flag with the most similar letters, which would set the wrong handler here.
pub(super) fn with_better_tip(mut error: clap::Error) -> clap::Error {
    let meant = match error.get(ContextKind::InvalidArg).map(ToString::to_string).as_deref() {
        Some("--on-deadline" | "--on-timeout") => "--on-cancel",
        Some("--on-terminate" | "--on-termination" | "--on-error") => "--on-failure",
        _ => return error,
    };
    error.insert(ContextKind::SuggestedArg, ContextValue::String(meant.to_owned()));
    error
}

async fn warn_of_unknown_name(connection: Connection, name: &str) {
    if name.contains('*') {
        return;
    }
    let request = own::CountInstancesRequest {
        query: format!("name:{}", exactly(name)),
        page: String::new(),
    };
    let count =
        super::json::parse(InstanceServiceClient::new(connection).count_instances(request).await);
    if let Ok(Count { count: 0, next: None, .. }) = count {
        output::note(&format!("no instance has exactly the name {name} yet; check its spelling"));
    }
}
