//! Recent measurements of one task hub on this node, for the charts of the dashboard.
//!
//! The metrics for Prometheus cannot be read back, so this module keeps its own numbers. A restart clears them.

use std::collections::VecDeque;
use std::time::Duration;

use durahub_proto::peer::Sample;

use crate::dispatch::work_queues::HubLoad;

pub(super) const MINUTE: i64 = 60_000_000_000;

/// Number of samples in a series.
pub const SAMPLES: usize = 60;

/// Length of a sample in nanoseconds, for the series of one hour and for the series of one day.
pub const PERIODS: [i64; 2] = [MINUTE, 24 * MINUTE];

/// Interval at which the node records the numbers of waiting and leased work items.
pub(crate) const LOAD_INTERVAL: Duration = Duration::from_secs(10);

/// The index of [`Sample::ended`] for continue-as-new.
pub const CONTINUED: usize = 3;

/// Histograms count durations in units of this many nanoseconds.
const UNIT: f64 = 100_000.0;

/// Number of histogram buckets from one duration to its double. With four, a percentile is at most 10 % wrong.
const BUCKETS_PER_DOUBLING: f64 = 4.0;

/// One series for each of the [`PERIODS`], oldest sample first. Periods without a measurement have no sample.
#[derive(Default)]
pub(crate) struct TimeSeries([VecDeque<Sample>; 2]);

impl TimeSeries {
    /// Records the time for which a work item has waited for a worker.
    pub(crate) fn record_wait(&mut self, now: i64, nanos: i64) {
        let bucket = bucket_of(nanos);
        self.current(now).for_each(|sample| *grow_to(&mut sample.waits, bucket) += 1);
    }

    /// Records the end of an orchestration. `outcome` is an index of [`Sample::ended`].
    pub(crate) fn record_end(&mut self, now: i64, outcome: usize, nanos: i64) {
        for sample in self.current(now) {
            *grow_to(&mut sample.ended, outcome) += 1;
            *grow_to(&mut sample.durations, bucket_of(nanos)) += 1;
        }
    }

    /// Records that an orchestration has continued as new.
    pub(crate) fn record_continuation(&mut self, now: i64) {
        self.current(now).for_each(|sample| *grow_to(&mut sample.ended, CONTINUED) += 1);
    }

    /// Records the numbers of waiting and leased work items. A sample keeps the highest numbers of its period.
    pub(crate) fn record_load(&mut self, now: i64, load: &HubLoad) {
        for sample in self.current(now) {
            for (kind, (waiting, _)) in load.items.iter().enumerate() {
                let highest = grow_to(&mut sample.waiting, kind);
                *highest = (*waiting as u64).max(*highest);
            }
            sample.leased =
                sample.leased.max(load.items.iter().map(|(_, leased)| *leased as u64).sum());
        }
    }

    /// Returns the samples with the length `period` that begin at `from` or later.
    pub(crate) fn samples(&self, period: i64, from: i64) -> Vec<Sample> {
        let series = self.0.iter().zip(PERIODS).filter(|(_, own)| *own == period);
        series
            .flat_map(|(samples, _)| samples)
            .filter(|sample| sample.start >= from)
            .cloned()
            .collect()
    }

    fn current(&mut self, now: i64) -> impl Iterator<Item = &mut Sample> {
        self.0.iter_mut().zip(PERIODS).filter_map(move |(samples, period)| {
            if samples.back().is_none_or(|last| now - last.start >= period) {
                if samples.len() == SAMPLES {
                    samples.pop_front();
                }
                samples.push_back(Sample { start: now - now % period, ..Default::default() });
            }
            samples.back_mut()
        })
    }
}

/// Adds the sample of another node, or of another period, to `sum`.
pub fn add_sample(sum: &mut Sample, sample: &Sample) {
    for (sums, counts) in [
        (&mut sum.ended, &sample.ended),
        (&mut sum.waits, &sample.waits),
        (&mut sum.durations, &sample.durations),
        (&mut sum.waiting, &sample.waiting),
    ] {
        add_counts(sums, counts);
    }
    sum.leased += sample.leased;
}

/// Returns a percentile of a histogram in nanoseconds. `None` if the histogram is empty.
pub fn percentile(histogram: &[u64], percent: u64) -> Option<i64> {
    let (rank, mut seen) = ((histogram.iter().sum::<u64>() * percent).div_ceil(100).max(1), 0);
    let bucket = histogram.iter().position(|count| {
        seen += count;
        seen >= rank
    })?;
    Some((UNIT * (bucket as f64 / BUCKETS_PER_DOUBLING).exp2()) as i64)
}

pub fn bucket_of(nanos: i64) -> usize {
    ((nanos as f64 / UNIT).max(1.0).log2() * BUCKETS_PER_DOUBLING + 0.5) as usize
}

pub(super) fn add_counts(sums: &mut Vec<u64>, counts: &[u64]) {
    sums.resize(sums.len().max(counts.len()), 0);
    sums.iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
}

pub(super) fn grow_to(counts: &mut Vec<u64>, index: usize) -> &mut u64 {
    if counts.len() <= index {
        counts.resize(index + 1, 0);
    }
    &mut counts[index]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_at_most_a_tenth_wrong() {
        let mut series = TimeSeries::default();
        (1..=1000).for_each(|millis| series.record_wait(0, millis * 1_000_000));
        let waits = &series.samples(MINUTE, 0)[0].waits;
        for percent in [1, 50, 95, 100] {
            let ratio = percentile(waits, percent).unwrap() as f64 / (percent as f64 * 1e7);
            assert!((0.9..1.1).contains(&ratio), "p{percent} is {ratio} times the exact value");
        }
        assert_eq!(percentile(&[], 50), None);
    }

    #[test]
    fn a_series_keeps_only_its_newest_samples() {
        let mut series = TimeSeries::default();
        (0..96).for_each(|minute| series.record_end(minute * MINUTE + 7, 1, 5));
        let hour = series.samples(MINUTE, 0);
        assert_eq!((hour.len(), hour[0].start), (SAMPLES, 36 * MINUTE));
        let day: Vec<_> =
            series.samples(PERIODS[1], 0).iter().map(|sample| sample.ended[1]).collect();
        assert_eq!(day, [24; 4]);
    }
}
