//! The names of a backup and of its files, the manifest, and the file with the checksums.
//!
//! Every later version must be able to read these formats.

use std::collections::BTreeMap;
use std::fmt;

use durahub_proto::peer::BackupHeader;
use prost_types::Timestamp;
use ring::digest::Digest;
use serde::{Deserialize, Serialize};

pub(crate) const MANIFEST: &str = "manifest.json";
pub(crate) const CHECKSUMS: &str = "SHA256SUMS";

pub(crate) const NANOS_PER_MILLI: i64 = 1_000_000;
/// The clocks of two nodes may differ by this much, and neither counts as wrong.
pub(crate) const CLOCK_TOLERANCE_MILLIS: i64 = 60_000;

/// Newest format of a backup that this version can read. Only encrypted backups have this format, so that older
/// versions can read the others.
pub(crate) const FORMAT: u32 = 2;
const PLAIN_FORMAT: u32 = 1;

/// The occasion of a backup. Retention deletes only scheduled backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupKind {
    Manual,
    Scheduled,
    /// The backup contains the replicas that remained after the loss of a quorum.
    Recovered,
}

/// The parts of the name of a backup. The order of the names is the order of their times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BackupName {
    /// Milliseconds since the Unix epoch.
    pub(crate) millis: i64,
    /// Identifies the cluster. See [`short_origin`].
    pub(crate) origin: u32,
    pub(crate) kind: BackupKind,
}

/// Shortens `BackupHeader::origin` for the name of a backup.
pub(crate) fn short_origin(origin: u64) -> u32 {
    (origin >> 32) as u32
}

impl BackupName {
    /// Returns `None` if the name does not belong to a backup.
    pub(crate) fn parse(name: &str) -> Option<BackupName> {
        let mut parts = name.splitn(3, '_');
        let (date, time) = parts.next()?.split_once('T')?;
        let time: Timestamp = format!("{date}T{}", time.replace('-', ":")).parse().ok()?;
        let millis = time.seconds.checked_mul(1000)? + i64::from(time.nanos / 1_000_000);
        let origin = u32::from_str_radix(parts.next()?, 16).ok()?;
        let kind = match parts.next() {
            Some("scheduled") => BackupKind::Scheduled,
            Some("recovered") => BackupKind::Recovered,
            _ => BackupKind::Manual,
        };
        Some(BackupName { millis, origin, kind })
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = Timestamp { seconds: self.millis.div_euclid(1000), nanos: 0 }.to_string();
        let suffix = match self.kind {
            BackupKind::Manual => "",
            BackupKind::Scheduled => "_scheduled",
            BackupKind::Recovered => "_recovered",
        };
        let (seconds, millis) =
            (time.replace(':', "-").replace('Z', ""), self.millis.rem_euclid(1000));
        write!(f, "{seconds}.{millis:03}Z_{:08x}{suffix}", self.origin)
    }
}

/// Content of the file `manifest.json`. `BackupHeader` explains the fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Manifest {
    pub format: u32,
    /// Version of the binary that has written the backup.
    pub version: String,
    pub cluster: String,
    pub partitions: u32,
    pub time: i64,
    pub command_set: u32,
    pub log_index: u64,
    /// The groups that have a snapshot.
    pub groups: Vec<u32>,
    /// Size of all snapshot files.
    pub bytes: u64,
    /// The public keys for which the snapshots are encrypted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub encrypted_for: Vec<String>,
    /// Only set with continuous backups. Older versions ignore it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log: Option<ChainLink>,
    /// What the clock showed, in nanoseconds. After a clock was ahead, `time` is later. Versions up to 0.1.1 do not write it.
    #[serde(rename = "moment", default, skip_serializing_if = "Option::is_none")]
    clock_time: Option<i64>,
    /// The sum of the log indexes of all groups, which orders the states of one cluster without a clock. It is missing in a
    /// backup without a quorum, and up to version 0.1.1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entries: Option<u64>,
}

/// Says where the log after a backup is.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ChainLink {
    /// The name of a directory beside the backup.
    pub(crate) chain: String,
    /// The backup contains all entries up to the end of this file, and perhaps some of the next files.
    pub(crate) after_file: u64,
    /// The backup was stored before its time, because the chain needed it. It does not count for `backup.keep`.
    pub(crate) extra: bool,
    /// The time of the backup, in milliseconds since the Unix epoch.
    pub(crate) millis: i64,
    /// The index of each group's last entry in the backup.
    pub(crate) indexes: Vec<u64>,
    /// The ends of the chains that the cluster wrote before this one, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) earlier_chains: Vec<LastFile>,
    /// The latest time of the streak before that of this backup. If the cluster was idle, it is later than the last restore point.
    #[serde(rename = "time_before_run", default, skip_serializing_if = "Option::is_none")]
    pub(crate) time_before_streak: Option<i64>,
}

/// The file with which a chain ended, as far as its cluster knew.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct LastFile {
    pub(crate) chain: String,
    pub(crate) number: u64,
    pub(crate) id: u64,
}

/// The part of a [`ChainLink`] that retention needs. It is the name of an empty file in the backup, such as
/// `base.chain_9f3a01bc_5e0c77d2.17`, so it is known even if the store refuses to read the backup.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct BaseMark {
    pub(crate) chain: String,
    pub(crate) after_file: u64,
    pub(crate) is_extra: bool,
}

impl ChainLink {
    pub(crate) fn mark(&self) -> BaseMark {
        BaseMark { chain: self.chain.clone(), after_file: self.after_file, is_extra: self.extra }
    }
}

impl BaseMark {
    pub(crate) fn parse(name: &str) -> Option<BaseMark> {
        let (kind, rest) = name.split_once('.')?;
        let (chain, number) = rest.split_once('.')?;
        let is_extra = match kind {
            "base" => false,
            "extra-base" => true,
            _ => return None,
        };
        Some(BaseMark { chain: chain.to_owned(), after_file: number.parse().ok()?, is_extra })
    }
}

impl fmt::Display for BaseMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_extra { "extra-base" } else { "base" };
        write!(f, "{kind}.{}.{}", self.chain, self.after_file)
    }
}

impl Manifest {
    pub(crate) fn of(
        header: &BackupHeader,
        encrypted_for: &[String],
        link: Option<ChainLink>,
    ) -> Manifest {
        let positions = header.sources.iter().filter_map(|source| source.position);
        let indexes: Vec<_> = positions.map(|position| position.index).collect();
        let has_all_groups = indexes.len() > header.partitions as usize;
        let has_quorum = has_all_groups && header.sources.iter().all(|source| source.has_quorum);
        let entries = has_quorum.then(|| indexes.iter().sum());
        let log =
            link.map(|link| ChainLink { millis: header.moment / NANOS_PER_MILLI, indexes, ..link });
        Manifest {
            format: if encrypted_for.is_empty() { PLAIN_FORMAT } else { FORMAT },
            version: env!("CARGO_PKG_VERSION").to_owned(),
            cluster: header.cluster.clone(),
            partitions: header.partitions,
            time: header.time,
            command_set: header.command_set,
            log_index: header.log_index,
            groups: header.sources.iter().map(|source| source.group).collect(),
            bytes: 0,
            encrypted_for: encrypted_for.to_vec(),
            log,
            entries,
            // An older node may send none.
            clock_time: Some(header.moment).filter(|time| *time != 0),
        }
    }

    /// The time of the state by the clock of the node, in milliseconds since the Unix epoch.
    pub(crate) fn millis(&self) -> i64 {
        let of_link = self.log.as_ref().map(|link| link.millis);
        of_link.unwrap_or_else(|| self.clock_time.unwrap_or(self.time) / NANOS_PER_MILLI)
    }

    pub fn is_encrypted(&self) -> bool {
        !self.encrypted_for.is_empty()
    }

    pub(crate) fn snapshot_name(&self, group: u32) -> String {
        format!("partition-{group}.snapshot.gz{}", if self.is_encrypted() { ".age" } else { "" })
    }
}

/// Formats nanoseconds since the Unix epoch as a time in UTC, with whole seconds.
pub fn format_time(nanos: i64) -> String {
    Timestamp { seconds: nanos.div_euclid(1_000_000_000), nanos: 0 }.to_string()
}

/// Formats the time of a restore point exactly, so that `--at` with this text finds it again.
pub fn format_millis(millis: i64) -> String {
    let nanos = (millis.rem_euclid(1000) * NANOS_PER_MILLI) as i32;
    Timestamp { seconds: millis.div_euclid(1000), nanos }.to_string()
}

/// Returns the beginning of a hash as a number.
pub(crate) fn id_of(hash: Digest) -> u128 {
    hash.as_ref().iter().take(16).fold(0, |id, byte| id << 8 | u128::from(*byte))
}

/// The SHA-256 of each file, in the format of the program `sha256sum`.
#[derive(Clone, Default)]
pub(crate) struct Checksums(BTreeMap<String, String>);

impl Checksums {
    pub(crate) fn parse(text: &str) -> Checksums {
        let lines = text.lines().filter_map(|line| line.split_once("  "));
        Checksums(lines.map(|(hash, name)| (name.to_owned(), hash.to_owned())).collect())
    }

    pub(crate) fn add(&mut self, name: &str, digest: Digest) {
        self.0.insert(name.to_owned(), hex(digest));
    }

    pub(crate) fn matches(&self, name: &str, digest: Digest) -> bool {
        self.0.get(name) == Some(&hex(digest))
    }

    pub(crate) fn to_text(&self) -> String {
        self.0.iter().fold(String::new(), |text, (name, hash)| text + hash + "  " + name + "\n")
    }
}

pub(crate) fn hex(digest: Digest) -> String {
    data_encoding::HEXLOWER.encode(digest.as_ref())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_manifest_never_change() {
        let text = r#"{"format":1,"version":"0.1.0","cluster":"9f3a01bc77","partitions":2,"time":1798223400007000000,"command_set":3,"log_index":9,"groups":[0,2],"bytes":5}"#;
        let manifest: Manifest = serde_json::from_str(text).unwrap();
        assert_eq!(serde_json::to_string(&manifest).unwrap(), text);
        let name = BackupName {
            millis: 1_798_223_400_007,
            origin: 0xf3a01bc,
            kind: BackupKind::Scheduled,
        };
        assert_eq!(name.to_string(), "2026-12-25T18-30-00.007Z_0f3a01bc_scheduled");
        assert_eq!(BackupName::parse(&name.to_string()), Some(name));
        assert_eq!(BackupName::parse("lost+found"), None);
        for name in ["base.chain_9f3a01bc_5e0c77d2.17", "extra-base.chain_9f3a01bc_5e0c77d2.1"] {
            assert_eq!(BaseMark::parse(name).unwrap().to_string(), name);
        }
        assert_eq!(BaseMark::parse("partition-0.snapshot.gz"), None);
        // A user can rename a backup to keep it.
        assert_eq!(BackupName::parse(&format!("{name}_keep")).unwrap().kind, BackupKind::Manual);
    }
}
