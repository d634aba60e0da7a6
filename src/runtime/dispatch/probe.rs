//! Probes: turns without an orchestration and without user data. A worker answers them like any other turn (R3.77).
//!
//! An answer shows that the worker is alive, and that it has begun the items before the probe. The answer can arrive at any
//! node, so the id of a probe contains all that this node must know.

use std::time::Duration;

use durahub_proto::peer::AnsweredProbe;
use durahub_proto::wire;
use durahub_proto::wire::history_event::EventType;
use prost::Message as _;

const PREFIX: &str = "durahub-probe-";
/// The pause between two probes doubles while they get no answer.
pub(crate) const FIRST_PAUSE: Duration = Duration::from_millis(500);
pub(crate) const LONGEST_PAUSE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct ProbeId {
    /// The id that the worker's stream has in the whole cluster.
    pub(crate) stream: (u64, u64),
    pub(crate) probe: AnsweredProbe,
}

impl ProbeId {
    pub(crate) fn to_text(self) -> String {
        let ProbeId { stream: (boot_id, stream), probe: AnsweredProbe { sender, sent } } = self;
        format!("{PREFIX}{boot_id:x}-{stream:x}-{sender:x}-{sent:x}")
    }

    pub(crate) fn from_text(text: &str) -> Option<ProbeId> {
        let mut numbers = text.strip_prefix(PREFIX)?.split('-');
        let mut next = || u64::from_str_radix(numbers.next()?, 16).ok();
        let stream = (next()?, next()?);
        Some(ProbeId {
            stream,
            probe: AnsweredProbe { sender: next()?, sent: next()?.try_into().ok()? },
        })
    }
}

/// Returns a probe that has `id` as its instance id and as its token. The id is no valid token, so the answer stores nothing.
pub(crate) fn work_item(id: &str) -> wire::WorkItem {
    let event = wire::HistoryEvent {
        event_id: -1,
        timestamp: Some(Default::default()),
        event_type: Some(EventType::OrchestratorStarted(Default::default())),
    };
    let turn = wire::OrchestratorRequest {
        instance_id: id.into(),
        new_events: vec![event.encode_to_vec().into()],
        ..wire::OrchestratorRequest::for_worker()
    };
    let request = Some(wire::work_item::Request::OrchestratorRequest(turn));
    wire::WorkItem { request, completion_token: id.into() }
}
