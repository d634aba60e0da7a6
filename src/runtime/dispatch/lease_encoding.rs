//! Converts leases to messages between nodes, and back.

use std::time::Duration;

use durahub_base::collections::HashMap;
use durahub_proto::peer::Lease;

use crate::dispatch::queue::token::CompletionToken;
use crate::dispatch::queue::{StreamId, TransferredLease};
use crate::dispatch::registry::GlobalStreamId;

pub(super) fn encode_lease(transferred: TransferredLease, stream: Option<GlobalStreamId>) -> Lease {
    let (boot_id, lease) = transferred.original;
    let token = CompletionToken::new(boot_id, lease, transferred.work).to_text();
    let (boot_id, stream) = stream.unwrap_or_default();
    let millis = |time: Duration| time.as_millis() as u64;
    Lease {
        token,
        boot_id,
        stream,
        left_ms: transferred.remaining.map(millis),
        age_ms: Some(millis(transferred.age)),
        resumed_left_ms: transferred.remaining_if_resumed.map(millis),
        worker_id: transferred.worker,
        in_doubt: transferred.doubt_age.is_some(),
        doubt_ms: transferred.doubt_age.map_or(0, millis),
        timeouts: transferred.lease_doublings,
        queued_ms: millis(transferred.queued),
        stream_number: transferred.stream_number,
        transit: transferred.transit,
    }
}

pub(super) fn decode_lease(
    lease: Lease,
    streams: &HashMap<GlobalStreamId, StreamId>,
) -> Option<TransferredLease> {
    let CompletionToken { boot_id, lease: given, work, .. } =
        CompletionToken::from_text(&lease.token)?;
    Some(TransferredLease {
        work: work?,
        original: (boot_id, given),
        stream: streams.get(&(lease.boot_id, lease.stream)).copied(),
        remaining: lease.left_ms.map(Duration::from_millis),
        remaining_if_resumed: lease.resumed_left_ms.map(Duration::from_millis),
        age: Duration::from_millis(lease.age_ms.unwrap_or(0)),
        worker: lease.worker_id,
        stream_number: lease.stream_number,
        lease_doublings: lease.timeouts,
        queued: Duration::from_millis(lease.queued_ms),
        doubt_age: lease.in_doubt.then(|| Duration::from_millis(lease.doubt_ms)),
        transit: lease.transit,
    })
}
