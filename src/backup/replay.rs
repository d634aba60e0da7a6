//! Applies the files of a chain during a restore, and compares the result with the state that the cluster had.

use anyhow::Context as _;
use durahub_cluster::backup::replay::Replay;
use durahub_cluster::backup::restore::RestorePoint;
use futures::TryStreamExt as _;
use ring::digest::{SHA256, digest};
use tokio::task::spawn_blocking;

use super::choice::LogToApply;
use super::continuous::file::Defect;
use super::encryption::SecretKeys;
use super::manifest::id_of;
use super::progress::Progress;

impl LogToApply {
    /// Returns the point at which the new cluster begins. Its id depends on the restore point, so nodes with different restore points
    /// refuse each other.
    pub(crate) fn restore_point(&self, partitions: u32) -> RestorePoint {
        let restore_point = &self.restore_point;
        let text = format!("{} {} {}", self.base.chain, restore_point.file, restore_point.millis);
        RestorePoint {
            backup_id: id_of(digest(&SHA256, text.as_bytes())),
            partitions,
            log_index: restore_point.indexes.iter().copied().max().unwrap_or(0),
            time: restore_point.command_time,
        }
    }

    /// Leads a replay from the base to the restore point.
    pub(crate) async fn apply(
        &self,
        mut replay: Replay,
        keys: Option<SecretKeys>,
        report: fn(&str),
    ) -> anyhow::Result<Replay> {
        let Self { chain, base, restore_point } = self;
        let numbers = base.after_file + 1..=restore_point.file;
        let progress = Progress::new("applied", "log", chain.bytes(numbers.clone()), report);
        let mut files = chain.download(numbers);
        let mut reached = base.millis;
        while let Some((number, file)) = files.try_next().await? {
            let broken = move |defect| chain.broken(number, &defect, reached);
            let file = file.map_err(broken)?;
            let restore_point = file
                .summary()
                .own_restore_point()
                .filter(|restore_point| restore_point.follows(base))
                .cloned();

            let keys = keys.clone();
            let entries =
                spawn_blocking(move || file.entries(keys.as_ref())).await?.map_err(broken)?;
            let applied = spawn_blocking(move || replay.apply(&entries).map(|()| replay)).await?;
            replay = applied
                .with_context(|| format!("cannot apply file {number} of {}", chain.directory))?;

            if let Some(restore_point) = restore_point {
                let mut hashes = replay.state_hashes().into_iter().zip(restore_point.state_hashes);
                if let Some(group) = hashes.position(|(own, stored)| own != stored) {
                    return Err(broken(Defect::OtherState(group)));
                }
                reached = restore_point.millis;
            }
            progress.add(chain.bytes(number..=number) as usize);
        }
        Ok(replay)
    }
}
