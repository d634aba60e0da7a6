//! Streams that are open, although their worker may no longer read them (R1.43).
//!
//! After a failed completion, a Java worker opens a second stream, and leaves the first one open. But several workers can
//! also share one connection. So the older stream is only *in doubt*, and so is each item that it gets. The doubt ends
//! when the stream returns such an item. If a lease expires instead, the stream is ended.

use super::phase::PhaseChange;
use super::{HubQueue, StreamId};

/// Where the stream of a Java worker comes from.
#[derive(Clone, Debug)]
pub(crate) struct StreamOrigin {
    /// The id of the worker, or else the client that a proxy has named, or else the connection.
    pub(crate) client: String,
    /// When the gateway has opened the stream, in nanoseconds since the Unix epoch. A gateway can announce its streams
    /// again, in any order.
    pub(crate) opened: i64,
}

impl HubQueue {
    /// Doubts all streams with the origin of the stream `id`, except the newest.
    pub(super) fn doubt_older_streams(&mut self, id: StreamId, now: i64) {
        let Some(origin) = self.streams.get(id).and_then(|it| it.origin.as_ref()) else { return };
        let related = self.streams.all().filter_map(|stream| {
            let own = stream.origin.as_ref().filter(|it| it.client == origin.client)?;
            Some((own.opened, stream.id))
        });
        let mut older: Vec<_> = related.collect();
        older.sort_unstable();
        older.pop();
        for (_, stream) in older {
            for key in self.streams.doubt(stream, now) {
                self.change_phase(&key, stream, PhaseChange::Doubted { now });
            }
        }
    }
}
