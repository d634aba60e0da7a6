//! The identity of a node, and the file `node` that stores it.
//!
//! A node cannot use its data without this file. So the file has a checksum, and a copy that replaces it after damage.

use std::path::Path;
use std::{fs, io};

use durahub_proto::peer::Hello;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::error::StartError;
use crate::metadata::starts::StartHistory;
use crate::store::files::replace_file;
use crate::transport::PROTOCOL;

/// Newest format of the data directory that this version can read. A directory gets it when all nodes of the cluster know it.
///
/// Formats 5 to 7, 9 and 10 add no files. But an older version would misread their rows and their log, and must refuse them.
pub(crate) const FORMAT: u32 = 10;

/// Newest format of the release that has the baseline command set. A node that knows nothing about the other members begins with it,
/// so that it can still be rolled back.
pub(super) const BASELINE_FORMAT: u32 = 9;

/// First format in which each node moves its rows to cold files.
pub(super) const MOVES_FORMAT: u32 = 10;

/// First format that may have cold files.
pub(super) const COLD_FORMAT: u32 = 8;

/// First format with one database per shard.
pub(super) const SHARDS_FORMAT: u32 = 4;

/// First format in which the Raft log has its own files.
pub(super) const LOG_FILES_FORMAT: u32 = 3;

/// Name of the file that stores the identity of the node.
pub(super) const IDENTITY: &str = "node";
const COPY: &str = "node.copy";
/// The field with the CRC-32 of all other fields. Format 3 and older may lack it.
const CHECKSUM: &str = "checksum";

/// Identity of a node. It is fixed at the first start of the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeIdentity {
    /// Format version of the data directory.
    pub format: u32,
    /// Id of the cluster: 32 hexadecimal digits.
    pub cluster: String,
    /// Node id, unique in the cluster and never reused.
    pub node: u64,
    /// Number of partitions of the cluster, without the metadata group.
    pub partitions: u32,
    /// Random number that identifies the data directory. If a node returns under the same id with another number, it has
    /// lost its data. The number is 0 in directories of old versions, which did not have this field.
    #[serde(default, with = "hex")]
    pub incarnation: u64,
    /// True if the node has joined a running cluster. Such a node never bootstraps a cluster.
    #[serde(default)]
    pub joined: bool,
}

/// Content of the file `node` in the data directory.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Record {
    #[serde(flatten)]
    pub(super) identity: NodeIdentity,
    /// True if the database was created. A new data directory has no database yet, so the value is false for a short time.
    ///
    /// Old versions did not write this field. They always created the database immediately, so a missing field means
    /// true.
    #[serde(default = "default_has_database")]
    pub(super) has_database: bool,
    /// True if the directory has got a new cluster id. An older version drops this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_copy: bool,
}

impl Record {
    pub(super) fn has_log_files(&self) -> bool {
        self.has_database && self.identity.format >= LOG_FILES_FORMAT
    }
}

fn default_has_database() -> bool {
    true
}

/// Stores a number as 16 hexadecimal digits, because many JSON readers round large numbers.
mod hex {
    use serde::{Deserialize, Deserializer, Serializer};

    pub(crate) fn serialize<S: Serializer>(value: &u64, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&format!("{value:016x}"))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
        let text = String::deserialize(from)?;
        u64::from_str_radix(&text, 16).map_err(serde::de::Error::custom)
    }
}

impl NodeIdentity {
    /// Creates the `Hello` message that opens each connection to the node `to`. It contains the identity and the start
    /// history of this node.
    pub(crate) fn greeting(&self, to: u64, history: &StartHistory, command_set: u32) -> Hello {
        Hello {
            version: PROTOCOL,
            cluster: self.cluster.clone(),
            node: self.node,
            to,
            incarnation: self.incarnation,
            partitions: self.partitions,
            starts: history.starts,
            boot_ids: history.boot_ids.clone(),
            command_set,
        }
    }

    /// Returns the cluster id as bytes, or `None` if the id is not valid.
    pub(crate) fn cluster_bytes(&self) -> Option<[u8; 16]> {
        let id = u128::from_str_radix(&self.cluster, 16).ok()?;
        (self.cluster.len() == 32).then_some(id.to_be_bytes())
    }
}

/// Whether a data directory belongs to a node already.
pub fn has_node(path: &Path) -> bool {
    path.join(IDENTITY).exists() || path.join(COPY).exists()
}

/// Reads the record of a data directory. Returns `None` if the directory has none.
pub(super) fn read_record(directory: &Path) -> Result<Option<Record>, StartError> {
    let read = read_file(directory, IDENTITY);
    match read {
        Ok(None) | Err(StartError::Identity { .. }) => {
            read_file(directory, COPY).ok().flatten().map_or(read, |copy| Ok(Some(copy)))
        }
        _ => read,
    }
}

fn read_file(directory: &Path, name: &str) -> Result<Option<Record>, StartError> {
    let path = directory.join(name);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(cause) => return Err(StartError::Directory { path, cause }),
    };
    let broken = |reason: String| StartError::Identity { path: path.clone(), reason };
    let mut fields: Map<String, Value> =
        serde_json::from_slice(&bytes).map_err(|error| broken(error.to_string()))?;
    if fields.remove(CHECKSUM).is_some_and(|stored| stored != checksum(&fields)) {
        return Err(broken("its checksum is wrong".to_owned()));
    }
    // The format number is read first, because a newer format may have other fields.
    let format = fields.get("format").and_then(Value::as_u64).unwrap_or(0);
    if format > FORMAT.into() {
        let (path, found) = (directory.to_owned(), format.try_into().unwrap_or(u32::MAX));
        return Err(StartError::NewerFormat { path, found, known: FORMAT });
    }
    let record: Record =
        serde_json::from_value(fields.into()).map_err(|error| broken(error.to_string()))?;
    if record.identity.cluster_bytes().is_none() {
        return Err(broken(format!("{:?} is not a cluster id", record.identity.cluster)));
    }
    Ok(Some(record))
}

/// Writes the record and its copy, unless they have this content. The copy comes first, because an outdated copy could
/// claim that the directory has no database.
pub(super) fn write_record(directory: &Path, record: &Record) -> io::Result<()> {
    #[derive(Serialize)]
    struct WithChecksum<'a> {
        #[serde(flatten)]
        record: &'a Record,
        checksum: u32,
    }
    let checksum = checksum(&serde_json::from_value(serde_json::to_value(record)?)?);
    let text = serde_json::to_string_pretty(&WithChecksum { record, checksum })? + "\n";
    let differs =
        |name: &&str| !fs::read(directory.join(name)).is_ok_and(|it| it == text.as_bytes());
    let mut outdated = [COPY, IDENTITY].into_iter().filter(differs);
    outdated.try_for_each(|name| replace_file(directory, name, text.as_bytes()))
}

/// The checksum does not depend on the order of the fields, or on their meaning.
fn checksum(fields: &Map<String, Value>) -> u32 {
    let field = |(name, value)| crc32fast::hash(format!("{name}={value}").as_bytes());
    fields.iter().map(field).fold(0, u32::wrapping_add)
}
