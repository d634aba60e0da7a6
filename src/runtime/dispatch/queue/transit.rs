//! Items that were in transit during a leader transfer.
//!
//! Say that node 1 sends `charge` to a gateway, and hands its partition to node 2. Then the channel between node 1 and the gateway
//! breaks. Node 2 has the lease, but only the gateway knows whether the worker has the item. So the gateway tells all leaders how
//! many items of the closed channel it has passed on. The later ones can never arrive, and are ready again at once.

use durahub_proto::peer::ChannelPosition;

use super::{Cause, HubQueue, StreamId, WorkKey};

/// A stream remembers this many closed channels, because their leases may arrive later than the report.
const CLOSED_CHANNELS: usize = 8;

impl HubQueue {
    /// Records that a channel has closed, and which of its items the worker has got.
    pub(crate) fn close_channel(&mut self, stream: StreamId, end: ChannelPosition) {
        self.streams.change(stream, |stream| {
            stream.closed_channels.insert(0, end);
            stream.closed_channels.truncate(CLOSED_CHANNELS);
        });
        for key in self.streams.leased_items(stream, &self.leases) {
            self.resend_if_lost(&key);
        }
    }

    pub(super) fn resend_if_lost(&mut self, key: &WorkKey) {
        let Some(lease) = self.leases.get(key) else { return };
        let transit = lease.delivery.as_ref().and_then(|delivery| delivery.transit);
        let Some((stream, item)) = self.streams.get(lease.stream).zip(transit) else { return };
        let is_before_item =
            |end: &ChannelPosition| end.channel == item.channel && end.items < item.items;
        if stream.closed_channels.iter().any(is_before_item) {
            self.end_unclaimed_delivery(key, lease.id, Cause::Resend);
        }
    }
}
