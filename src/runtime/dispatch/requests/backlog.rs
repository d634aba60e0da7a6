//! Counts the open work items of a task hub in all partitions. Autoscalers use this number to add and remove workers.
//!
//! Each leader counts the items in its queues. The result is either a complete count or an error. After a partial
//! count, an autoscaler would remove workers that are needed. Therefore the node repeats the count while the leader of
//! a partition is unknown, does not respond, or has not yet read the open work of its partition.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use durahub_cluster::{Error, GroupId, Leadership};
use durahub_engine::HubId;
use durahub_proto::peer::ask::About;
use durahub_proto::peer::ask_outcome::Outcome;
use durahub_proto::peer::{Ask, AskOutcome, NotLeader, WorkOf};
use futures::future::try_join_all;
use prost::Message as _;
use tokio::time::Instant;

use crate::dispatch::requests::client::LeaderClient;
use crate::dispatch::requests::service::LeaderService;
use crate::dispatch::requests::worker_reports::REQUEST_TIMEOUT;
use crate::dispatch::work_queues::HubBacklog;

/// Maximum time for which a node repeats an incomplete count of open work items.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before a node repeats an incomplete count of open work items.
const REPEAT_PAUSE: Duration = Duration::from_millis(50);

impl LeaderClient {
    /// Counts the open work items of a task hub in the whole cluster.
    ///
    /// # Errors
    /// If the count is still incomplete after several requests. The error contains the last reason.
    pub async fn backlog(&self, hub: HubId) -> Result<HubBacklog, Error> {
        let until = Instant::now() + COUNT_TIMEOUT;
        loop {
            match self.collect_backlog(hub).await {
                Err(_) if Instant::now() < until => tokio::time::sleep(REPEAT_PAUSE).await,
                result => return result,
            }
        }
    }

    async fn collect_backlog(&self, hub: HubId) -> Result<HubBacklog, Error> {
        let (mut local, mut remote) = (Vec::new(), BTreeMap::<u64, Vec<u32>>::new());
        for partition in self.partitions.all() {
            match *partition.leadership().borrow() {
                Leadership::Leader { .. } => local.push(partition.id().0),
                Leadership::Follower { leader: Some(node) } if node != self.peers.node() => {
                    remote.entry(node).or_default().push(partition.id().0);
                }
                Leadership::Follower { leader } => return Err(Error::NotLeader { leader }),
            }
        }
        let mut work = match local.is_empty() {
            true => HubBacklog::default(),
            false => self.service.local_backlog(hub, &local)?,
        };
        let requests = remote.into_iter().map(|(node, partitions)| {
            let about = Some(About::WorkOf(WorkOf { partitions }));
            let request = Bytes::from(Ask { hub, about }.encode_to_vec());
            async move {
                let unavailable = |text: String| Error::Unavailable(format!("node {node}: {text}"));
                let response = self.peers.request(node, request, REQUEST_TIMEOUT).await;
                let response = response.map_err(|error| unavailable(error.to_string()))?;
                let outcome = AskOutcome::decode(response).map(|it| it.outcome);
                match outcome.map_err(|error| unavailable(error.to_string()))? {
                    Some(Outcome::Work(work)) => Ok(work),
                    Some(Outcome::NotLeader(NotLeader { leader })) => {
                        Err(Error::NotLeader { leader })
                    }
                    _ => {
                        Err(unavailable("the response contains no number of work items".to_owned()))
                    }
                }
            }
        });
        for remote_work in try_join_all(requests).await? {
            work.turns += remote_work.turns;
            work.activities += remote_work.activities;
            work.entities += remote_work.entities;
        }
        Ok(work)
    }
}

impl LeaderService {
    /// Counts the open work items of a task hub in all partitions that this node leads. Fails if another node leads one
    /// of `partitions`, or if this node does not know all open work of its partitions yet.
    pub(crate) fn local_backlog(
        &self,
        hub: HubId,
        partitions: &[u32],
    ) -> Result<HubBacklog, Error> {
        for number in partitions {
            let partition = self.dispatcher.partitions.find(GroupId(*number));
            let Some(partition) = partition else { return Err(Error::NotLeader { leader: None }) };
            match *partition.leadership().borrow() {
                Leadership::Leader { .. } if self.dispatcher.terms.can_count_work(partition) => {}
                Leadership::Leader { .. } => return Err(Error::NotLeader { leader: None }),
                Leadership::Follower { leader } => return Err(Error::NotLeader { leader }),
            }
        }
        Ok(self.dispatcher.queues.count_items(hub))
    }
}
