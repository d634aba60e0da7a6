//! What the cluster remembers about its backups. It is one JSON object in the metadata group.
//!
//! Every later version must be able to read it. Version 0.1.1 keeps only the first three fields when it writes the record.

use durahub_cluster::backup::log_source::{ArchiveRecord, LogSource};
use serde::{Deserialize, Serialize};

use super::continuous::file::FileSummary;
use super::manifest::LastFile;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// The last file that is surely stored. Its number is 0 before the first chain.
    pub(crate) stored: FileSummary,
    /// The file that may be on its way.
    pub(crate) next: Option<FileSummary>,
    /// See `Coverage::newest_restore_point`. A new leader reports it until it reaches the location.
    #[serde(rename = "newest_moment")]
    pub(crate) newest_restore_point: Option<i64>,

    /// The random number of the cluster. The package `cluster` reads this field too.
    pub(crate) origin: Option<u64>,
    /// The id of the cluster that has chosen the number. A copy has another id.
    pub(crate) cluster: Option<String>,
    /// The numbers of the clusters of which this one is a copy, as they appear in names.
    pub(crate) originals: Vec<u32>,

    /// The location of the chain.
    pub(crate) location: Option<String>,
    /// Since when the chain is missing there, in milliseconds since the Unix epoch.
    pub(crate) missing_since: Option<i64>,
    /// The ends of the chains before this one, the oldest first.
    pub(crate) earlier_chains: Vec<LastFile>,
    /// The cluster was still idle at this time, after the last restore point of its streak. In milliseconds, like the next field.
    pub(crate) idle_until: Option<i64>,
    /// The latest time of the streak before this one.
    #[serde(rename = "time_before_run")]
    pub(crate) time_before_streak: Option<i64>,
    /// The fingerprint of the keys for which the files after `keys_after_file` are encrypted.
    pub(crate) keys: Option<String>,
    pub(crate) keys_after_file: u64,

    #[serde(skip)]
    revision: u64,
}

impl Record {
    pub(crate) async fn read(source: &LogSource) -> anyhow::Result<Record> {
        let ArchiveRecord { revision, state, .. } = source.record().await?;
        if revision == 0 {
            return Ok(Record::default());
        }
        Ok(Record { revision, ..serde_json::from_slice(&state)? })
    }

    /// Fails if another node has written the record meanwhile. After an error, the record must be read again.
    pub(crate) async fn write(&mut self, source: &LogSource) -> anyhow::Result<()> {
        self.revision += 1;
        let record = ArchiveRecord {
            revision: self.revision,
            indexes: self.stored.indexes.clone(),
            state: serde_json::to_vec(self)?.into(),
        };
        Ok(source.set_record(record).await?)
    }

    /// Forgets everything, as a copy of a cluster must.
    pub(crate) fn clear(&mut self) {
        *self = Record { revision: self.revision, ..Record::default() };
    }
}
