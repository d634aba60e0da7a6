//! A simulated disk. The node uses real files, and the disk remembers their state at the last sync.
//!
//! A power failure keeps or loses each change since then: each sector of a file, its length, and each name in a directory.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::world::{Millis, between, now, one_in};

const SECTOR_BYTES: usize = 512;

/// The names in a directory, and their inodes.
type Names = BTreeMap<OsString, u64>;

/// A file or directory. It stays open, so that it remains readable after its deletion, and no other file gets its number.
struct Inode {
    file: File,
    synced_bytes: Vec<u8>,
    synced_names: Names,
}

pub(crate) struct Disk {
    root: PathBuf,
    inodes: BTreeMap<u64, Inode>,
    pub(crate) slow_until: Millis,
    pub(crate) very_slow_until: Millis,
    /// Until this time, each sync fails, and its data stays in danger.
    pub(crate) full_until: Millis,
    /// The number of syncs before a single failed one.
    pub(crate) syncs_until_failure: Option<u64>,
    /// Whether a sync of the running process has failed.
    pub(crate) has_failed: bool,
}

/// A path that opens the file again, even if the file is deleted or not readable.
fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

impl Disk {
    pub(crate) fn new(root: PathBuf) -> Disk {
        fs::create_dir(&root).unwrap();
        Disk {
            root,
            inodes: BTreeMap::new(),
            slow_until: 0,
            very_slow_until: 0,
            full_until: 0,
            syncs_until_failure: None,
            has_failed: false,
        }
    }

    pub(crate) fn delay(&self) -> Millis {
        if now() < self.very_slow_until {
            return between(500..2000);
        }
        if now() < self.slow_until { between(20..600) } else { between(0..4) }
    }

    pub(crate) fn sync(&mut self, file: &File) -> io::Result<()> {
        let fails = self.syncs_until_failure == Some(0) || now() < self.full_until;
        self.syncs_until_failure = self.syncs_until_failure.and_then(|count| count.checked_sub(1));
        if fails {
            self.has_failed = true;
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.remember(&path_of(file));
        Ok(())
    }

    fn remember(&mut self, path: &Path) {
        let number = self.open(path);
        if path.is_dir() {
            let names = self.current_names(path);
            self.inodes.get_mut(&number).unwrap().synced_names = names;
        } else {
            self.inodes.get_mut(&number).unwrap().synced_bytes = fs::read(path).unwrap();
        }
    }

    /// Returns the inode number of a path.
    fn open(&mut self, path: &Path) -> u64 {
        let number = fs::metadata(path).unwrap().ino();
        self.inodes.entry(number).or_insert_with(|| Inode {
            file: File::open(path).unwrap(),
            synced_bytes: Vec::new(),
            synced_names: Names::new(),
        });
        number
    }

    fn current_names(&mut self, directory: &Path) -> Names {
        let entries = fs::read_dir(directory).into_iter().flatten().map(Result::unwrap);
        entries.map(|entry| (entry.file_name(), self.open(&entry.path()))).collect()
    }

    /// Replaces all files with a state that a power failure can leave.
    pub(crate) fn lose_power(&mut self) {
        let (root, image) = (self.root.clone(), self.root.with_extension("image"));
        let number = self.open(&root);
        let mut written = Vec::new();
        self.copy_remains(number, &image, &mut written);
        self.inodes.clear();
        written.iter().for_each(|path| self.remember(path));
        fs::remove_dir_all(&root).unwrap();
        fs::rename(image, root).unwrap();
    }

    fn copy_remains(&mut self, number: u64, to: &Path, written: &mut Vec<PathBuf>) {
        written.push(to.to_owned());
        let inode = &self.inodes[&number];
        let path = path_of(&inode.file);
        if !path.is_dir() {
            return fs::write(to, tear(&inode.synced_bytes, &fs::read(path).unwrap())).unwrap();
        }
        fs::create_dir(to).unwrap();
        let (synced, current) = (inode.synced_names.clone(), self.current_names(&path));
        for name in synced.keys().chain(current.keys()).collect::<BTreeSet<_>>() {
            if let Some(&number) = if one_in(2) { &synced } else { &current }.get(name) {
                self.copy_remains(number, &to.join(name), written);
            }
        }
    }
}

/// Returns the synced content of a file, its current content, or a mixture of their sectors.
fn tear(synced: &[u8], current: &[u8]) -> Vec<u8> {
    match between(0..4) {
        0 => return synced.to_vec(),
        1 => return current.to_vec(),
        _ => {}
    }
    let mut torn = synced.to_vec();
    torn.resize(if one_in(2) { synced.len() } else { current.len() }, 0);
    for (old, new) in torn.chunks_mut(SECTOR_BYTES).zip(current.chunks(SECTOR_BYTES)) {
        let length = old.len().min(new.len());
        if one_in(2) {
            old[..length].copy_from_slice(&new[..length]);
        }
    }
    torn
}
