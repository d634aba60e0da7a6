//! Clusters whose nodes run different releases. Only successive ones work together.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use durahub_cluster::admin::AllowAll;
use durahub_cluster::net::ConnectionThrottle;
use durahub_cluster::peer::Transport as _;
use durahub_cluster::peer::address_book::AddressBook;
use durahub_cluster::transport::{GrpcTransport, PeerServer, Unencrypted};
use durahub_cluster::{ApplyOutcome, GroupId, Node, Rows, Stamp, StateMachine, Storage};
use tokio::net::TcpListener;

use crate::support::{Counters, config};
use crate::wait::{until, within};

/// Release 3 has the baseline 2. The releases 1 and 2 refuse no node.
struct Release<const NUMBER: u32>;

impl<const NUMBER: u32> StateMachine for Release<NUMBER> {
    type Effect = String;
    const COMMAND_SET: u32 = NUMBER;
    const BASELINE_COMMAND_SET: u32 = if NUMBER == 3 { 2 } else { 0 };

    fn apply(
        &self,
        rows: &dyn Rows,
        stamp: Stamp,
        clock: i64,
        command: &Bytes,
    ) -> std::io::Result<ApplyOutcome<String>> {
        Counters::default().apply(rows, stamp, clock, command)
    }

    fn read(&self, _: &dyn Rows, _: &Bytes) -> Option<Bytes> {
        None
    }

    fn committed(&self, _: GroupId, _: Vec<String>) {}
}

struct Member<const RELEASE: u32> {
    node: Node<Release<RELEASE>>,
    server: PeerServer,
}

impl<const RELEASE: u32> Member<RELEASE> {
    async fn stop(self) {
        self.server.stop().await;
        self.node.stop().await;
    }

    async fn store(&self, key: &str) {
        let command = Bytes::from(format!("put {key} 1"));
        until(format!("{key} is stored"), async || {
            self.node.reachability()().await;
            self.node.group(GroupId(1)).propose(command.clone()).await
        })
        .await;
    }

    fn has(&self, key: &str) -> bool {
        self.node.group(GroupId(1)).read_stale(|rows| rows.get(key.as_bytes()).is_some())
    }

    async fn wait_for(&self, key: &str) {
        until(format!("{key} arrives"), async || {
            self.node.reachability()().await;
            self.has(key)
        })
        .await;
    }

    /// Waits until a call to a node fails with this reason.
    async fn wait_for_refusal(&self, to: u64, reason: &str) {
        until(format!("a call fails with {reason:?}"), async || {
            self.node.reachability()().await;
            let answer = self.node.peers().request(to, Bytes::new(), crate::wait::LIMIT).await;
            let error = answer.unwrap_err().to_string();
            if error.contains(reason) { Ok(()) } else { Err(error) }
        })
        .await;
    }
}

struct Machines {
    directory: tempfile::TempDir,
    addresses: BTreeMap<u64, (String, AddressBook)>,
}

impl Machines {
    /// Three nodes of release 1, which have stored the row `old`.
    async fn with_old_cluster() -> (Machines, [Member<1>; 3]) {
        let mut machines =
            Machines { directory: tempfile::tempdir().unwrap(), addresses: BTreeMap::new() };
        let members = [machines.start(1).await, machines.start(2).await, machines.start(3).await];
        members[0].store("old").await;
        for (id, member) in (1..).zip(&members) {
            member.wait_for("old").await;
            let file = machines.directory.path().join(format!("{id}/commands"));
            until("the command set is stored", async || {
                member.node.reachability()().await;
                file.exists()
            })
            .await;
        }
        (machines, members)
    }

    async fn start<const RELEASE: u32>(&mut self, id: u64) -> Member<RELEASE> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let transport = GrpcTransport::new(Arc::new(Unencrypted), Default::default());
        let address = listener.local_addr().unwrap().to_string();
        self.addresses.insert(id, (address, transport.addresses().unwrap()));
        for (_, book) in self.addresses.values() {
            for other in 1..=3 {
                book.pin(
                    other,
                    self.addresses.get(&other).map_or("127.0.0.1:9", |it| &it.0).to_owned(),
                );
            }
        }
        let mut config = config(Storage::Directory(self.directory.path().join(id.to_string())), 1);
        config.node_id = id;
        config.options.initial_members =
            (1..=3).map(|id| (id, format!("node-{id}.invalid:1"))).collect();
        config.options.peer_address = config.options.initial_members[&id].clone();
        config.options.transport = Arc::new(transport);
        let node = within("the node starts", Node::start(config, Arc::new(Release))).await.unwrap();
        let (security, throttle) = (Arc::new(Unencrypted), ConnectionThrottle::default());
        let server = PeerServer::start(
            listener,
            security,
            node.service(),
            node.admin(),
            Arc::new(AllowAll),
            throttle,
            None,
        );
        Member { node, server }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn node_that_skips_a_release_exchanges_no_entries_until_the_oldest_member_is_upgraded() {
    let (mut machines, [first, second, third]) = Machines::with_old_cluster().await;
    second.stop().await;
    let second = machines.start::<2>(2).await;
    first.stop().await;
    let first = machines.start::<3>(1).await;

    second.store("meanwhile").await;
    first.wait_for_refusal(3, "node 3 is more than one release behind").await;
    first.wait_for_refusal(2, "has skipped a release").await;
    third.wait_for_refusal(1, "node 3 is more than one release behind").await;
    assert!(!first.has("meanwhile"));

    third.stop().await;
    let third = machines.start::<2>(3).await;
    first.wait_for("meanwhile").await;
    tokio::join!(first.stop(), second.stop(), third.stop());
}

#[tokio::test(flavor = "multi_thread")]
async fn stopped_cluster_skips_a_release_and_refuses_a_member_that_returns_with_the_old_one() {
    let (mut machines, members) = Machines::with_old_cluster().await;
    futures::future::join_all(members.map(Member::stop)).await;
    let (first, second) = (machines.start::<3>(1).await, machines.start::<3>(2).await);
    tokio::join!(first.store("new"), second.wait_for("new"));
    assert!(second.has("old") && second.node.group(GroupId(1)).all_nodes_know(2));

    let third = machines.start::<1>(3).await;
    for member in [&first, &second] {
        member.wait_for_refusal(3, "node 3 is more than one release behind").await;
    }
    first.store("later").await;
    assert!(!third.has("new"));

    third.stop().await;
    let third = machines.start::<3>(3).await;
    third.wait_for("later").await;
    tokio::join!(first.stop(), second.stop(), third.stop());
}

/// With one thread, no background task runs between the start and the check.
#[tokio::test]
async fn single_node_uses_its_own_commands_as_soon_as_it_has_started() {
    let directory = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let mut config = config(Storage::Directory(directory.path().to_owned()), 1);
        config.options.transport =
            Arc::new(GrpcTransport::new(Arc::new(Unencrypted), Default::default()));
        let node = Node::start(config, Arc::new(Release::<3>)).await.unwrap();
        assert!(node.group(GroupId(1)).all_nodes_know(3));
        node.stop().await;
    }
}
