//! Limits the open connections of the gRPC, HTTP and peer ports, and reports the refused ones.
//!
//! A connection above a limit is closed without an answer, because a client that floods the port would ignore the
//! answer. Operators see refused connections in a counter, and in at most one log line per port every 10 seconds. The
//! settings `limits.connections` and `limits.connections_per_address` apply to the gRPC port and the HTTP port. The
//! limits of the peer port are fixed, so that a wrong setting cannot disconnect the nodes of a cluster from each other.
//! If the process may open only a few files, all limits are lower ([`OpenFiles`]).
//!
//! The HTTP port refuses no connection. It closes the oldest connection instead, so that health checks always get an
//! answer.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use durahub_base::telemetry::metrics as names;
use durahub_cluster::net::{ConnectionThrottle, LimitReached, MaxConnections};
use metrics::{counter, gauge};
use parking_lot::Mutex;

use crate::config::LimitsConfig;
use crate::node::open_files::{OpenFiles, Share};

/// Minimum time between two log lines about refused connections at the same port.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Limits of the peer port. Each other node opens one permanent connection, and another connection for each snapshot
/// transfer. All nodes may have the same IP address.
const PEER_LIMITS: MaxConnections =
    MaxConnections { total: 2048, per_address: 512, closes_oldest: false };
/// How the available file descriptors are divided between the ports. The HTTP port gets what the gRPC port leaves of
/// `CLIENT_SHARE`, because each request that waits for a result needs a connection.
const CLIENT_SHARE: Share = Share::eighths(7);
const GRPC_SHARE: Share = Share::eighths(6);
const PEER_SHARE: Share = Share::eighths(1);
/// Name of the limit in log warnings, if the node refuses connections because it has too few file descriptors.
const OPEN_FILES: &str = "open files of the process (ulimit -Hn)";

/// The connection throttles of the three ports. Clones share the throttles.
#[derive(Clone)]
pub(crate) struct PortThrottles {
    pub(crate) grpc: ConnectionThrottle,
    pub(crate) http: ConnectionThrottle,
    pub(crate) peer: ConnectionThrottle,
    open_files: OpenFiles,
    /// Whether the limits of the gRPC port and of the HTTP port are lower than configured, because the process may open
    /// too few files.
    is_lowered: [Arc<AtomicBool>; 2],
}

impl PortThrottles {
    /// Creates the throttles with the configured limits. `open_files` is the maximum number of open files.
    pub(crate) fn new(limits: &LimitsConfig, open_files: OpenFiles) -> PortThrottles {
        let port = |port, limits, settings, is_lowered| {
            ConnectionThrottle::new(limits, report_refusals(port, settings, is_lowered))
        };
        let peer = open_files.limit(PEER_LIMITS, PEER_SHARE);
        let peer_is_lowered = Arc::new(AtomicBool::new(peer != PEER_LIMITS));
        let is_lowered: [Arc<AtomicBool>; 2] = Default::default();
        let [grpc, http] = [("grpc", 0), ("http", 1)].map(|(name, index)| {
            let settings = ["limits.connections", "limits.connections_per_address"];
            port(name, MaxConnections::default(), settings, is_lowered[index].clone())
        });
        let peer = port("peer", peer, ["fixed"; 2], peer_is_lowered);
        let throttles = PortThrottles { grpc, http, peer, open_files, is_lowered };
        throttles.set_limits(limits);
        throttles
    }

    /// Changes the limits of the gRPC port and the HTTP port. Open connections are not closed.
    pub(crate) fn set_limits(&self, limits: &LimitsConfig) {
        let configured = MaxConnections {
            total: limits.connections as usize,
            per_address: limits.connections_per_address as usize,
            closes_oldest: false,
        };
        let grpc = self.open_files.limit(configured, GRPC_SHARE);
        let http = self.open_files.limit(configured, CLIENT_SHARE.without(grpc.total));
        self.grpc.set_limits(grpc);
        self.http.set_limits(MaxConnections { closes_oldest: true, ..http });
        for (is_lowered, limits) in self.is_lowered.iter().zip([grpc, http]) {
            is_lowered.store(limits != configured, Ordering::Relaxed);
        }
        if grpc != configured {
            tracing::info!(
                configured = configured.total,
                accepted = grpc.total,
                "the gRPC port accepts fewer connections than limits.connections, because this process may open too \
                 few files; raise the hard limit of open files (ulimit -Hn) to change this"
            );
        }
    }

    /// Sets the gauges to the numbers of open connections.
    pub(crate) fn update_gauges(&self) {
        for (port, throttle) in [("grpc", &self.grpc), ("http", &self.http), ("peer", &self.peer)] {
            let open_connections = throttle.open_connections() as f64;
            gauge!(names::CONNECTIONS, "port" => port).set(open_connections);
        }
    }
}

/// Number of refused connections since the last warning about them, and the time of that warning.
#[derive(Default)]
struct SuppressedWarnings {
    count: u64,
    last: Option<Instant>,
}

/// Returns a callback for connections that a port refuses or closes because of a limit. The callback counts them and
/// logs a rate-limited warning.
///
/// `settings` contains the names of two limits for the warning: the total limit and the limit per address.
/// `is_lowered` means that the node has lowered these limits because it may open too few files.
fn report_refusals(
    port: &'static str,
    settings: [&'static str; 2],
    is_lowered: Arc<AtomicBool>,
) -> impl Fn(IpAddr, LimitReached) + Send + Sync + 'static {
    let counted = |reason: &'static str| counter!(names::CONNECTIONS_REFUSED, "port" => port, "reason" => reason);
    let (in_total, per_address) = (counted("all"), counted("address"));
    let suppressed = Mutex::new(SuppressedWarnings::default());
    move |from, reached| {
        let (counter, setting) = match reached {
            LimitReached::Total => (&in_total, settings[0]),
            LimitReached::Address => (&per_address, settings[1]),
        };
        let setting = if is_lowered.load(Ordering::Relaxed) { OPEN_FILES } else { setting };
        counter.increment(1);
        let count = {
            let mut suppressed = suppressed.lock();
            suppressed.count += 1;
            if suppressed.last.is_some_and(|last| last.elapsed() < LOG_INTERVAL) {
                return;
            }
            suppressed.last = Some(Instant::now());
            std::mem::take(&mut suppressed.count)
        };
        tracing::warn!(
            port, %from, setting, count,
            "connections are refused or closed, because a limit of the port is reached"
        );
    }
}
