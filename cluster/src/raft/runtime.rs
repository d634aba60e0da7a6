//! The async runtime of openraft: tokio, with timers that expire at the same moments for all Raft groups.
//!
//! openraft wakes each group 20 times per second, and each group at different moments. With many groups, even an idle
//! node would wake thousands of times per second and send many small packets. Therefore this runtime extends each sleep
//! to the next multiple of 50 ms. The groups then wake together, and their messages to the same node need only one
//! write.

use std::future::Future;
use std::sync::OnceLock;
use std::time::Duration;

use openraft::async_runtime::AsyncRuntime;
use openraft::impls::TokioRuntime;

use super::task_placement::TaskPlacement;

/// Sleeps end only at multiples of this duration. Election timeouts are about ten times longer, so the rounding hardly
/// changes them.
const TICK_GRID: Duration = Duration::from_millis(50);

/// Sleeps up to this duration end at once. tokio's timer would round them up to a millisecond.
const MIN_SLEEP: Duration = Duration::from_micros(2);

type Instant = <TokioRuntime as AsyncRuntime>::Instant;

/// Runtime that all Raft groups share.
#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

/// Returns the moment at which a sleep until `deadline` ends. The sleep is extended, so that it ends at a multiple of
/// [`TICK_GRID`] after `origin`.
///
/// If the deadline has passed, the sleep must end at once. If the function returned the current time, tokio's timer
/// would still wait for the next millisecond. So the function returns `origin`, which is in the past.
fn align_to_grid(origin: Instant, now: Instant, deadline: Instant) -> Instant {
    if deadline <= now + MIN_SLEEP {
        return origin;
    }
    let (since, grid) = ((deadline - origin).as_micros() as u64, TICK_GRID.as_micros() as u64);
    origin + Duration::from_micros(since.next_multiple_of(grid))
}

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + Send> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: Send + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + Send + 'static,
        T::Output: Send + 'static,
    {
        match TaskPlacement::current() {
            Some(placement) => TokioRuntime::spawn(placement.run(future)),
            None => TokioRuntime::spawn(future),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    /// Rounds the deadline up to a multiple of [`TICK_GRID`]. Only this function rounds, because openraft uses it for
    /// the periodic tick of each group.
    fn sleep_until(deadline: Instant) -> Self::Sleep {
        static ORIGIN: OnceLock<Instant> = OnceLock::new();
        let now = <Instant as openraft::Instant>::now();
        let origin = *ORIGIN.get_or_init(|| now);
        // Each simulated node has its own clock.
        #[cfg(feature = "testing")]
        let origin = crate::testing::simulated_host().map_or(origin, |host| now - host.uptime());
        TokioRuntime::sleep_until(align_to_grid(origin, now, deadline))
    }

    fn timeout<R, F: Future<Output = R> + Send>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + Send>(
        deadline: Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sleeps_end_on_the_grid_and_never_early() {
        let origin = <Instant as openraft::Instant>::now();
        let at = |micros| origin + Duration::from_micros(micros);
        let now = at(120_000);
        assert_eq!(align_to_grid(origin, now, at(130_000)), at(150_000));
        assert_eq!(align_to_grid(origin, now, at(150_000)), at(150_000));
        assert_eq!(align_to_grid(origin, now, at(150_001)), at(200_000));
        // openraft sometimes sleeps for one microsecond to wait for more completed writes. This runtime ends such a
        // sleep at once.
        assert_eq!(align_to_grid(origin, now, at(120_001)), origin);
        assert_eq!(align_to_grid(origin, now, at(100_000)), origin, "the deadline has passed");
    }
}
