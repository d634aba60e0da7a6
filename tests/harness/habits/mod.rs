//! Runs programs with the behaviour of each public SDK, as the contract describes it.
//!
//! | SDK | Behaviour |
//! | --- | --- |
//! | [`go`] | sends no tokens, limits or child ids; sends actions in random order; repeats no failed call |
//! | [`java`] | handles one item at a time; disconnects for 5 s after any failed completion |
//! | [`dotnet`] | streams histories; splits completions; abandons rejected items; reconnects after silence |
//! | [`python`] | sends its limits; reuses ids of actions in retries; abandons queued items when it stops |

pub mod dotnet;
pub mod go;
pub mod java;
pub mod python;

use durahub_proto::wire;
use tonic::Code;

/// The completion of a turn as most SDKs send it.
fn response(
    token: &str,
    request: &wire::OrchestratorRequest,
    actions: Vec<wire::OrchestratorAction>,
) -> wire::OrchestratorResponse {
    wire::OrchestratorResponse {
        instance_id: request.instance_id.clone(),
        actions,
        completion_token: token.to_owned(),
        ..Default::default()
    }
}

/// Whether an SDK repeats a completion after this status code (section 1.10).
fn may_retry(code: Code) -> bool {
    matches!(code, Code::Unknown | Code::Internal | Code::Unavailable | Code::DeadlineExceeded)
}
