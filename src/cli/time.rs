//! `durahub time`: moves the clock of a server for tests.

use std::time::Duration;

use clap::{Args, Subcommand};
use durahub_api::model::{AdvanceTime, AdvancedTime};
use durahub_base::input::duration;
use serde_json::json;

use super::connect::ServerArgs;
use super::failure::EXIT_CODES;
use super::output;

/// Arguments of `durahub time`.
#[derive(Args, Debug)]
#[command(after_help = EXIT_CODES)]
pub struct TimeArgs {
    #[command(subcommand)]
    command: TimeCommand,
    #[command(flatten)]
    server: ServerArgs,
}

#[derive(Debug, Subcommand)]
enum TimeCommand {
    /// Move the clock forward, and print the new time. The server must run with --ephemeral.
    ///
    /// The clock stops at each timer on the way, until all work is done or for at most two seconds. After 30 seconds of
    /// such stops, the clock jumps to the end.
    Advance {
        /// Time to skip, such as 2h or 30d.
        #[arg(value_parser = duration::parse)]
        duration: Duration,
    },
}

/// Runs a command and prints its output.
pub async fn run(args: TimeArgs) -> anyhow::Result<()> {
    let TimeCommand::Advance { duration } = args.command;
    let request = AdvanceTime { milliseconds: duration::milliseconds(duration) };
    let answer: AdvancedTime =
        args.server.rest(&["time"]).await?.post(&["advance"]).body(request).read().await?;
    let now = output::time(answer.now);
    let warning = answer.has_left_work_running.then_some(
        "work was still running after two seconds, so the clock has moved on without it, and its later timers have not fired; \
         wait for that work before you move the clock; a held instance counts as such work",
    );
    warning.inspect(|warning| output::note(warning));
    let json = json!({ "now": now, "warning": warning });
    args.server.output.print(&format!("the server's time is {now}\n"), &json)
}
