//! Proxies between the nodes, so that a test can cut a link in one direction.
//!
//! The nodes know each other by the addresses of proxies, one per node. `/proc/net/tcp` shows which node has
//! connected to a proxy. A cut link behaves like a network that drops packets: the proxy keeps the bytes and reports
//! nothing to either side. If the connection still exists when the link is restored, the proxy delivers the bytes. A
//! new connection needs both directions. Connections of operators and tests are never cut.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};

/// The links between all nodes. A link is a pair of node ids: sender and receiver.
#[derive(Clone, Default)]
pub struct Links(Arc<Shared>);

#[derive(Default)]
struct Shared {
    /// The links that deliver nothing.
    cut: watch::Sender<BTreeSet<(u64, u64)>>,
    /// The links that are slow.
    delays: RwLock<BTreeMap<(u64, u64), Duration>>,
    resets: Notify,
    /// The node of each process id.
    pids: RwLock<BTreeMap<u32, u64>>,
}

impl Links {
    /// Opens the proxy of a node that listens at `target`; returns the proxy's address.
    pub async fn open(&self, node: u64, target: String) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let links = self.clone();
        tokio::spawn(async move {
            loop {
                let (stream, peer) = listener.accept().await.expect("a connection");
                tokio::spawn(links.clone().connect(stream, peer, address, node, target.clone()));
            }
        });
        address.to_string()
    }

    /// Registers the process of a node.
    pub fn runs(&self, node: u64, pid: u32) {
        let mut pids = self.0.pids.write();
        pids.retain(|_, known| *known != node);
        pids.insert(pid, node);
    }

    /// Cuts these links, and restores all others.
    pub fn cut(&self, links: impl IntoIterator<Item = (u64, u64)>) {
        self.0.cut.send_replace(links.into_iter().collect());
    }

    /// Delays the bytes on these links by one to two times this duration.
    pub fn delay(&self, links: impl IntoIterator<Item = (u64, u64)>, delay: Duration) {
        self.0.delays.write().extend(links.into_iter().map(|link| (link, delay)));
    }

    /// Closes all connections, as a restart of a proxy does.
    pub fn reset(&self) {
        self.0.resets.notify_waiters();
    }

    pub fn heal(&self) {
        self.cut([]);
    }

    async fn delivers(&self, from: u64, to: u64) {
        let mut cut = self.0.cut.subscribe();
        let open = cut.wait_for(|cut| !cut.contains(&(from, to))).await;
        open.expect("the links still exist");
    }

    async fn connect(
        self,
        client: TcpStream,
        peer: SocketAddr,
        proxy: SocketAddr,
        node: u64,
        target: String,
    ) {
        let from = self.node_of_peer(peer, proxy).unwrap_or(0);
        self.delivers(from, node).await;
        self.delivers(node, from).await;
        let Ok(server) = TcpStream::connect(target).await else { return };
        let _ = (client.set_nodelay(true), server.set_nodelay(true));
        let (from_client, to_client) = client.into_split();
        let (from_server, to_server) = server.into_split();
        let both_directions = futures::future::join(
            self.forward(from_client, to_server, from, node),
            self.forward(from_server, to_client, node, from),
        );
        tokio::select! {
            _ = both_directions => {}
            () = self.0.resets.notified() => {}
        }
    }

    async fn forward(
        &self,
        mut read: OwnedReadHalf,
        mut write: OwnedWriteHalf,
        from: u64,
        to: u64,
    ) {
        let mut bytes = vec![0; 64 << 10];
        loop {
            // A broken connection counts as ended. The other side learns of neither while the link is cut.
            let count = read.read(&mut bytes).await.unwrap_or(0);
            let delay = self.0.delays.read().get(&(from, to)).copied();
            if let Some(delay) = delay {
                tokio::time::sleep(delay).await;
            }
            self.delivers(from, to).await;
            if count == 0 || write.write_all(&bytes[..count]).await.is_err() {
                let _ = write.shutdown().await;
                return;
            }
        }
    }

    /// The node whose process owns the other end of a connection.
    fn node_of_peer(&self, peer: SocketAddr, proxy: SocketAddr) -> Option<u64> {
        let sockets = std::fs::read_to_string("/proc/net/tcp").expect("Linux");
        let mark = |address: SocketAddr| format!(":{:04X}", address.port());
        let inode = sockets.lines().find_map(|line| {
            let words: Vec<&str> = line.split_whitespace().collect();
            let found = words.get(1)?.ends_with(&mark(peer)) && words[2].ends_with(&mark(proxy));
            found.then(|| words[9].to_owned())
        })?;
        let wanted = format!("socket:[{inode}]");
        let pids = self.0.pids.read().clone();
        pids.into_iter().find_map(|(pid, node)| {
            let files = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
            let holds = files
                .flatten()
                .filter_map(|file| std::fs::read_link(file.path()).ok())
                .any(|file| file.to_string_lossy() == wanted);
            holds.then_some(node)
        })
    }
}
