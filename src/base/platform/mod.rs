//! What differs for a process between Unix and Windows: signals, limits, sockets and the terminal.
//!
//! Both files offer the same names. The module `platform` of `durahub_cluster` has the file operations.

#[cfg(unix)]
mod unix;
#[cfg(windows)]
mod windows;

#[cfg(unix)]
pub use self::unix::*;
#[cfg(windows)]
pub use self::windows::*;
