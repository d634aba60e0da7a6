//! The directory of one chain: finds, reads and deletes its files.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use anyhow::anyhow;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};

use super::file::{Defect, FileSummary, HEADER_BYTES, LogFile, RestorePoint};
use crate::buckets::is_archived;
use crate::location::Location;
use crate::manifest::{CLOCK_TOLERANCE_MILLIS, ChainLink, LastFile, format_millis};

/// A quiet cluster writes many small files, so the latency of a bucket would decide the time of a restore.
const PARALLEL_DOWNLOADS: usize = 8;

/// Returns a name such as `chain_9f3a01bc_5e0c77d2`. Like that of a backup, it has the random number of the cluster.
pub(super) fn chain_name(origin: u32, random: u32) -> String {
    format!("chain_{origin:08x}_{random:08x}")
}

/// Returns the random number of the cluster if the directory is a chain.
pub(crate) fn chain_origin(directory: &Location) -> Option<u32> {
    let (origin, _) = directory.name().strip_prefix("chain_")?.split_once('_')?;
    u32::from_str_radix(origin, 16).ok()
}

pub(super) fn file_name(number: u64) -> String {
    format!("{number:010}.log")
}

/// A chain with the files that it had when it was opened.
#[derive(Clone)]
pub struct Chain {
    pub directory: Location,
    /// The size of each file, by its number.
    sizes: BTreeMap<u64, u64>,
}

/// How far a chain leads from a base.
pub(crate) struct Reach {
    /// `None` if no restore point follows the base.
    pub(crate) restore_point: Option<RestorePoint>,
    pub(crate) end: End,
}

/// Why a chain leads no further.
pub(crate) enum End {
    /// The chain ends, or its next restore point is after the wanted time.
    NoFurtherRestorePoint,
    NewStreak,
    /// The file with this number is of no use.
    Defect(u64, Defect),
}

impl Chain {
    pub(crate) async fn open(directory: Location) -> anyhow::Result<Chain> {
        let numbered =
            |(name, size): (String, u64)| Some((name.strip_suffix(".log")?.parse().ok()?, size));
        let sizes = directory.files().await?.into_iter().filter_map(numbered).collect();
        Ok(Chain { directory, sizes })
    }

    /// The number of the last file, or 0.
    pub(crate) fn last(&self) -> u64 {
        self.sizes.keys().next_back().copied().unwrap_or(0)
    }

    pub(crate) fn bytes(&self, numbers: RangeInclusive<u64>) -> u64 {
        numbers.filter_map(|number| self.sizes.get(&number)).sum()
    }

    /// The first file that a base needs and that does not exist.
    pub(crate) fn first_missing(&self, after_file: u64) -> Option<u64> {
        if self.last() < after_file {
            return Some(after_file);
        }
        (after_file + 1..self.last()).find(|number| !self.sizes.contains_key(number))
    }

    /// Reads only the header of a file.
    pub(super) async fn summary(&self, number: u64) -> anyhow::Result<Result<FileSummary, Defect>> {
        let read = match self.sizes.get(&number) {
            None => Ok(None),
            Some(..=HEADER_BYTES) => self.directory.read(&file_name(number)).await,
            Some(_) => self.directory.read_range(&file_name(number), Some(0..HEADER_BYTES)).await,
        };
        let content = match read {
            Err(error) if is_archived(&error) => return Ok(Err(Defect::Archived)),
            read => read?,
        };
        Ok(self.parse(number, content).map(|file| file.summary().clone()))
    }

    /// The time of a base in the order of this chain. A clock that is behind must not put a base before the restore points that it contains.
    pub(crate) async fn millis_of(&self, base: &ChainLink) -> i64 {
        let mut millis = base.millis;
        // The chain can get further files between the choice of `after_file` and the cut of the base.
        for number in base.after_file.. {
            // A restore of the base does not need these files, so they may be missing or unreadable.
            let Ok(Ok(summary)) = self.summary(number).await else { break };
            let is_in_base =
                summary.streak <= base.after_file && is_before(&summary.indexes, &base.indexes);
            if number > base.after_file && !is_in_base {
                break;
            }
            millis = summary
                .restore_point
                .map_or(millis, |restore_point| restore_point.millis.max(millis));
        }
        millis
    }

    /// Like [`Chain::millis_of`], but returns `None` if the clock of the base was far behind a restore point that it contains.
    pub(crate) async fn credible_millis(&self, base: &ChainLink) -> Option<i64> {
        let millis = self.millis_of(base).await;
        (millis <= base.millis + CLOCK_TOLERANCE_MILLIS).then_some(millis)
    }

    /// Finds the first restore point after `base`. `known` is any restore point after it.
    pub(super) async fn first_restore_point(
        &self,
        base: &ChainLink,
        known: &RestorePoint,
    ) -> RestorePoint {
        for number in base.after_file + 1..known.file {
            // The verification and the restore report an unreadable file.
            let Ok(Ok(summary)) = self.summary(number).await else { break };
            if let Some(first) = summary.restore_point.filter(|it| it.follows(base)) {
                return first;
            }
        }
        known.clone()
    }

    /// Whether this is the last file of the chain. Of an archived file, only the number is known.
    pub(super) async fn ends_with(&self, file: &LastFile) -> anyhow::Result<bool> {
        Ok(match self.summary(self.last()).await? {
            Ok(summary) => summary.as_last_file() == *file,
            Err(Defect::Archived) => self.last() == file.number,
            Err(_) => false,
        })
    }

    /// Downloads files, and returns them in order, each with its number.
    pub(crate) fn download(
        &self,
        numbers: RangeInclusive<u64>,
    ) -> BoxStream<'_, anyhow::Result<(u64, Result<LogFile, Defect>)>> {
        let download = move |number| async move {
            // A task of its own goes on while the caller applies earlier files. Otherwise the request could time out.
            let directory = self.directory.clone();
            let content = tokio::spawn(async move { directory.read(&file_name(number)).await });
            Ok((number, self.parse(number, content.await??)))
        };
        stream::iter(numbers).map(download).buffered(PARALLEL_DOWNLOADS).boxed()
    }

    fn parse(&self, number: u64, content: Option<Bytes>) -> Result<LogFile, Defect> {
        let file = LogFile::parse(&content.ok_or(Defect::Missing)?)?;
        if file.summary().number != number || file.summary().chain != self.directory.name() {
            return Err(Defect::Misplaced);
        }
        Ok(file)
    }

    /// Finds the last restore point after `base`, and at or before `millis`. It is a binary search, so it may pass a damaged file.
    pub(crate) async fn reach(&self, base: &ChainLink, millis: i64) -> anyhow::Result<Reach> {
        let mut reached = base.after_file;
        let mut restore_point = None;
        let (mut beyond, mut end) = match self.first_missing(base.after_file) {
            Some(number) => (number, End::Defect(number, Defect::Missing)),
            None => (self.last() + 1, End::NoFurtherRestorePoint),
        };
        while reached + 1 < beyond {
            let middle = reached.midpoint(beyond);
            end = match self.summary(middle).await? {
                Err(defect) => End::Defect(middle, defect),
                Ok(summary) if summary.streak > base.after_file => End::NewStreak,
                Ok(summary)
                    if summary.restore_point.as_ref().is_some_and(|it| it.millis > millis) =>
                {
                    End::NoFurtherRestorePoint
                }
                Ok(summary) => {
                    reached = middle;
                    restore_point = summary.restore_point;
                    continue;
                }
            };
            beyond = middle;
        }
        Ok(Reach {
            restore_point: restore_point.filter(|restore_point| restore_point.follows(base)),
            end,
        })
    }

    /// The error for a file that is of no use. `last_millis` is the last restore point that does not need the file.
    pub(crate) fn broken(&self, number: u64, defect: &Defect, last_millis: i64) -> anyhow::Error {
        let time = format_millis(last_millis);
        anyhow!(
            "the file {}/{} {defect}; the last restore point before it is {time}, which a restore reaches with --at {time}",
            self.directory,
            file_name(number)
        )
    }

    pub(crate) async fn delete_before(&self, number: u64) -> anyhow::Result<()> {
        let names = self.sizes.range(..number).map(|(number, _)| file_name(*number));
        self.directory.delete_files(names.collect()).await
    }

    pub(crate) async fn delete(&self) -> anyhow::Result<()> {
        self.directory.delete(&file_name(self.last())).await
    }
}

impl RestorePoint {
    /// Whether the restore point has a later state than this base. The first files after a base may have earlier restore points.
    pub(crate) fn follows(&self, base: &ChainLink) -> bool {
        is_before(&base.indexes, &self.indexes)
    }
}

/// Compares two states by the log indexes of their groups.
fn is_before(earlier: &[u64], later: &[u64]) -> bool {
    earlier != later && earlier.iter().zip(later).all(|(earlier, later)| earlier <= later)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::continuous::file::encode;
    use crate::encryption::PublicKeys;

    /// The backup begins after file 1. The clock is ahead for file 2, and goes back before the cut of the backup.
    #[tokio::test]
    async fn a_base_is_never_before_a_restore_point_that_it_contains() {
        let directory = tempfile::tempdir().unwrap();
        let name = chain_name(1, 1);
        let location = Location::parse(directory.path().to_str().unwrap()).unwrap().child(&name);
        for (number, millis) in [(1, 100), (2, 9000), (3, 9500)] {
            let (chain, indexes) = (name.clone(), vec![10 * number]);
            let restore_point = RestorePoint {
                file: number,
                millis,
                command_time: 0,
                indexes: indexes.clone(),
                state_hashes: vec![0],
            };
            let summary = FileSummary {
                chain,
                number,
                streak: 1,
                indexes,
                restore_point: Some(restore_point),
                ..FileSummary::default()
            };
            let content = encode(summary, Vec::new(), &PublicKeys::default()).unwrap();
            location.create(&file_name(number), content).await.unwrap();
        }
        let chain = Chain::open(location).await.unwrap();
        let base = |index| ChainLink {
            after_file: 1,
            millis: 200,
            indexes: vec![index],
            ..ChainLink::default()
        };
        assert_eq!(chain.millis_of(&base(15)).await, 200);
        assert_eq!(chain.millis_of(&base(25)).await, 9000);
    }
}
