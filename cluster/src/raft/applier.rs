//! Applies the commands of log entries to rows. A replica, a recovery and a restore share this code, and so get the same rows.

use std::io;

use bytes::Bytes;
use openraft::EntryPayload;

use super::batch::Batch;
use super::codec::{self, AppliedState};
use super::deduplication::SessionTable;
use super::state_hash::StateHashChain;
use super::types::{Entry, StoredMembership};
use crate::machine::{AppliedCommands, Changes};
use crate::metadata;
use crate::store::state::overlay::Overlay;
use crate::store::state::rows::StateRows;

/// What a group remembers from one log entry to the next, beside its rows.
pub(super) struct Applier {
    pub(super) applied: AppliedState,
    pub(super) chain: StateHashChain,
    /// Becomes true when an entry contains a `MetadataCommand`.
    pub(super) cluster_command_applied: bool,
    sessions: SessionTable,
}

impl Applier {
    pub(super) fn load(rows: &StateRows) -> io::Result<Self> {
        let applied = match rows.applied()? {
            Some(bytes) => codec::decode("applied record", &bytes)?,
            None => AppliedState::default(),
        };
        Ok(Self {
            applied,
            chain: StateHashChain::load(rows)?,
            cluster_command_applied: false,
            sessions: SessionTable::load(rows)?,
        })
    }

    /// Returns the replies to the commands of the entry.
    pub(super) fn apply_entry(
        &mut self,
        entry: Entry,
        overlay: &mut Overlay<'_>,
        commands: &mut dyn AppliedCommands,
    ) -> io::Result<Vec<Bytes>> {
        let mut replies = Vec::new();
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(membership) => {
                self.applied.membership = StoredMembership::new(Some(entry.log_id), membership);
            }
            EntryPayload::Normal(proposal) => {
                let batch = Batch::read(proposal.0)?;
                replies = self.apply_batch(entry.log_id.index(), &batch, overlay, commands)?;
            }
        }
        self.applied.last = Some(entry.log_id);
        Ok(replies)
    }

    pub(super) fn apply_batch(
        &mut self,
        index: u64,
        batch: &Batch,
        overlay: &mut Overlay<'_>,
        commands: &mut dyn AppliedCommands,
    ) -> io::Result<Vec<Bytes>> {
        let mut replies = Vec::with_capacity(batch.commands.len());
        for (position, command) in batch.commands.iter().enumerate() {
            let stamp = batch.stamp(index, position, self.applied.time);
            self.applied.time = stamp.now;
            #[cfg(feature = "testing")]
            let stamp = crate::testing::distort_time(stamp);
            let proposal_id = batch.proposal_id(position);
            #[cfg(feature = "testing")]
            let proposal_id = if crate::testing::Mistake::ApplyProposalTwice.is_on() {
                None
            } else {
                proposal_id
            };
            if let Some(reply) = proposal_id.and_then(|id| self.sessions.stored_reply(&id)) {
                replies.push(reply);
                continue;
            }
            let reply = if batch.system {
                let (changes, reply) = metadata::command::apply(&*overlay, command)?;
                self.chain.add(&changes);
                overlay.extend(changes);
                if metadata::command::is_hash_point(command) {
                    self.chain.record_checkpoint(index);
                }
                self.cluster_command_applied = true;
                reply
            } else {
                let (changes, reply) = commands.apply(&*overlay, stamp, batch.now, command)?;
                self.chain.add(&changes);
                overlay.extend(changes);
                reply
            };
            if let Some(proposal_id) = proposal_id {
                self.sessions.store_reply(&proposal_id, reply.clone());
            }
            replies.push(reply);
        }
        if !batch.proposal_ids.is_empty() {
            let mut changes = Changes::new();
            self.sessions.finish(index, self.applied.time, &mut changes);
            self.chain.add(&changes);
            overlay.extend(changes);
        }
        Ok(replies)
    }
}
