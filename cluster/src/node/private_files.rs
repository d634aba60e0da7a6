//! Closes an existing data directory to the other users of the machine.
//!
//! For example, an older release or a `cp -r` has left the files readable for all. The directory itself can be a home directory or the
//! root of a shared volume, so a start changes only what belongs to the node.

use std::path::Path;
use std::{fs, io};

use super::identity::has_node;
use crate::platform;

/// All that a node creates in its data directory.
const OWN_ENTRIES: [&str; 11] = [
    "node",
    "node.copy",
    "joining",
    "commands",
    "lock",
    "reserve",
    "sled",
    "cold",
    "log",
    "snap",
    "restore",
];
/// The root of a volume has this entry.
const OF_FILE_SYSTEM: &str = "lost+found";

pub(super) fn tighten(directory: &Path) -> io::Result<()> {
    // In a directory without a node, such as /var, `log` belongs to another program.
    let own_entries = if has_node(directory) { &OWN_ENTRIES[..] } else { &["lock"] };
    let mut is_shared = false;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        match entry.file_name().to_str() {
            Some(name) if own_entries.contains(&name) => tighten_tree(&entry.path())?,
            Some(OF_FILE_SYSTEM) => {}
            _ => is_shared = true,
        }
    }
    if !is_shared {
        make_private(directory);
    }
    Ok(())
}

/// A directory that is closed already protects all its files. A link in it can lead to the files of another program.
fn tighten_tree(path: &Path) -> io::Result<()> {
    if make_private(path) && path.is_dir() {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            if !entry.file_type()?.is_symlink() {
                tighten_tree(&entry.path())?;
            }
        }
    }
    Ok(())
}

/// Only its owner can change the mode of a file. On a volume of Kubernetes, that can be root, which must not prevent the start.
fn make_private(path: &Path) -> bool {
    platform::make_private(path).unwrap_or_else(|error| {
        tracing::warn!(path = %path.display(), %error, "other users may be able to read this part of the data directory");
        false
    })
}

#[cfg(all(test, unix))]
mod tests {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn the_files_of_other_programs_keep_their_modes() {
        let root = tempfile::tempdir().unwrap();
        let (data, other) = (root.path().join("data"), root.path().join("other"));
        let log = data.join("log");
        for path in [&log, &other] {
            fs::create_dir_all(path).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
        }
        symlink(&other, log.join("link")).unwrap();
        let modes = || [&log, &other].map(|it| fs::metadata(it).unwrap().mode() & 0o777);

        tighten(&data).unwrap();
        assert_eq!(modes(), [0o755, 0o755]);
        fs::write(data.join("node"), "").unwrap();
        tighten(&data).unwrap();
        assert_eq!(modes(), [0o700, 0o755]);
    }
}
