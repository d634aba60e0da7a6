//! One file of a chain. Every later version must be able to read this format:
//!
//! ```text
//! the header, as one line of JSON
//! the SHA-256 of that line
//! the entries as a protobuf message, compressed with gzip, and perhaps encrypted with age
//! ```

use std::io::{self, Read as _};

use bytes::Bytes;
use durahub_engine::command::COMMAND_SET;
use durahub_proto::peer::CommittedEntry;
use prost::Message;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::encryption::{PublicKeys, SecretKeys};
use crate::manifest::{LastFile, hex};
use crate::read::decode;
use crate::write::compress;

const FORMAT: u32 = 1;
/// The first two lines of a file fit into this size, also with 128 partitions.
pub(super) const HEADER_BYTES: u64 = 16 << 10;

/// The entries of each group.
pub(crate) type Entries = Vec<Vec<CommittedEntry>>;

/// Says what a file contains. With it and the log, any node can write the file.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct FileSummary {
    pub(crate) chain: String,
    /// The number of the file, from 1.
    pub(crate) number: u64,
    /// A random number. Two copies of a data directory write the same numbers, but not the same ids.
    pub(crate) id: u64,
    /// The command set that all nodes knew. No entry needs a newer one.
    pub(crate) command_set: u32,
    /// The number of the first file of the streak. That file has no entries.
    #[serde(rename = "run")]
    pub(crate) streak: u64,
    /// The index of each group's last entry, in this file or before it.
    pub(crate) indexes: Vec<u64>,
    /// The last restore point of the streak, at the end of this file or of an earlier one.
    #[serde(rename = "moment")]
    pub(crate) restore_point: Option<RestorePoint>,
}

/// A state that can be restored.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RestorePoint {
    /// The number of the file that ends at this restore point.
    pub(crate) file: u64,
    /// Milliseconds since the Unix epoch.
    pub(crate) millis: i64,
    /// No command has a later time, in nanoseconds. After a clock was ahead, it is later than the restore point.
    pub(crate) command_time: i64,
    pub(crate) indexes: Vec<u64>,
    pub(crate) state_hashes: Vec<u64>,
}

impl FileSummary {
    /// The restore point at which this file ends, if it ends at one.
    pub(crate) fn own_restore_point(&self) -> Option<&RestorePoint> {
        self.restore_point.as_ref().filter(|restore_point| restore_point.file == self.number)
    }

    pub(super) fn as_last_file(&self) -> LastFile {
        LastFile { chain: self.chain.clone(), number: self.number, id: self.id }
    }
}

#[derive(Serialize, Deserialize)]
struct Header {
    format: u32,
    #[serde(rename = "span")]
    summary: FileSummary,
    encrypted: bool,
    /// Covers everything after the second line.
    sha256: String,
}

#[derive(Message)]
struct Body {
    #[prost(message, repeated, tag = "1")]
    groups: Vec<GroupEntries>,
}

#[derive(Message)]
struct GroupEntries {
    #[prost(message, repeated, tag = "1")]
    entries: Vec<CommittedEntry>,
}

/// Why a file is of no use. Each text continues a sentence that names the file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Defect {
    #[error("is missing")]
    Missing,
    #[error("is in an archive tier of the bucket, and must be brought back online")]
    Archived,
    #[error("is damaged: it has a wrong checksum")]
    WrongChecksum,
    #[error("is damaged: it has the content of another file")]
    Misplaced,
    #[error("comes from a newer version of durahub, and needs that version")]
    Newer,
    #[error("is encrypted, and needs its secret key in --secret-key-file")]
    NeedsKey,
    #[error("cannot be decrypted or unpacked ({0})")]
    Unreadable(#[from] io::Error),
    #[error("leads to another state of partition {0} than the cluster had")]
    OtherState(usize),
}

/// Returns the content of a file. Blocks the calling thread.
pub(super) fn encode(
    summary: FileSummary,
    entries: Entries,
    keys: &PublicKeys,
) -> anyhow::Result<Vec<u8>> {
    let groups = entries.into_iter().map(|entries| GroupEntries { entries }).collect();
    let compressed = compress(&Body { groups }.encode_to_vec())?;
    let mut encryption = keys.begin_file()?;
    let body = [encryption.add(compressed)?, encryption.finish()?].concat();
    let line = serde_json::to_vec(&Header {
        format: FORMAT,
        summary,
        encrypted: !keys.texts().is_empty(),
        sha256: sha256(&body),
    })?;
    Ok([&line, sha256(&line).as_bytes(), &body].join(&b'\n'))
}

/// A file, or its beginning, with an intact header.
pub(crate) struct LogFile {
    header: Header,
    body: Bytes,
}

impl LogFile {
    pub(super) fn parse(content: &Bytes) -> Result<LogFile, Defect> {
        let parts: Vec<_> = content.splitn(3, |byte| *byte == b'\n').collect();
        let [line, checksum, body] = parts[..] else { return Err(Defect::WrongChecksum) };
        if sha256(line).as_bytes() != checksum {
            return Err(Defect::WrongChecksum);
        }
        let header: Header = serde_json::from_slice(line).map_err(|_| Defect::Newer)?;
        if header.format > FORMAT {
            return Err(Defect::Newer);
        }
        Ok(LogFile { header, body: content.slice_ref(body) })
    }

    pub(crate) fn summary(&self) -> &FileSummary {
        &self.header.summary
    }

    /// Checks and unpacks the entries. Blocks the calling thread.
    pub(crate) fn entries(&self, keys: Option<&SecretKeys>) -> Result<Entries, Defect> {
        if sha256(&self.body) != self.header.sha256 {
            return Err(Defect::WrongChecksum);
        }
        if self.summary().command_set > COMMAND_SET {
            return Err(Defect::Newer);
        }
        let keys = self.header.encrypted.then(|| keys.ok_or(Defect::NeedsKey)).transpose()?;
        let mut plain = Vec::new();
        decode(&self.body[..], keys)?.read_to_end(&mut plain)?;
        let body = Body::decode(&plain[..]).map_err(io::Error::other)?;
        Ok(body.groups.into_iter().map(|group| group.entries).collect())
    }
}

fn sha256(bytes: &[u8]) -> String {
    hex(digest(&SHA256, bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_header_fits_and_each_changed_byte_is_found() {
        let numbers = vec![u64::MAX; 129];
        let restore_point = RestorePoint {
            file: 1,
            millis: 2,
            command_time: 3,
            indexes: numbers.clone(),
            state_hashes: numbers.clone(),
        };
        let summary = FileSummary {
            indexes: numbers,
            restore_point: Some(restore_point),
            ..FileSummary::default()
        };
        let keys = PublicKeys::default();
        assert!(encode(summary, Vec::new(), &keys).unwrap().len() < HEADER_BYTES as usize);

        let entries = vec![vec![], vec![CommittedEntry { index: 7, batch: "a\nb".into() }]];
        let content = encode(FileSummary::default(), entries.clone(), &keys).unwrap();
        let read = |content: Vec<u8>| LogFile::parse(&content.into())?.entries(None);
        assert_eq!(read(content.clone()).unwrap(), entries);
        for place in 0..content.len() {
            let mut changed = content.clone();
            changed[place] ^= 1;
            assert!(matches!(read(changed), Err(Defect::WrongChecksum)));
            assert!(matches!(read(content[..place].to_vec()), Err(Defect::WrongChecksum)));
        }
    }
}
