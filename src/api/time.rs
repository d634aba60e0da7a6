//! Moves the clock of a server for tests: by itself with `--skip-time`, or with `durahub time advance`.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};
use tonic::Status;
use utoipa::ToSchema;

use super::Api;
use super::model::{SECOND, Time};

/// The node counts as idle if nothing has changed for this time.
const QUIET_TIME: Duration = Duration::from_millis(5);
/// A node without any timer looks for one at this interval.
const TIMER_POLL: Duration = Duration::from_millis(20);
/// `time advance` waits this long for the work of one timer. A test may keep an activity running on purpose.
const WORK_TIMEOUT: Duration = Duration::from_secs(2);
/// After this time, `time advance` no longer stops at each timer.
const STEPS_TIMEOUT: Duration = Duration::from_secs(30);
/// The clock never moves past the year 2200. Programs use later timers to wait forever, and times end in 2262.
const LAST_TIME: i64 = 7_258_118_400 * SECOND;

/// A request to move the clock forward.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AdvanceTime {
    pub milliseconds: u64,
}

/// The clock after it has moved.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct AdvancedTime {
    pub now: Time,
    /// Whether the clock has moved on while work was still running. The timers that this work creates are then late.
    pub has_left_work_running: bool,
}

impl Api {
    /// Moves the clock to the next timer whenever the node is idle, until the future is dropped. With `needs_waiter`, a client must
    /// also be waiting for the end of an orchestration.
    pub async fn skip_time(self, needs_waiter: bool) {
        let may_skip =
            || self.is_alone() && (!needs_waiter || self.0.dispatch.watchers().awaits_an_end());
        loop {
            match self.wait_until_idle().await {
                Some(time) if time <= LAST_TIME && may_skip() => self.0.dispatch.skip_to(time),
                _ => tokio::time::sleep(TIMER_POLL).await,
            }
        }
    }

    /// Moves the clock forward. The clock stops at each timer on the way until the timer's work is done.
    pub(crate) async fn advance_time(&self, request: AdvanceTime) -> Result<AdvancedTime, Status> {
        let clock = &self.0.clock;
        if !clock.is_movable() || !self.is_alone() {
            return Err(Status::failed_precondition(
                "this server keeps its data or has other nodes, so its clock cannot move; start a server for tests with \
                 `durahub serve --ephemeral`",
            ));
        }
        let nanos =
            i64::try_from(request.milliseconds).unwrap_or(i64::MAX).saturating_mul(SECOND / 1000);
        if clock.now().saturating_add(nanos) > LAST_TIME {
            return Err(Status::invalid_argument(
                "milliseconds: the clock cannot move past the year 2200; choose a shorter time",
            ));
        }
        // The time counts from the end of the running work, so it includes the timers that this work creates.
        let mut has_left_work_running = false;
        let mut next = self.wait_for_work(&mut has_left_work_running).await;
        let (end, began) = (clock.now().saturating_add(nanos), Instant::now());
        while let Some(time) = next
            && time < end
            && began.elapsed() < STEPS_TIMEOUT
        {
            self.0.dispatch.skip_to(time);
            next = self.wait_for_work(&mut has_left_work_running).await;
        }
        self.0.dispatch.skip_to(end);
        self.wait_for_work(&mut false).await;
        tracing::info!(by = %humantime::format_duration(Duration::from_millis(request.milliseconds)), "the clock has moved forward");
        Ok(AdvancedTime {
            now: Time(clock.now()),
            has_left_work_running: has_left_work_running && nanos > 0,
        })
    }

    /// Like [`Api::wait_until_idle`], but waits at most [`WORK_TIMEOUT`]. Sets `is_late` if the work takes longer.
    async fn wait_for_work(&self, is_late: &mut bool) -> Option<i64> {
        let next = timeout(WORK_TIMEOUT, self.wait_until_idle()).await;
        *is_late |= next.is_err();
        next.unwrap_or_else(|_| self.0.dispatch.next_event())
    }

    /// Waits until the node has nothing to do. Returns the time of its next timer.
    async fn wait_until_idle(&self) -> Option<i64> {
        let mut last = None;
        loop {
            match self.0.dispatch.idle_state() {
                Some(state) if last.as_ref() == Some(&state) => return state.next_event,
                state => last = state,
            }
            tokio::time::sleep(QUIET_TIME).await;
        }
    }

    /// Another node can join a server for tests. That node would store the skipped times.
    fn is_alone(&self) -> bool {
        self.0.metadata.is_only_member()
    }
}
