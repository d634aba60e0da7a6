//! The time axis of a timeline. It shortens long idle periods, so that a wait of days does not hide steps of seconds.

use durahub_api::model::{SECOND, Time};

/// An idle period is shortened if it is longer than this time, and longer than a tenth of the axis.
const IDLE_MIN: i64 = 5 * SECOND;

/// Width of a shortened period, and of all such periods together, in percent of the axis.
const IDLE_WIDTH: f64 = 24.0;
const ALL_IDLE_WIDTH: f64 = 50.0;

pub(super) struct Axis {
    pub(super) start: Time,
    pub(super) end: Time,
    /// The shortened periods, in order.
    pub(super) idle: Vec<(Time, Time)>,
}

impl Axis {
    /// `busy` contains the periods in which something has happened. A moment is a period without a length.
    pub(super) fn new(mut busy: Vec<(Time, Time)>) -> Axis {
        busy.sort_unstable();
        let start = busy.first().map(|(from, _)| *from).unwrap_or_default();
        let (mut end, mut idle) = (start, Vec::new());
        for (from, to) in busy {
            idle.push((end, from));
            end = end.max(from).max(to);
        }
        idle.retain(|(from, to)| to.since(*from) > IDLE_MIN.max(end.since(start) / 10));
        Axis { start, end, idle }
    }

    /// Returns the position of a time, from 0 to 100.
    pub(super) fn position(&self, time: Time) -> f64 {
        let time = time.clamp(self.start, self.end);
        let idle_before = |time: Time| {
            self.idle.iter().map(move |(from, to)| (time.min(*to).since(*from), to.since(*from)))
        };
        let busy_before = |time: Time| {
            (time.since(self.start) - idle_before(time).map(|(part, _)| part).sum::<i64>()) as f64
        };
        let (periods, busy) = (self.idle.len() as f64, busy_before(self.end));
        let idle_width =
            if busy == 0.0 { 100.0 } else { (periods * IDLE_WIDTH).min(ALL_IDLE_WIDTH) };
        let idle_share: f64 =
            idle_before(time).map(|(part, whole)| part as f64 / whole as f64 / periods).sum();
        idle_share * idle_width + busy_before(time) / busy.max(1.0) * (100.0 - idle_width)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn positions<const N: usize>(busy: &[(i64, i64)], times: [i64; N]) -> [f64; N] {
        let axis = Axis::new(
            busy.iter().map(|(from, to)| (Time(from * SECOND), Time(to * SECOND))).collect(),
        );
        times.map(|time| axis.position(Time(time * SECOND)).round())
    }

    #[test]
    fn only_idle_periods_are_shortened() {
        assert_eq!(
            positions(&[(0, 1), (999, 1000)], [0, 1, 500, 999, 1000]),
            [0.0, 38.0, 50.0, 62.0, 100.0]
        );
        assert_eq!(
            positions(&[(0, 1), (0, 1000), (999, 1000)], [1, 250, 2000]),
            [0.0, 25.0, 100.0]
        );
        assert_eq!(positions(&[(0, 0), (60, 60)], [0, 60]), [0.0, 100.0]);
        assert_eq!(positions(&[(7, 7)], [7]), [0.0]);
    }
}
