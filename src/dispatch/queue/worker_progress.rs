//! Activities that wait inside their worker.
//!
//! A worker may accept 200 activities and run only six at a time. The leader cannot see when a run begins. But while the
//! worker returns activities that it has received earlier, a later one may still wait. So its lease does not run yet.
//!
//! The activities of one worker come from the leaders on several nodes. So the nodes share what they see.

use super::{HubQueue, ItemState, StreamId};

/// Activities that a worker has returned recently. Times are in nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    /// When the first of them was sent.
    pub(crate) sent: i64,
    /// When the last of them was returned.
    pub(crate) returned: i64,
}

impl Progress {
    fn add_to(self, total: &mut Progress) {
        (total.sent, total.returned) =
            (total.sent.min(self.sent), total.returned.max(self.returned));
    }
}

impl HubQueue {
    /// Records a result that this leader has committed.
    pub(super) fn record_progress(&mut self, stream: StreamId, progress: Progress) {
        self.merge_progress(stream, progress);
        if (self.rules.has_activity_leases() || self.rules.has_timeouts())
            && self.knows_stream(stream)
        {
            progress.add_to(self.unshared_progress.entry(stream).or_insert(progress));
        }
    }

    /// Records a result that any leader has committed. [`HubQueue::apply_progress`] changes the leases.
    pub(crate) fn merge_progress(&mut self, stream: StreamId, progress: Progress) {
        if self.knows_stream(stream) {
            progress.add_to(self.progress.entry(stream).or_insert(progress));
        }
    }

    /// A worker that stops still works off the activities that wait in it.
    fn knows_stream(&self, id: StreamId) -> bool {
        self.streams.get(id).is_some() || self.ended_streams.contains_key(&id)
    }

    /// Moves the start of the leases that may have waited until now. Their stored deadlines are then too early.
    pub(super) fn apply_progress(&mut self) {
        for (stream, Progress { sent, returned }) in std::mem::take(&mut self.progress) {
            let open =
                self.streams.get(stream).into_iter().flat_map(|it| it.work_with_side_effects());
            let ended = self.ended_streams.get(&stream).into_iter().flat_map(|it| &it.leases);
            for key in open.chain(ended) {
                if let Some(ItemState::Leased(lease)) = self.items.get_mut(key)
                    && lease.stream == stream
                    && lease.begun >= sent
                {
                    lease.queued_until = lease.queued_until.max(returned);
                    lease.last_progress = self.uptime;
                }
            }
        }
    }

    pub(crate) fn has_unshared_progress(&self) -> bool {
        !self.unshared_progress.is_empty()
    }

    pub(crate) fn take_unshared_progress(
        &mut self,
    ) -> impl Iterator<Item = (StreamId, Progress)> + use<> {
        std::mem::take(&mut self.unshared_progress).into_iter()
    }
}
