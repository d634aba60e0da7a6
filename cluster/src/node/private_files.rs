//! Closes an existing data folder to the other users of the machine.
//!
//! For example, an older release or a `cp -r` has left the files readable for all. The folder itself can be a home directory or the
//! root of a shared volume, so a start changes only what belongs to the node.

use std::path::Path;
use std::{fs, io};

use crate::platform;

/// All that a node creates in its data folder.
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

pub(super) fn tighten(folder: &Path) -> io::Result<()> {
    let mut is_shared = false;
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        match entry.file_name().to_str() {
            Some(name) if OWN_ENTRIES.contains(&name) => tighten_tree(&entry.path())?,
            Some(OF_FILE_SYSTEM) => {}
            _ => is_shared = true,
        }
    }
    if !is_shared {
        make_private(folder);
    }
    Ok(())
}

/// A folder that is closed already protects all its files.
fn tighten_tree(path: &Path) -> io::Result<()> {
    if make_private(path) && path.is_dir() {
        for entry in fs::read_dir(path)? {
            tighten_tree(&entry?.path())?;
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
