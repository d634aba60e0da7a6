//! Finds damaged cold files, and saves what is readable.
//!
//! A start reads only the end of each file, so damage can show at any later time. The group then stops its moves and merges, and
//! serves all rows that it can read. If a command needs a damaged block, the process ends. It first *marks* the file, so that the
//! next start reads all of it, and refuses the replica instead of meeting the same command again.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::ColdTier;
use super::file::ColdFile;
use super::group::{ColdGroup, RunWriter, id_of};
use super::lost::LostDirectory;
use super::manifest;
use super::runs::{ColdRows, MergedEntries};
use crate::hash::mix;
use crate::store::files::{self, sync_dir};
use crate::store::state::checksum::RowSum;
use crate::store::{damaged, is_damaged, keys};

/// The mark of the file `7` is the empty file `7.suspect`.
const MARK: &str = "suspect";
/// A process reads each file once, and again after this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(7 * 24 * 3600);
/// A damaged file is read again after this time, because the damage may have been one wrong read.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

impl ColdTier {
    /// Reads one file that is due for a check, and returns its size. A node that restarts often must reach all files too, so
    /// `seed` decides about their order.
    pub(crate) fn check_next_file(&self, seed: u64) -> Option<u64> {
        let is_due = |file: &&Arc<ColdFile>| {
            let interval = file.damage().map_or(CHECK_INTERVAL, |_| RECHECK_INTERVAL);
            file.checked.lock().is_none_or(|it| it.elapsed() > interval)
        };
        let all: Vec<_> = self.groups.iter().map(ColdGroup::rows).collect();
        let due = all.iter().flat_map(|rows| rows.files()).filter(is_due);
        // Damaged files come first, because they pause the retention.
        let file = due.min_by_key(|file| (file.damage().is_none(), mix(seed ^ file.record.id)));
        let file = Arc::clone(file?);
        drop(all);
        // The file remembers its damage.
        if let Err(error) = file.check()
            && !is_damaged(&error)
        {
            tracing::warn!(path = %file.path().display(), %error, "cannot check a cold file");
        }
        Some(file.record.file_bytes)
    }
}

impl ColdGroup {
    /// A part of a sentence that names the known damage.
    pub(crate) fn damage(&self) -> Option<String> {
        let of_file = || self.rows().files().find_map(|file| file.damage());
        self.damage.lock().clone().or_else(of_file)
    }

    pub(crate) fn report_damage(&self, reason: &str) {
        self.damage.lock().get_or_insert_with(|| reason.to_owned());
    }

    /// Whether moves and merges may run.
    pub(super) fn may_change(&self) -> bool {
        self.is_checked.load(Ordering::SeqCst) && self.damage().is_none()
    }

    /// Makes the next start check the files that are known to be damaged.
    pub(crate) fn mark_damaged_files(&self) -> io::Result<()> {
        for file in self.rows().files().filter(|file| file.damage().is_some()) {
            files::create(&file.path().with_extension(MARK))?;
            sync_dir(&self.directory)?;
        }
        Ok(())
    }

    /// Checks the marked files, and returns the rows. They stay the same until [`ColdGroup::end_check`].
    ///
    /// # Errors
    /// The manifest or a file is damaged.
    pub(crate) fn begin_check(&self) -> io::Result<Arc<ColdRows>> {
        let _change = self.stop_moves();
        let (rows, mut marks) = (self.rows(), self.paths()?);
        marks.retain(|path| is_mark(path));
        let marked: Vec<u64> = marks.iter().filter_map(|path| id_of(path)).collect();
        let is_marked = |file: &&Arc<ColdFile>| marked.contains(&file.record.id);
        rows.files().filter(is_marked).try_for_each(|file| file.check())?;
        self.damage().map_or(Ok(rows), |reason| Err(damaged(reason)))
    }

    /// Records that the rows have matched their checksum. So the manifest is right, and the other files are useless.
    pub(crate) fn end_check(&self) -> io::Result<()> {
        if let Some(change) = self.change_if_used() {
            // After a crash, the copy of the manifest can still list such files.
            change.commit(ColdRows::clone(&self.rows()))?;
            // The operator may have put a missing file back, and it is the only copy of its rows.
            if LostDirectory::has_files_of(self) {
                let files = change.unlisted_files()?.into_iter().filter(|path| !is_mark(path));
                LostDirectory::of(self).keep(files)?;
            }
            change.remove_unlisted_files()?;
        }
        self.is_checked.store(true, Ordering::SeqCst);
        Ok(())
    }

    /// A part of a sentence that names the manifest, if the group has files without one. An interrupted first move leaves the
    /// same, so this only explains rows that are missing.
    pub(crate) fn missing_manifest(&self) -> Option<String> {
        let has_files = self.paths().is_ok_and(|paths| !paths.is_empty());
        let [path, copy] =
            has_files.then(|| manifest::paths(&self.change().database, self.number))?;
        let is_missing = !path.exists() && !copy.exists();
        is_missing.then(|| format!("the file {} and its copy are missing", path.display()))
    }

    /// Reads all files, and drops the entries that are unreadable. This is the last resort of a node without a backup.
    ///
    /// Each file that the group uses no more goes to the directory `lost`, because a person may still rescue something from it.
    pub(crate) fn drop_damaged_entries(&self) -> io::Result<()> {
        let change = self.change();
        let lost = LostDirectory::of(self);
        if let Some(reason) = self.damage.lock().take() {
            tracing::error!(partition = self.number, reason, "dropped all cold rows");
            lost.keep(manifest::paths(&change.database, self.number))?;
        }
        let old = self.rows();
        if let Some(rows) = self.readable_rows(&old)? {
            // Only this manifest says where a missing file belongs, should it turn up. Its copy stays until the commit.
            let [manifest, _copy] = manifest::paths(&change.database, self.number);
            lost.keep([manifest])?;
            change.commit(rows)?;
            // Otherwise they would be deleted with `old`.
            old.files().for_each(|file| file.set_listed(true));
        }
        drop(old);
        lost.keep(change.unlisted_files()?.into_iter().filter(|path| !is_mark(path)))
    }

    /// Copies the readable entries of the damaged files. Returns `None` if all files are intact.
    fn readable_rows(&self, old: &ColdRows) -> io::Result<Option<ColdRows>> {
        let mut rows = old.clone();
        let mut has_dropped = false;
        for run in &mut rows.runs {
            let mut writer = RunWriter::new(self, &|_| Ok(()));
            for file in &run.files {
                match file.check() {
                    Ok(()) => writer.add_file(file)?,
                    Err(error) if is_damaged(&error) => {
                        self.copy_readable_entries(file, &mut writer)?;
                        has_dropped = true;
                    }
                    Err(error) => return Err(error),
                }
            }
            run.files = writer.finish()?;
        }
        if !has_dropped {
            return Ok(None);
        }
        rows.live = sum_of_live_rows(&rows)?;
        for merge in rows.runs.iter_mut().filter_map(|run| run.merge.as_mut()) {
            merge.expected = None;
        }
        Ok(Some(rows))
    }

    fn copy_readable_entries(&self, file: &ColdFile, writer: &mut RunWriter<'_>) -> io::Result<()> {
        let (record, (before, after)) = (&file.record, file.readable_entries());
        let from = before.last().map_or(&*record.first_key, |entry| &entry.key);
        let to = after.first().map_or(&*record.last_key, |entry| &entry.key);
        let lost = record.sum.checksum.keys.saturating_sub((before.len() + after.len()) as u64);
        tracing::error!(
            partition = self.number,
            path = %file.path().display(),
            records = lost,
            from = %from.escape_ascii(),
            to = %to.escape_ascii(),
            "dropped the unreadable records of a cold file, which lay between these keys"
        );
        before.iter().chain(&after).try_for_each(|entry| writer.add(&entry.key, &entry.value))
    }
}

fn is_mark(path: &Path) -> bool {
    path.extension().is_some_and(|it| it == MARK)
}

fn sum_of_live_rows(rows: &ColdRows) -> io::Result<RowSum> {
    let mut entries = MergedEntries::new(&rows.runs, &[], keys::STATE_END)?;
    let mut sum = RowSum::default();
    while let Some(entry) = entries.next()? {
        if !entry.value.is_empty() {
            sum.add(&entry.key, &entry.value);
        }
    }
    Ok(sum)
}
