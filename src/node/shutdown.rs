//! Handles SIGTERM and Ctrl-C: the first signal drains the node, the second signal ends the process at once.
//!
//! The drain takes up to `limits.drain_timeout`. After a second signal, the process ends with the exit code that
//! shells use for this signal. A server also ends if its stop takes too long, because a kill is safe.

use std::io;
use std::time::Duration;

use anyhow::Context as _;
use durahub_base::platform::StopSignals;
use durahub_base::telemetry::logs;
use parking_lot::Mutex;

/// The time that a stop may take beyond `limits.drain_timeout`. Its other waits have 20 seconds, and the Helm chart kills a
/// node after 25.
const STOP_MARGIN: Duration = Duration::from_secs(23);

/// What the node of this process does, for the message about a stop that has not ended.
static STEP: Mutex<&str> = Mutex::new("starting");

/// Starts to receive the signals that ask this process to end. Before this call, a signal ends the process at once.
///
/// The future waits for the first signal, and then starts a task that ends the process at the second signal.
pub(crate) fn first_signal() -> anyhow::Result<impl Future<Output = ()> + Send> {
    let mut signals = StopSignals::listen().context("listen for signals")?;
    Ok(async move {
        let (signal, _) = signals.next().await;
        tracing::info!(
            signal,
            "the node stops after this signal; a second signal ends the process at once"
        );
        tokio::spawn(async move {
            let (signal, exit_code) = signals.next().await;
            tracing::warn!(signal, "the process ends at once after a second signal");
            logs::exit(exit_code);
        });
    })
}

/// Records the step of the stop that begins now.
pub(super) fn begin_step(step: &'static str) {
    *STEP.lock() = step;
}

/// Starts a thread that ends the process with code 1 if the stop, which begins now, takes too long.
pub(crate) fn exit_if_stop_hangs(drain_timeout: Duration) {
    let limit = drain_timeout + STOP_MARGIN;
    std::thread::spawn(move || {
        std::thread::sleep(limit);
        let step = *STEP.lock();
        tracing::error!(
            step,
            seconds = limit.as_secs(),
            "the stop has not finished in time, so the process ends at once; no acknowledged call is lost"
        );
        logs::exit(1);
    });
}

/// Starts a thread that ends the process at the end of standard input. It skips the drain, because the workers of a killed
/// test answer no more.
pub(crate) fn exit_when_input_closes() {
    std::thread::spawn(|| {
        // A failed read also means that the other side is gone.
        drop(io::copy(&mut io::stdin(), &mut io::sink()));
        tracing::info!(
            "the process ends, because its input has closed and exit_when_input_closes is set"
        );
        logs::exit(0);
    });
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::process::{Child, Command, Stdio};

    use super::*;
    use crate::wait::within;

    const CHILD: &str = "DURAHUB_TEST_SIGNALS";

    /// The second signal ends the whole process. Therefore this test runs itself again in child processes.
    #[test]
    #[cfg_attr(windows, ignore = "needs Unix signals")]
    fn first_signal_drains_and_second_signal_ends_the_process() {
        if std::env::var(CHILD).is_ok() {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let first = first_signal().unwrap();
                writeln!(std::io::stderr(), "ready").unwrap();
                within("the first signal comes", first).await;
                writeln!(std::io::stderr(), "draining").unwrap();
                tokio::time::sleep(std::time::Duration::from_secs(30)).await;
            });
            return;
        }
        for (first, second, code) in [("INT", "TERM", 143), ("TERM", "INT", 130)] {
            let mut child = Command::new(std::env::current_exe().unwrap());
            let name =
                "node::shutdown::tests::first_signal_drains_and_second_signal_ends_the_process";
            child.args(["--exact", "--nocapture", name]).env(CHILD, "1");
            let mut child = child.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
            let mut lines =
                BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
            let mut signal = |child: &Child, after: &str, name: &str| {
                assert!(lines.any(|line| line.ends_with(after)));
                Command::new("sh")
                    .args(["-c", &format!("kill -s {name} {}", child.id())])
                    .status()
                    .unwrap();
            };
            signal(&child, "ready", first);
            signal(&child, "draining", second);
            assert_eq!(child.wait().unwrap().code(), Some(code));
        }
    }
}
