//! Encodes openraft's own values for disk and network: one version byte, then bincode with integers of fixed size.
//!
//! bincode stores no field names. So a changed struct needs a new version byte, and the code that reads the old version
//! must stay. bincode 1, bincode 2 and wincode share this format, so the library can be replaced without a conversion
//! of stored data.

use std::io;

use bincode::config::{Configuration, Fixint, Limit, LittleEndian};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::types::{LogId, StoredMembership};

const VERSION: u8 = 1;
/// Maximum size of a decoded value in bytes. The largest values are the append messages of the peer protocol.
const LIMIT: usize = 256 << 20;

const CONFIG: Configuration<LittleEndian, Fixint, Limit<LIMIT>> =
    bincode::config::legacy().with_limit::<LIMIT>();

/// Encodes a value with the version byte in front.
pub(crate) fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    let mut out = Vec::with_capacity(256);
    out.push(VERSION);
    bincode::serde::encode_into_std_write(value, &mut out, CONFIG).map_err(io::Error::other)?;
    Ok(out)
}

/// Decodes a value and checks its version byte. `what` names the value in the error message.
pub(crate) fn decode<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> io::Result<T> {
    let broken =
        |detail: String| io::Error::new(io::ErrorKind::InvalidData, format!("{what}: {detail}"));
    match bytes.split_first() {
        Some((&VERSION, rest)) => match bincode::serde::decode_from_slice(rest, CONFIG) {
            Ok((value, read)) if read == rest.len() => Ok(value),
            Ok(_) => Err(broken("trailing bytes".into())),
            Err(error) => Err(broken(error.to_string())),
        },
        Some((version, _)) => Err(broken(format!("unknown format version {version}"))),
        None => Err(broken("empty".into())),
    }
}

/// The applied record: position, membership and time of the last applied log entry. It is stored in the same atomic
/// batch as the changed rows.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct AppliedState {
    /// Position of the last applied log entry.
    pub(crate) last: Option<LogId>,
    /// Membership of the group after the last applied log entry.
    pub(crate) membership: StoredMembership,
    /// Time of the last applied command, in nanoseconds since the Unix epoch. Later commands never receive an earlier
    /// time.
    pub(crate) time: i64,
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId;

    use super::super::types::{CommittedLeaderId, Vote};
    use super::*;

    fn log_id(term: u64, index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(term), index)
    }

    #[test]
    fn encoding_of_stored_values_never_changes() {
        let vote = Vote { leader_id: RaftLeaderId::new(2, 3), committed: true };
        assert_eq!(encode(&vote).unwrap(), b"\x01\x02\0\0\0\0\0\0\0\x01\x03\0\0\0\0\0\0\0\x01");
        assert_eq!(encode(&log_id(4, 5)).unwrap(), b"\x01\x04\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0");
        let applied = AppliedState {
            last: Some(log_id(1, 2)),
            membership: StoredMembership::default(),
            time: 7,
        };
        let bytes = encode(&applied).unwrap();
        assert_eq!(
            bytes,
            [
                &b"\x01\x01\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0"[..],
                b"\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0",
            ]
            .concat()
        );
        assert_eq!(decode::<AppliedState>("applied", &bytes).unwrap(), applied);
    }

    #[test]
    fn invalid_bytes_are_refused() {
        let bytes = encode(&log_id(4, 5)).unwrap();
        for length in 0..bytes.len() {
            assert!(decode::<LogId>("position", &bytes[..length]).is_err());
        }
        let mut newer = bytes.clone();
        newer[0] = 9;
        assert!(decode::<LogId>("position", &newer).unwrap_err().to_string().contains("version 9"));
        let mut longer = bytes;
        longer.push(0);
        assert!(decode::<LogId>("position", &longer).is_err());
        // The decoder must refuse a wrong length before it allocates memory.
        let hostile = [&[VERSION][..], &u64::MAX.to_le_bytes()].concat();
        assert!(decode::<Vec<u8>>("bytes", &hostile).is_err());
    }
}
