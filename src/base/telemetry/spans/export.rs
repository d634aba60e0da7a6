//! The task that sends finished spans to the trace collector, in batches.
//!
//! If the collector becomes unreachable, the task logs one line, and another one when the collector responds again. The
//! task repeats a failed call a few times within a short time. After that, the spans of the call are dropped and
//! counted. No module waits for this task while the node runs. When the node stops, it waits up to two seconds until
//! the last spans are sent.

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use futures::stream;
use metrics::{Counter, counter};
use opentelemetry_proto::tonic::collector::trace::v1::ExportTraceServiceRequest;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_client::TraceServiceClient;
use opentelemetry_proto::tonic::common::v1::InstrumentationScope;
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio_stream::StreamExt as _;
use tonic::metadata::{Ascii, MetadataKey, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use tonic_types::StatusExt as _;

use super::{SpanSettings, otlp};
use crate::telemetry::metrics as names;
use crate::tls::{ClientFiles, ClientTls, Dialer, HTTP2};

/// Maximum number of spans in one call.
const BATCH: usize = 512;
/// Maximum time for which the first span of a batch waits for further spans.
const BATCH_TIME: Duration = Duration::from_millis(500);
/// Time limit for one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of attempts to send the same spans. While the collector is unreachable, there is only one attempt.
const ATTEMPTS: u32 = 3;
/// Backoff before the first retry of an export. Twice this time applies before the second retry, and between exports
/// while the collector is unreachable.
const PAUSE: Duration = Duration::from_millis(500);
/// The exporter waits at most this long if the collector asks for a delay.
const DELAY_MAX: Duration = Duration::from_secs(60);
/// Time limit for sending the remaining spans when the node stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

/// Headers of the calls to the collector.
pub type Headers = Vec<(MetadataKey<Ascii>, MetadataValue<Ascii>)>;

/// Reads a file with headers, `name: value` on each line. Empty lines and lines that begin with `#` are ignored.
///
/// # Errors
/// A sentence that names the file and the line. It never contains the value of a header, which may be a secret.
pub fn read_headers(path: &Path) -> Result<Headers, String> {
    let wrong = |text: String| format!("{}: {text}", path.display());
    let text = crate::input::file::read(path).map_err(wrong)?;
    let lines = text.lines().map(str::trim).zip(1..);
    let lines = lines.filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    let mut headers = Headers::new();
    for (line, number) in lines {
        let header = parse_header(line);
        headers.push(header.ok_or_else(|| wrong(format!("line {number} is not `name: value`")))?);
    }
    Ok(headers)
}

fn parse_header(line: &str) -> Option<(MetadataKey<Ascii>, MetadataValue<Ascii>)> {
    let (name, value) = line.split_once(':')?;
    let name = MetadataKey::from_bytes(name.trim().to_ascii_lowercase().as_bytes()).ok()?;
    let mut value: MetadataValue<Ascii> = value.trim().parse().ok()?;
    value.set_sensitive(true);
    Some((name, value))
}

/// Handle of the task that sends spans.
#[derive(Debug)]
pub struct ExporterHandle {
    stop: oneshot::Sender<()>,
    task: JoinHandle<()>,
}

impl ExporterHandle {
    pub(crate) fn start(
        settings: SpanSettings,
        finished: mpsc::Receiver<Span>,
    ) -> anyhow::Result<ExporterHandle> {
        let files = ClientFiles { ca: settings.ca_file.clone(), identity: None };
        let tls = ClientTls::load(&files, HTTP2)
            .context("could not read the CA certificates of the collector")?;
        let endpoint = Endpoint::from_shared(settings.endpoint.clone())
            .map_err(|_| anyhow!("the URL {:?} of the collector is invalid", settings.endpoint))?;
        if let Some(path) = &settings.headers_file {
            read_headers(path).map_err(anyhow::Error::msg)?;
        }
        let channel =
            endpoint.connect_timeout(CALL_TIMEOUT).connect_with_connector_lazy(Dialer(tls));
        let dropped = |reason: &'static str| counter!(names::SPANS_DROPPED, "reason" => reason);
        let exporter = Exporter {
            client: TraceServiceClient::new(channel),
            resource: resource(&settings),
            endpoint: settings.endpoint,
            headers_file: settings.headers_file,
            is_unreachable: false,
            sent: counter!(names::SPANS_SENT),
            unsent: dropped("unsent"),
            refused: dropped("refused"),
        };
        let (stop, stopped) = oneshot::channel();
        Ok(ExporterHandle { stop, task: tokio::spawn(exporter.run(finished, stopped)) })
    }

    /// Sends the remaining spans for up to [`STOP_TIMEOUT`], and ends the task.
    pub async fn stop(mut self) {
        let _ = self.stop.send(());
        if tokio::time::timeout(STOP_TIMEOUT, &mut self.task).await.is_err() {
            self.task.abort();
        }
    }
}

/// Describes this server for the collector. Configured attributes replace the default ones.
fn resource(settings: &SpanSettings) -> Resource {
    let defaults = [
        ("service.name", settings.service_name.clone()),
        ("service.version", env!("CARGO_PKG_VERSION").to_owned()),
        ("service.instance.id", settings.node.to_string()),
    ];
    let defaults = defaults.iter().filter(|(key, _)| !settings.resource.contains_key(*key));
    let defaults = defaults.map(|(key, value)| otlp::text(key, value));
    let configured = settings.resource.iter().map(|(key, value)| otlp::text(key, value));
    Resource { attributes: defaults.chain(configured).collect(), ..Default::default() }
}

struct Exporter {
    client: TraceServiceClient<Channel>,
    resource: Resource,
    endpoint: String,
    headers_file: Option<PathBuf>,
    /// Whether the last call failed.
    is_unreachable: bool,
    sent: Counter,
    unsent: Counter,
    refused: Counter,
}

impl Exporter {
    /// Sends spans until `stopped` receives a message. Then the function sends the remaining spans of the queue and
    /// returns.
    async fn run(mut self, finished: mpsc::Receiver<Span>, stopped: oneshot::Receiver<()>) {
        let spans = stream::unfold((finished, stopped), async |(mut finished, mut stopped)| {
            tokio::select! {
                span = finished.recv() => return Some((span?, (finished, stopped))),
                _ = &mut stopped, if !finished.is_closed() => finished.close(),
            }
            Some((finished.recv().await?, (finished, stopped)))
        });
        let mut batches = pin!(spans.chunks_timeout(BATCH, BATCH_TIME));
        while let Some(spans) = batches.next().await {
            self.send(spans).await;
            if self.is_unreachable {
                // During this pause, the queue may become full. Further spans are then dropped.
                tokio::time::sleep(2 * PAUSE).await;
            }
        }
    }

    async fn send(&mut self, spans: Vec<Span>) {
        let count = spans.len() as u64;
        let scope = InstrumentationScope {
            name: "durahub".into(),
            version: env!("CARGO_PKG_VERSION").into(),
            ..Default::default()
        };
        let scope_spans = vec![ScopeSpans { scope: Some(scope), spans, ..Default::default() }];
        let resource = Some(self.resource.clone());
        let resource_spans = vec![ResourceSpans { resource, scope_spans, ..Default::default() }];
        let request = ExportTraceServiceRequest { resource_spans };
        let mut result = self.call(request.clone()).await;
        for attempt in 1..ATTEMPTS {
            let pause = match result
                .as_ref()
                .map_err(|status| (requested_delay(status), is_worth_repeating(status)))
            {
                Err((Some(delay), _)) => delay,
                Err((None, true)) if !self.is_unreachable => attempt * PAUSE,
                _ => break,
            };
            tokio::time::sleep(pause).await;
            result = self.call(request.clone()).await;
        }
        match result {
            Ok(refused) => {
                let refused = refused.min(count);
                self.refused.increment(refused);
                self.sent.increment(count - refused);
                if std::mem::take(&mut self.is_unreachable) {
                    tracing::info!(endpoint = self.endpoint, "spans reach the collector again");
                }
            }
            Err(status) => {
                self.unsent.increment(count);
                if !std::mem::replace(&mut self.is_unreachable, true) {
                    tracing::warn!(
                        endpoint = self.endpoint,
                        code = ?status.code(),
                        reason = status.message(),
                        "spans do not reach the collector; they are dropped until they do"
                    );
                }
            }
        }
    }

    /// Sends spans. Returns the number of spans that the collector rejected.
    async fn call(&mut self, message: ExportTraceServiceRequest) -> Result<u64, Status> {
        let mut request = Request::new(message);
        if let Some(path) = self.headers_file.clone() {
            // The file is read for each call, because a key in it may have been replaced.
            let headers = tokio::task::spawn_blocking(move || read_headers(&path)).await;
            let headers = headers.map_err(|error| Status::cancelled(error.to_string()))?;
            for (name, value) in headers.map_err(Status::invalid_argument)? {
                request.metadata_mut().insert(name, value);
            }
        }
        let response = tokio::time::timeout(CALL_TIMEOUT, self.client.export(request)).await;
        let response = response
            .map_err(|_| Status::deadline_exceeded("the collector did not respond in time"))??;
        let refused = response.into_inner().partial_success.unwrap_or_default();
        if refused.rejected_spans > 0 {
            let (count, reason) = (refused.rejected_spans, refused.error_message);
            tracing::debug!(count, reason, "the collector refused spans");
        }
        Ok(u64::try_from(refused.rejected_spans).unwrap_or(0))
    }
}

/// Returns the time after which a collector that throttles wants to get the spans again.
fn requested_delay(status: &Status) -> Option<Duration> {
    let delay = status.get_details_retry_info()?.retry_delay?;
    (status.code() == Code::ResourceExhausted || is_worth_repeating(status))
        .then(|| delay.clamp(PAUSE, DELAY_MAX))
}

/// Whether a call with this status may be repeated, according to the OTLP specification.
fn is_worth_repeating(status: &Status) -> bool {
    use Code::{Aborted, Cancelled, DataLoss, DeadlineExceeded, OutOfRange, Unavailable, Unknown};
    let code = status.code();
    // `Unknown` is not in the specification, but local errors, such as a broken connection, have this status.
    let repeatable =
        [Cancelled, DeadlineExceeded, Aborted, OutOfRange, Unavailable, DataLoss, Unknown];
    repeatable.contains(&code)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collector_that_throttles_chooses_the_delay() {
        // google.rpc.Status with the code 8 and a RetryInfo of three seconds.
        let details = b"\x08\x08\x1a\x30\x0a\x28type.googleapis.com/google.rpc.RetryInfo\x12\x04\x0a\x02\x08\x03";
        let delay = |code| requested_delay(&Status::with_details(code, "", details[..].into()));
        let three = Some(Duration::from_secs(3));
        assert_eq!(
            [Code::ResourceExhausted, Code::Unavailable, Code::InvalidArgument].map(delay),
            [three, three, None]
        );
        assert_eq!(requested_delay(&Status::resource_exhausted("")), None);
    }

    #[test]
    fn invalid_headers_are_reported_without_their_values() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("headers");
        std::fs::write(&path, "# keys\n\nAuthorization: Bearer a:b\nx-tenant:  one \n").unwrap();
        let read = read_headers(&path).unwrap();
        let read: Vec<_> = read.iter().map(|(n, v)| (n.as_str(), v.to_str().unwrap())).collect();
        assert_eq!(read, [("authorization", "Bearer a:b"), ("x-tenant", "one")]);
        std::fs::write(&path, "ok: yes\n\nsecret\n").unwrap();
        let wrong = read_headers(&path).unwrap_err();
        assert!(wrong.contains("line 3") && !wrong.contains("secret"), "{wrong}");
        assert!(
            read_headers(&directory.path().join("none")).unwrap_err().contains("cannot be read")
        );
    }
}
