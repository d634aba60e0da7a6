//! Connects openraft to a [`Transport`]: encodes outgoing Raft calls, and executes the calls of other nodes.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::Stream;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{
    NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::network::{RPCOption, RPCTypes, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{
    BasicNode, LogIdOptionExt as _, OptionalSend, Raft, RaftNetworkFactory, RaftNetworkV2,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::codec;
use super::commit_coalescing::coalesce_commits;
use super::entry_admission::EntryAdmission;
use super::group::Group;
use super::lost_entries::LostEntryCheck;
use super::state_machine::{ReplicatedState, SharedGroupState};
use super::types::{Snapshot, SnapshotMeta, TypeConfig, Vote};
use crate::machine::GroupId;
use crate::peer::{Call, Method, Peer, PeerError, SnapshotCall, Transport};
use crate::store::state::snapshot::SnapshotBody;

/// Minimum time limit of an append call with log entries. The time limit is long, because the follower syncs the
/// entries to disk before it responds. The time for the transfer of the entries is added.
const APPEND_TIMEOUT: Duration = Duration::from_secs(3);

/// Creates the connections of one Raft group to its other members.
#[derive(Clone)]
pub(crate) struct Network {
    pub(crate) node: u64,
    pub(crate) group: GroupId,
    pub(crate) shared: Arc<SharedGroupState>,
    pub(crate) transport: Arc<dyn Transport>,
    /// While this is true, all calls fail without being sent.
    pub(crate) is_silent: Arc<AtomicBool>,
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, node: &BasicNode) -> Connection {
        Connection { network: self.clone(), peer: Peer { id: target, address: node.addr.clone() } }
    }
}

/// Connection of one Raft group to one other member.
pub(crate) struct Connection {
    network: Network,
    peer: Peer,
}

type BoxError = Box<dyn std::error::Error + Send + Sync>;
type Rpc<T> = Result<T, RPCError<TypeConfig>>;
type AppendStream<'s> = BoxFuture<'s, Rpc<BoxStream<'s, Rpc<StreamAppendResult<TypeConfig>>>>>;

impl Connection {
    async fn send<Q: Serialize, A: DeserializeOwned>(
        &self,
        method: Method,
        request: &Q,
        response_time: Duration,
    ) -> Rpc<A> {
        if self.network.is_silent.load(Ordering::Relaxed) {
            let error = io::Error::other("the calls of this node stand still");
            return Err(RPCError::Unreachable(Unreachable::new(&error)));
        }
        let payload =
            codec::encode(request).map_err(|error| RPCError::Network(NetworkError::new(&error)))?;
        let call = Call { group: self.network.group, method, payload: Bytes::from(payload) };
        let timeout = call.timeout(response_time);
        let response = self.network.transport.call(&self.peer, call, timeout).await;
        let action = match method {
            Method::Vote | Method::PreVote => RPCTypes::Vote,
            Method::TransferLeader => RPCTypes::TransferLeader,
            _ => RPCTypes::AppendEntries,
        };
        let response = response.map_err(|error| self.rpc_error(error, action))?;
        codec::decode("peer response", &response)
            .map_err(|error| RPCError::Network(NetworkError::new(&error)))
    }

    fn rpc_error(&self, error: PeerError, action: RPCTypes) -> RPCError<TypeConfig> {
        match error {
            PeerError::Timeout { timeout, .. } => RPCError::Timeout(Timeout {
                action,
                id: self.network.node,
                target: self.peer.id,
                timeout,
            }),
            PeerError::Unreachable { .. } => RPCError::Unreachable(Unreachable::new(&error)),
            PeerError::Failed { .. } | PeerError::Lost { .. } => {
                RPCError::Network(NetworkError::new(&error))
            }
        }
    }
}

impl RaftNetworkV2<TypeConfig> for Connection {
    type SnapshotData = SnapshotBody;

    fn stream_append<'s, S>(&'s mut self, input: S, option: RPCOption) -> AppendStream<'s>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let requests = coalesce_commits(input, &self.network.shared.awaited_commit);
        stream_append_sequential(self, requests, option)
    }

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<AppendEntriesResponse<TypeConfig>> {
        // A follower answers a heartbeat at once. But it answers a call with log entries only after it has synced them
        // to disk.
        let timeout = if rpc.entries.is_empty() {
            option.hard_ttl()
        } else {
            APPEND_TIMEOUT.max(option.hard_ttl())
        };
        self.send(Method::Append, &rpc, timeout).await
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        self.send(Method::Vote, &rpc, option.hard_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<VoteResponse<TypeConfig>> {
        self.send(Method::PreVote, &rpc, option.hard_ttl()).await
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        self.send(Method::TransferLeader, &rpc, option.hard_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let network = |error: io::Error| StreamingError::Network(NetworkError::new(&error));
        let payload = codec::encode(&(vote, &snapshot.meta)).map_err(network)?;
        let sent = self
            .network
            .shared
            .sent_snapshots
            .begin(self.peer.id, snapshot.meta.last_log_id.next_index());
        let call = SnapshotCall {
            group: self.network.group,
            payload: Bytes::from(payload),
            body: snapshot.snapshot,
        };
        let send = self.network.transport.send_snapshot(&self.peer, call, option.hard_ttl());
        let shared = &self.network.shared;
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            () = shared.node_log.fills_the_disk(&shared.applied_bytes) => {
                let text = "the log that waits for the end of a snapshot fills the disk, so the snapshot begins again: make \
                            the disk larger, or lower the load";
                tracing::warn!(partition = self.network.group.0, follower = self.peer.id, "{text}");
                Err(network(io::Error::other(text)))
            }
            response = send => {
                let response = response
                    .map_err(|error| self.rpc_error(error, RPCTypes::InstallSnapshot))?;
                sent.set_installed();
                codec::decode("peer response", &response).map_err(network)
            }
        }
    }
}

/// Executes a Raft call of another node and returns the encoded response.
pub(super) async fn handle_call(
    raft: &Raft<TypeConfig, ReplicatedState>,
    lost_entry_check: &LostEntryCheck,
    entry_admission: &EntryAdmission,
    call: &Call,
) -> io::Result<Bytes> {
    match call.method {
        Method::Append => {
            let append = async |request: AppendEntriesRequest<TypeConfig>| -> Result<_, BoxError> {
                if !request.entries.is_empty() {
                    entry_admission.admit(call.payload.len()).await?;
                }
                lost_entry_check.run(raft, &request).await?;
                Ok(raft.append_entries(request).await?)
            };
            answer(call, append).await
        }
        Method::Vote => answer(call, |request| raft.vote(request)).await,
        Method::PreVote => answer(call, |request| raft.pre_vote(request)).await,
        Method::TransferLeader => {
            answer(call, |request| raft.handle_transfer_leader(request)).await
        }
        other => Err(io::Error::other(format!("{} is not a Raft call", other.as_str_name()))),
    }
}

/// Decodes the bytes as each message that this module receives.
#[cfg(feature = "testing")]
pub(crate) fn decode_all_messages(bytes: &[u8]) {
    let _ = codec::decode::<AppendEntriesRequest<TypeConfig>>("", bytes);
    let _ = codec::decode::<AppendEntriesResponse<TypeConfig>>("", bytes);
    let _ = codec::decode::<VoteRequest<TypeConfig>>("", bytes);
    let _ = codec::decode::<VoteResponse<TypeConfig>>("", bytes);
    let _ = codec::decode::<TransferLeaderRequest<TypeConfig>>("", bytes);
    let _ = codec::decode::<(Vote, SnapshotMeta)>("", bytes);
}

async fn answer<Q: DeserializeOwned, A: Serialize, E: Into<BoxError>>(
    call: &Call,
    execute: impl AsyncFnOnce(Q) -> Result<A, E>,
) -> io::Result<Bytes> {
    let request = codec::decode("peer call", &call.payload)?;
    let response = execute(request).await.map_err(io::Error::other)?;
    codec::encode(&response).map(Bytes::from)
}

impl Group {
    /// Installs a snapshot that another node has sent.
    ///
    /// The log position of the snapshot comes from the snapshot itself, not from `payload`. The leader continues to apply
    /// entries until the transfer starts, so the snapshot may be newer than `payload` says.
    pub(crate) async fn install_snapshot(
        &self,
        payload: &Bytes,
        body: SnapshotBody,
    ) -> io::Result<Bytes> {
        let (vote, _): (Vote, SnapshotMeta) = codec::decode("snapshot call", payload)?;
        let path = match &body {
            SnapshotBody::File(path) => Some(path.clone()),
            _ => None,
        };
        let remove_file = || path.as_ref().map(std::fs::remove_file);
        let meta = self.snapshots.check(&body).await.inspect_err(|_| drop(remove_file()))?;
        // After an error of openraft, the group has stopped. The snapshot file must then remain: the installation may still
        // be running, and the next start of the node may have to repeat it.
        let response =
            self.raft.install_full_snapshot(vote, Snapshot { meta, snapshot: body }).await;
        let response = codec::encode(&response.map_err(io::Error::other)?)?;
        // openraft ignores a snapshot if the rows of the replica are already as new as the snapshot. In this case, the
        // snapshot file still exists and must be deleted.
        remove_file();
        Ok(response.into())
    }
}
