//! Accepts and limits the connections of all ports of a node.
//!
//! - [`accept`](mod@accept): accepts connections;
//! - [`connection_throttle`]: limits the number of connections, in total and per client address;
//! - [`http2_preface`]: closes connections whose client does not begin HTTP/2 in time.

mod accept;
mod connection_throttle;
mod http2_preface;

pub use accept::{Connection, IncomingConnections, accept};
pub use connection_throttle::{ConnectionThrottle, LimitReached, MaxConnections};
