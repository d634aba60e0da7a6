//! Keeps the ports closed until somebody opens them.
//!
//! For example, the image listens on all addresses. Without a written `auth.mode`, the whole network could read its payloads, so the
//! node does not start.

use std::net::SocketAddr;

use super::{AuthConfig, AuthMode, Config, ConfigErrors, Problem};

/// How an operator lets other nodes in.
pub(crate) const PEER_CHOICES: &str = "set peer_tls on all nodes, or, if only the nodes and their operators can reach the peer \
    port, set the variable DURAHUB_TRUST_PEER_NETWORK=true";

impl AuthConfig {
    /// The ways to authenticate. Empty for an open server.
    pub(crate) fn modes(&self) -> &[AuthMode] {
        self.mode.as_deref().unwrap_or_default()
    }
}

impl Config {
    /// Whether other nodes may use the peer port. A node has no credential but its certificate, and it gets all data.
    pub(crate) fn accepts_peers(&self) -> bool {
        self.peer_tls.cert_file.is_some()
            || self.trust_peer_network
            || (is_loopback(self.peer_addr) && self.auth.modes().is_empty())
    }

    /// Checks the settings that only a node that serves needs. A restore, for example, opens no port.
    pub(crate) fn with_checked_ports(self) -> Result<Config, ConfigErrors> {
        let mut problems = Vec::new();
        // Without the dashboard, the HTTP port has only metrics and probes.
        let http = self.http.dashboard.then_some(("http_addr", self.http_addr));
        let mut ports = [("grpc_addr", self.grpc_addr)].into_iter().chain(http);
        if self.auth.mode.is_none()
            && let Some((key, address)) = ports.find(|(_, address)| !is_loopback(*address))
        {
            problems.push(Problem {
                key: "auth.mode".to_owned(),
                value: "\"\"".to_owned(),
                origin: format!("not set, together with {key} {address}"),
                remedy: "other machines could read and change all data; set it to token, jwt or certificate, or to none for \
                         an open server (--auth-mode or DURAHUB_AUTH_MODE)"
                    .to_owned(),
            });
        }
        let is_cluster = !self.join.is_empty() || self.initial_cluster.len() > 1;
        if is_cluster && !self.accepts_peers() {
            problems.push(Problem {
                key: "trust_peer_network".to_owned(),
                value: "false".to_owned(),
                origin: "in a cluster without peer_tls".to_owned(),
                remedy: format!(
                    "whoever reaches the peer port {} could join and read all data; {PEER_CHOICES}",
                    self.peer_addr
                ),
            });
        }
        if problems.is_empty() { Ok(self) } else { Err(ConfigErrors { problems }) }
    }
}

fn is_loopback(address: SocketAddr) -> bool {
    address.ip().to_canonical().is_loopback()
}
