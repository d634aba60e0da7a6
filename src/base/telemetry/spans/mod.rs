//! Trace spans of the server, which are sent to a collector (OTLP over gRPC) if one is configured.
//!
//! The SDKs create the spans of an application: for the call that starts an orchestration, for the orchestration, and
//! for each activity. The server passes their trace contexts on without a change (section 6 of `proto/CONTRACT.md`).
//! The spans of this module show what the SDKs cannot see: how long a call took until its result was durable, how long
//! a work item waited for a worker, and how long the commit of its result took.
//!
//! | Span | Begin and end | Child spans |
//! | --- | --- | --- |
//! | `server:start:NAME` | call of `StartInstance`, until its response | |
//! | `server:signal:NAME` | call of `SignalEntity`, until its response | |
//! | `server:orchestration:NAME` | a turn: from ready until committed | `server:wait`, `server:commit` |
//! | `server:activity:NAME` | from ready until its result is committed | `server:wait`, `server:commit` |
//! | `server:entity:NAME` | a batch: from ready until committed | `server:wait`, `server:commit` |
//!
//! With each operation, the SDK sends a trace context. This context is the parent of the server's span. So a span of
//! the server is a sibling of the SDK's span, and never its parent (R6.13). The context also decides whether the span
//! is recorded.
//!
//! If an execution has no trace context, its spans form a separate trace. All nodes compute the same id for this trace
//! from the execution. Entity batches have no trace context, because their operations come from many callers. Each
//! batch forms a separate trace. Only a configured share of these separate traces is recorded.
//!
//! The span of a work item is stored in its lease ([`OpenItemSpan`]). Finished spans enter a queue, and one task sends
//! them to the collector ([`export`]). If the queue is full, for example because the collector is unreachable, spans
//! are dropped and counted. Nothing waits for the collector. Without a collector, there is no queue, and work items
//! cause no tracing work.
//!
//! The server creates no spans for what the SDKs record themselves. Its spans contain no payloads, links or events.

mod context;
mod export;
mod item;
pub(crate) mod otlp;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use metrics::{Counter, counter};
use opentelemetry_proto::tonic::trace::v1::Span;
use parking_lot::Mutex;
use tokio::sync::mpsc;

pub use context::SpanParent;
pub use export::{ExporterHandle, Headers, read_headers};
pub use item::{CallInfo, ItemInfo, ItemOutcome, OpenCallSpan, OpenItemSpan};

use crate::clock::Clock;
use crate::telemetry::metrics as names;
use context::Sampling;

/// Maximum number of finished spans in the queue. Further spans are dropped.
const MAX_QUEUED_SPANS: usize = 8192;
/// Maximum number of task hub names in the cache. A full cache is emptied.
const MAX_CACHED_HUBS: usize = 1024;

/// Settings of tracing.
#[derive(Clone, Debug, PartialEq)]
pub struct SpanSettings {
    /// URL of the collector: `http` or `https`, host, and port.
    pub endpoint: String,
    /// PEM file with the CA certificates for an `https` collector. `None`: the CA certificates of the operating system.
    pub ca_file: Option<PathBuf>,
    /// File with headers for the calls to the collector, `name: value` on each line.
    pub headers_file: Option<PathBuf>,
    /// Share of the traces that are recorded, from 0 to 1. It applies to traces that begin at this server, not in an
    /// SDK.
    pub sampling_ratio: f64,
    /// Name of the server in traces.
    pub service_name: String,
    /// Further resource attributes of the server, by key.
    pub resource: BTreeMap<String, String>,
    /// Id of this node.
    pub node: u64,
}

/// Records spans if a collector is configured. Clones share the queue.
#[derive(Clone, Default)]
pub struct SpanRecorder(Option<Arc<Shared>>);

struct Shared {
    queue: mpsc::Sender<Span>,
    sampling: Sampling,
    pub(crate) clock: Clock,
    full: Counter,
    hub_name: OnceLock<HubNameLookup>,
    pub(crate) hubs: Mutex<BTreeMap<u32, Arc<str>>>,
}

type HubNameLookup = Box<dyn Fn(u32) -> Option<String> + Send + Sync>;

impl SpanRecorder {
    /// Creates a recorder that records nothing.
    #[must_use]
    pub fn off() -> SpanRecorder {
        SpanRecorder::default()
    }

    /// Starts to record spans and to send them. [`ExporterHandle::stop`] ends this.
    ///
    /// # Errors
    /// When a setting or a file is invalid. An unreachable collector is no error, because the task
    /// tries again.
    pub fn start(
        settings: SpanSettings,
        clock: Clock,
    ) -> anyhow::Result<(SpanRecorder, ExporterHandle)> {
        let (queue, finished) = mpsc::channel(MAX_QUEUED_SPANS);
        let sampling = Sampling::new(settings.sampling_ratio);
        let exporter = ExporterHandle::start(settings, finished)?;
        let full = counter!(names::SPANS_DROPPED, "reason" => "full");
        let shared = Shared {
            queue,
            sampling,
            clock,
            full,
            hub_name: Default::default(),
            hubs: Default::default(),
        };
        Ok((SpanRecorder(Some(Arc::new(shared))), exporter))
    }

    /// Sets the function that finds the name of a task hub by its number. It returns `None` for a task hub that is
    /// unknown on this node.
    pub fn set_hub_name_lookup(
        &self,
        name_of: impl Fn(u32) -> Option<String> + Send + Sync + 'static,
    ) {
        if let Some(shared) = &self.0 {
            let _ = shared.hub_name.set(Box::new(name_of));
        }
    }

    /// Whether spans are recorded. If not, callers do not need to collect the data for them.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.0.is_some()
    }
}

impl std::fmt::Debug for SpanRecorder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.is_on() { "SpanRecorder(on)" } else { "SpanRecorder(off)" })
    }
}

impl Shared {
    /// Puts a finished span into the queue. If the queue is full, the span is dropped and counted.
    fn finish(&self, span: Span) {
        if self.queue.try_send(span).is_err() {
            self.full.increment(1);
        }
    }

    /// Returns the name of a task hub, or its number if the name is unknown.
    fn hub(&self, id: u32) -> Arc<str> {
        if let Some(name) = self.hubs.lock().get(&id) {
            return name.clone();
        }
        // The lookup reads stored data, which may take some time. So the lock is not held during the lookup.
        let name = self.hub_name.get().and_then(|hub_name| hub_name(id));
        let Some(name) = name else { return id.to_string().into() };
        let name: Arc<str> = name.into();
        let mut hubs = self.hubs.lock();
        if hubs.len() >= MAX_CACHED_HUBS {
            hubs.clear();
        }
        hubs.insert(id, name.clone());
        name
    }
}
