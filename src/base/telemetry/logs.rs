//! Logs on standard error: text for people, or one JSON object per line for machines.
//!
//! A separate thread writes the lines ([`log_writer`](super::log_writer)). To end the process, call [`exit`], or
//! [`flush`] before the end. Otherwise the last lines are lost.
//!
//! By default, most messages of libraries are hidden, so that an operator sees the events of the node. The configured
//! filter can show them.

use std::fmt;
use std::io::{self, IsTerminal, Write as _};
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tracing::field::Field;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::MakeExt as _;
use tracing_subscriber::fmt::format::{Writer, debug_fn};
use tracing_subscriber::util::SubscriberInitExt;

use super::log_writer::LogWriter;
use crate::input::controls::escape_controls;

/// Log levels of libraries. The configured filter wins if it names the same library. Logs of sled and lsm-tree are off,
/// because they also return their errors, and their callers log them.
const LIBRARY_FILTER: &str =
    "openraft=error,sled=off,lsm_tree=off,h2=warn,hyper=warn,hyper_util=warn,tonic=warn,tower=warn";

/// Maximum time that the process waits for the log before it ends.
pub const FLUSH_TIME: Duration = Duration::from_secs(1);

/// Format of the log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// Text if standard error is a terminal, otherwise JSON.
    Auto,
    /// One line with time, level, spans, message and fields, in colour on a terminal.
    Text,
    /// One JSON object per line with `timestamp`, `level`, `target`, `message`, `span`, and the fields of the event.
    Json,
}

impl LogFormat {
    /// Whether the log consists of lines for people.
    pub fn is_text(self) -> bool {
        match self {
            LogFormat::Auto => io::stderr().is_terminal(),
            LogFormat::Text => true,
            LogFormat::Json => false,
        }
    }
}

/// Starts logging for the whole process. This works only once.
///
/// # Errors
/// When the filter is invalid or logging was already started.
pub fn start(filter: &str, format: LogFormat) -> anyhow::Result<()> {
    let filter = env_filter(filter)?;
    let writer =
        LogWriter::start(io::stderr()).context("could not start the thread that writes the log")?;
    let lines = tracing_subscriber::fmt()
        .with_env_filter(filter)
        // tracing-subscriber writes its internal errors directly to standard error. That could block or end the thread
        // that logs.
        .log_internal_errors(false)
        .with_writer(writer.clone());
    if format.is_text() {
        let fields = debug_fn(write_field).delimited(" ");
        let lines =
            lines.with_ansi(io::stderr().is_terminal()).fmt_fields(fields).with_filter_reloading();
        let handle = lines.reload_handle();
        lines.finish().try_init().context("could not start logging")?;
        let _ = RELOAD_FILTER.set(Box::new(move |filter| handle.reload(filter).is_ok()));
    } else {
        let lines = lines.json().flatten_event(true).with_span_list(false);
        let lines = lines.with_filter_reloading();
        let handle = lines.reload_handle();
        lines.finish().try_init().context("could not start logging")?;
        let _ = RELOAD_FILTER.set(Box::new(move |filter| handle.reload(filter).is_ok()));
    }
    let _ = WRITER.set(writer);
    Ok(())
}

/// Writes a field of a text line. Clients choose many of the values, so none may control a terminal or begin a line.
fn write_field(line: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    let value = escape_controls(&format!("{value:?}"));
    match field.name() {
        "message" => line.write_str(&value),
        name => write!(line, "{name}={value}"),
    }
}

static WRITER: OnceLock<LogWriter> = OnceLock::new();

/// Returns the number of log lines that were dropped since the process started. Lines are dropped if the log is read
/// too slowly or cannot be written.
#[must_use]
pub fn dropped_lines() -> u64 {
    WRITER.get().map_or(0, LogWriter::dropped)
}

/// Waits until all earlier log lines are written, at most for `limit`.
pub fn flush(limit: Duration) {
    if let Some(writer) = WRITER.get() {
        writer.flush(limit);
    }
}

/// Ends the process after all earlier log lines are written. The function waits for one second at most.
pub fn exit(code: i32) -> ! {
    flush(FLUSH_TIME);
    std::process::exit(code)
}

/// Writes text to standard error after all earlier log lines. If nobody reads the log, the call ends after one second.
pub fn print_error(text: &str) {
    match WRITER.get() {
        Some(writer) => {
            writer.for_errors().queue(text.as_bytes());
            writer.flush(FLUSH_TIME);
        }
        // A failed write is ignored, because there is no other place to report it.
        None => drop(io::stderr().write_all(text.as_bytes())),
    }
}

/// Function that replaces the log filter. It returns false if the filter could not be replaced.
static RELOAD_FILTER: OnceLock<Box<dyn Fn(EnvFilter) -> bool + Send + Sync>> = OnceLock::new();

/// Changes the log filter.
///
/// # Errors
/// When the filter is invalid, or logging was not started.
pub fn set_filter(filter: &str) -> anyhow::Result<()> {
    let filter = env_filter(filter)?;
    let is_changed = RELOAD_FILTER.get().is_some_and(|reload| reload(filter));
    ensure!(is_changed, "could not change the log filter: logging was not started");
    Ok(())
}

fn env_filter(filter: &str) -> anyhow::Result<EnvFilter> {
    EnvFilter::try_new(format!("{LIBRARY_FILTER},{filter}"))
        .with_context(|| format!("the log filter {filter:?} is invalid"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_are_hidden_unless_the_filter_names_them() {
        let parts = |filter: &str| {
            let text = env_filter(filter).unwrap().to_string();
            text.split(',').map(str::to_owned).collect::<Vec<_>>()
        };
        assert!(parts("debug").contains(&"debug".to_owned()));
        assert!(parts("debug").contains(&"openraft=error".to_owned()));
        assert!(parts("info,openraft=trace").contains(&"openraft=trace".to_owned()));
        assert!(!parts("info,openraft=trace").contains(&"openraft=error".to_owned()));
    }
}
