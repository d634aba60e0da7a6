//! Raises the maximum number of open files of this process, and divides it between the ports.
//!
//! Each connection is an open file. The usual limit of a process is 1,024 open files, but a process may raise this soft
//! limit up to its hard limit. If connections used all open files, the node could accept no health check, and it could
//! not open its own files. Therefore each port has its own share, and the shares together are below the limit.

use durahub_base::platform;
use durahub_cluster::net::MaxConnections;

/// File descriptors that are reserved for the database, cold files, snapshots, logs and outgoing connections. At most a
/// quarter of the process's limit is reserved.
const RESERVED: u64 = 512;
/// The part of the reserve that cold files do not get. The databases alone need about 20 descriptors.
const NOT_FOR_COLD_FILES: u64 = 96;
/// A read opens a cold file again if it is not among these.
const FEWEST_COLD_FILES: usize = 8;

/// Maximum number of open files of this process. `None` if there is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OpenFiles(Option<u64>);

/// Share of the available file descriptors that a port may use for connections.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Share {
    eighths: u64,
    /// Descriptors of this share that belong to another port.
    taken: usize,
}

impl Share {
    pub(crate) const fn eighths(eighths: u64) -> Share {
        Share { eighths, taken: 0 }
    }

    pub(crate) fn without(self, taken: usize) -> Share {
        Share { taken, ..self }
    }
}

impl OpenFiles {
    /// Raises the soft limit of this process to the hard limit. If the system refuses, the soft limit does not change.
    pub(crate) fn raise_limit() -> OpenFiles {
        OpenFiles(platform::raise_open_file_limit())
    }

    /// Caps the number of open cold files at their part of the reserve.
    pub(crate) fn limit_cold_files(self, wanted: usize) -> usize {
        let Some(files) = self.0 else { return wanted };
        let share = reserved(files).saturating_sub(NOT_FOR_COLD_FILES) as usize;
        wanted.min(share.max(FEWEST_COLD_FILES))
    }

    /// Caps the connection limits of a port at its share of the file descriptors. If the cap applies, one client
    /// address gets at most half of the share, so that it cannot lock out other clients.
    pub(crate) fn limit(self, limits: MaxConnections, share: Share) -> MaxConnections {
        let Some(files) = self.0 else { return limits };
        let available = files - reserved(files);
        let whole = usize::try_from(available * share.eighths / 8).unwrap_or(usize::MAX);
        let share = whole.saturating_sub(share.taken);
        let is_within = |limit: usize, maximum: usize| (1..=maximum).contains(&limit);
        if is_within(limits.total, share) {
            return limits;
        }
        let half = (share / 2).max(1);
        let per_address =
            if is_within(limits.per_address, half) { limits.per_address } else { half };
        MaxConnections { total: share.max(1), per_address, ..limits }
    }
}

fn reserved(files: u64) -> u64 {
    RESERVED.min(files / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_limits_stay_below_the_maximum_number_of_open_files() {
        let limits =
            |total, per_address| MaxConnections { total, per_address, ..Default::default() };
        let usual = limits(10_000, 2_000);
        let shares = [Share::eighths(6), Share::eighths(1), Share::eighths(1)];
        for (files, expected) in [
            (None, [usual; 3]),
            (Some(1 << 20), [usual; 3]),
            (Some(1_024), [limits(576, 288), limits(96, 48), limits(96, 48)]),
            (Some(8), [limits(4, 2), limits(1, 1), limits(1, 1)]),
        ] {
            assert_eq!(
                shares.map(|share| OpenFiles(files).limit(usual, share)),
                expected,
                "{files:?}"
            );
        }
        let files = OpenFiles(Some(1_024));
        assert_eq!(files.limit(limits(0, 0), Share::eighths(6)), limits(576, 288), "0 is no limit");
        assert_eq!(
            files.limit(limits(100, 0), Share::eighths(6)),
            limits(100, 0),
            "the share is larger"
        );
        assert_eq!(files.limit(limits(5_000, 20), Share::eighths(6)), limits(576, 20));
        let rest = Share::eighths(7).without(10_000);
        assert_eq!(OpenFiles(Some(20_000)).limit(usual, rest), limits(7_052, 2_000));
    }
}
