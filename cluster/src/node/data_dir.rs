//! The data directory of a node.
//!
//! ```text
//! <data>/node      identity of the node and whether the database was created (JSON); `node.copy` has the same content
//! <data>/joining   incarnation of a new node that has asked to join a cluster, until the node has a database
//! <data>/commands  the newest command set that all nodes of the cluster have confirmed; a single node has no such file
//! <data>/lock      locked exclusively while a process uses the directory
//! <data>/reserve   occupies disk space for a start and for a compaction
//! <data>/sled/     the databases, one directory each; the file `log-ends` says how far each Raft log was synced, and
//!                  `starts` contains the start history of the node
//! <data>/cold/     the files of the cold rows, one directory per group; see `DataDir::may_move_rows`
//! <data>/log/      the Raft logs and votes of all groups
//! <data>/snap/     snapshot files, one directory per group
//! <data>/restore/  exists only while a restore runs, or after an interrupted restore
//! ```
//!
//! A node does not start if its data directory belongs to another node or cluster, or if files are missing. Such a failed
//! start changes no content in the directory.
//!
//! A node without its files has forgotten its votes and the work that it has acknowledged. So the node must not continue
//! with an empty log or an empty database.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use prost::Message as _;

use super::identity::{
    COLD_FORMAT, IDENTITY, MOVES_FORMAT, Record, SHARDS_FORMAT, read_record, write_record,
};
pub use super::identity::{NodeIdentity, has_node};
use crate::error::StartError;
use crate::metadata::starts::StartHistory;
use crate::platform;
use crate::store::cold::COLD_DIRECTORY;
use crate::store::disk::{DATABASE_DIRECTORY, LOG_DIRECTORY};
use crate::store::files::{self, replace_file, sync_dir};
use crate::store::log::log_ends::LogEnds;
use crate::store::reserve::Reserve;
use crate::store::sled::{LOG_ENDS, STARTS, missing_file};
use crate::store::{is_full, segments};

/// Name of the file that stores the incarnation of a node without an identity.
const JOINING: &str = "joining";
/// Name of the file that stores the command set that all nodes have confirmed.
const COMMAND_SET: &str = "commands";
/// Name of the directory that marks an unfinished restore and contains its temporary files.
const RESTORE_DIRECTORY: &str = "restore";

/// An open data directory. The directory is locked until this value is dropped.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    record: Record,
    _lock: File,
}

impl DataDir {
    /// Reads the identity of the node from its data directory, and changes nothing. Returns `None` if the directory contains
    /// no identity.
    pub(crate) fn read_identity(path: &Path) -> Result<Option<NodeIdentity>, StartError> {
        Ok(read_record(path)?.map(|record| record.identity))
    }

    /// Returns the incarnation with which a new node must ask to join. Stores `new` if the node has never asked.
    ///
    /// The process may end after the cluster has added the node, and before the node has stored its identity. The cluster
    /// then recognizes the next request by its incarnation.
    pub(crate) fn incarnation_for_join(path: &Path, new: u64) -> Result<u64, StartError> {
        let _lock = lock_directory(path)?;
        let stored = fs::read_to_string(path.join(JOINING)).ok().and_then(|text| text.parse().ok());
        let incarnation = stored.unwrap_or(new);
        replace_file(path, JOINING, incarnation.to_string().as_bytes())
            .and_then(|()| sync_data_dir(path))
            .map_err(directory_error(path))?;
        Ok(incarnation)
    }

    /// Opens the data directory of the node with the identity `wanted`. If the directory is new, the identity is stored in
    /// it.
    pub(crate) fn open(path: &Path, wanted: NodeIdentity) -> Result<Self, StartError> {
        let lock = lock_directory(path)?;
        let record = match read_record(path)? {
            Some(record) => {
                check_identity(path, &record.identity, &wanted)?;
                if record.has_database {
                    let groups = record.identity.partitions + 1;
                    check_files(path, missing_file(&path.join(DATABASE_DIRECTORY), groups))?;
                }
                if record.has_log_files() {
                    check_files(path, segments::missing_file(&path.join(LOG_DIRECTORY)))?;
                }
                Reserve::new(path).release_for_start().map_err(directory_error(path))?;
                record
            }
            None if path.join(RESTORE_DIRECTORY).exists() => {
                return Err(StartError::UnfinishedRestore { path: path.to_owned() });
            }
            None => {
                if path.join(DATABASE_DIRECTORY).exists() {
                    let reason = "the directory has a database but no identity".to_owned();
                    return Err(StartError::Identity { path: path.join(IDENTITY), reason });
                }
                Record { identity: wanted, has_database: false, is_copy: false }
            }
        };
        // A killed process may have replaced the record without a sync. If a power failure brought back the older record,
        // the next start would replace the log with an empty one.
        store_record(path, &record).map_err(directory_error(path))?;
        Ok(Self { path: path.to_owned(), record, _lock: lock })
    }

    /// False if the directory is new, or if an older version has stored the Raft log in the database.
    pub(crate) fn has_log_files(&self) -> bool {
        self.record.has_log_files()
    }

    /// Records that the database and the log files were created and synced. From now on, the node does not start without
    /// them.
    pub(crate) fn note_database(&mut self) -> io::Result<()> {
        if self.has_log_files() {
            return Ok(());
        }
        // A node that loses its data later must not return with the same incarnation.
        let _ = fs::remove_file(self.path.join(JOINING));
        if self.identity().format >= COLD_FORMAT {
            fs::create_dir_all(self.path.join(COLD_DIRECTORY))?;
        }
        self.set_format(self.identity().format.max(SHARDS_FORMAT))
    }

    /// Whether rows may move to cold files.
    ///
    /// Say that a node of the previous release has kept all rows in its database. A rollback should find them there, so they stay
    /// until the format rules it out. A node that is new, or that has moved rows before, has the directory `cold`, and does not wait.
    pub(crate) fn may_move_rows(&self) -> bool {
        let format = self.identity().format;
        format >= MOVES_FORMAT || (format >= COLD_FORMAT && self.path.join(COLD_DIRECTORY).exists())
    }

    /// Keeps out the versions that would go on with a shared database. A log in this database must still be copied.
    pub(crate) fn note_split(&mut self) -> io::Result<()> {
        let identity = NodeIdentity {
            format: self.identity().format.max(SHARDS_FORMAT),
            ..self.identity().clone()
        };
        self.store(Record { identity, has_database: self.has_log_files(), ..self.record })
    }

    /// From now on, versions that do not know this format refuse the directory.
    pub(crate) fn set_format(&mut self, format: u32) -> io::Result<()> {
        let identity = NodeIdentity { format, ..self.identity().clone() };
        self.store(Record { identity, has_database: true, ..self.record })
    }

    fn store(&mut self, record: Record) -> io::Result<()> {
        store_record(&self.path, &record)?;
        self.record = record;
        Ok(())
    }

    /// Reads the start history. It has its own file, so that a damaged database is not mistaken for an outdated copy of
    /// the data directory.
    pub(crate) fn read_starts(&self) -> Result<StartHistory, StartError> {
        let file = self.database().join(STARTS);
        let starts = match fs::read(&file) {
            Ok(bytes) => StartHistory::decode(&bytes[..]).map_err(io::Error::other),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(StartHistory::default()),
            Err(error) => Err(error),
        };
        starts.map_err(|cause| StartError::Broken { path: file, cause })
    }

    /// Writes and syncs the start history.
    pub(crate) fn write_starts(&self, history: &StartHistory) -> io::Result<()> {
        replace_file(&self.database(), STARTS, &history.encode_to_vec())
    }

    /// Reads the command set that all nodes have confirmed. A missing or damaged file gives 0, which means none.
    pub(crate) fn read_command_set(&self) -> u32 {
        let text = fs::read_to_string(self.path.join(COMMAND_SET)).unwrap_or_default();
        text.parse().unwrap_or(0)
    }

    /// Writes and syncs the command set that all nodes have confirmed.
    pub(crate) fn write_command_set(&self, command_set: u32) -> io::Result<()> {
        replace_file(&self.path, COMMAND_SET, command_set.to_string().as_bytes())
    }

    pub(crate) fn identity(&self) -> &NodeIdentity {
        &self.record.identity
    }

    /// Whether the directory has ever got a new cluster id.
    pub(crate) fn is_copy(&self) -> bool {
        self.record.is_copy
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn database(&self) -> PathBuf {
        self.path.join(DATABASE_DIRECTORY)
    }

    /// Path of the file that records how far each Raft log was synced.
    pub(crate) fn log_ends(&self) -> PathBuf {
        self.database().join(LOG_ENDS)
    }

    pub(crate) fn snapshots(&self) -> PathBuf {
        self.path.join("snap")
    }
}

/// A data directory that a restore fills. If the value is dropped before [`RestoredDir::finish`], the files are deleted.
pub(crate) struct RestoredDir {
    path: PathBuf,
    is_finished: bool,
    _lock: File,
}

impl RestoredDir {
    /// Locks a directory that contains no node. Deletes the files of an interrupted restore.
    pub(crate) fn begin(path: &Path) -> Result<Self, StartError> {
        let lock = lock_directory(path)?;
        let contains = |name| path.join(name).exists();
        let has_data =
            [DATABASE_DIRECTORY, COLD_DIRECTORY, LOG_DIRECTORY].into_iter().any(contains);
        if has_node(path) || has_data && !contains(RESTORE_DIRECTORY) {
            return Err(StartError::NotEmpty { path: path.to_owned() });
        }
        let directory = Self { path: path.to_owned(), is_finished: false, _lock: lock };
        let prepare = || {
            fs::create_dir_all(directory.temporary_directory())?;
            sync_dir(path)?;
            let _ = fs::remove_file(path.join(JOINING));
            directory.remove(&[DATABASE_DIRECTORY, COLD_DIRECTORY, LOG_DIRECTORY])
        };
        prepare().map_err(directory_error(path))?;
        Ok(directory)
    }

    pub(crate) fn temporary_directory(&self) -> PathBuf {
        self.path.join(RESTORE_DIRECTORY)
    }

    /// Stores the identity. The database and the log must be synced.
    pub(crate) fn finish(&mut self, identity: NodeIdentity) -> io::Result<()> {
        // Without this file, the first start would accept damaged rows.
        LogEnds::default().create(&self.path.join(DATABASE_DIRECTORY).join(LOG_ENDS))?;
        store_record(&self.path, &Record { identity, has_database: true, is_copy: false })?;
        self.is_finished = true;
        self.remove(&[RESTORE_DIRECTORY])
    }

    fn remove(&self, directories: &[&str]) -> io::Result<()> {
        let directories = directories.iter().map(|name| self.path.join(name));
        directories.filter(|directory| directory.exists()).try_for_each(platform::remove_dir_all)
    }
}

impl Drop for RestoredDir {
    fn drop(&mut self) {
        if !self.is_finished {
            // After an error, the mark of the unfinished restore remains, so no node starts with these files.
            let _ = self.remove(&[
                DATABASE_DIRECTORY,
                COLD_DIRECTORY,
                LOG_DIRECTORY,
                RESTORE_DIRECTORY,
            ]);
        }
    }
}

/// Creates and locks a data directory. The lock ends when the returned file is dropped.
fn lock_directory(path: &Path) -> Result<File, StartError> {
    fs::create_dir_all(path).map_err(directory_error(path))?;
    let lock_path = path.join("lock");
    let lock = files::open(&lock_path, OpenOptions::new().create(true).truncate(false).write(true));
    let lock = lock.map_err(directory_error(&lock_path))?;
    platform::try_lock(&lock).map_err(|error| match error {
        TryLockError::WouldBlock => StartError::InUse { path: path.to_owned() },
        TryLockError::Error(cause) => StartError::Directory { path: lock_path, cause },
    })?;
    super::private_files::tighten(path).map_err(directory_error(path))?;
    Ok(lock)
}

fn directory_error(path: &Path) -> impl FnOnce(io::Error) -> StartError {
    move |cause| match is_full(&cause) {
        true => StartError::Full { path: path.to_owned() },
        false => StartError::Directory { path: path.to_owned(), cause },
    }
}

/// Returns an error if the search for a missing file has found one.
fn check_files(path: &Path, missing: io::Result<Option<PathBuf>>) -> Result<(), StartError> {
    match missing {
        Ok(None) => Ok(()),
        Ok(Some(missing)) => Err(StartError::Incomplete { path: path.to_owned(), missing }),
        Err(cause) => Err(StartError::Broken { path: path.to_owned(), cause }),
    }
}

/// Gives copied data directories of one cluster a new cluster id, so that their nodes form a separate cluster. Returns the
/// new identities of the nodes.
pub fn set_cluster_id(
    directories: &[PathBuf],
    cluster: u128,
) -> Result<Vec<NodeIdentity>, StartError> {
    let mut opened: Vec<DataDir> = Vec::new();
    for path in directories {
        let Some(identity) = DataDir::read_identity(path)? else {
            let cause = io::Error::new(io::ErrorKind::NotFound, "it contains no node");
            return Err(StartError::Directory { path: path.clone(), cause });
        };
        let expected = opened.first().map_or(&identity, DataDir::identity).cluster.clone();
        opened.push(DataDir::open(path, NodeIdentity { cluster: expected, ..identity })?);
    }
    for DataDir { path, record, .. } in &mut opened {
        record.identity.cluster = format!("{cluster:032x}");
        record.is_copy = true;
        store_record(path, record)
            .map_err(|cause| StartError::Directory { path: path.clone(), cause })?;
    }
    Ok(opened.iter().map(|directory| directory.identity().clone()).collect())
}

fn check_identity(
    path: &Path,
    found: &NodeIdentity,
    wanted: &NodeIdentity,
) -> Result<(), StartError> {
    let path = path.to_owned();
    if found.node != wanted.node {
        return Err(StartError::OtherNode { path, found: found.node, wanted: wanted.node });
    }
    if found.cluster != wanted.cluster {
        let (found, wanted) = (found.cluster.clone(), wanted.cluster.clone());
        return Err(StartError::OtherCluster { path, found, wanted });
    }
    if found.partitions != wanted.partitions {
        let (found, wanted) = (found.partitions, wanted.partitions);
        return Err(StartError::OtherPartitions { path, found, wanted });
    }
    Ok(())
}

/// Writes and syncs the record in a data directory that may be new.
fn store_record(directory: &Path, record: &Record) -> io::Result<()> {
    write_record(directory, record)?;
    sync_data_dir(directory)
}

/// Syncs the names in a data directory, and the name of the directory itself.
fn sync_data_dir(directory: &Path) -> io::Result<()> {
    sync_dir(directory)?;
    match directory
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .map_or(Ok(()), sync_dir)
    {
        // A user may create `C:\data`, but lacks the right to write that a sync of `C:\` needs.
        Err(error) if cfg!(windows) && error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        synced => synced,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: &str = "00112233445566778899aabbccddeeff";

    fn wanted() -> NodeIdentity {
        NodeIdentity {
            format: SHARDS_FORMAT,
            cluster: CLUSTER.to_owned(),
            node: 1,
            partitions: 8,
            incarnation: 0xab,
            joined: false,
        }
    }

    fn open(path: &Path) -> Result<DataDir, StartError> {
        DataDir::open(path, wanted())
    }

    /// Returns the names and contents of all files in a directory. Tests use them to check that a refused start changes
    /// nothing.
    fn contents(path: &Path) -> Vec<(PathBuf, Vec<u8>)> {
        let mut files: Vec<_> = fs::read_dir(path)
            .unwrap()
            .map(|entry| entry.unwrap().path())
            .map(|path| (path.clone(), fs::read(&path).unwrap()))
            .collect();
        files.sort();
        files
    }

    #[test]
    fn the_identity_is_written_once_and_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("data");
        assert_eq!(DataDir::read_identity(&path).unwrap(), None);
        assert_eq!(open(&path).unwrap().identity(), &wanted());
        let again = DataDir::open(&path, NodeIdentity { incarnation: 7, ..wanted() }).unwrap();
        assert_eq!(again.identity(), &wanted());
        assert_eq!(DataDir::read_identity(&path).unwrap(), Some(wanted()));
        assert_eq!(
            fs::read_to_string(path.join("node")).unwrap(),
            "{\n  \"format\": 4,\n  \"cluster\": \"00112233445566778899aabbccddeeff\",\n  \"node\": 1,\n  \"partitions\": 8,\n  \"incarnation\": \"00000000000000ab\",\n  \"joined\": false,\n  \"has_database\": false,\n  \"checksum\": 4120405373\n}\n"
        );
    }

    #[test]
    fn a_directory_without_its_database_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let missing_file_of = |path: &Path| match open(path).unwrap_err() {
            StartError::Incomplete { missing, .. } => missing,
            other => panic!("{other}"),
        };
        drop(open(dir.path()).unwrap());
        // The previous start ended before it had created the database. So this start is allowed without a database.
        let mut directory = open(dir.path()).unwrap();
        fs::create_dir_all(directory.database().join("1")).unwrap();
        fs::write(directory.database().join("1/db"), "rows").unwrap();
        fs::write(directory.database().join("current"), "1").unwrap();
        directory.note_database().unwrap();
        drop(directory);
        assert_eq!(missing_file_of(dir.path()), dir.path().join("log/manifest"));
        segments::SegmentLog::create(&dir.path().join("log"), 100).unwrap();
        drop(open(dir.path()).unwrap());
        fs::remove_file(dir.path().join("sled/1/db")).unwrap();
        assert_eq!(missing_file_of(dir.path()), dir.path().join("sled/1/db"));
        fs::remove_dir_all(dir.path().join("sled")).unwrap();
        assert_eq!(missing_file_of(dir.path()), dir.path().join("sled"));

        // Old versions did not write the field `has_database`. They always created the database immediately, so the
        // database must exist.
        let text = fs::read_to_string(dir.path().join("node")).unwrap();
        let older = text.split_once(",\n  \"has_database\": true").unwrap().0.to_owned() + "}";
        fs::write(dir.path().join("node"), older).unwrap();
        assert_eq!(missing_file_of(dir.path()), dir.path().join("sled"));
    }

    #[test]
    fn the_start_history_is_read_back() {
        let dir = tempfile::tempdir().unwrap();
        let directory = open(dir.path()).unwrap();
        fs::create_dir(directory.database()).unwrap();
        let mut history = directory.read_starts().unwrap();
        assert_eq!(history.starts, 0);
        history.add(7);
        directory.write_starts(&history).unwrap();
        assert_eq!(directory.read_starts().unwrap(), history);
    }

    #[test]
    fn a_second_process_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path()).unwrap();
        let error = open(dir.path()).unwrap_err();
        assert!(matches!(error, StartError::InUse { .. }), "{error}");
        drop(first);
        open(dir.path()).unwrap();
    }

    #[test]
    fn a_directory_with_another_identity_is_refused_and_not_changed() {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path()).unwrap());
        let before = contents(dir.path());
        let refused =
            |wanted: NodeIdentity| DataDir::open(dir.path(), wanted).unwrap_err().to_string();
        let error = refused(NodeIdentity { partitions: 16, ..wanted() });
        assert!(error.starts_with("--partitions is 16, but the data directory"), "{error}");
        assert!(error.contains("has 8 partitions"), "{error}");
        let error = refused(NodeIdentity { node: 2, ..wanted() });
        assert!(error.contains("belongs to node 1, not to node 2"), "{error}");
        let error = refused(NodeIdentity { cluster: "ff".repeat(16), ..wanted() });
        assert!(error.contains(&format!("belongs to cluster {CLUSTER}")), "{error}");
        assert_eq!(contents(dir.path()), before);
    }

    #[test]
    fn copied_directories_of_one_cluster_get_a_new_cluster_id() {
        let dir = tempfile::tempdir().unwrap();
        let directories = [1, 2].map(|node| dir.path().join(node.to_string()));
        for (directory, node) in directories.iter().zip(1..) {
            drop(DataDir::open(directory, NodeIdentity { node, ..wanted() }).unwrap());
        }
        let new = format!("{:032x}", 7);
        let changed = set_cluster_id(&directories, 7).unwrap();
        assert_eq!(changed.iter().map(|it| it.node).collect::<Vec<_>>(), [1, 2]);
        for (directory, identity) in directories.iter().zip(changed) {
            assert_eq!(identity.cluster, new);
            assert_eq!(DataDir::read_identity(directory).unwrap(), Some(identity));
        }

        // Nothing is changed if one of the directories belongs to another cluster, is in use, or has no node.
        let other = dir.path().join("3");
        let in_use = DataDir::open(&other, NodeIdentity { node: 3, ..wanted() }).unwrap();
        let refused = |directory: &Path| {
            let directories = [directories[0].clone(), directory.to_owned()];
            let error = set_cluster_id(&directories, 8).unwrap_err().to_string();
            let kept = DataDir::read_identity(&directories[0]).unwrap().unwrap();
            assert_eq!(kept.cluster, new);
            error
        };
        assert!(refused(&other).contains("in use by another process"));
        drop(in_use);
        assert!(refused(&other).contains(&format!("belongs to cluster {CLUSTER}")));
        assert!(refused(&dir.path().join("4")).contains("contains no node"));
    }

    #[test]
    fn a_newer_format_is_refused_whatever_its_other_fields_are() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("node"), r#"{"format": 11, "name": "x"}"#).unwrap();
        let error = open(dir.path()).unwrap_err();
        assert!(matches!(error, StartError::NewerFormat { found: 11, known: 10, .. }), "{error}");
    }

    #[test]
    fn no_flipped_bit_changes_the_identity() {
        let dir = tempfile::tempdir().unwrap();
        drop(open(dir.path()).unwrap());
        let (file, intact) = (dir.path().join("node"), contents(dir.path()));
        let text = fs::read(&file).unwrap();
        for bit in 0..text.len() * 8 {
            let mut damaged = text.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            fs::write(&file, damaged).unwrap();
            assert_eq!(DataDir::read_identity(dir.path()).unwrap(), Some(wanted()), "bit {bit}");
        }
        drop(open(dir.path()).unwrap());
        assert_eq!(contents(dir.path()), intact);
    }

    #[test]
    fn a_broken_or_missing_identity_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("node"), "{").unwrap();
        assert!(matches!(open(dir.path()).unwrap_err(), StartError::Identity { .. }));
        fs::remove_file(dir.path().join("node")).unwrap();
        fs::create_dir(dir.path().join("sled")).unwrap();
        assert!(matches!(open(dir.path()).unwrap_err(), StartError::Identity { .. }));
    }

    #[test]
    fn an_error_names_the_directory_that_cannot_be_created() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("file"), "").unwrap();
        let error = open(&dir.path().join("file/data")).unwrap_err();
        assert!(matches!(error, StartError::Directory { .. }), "{error}");
        assert!(error.to_string().contains("file/data"), "{error}");
    }
}
