//! What differs for the tests between Unix and Windows.

use std::path::Path;
use std::process::Command;

/// Prepares a command, so that [`signal`] reaches only its process.
pub fn accept_signals(command: &mut Command) -> &mut Command {
    #[cfg(windows)]
    {
        const CREATE_NEW_PROCESS_GROUP: u32 = 0x200;
        std::os::windows::process::CommandExt::creation_flags(command, CREATE_NEW_PROCESS_GROUP);
    }
    command
}

/// Sends a signal, such as `TERM`.
#[cfg(unix)]
pub fn signal(process: u32, name: &str) {
    // The standard library can only send SIGKILL, so a shell sends the signal.
    let sent = Command::new("sh").args(["-c", &format!("kill -{name} {process}")]).status();
    assert!(sent.expect("run a shell").success(), "could not send the signal");
}

/// Sends Ctrl-Break in place of `TERM` or `INT`.
#[cfg(windows)]
pub fn signal(process: u32, name: &str) {
    const CTRL_BREAK_EVENT: u32 = 1;
    unsafe extern "system" {
        // SAFETY: the function takes no pointer.
        safe fn GenerateConsoleCtrlEvent(event: u32, group: u32) -> i32;
    }
    assert!(["TERM", "INT"].contains(&name), "Windows has no signal like {name}");
    let is_sent = GenerateConsoleCtrlEvent(CTRL_BREAK_EVENT, process) != 0;
    assert!(is_sent, "could not send Ctrl-Break: {}", std::io::Error::last_os_error());
}

/// Copies a data directory that no process uses.
pub fn copy_directory(from: &Path, to: &Path) {
    let copied = match cfg!(windows) {
        true => Command::new("xcopy").args([from, to]).args(["/e", "/i", "/q"]).status(),
        false => Command::new("cp").arg("-r").args([from, to]).status(),
    };
    assert!(copied.expect("run the copy").success());
}
