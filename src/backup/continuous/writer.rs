//! Reads the entries of all groups, and stores them as the files of a chain.
//!
//! A file takes three steps: the cluster records its [`FileSummary`], the node uploads it, and the cluster records it as stored. So
//! after an error or a change of the leader, the last file of the location is one of the two in the record. If it is
//! another, a different data directory has written it, and this cluster begins a chain of its own. If there is none, the
//! location may only be away, and the node waits for it.

use std::time::Duration;

use anyhow::{bail, ensure};
use durahub_base::telemetry::metrics::{BACKUP_GAPS, BACKUP_LOG_BYTES};
use durahub_cluster::backup::log_source::{Cut, has_program_commands};
use futures::future::try_join_all;
use metrics::counter;
use prost::Message as _;
use tokio::sync::watch;
use tokio::task::spawn_blocking;

use super::archiver::Archiver;
use super::chain::{Chain, chain_name, file_name};
use super::coverage::{Coverage, Streak};
use super::file::{self, Defect, Entries, FileSummary, RestorePoint};
use crate::buckets::is_archived;
use crate::encryption::PublicKeys;
use crate::manifest::{CLOCK_TOLERANCE_MILLIS, NANOS_PER_MILLI};
use crate::record::Record;
use crate::schedule::BackupSchedule;

/// Entries of this size become a file without waiting for the next restore point.
const FILE_BYTES: usize = 4 << 20;
/// One read of all groups returns about this much at most.
const READ_BYTES: u64 = 16 << 20;
/// A smaller read has reached the ends of the logs, or nearly so.
const SMALL_READ_BYTES: usize = 64 << 10;
/// Pause for a replica that has not applied a committed entry yet.
const APPLY_PAUSE: Duration = Duration::from_millis(20);
/// The node waits this long for a chain that has disappeared from its location.
const MISSING_CHAIN_MILLIS: i64 = 3_600_000;
/// An idle cluster records the time this often.
const IDLE_NOTE_MILLIS: i64 = 300_000;
/// A chain names at most this many last files of earlier chains.
const EARLIER_CHAINS: usize = 32;

const PURGED: &str = "the nodes have purged log entries before they were stored";

/// Writes a chain. After an error, it must be dropped.
pub(super) struct Writer<'a> {
    archiver: &'a Archiver,
    schedule: &'a BackupSchedule,
    /// The number of the cluster.
    origin: u32,
    coverage: &'a watch::Sender<Coverage>,
    record: Record,
    /// The entries after the stored file that were read so far, and their size.
    entries: Entries,
    bytes: usize,
    /// Whether the rows may have changed since the last stored restore point.
    has_changes: bool,
}

impl<'a> Writer<'a> {
    /// Continues the chain of the cluster, or begins one.
    pub(super) async fn resume(
        archiver: &'a Archiver,
        schedule: &'a BackupSchedule,
        origin: u32,
        coverage: &'a watch::Sender<Coverage>,
    ) -> anyhow::Result<Writer<'a>> {
        let record = Record::read(&archiver.source).await?;
        coverage.send_modify(|it| {
            it.newest_restore_point = it.newest_restore_point.or(record.newest_restore_point)
        });
        let mut writer = Writer {
            archiver,
            schedule,
            origin,
            coverage,
            entries: vec![Vec::new(); record.stored.indexes.len()],
            bytes: 0,
            has_changes: record.stored.own_restore_point().is_none(),
            record,
        };
        match writer.record.stored.number {
            0 => writer.begin_chain().await?,
            _ => writer.continue_chain().await?,
        }
        tracing::info!(chain = writer.record.stored.chain, "the continuous backup runs");
        Ok(writer)
    }

    async fn continue_chain(&mut self) -> anyhow::Result<()> {
        let Record { stored, next, .. } = self.record.clone();
        let chain = Chain::open(self.schedule.location.child(&stored.chain)).await?;
        let last = match chain.summary(chain.last()).await? {
            Ok(last) if last == stored || Some(&last) == next.as_ref() => last,
            // The last file of an idle cluster can be old enough for a lifecycle rule.
            Err(Defect::Archived) if chain.last() == stored.number => stored,
            Err(Defect::Missing) => return self.wait_for_chain(&chain).await,
            _ => {
                let name = file_name(stored.number);
                let is_unlisted =
                    chain.last() < stored.number && chain.directory.contains(&name).await?;
                ensure!(!is_unlisted, "the listing of {} lacks its file {name}", chain.directory);
                return self.succeed_chain().await;
            }
        };
        let before = self.record.clone();
        self.note_settings();
        if self.record != before {
            self.write_record().await?;
        }
        match next {
            Some(next) if last == next => self.confirm(next).await,
            Some(next) => self.repeat(next).await,
            None => {
                self.publish();
                Ok(())
            }
        }
    }

    /// Notes the location and the keys of this node, before it stores a file with them.
    fn note_settings(&mut self) {
        let record = &mut self.record;
        record.location = Some(self.schedule.location.full_name());
        record.missing_since = None;
        let keys = self.archiver.keys.fingerprint();
        // Version 0.1.1 records no keys. A cluster that encrypts cannot tell whether it always had the present ones.
        let earlier = record.keys.clone().unwrap_or_else(|| PublicKeys::default().fingerprint());
        if earlier != keys {
            record.keys_after_file = record.next.as_ref().unwrap_or(&record.stored).number;
        }
        record.keys = Some(keys);
    }

    /// A drive that is not mounted looks like an empty directory. Meanwhile the logs keep the changes, as in any outage.
    async fn wait_for_chain(&mut self, chain: &Chain) -> anyhow::Result<()> {
        let is_same_location = self.record.location == Some(self.schedule.location.full_name());
        if !is_same_location || self.has_only_earlier_chains().await? {
            return self.succeed_chain().await;
        }
        self.coverage.send_modify(|coverage| coverage.streak = None);
        let problem = format!(
            "the chain {} has disappeared; the node keeps the changes, and waits an hour for it; to begin a new chain at \
             once, set another location in backup.to",
            chain.directory
        );
        let now = self.schedule.clock.now_millis();
        match self.record.missing_since {
            Some(since) if (now - since).abs() >= MISSING_CHAIN_MILLIS => {
                return self.succeed_chain().await;
            }
            Some(_) => {}
            None => {
                self.record.missing_since = Some(now);
                self.write_record().await?;
                tracing::warn!("{problem}");
            }
        }
        bail!(problem)
    }

    /// Whether the drive has returned after the node had begun a chain in its empty mount point.
    async fn has_only_earlier_chains(&self) -> anyhow::Result<bool> {
        let directories = self.schedule.location.children().await?;
        let is_listed = |chain: &str| directories.iter().any(|directory| directory.name() == chain);
        let Record { stored, earlier_chains, .. } = &self.record;
        Ok(!is_listed(&stored.chain) && earlier_chains.iter().any(|it| is_listed(&it.chain)))
    }

    /// Begins a chain that names the end of the present one. If that chain really ends there, a restore needs no choice.
    async fn succeed_chain(&mut self) -> anyhow::Result<()> {
        let Record { stored, next, earlier_chains, .. } = &mut self.record;
        earlier_chains.push(stored.as_last_file());
        earlier_chains.extend(next.as_ref().map(FileSummary::as_last_file));
        earlier_chains.drain(..earlier_chains.len().saturating_sub(EARLIER_CHAINS));
        self.leave_chain().await
    }

    /// Stores a file that an earlier attempt has recorded. That upload may still arrive, so the content must be the same.
    async fn repeat(&mut self, summary: FileSummary) -> anyhow::Result<()> {
        let begins_streak = summary.streak == summary.number;
        while !begins_streak && self.indexes() != summary.indexes {
            if !self.read(Some(&summary.indexes)).await? {
                return self.give_up_streak(PURGED).await;
            }
        }
        self.upload(summary).await
    }

    async fn leave_chain(&mut self) -> anyhow::Result<()> {
        let chain = self.record.stored.chain.clone();
        self.begin_chain().await?;
        counter!(BACKUP_GAPS).increment(1);
        tracing::warn!(
            chain,
            "the log does not continue this chain, so the node has begun another; either the data directory is a copy, or \
             the location has changed"
        );
        Ok(())
    }

    /// The record changes only after the upload. So a drive that is missing for a while does not end the old chain.
    async fn begin_chain(&mut self) -> anyhow::Result<()> {
        self.coverage.send_modify(|coverage| {
            coverage.is_starting = true;
            coverage.streak = None;
        });
        let chain = chain_name(self.origin, self.schedule.clock.entropy() as u32);
        self.record.stored = FileSummary { chain, ..FileSummary::default() };
        self.record.next = None;
        self.record.keys_after_file = 0;
        self.note_settings();
        let summary = self.first_summary_of_streak().await?;
        self.upload(summary).await
    }

    async fn give_up_streak(&mut self, reason: &str) -> anyhow::Result<()> {
        counter!(BACKUP_GAPS).increment(1);
        tracing::warn!(
            reason,
            "the continuous backup has a gap, and begins again with a full backup"
        );
        let summary = self.first_summary_of_streak().await?;
        self.store(summary).await
    }

    async fn first_summary_of_streak(&mut self) -> anyhow::Result<FileSummary> {
        self.entries.clear();
        self.record.time_before_streak = self.latest_time();
        self.record.idle_until = None;
        let indexes = self.archiver.source.begin().await?;
        let summary = self.next_summary();
        Ok(FileSummary { streak: summary.number, indexes, restore_point: None, ..summary })
    }

    /// Reads the next entries, and stores them if they fill a file. Returns true if hardly any were new.
    pub(super) async fn follow(&mut self) -> anyhow::Result<bool> {
        let before = self.bytes;
        if !self.read(None).await? {
            self.give_up_streak(PURGED).await?;
            return Ok(true);
        }
        let has_caught_up = self.bytes - before < SMALL_READ_BYTES;
        self.store_if_full().await?;
        Ok(has_caught_up)
    }

    /// Stores all entries up to a cut, which thus becomes a restore point. An idle cluster stores nothing.
    pub(super) async fn store_up_to(&mut self, cut: &Cut) -> anyhow::Result<()> {
        let positions: Vec<_> = cut.sources.iter().filter_map(|source| source.position).collect();
        let indexes: Vec<_> = positions.iter().map(|position| position.index).collect();
        // The files of a running node were copied one by one, so a log ends before the record says.
        if indexes.iter().zip(self.indexes()).any(|(end, read)| *end < read) {
            return self.leave_chain().await;
        }
        while self.indexes() != indexes {
            self.store_if_full().await?;
            if !self.read(Some(&indexes)).await? {
                return self.give_up_streak(PURGED).await;
            }
        }
        let millis = cut.time / NANOS_PER_MILLI;
        // A restore searches a streak by time, so its restore points must be in order, also if the clocks of two leaders differ a little.
        let last_millis = self.record.stored.restore_point.as_ref().map(|last| last.millis);
        if self.latest_time().is_some_and(|latest| latest > millis + CLOCK_TOLERANCE_MILLIS) {
            return self.give_up_streak("the clock has gone back").await;
        }
        if self.has_changes {
            let summary = self.next_summary();
            let restore_point = RestorePoint {
                file: summary.number,
                millis: last_millis.map_or(millis, |last| millis.max(last + 1)),
                command_time: positions.iter().map(|it| it.time).fold(cut.time, i64::max),
                indexes,
                state_hashes: positions.iter().map(|it| it.state_hash).collect(),
            };
            self.store(FileSummary { restore_point: Some(restore_point), ..summary }).await?;
        } else {
            self.check_last_file().await?;
            self.note_idle_time(millis).await?;
        }
        self.coverage.send_modify(|coverage| coverage.set_archived_until(millis));
        Ok(())
    }

    /// The latest time that a clock has shown at a cut of this streak.
    fn latest_time(&self) -> Option<i64> {
        let of_restore_point =
            self.record.stored.restore_point.as_ref().map(|restore_point| restore_point.millis);
        of_restore_point.into_iter().chain(self.record.idle_until).max()
    }

    /// An idle cluster stores no restore points. Without this time, it could not tell that its clock has gone back.
    async fn note_idle_time(&mut self, millis: i64) -> anyhow::Result<()> {
        if self.latest_time().is_none_or(|latest| millis >= latest + IDLE_NOTE_MILLIS) {
            self.record.idle_until = Some(millis);
            self.write_record().await?;
        }
        Ok(())
    }

    /// The index of the last entry that was read from each group.
    fn indexes(&self) -> Vec<u64> {
        let groups = self.record.stored.indexes.iter().zip(&self.entries);
        groups.map(|(stored, entries)| stored + entries.len() as u64).collect()
    }

    /// Reads once from each group, and not beyond `ends`. Returns false if entries are purged.
    async fn read(&mut self, ends: Option<&[u64]>) -> anyhow::Result<bool> {
        let source = &self.archiver.source;
        let max_bytes = READ_BYTES / self.entries.len() as u64;
        let reads = self.indexes().into_iter().enumerate().map(|(group, after)| async move {
            let end = ends.map_or(u64::MAX, |ends| ends[group]);
            if after >= end {
                return anyhow::Ok(Some(Vec::new()));
            }
            let mut entries = source.read(group as u32, after, max_bytes).await?;
            if let Some(entries) = &mut entries {
                entries.retain(|entry| entry.index <= end);
            }
            Ok(entries)
        });
        let before = self.bytes;
        for (group, entries) in try_join_all(reads).await?.into_iter().enumerate() {
            let Some(entries) = entries else { return Ok(false) };
            self.has_changes = self.has_changes || entries.iter().any(has_program_commands);
            self.bytes += entries.iter().map(|entry| entry.encoded_len()).sum::<usize>();
            self.entries[group].extend(entries);
        }
        if ends.is_some() && self.bytes == before {
            tokio::time::sleep(APPLY_PAUSE).await;
        }
        Ok(true)
    }

    fn next_summary(&self) -> FileSummary {
        FileSummary {
            number: self.record.stored.number + 1,
            id: self.schedule.clock.entropy(),
            command_set: self.archiver.command_set(),
            indexes: self.indexes(),
            ..self.record.stored.clone()
        }
    }

    async fn store_if_full(&mut self) -> anyhow::Result<()> {
        if self.bytes < FILE_BYTES { Ok(()) } else { self.store(self.next_summary()).await }
    }

    async fn store(&mut self, summary: FileSummary) -> anyhow::Result<()> {
        self.record.next = Some(summary.clone());
        self.write_record().await?;
        self.upload(summary).await
    }

    /// A write creates its directory. Without this check, an emptied location would get restore points that nobody can restore.
    async fn check_last_file(&self) -> anyhow::Result<()> {
        let directory = self.schedule.location.child(&self.record.stored.chain);
        let name = file_name(self.record.stored.number);
        let exists = match directory.contains(&name).await {
            Err(error) if is_archived(&error) => true,
            exists => exists?,
        };
        ensure!(exists, "the file {directory}/{name} has disappeared");
        Ok(())
    }

    async fn upload(&mut self, summary: FileSummary) -> anyhow::Result<()> {
        if summary.number > 1 {
            self.check_last_file().await?;
        }
        let directory = self.schedule.location.child(&summary.chain);
        let entries = std::mem::take(&mut self.entries);
        let copy = summary.clone();
        let keys = self.archiver.keys.clone();
        let content = spawn_blocking(move || file::encode(copy, entries, &keys)).await??;
        let bytes = content.len() as u64;
        directory.create(&file_name(summary.number), content).await?;
        counter!(BACKUP_LOG_BYTES).increment(bytes);
        self.confirm(summary).await
    }

    async fn confirm(&mut self, summary: FileSummary) -> anyhow::Result<()> {
        self.entries = vec![Vec::new(); summary.indexes.len()];
        self.bytes = 0;
        self.has_changes = summary.own_restore_point().is_none();
        self.record.stored = summary;
        self.record.next = None;
        self.write_record().await?;
        self.publish();
        Ok(())
    }

    fn publish(&self) {
        let FileSummary { chain, number, streak, .. } = &self.record.stored;
        self.coverage.send_modify(|coverage| {
            coverage.is_starting = false;
            coverage.streak = Some(Streak {
                chain: chain.clone(),
                first_file: self.record.keys_after_file.max(*streak),
                earlier_chains: self.record.earlier_chains.clone(),
                time_before: self.record.time_before_streak,
            });
            coverage.last_file = *number;
            if let Some(restore_point) = self.record.stored.own_restore_point() {
                coverage.set_archived_until(restore_point.millis);
            }
        });
    }

    async fn write_record(&mut self) -> anyhow::Result<()> {
        self.record.newest_restore_point = self.coverage.borrow().newest_restore_point;
        self.record.write(&self.archiver.source).await
    }
}
