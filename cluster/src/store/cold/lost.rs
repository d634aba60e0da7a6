//! The directory `lost` beside those of the groups. It has the files that a last resort has dropped, until an operator deletes them.

use std::path::PathBuf;
use std::{fs, io};

use super::group::ColdGroup;
use crate::platform;
use crate::store::files::sync_dir;

/// The place for the files of one group and one last resort, such as `lost/3-1`. A later one can drop files with the same names.
pub(super) struct LostDirectory {
    group: u32,
    path: PathBuf,
}

impl LostDirectory {
    pub(super) fn of(group: &ColdGroup) -> Self {
        let mut paths = (1..=u32::MAX).map(|number| path_of(group, number));
        Self { group: group.number, path: paths.find(|path| !path.exists()).unwrap_or_default() }
    }

    /// Whether a last resort has dropped files of the group, and the operator has not given them up yet.
    pub(super) fn has_files_of(group: &ColdGroup) -> bool {
        path_of(group, 1).exists()
    }

    /// Renames these files into the directory, and skips the missing ones.
    pub(super) fn keep(&self, files: impl IntoIterator<Item = PathBuf>) -> io::Result<()> {
        for file in files.into_iter().filter(|file| file.exists()) {
            if !self.path.exists() {
                fs::create_dir_all(&self.path)?;
                self.path.ancestors().skip(1).take(2).try_for_each(sync_dir)?;
            }
            let kept = self.path.join(file.file_name().unwrap_or_default());
            platform::rename(&file, &kept)?;
            sync_dir(&self.path)?;
            tracing::error!(
                partition = self.group,
                path = %kept.display(),
                "kept a dropped file; delete it when you have given up its rows"
            );
        }
        Ok(())
    }
}

fn path_of(group: &ColdGroup, number: u32) -> PathBuf {
    group.directory.with_file_name("lost").join(format!("{}-{number}", group.number))
}
