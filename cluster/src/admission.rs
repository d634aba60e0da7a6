//! Admission control: a leader can refuse commands while its node is short of disk space or memory.
//!
//! The application that runs the node provides an [`AdmissionCheck`]. The leader of a Raft group calls this check before it
//! appends a command to the log. Followers do not call the check, because they must store every log entry of the
//! leader.

use std::sync::Arc;
use std::time::Duration;

/// Class of a command for admission control. A node that is short of disk space or memory refuses `NewWork` first, then
/// `Growth`, and never `Always`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum AdmissionClass {
    /// A command that is never refused. Such a command completes existing work, or manages the cluster.
    #[default]
    Always,
    /// A command that adds data to existing work.
    Growth,
    /// A command that begins new work.
    NewWork,
}

impl AdmissionClass {
    /// Number that represents this admission class in messages between nodes.
    pub(crate) fn number(self) -> u32 {
        self as u32
    }

    /// Returns the admission class for a number in a message from another node. Another version may send a number that
    /// this version does not know. Such a command must not be refused, so its class is `Always`.
    pub(crate) fn from_number(number: u32) -> AdmissionClass {
        [AdmissionClass::Growth, AdmissionClass::NewWork]
            .into_iter()
            .find(|class| class.number() == number)
            .unwrap_or_default()
    }
}

/// The answer to a command that the admission check has refused. A refused command is not in the Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Text for the caller. It says which resource is short, which setting contains the limit, and what the caller can
    /// do.
    pub reason: String,
    /// Time that the caller should wait before it sends the command again.
    pub retry: Duration,
}

/// A function that accepts or refuses a command of the given class. The leader calls the function before it appends the
/// command to the log. The function must not block.
pub type AdmissionCheck = Arc<dyn Fn(AdmissionClass) -> Result<(), Refusal> + Send + Sync>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admission_classes_keep_their_numbers() {
        use AdmissionClass::{Always, Growth, NewWork};
        for (number, class) in [(0, Always), (1, Growth), (2, NewWork)] {
            assert_eq!((class.number(), AdmissionClass::from_number(number)), (number, class));
        }
        assert_eq!(AdmissionClass::from_number(4), AdmissionClass::Always);
        assert!(
            AdmissionClass::Always < AdmissionClass::Growth
                && AdmissionClass::Growth < AdmissionClass::NewWork
        );
    }
}
