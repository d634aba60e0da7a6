//! Waits for tests. Each wait has a time limit, and fails with a message that names what did not happen.
//!
//! [`within`] waits for a future. [`until`] checks a condition repeatedly. [`output`] runs a command. [`received`]
//! waits for a channel of the standard library. [`blocking`] runs such a wait in code that is not async.
//!
//! The unit tests of `durahub` and `durahub-cluster` include this file by its path, so it may use only `std` and
//! `tokio`.
#![allow(dead_code, unreachable_pub)]

use std::fmt::{Debug, Display};
use std::panic::Location;
use std::process::{Command, Output, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

/// The default time limit. It is long enough for a machine that runs many tests at the same time.
pub const LIMIT: Duration = Duration::from_secs(30);
/// The time limit of a gRPC call. It is longer than [`LIMIT`], so that a test which waits for a call fails with its
/// own message.
pub const CALL_LIMIT: Duration = Duration::from_secs(60);
/// The shortest and the longest pause between two checks of a condition. In between, the pause is as long as the last
/// check took, so that the checks do not slow down the tested program.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(200));

/// Returns the output of a future. The test fails if the future is not ready within [`LIMIT`].
///
/// `what` is the sentence that should become true: `within("the worker stream ends", stream.message())`.
#[track_caller]
pub fn within<F: Future>(what: impl Display, future: F) -> impl Future<Output = F::Output> {
    within_time(LIMIT, what, future)
}

/// [`within`] with another time limit. The caller explains why the wait takes longer.
#[track_caller]
pub fn within_time<F: Future>(
    limit: Duration,
    what: impl Display,
    future: F,
) -> impl Future<Output = F::Output> {
    let caller = Location::caller();
    async move {
        let output = tokio::time::timeout(limit, future).await;
        output.unwrap_or_else(|_| expired(caller, limit, what, ""))
    }
}

/// Checks a condition until it holds, and returns its value. The test fails if the condition does not hold within
/// [`LIMIT`].
///
/// A condition is a `bool`, an `Option` or a `Result`. The message contains the last error of a `Result`:
/// `until("node 3 leads", async || leader().await == 3)`.
#[track_caller]
pub fn until<F: Future<Output: Condition>>(
    what: impl Display,
    look: impl FnMut() -> F,
) -> impl Future<Output = <F::Output as Condition>::Value> {
    until_time(LIMIT, what, look)
}

/// [`until`] with another time limit. The caller explains why the condition takes longer.
#[track_caller]
pub fn until_time<F: Future<Output: Condition>>(
    limit: Duration,
    what: impl Display,
    mut look: impl FnMut() -> F,
) -> impl Future<Output = <F::Output as Condition>::Value> {
    let caller = Location::caller();
    async move {
        let mut last = String::new();
        let holds = async {
            loop {
                let began = Instant::now();
                match look().await.value() {
                    Ok(value) => return value,
                    Err(reason) => last = reason,
                }
                tokio::time::sleep(began.elapsed().clamp(PAUSES.0, PAUSES.1)).await;
            }
        };
        let value = tokio::time::timeout(limit, holds).await;
        value.unwrap_or_else(|_| expired(caller, limit, what, &last))
    }
}

/// Runs a command with an empty standard input, and returns its output. If the process does not end within [`LIMIT`],
/// it is killed and the test fails.
#[track_caller]
pub fn output(command: &mut Command) -> Output {
    output_time(LIMIT, command).expect("run a command")
}

/// [`output`] with another time limit. The caller explains why the command takes longer.
///
/// # Errors
/// The command cannot be started.
#[track_caller]
pub fn output_time(limit: Duration, command: &mut Command) -> std::io::Result<Output> {
    let what = format!("{command:?} ends");
    // Only a command of tokio is killed when its future is dropped. A copy would lose `env_clear`.
    let mut taken = tokio::process::Command::from(std::mem::replace(command, Command::new("")));
    taken.stdin(Stdio::null()).kill_on_drop(true);
    let output = blocking(within_time(limit, what, async { taken.output().await }));
    *command = taken.into_std();
    output
}

/// Receives a value from a channel of the standard library. The test fails if no value arrives within [`LIMIT`].
#[track_caller]
pub fn received<T>(what: impl Display, receiver: &mpsc::Receiver<T>) -> T {
    match receiver.recv_timeout(LIMIT) {
        Ok(value) => value,
        Err(RecvTimeoutError::Timeout) => expired(Location::caller(), LIMIT, what, ""),
        Err(RecvTimeoutError::Disconnected) => {
            panic!("the sender was dropped before this happened: {what}")
        }
    }
}

/// Waits in code that is not async. The future runs on its own thread, because the caller may be in a runtime.
pub fn blocking<F: Future<Output: Send> + Send>(future: F) -> F::Output {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(future)
    };
    let ended = std::thread::scope(|threads| threads.spawn(run).join());
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// A condition of [`until`].
pub trait Condition {
    /// The value of the condition when it holds.
    type Value;

    /// The value, or the reason why the condition does not hold yet.
    fn value(self) -> Result<Self::Value, String>;
}

impl Condition for bool {
    type Value = ();

    fn value(self) -> Result<(), String> {
        if self { Ok(()) } else { Err(String::new()) }
    }
}

impl<T> Condition for Option<T> {
    type Value = T;

    fn value(self) -> Result<T, String> {
        self.ok_or_else(String::new)
    }
}

impl<T, E: Debug> Condition for Result<T, E> {
    type Value = T;

    fn value(self) -> Result<T, String> {
        self.map_err(|error| format!("; last: {error:?}"))
    }
}

/// Fails the test. The message contains the caller's position, because a future does not know its caller.
fn expired(caller: &Location<'_>, limit: Duration, what: impl Display, last: &str) -> ! {
    panic!("did not happen within {limit:?}: {what}{last} ({caller})")
}
