//! Delays the next attempt of a move or a merge that has failed.

use std::io;
use std::time::{Duration, Instant};

const FIRST_PAUSE: Duration = Duration::from_secs(10);
/// The pause doubles this many times, to about five minutes.
const DOUBLINGS: u32 = 5;

/// The failures since the last success.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Backoff {
    failures: u32,
    /// The time of the next attempt, and the reason of the last failure.
    last: Option<(Instant, String)>,
}

impl Backoff {
    pub(crate) fn note_failure(&mut self, error: &io::Error) {
        let pause = FIRST_PAUSE * (1 << self.failures.min(DOUBLINGS));
        self.failures = self.failures.saturating_add(1);
        self.last = Some((Instant::now() + pause, error.to_string()));
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.last.as_ref().is_some_and(|(next_attempt, _)| Instant::now() < *next_attempt)
    }

    pub(crate) fn reason(&self) -> Option<&str> {
        self.last.as_ref().map(|(_, reason)| &reason[..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_a_limit() {
        let mut backoff = Backoff::default();
        let pauses = [(); 7].map(|()| {
            let before = Instant::now();
            backoff.note_failure(&io::Error::other("no space"));
            (backoff.last.as_ref().unwrap().0 - before).as_secs() / 10
        });
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 32]);
    }
}
