//! Determines the memory limit of this process, and how much memory it uses.
//!
//! The memory limit is the lowest of these values: the limit of the process's cgroup, the limits of its parent cgroups,
//! and the memory of the machine. Versions 1 and 2 of cgroups are supported. Cached pages of files do not count as used
//! memory, because the kernel can free them at any time. On macOS, the limit is the memory of the machine.

use std::path::{Path, PathBuf};
use std::{fs, io};

use super::Capacity;

/// Bounds for the default size of the storage cache, in bytes.
const MIN_CACHE: u64 = 16 << 20;
const MAX_CACHE: u64 = 128 << 20;
/// By default, the storage cache gets a sixteenth of the memory limit, but at least `MIN_CACHE` and at most
/// `MAX_CACHE`.
const CACHE_DIVISOR: u64 = 16;
/// Bounds for the default memory for client requests, in bytes.
const MIN_REQUEST_MEMORY: u64 = 32 << 20;
const MAX_REQUEST_MEMORY: u64 = 2 << 30;
/// By default, client requests get a quarter of the memory limit, but at least `MIN_REQUEST_MEMORY` and at most
/// `MAX_REQUEST_MEMORY`.
const REQUEST_DIVISOR: u64 = 4;

/// Returns the memory limit of this process in bytes. `None` if the operating system does not provide one.
#[must_use]
pub fn limit() -> Option<u64> {
    #[cfg(not(target_os = "linux"))]
    if let Some(total) = without_proc::total() {
        return Some(total);
    }
    limit_under(Path::new("/"))
}

#[cfg(any(test, not(target_os = "linux")))]
mod without_proc {
    use sysinfo::{MemoryRefreshKind, ProcessRefreshKind, ProcessesToUpdate, System};

    pub(super) fn total() -> Option<u64> {
        let mut system = System::new().ok()?;
        system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
        Some(system.total_memory()).filter(|bytes| *bytes > 0)
    }

    /// The resident memory of this process.
    pub(super) fn used() -> Option<u64> {
        let (mut system, pid) = (System::new().ok()?, sysinfo::get_current_pid().ok()?);
        let only_memory = ProcessRefreshKind::nothing().with_memory();
        system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), false, only_memory);
        Some(system.process(pid)?.memory())
    }
}

fn limit_under(root: &Path) -> Option<u64> {
    let read = |path: &Path| fs::read_to_string(root.join(path)).ok();
    let machine = read(Path::new("proc/meminfo")).and_then(|text| kibibytes(&text, "MemTotal:"));
    let groups = read(Path::new("proc/self/cgroup")).unwrap_or_default();
    let limits = groups.lines().flat_map(limit_files).filter_map(|file| {
        // The file of a cgroup without a memory limit contains `max` in version 2 of cgroups. In version 1, it contains
        // a number that is larger than any memory.
        read(&file)?.trim().parse::<u64>().ok()
    });
    limits.chain(machine).min()
}

/// Returns the paths of the files that may contain a memory limit. `line` is a line of `/proc/self/cgroup` in the form
/// `NUMBER:CONTROLLERS:PATH`, and names one cgroup of this process. The result contains one file for this cgroup, and
/// one for each of its parents.
///
/// Some of the files may not exist. In a container, for example, `PATH` may be valid only on the host. Then only the
/// file of the root cgroup exists.
fn limit_files(line: &str) -> Vec<PathBuf> {
    let mut parts = line.splitn(3, ':').skip(1);
    let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else { return Vec::new() };
    let (mount, file) = match controllers {
        "" => ("sys/fs/cgroup", "memory.max"),
        _ if controllers.split(',').any(|name| name == "memory") => {
            ("sys/fs/cgroup/memory", "memory.limit_in_bytes")
        }
        _ => return Vec::new(),
    };
    let groups = Path::new(path.trim_start_matches('/')).ancestors();
    groups.map(|group| Path::new(mount).join(group).join(file)).collect()
}

/// Returns the default size of the storage cache, in bytes. `budget` is the memory limit of the process, in bytes.
#[must_use]
pub fn cache_share(budget: Option<u64>) -> u64 {
    budget.map_or(MAX_CACHE, |budget| budget / CACHE_DIVISOR).clamp(MIN_CACHE, MAX_CACHE)
}

/// Returns how many bytes of memory client requests may use by default. `budget` is the memory limit of the process, in
/// bytes.
#[must_use]
pub fn request_share(budget: Option<u64>) -> usize {
    let share = budget.map_or(MAX_REQUEST_MEMORY, |budget| budget / REQUEST_DIVISOR);
    share.clamp(MIN_REQUEST_MEMORY, MAX_REQUEST_MEMORY) as usize
}

/// Returns how much of the memory budget this process has not used yet. The function reads a file in `/proc`. This
/// blocks the thread only for a moment.
///
/// # Errors
/// An I/O error when the operating system does not provide the used memory.
pub(crate) fn capacity(budget: u64) -> io::Result<Capacity> {
    #[cfg(not(target_os = "linux"))]
    if let Some(used) = without_proc::used() {
        return Ok(Capacity { free: budget.saturating_sub(used), total: budget });
    }
    let status = fs::read_to_string("/proc/self/status")?;
    // The value `RssAnon` excludes cached pages of files. Kernels before 4.5 do not report it.
    let used = kibibytes(&status, "RssAnon:")
        .or_else(|| kibibytes(&status, "VmRSS:"))
        .ok_or_else(|| io::Error::other("/proc/self/status has neither RssAnon nor VmRSS"))?;
    Ok(Capacity { free: budget.saturating_sub(used), total: budget })
}

/// Finds a line such as `MemTotal:  1024 kB` by its name, and returns its value in bytes.
fn kibibytes(text: &str, name: &str) -> Option<u64> {
    let rest = text.lines().find_map(|line| line.strip_prefix(name))?;
    let number: u64 = rest.trim().strip_suffix("kB")?.trim().parse().ok()?;
    number.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Returns the memory limit of a process on a test machine. `files` contains the paths and texts of the machine's
    /// files.
    fn limit_with(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        limit_under(root.path())
    }

    #[test]
    fn the_lowest_memory_limit_applies() {
        let machine = ("proc/meminfo", "MemTotal:       1048576 kB\nMemFree:  5 kB\n");
        let v2 = ("proc/self/cgroup", "0::/kubepods/pod7\n");
        let v1 = ("proc/self/cgroup", "4:memory:/docker/c0\n3:cpuset,cpu:/\n0::/\n");
        for (files, expected) in [
            (vec![], None),
            (vec![machine], Some(1024 * MIB)),
            (
                vec![machine, v2, ("sys/fs/cgroup/kubepods/pod7/memory.max", "max\n")],
                Some(1024 * MIB),
            ),
            (vec![machine, v2, ("sys/fs/cgroup/kubepods/pod7/memory.max", "1048576\n")], Some(MIB)),
            // The cgroup of the pod has no memory limit, but its parent cgroup has a limit.
            (vec![machine, v2, ("sys/fs/cgroup/kubepods/memory.max", "2097152\n")], Some(2 * MIB)),
            // The process runs in a container and sees only its own cgroup.
            (vec![machine, v2, ("sys/fs/cgroup/memory.max", "3145728\n")], Some(3 * MIB)),
            (
                vec![
                    machine,
                    v1,
                    ("sys/fs/cgroup/memory/docker/c0/memory.limit_in_bytes", "4194304"),
                ],
                Some(4 * MIB),
            ),
            (
                vec![
                    machine,
                    v1,
                    ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712"),
                ],
                Some(1024 * MIB),
            ),
        ] {
            assert_eq!(limit_with(&files), expected, "{files:?}");
        }
    }

    #[test]
    fn default_sizes_follow_the_memory_limit_between_their_bounds() {
        let limits = [None, Some(64 * MIB), Some(512 * MIB), Some(2048 * MIB), Some(1 << 40)];
        assert_eq!(limits.map(|budget| cache_share(budget) / MIB), [128, 16, 32, 128, 128]);
        assert_eq!(limits.map(|budget| request_share(budget) >> 20), [2048, 32, 128, 512, 2048]);
    }

    #[test]
    fn the_reader_for_macos_reports_bytes_of_the_machine_and_of_this_process() {
        let (total, used) = (without_proc::total().unwrap(), without_proc::used().unwrap());
        assert!(MIB < used && used < total && limit() <= Some(total), "{used} of {total}");
    }

    #[test]
    fn this_process_uses_less_memory_than_its_limit() {
        let limit = limit().unwrap();
        let Capacity { free, total } = capacity(limit).unwrap();
        assert_eq!(total, limit);
        assert!(0 < free && free < total, "{free} of {total}");
        assert_eq!(capacity(1).unwrap(), Capacity { free: 0, total: 1 });
    }
}
