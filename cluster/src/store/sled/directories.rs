//! The directories of the databases of one node.
//!
//! ```text
//! shard-3.7/   generation 7 of shard 3. Each compaction creates the next generation
//!              The manifests of its cold rows lie beside the files of sled
//! 2/           the shared database of format 3 and older. It has the rows of all shards without a directory
//! current      the number of the shared database
//! ```
//!
//! A new generation contains the file `unfinished` until it has all rows. So the newest generation without this file is
//! always complete, even after a crash.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::platform;
use crate::store::files::{has_content, sync_dir};

/// File that contains the rows of a database.
pub(crate) const ROWS: &str = "db";
/// File that records how far each Raft log was synced. See [`LogEnds`](crate::store::log::log_ends::LogEnds).
pub(crate) const LOG_ENDS: &str = "log-ends";
/// File that contains the start history of the node.
pub(crate) const STARTS: &str = "starts";
const CURRENT: &str = "current";
const UNFINISHED: &str = "unfinished";
/// Name of a new generation until it contains the file `unfinished`.
const NEXT: &str = "next";

/// Maximum number of shards for partitions. Each database needs memory and files. Stored data depends on this number.
const PARTITION_SHARDS: u32 = 16;

/// Returns the shard that stores the rows of a group. The metadata group has shard 0 for itself.
pub(super) fn shard_of(group: u32) -> usize {
    group.checked_sub(1).map_or(0, |partition| 1 + partition % PARTITION_SHARDS) as usize
}

/// Number of shards for the groups `0..groups`.
pub(super) fn shard_count(groups: u32) -> usize {
    groups.min(PARTITION_SHARDS + 1) as usize
}

/// Returns the first missing file of the databases in `path`. Changes nothing.
///
/// An engine creates missing databases. So this function must be called first if the node already has data.
pub(crate) fn missing_file(path: &Path, groups: u32) -> io::Result<Option<PathBuf>> {
    let directories = Directories::read(path)?;
    if directories.shared.is_none() && directories.generations.is_empty() {
        return Ok(Some(path.to_owned()));
    }
    for shard in 0..shard_count(groups) {
        let Some(directory) = directories.own(shard).or_else(|| directories.shared()) else {
            return Ok(Some(path.join(format!("shard-{shard}.*"))));
        };
        if !has_content(&directory.join(ROWS))? {
            return Ok(Some(directory.join(ROWS)));
        }
    }
    Ok(None)
}

/// The complete databases of a node.
pub(super) struct Directories {
    path: PathBuf,
    shards: usize,
    /// Number of the shared database.
    shared: Option<u64>,
    /// Generation of each shard that has its own database.
    generations: BTreeMap<usize, u64>,
}

impl Directories {
    /// Finds the databases in `path`. If there is no shared database, creates a directory for each shard without one.
    pub(super) fn open(path: &Path, groups: u32) -> io::Result<Self> {
        fs::create_dir_all(path)?;
        let mut directories = Self { shards: shard_count(groups), ..Self::read(path)? };
        if directories.shared.is_none() {
            for shard in 0..directories.shards {
                let generation = *directories.generations.entry(shard).or_insert(1);
                fs::create_dir_all(directories.directory(shard, generation))?;
            }
        }
        Ok(directories)
    }

    fn read(path: &Path) -> io::Result<Self> {
        let (mut numbers, mut generations) = (Vec::new(), BTreeMap::new());
        let entries = match fs::read_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            entries => entries?.collect::<io::Result<_>>()?,
        };
        for entry in entries {
            let name = entry.file_name().into_string().unwrap_or_default();
            numbers.extend(name.parse::<u64>());
            if let Some((shard, generation)) = parse_shard(&name)
                && !entry.path().join(UNFINISHED).exists()
            {
                let newest = generations.entry(shard).or_insert(generation);
                *newest = generation.max(*newest);
            }
        }
        let shared = choose_shared(path, &numbers)?;
        Ok(Self { path: path.to_owned(), shards: 0, shared, generations })
    }

    /// Directory of the database that only this shard uses.
    pub(super) fn own(&self, shard: usize) -> Option<PathBuf> {
        self.generations.get(&shard).map(|generation| self.directory(shard, *generation))
    }

    /// Directory of the shared database, if a shard still uses it.
    pub(super) fn shared(&self) -> Option<PathBuf> {
        let is_used = self.shards == 0 || self.generations.len() < self.shards;
        let number = self.shared?;
        is_used.then(|| self.path.join(number.to_string()))
    }

    /// Directory of the database that has the rows of a shard.
    pub(super) fn current(&self, shard: usize) -> PathBuf {
        self.own(shard).unwrap_or_else(|| self.directory(shard, 1))
    }

    /// Creates the directory for the next generation of a shard. A start deletes it, until [`Directories::finish`] is called.
    pub(super) fn begin(&self, shard: usize) -> io::Result<PathBuf> {
        // The rows of a failed compaction must not appear in the new database.
        self.remove_unused()?;
        let (next, directory) = (self.path.join(NEXT), self.directory(shard, self.next(shard)));
        fs::create_dir(&next)?;
        File::create(next.join(UNFINISHED))?;
        sync_dir(&next)?;
        platform::rename(next, &directory)?;
        Ok(directory)
    }

    /// Makes the next generation of a shard the current one. Its files and its name must be synced.
    ///
    /// # Errors
    /// After an error, it is unknown which generation a start would use.
    pub(super) fn finish(&mut self, shard: usize) -> io::Result<()> {
        let directory = self.directory(shard, self.next(shard));
        platform::remove_file(directory.join(UNFINISHED))?;
        sync_dir(&directory)?;
        self.generations.insert(shard, self.next(shard));
        Ok(())
    }

    /// Deletes all databases that no shard uses. The databases in use must be synced.
    pub(super) fn remove_unused(&self) -> io::Result<()> {
        let mut used: Vec<_> = (0..self.shards).filter_map(|shard| self.own(shard)).collect();
        used.extend(self.shared().into_iter().flat_map(|it| [it, self.path.join(CURRENT)]));
        for entry in fs::read_dir(&self.path)? {
            let path = entry?.path();
            let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
            let is_database =
                name == NEXT || name.parse::<u64>().is_ok() || parse_shard(name).is_some();
            if used.contains(&path) {
                continue;
            } else if is_database {
                remove_database(&path)?;
            } else if name == CURRENT {
                platform::remove_file(&path)?;
            }
        }
        Ok(())
    }

    fn next(&self, shard: usize) -> u64 {
        self.generations.get(&shard).map_or(1, |generation| generation + 1)
    }

    fn directory(&self, shard: usize, generation: u64) -> PathBuf {
        self.path.join(format!("shard-{shard}.{generation}"))
    }
}

/// Deletes the directory of a database. A part of an unfinished generation would look complete without its mark, so the
/// directory first loses its name.
fn remove_database(directory: &Path) -> io::Result<()> {
    let next = directory.with_file_name(NEXT);
    if directory != next && directory.join(UNFINISHED).exists() {
        remove_database(&next)?;
        platform::rename(directory, &next)?;
        directory.parent().map_or(Ok(()), sync_dir)?;
        return remove_database(&next);
    }
    match platform::remove_dir_all(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Returns the shard and the generation in the name of a directory.
fn parse_shard(name: &str) -> Option<(usize, u64)> {
    let (shard, generation) = name.strip_prefix("shard-")?.split_once('.')?;
    Some((shard.parse().ok()?, generation.parse().ok()?))
}

/// Returns the number of the shared database. `numbers` has two entries if an older version ended during a compaction.
fn choose_shared(path: &Path, numbers: &[u64]) -> io::Result<Option<u64>> {
    match (read_current(path), numbers) {
        (_, []) => Ok(None),
        (Some(number), _) if numbers.contains(&number) => Ok(Some(number)),
        (None, [only]) => Ok(Some(*only)),
        _ => Err(io::Error::other(format!(
            "the file {} must contain the number of one of the directories {numbers:?} beside it. If no directory is lost, \
             write the lowest number into the file",
            path.join(CURRENT).display()
        ))),
    }
}

fn read_current(path: &Path) -> Option<u64> {
    fs::read_to_string(path.join(CURRENT)).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(path: &Path) -> Vec<String> {
        let names = fs::read_dir(path).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<_> = names.map(|name| name.into_string().unwrap()).collect();
        names.sort();
        names
    }

    fn add_database(directory: &Path) {
        fs::create_dir_all(directory).unwrap();
        fs::write(directory.join(ROWS), "rows").unwrap();
    }

    #[test]
    fn the_shard_of_a_group_never_changes() {
        assert_eq!([0, 1, 8, 16, 17, 1024].map(shard_of), [0, 1, 8, 16, 1, 16]);
        assert_eq!([2, 9, 17, 1025].map(shard_count), [2, 9, 17, 17]);
    }

    #[test]
    fn a_start_uses_the_newest_finished_generation() {
        let dir = tempfile::tempdir().unwrap();
        let reopen = || {
            let directories = Directories::open(dir.path(), 2).unwrap();
            directories.remove_unused().unwrap();
            directories
        };
        add_database(&reopen().begin(1).unwrap());
        let mut directories = reopen();
        assert_eq!(names(dir.path()), ["shard-0.1", "shard-1.1"]);

        add_database(&directories.begin(1).unwrap());
        assert_eq!(
            names(&directories.begin(1).unwrap()),
            [UNFINISHED],
            "a new attempt begins empty"
        );
        directories.finish(1).unwrap();
        fs::write(dir.path().join(LOG_ENDS), "ends").unwrap();
        assert_eq!(reopen().own(1), Some(dir.path().join("shard-1.2")));
        assert_eq!(names(dir.path()), ["log-ends", "shard-0.1", "shard-1.2"]);
    }

    #[test]
    fn the_shared_database_remains_until_each_shard_has_its_own() {
        let dir = tempfile::tempdir().unwrap();
        add_database(&dir.path().join("4"));
        fs::write(dir.path().join(CURRENT), "4").unwrap();
        for (shard, expected) in
            [(1, &["4", "current", "shard-1.1"][..]), (0, &["shard-0.1", "shard-1.1"])]
        {
            let mut directories = Directories::open(dir.path(), 2).unwrap();
            assert_eq!(
                (directories.own(shard), directories.shared()),
                (None, Some(dir.path().join("4")))
            );
            directories.begin(shard).unwrap();
            directories.finish(shard).unwrap();
            directories.remove_unused().unwrap();
            assert_eq!(names(dir.path()), expected);
        }
    }

    #[test]
    fn missing_file_names_the_first_missing_file() {
        let dir = tempfile::tempdir().unwrap();
        let missing = || missing_file(dir.path(), 2).unwrap();
        assert_eq!(missing(), Some(dir.path().to_owned()));
        add_database(&dir.path().join("shard-0.3"));
        assert_eq!(missing(), Some(dir.path().join("shard-1.*")));
        add_database(&dir.path().join("1"));
        assert_eq!(missing(), None);
        // An older generation lacks rows, and must not replace the newest one.
        fs::create_dir(dir.path().join("shard-0.4")).unwrap();
        assert_eq!(missing(), Some(dir.path().join("shard-0.4/db")));
        fs::write(dir.path().join("shard-0.4/db"), "").unwrap();
        assert_eq!(missing(), Some(dir.path().join("shard-0.4/db")), "an empty file is missing");
    }

    #[test]
    fn a_damaged_file_current_is_ignored_only_if_one_directory_is_possible() {
        let dir = tempfile::tempdir().unwrap();
        let current = dir.path().join(CURRENT);
        let open_with = |text: &str| {
            fs::write(&current, text).unwrap();
            Directories::open(dir.path(), 2).map(|it| it.shared)
        };
        add_database(&dir.path().join("2"));
        assert_eq!(open_with("two").unwrap(), Some(2));
        let error = open_with("1\n").unwrap_err().to_string();
        assert!(error.contains("current must contain the number of one of the directories [2]"));
        add_database(&dir.path().join("3"));
        open_with("").unwrap_err();
        assert_eq!(open_with("3\n").unwrap(), Some(3));
    }
}
