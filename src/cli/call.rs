//! `durahub entity call`: calls an operation of an entity, and prints its answer.

use std::time::Duration;

use clap::Args;
use durahub_api::changes::CallRequest;
use durahub_api::model::{CallStatus, EntityCall};
use durahub_base::clock;
use durahub_base::input::duration;
use durahub_base::input::shell::quote;
use tokio::time::Instant;

use super::connect::{Output, ServerArgs};
use super::failure::{Failure, Reason};
use super::instance::Input;
use super::reconnect::{RETRY_INTERVAL, Reconnect};
use super::rest::RestCall;
use super::{json, output};

/// Time that the server has for its answer after the end of `--timeout`.
const ANSWER_TIME: Duration = Duration::from_secs(5);

#[derive(Args, Debug)]
pub struct CallArgs {
    /// Id of the entity, as @name@key.
    id: String,
    /// Name of the operation.
    operation: String,
    #[command(flatten)]
    input: Input,
    /// A repetition of the command with the same key gets the same answer, and runs nothing.
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    /// Time limit for the wait, such as 30s or 5m. The operation still runs after this time. Default: no limit.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    timeout: Option<Duration>,
}

pub(crate) async fn run(server: &ServerArgs, hub: &str, args: CallArgs) -> anyhow::Result<()> {
    // With a key, the command can repeat the call after the loss of a node.
    let random = || format!("{:016x}{:016x}", clock::entropy(), clock::entropy());
    let key = args.idempotency_key.unwrap_or_else(random);
    let request = CallRequest { input: args.input.payload()?.map(String::from) };
    let time = args.timeout.unwrap_or(Duration::MAX);
    let call = tokio::time::timeout(time.saturating_add(ANSWER_TIME), async {
        let call = server.open(hub).await?.post(&["entities", &args.id, "calls", &args.operation]);
        answer(call.body(request).key(Some(key.clone())), time).await
    });
    let (call, reason, cause) = tokio::select! {
        call = call => (call.unwrap_or(Ok(None))?, Reason::TimedOut, "within --timeout"),
        Ok(()) = tokio::signal::ctrl_c() => (None, Reason::Other, "before the interruption"),
    };
    let Some(call) = call else {
        let text = format!(
            "no answer {cause}, but the operation can still run; to wait again, repeat the command with \
             --idempotency-key {}",
            quote(&key)
        );
        return Err(Failure::new(reason, text).into());
    };
    match (server.output, &call.output) {
        (Output::Json, _) => json::print(&call)?,
        (Output::Table, Some(result)) => output::print(&(output::escape_controls(result) + "\n"))?,
        (Output::Table, None) => {}
    }
    let Some(failure) = call.failure else { return Ok(()) };
    let kind = output::escape_controls(&failure.error_type);
    let text = format!("the operation has failed: {kind}: {}", json::cell(&failure.error_message));
    Err(Failure::new(Reason::NotCompleted, text).into())
}

/// Repeats the call until it has an answer. `None` if `time` is over first.
async fn answer(request: RestCall, time: Duration) -> Result<Option<EntityCall>, Failure> {
    let (began, mut reconnect) = (Instant::now(), Reconnect::for_repeatable_call());
    let is_time_over = || began.elapsed() + Duration::from_millis(1) >= time;
    loop {
        match request.clone().wait(time.saturating_sub(began.elapsed())).read::<EntityCall>().await
        {
            Ok(call) if call.status != CallStatus::Waiting => return Ok(Some(call)),
            Ok(_) if is_time_over() => return Ok(None),
            // The node has ended the wait.
            Ok(_) => tokio::time::sleep(RETRY_INTERVAL).await,
            Err(failure) => reconnect.wait_after(failure).await?,
        }
        if is_time_over() {
            return Ok(None);
        }
    }
}
