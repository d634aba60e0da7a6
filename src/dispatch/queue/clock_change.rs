//! Moves the times of a queue after the clock of the node was set back. Otherwise a pause of a second could last for hours.

use super::{HubQueue, ItemState, Phase, ResultState};

/// The node notices the change within this many nanoseconds.
const DETECTION_TIME: i64 = 5_000_000_000;

impl HubQueue {
    /// `step` is the number of nanoseconds by which the clock has gone back.
    pub(crate) fn follow_clock_back(&mut self, step: i64, now: i64) {
        // Times that were stored since the change are right already.
        let start = |time: i64| if time > now { time - step } else { time };
        let end = |time: i64| if time - step > now - DETECTION_TIME { time - step } else { time };
        self.apply_progress();
        self.deadlines.clear();
        self.resume_at = self.resume_at.map(end);
        self.list_wait.iter_mut().for_each(|it| it.until = end(it.until));
        let retained = std::mem::take(&mut self.retained_credit).into_iter();
        self.retained_credit =
            retained.map(|((until, key), stream)| ((end(until), key), stream)).collect();
        let mut leases = Vec::new();
        for (key, state) in &mut self.items {
            let deadline = match state {
                ItemState::Ready(item) => item.retry_history.as_mut().and_then(|past| {
                    past.retry_at = past.retry_at.map(end);
                    past.retry_at
                }),
                ItemState::Delayed(delayed) => {
                    delayed.until = end(delayed.until);
                    Some(delayed.until)
                }
                ItemState::Leased(lease) => {
                    (lease.begun, lease.queued_until) =
                        (start(lease.begun), start(lease.queued_until));
                    lease.latest_end = lease.latest_end.map(end);
                    match &mut lease.phase {
                        Phase::InDoubt { since } => *since = start(*since),
                        Phase::Stopping { until, doubt } | Phase::Lost { until, doubt } => {
                            (*until, *doubt) = (end(*until), doubt.map(start));
                        }
                        Phase::Running | Phase::Reserved => {}
                    }
                    if let ResultState::Unknown { since } = &mut lease.result {
                        *since = start(*since);
                    }
                    leases.push((key.clone(), lease.begun));
                    lease.expires = self.rules.deadline(key.kind(), lease);
                    lease.expires
                }
            };
            self.deadlines.extend(deadline.map(|time| (time, key.clone())));
        }
        for (key, begun) in leases {
            self.deadlines.extend(self.slow_time(&key, begun).filter(|(time, _)| *time > now));
        }
    }
}
