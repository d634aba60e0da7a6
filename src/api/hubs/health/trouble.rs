//! Decides whether a name fails, or has become slow.
//!
//! A share in a fixed window would not do. After an hour with 10,000 good runs, it would hide an outage for minutes. And with
//! three runs, one retry would look like an outage. So both rules look for the recent period in which bad runs lead the good
//! ones by the most, and need a certain lead.

use durahub_base::clock::duration;
use durahub_proto::peer::{NameFigures, RunSample};
use durahub_runtime::dispatch::reporting::names::figures::SHORT_PERIOD;
use durahub_runtime::dispatch::reporting::time_series::{bucket_of, percentile};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{percent, sum_of};
use crate::model::{MINUTE, SECOND, Time};

/// If a fifth of all attempts fail at random, the failures have this lead in one of a million moments.
const FAILURE_LEAD: i64 = 10;
/// A name has recovered if its last run has succeeded, and none has failed for this time.
const RECOVERY: i64 = 10 * SECOND;
/// Older runs say nothing about the present.
const RECENT: i64 = 15 * MINUTE;

const SLOW_LEAD: i64 = 5;
/// Number of earlier runs that show the usual duration.
const USUAL_RUNS: u64 = 10;
/// The median of the slow runs must exceed nine of ten earlier runs by this factor, and by this time. Shorter delays are
/// normal in a busy worker.
const SLOW_FACTOR: i64 = 3;
const SLOW_DELAY: i64 = SECOND / 2;

/// Most of the recent attempts, instances or operations of a name fail.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ToSchema, PartialEq)]
pub struct Failing {
    pub(crate) since: Time,
    /// The attempts, instances or operations since this time, and how many of them have failed.
    pub(crate) runs: u64,
    pub(crate) failed: u64,
}

/// An activity takes several times as long as earlier in the last hour.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, ToSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct Slowdown {
    pub(crate) since: Time,
    /// The median duration since this time, and before it.
    pub(crate) p50_nanos: i64,
    pub(crate) usual_p50_nanos: i64,
}

impl Failing {
    pub(super) fn find(figures: &NameFigures, now: i64) -> Option<Failing> {
        let last_failure = figures.errors.first()?.last;
        if now - last_failure > if figures.last_success > last_failure { RECOVERY } else { RECENT }
        {
            return None;
        }
        let (_, bad) =
            split_at_bad_period(&figures.samples, FAILURE_LEAD, |it| (it.failed, it.runs))?;
        let RunSample { runs, failed, .. } = sum_of(bad);
        Some(Failing { since: Time(bad[0].start), runs, failed })
    }

    pub(super) fn text(self, noun: &str) -> String {
        format!("fails in {} of its {noun}", percent(self.failed, self.runs))
    }
}

impl Slowdown {
    pub(super) fn find(figures: &NameFigures, now: i64) -> Option<Slowdown> {
        if now - figures.last_success > RECENT {
            return None;
        }
        let (samples, mut seen) = (&figures.samples, 0);
        let newest = samples.iter().rposition(|it| {
            seen += timed_runs(it);
            seen >= SLOW_LEAD as u64
        })?;
        // The duration may have grown in several steps, so a run with a quarter of the present one can be slow too.
        let present = percentile(&sum_of(&samples[newest..]).durations, 50)?;
        let began = samples[newest].start - present - SHORT_PERIOD;
        let latest = &sum_of(&samples[samples.partition_point(|it| it.start < began)..]);
        let limits = std::iter::successors(Some(present / 2), |limit| Some(limit / 2));
        limits
            .take_while(|limit| *limit >= SLOW_DELAY / 2)
            .find_map(|limit| Slowdown::above(limit, samples, latest))
    }

    /// Looks for a period in which the runs take longer than `limit`. `latest` has all runs that have ended since the
    /// newest ones began.
    fn above(limit: i64, samples: &[RunSample], latest: &RunSample) -> Option<Slowdown> {
        let count =
            |it: &RunSample| (it.durations.iter().skip(bucket_of(limit)).sum(), timed_runs(it));
        let (before, period) = split_at_bad_period(samples, SLOW_LEAD, count)?;
        let (usual, since) = (sum_of(before), period[0].start);
        let p50_nanos = percentile(&sum_of(period).durations, 50)?;
        let usual_p90 = percentile(&usual.durations, 90)?;
        let is_slow = p50_nanos / SLOW_FACTOR >= usual_p90 && p50_nanos - usual_p90 >= SLOW_DELAY;

        // The few slow runs of a fan-out always end last. So the fast ones that began with them count too.
        let (slow, all) = count(latest);
        let usual_p50_nanos = percentile(&usual.durations, 50)?;
        (is_slow && 2 * slow > all && timed_runs(&usual) >= USUAL_RUNS).then_some(Slowdown {
            since: Time(since),
            p50_nanos,
            usual_p50_nanos,
        })
    }

    pub(super) fn text(self) -> String {
        format!("takes {} instead of {}", duration(self.p50_nanos), duration(self.usual_p50_nanos))
    }
}

fn timed_runs(sample: &RunSample) -> u64 {
    sample.durations.iter().sum()
}

/// Returns the samples before the period with the highest lead of bad runs, and those of this period. `count` returns the
/// bad runs and all runs of a sample. The search goes back in time, until the good runs have gained the `needed` lead.
fn split_at_bad_period(
    samples: &[RunSample],
    needed: i64,
    count: impl Fn(&RunSample) -> (u64, u64),
) -> Option<(&[RunSample], &[RunSample])> {
    let (mut lead, mut highest, mut first) = (0, 0, 0);
    for (index, sample) in samples.iter().enumerate().rev() {
        let (bad, all) = count(sample);
        lead += 2 * bad as i64 - all as i64;
        if lead > highest {
            (highest, first) = (lead, index);
        } else if highest - lead >= needed {
            break;
        }
    }
    (highest >= needed).then(|| samples.split_at(first))
}

#[cfg(test)]
mod tests {
    use super::*;
    use durahub_engine::{EndedRuns, InstanceKey, RunKind};
    use durahub_runtime::dispatch::reporting::names::figures;

    #[derive(Default)]
    struct Activity {
        figures: NameFigures,
        now: i64,
    }

    impl Activity {
        /// Adds runs that end evenly within `seconds`. A run without milliseconds fails.
        fn run(
            &mut self,
            count: i64,
            seconds: i64,
            mut millis: impl FnMut() -> Option<i64>,
        ) -> &mut Self {
            for _ in 0..count {
                let nanos = millis().map(|it| it * 1_000_000);
                let errors = Vec::from_iter(nanos.is_none().then(Default::default));
                let runs = EndedRuns {
                    at: InstanceKey::new(1, "a"),
                    kind: RunKind::Activity,
                    name: String::new(),
                    count: 1,
                    nanos,
                    errors,
                };
                figures::record(&mut self.figures, &runs, self.now);
                self.now += seconds * SECOND / count;
            }
            figures::expire(&mut self.figures, self.now);
            self
        }

        fn wait(&mut self, seconds: i64) -> &mut Self {
            self.now += seconds * SECOND;
            self.run(0, 0, || None)
        }

        fn failing(&self) -> Option<Failing> {
            Failing::find(&self.figures, self.now)
        }

        fn slowdown(&self) -> Option<Slowdown> {
            Slowdown::find(&self.figures, self.now)
        }
    }

    #[test]
    fn an_outage_shows_after_ten_attempts_however_busy_the_hour_was() {
        let mut it = Activity::default();
        assert_eq!(it.run(30_000, 3000, || Some(30)).run(9, 9, || None).failing(), None);
        let since = Time(3000 * SECOND);
        assert_eq!(it.run(1, 1, || None).failing(), Some(Failing { since, runs: 10, failed: 10 }));
        assert_eq!(
            it.run(500, 250, || None).failing(),
            Some(Failing { since, runs: 510, failed: 510 })
        );
        assert_eq!(it.run(20, 2, || Some(30)).run(1, 1, || None).failing(), None);
    }

    #[test]
    fn an_outage_of_a_rare_name_ends_with_one_success_or_after_a_long_silence() {
        let mut it = Activity::default();
        assert!(it.run(12, 600, || None).failing().is_some());
        assert_eq!(Failing::find(&it.figures, it.now + RECENT), None);
        assert_eq!(it.run(1, 1, || Some(30)).failing(), None);
    }

    #[test]
    fn a_slowdown_lasts_until_the_runs_are_fast_again() {
        let mut it = Activity::default();
        assert_eq!(it.run(594, 594, || Some(30)).wait(6).run(4, 8, || Some(6000)).slowdown(), None);
        for (count, seconds) in [(1, 2), (1800, 1800)] {
            let found = it.run(count, seconds, || Some(6000)).slowdown().unwrap();
            assert_eq!(
                (found.since, found.text()),
                (Time(600 * SECOND), "takes 5.5 s instead of 30 ms".to_owned())
            );
        }
        assert_eq!(it.run(5, 10, || Some(30)).slowdown(), None);
    }

    #[test]
    fn an_outage_stays_during_a_pause() {
        let mut it = Activity::default();
        let found = it.run(100, 30, || Some(30)).run(40, 10, || None).failing();
        assert!(found.is_some());
        assert_eq!(it.wait(300).failing(), found);
    }

    #[test]
    fn a_slowdown_stays_when_it_gets_worse() {
        let mut it = Activity::default();
        it.run(1800, 1800, || Some(30)).run(600, 600, || Some(2000)).run(60, 60, || Some(5000));
        assert_eq!(it.slowdown().unwrap().since, Time(1800 * SECOND));
    }

    #[test]
    fn the_last_runs_of_a_fan_out_are_no_slowdown() {
        let mut it = Activity::default();
        assert_eq!(it.run(94, 0, || Some(100)).wait(4).run(6, 0, || Some(4000)).slowdown(), None);
        assert!(it.wait(20).run(6, 0, || Some(4000)).slowdown().is_some());
    }

    #[test]
    fn short_delays_and_quick_failures_are_no_slowdown() {
        for (before, after) in [(Some(2), 200), (Some(4000), 8000), (None, 6000)] {
            let mut it = Activity::default();
            assert_eq!(it.run(100, 100, || before).run(100, 100, || Some(after)).slowdown(), None);
        }
    }

    #[test]
    fn random_retries_and_uneven_durations_need_no_attention() {
        let mut random = fastrand::Rng::with_seed(1);
        for (count, seconds) in [(1, 20), (2, 2), (50, 2)] {
            let mut it = Activity::default();
            for _ in 0..1000 {
                it.run(count, seconds, || {
                    (random.f64() > 0.2).then(|| (-2000.0 * random.f64().ln()) as i64)
                });
                assert_eq!((it.failing(), it.slowdown()), (None, None));
            }
        }
    }
}
