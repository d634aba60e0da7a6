//! The `OTEL_*` variables that are no settings. They are often set for all programs of a machine.

use durahub_base::input::choice;
use percent_encoding::percent_decode_str;

const ENDPOINT: &str = "OTEL_EXPORTER_OTLP_ENDPOINT";
const ATTRIBUTES: &str = "OTEL_RESOURCE_ATTRIBUTES";

/// Variables that the node ignores, each with the remedy.
const IGNORED: [(&str, &str); 4] = [
    ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "set tracing.endpoint"),
    ("OTEL_EXPORTER_OTLP_HEADERS", "set tracing.headers_file"),
    ("OTEL_EXPORTER_OTLP_TRACES_HEADERS", "set tracing.headers_file"),
    ("OTEL_EXPORTER_OTLP_PROTOCOL", "the node sends OTLP over gRPC, usually to port 4317"),
];

/// Returns the value that an `OTEL_*` variable gives to its setting.
pub(super) fn value(name: &str, variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    let is = |name, value| variable(name).is_some_and(|it| choice::is(&it, value));
    match name {
        ENDPOINT if is("OTEL_SDK_DISABLED", "true") || is("OTEL_TRACES_EXPORTER", "none") => None,
        _ => variable(name),
    }
}

/// Decodes the values of attributes that come from [`ATTRIBUTES`], in which `%20` is a space.
pub(super) fn decode_attributes(origin: &str, values: &mut dyn Iterator<Item = &mut String>) {
    if origin.ends_with(ATTRIBUTES) {
        values
            .for_each(|value| *value = percent_decode_str(value).decode_utf8_lossy().into_owned());
    }
}

/// Returns a sentence for each variable that a user would expect to have an effect.
pub(super) fn ignored(
    variable: impl Fn(&str) -> Option<String>,
    has_collector: bool,
) -> Vec<String> {
    let is_set = |name: &str| variable(name).is_some_and(|value| !choice::is(&value, "grpc"));
    let relevant = IGNORED
        .iter()
        .filter(|(name, _)| is_set(name) && (has_collector || name.ends_with("ENDPOINT")));
    relevant.map(|(name, remedy)| format!("the variable {name} is not read; {remedy}")).collect()
}
