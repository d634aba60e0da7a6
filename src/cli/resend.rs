//! `durahub hub resend`: sends the activities again that the server retries, or that workers have given back too often.

use clap::Args;
use durahub_api::changes::ResentActivities;
use serde_json::json;

use super::connect::ServerArgs;
use super::failure::{Failure, Reason};
use super::hub_name::HubFlag;
use super::output;

#[derive(Args, Debug)]
pub(crate) struct ResendArgs {
    /// Name of the task hub.
    hub: Option<String>,
    /// Name of the activities. * stands for any text, and case does not matter.
    #[arg(long, value_name = "NAME")]
    activity: String,
}

pub(crate) async fn run(
    server: &ServerArgs,
    flag: &HubFlag,
    args: ResendArgs,
) -> anyhow::Result<()> {
    let hub = flag.select(server, args.hub)?;
    let call = server.open(&hub).await?.post(&["activities", &args.activity, "resend"]);
    let ResentActivities { count } = call.read().await?;
    if count == 0 {
        let text = format!(
            "no activity with the name {} waits for its next attempt, so nothing has changed; \
             `durahub instance list retrying:yes` lists the retries",
            output::escape_controls(&args.activity)
        );
        Failure::new(Reason::Unchanged, text).unless(server.idempotent)?;
    }
    let subject = if count == 1 { "activity runs" } else { "activities run" };
    server.output.print(&format!("{count} {subject} again now\n"), &json!({ "count": count }))
}
