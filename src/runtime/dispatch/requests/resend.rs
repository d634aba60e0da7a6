//! Sends the activities again that workers have given back too often. Only their leaders know them, so all nodes get the request.

use durahub_engine::HubId;
use durahub_engine::state::NamePattern;
use durahub_proto::peer::ask::About;
use durahub_proto::peer::ask_outcome::Outcome;
use futures::future::join_all;

use super::client::LeaderClient;
use super::service::LeaderService;

impl LeaderClient {
    /// `name` is in lower case, and can be a pattern. Returns the number of activities on the nodes that have answered.
    pub async fn resend_returned(&self, hub: HubId, name: &str) -> u64 {
        let members = self.peers.members().borrow().clone();
        let about = || About::ResendReturned(name.to_owned());
        let outcomes = join_all(members.into_iter().map(|node| self.ask(node, hub, about()))).await;
        let counts = outcomes.into_iter().map(|outcome| match outcome {
            Some(Outcome::Resent(count)) => count,
            _ => 0,
        });
        counts.sum::<u64>() + self.service.resend_returned(hub, name)
    }
}

impl LeaderService {
    pub(super) fn resend_returned(&self, hub: HubId, name: &str) -> u64 {
        let count =
            self.dispatcher.queues.with_hub(hub, |it| it.resend_returned(NamePattern(name)));
        self.dispatcher.dispatch_ready(hub);
        count
    }
}
