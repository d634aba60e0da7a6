//! Limits the open connections of a port, in total and per client address, so that one client cannot use up all
//! connections.
//!
//! An accepted connection gets a slot before the node reads any data from it. The slot is released when the
//! connection is dropped. An IPv6 client can choose the lower 64 bits of its address. So all addresses with the same
//! upper 64 bits count as one address.
//!
//! When a limit is reached, a port refuses new connections, or it closes the oldest connection for each new one
//! ([`MaxConnections::closes_oldest`]).

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::{IpAddr, Ipv6Addr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Maximum time that a new connection waits for the replaced connection to close.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// Limits for the open connections of a port. The value 0 means no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MaxConnections {
    /// Maximum number of open connections of all clients together.
    pub total: usize,
    /// Maximum number of open connections from one client address.
    pub per_address: usize,
    /// What happens when a limit is reached. If false, the port refuses new connections. If true, each new connection
    /// replaces the oldest one, so that a client with a short request always gets an answer.
    pub closes_oldest: bool,
}

/// Says which connection limit was reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitReached {
    /// The port has reached its maximum number of connections.
    Total,
    /// The client address has reached its maximum number of connections.
    Address,
}

/// Gives a slot to each new connection of a port until a limit is reached. All clones of a throttle share their
/// counters. The default throttle has no limits.
#[derive(Clone, Default)]
pub struct ConnectionThrottle(Arc<Shared>);

#[derive(Default)]
struct Shared {
    open: Mutex<OpenConnections>,
    on_refused: Option<Box<dyn Fn(IpAddr, LimitReached) + Send + Sync>>,
}

#[derive(Default)]
struct OpenConnections {
    limits: MaxConnections,
    /// Number of the next connection. Later connections have higher numbers.
    next_number: u64,
    all: BTreeMap<u64, OpenConnection>,
    /// Numbers of the connections from each client address.
    by_address: HashMap<IpAddr, BTreeSet<u64>>,
}

struct OpenConnection {
    address: IpAddr,
    /// Tells the connection that another one replaces it.
    replace: oneshot::Sender<()>,
    /// Resolves when the connection is closed.
    closed: oneshot::Receiver<()>,
}

/// The slot of one open connection. The connection counts towards the limits until its slot is dropped.
pub(crate) struct ConnectionSlot {
    throttle: ConnectionThrottle,
    number: u64,
    /// Receives a message when another connection replaces this one. `None` if the port replaces no connections.
    replaced: Option<oneshot::Receiver<()>>,
    is_replaced: bool,
    /// If this connection replaces an older one, resolves when the older one is closed.
    replaces: Option<oneshot::Receiver<()>>,
    /// Dropping this sender signals that the connection is closed.
    _open: oneshot::Sender<()>,
}

impl ConnectionThrottle {
    /// Creates a throttle. For each refused or replaced connection, the throttle calls `on_refused` with the address of
    /// the new client and the reached limit.
    pub fn new(
        limits: MaxConnections,
        on_refused: impl Fn(IpAddr, LimitReached) + Send + Sync + 'static,
    ) -> ConnectionThrottle {
        let open = Mutex::new(OpenConnections { limits, ..OpenConnections::default() });
        ConnectionThrottle(Arc::new(Shared { open, on_refused: Some(Box::new(on_refused)) }))
    }

    /// Replaces the limits. Connections that are already open stay open.
    pub fn set_limits(&self, limits: MaxConnections) {
        self.0.open.lock().limits = limits;
    }

    /// Returns the number of open connections.
    pub fn open_connections(&self) -> usize {
        self.0.open.lock().all.len()
    }

    /// Returns a slot for a new connection from this address. If a limit is reached, the new connection replaces the
    /// oldest one, or the result is `None`.
    pub(crate) fn try_acquire(&self, from: IpAddr) -> Option<ConnectionSlot> {
        let (slot, reached) = {
            let open = &mut *self.0.open.lock();
            let address = limit_key(from);
            let full = open.find_full(address);
            match full {
                Some((reached, _)) if !open.limits.closes_oldest => (None, Some(reached)),
                _ => {
                    let replaces = full.and_then(|(_, oldest)| open.remove(oldest)).map(|oldest| {
                        // Sending fails if the connection is closing already.
                        let _ = oldest.replace.send(());
                        oldest.closed
                    });
                    let slot = open.add(address, self.clone(), replaces);
                    (Some(slot), full.map(|(reached, _)| reached))
                }
            }
        };
        if let (Some(reached), Some(on_refused)) = (reached, &self.0.on_refused) {
            on_refused(from, reached);
        }
        slot
    }
}

impl OpenConnections {
    /// Returns the limit that prevents a new connection from this address, and the number of the oldest connection that
    /// counts towards this limit.
    fn find_full(&self, address: IpAddr) -> Option<(LimitReached, u64)> {
        let is_full = |count: usize, limit: usize| limit > 0 && count >= limit;
        let of_address = self.by_address.get(&address);
        if let Some(numbers) = of_address.filter(|it| is_full(it.len(), self.limits.per_address)) {
            return Some((LimitReached::Address, *numbers.first()?));
        }
        let is_full = is_full(self.all.len(), self.limits.total);
        is_full.then_some((LimitReached::Total, *self.all.first_key_value()?.0))
    }

    fn add(
        &mut self,
        address: IpAddr,
        throttle: ConnectionThrottle,
        replaces: Option<oneshot::Receiver<()>>,
    ) -> ConnectionSlot {
        let number = self.next_number;
        self.next_number += 1;
        let (replace, replaced) = oneshot::channel();
        let (open, closed) = oneshot::channel();
        self.all.insert(number, OpenConnection { address, replace, closed });
        self.by_address.entry(address).or_default().insert(number);
        let replaced = self.limits.closes_oldest.then_some(replaced);
        ConnectionSlot { throttle, number, replaced, is_replaced: false, replaces, _open: open }
    }

    /// Removes a connection. Returns `None` if it was already removed to make room for a newer one.
    fn remove(&mut self, number: u64) -> Option<OpenConnection> {
        let connection = self.all.remove(&number)?;
        if let Some(numbers) = self.by_address.get_mut(&connection.address) {
            numbers.remove(&number);
            if numbers.is_empty() {
                self.by_address.remove(&connection.address);
            }
        }
        Some(connection)
    }
}

impl ConnectionSlot {
    /// If this connection replaces an older one, waits for the older one to close. This limits the open files.
    pub(super) async fn wait_for_replaced(&mut self) {
        if let Some(closed) = self.replaces.take() {
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, closed).await;
        }
    }

    /// Ready if another connection has replaced this one. The connection must then be closed.
    pub(super) fn poll_replaced(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.replaced {
            _ if self.is_replaced => {}
            None => return Poll::Pending,
            Some(replaced) => {
                let _ = ready!(Pin::new(replaced).poll(cx));
                self.is_replaced = true;
            }
        }
        Poll::Ready(())
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.throttle.0.open.lock().remove(self.number);
    }
}

/// Returns the address under which the throttle counts a client. For an IPv6 client, the lower 64 bits of this address
/// are 0, because the client can choose them.
fn limit_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            let bits = u128::from(address) & !u128::from(u64::MAX);
            IpAddr::V6(Ipv6Addr::from(bits))
        }
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Waker;

    use super::*;

    #[test]
    fn connections_are_limited_per_address_and_in_total() {
        let on_refused = Arc::new(AtomicUsize::new(0));
        let counted = on_refused.clone();
        let limits = MaxConnections { total: 3, per_address: 2, closes_oldest: false };
        let throttle = ConnectionThrottle::new(limits, move |_, reached| {
            counted
                .fetch_add(if reached == LimitReached::Total { 100 } else { 1 }, Ordering::Relaxed);
        });
        let enter = |address: &str| throttle.try_acquire(address.parse().unwrap());
        let one = (enter("10.0.0.1"), enter("::ffff:10.0.0.1"));
        assert!(one.0.is_some() && one.1.is_some() && enter("10.0.0.1").is_none());
        assert_eq!(on_refused.load(Ordering::Relaxed), 1);
        let other = enter("fd00::1:2:3:4");
        assert!(other.is_some() && enter("fd00::5").is_none());
        assert_eq!((on_refused.load(Ordering::Relaxed), throttle.open_connections()), (101, 3));
        drop(one);
        let second = enter("fd00::5");
        assert!(second.is_some() && enter("fd00::6").is_none(), "one network");
        assert!(enter("fd00:0:0:1::6").is_some());
        throttle.set_limits(MaxConnections::default());
        assert!(enter("fd00::6").is_some());
        drop((other, second));
        assert!(throttle.0.open.lock().by_address.is_empty() && throttle.open_connections() == 0);
    }

    #[tokio::test]
    async fn new_connection_replaces_the_oldest_one() {
        let limits = MaxConnections { total: 3, per_address: 2, closes_oldest: true };
        let throttle = ConnectionThrottle::new(limits, |_, _| ());
        let enter = |address: &str| throttle.try_acquire(address.parse().unwrap()).unwrap();
        let is_replaced = |slot: &mut ConnectionSlot| {
            slot.poll_replaced(&mut Context::from_waker(Waker::noop())).is_ready()
        };
        let (mut other, mut first, mut second) =
            (enter("10.0.0.2"), enter("10.0.0.1"), enter("10.0.0.1"));
        let mut third = enter("10.0.0.1");
        assert!(is_replaced(&mut first) && !is_replaced(&mut other) && !is_replaced(&mut second));
        // The new connection waits until the old one is closed.
        let mut wait = Box::pin(third.wait_for_replaced());
        assert!(futures::poll!(&mut wait).is_pending());
        drop(first);
        wait.await;
        let _fourth = enter("10.0.0.3");
        assert!(is_replaced(&mut other), "the oldest connection of all addresses");
        drop(other);
        assert_eq!(throttle.open_connections(), 3);
    }
}
