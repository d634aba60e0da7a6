//! Folders of the databases of one node.
//!
//! Each database has a numbered folder. The file `current` contains the number of the database that is in use. This
//! file is replaced by a rename, so it always names a complete database, even after a crash. All other folders can be
//! deleted.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use crate::host;
use crate::store::files::{has_content, sync_dir};

const CURRENT: &str = "current";
const CURRENT_NEW: &str = "current.new";
/// File that contains the rows of a database.
pub(crate) const ROWS: &str = "db";
/// File that records how far each Raft log was synced. See [`LogEnds`](crate::store::log::log_ends::LogEnds).
pub(crate) const LOG_ENDS: &str = "log-ends";
/// File that contains the start history of the node.
pub(crate) const STARTS: &str = "starts";

/// The database folders of one node.
pub(crate) struct DatabaseFolders {
    path: PathBuf,
    current: u64,
}

/// Returns the first missing file of the database in `path`. Changes nothing.
///
/// If files are missing, [`DatabaseFolders::open`] creates an empty database. So this function must be called first if
/// the node already has data.
pub(crate) fn missing_file(path: &Path) -> io::Result<Option<PathBuf>> {
    let current = path.join(CURRENT);
    if !has_content(&current)? {
        return Ok(Some(current));
    }
    let rows = path.join(read_current(path)?.to_string()).join(ROWS);
    Ok((!has_content(&rows)?).then_some(rows))
}

impl DatabaseFolders {
    /// Finds the current database, or creates a folder for the first one. Removes all other databases.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        fs::create_dir_all(path)?;
        let mut databases = Self { path: path.to_owned(), current: 1 };
        match read_current(path) {
            Ok(number) => databases.current = number,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                fs::create_dir_all(databases.current())?;
                databases.switch(1)?;
            }
            Err(error) => return Err(error),
        }
        // A killed process may have switched the database without a sync. Until the sync, the old one is still needed.
        sync_dir(path)?;
        databases.remove_others()?;
        Ok(databases)
    }

    /// Folder of the current database.
    pub(crate) fn current(&self) -> PathBuf {
        self.folder(self.current)
    }

    /// Creates an empty folder for the next database. Returns its number and path.
    pub(crate) fn next(&self) -> io::Result<(u64, PathBuf)> {
        let number = self.current + 1;
        let folder = self.folder(number);
        // A failed compaction can leave this folder with old rows, which must not appear in the new database.
        if folder.exists() {
            fs::remove_dir_all(&folder)?;
        }
        fs::create_dir_all(&folder)?;
        Ok((number, folder))
    }

    /// Makes the database with this number the current one. The change is durable when this method returns.
    ///
    /// # Errors
    /// After an error, it is unknown which database is current after a crash.
    pub(crate) fn switch(&mut self, number: u64) -> io::Result<()> {
        let new = self.path.join(CURRENT_NEW);
        let mut file = File::create(&new)?;
        writeln!(file, "{number}")?;
        host::sync_all(&file)?;
        fs::rename(&new, self.path.join(CURRENT))?;
        sync_dir(&self.path)?;
        self.current = number;
        Ok(())
    }

    /// Removes everything except the current database and the files `current`, `log-ends` and `starts`.
    pub(crate) fn remove_others(&self) -> io::Result<()> {
        let current = self.current.to_string();
        for entry in fs::read_dir(&self.path)? {
            let entry = entry?;
            let name = entry.file_name();
            if name == CURRENT || name == LOG_ENDS || name == STARTS || *name == *current {
                continue;
            }
            if entry.file_type()?.is_dir() {
                fs::remove_dir_all(entry.path())?;
            } else {
                fs::remove_file(entry.path())?;
            }
        }
        Ok(())
    }

    fn folder(&self, number: u64) -> PathBuf {
        self.path.join(number.to_string())
    }
}

/// Reads the number of the current database.
fn read_current(path: &Path) -> io::Result<u64> {
    let name = path.join(CURRENT);
    let text = fs::read_to_string(&name)?;
    text.trim().parse().map_err(|_| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!(
                "{} must contain the number of a database, but contains {text:?}",
                name.display()
            ),
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_keeps_only_the_current_database() {
        let dir = tempfile::tempdir().unwrap();
        let mut databases = DatabaseFolders::open(dir.path()).unwrap();
        assert_eq!(databases.current(), dir.path().join("1"));
        let (number, folder) = databases.next().unwrap();
        fs::write(folder.join("db"), b"new").unwrap();
        // The folder of an unfinished database is emptied before it is used again.
        assert_eq!(fs::read_dir(databases.next().unwrap().1).unwrap().count(), 0);
        // The new database was never made current, so the next start deletes it.
        drop(DatabaseFolders::open(dir.path()).unwrap());
        assert!(!folder.exists());

        databases.next().unwrap();
        fs::write(folder.join("db"), b"new").unwrap();
        databases.switch(number).unwrap();
        fs::write(dir.path().join(CURRENT_NEW), b"half").unwrap();
        fs::write(dir.path().join(LOG_ENDS), b"ends").unwrap();
        let again = DatabaseFolders::open(dir.path()).unwrap();
        assert_eq!(again.current(), folder);
        let names = fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<_> = names.collect();
        names.sort();
        assert_eq!(names, ["2", "current", "log-ends"]);
    }

    #[test]
    fn missing_file_names_the_first_missing_file() {
        let dir = tempfile::tempdir().unwrap();
        let missing = || missing_file(dir.path()).unwrap().map(|it| it.display().to_string());
        let path = |name: &str| Some(dir.path().join(name).display().to_string());
        assert_eq!(missing(), path("current"));
        let databases = DatabaseFolders::open(dir.path()).unwrap();
        assert_eq!(missing(), path("1/db"));
        fs::write(databases.current().join("db"), b"").unwrap();
        assert_eq!(missing(), path("1/db"), "an empty file counts as missing");
        fs::write(databases.current().join("db"), b"rows").unwrap();
        assert_eq!(missing(), None);
        fs::remove_file(dir.path().join(CURRENT)).unwrap();
        assert_eq!(missing(), path("current"));
        // A database file outside the numbered folders is ignored.
        fs::write(dir.path().join(ROWS), b"stray").unwrap();
        assert_eq!(missing(), path("current"));
        fs::write(dir.path().join(CURRENT), "2\n").unwrap();
        assert_eq!(missing(), path("2/db"));
    }

    #[test]
    fn misplaced_file_does_not_replace_the_current_database() {
        let dir = tempfile::tempdir().unwrap();
        let rows = DatabaseFolders::open(dir.path()).unwrap().current().join(ROWS);
        fs::write(&rows, b"rows").unwrap();
        fs::write(dir.path().join(ROWS), b"stray").unwrap();
        assert_eq!(missing_file(dir.path()).unwrap(), None);
        DatabaseFolders::open(dir.path()).unwrap();
        assert_eq!(fs::read(&rows).unwrap(), b"rows");
    }

    #[test]
    fn invalid_database_number_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(CURRENT), "one").unwrap();
        let error = DatabaseFolders::open(dir.path()).map(|_| ()).unwrap_err().to_string();
        assert!(error.contains("must contain the number of a database"), "{error}");
    }
}
