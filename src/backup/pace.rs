//! Bounds the rate of full backups, whatever asks for them.
//!
//! The schedule learns from the location when a backup is due. If the location forgets each backup, the next one is always due.
//! So the node also remembers its own backups, and doubles the pause with each one that it has stored within an interval.

use std::time::Duration;

use tokio::time::Instant;

/// A pause doubles at most this often.
const MAX_DOUBLINGS: usize = 16;

/// The recent backups of this process.
pub(crate) struct Pace {
    interval: Duration,
    shortest_pause: Duration,
    /// When each of them began. The newest is last, and the others began less than an interval before it.
    beginnings: Vec<Instant>,
}

impl Pace {
    pub(crate) fn new(interval: Duration, shortest_pause: Duration) -> Pace {
        Pace { interval, shortest_pause, beginnings: Vec::new() }
    }

    pub(crate) fn add(&mut self, began: Instant) {
        self.beginnings.retain(|earlier| began - *earlier < self.interval);
        self.beginnings.push(began);
    }

    /// The number of backups within one interval.
    pub(crate) fn count(&self) -> usize {
        self.beginnings.len()
    }

    /// The next backup must not begin before this time has passed.
    pub(crate) fn remaining_pause(&self) -> Duration {
        let Some(last) = self.beginnings.last() else { return Duration::ZERO };
        let pause = doubling_pause(self.shortest_pause, self.count() - 1).min(self.interval);
        pause.saturating_sub(last.elapsed())
    }
}

/// The pause after a number of backups that came before their time: 0, 1, 3, 7 and so on times `unit`.
pub(crate) fn doubling_pause(unit: Duration, early_backups: usize) -> Duration {
    unit * ((1 << early_backups.min(MAX_DOUBLINGS)) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    #[test]
    fn the_pauses_double_up_to_a_bound() {
        let minutes = |backups| doubling_pause(MINUTE, backups).as_secs() / 60;
        assert_eq!([0, 1, 2, 3, 1000].map(minutes), [0, 1, 3, 7, 65_535]);
    }

    #[test]
    fn backups_that_are_always_due_become_a_few_each_day() {
        let day = MINUTE * 24 * 60;
        let mut pace = Pace::new(day, MINUTE);
        let start = Instant::now() + MINUTE;
        let mut began = start;
        let mut count = 0;
        while began < start + day * 10 {
            pace.add(began);
            count += 1;
            began += pace.remaining_pause();
        }
        assert!((10..150).contains(&count), "{count}");
    }

    #[test]
    fn regular_backups_are_not_delayed() {
        let mut pace = Pace::new(MINUTE, MINUTE);
        for number in 0..5 {
            pace.add(Instant::now() + MINUTE * number);
            assert_eq!(pace.remaining_pause(), Duration::ZERO);
        }
    }
}
