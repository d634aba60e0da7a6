//! The largest request that a call accepts.

use tonic::Status;

use super::MAX_UNRESERVED;
use crate::auth::{REST_CALL, Requirement};

/// A read has ids, a filter and a page token. Each partition gets a copy of them, and a decoded list can take 12 times its bytes.
const READ_BYTES: usize = 256 << 10;
/// The largest hub file has 4 MiB.
const PREVIEW_BYTES: usize = 5 << 20;
/// These reads show what a change would do, so they carry its file or its payloads.
const PREVIEW_METHODS: [&str; 3] =
    ["/durahub.v1.TaskHubFileService/DiffFile", "/durahub.v1.RepairService/PlanRepair", REST_CALL];

/// The size of the requests of a call.
#[derive(Clone, Copy)]
pub(super) enum SizeClass {
    /// Callers of health probes are not authenticated, so their requests must be small enough to need no permits.
    Probe,
    Read,
    Preview,
    Any,
}

impl SizeClass {
    pub(super) fn of(needs: Option<Requirement>, method: &str) -> SizeClass {
        use Requirement::{Identity, Nothing, Observe, Read, ReadNamed, ReadOrWork, View};
        match needs {
            Some(Nothing) => SizeClass::Probe,
            _ if PREVIEW_METHODS.contains(&method) => SizeClass::Preview,
            Some(Identity | View | Read | ReadNamed | ReadOrWork | Observe) => SizeClass::Read,
            _ => SizeClass::Any,
        }
    }

    /// `message_bytes` is the setting for all requests.
    pub(super) fn check(self, bytes: usize, message_bytes: usize) -> Result<(), Status> {
        let (limit, remedy) = match self {
            SizeClass::Probe => (MAX_UNRESERVED, "; send less at once"),
            SizeClass::Read if READ_BYTES < message_bytes => {
                (READ_BYTES, " for a read; shorten its id, prefix, filter or page token")
            }
            SizeClass::Preview if PREVIEW_BYTES < message_bytes => {
                (PREVIEW_BYTES, " for the preview of a change; shorten its file, filter or payload")
            }
            _ => (message_bytes, " (limits.max_message_bytes); send less at once"),
        };
        if bytes > limit {
            return Err(Status::resource_exhausted(format!(
                "the request is larger than the {limit} bytes that this server accepts{remedy}"
            )));
        }
        Ok(())
    }
}
