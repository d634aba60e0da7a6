//! The names that Durable Functions itself gives to steps and tags. Those of steps are in lower case, like the names of rules.

/// The extension runs `callHttp` as this activity, so each app has its name (R10.19).
pub const HTTP_ACTIVITY: &str = "builtin::httpactivity";

/// The library for Python 2.0 runs `call_http` as this child. An app can give it neither an id nor a timer.
pub const HTTP_CHILD: &str = "builtin__httppollorchestrator";

/// [`HTTP_CHILD`] sends each request with this activity.
pub const ACTIVITY_OF_HTTP_CHILD: &str = "builtin__httpactivity";

/// After a restart with a new id, this tag of the copy has the old id. An app reads it as `SourceInstanceId`.
pub const SOURCE_TAG: &str = "MS_DurableFunctions_SourceInstanceId";
