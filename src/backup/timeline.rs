//! Finds the states that fit a time, although a clock may have been wrong.
//!
//! The order of states comes from the log, and their times come from clocks. Say that a cluster stores restore points from 8:00 to 12:00.
//! Then its clock goes back to 10:00, and a new period begins. Now each period has a state for 11:00, and nothing tells which
//! clock was right. So both fit, and the user must choose. For 9:00 only the first one fits, and for 13:00 only the second.

use super::manifest::CLOCK_TOLERANCE_MILLIS;

/// States whose times are in order: a period of a chain, or one backup without a chain.
pub(crate) struct Stretch<T> {
    /// A time that a clock has shown before the stretch, if one is known.
    pub(crate) time_before: Option<i64>,
    pub(crate) first_millis: i64,
    pub(crate) last_millis: i64,
    /// Its last state at or before the wanted time, and the time of this state.
    pub(crate) state: Option<(T, i64)>,
}

/// Returns the states that fit, from stretches in the order of the log. Without a wrong clock, there is at most one.
pub(crate) fn fitting<T>(stretches: Vec<Stretch<T>>) -> Vec<T> {
    let mut states = Vec::new();
    // The latest time since the beginning of the last stretch with a state.
    let mut latest = i64::MIN;
    for Stretch { time_before, first_millis, last_millis, state } in stretches {
        latest = time_before.map_or(latest, |time| time.max(latest));
        let Some((state, millis)) = state else {
            latest = latest.max(last_millis);
            continue;
        };
        let has_clock_gone_back = latest > first_millis + CLOCK_TOLERANCE_MILLIS;
        if !has_clock_gone_back || millis >= latest {
            states.pop();
        }
        states.push(state);
        latest = last_millis;
    }
    states
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each stretch has a state for each second from its first to its last. Returns the numbers of the stretches that fit.
    fn fit(stretches: &[(i64, i64)], wanted: i64) -> Vec<usize> {
        let stretch = |(number, (first, last)): (usize, &(i64, i64))| Stretch {
            time_before: None,
            first_millis: first * 1000,
            last_millis: last * 1000,
            state: (*first <= wanted).then_some((number, wanted.min(*last) * 1000)),
        };
        fitting(stretches.iter().enumerate().map(stretch).collect())
    }

    #[test]
    fn a_later_stretch_replaces_an_earlier_one() {
        let stretches = [(100, 200), (300, 400)];
        assert_eq!(fit(&stretches, 50), [0; 0]);
        assert_eq!([150, 250, 350, 450].map(|time| fit(&stretches, time)), [[0], [0], [1], [1]]);
    }

    #[test]
    fn a_clock_that_went_back_makes_only_the_repeated_times_a_choice() {
        let stretches = [(800, 1200), (1000, 1400)];
        assert_eq!(fit(&stretches, 900), [0]);
        assert_eq!(fit(&stretches, 1100), [0, 1]);
        assert_eq!(fit(&stretches, 1300), [1]);
    }

    #[test]
    fn a_backup_from_the_future_does_not_hide_that_the_clock_went_back() {
        assert_eq!(fit(&[(100, 100), (9000, 9000), (200, 200)], 300), [0, 2]);
    }

    #[test]
    fn clocks_that_differ_by_less_than_a_minute_cause_no_choice() {
        assert_eq!(fit(&[(800, 1059), (1000, 1400)], 1030), [1]);
    }
}
