//! Turns panics and logged errors into violations, and prints the log with the simulated time.

use std::fmt;

use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::{DefaultFields, FormatFields as _, Writer};
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::process;
use crate::world::{now, violation};

/// Receives the log lines of all processes.
struct SimulationLog {
    is_printed: bool,
}

/// `filter` selects the printed lines, for example `info` or `info,durahub_runtime::dispatch=debug`.
pub(crate) fn install(filter: Option<String>) {
    let is_printed = filter.is_some();
    let filter = format!("openraft=off,{}", filter.as_deref().unwrap_or("error"));
    let targets: Targets = filter.parse().expect("a log filter");
    let targets = match targets.default_level() {
        Some(_) => targets,
        None => targets.with_default(LevelFilter::ERROR),
    };
    tracing_subscriber::registry().with(targets).with(SimulationLog { is_printed }).init();
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print_panic(panic);
        report(panic);
    }));
}

/// The real process would not run after its end, so its later errors do not count.
fn report(problem: impl fmt::Display) {
    if let Some(process) = process::current().filter(|process| process.end().is_none()) {
        violation(format!("process {}: {problem}", process.id));
    }
}

impl<S: Subscriber> Layer<S> for SimulationLog {
    #[allow(clippy::print_stderr)]
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let (level, target) = (*event.metadata().level(), event.metadata().target());
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), event).unwrap();
        if self.is_printed {
            let process = process::current().map_or(0, |process| process.id);
            eprintln!("{:>6} ms  {process}  {level:<5} {target}: {text}", now());
        }
        // A node reports an almost full disk as an error.
        let is_expected = target.starts_with("durahub_base::admission");
        if level == Level::ERROR && target.starts_with("durahub") && !is_expected {
            report(text);
        }
    }
}
