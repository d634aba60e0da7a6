//! A cluster in one process whose nodes communicate over TCP. Each connection goes through a proxy that can break it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use durahub_cluster::admin::AllowAll;
use durahub_cluster::admin::messages::StatusResponse;
use durahub_cluster::net::ConnectionThrottle;
use durahub_cluster::peer::address_book::AddressBook;
use durahub_cluster::transport::{GrpcTransport, PeerServer, Unencrypted};
use durahub_cluster::{GroupId, Leadership, Node, NodeConfig, StartError, Storage};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

use super::{Counters, config, same_rows};
use crate::wait::{LIMIT, until, until_time, within};

/// A proxy that forwards the connections from one node to another, and can interrupt them.
pub(crate) struct Proxy {
    address: SocketAddr,
    target: Arc<Mutex<SocketAddr>>,
    cut: Arc<(AtomicBool, Notify)>,
}

impl Proxy {
    async fn open(target: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let cut = Arc::new((AtomicBool::new(false), Notify::new()));
        let target = Arc::new(Mutex::new(target));
        let proxy = Self { address, target: Arc::clone(&target), cut: Arc::clone(&cut) };
        tokio::spawn(async move {
            loop {
                let (mut from, _) = listener.accept().await.unwrap();
                let (cut, target) = (Arc::clone(&cut), *target.lock());
                tokio::spawn(async move {
                    let cut_again = cut.1.notified();
                    if cut.0.load(Ordering::SeqCst) {
                        return;
                    }
                    let Ok(mut to) = TcpStream::connect(target).await else { return };
                    let _ = (from.set_nodelay(true), to.set_nodelay(true));
                    tokio::select! {
                        // No byte may pass after the cut.
                        biased;
                        () = cut_again => {}
                        _ = tokio::io::copy_bidirectional(&mut from, &mut to) => {}
                    }
                });
            }
        });
        proxy
    }

    fn set_cut(&self, cut: bool) {
        self.cut.0.store(cut, Ordering::SeqCst);
        self.cut.1.notify_waiters();
    }
}

pub(crate) struct RunningNode {
    pub(crate) node: Node<Counters>,
    pub(crate) machine: Arc<Counters>,
    server: PeerServer,
}

/// A running cluster whose nodes communicate over TCP.
pub(crate) struct TcpCluster {
    pub(crate) proxies: BTreeMap<(u64, u64), Proxy>,
    pub(crate) nodes: BTreeMap<u64, RunningNode>,
    pub(crate) dir: Option<tempfile::TempDir>,
    pub(crate) adjust_all: fn(&mut NodeConfig),
    ports: BTreeMap<u64, SocketAddr>,
    address_books: BTreeMap<u64, AddressBook>,
    /// One text for each node that the cluster has expelled: the node id and the reason.
    pub(crate) expelled: Arc<Mutex<Vec<String>>>,
}

impl TcpCluster {
    pub(crate) async fn start(on_disk: bool, adjust_all: fn(&mut NodeConfig)) -> Self {
        let dir = on_disk.then(|| tempfile::tempdir().unwrap());
        let mut cluster = Self {
            proxies: BTreeMap::new(),
            nodes: BTreeMap::new(),
            dir,
            adjust_all,
            ports: BTreeMap::new(),
            address_books: BTreeMap::new(),
            expelled: Arc::default(),
        };
        for id in 1..=3 {
            cluster.start_node(id).await;
        }
        cluster.wait_until_balanced().await;
        cluster
    }

    /// Creates the proxies for the connections between a new node and all other nodes.
    async fn open_proxies(&mut self, id: u64) {
        let mut ids: Vec<u64> = self.proxies.keys().map(|(from, _)| *from).collect();
        ids.push(id);
        ids.dedup();
        for other in ids {
            for pair in [(other, id), (id, other)] {
                if !self.proxies.contains_key(&pair) {
                    let unused_port = SocketAddr::from(([127, 0, 0, 1], 9));
                    let port = self.ports.get(&pair.1).copied().unwrap_or(unused_port);
                    self.proxies.insert(pair, Proxy::open(port).await);
                }
            }
        }
    }

    pub(crate) fn storage(&self, id: u64) -> Storage {
        self.dir
            .as_ref()
            .map_or(Storage::Memory, |dir| Storage::Directory(dir.path().join(id.to_string())))
    }

    /// Starts a node on a new port. In Kubernetes, a restarted pod also gets a new address.
    pub(crate) async fn start_node(&mut self, id: u64) {
        self.try_start_node(id, |_| {}).await.unwrap();
    }

    pub(crate) async fn join_node(&mut self, id: u64) {
        let address = self.ports[self.nodes.keys().next().unwrap()].to_string();
        let join = move |config: &mut NodeConfig| {
            config.node_id = 0;
            config.options.initial_members.clear();
            config.options.join = vec![address];
        };
        self.try_start_node(id, join).await.unwrap();
    }

    pub(crate) async fn try_start_node(
        &mut self,
        id: u64,
        adjust: impl FnOnce(&mut NodeConfig),
    ) -> Result<(), StartError> {
        self.open_proxies(id).await;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        self.ports.insert(id, address);
        for ((_, to), proxy) in &self.proxies {
            if *to == id {
                *proxy.target.lock() = address;
            }
        }
        let mut config = config(self.storage(id), 2);
        config.node_id = id;
        // The list of initial members contains invalid addresses. The nodes find each other by their address books,
        // which contain the addresses of the proxies.
        let member = |id: u64| (id, format!("node-{id}.invalid:1"));
        config.options.initial_members = (1..=3).map(member).collect();
        config.options.peer_address = member(id).1;
        let expelled = Arc::clone(&self.expelled);
        config.options.expelled =
            Arc::new(move |reason| expelled.lock().push(format!("{id}: {reason}")));
        let transport = GrpcTransport::new(Arc::new(Unencrypted), Default::default());
        let address_book = durahub_cluster::peer::Transport::addresses(&transport).unwrap();
        for ((from, to), proxy) in &self.proxies {
            if *from == id {
                address_book.pin(*to, proxy.address.to_string());
            }
        }
        self.address_books.insert(id, address_book);
        for (from, address_book) in &self.address_books {
            address_book.pin(id, self.proxies[&(*from, id)].address.to_string());
        }
        config.options.transport = Arc::new(transport);
        (self.adjust_all)(&mut config);
        adjust(&mut config);
        let machine = Arc::new(Counters::default());
        let node = Node::start(config, Arc::clone(&machine));
        let node = within(format!("node {id} starts"), node).await?;
        assert_eq!(node.identity().node, id);
        let server = PeerServer::start(
            listener,
            Arc::new(Unencrypted),
            node.service(),
            node.admin(),
            Arc::new(AllowAll),
            ConnectionThrottle::default(),
            None,
        );
        self.nodes.insert(id, RunningNode { node, machine, server });
        Ok(())
    }

    /// Returns the address at which each node listens.
    pub(crate) fn addresses(&self) -> BTreeMap<u64, String> {
        self.ports.iter().map(|(id, port)| (*id, port.to_string())).collect()
    }

    /// Waits until the leaders and the replicas are distributed evenly over the nodes.
    pub(crate) async fn wait_until_balanced(&self) -> StatusResponse {
        let is_balanced = async || {
            let running = self.nodes.values().next().expect("a node runs");
            let status = running.node.admin().status().await.unwrap();
            let nodes = status.nodes.len() as u32;
            let leaders = status.nodes.iter().map(|node| node.leads);
            let groups = status.groups.len() as u32;
            let even = leaders.clone().all(|leaders| leaders * nodes < groups + nodes)
                && leaders.sum::<u32>() == groups;
            let voters = (nodes as usize).min(3);
            let is_complete = status.groups.iter().all(|group| {
                let votes = group.replicas.iter().filter(|replica| replica.voter);
                let votes: Vec<u64> = votes.map(|replica| replica.node).collect();
                // Every node has a replica of the metadata group. A partition has replicas only on the nodes that may
                // vote in its elections.
                let copies = if group.group == 0 { nodes as usize } else { voters };
                let correct_replicas = self.nodes.iter().filter(|(id, running)| {
                    let is_here = running.node.group(GroupId(group.group)).has_replica();
                    is_here == (group.group == 0 || votes.contains(*id))
                });
                votes.len() == voters
                    && group.replicas.len() == copies
                    && correct_replicas.count() == self.nodes.len()
            });
            let votes = status.nodes.iter().map(|node| {
                let votes = |group: &&durahub_proto::peer::GroupStatus| {
                    let mut replicas = group.replicas.iter();
                    group.group > 0 && replicas.any(|it| it.voter && it.node == node.node)
                };
                status.groups.iter().filter(votes).count()
            });
            let spread = votes.clone().max().unwrap_or(0) - votes.min().unwrap_or(0);
            let is_complete = is_complete && spread <= 1;
            let all_known = status.nodes.len() == self.nodes.len();
            let reachable = status.nodes.iter().all(|node| node.reachable);
            if even && is_complete && all_known && reachable { Ok(status) } else { Err(status) }
        };
        // The controller moves leaders and replicas one after the other, so this wait has a longer time limit than
        // others.
        until_time(2 * LIMIT, "the cluster is balanced", is_balanced).await
    }

    /// Waits until the cluster no longer lists the node `id`. The node `through` answers the requests for the list.
    pub(crate) async fn wait_until_removed(&self, through: u64, id: u64) {
        let is_gone = async || {
            let status = self.nodes[&through].node.admin().status().await.unwrap();
            status.nodes.iter().all(|node| node.node != id)
        };
        // The controller first moves the replicas of the node, so this wait has a longer time limit than others.
        until_time(2 * LIMIT, format!("node {id} is removed"), is_gone).await;
    }

    /// Waits until the cluster has expelled a node, and returns the reason.
    pub(crate) async fn wait_for_expelled(&self) -> String {
        let first_reason = async || self.expelled.lock().first().cloned();
        until("the cluster expels a node", first_reason).await
    }

    pub(crate) async fn stop_node(&mut self, id: u64) {
        let running = self.nodes.remove(&id).unwrap();
        let stops = async {
            running.server.stop().await;
            running.node.stop().await;
        };
        within(format!("node {id} stops"), stops).await;
        self.address_books.remove(&id);
    }

    pub(crate) async fn stop(mut self) {
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.stop_node(id).await;
        }
    }

    /// Interrupts all connections from and to a node, or restores them.
    pub(crate) fn isolate(&self, id: u64, cut: bool) {
        for ((from, to), proxy) in &self.proxies {
            if *from == id || *to == id {
                proxy.set_cut(cut);
            }
        }
    }

    pub(crate) fn cut(&self, from: u64, to: u64, cut: bool) {
        self.proxies[&(from, to)].set_cut(cut);
    }

    pub(crate) fn group(&self, id: u64, group: GroupId) -> &durahub_cluster::Partition<Counters> {
        self.nodes[&id].node.group(group)
    }

    pub(crate) async fn leader(&self, group: GroupId, except: Option<u64>) -> u64 {
        let is_leader = |(id, running): &(&u64, &RunningNode)| {
            let leadership = running.node.group(group).leadership();
            matches!(*leadership.borrow(), Leadership::Leader { .. }) && Some(**id) != except
        };
        let leader = async || self.nodes.iter().find(is_leader).map(|(id, _)| *id);
        until(format!("group {group} has a leader other than {except:?}"), leader).await
    }

    /// Waits until all nodes have the same rows, and returns the number of rows.
    pub(crate) async fn wait_until_converged(&self, group: GroupId) -> usize {
        let groups = || self.nodes.values().map(|running| running.node.group(group));
        until("all nodes hold the same rows", async || same_rows(groups())).await
    }
}
