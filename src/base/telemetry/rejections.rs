//! The last calls that the gRPC port has rejected because of a missing task hub, and the last rejected workers. The
//! dashboard shows them, because the SDKs retry such calls and often report nothing.

use std::collections::VecDeque;
use std::sync::Arc;

use durahub_proto::peer::RejectedClient;
use parking_lot::Mutex;

/// Number of rejections that the node keeps.
const KEPT: usize = 20;

/// Maximum length of a stored text, in characters. Callers choose the name of the task hub, which the reason repeats.
const TEXT_MAX: usize = 200;

/// The last rejections, newest first. Clones share the list.
#[derive(Clone, Default)]
pub struct RejectedClients(Arc<Mutex<VecDeque<RejectedClient>>>);

impl RejectedClients {
    /// Adds a rejection. It replaces an earlier rejection of the same client.
    pub fn record(&self, mut client: RejectedClient) {
        for text in [&mut client.hub, &mut client.reason] {
            *text = text.chars().take(TEXT_MAX).collect();
        }
        let mut list = self.0.lock();
        list.retain(|old| {
            (&old.hub, &old.address, old.is_worker)
                != (&client.hub, &client.address, client.is_worker)
        });
        list.push_front(client);
        list.truncate(KEPT);
    }

    /// Returns the last rejections, newest first.
    pub fn list(&self) -> Vec<RejectedClient> {
        self.0.lock().iter().cloned().collect()
    }
}
