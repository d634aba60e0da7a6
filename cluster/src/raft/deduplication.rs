//! Stores the reply to each applied command under its proposal id, so that a command that is proposed twice is applied
//! only once.
//!
//! If a node does not know the outcome of a proposal, it proposes the command again, maybe through another leader. The
//! replicas then return the stored reply.
//!
//! The stored replies are rows of the replicated state. Each start of a node begins a new session. One row contains the
//! replies to all commands of one session in one log entry. The row is deleted when the node no longer needs these
//! replies, or when the session has been inactive for [`SESSION_TIMEOUT`].
//!
//! Each replica also has all replies in a table in memory. At startup, the replica builds the table from the rows, so
//! it recognizes the same repeated commands as the others.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use prost::Message;

use crate::machine::Changes;
use crate::metadata::RESERVED;
use crate::raft::batch::ProposalId;
use crate::store::state::rows::StateRows;

const SESSION_ROW: u8 = b'o';
/// Time in nanoseconds after which the stored replies of an inactive session are deleted. A session is one run of a
/// node process. A node repeats a proposal for a much shorter time.
const SESSION_TIMEOUT: i64 = 600 * 1_000_000_000;

/// A stored row: the replies to all commands of one session in one log entry.
#[derive(Clone, PartialEq, Message)]
struct SessionRecord {
    #[prost(sfixed64, tag = "1")]
    time: i64,
    #[prost(uint64, tag = "2")]
    settled_below: u64,
    #[prost(message, repeated, tag = "3")]
    replies: Vec<Reply>,
}

#[derive(Clone, PartialEq, Message)]
struct Reply {
    #[prost(uint64, tag = "1")]
    sequence: u64,
    #[prost(bytes = "bytes", tag = "2")]
    reply: Bytes,
}

#[derive(Default)]
struct Session {
    time: i64,
    settled_below: u64,
    replies: BTreeMap<u64, Bytes>,
    /// The stored rows of the session. The key is the log index of the row, and the value is the highest sequence
    /// number in the row.
    rows: BTreeMap<u64, u64>,
}

/// Stored replies of all sessions of one Raft group.
#[derive(Default)]
pub(crate) struct SessionTable {
    sessions: BTreeMap<u64, Session>,
    /// Replies of the log entry that is being applied, by session.
    current_entry: BTreeMap<u64, SessionRecord>,
}

fn key(session: u64, index: u64) -> Vec<u8> {
    [&[RESERVED, SESSION_ROW][..], &session.to_be_bytes(), &index.to_be_bytes()].concat()
}

impl SessionTable {
    /// Builds the table from the stored rows.
    pub(crate) fn load(rows: &StateRows) -> io::Result<Self> {
        let mut table = Self::default();
        let mut broken = None;
        let mut visit = |key: &[u8], value: &[u8]| {
            let number = |offset: usize| {
                let bytes = key.get(offset..offset + 8).and_then(|bytes| bytes.try_into().ok());
                bytes.map(u64::from_be_bytes)
            };
            match (number(2), number(10), SessionRecord::decode(value)) {
                (Some(session), Some(index), Ok(record)) => table.add(session, index, record),
                _ => {
                    broken = Some(io::Error::other(
                        "a stored row with replies of a session cannot be decoded",
                    ))
                }
            }
            std::ops::ControlFlow::Continue(())
        };
        rows.read(|rows| {
            rows.scan(&[RESERVED, SESSION_ROW], &[RESERVED, SESSION_ROW + 1], &mut visit)
        });
        broken.map_or(Ok(table), Err)
    }

    fn add(&mut self, session: u64, index: u64, record: SessionRecord) {
        let session = self.sessions.entry(session).or_default();
        session.time = session.time.max(record.time);
        session.settled_below = session.settled_below.max(record.settled_below);
        let last = record.replies.iter().map(|reply| reply.sequence).max().unwrap_or(0);
        session.rows.insert(index, last);
        session
            .replies
            .extend(record.replies.into_iter().map(|reply| (reply.sequence, reply.reply)));
    }

    /// Returns the stored reply if the command was applied before, and otherwise `None`. The reply is empty if the node
    /// that proposed the command no longer needs it.
    pub(crate) fn stored_reply(&self, proposal: &ProposalId) -> Option<Bytes> {
        let in_entry = self.current_entry.get(&proposal.session).and_then(|record| {
            record.replies.iter().find(|reply| reply.sequence == proposal.sequence)
        });
        if let Some(reply) = in_entry {
            return Some(reply.reply.clone());
        }
        let session = self.sessions.get(&proposal.session)?;
        if proposal.sequence < session.settled_below {
            return Some(Bytes::new());
        }
        session.replies.get(&proposal.sequence).cloned()
    }

    /// Stores the reply to a command that was just applied.
    pub(crate) fn store_reply(&mut self, proposal: &ProposalId, reply: Bytes) {
        let record = self.current_entry.entry(proposal.session).or_default();
        record.settled_below = record.settled_below.max(proposal.settled_below);
        record.replies.push(Reply { sequence: proposal.sequence, reply });
    }

    /// Must be called after the last command of the log entry `index`. Adds the new rows of this entry to `changes`,
    /// and deletes the rows that no session needs any more.
    pub(crate) fn finish(&mut self, index: u64, time: i64, changes: &mut Changes) {
        for (id, mut record) in std::mem::take(&mut self.current_entry) {
            record.time = time;
            // The newest row of a session must carry the session's highest `settled_below`, because a restart restores
            // the value from that row. The row is therefore kept even if its replies are no longer needed.
            let known = self.sessions.get(&id).map_or(0, |session| session.settled_below);
            record.settled_below = record.settled_below.max(known);
            changes.insert(key(id, index), Some(record.encode_to_vec().into()));
            self.add(id, index, record);
            if let Some(session) = self.sessions.get_mut(&id) {
                session.replies = session.replies.split_off(&session.settled_below);
                let settled = session.settled_below;
                session.rows.retain(|row, last| {
                    let keep = *row == index || *last >= settled;
                    if !keep {
                        changes.insert(key(id, *row), None);
                    }
                    keep
                });
            }
        }
        self.sessions.retain(|id, session| {
            let keep = time - session.time < SESSION_TIMEOUT;
            if !keep {
                changes.extend(session.rows.keys().map(|row| (key(*id, *row), None)));
            }
            keep
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proposal(session: u64, sequence: u64, settled_below: u64) -> ProposalId {
        ProposalId { session, sequence, settled_below }
    }

    fn apply(table: &mut SessionTable, index: u64, time: i64, all: &[ProposalId]) -> Changes {
        for proposal in all {
            if table.stored_reply(proposal).is_none() {
                table.store_reply(proposal, Bytes::from(format!("{}@{index}", proposal.sequence)));
            }
        }
        let mut changes = Changes::new();
        table.finish(index, time, &mut changes);
        changes
    }

    #[test]
    fn repeated_command_gets_its_stored_reply_until_it_is_settled() {
        let mut table = SessionTable::default();
        let put =
            apply(&mut table, 5, 0, &[proposal(1, 1, 0), proposal(1, 2, 0), proposal(1, 2, 0)]);
        assert_eq!(put.keys().cloned().collect::<Vec<_>>(), [key(1, 5)]);
        assert_eq!(table.stored_reply(&proposal(1, 2, 0)).unwrap(), "2@5");
        assert_eq!(table.stored_reply(&proposal(1, 3, 0)), None);
        assert_eq!(table.stored_reply(&proposal(2, 1, 0)), None);
        // A repeated command writes no row.
        assert!(apply(&mut table, 6, 0, &[proposal(1, 2, 0)]).is_empty());
        // The row is deleted because the node will not repeat the commands of this row. If a late copy of such a
        // command arrives, it is not applied again.
        let changes = apply(&mut table, 7, 0, &[proposal(1, 3, 3)]);
        assert_eq!(changes[&key(1, 5)], None);
        assert!(changes[&key(1, 7)].is_some());
        assert_eq!(table.stored_reply(&proposal(1, 2, 0)).unwrap(), "");
    }

    #[test]
    fn inactive_session_expires() {
        let mut table = SessionTable::default();
        apply(&mut table, 1, 0, &[proposal(1, 1, 0)]);
        let changes = apply(&mut table, 2, SESSION_TIMEOUT, &[proposal(2, 1, 0)]);
        assert_eq!(changes[&key(1, 1)], None);
        assert_eq!(table.sessions.keys().copied().collect::<Vec<_>>(), [2]);
    }

    #[test]
    fn restarted_replica_returns_the_same_replies() {
        use std::sync::Arc;

        use crate::store::FaultHook;
        use crate::store::memory::MemoryEngine;
        use crate::store::state::rows::StateRows;

        let rows = StateRows::new(Arc::new(MemoryEngine::default()), 1, FaultHook::default());
        let mut running = SessionTable::default();
        for index in 1..60_u64 {
            let first = index * 2;
            let all: Vec<_> = (first..first + 2)
                .map(|sequence| proposal(index % 3 + 1, sequence, first.saturating_sub(8)))
                .collect();
            let changes = apply(&mut running, index, index as i64 * 20_000_000_000, &all);
            rows.write(changes, Vec::new());
            let restarted = SessionTable::load(&rows).unwrap();
            for session in 1..=3 {
                for sequence in 0..130 {
                    let repeated = proposal(session, sequence, 0);
                    assert_eq!(
                        running.stored_reply(&repeated),
                        restarted.stored_reply(&repeated),
                        "{index} {repeated:?}"
                    );
                }
            }
        }
    }
}
