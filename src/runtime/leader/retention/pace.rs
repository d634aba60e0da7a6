//! The speed of a retention pass.
//!
//! A pass begins slowly, and leaves most of the time to other work. But at any fixed speed, a busy task hub could end more
//! instances than retention purges, and the disk would fill up. Then the passes become longer. So a pass speeds up while it runs.

use std::time::Duration;

use tokio::time::Instant;

/// Ratio of pauses to working time at the lowest speed.
const PAUSE_FACTOR: u32 = 3;
/// A pass works at least this long before it pauses again.
const WORK_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The speed rises by 1 after each such time.
const SPEED_INTERVAL: Duration = Duration::from_secs(10);
const SPEED_MAX: u32 = 8;

pub(super) struct Pace {
    began: Instant,
    last_pause: Instant,
}

impl Pace {
    pub(super) fn begin() -> Pace {
        Pace { began: Instant::now(), last_pause: Instant::now() }
    }

    /// Pauses if the pass has worked long enough. Returns the number of commands that the next step may propose at once.
    pub(super) async fn next_step(&mut self) -> usize {
        let speed = speed_after(self.began.elapsed());
        if let Some(pause) = pause_after(self.last_pause.elapsed(), speed) {
            tokio::time::sleep(pause).await;
            self.last_pause = Instant::now();
        }
        speed as usize
    }
}

fn speed_after(time: Duration) -> u32 {
    (1 + time.as_secs() / SPEED_INTERVAL.as_secs()).min(SPEED_MAX.into()) as u32
}

/// Returns `None` if the pass has not worked long enough for a pause.
fn pause_after(worked: Duration, speed: u32) -> Option<Duration> {
    (worked >= WORK_MIN).then(|| (worked * PAUSE_FACTOR / speed).min(PAUSE_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Retention leaves three quarters of the time to other work, regardless of the number of task hubs and instances.
    #[test]
    fn a_short_pass_pauses_three_times_as_long_as_it_works() {
        for step in [100, 1300, 100_000].map(Duration::from_micros) {
            let (mut since, mut worked, mut paused) =
                (Duration::ZERO, Duration::ZERO, Duration::ZERO);
            for _ in 0..1000 {
                (since, worked) = (since + step, worked + step);
                if let Some(pause) = pause_after(since, 1) {
                    (since, paused) = (Duration::ZERO, paused + pause);
                }
            }
            assert!(
                paused >= (worked - WORK_MIN) * PAUSE_FACTOR,
                "{paused:?} with steps of {step:?}"
            );
        }
    }

    #[test]
    fn a_long_pass_proposes_more_commands_on_a_slow_disk() {
        let commit = Duration::from_millis(20);
        let commands_per_second = |seconds| {
            let speed = speed_after(Duration::from_secs(seconds));
            (f64::from(speed) / (commit + pause_after(commit, speed).unwrap()).as_secs_f64()) as u32
        };
        assert_eq!([0, 9, 30, 70, 86_400].map(commands_per_second), [12, 12, 114, 290, 290]);
    }
}
