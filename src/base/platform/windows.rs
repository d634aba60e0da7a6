//! The process on Windows.

use std::io;

use tokio::signal::windows::{CtrlBreak, CtrlC, CtrlClose, ctrl_break, ctrl_c, ctrl_close};

/// `SO_REUSEADDR` would let two servers listen at one port. Closing connections do not prevent a bind.
pub const REUSES_ADDRESSES: bool = false;
pub const FORBIDDEN_PORTS: &str = "another program or Hyper-V may have reserved it, see \
    `netsh interface ipv4 show excludedportrange protocol=tcp`";

#[derive(Debug)]
pub struct StopSignals {
    interrupt: CtrlC,
    /// The only signal that another program can send to a single group of processes.
    terminate: CtrlBreak,
    /// Windows ends the process five seconds after its window has closed.
    close: CtrlClose,
}

impl StopSignals {
    pub fn listen() -> io::Result<Self> {
        Ok(Self { interrupt: ctrl_c()?, terminate: ctrl_break()?, close: ctrl_close()? })
    }

    /// Returns the name of the next signal, and the same exit code as on Unix.
    pub async fn next(&mut self) -> (&'static str, i32) {
        tokio::select! {
            _ = self.interrupt.recv() => ("CTRL_C", 130),
            _ = self.terminate.recv() => ("CTRL_BREAK", 143),
            _ = self.close.recv() => ("CTRL_CLOSE", 143),
        }
    }
}

/// Windows has no such signal, so a node reloads its files only when they change.
pub struct ReloadSignal;

impl ReloadSignal {
    pub fn listen() -> io::Result<Self> {
        Ok(Self)
    }

    pub async fn next(&mut self) {
        std::future::pending().await
    }
}

/// Windows has no such limit.
pub fn raise_open_file_limit() -> Option<u64> {
    None
}

pub fn port_owner_command(port: u16) -> String {
    format!("netstat -ano | findstr :{port}")
}

/// By default, the classic console prints the sequences for colours and progress lines as text.
pub fn enable_escape_sequences() {
    anstyle_query::windows::enable_ansi_colors();
}

/// A new file inherits the access rights of its directory.
pub fn keep_new_files_private() {}
