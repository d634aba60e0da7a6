//! Repeats calls while the server cannot be reached, for example because it restarts.

use std::time::Duration;

use durahub_base::telemetry::logs;
use tonic::Code;

use super::failure::Failure;

pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The first problem is reported on standard error.
#[derive(Default)]
pub(crate) struct Reconnect {
    is_reported: bool,
    /// Whether a call with an unknown outcome may be repeated too.
    is_call_repeatable: bool,
}

impl Reconnect {
    /// For a call that has no further effect if the server executes it twice.
    pub(crate) fn for_repeatable_call() -> Reconnect {
        Reconnect { is_reported: false, is_call_repeatable: true }
    }

    /// Pauses before the next try if the call was interrupted. Returns any other failure.
    pub(crate) async fn wait_after(&mut self, failure: Failure) -> Result<(), Failure> {
        match failure.code {
            Some(Code::Unavailable) => {}
            Some(Code::Unknown | Code::DeadlineExceeded) if self.is_call_repeatable => {}
            _ => return Err(failure),
        }
        if !std::mem::replace(&mut self.is_reported, true) {
            logs::print_error(&format!("{failure}; trying again\n"));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
        Ok(())
    }
}
