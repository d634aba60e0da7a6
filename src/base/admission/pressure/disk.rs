//! Measures the free space of the file system that contains the data directory.

use std::io;
use std::path::Path;

use super::Capacity;

/// Returns the free and total bytes of the file system that contains `path`. Space that only privileged processes may
/// use does not count as free. The function blocks its thread.
///
/// # Errors
/// An I/O error when the operating system does not provide the numbers.
pub(crate) fn capacity(path: &Path) -> io::Result<Capacity> {
    durahub_cluster::platform::disk_space(path).map(|(free, total)| Capacity { free, total })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_system_of_the_tests_has_free_space() {
        let measured = capacity(Path::new(".")).unwrap();
        assert!(0 < measured.free && measured.free < measured.total, "{measured:?}");
        assert!(capacity(Path::new("/nowhere/at/all")).is_err());
    }
}
