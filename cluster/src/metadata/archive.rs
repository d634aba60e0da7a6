//! The record of how far the application has archived the logs.
//!
//! Every node reads it to know what it may purge, and a new leader continues from it.

use bytes::Bytes;
use prost::Message;
use serde::Deserialize;

use super::{RESERVED, decode};
use crate::machine::{Changes, Rows};

const KEY: [u8; 2] = [RESERVED, b'a'];

/// The progress of the archive.
#[derive(Clone, PartialEq, Message)]
pub struct ArchiveRecord {
    /// Grows by 1 with each change. So a former leader cannot overwrite the record of its successor.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// For each group, the index of the last entry that the archive no longer needs.
    #[prost(uint64, repeated, tag = "2")]
    pub indexes: Vec<u64>,
    /// A JSON object of the application. The cluster reads only its field `origin`.
    #[prost(bytes = "bytes", tag = "3")]
    pub state: Bytes,
}

impl ArchiveRecord {
    pub(crate) fn read(rows: &dyn Rows) -> Self {
        rows.get(&KEY).and_then(decode).unwrap_or_default()
    }

    /// The number that the application has chosen for the backups of this cluster.
    ///
    /// It is no field of the record, because a new cluster needs it before it knows the versions of all nodes. An older replica
    /// would drop such a field, and so differ from the others.
    pub(crate) fn origin(&self) -> Option<u64> {
        #[derive(Deserialize)]
        struct State {
            origin: u64,
        }
        serde_json::from_slice::<State>(&self.state).ok().map(|state| state.origin)
    }

    pub(super) fn store(&self, rows: &dyn Rows, changes: &mut Changes) -> Result<(), String> {
        if self.revision != Self::read(rows).revision + 1 {
            return Err("another node has continued the archive".into());
        }
        changes.insert(KEY.to_vec(), Some(self.encode_to_vec().into()));
        Ok(())
    }
}
