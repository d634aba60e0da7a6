//! Detects a node that runs on an outdated copy of its data directory.
//!
//! Each start of a node gets a sequence number and a random id, called its *boot id*. The data directory stores the recent
//! starts: this is its *start history*. The cluster metadata records the latest start of each node.
//!
//! If the recorded start is missing from a directory's history, the node has since run on another copy of the directory. The
//! outdated directory may lack votes and acknowledged log entries, so the cluster refuses the node.

use durahub_proto::peer::Hello;
use prost::Message;

/// Number of recent starts whose random ids a data directory keeps.
const BOOT_IDS_LIMIT: usize = 256;

/// How often a node was started with its data directory, and the random ids of the recent starts.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct StartHistory {
    /// Number of all starts. 0 if the node stores its data in memory, or if its version does not count starts.
    #[prost(uint64, tag = "1")]
    pub(crate) starts: u64,
    /// Boot ids of the last starts, oldest first.
    #[prost(fixed64, repeated, tag = "2")]
    pub(crate) boot_ids: Vec<u64>,
}

/// The newest start of a node, as recorded in the metadata.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct StartRecord {
    #[prost(uint64, tag = "1")]
    pub(crate) node: u64,
    /// Position of this start in the history of the data directory. The first start has the number 1.
    #[prost(uint64, tag = "2")]
    pub(crate) number: u64,
    #[prost(fixed64, tag = "3")]
    pub(crate) boot_id: u64,
}

impl StartHistory {
    /// Adds a start with its random number.
    pub(crate) fn add(&mut self, boot_id: u64) {
        self.starts += 1;
        self.boot_ids.push(boot_id);
        let surplus = self.boot_ids.len().saturating_sub(BOOT_IDS_LIMIT);
        self.boot_ids.drain(..surplus);
    }

    /// Reads the sender's start history from a `Hello` message.
    pub(crate) fn of(hello: &Hello) -> Self {
        Self { starts: hello.starts, boot_ids: hello.boot_ids.clone() }
    }

    /// Returns the newest start, or `None` if the history is empty.
    pub(crate) fn newest(&self, node: u64) -> Option<StartRecord> {
        self.boot_ids.last().map(|boot_id| StartRecord {
            node,
            number: self.starts,
            boot_id: *boot_id,
        })
    }

    /// Whether the history contains the recorded start, and the cluster would accept the next start.
    pub(crate) fn is_complete(&self, recorded: Option<&StartRecord>) -> bool {
        let mut next = self.clone();
        next.add(0);
        next.starts > recorded.map_or(0, |it| it.number) && next.check(recorded).is_ok()
    }

    /// Replaces a lost history. The log may contain later records than `recorded`, so the new history skips numbers.
    pub(crate) fn after(recorded: Option<&StartRecord>) -> Self {
        Self {
            starts: recorded.map_or(0, |it| it.number) + BOOT_IDS_LIMIT as u64,
            boot_ids: Vec::new(),
        }
    }

    /// Returns an error if the data directory lacks the start that the cluster has recorded for its node.
    ///
    /// Replicas store the error text, so it must never change; see [`command`](super::command).
    pub(crate) fn check(&self, recorded: Option<&StartRecord>) -> Result<(), String> {
        if self.starts == 0 {
            return Ok(());
        }
        let Some(StartRecord { node, number, boot_id }) = recorded else {
            return Ok(());
        };
        let contains = match self.starts.checked_sub(*number) {
            // If the recorded start is older than all stored boot ids, it cannot be checked and is accepted.
            Some(later) => {
                self.boot_ids.iter().rev().nth(later as usize).is_none_or(|own| own == boot_id)
            }
            None => false,
        };
        if contains {
            return Ok(());
        }
        Err(format!(
            "the data folder of node {node} is an older or a second copy, because it lacks start {number} of this \
             node: start the node with the folder that it used last. If that folder is lost, remove node {node} from \
             the cluster, and start it with an empty folder, with --join and without --node-id. To make a separate \
             cluster from copied folders, run `durahub cluster new-id`"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(boot_ids: &[u64]) -> StartHistory {
        let mut history = StartHistory::default();
        boot_ids.iter().for_each(|boot_id| history.add(*boot_id));
        history
    }

    #[test]
    fn only_directories_with_the_recorded_start_are_accepted() {
        let recorded = history(&[1, 2, 3]).newest(7);
        assert_eq!(recorded, Some(StartRecord { node: 7, number: 3, boot_id: 3 }));
        let check = |boot_ids: &[u64]| history(boot_ids).check(recorded.as_ref());
        check(&[1, 2, 3]).unwrap();
        check(&[1, 2, 3, 4]).unwrap();
        check(&[1, 2, 3, 4, 5, 6]).unwrap();
        let older = check(&[1, 2]).unwrap_err();
        assert!(
            older.contains("node 7 is an older or a second copy, because it lacks start 3"),
            "{older}"
        );
        check(&[1, 2, 9]).unwrap_err();
        // A second copy stays refused, however often it is started.
        check(&[1, 2, 9, 10, 11]).unwrap_err();
    }

    #[test]
    fn nothing_is_refused_without_a_recorded_start_or_a_history() {
        history(&[1]).check(None).unwrap();
        StartHistory::default().check(history(&[1]).newest(7).as_ref()).unwrap();
    }

    #[test]
    fn a_directory_keeps_a_limited_number_of_boot_ids() {
        let boot_ids: Vec<u64> = (1..=300).collect();
        let long = history(&boot_ids);
        assert_eq!((long.starts, long.boot_ids.len()), (300, BOOT_IDS_LIMIT));
        let recorded = |number, boot_id| StartRecord { node: 1, number, boot_id };
        long.check(Some(&recorded(45, 45))).unwrap();
        long.check(Some(&recorded(45, 9))).unwrap_err();
        long.check(Some(&recorded(44, 9))).unwrap();
        assert!(long.encode_to_vec().len() < crate::store::VALUE_LIMIT);
    }
}
