//! Counts gRPC calls and measures their duration, for each method.
//!
//! Each method of the protocol has its own metrics. All other methods share one label. Otherwise a client could create
//! any number of metrics with invented method names and exhaust the memory of Prometheus.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use durahub_base::auth::code_of;
use durahub_base::telemetry::metrics as names;
use metrics::{Counter, Histogram, counter, histogram};
use prost::Message as _;
use tonic::body::Body;
use tonic::codegen::http::Response;

/// Methods whose calls stay open until a client cancels them or an instance changes. Their duration is not measured,
/// because it says nothing about the speed of the server.
const UNTIMED: [&str; 3] = ["GetWorkItems", "WaitForInstanceStart", "WaitForInstanceCompletion"];
/// Label of the calls that are not part of the protocol, for example health checks and reflection.
const OTHER: &str = "(other)";
/// Names of the gRPC codes by number, as in the gRPC specification.
const CODES: [&str; 17] = [
    "OK",
    "CANCELLED",
    "UNKNOWN",
    "INVALID_ARGUMENT",
    "DEADLINE_EXCEEDED",
    "NOT_FOUND",
    "ALREADY_EXISTS",
    "PERMISSION_DENIED",
    "RESOURCE_EXHAUSTED",
    "FAILED_PRECONDITION",
    "ABORTED",
    "OUT_OF_RANGE",
    "UNIMPLEMENTED",
    "INTERNAL",
    "UNAVAILABLE",
    "DATA_LOSS",
    "UNAUTHENTICATED",
];

/// The metrics of all methods.
pub(crate) struct CallMetrics {
    /// The methods of the protocol, by their gRPC paths.
    by_path: BTreeMap<String, MethodMeter>,
    other: MethodMeter,
}

/// The metrics of one method.
pub(crate) struct MethodMeter {
    rpc: Arc<str>,
    seconds: Option<Histogram>,
    by_code: [OnceLock<Counter>; CODES.len()],
}

impl MethodMeter {
    fn new(rpc: &str) -> MethodMeter {
        let rpc: Arc<str> = rpc.into();
        let seconds = (!UNTIMED.contains(&&*rpc) && &*rpc != OTHER)
            .then(|| histogram!(names::REQUEST_SECONDS, "rpc" => rpc.clone()));
        MethodMeter { rpc, seconds, by_code: Default::default() }
    }

    /// Counts a call and measures its duration. `response` contains the gRPC code, and `began` is the start time of the
    /// call.
    pub(crate) fn count(&self, response: &Response<Body>, began: Instant) {
        let index = code_of(response) as usize;
        let counter = self.by_code[index].get_or_init(
            || counter!(names::REQUESTS, "rpc" => self.rpc.clone(), "code" => CODES[index]),
        );
        counter.increment(1);
        if let Some(seconds) = &self.seconds {
            seconds.record(began.elapsed());
        }
    }
}

impl CallMetrics {
    pub(crate) fn new() -> CallMetrics {
        CallMetrics { by_path: meters(), other: MethodMeter::new(OTHER) }
    }

    pub(crate) fn of_method(&self, path: &str) -> &MethodMeter {
        self.by_path.get(path).unwrap_or(&self.other)
    }
}

/// Creates the metrics for each method of the project's `.proto` files. The key of the map is the gRPC path of the
/// method.
fn meters() -> BTreeMap<String, MethodMeter> {
    let sets = [durahub_proto::DESCRIPTORS, durahub_proto::OWN_DESCRIPTORS];
    let files = sets.into_iter().filter_map(|set| prost_types::FileDescriptorSet::decode(set).ok());
    let mut meters = BTreeMap::new();
    for file in files.flat_map(|set| set.file) {
        let package = match file.package() {
            "" => String::new(),
            package => format!("{package}."),
        };
        for service in &file.service {
            for method in &service.method {
                let path = format!("/{package}{}/{}", service.name(), method.name());
                meters.insert(path, MethodMeter::new(method.name()));
            }
        }
    }
    meters
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn codes_have_their_own_names() {
        for (number, name) in CODES.into_iter().enumerate() {
            let code = Code::from(i32::try_from(number).unwrap());
            let spelled: String = name
                .split('_')
                .map(|part| part[..1].to_owned() + &part[1..].to_lowercase())
                .collect();
            assert_eq!(format!("{code:?}"), spelled, "{number}");
        }
    }

    #[test]
    fn every_call_of_the_protocol_has_a_meter_and_waits_have_no_time() {
        let meters = meters();
        assert!(meters.len() > 30, "{}", meters.len());
        for (rpc, timed) in [("StartInstance", true), ("GetWorkItems", false)] {
            let meter = &meters[&format!("/TaskHubSidecarService/{rpc}")];
            assert_eq!((&*meter.rpc, meter.seconds.is_some()), (rpc, timed));
        }
    }
}
