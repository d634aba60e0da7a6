//! The longest recent run of each activity name and entity name. Runs of today and of the previous day with a run count.

use std::time::Duration;

use durahub_base::collections::{HashMap, HashSet};
use durahub_engine::HubId;
use durahub_proto::peer::RunTime;

use crate::dispatch::queue::WorkKind;
use crate::dispatch::queue::time::{WallTime, duration, nanos};

const DAY: i64 = 86_400_000_000_000;
/// With more names than this, the table begins again.
const NAMES_LIMIT: usize = 2_000;

/// Pairs of a day since the Unix epoch and its longest run in nanoseconds. The later day comes first.
type LongestRuns = [(i64, i64); 2];

/// Names are in lower case.
#[derive(Default)]
pub(crate) struct RunTimes {
    by_name: [HashMap<String, LongestRuns>; WorkKind::COUNT],
    /// Names whose times the other nodes should receive.
    unshared: HashSet<(WorkKind, String)>,
}

impl RunTimes {
    /// Records a run on a worker of this leader.
    pub(crate) fn record(&mut self, kind: WorkKind, name: &str, time: Duration, now: WallTime) {
        if self.insert(kind, name, (now.0 / DAY, nanos(time))) {
            self.share(kind, name);
        }
    }

    /// Records a run that another node has seen.
    pub(crate) fn merge(&mut self, run: &RunTime) {
        if let Some(kind) = WorkKind::from_number(run.kind) {
            self.insert(kind, &run.name, (run.day, run.nanos));
        }
    }

    /// Returns whether the table has changed.
    fn insert(&mut self, kind: WorkKind, name: &str, run: (i64, i64)) -> bool {
        let names = &mut self.by_name[kind as usize];
        let Some(runs) = names.get_mut(name) else {
            if names.len() >= NAMES_LIMIT {
                names.clear();
                self.unshared.clear();
            }
            return names.insert(name.to_owned(), [run, (i64::MIN, 0)]).is_none();
        };
        let old = *runs;
        let place = usize::from(run.0 != runs[0].0);
        runs[place] = runs[place].max(run);
        runs.sort_unstable_by(|a, b| b.cmp(a));
        *runs != old
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.by_name.iter().flat_map(HashMap::keys)
    }

    /// `None` if no run of the name is known.
    pub(crate) fn longest(&self, kind: WorkKind, name: &str) -> Option<Duration> {
        self.by_name[kind as usize].get(name).map(|[last, earlier]| duration(last.1.max(earlier.1)))
    }

    pub(crate) fn share(&mut self, kind: WorkKind, name: &str) {
        self.unshared.insert((kind, name.to_owned()));
    }

    pub(crate) fn has_unshared(&self) -> bool {
        !self.unshared.is_empty()
    }

    pub(crate) fn take_unshared(&mut self, hub: HubId) -> Vec<RunTime> {
        let mut times = Vec::new();
        for (kind, name) in self.unshared.drain() {
            let runs = self.by_name[kind as usize].get(&name).into_iter().flatten();
            times.extend(runs.filter(|(day, _)| *day != i64::MIN).map(|&(day, nanos)| RunTime {
                hub,
                kind: kind as u32,
                name: name.clone(),
                day,
                nanos,
            }));
        }
        times
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_run_counts_until_two_later_days_have_runs() {
        let (mut here, mut there) = (RunTimes::default(), RunTimes::default());
        for (day, run, longest) in [(5, 9, 9), (5, 2, 9), (30, 3, 9), (4, 50, 9), (31, 1, 3)] {
            here.record(WorkKind::Activity, "a", duration(run), WallTime(day * DAY));
            here.take_unshared(1).iter().for_each(|time| there.merge(time));
            for times in [&here, &there] {
                assert_eq!(
                    times.longest(WorkKind::Activity, "a"),
                    Some(duration(longest)),
                    "day {day}"
                );
                assert_eq!(times.longest(WorkKind::Entity, "a"), None);
            }
        }
    }
}
