//! A worker stream whose token has expired. It gets no new items, and ends as soon as its worker loses no work by that.
//!
//! The stream continues if a completion of its worker brings a newer token. A JavaScript worker would drop its results
//! with the stream, and a quiet one sends no completion. So it gets a [probe](crate::dispatch::probe), which it answers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::Stream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::stream_end::LocalStreamHandle;
use crate::dispatch::probe;
use crate::dispatch::queue::WorkKind;

/// A worker has read an item after this time. gRPC libraries may drop unread items when the stream ends with an error.
const READ_TIME: Duration = Duration::from_secs(2);
/// Interval at which a stream with an expired token checks whether it can end.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
pub(super) const PROBE_ID: &str = "durahub-token-probe";

pub(super) enum ExpiryStep {
    Probe,
    End,
}

struct TokenWatch {
    stream: LocalStreamHandle,
    is_expired: watch::Receiver<bool>,
    is_refused: Arc<AtomicBool>,
    /// While the token is expired: since when, and when the next probe is due.
    expiry: Option<(Instant, Instant)>,
}

pub(super) fn expiry_steps(
    stream: LocalStreamHandle,
    is_expired: watch::Receiver<bool>,
    is_refused: Arc<AtomicBool>,
) -> impl Stream<Item = ExpiryStep> {
    let watch = TokenWatch { stream, is_expired, is_refused, expiry: None };
    futures::stream::unfold(watch, async |mut watch| Some((watch.next_step().await, watch)))
}

impl TokenWatch {
    async fn next_step(&mut self) -> ExpiryStep {
        let LocalStreamHandle { gateway, hub, id, habits, .. } = &self.stream;
        let registry = &gateway.queues.stream_registry;
        loop {
            if !*self.is_expired.borrow() {
                if self.expiry.take().is_some() && !registry.lock().is_closing() {
                    gateway.update_credit(*id, *hub, &WorkKind::ALL, |pool, _| pool.resume());
                }
                if self.is_expired.wait_for(|it| *it).await.is_err() {
                    return std::future::pending().await;
                }
            }
            let (now, time_limit) = (Instant::now(), self.time_limit());
            let (began, next_probe) = self.expiry.get_or_insert_with(|| {
                gateway.update_credit(*id, *hub, &WorkKind::ALL, |pool, _| pool.revoke_all());
                tracing::debug!("a worker stream gets no new items, because its token has expired");
                (now, now + CHECK_INTERVAL)
            });
            // Each unfinished item uses credit.
            if !registry.lock().has_grants(*id) || now - *began >= time_limit {
                return ExpiryStep::End;
            }
            if habits.drops_results && now >= *next_probe {
                *next_probe = now + (now - *began).clamp(probe::FIRST_PAUSE, probe::LONGEST_PAUSE);
                return ExpiryStep::Probe;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// How long the stream stays open for running items after its token has expired.
    fn time_limit(&self) -> Duration {
        if self.stream.can_resume {
            READ_TIME
        } else if self.stream.habits.drops_results && !self.is_refused.load(Ordering::Relaxed) {
            // Behind a proxy, the worker's new token arrives on other connections. Its results still count.
            Duration::MAX
        } else {
            self.stream.gateway.live_worker
        }
    }
}
