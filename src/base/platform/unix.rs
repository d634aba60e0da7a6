//! The process on Linux and macOS.

use std::io;

use rustix::fs::Mode;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit, umask};
use tokio::signal::unix::{Signal, SignalKind, signal};

/// `SO_REUSEADDR` allows a bind while connections of the previous server process are still closing.
pub const REUSES_ADDRESSES: bool = true;
pub const FORBIDDEN_PORTS: &str = "ports below 1024 need privileges";
/// macOS may report an unlimited hard limit of open files, but still refuse a soft limit above this value.
const MACOS_OPEN_FILES: u64 = 10_240;

#[derive(Debug)]
pub struct StopSignals {
    /// Sent by Ctrl-C.
    interrupt: Signal,
    /// Sent by Kubernetes, systemd and `docker stop`.
    terminate: Signal,
}

impl StopSignals {
    pub fn listen() -> io::Result<Self> {
        let interrupt = signal(SignalKind::interrupt())?;
        Ok(Self { interrupt, terminate: signal(SignalKind::terminate())? })
    }

    /// Returns the name of the next signal, and the exit code that shells use for it.
    pub async fn next(&mut self) -> (&'static str, i32) {
        tokio::select! {
            _ = self.interrupt.recv() => ("SIGINT", 130),
            _ = self.terminate.recv() => ("SIGTERM", 143),
        }
    }
}

/// SIGHUP.
pub struct ReloadSignal(Signal);

impl ReloadSignal {
    pub fn listen() -> io::Result<Self> {
        signal(SignalKind::hangup()).map(Self)
    }

    pub async fn next(&mut self) {
        self.0.recv().await;
    }
}

/// Raises the soft limit as far as the system allows, and returns it. `None` if there is no limit.
pub fn raise_open_file_limit() -> Option<u64> {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = [maximum, Some(MACOS_OPEN_FILES)].into_iter().find(|limit| {
        let is_higher = limit.is_none_or(|limit| current.is_some_and(|current| current < limit));
        is_higher && setrlimit(Resource::Nofile, Rlimit { current: *limit, maximum }).is_ok()
    });
    raised.unwrap_or(current)
}

/// A command that shows which process listens at a port.
pub fn port_owner_command(port: u16) -> String {
    match cfg!(target_os = "linux") {
        true => format!("ss -ltnp 'sport = :{port}'"),
        false => format!("lsof -i :{port}"),
    }
}

/// Terminals of Unix always understand them.
pub fn enable_escape_sequences() {}

/// Gives each new directory of this process the mode 0700, and each new file 0600. Most of them contain payloads, and libraries
/// create many of them.
pub fn keep_new_files_private() {
    umask(Mode::RWXG | Mode::RWXO);
}
