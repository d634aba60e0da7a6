//! Logs panics, and ends the process after a panic of a running node.
//!
//! While the node starts, a panic does not end the process: sled panics when it opens a damaged database, and the
//! node reports this panic as an error message. When the node is running, a panic may leave an incomplete change in
//! memory, and the node could then acknowledge wrong results. Therefore the process aborts. The next start restores
//! the state from the log on disk. The node calls [`abort_on_panic`] when its start is complete.

use std::backtrace::Backtrace;
use std::io::Write;
use std::panic::PanicHookInfo;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use durahub_base::telemetry::logs;

use crate::node::backtraces::program_addresses;

/// Time limit for writing the log before the process aborts. It is short, because the other threads continue to run
/// during this time.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(100);

static ABORT_ON_PANIC: AtomicBool = AtomicBool::new(false);

/// Installs the panic hook. The program calls this function once, before anything else.
pub fn install() {
    std::panic::set_hook(Box::new(|info| {
        log_panic(info);
        logs::flush(FLUSH_TIMEOUT);
        if ABORT_ON_PANIC.load(Ordering::SeqCst) {
            std::process::abort();
        }
    }));
}

/// Makes every later panic abort the process, in all threads.
///
/// The function has no effect without [`install`].
pub fn abort_on_panic() {
    ABORT_ON_PANIC.store(true, Ordering::SeqCst);
}

fn log_panic(info: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let thread = thread.name().unwrap_or("unnamed");
    let location = info.location().map(ToString::to_string).unwrap_or_default();
    let message = info.payload_as_str().unwrap_or("(no text)");
    // This call captures a backtrace only if the variable `RUST_BACKTRACE` is set, because a backtrace delays the end
    // of the process.
    let backtrace = Backtrace::capture();
    if tracing::dispatcher::has_been_set() {
        let addresses = program_addresses(&backtrace);
        tracing::error!(thread, location, %backtrace, addresses, "panic: {message}");
    } else {
        let _ = writeln!(
            std::io::stderr(),
            "panic in thread {thread} at {location}: {message}\n{backtrace}"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::wait::output;

    const CHILD: &str = "DURAHUB_TEST_PANIC";

    /// The panic hook applies to the whole process. Therefore this test runs itself again in child processes.
    #[test]
    fn panics_end_the_process_only_after_the_start() {
        let panics = || std::thread::spawn(|| panic!("sample")).join().is_err();
        match std::env::var(CHILD).as_deref() {
            Ok("after") => {
                install();
                abort_on_panic();
                panics();
            }
            Ok(_) => {
                install();
                assert!(panics());
            }
            Err(_) => {
                let run = |when: &str| {
                    let mut child = Command::new(std::env::current_exe().unwrap());
                    let name = "node::panics::tests::panics_end_the_process_only_after_the_start";
                    output(child.args(["--exact", "--nocapture", name]).env(CHILD, when))
                };
                let (during, after) = (run("during"), run("after"));
                assert!(during.status.success(), "{during:?}");
                let abort = if cfg!(windows) { "0xc0000409" } else { "SIGABRT" };
                assert!(after.status.to_string().contains(abort), "{after:?}");
                for output in [during, after] {
                    let text = String::from_utf8(output.stderr).unwrap();
                    assert!(
                        text.contains("panic in thread") && text.contains(": sample"),
                        "{text}"
                    );
                }
            }
        }
    }
}
