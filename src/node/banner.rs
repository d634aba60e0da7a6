//! The banner that a node prints when it is ready: how to connect, and warnings about unprotected ports.
//!
//! This module only creates the text. Programs can read the same addresses from the log line `listening`.

use std::net::{IpAddr, SocketAddr};

use durahub_base::input::shell::Syntax;
use durahub_base::telemetry::FAST_BUILD_COMMAND;

/// Values that the startup banner shows.
#[derive(Clone, Debug)]
pub struct Banner<'a> {
    /// Address of the gRPC port, for SDK clients and workers.
    pub grpc: SocketAddr,
    /// Address of the HTTP port, for the dashboard, probes and metrics.
    pub http: SocketAddr,
    /// Address of the peer port, for other nodes.
    pub peer: SocketAddr,
    /// Whether the HTTP port serves the dashboard.
    pub dashboard: bool,
    /// The configured task hubs. The connection string contains the first one.
    pub hubs: &'a [String],
    /// The data directory. `None` if the node keeps its data in memory only.
    pub data: Option<&'a str>,
    /// Authentication and encryption of the ports. The banner warns about unprotected ports.
    pub security: PortSecurity,
}

/// Authentication and encryption of a node's ports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PortSecurity {
    /// Whether clients must authenticate.
    pub auth: bool,
    /// Whether the gRPC port uses TLS.
    pub grpc_tls: bool,
    /// Whether the HTTP port uses TLS.
    pub http_tls: bool,
    /// Whether nodes authenticate each other with certificates (mutual TLS).
    pub peer_tls: bool,
    /// Whether the certificates of all nodes must contain the same name, `peer_tls.name`.
    pub peer_name: bool,
    /// Whether the node accepts no other node.
    pub is_peer_port_closed: bool,
}

impl Banner<'_> {
    /// The text of the banner. Every line ends with a line break.
    #[must_use]
    pub fn text(&self) -> String {
        self.text_with_program("durahub")
    }

    /// The text of a build without optimization. Such a program is usually not installed, so the text names it by its path.
    pub(crate) fn text_of_slow_build(&self, program: &str) -> String {
        format!(
            "{}  NOTE        This is a slow build, without optimization. It is enough for a first program.\n              \
             For the fast one, run: {FAST_BUILD_COMMAND}\n\n",
            self.text_with_program(&Syntax::LOCAL.program(program))
        )
    }

    fn text_with_program(&self, program: &str) -> String {
        let mut text = format!("\nDurahub {} is ready.\n\n", env!("CARGO_PKG_VERSION"));
        text += &format!("  Connect     {}\n", self.connection_string());
        if self.hubs.len() > 1 {
            text += &format!("  Task hubs   {}\n", self.hubs.join(", "));
        }
        if self.dashboard {
            text += &format!("  Dashboard   {}\n", url(self.http, self.security.http_tls));
        }
        text += &format!(
            "  Data        {}\n",
            self.data.unwrap_or("in memory, lost when the process ends (--ephemeral)")
        );
        let endpoint = match self.grpc.port() {
            8080 if !self.security.grpc_tls => String::new(),
            _ => format!(" --endpoint {}", url(self.grpc, self.security.grpc_tls)),
        };
        let ca = if self.security.grpc_tls { " [--ca-file CA_FILE]" } else { "" };
        let token = if self.security.auth { " --token-file TOKEN_FILE" } else { "" };
        text += &format!("  Explore     {program} demo\n");
        text += &format!("  Measure     {program} bench sequence{endpoint}{ca}{token}\n");
        text += "  Learn       README.md has a first program for this server\n\n";
        for warning in self.warnings() {
            text += &format!("  WARNING     {warning}\n\n");
        }
        text
    }

    /// The connection string for SDK programs on this machine.
    #[must_use]
    pub fn connection_string(&self) -> String {
        let hub = self.hubs.first().map_or("default", String::as_str);
        let endpoint = url(self.grpc, self.security.grpc_tls);
        let authentication = if self.security.auth { "" } else { ";Authentication=None" };
        format!("Endpoint={endpoint};TaskHub={hub}{authentication}")
    }

    pub(crate) fn warnings(&self) -> impl Iterator<Item = String> {
        self.warning().into_iter().chain(self.security.certificate_warning().map(str::to_owned))
    }

    /// Warns about ports that other machines can reach without authentication. If there are no such ports, the function
    /// warns about ports that other machines can reach without TLS. Returns `None` if all ports are protected or local.
    fn warning(&self) -> Option<String> {
        let PortSecurity { auth, grpc_tls, http_tls, peer_tls, is_peer_port_closed, .. } =
            self.security;
        let is_peer_port_safe = peer_tls || is_peer_port_closed;
        let reachable_ports = |is_protected: [bool; 3]| {
            let ports = [("gRPC", self.grpc), ("HTTP", self.http), ("peer", self.peer)];
            let ports = ports.into_iter().zip(is_protected).filter(|((_, addr), is_protected)| {
                !is_protected && !addr.ip().to_canonical().is_loopback()
            });
            ports.map(|((name, addr), _)| format!("{name} {addr}")).collect::<Vec<_>>().join(", ")
        };
        let without_auth = reachable_ports([auth, auth, is_peer_port_safe]);
        if !without_auth.is_empty() {
            return Some(format!(
                "this node is reachable from other machines without authentication ({without_auth}): every client can \
                 read and change all data; set auth.mode and peer_tls, or use a private network"
            ));
        }
        let without_tls = reachable_ports([grpc_tls, http_tls, is_peer_port_safe]);
        (!without_tls.is_empty()).then(|| {
            format!(
                "this node is reachable from other machines without TLS ({without_tls}): others in the network can \
                 read tokens and payloads; set tls.cert_file and peer_tls, or use a proxy with TLS"
            )
        })
    }
}

impl PortSecurity {
    /// Warns that every program with a certificate from the configured authority can join the cluster as a node.
    /// Returns `None` if there is no mutual TLS, or if `peer_tls.name` is set.
    fn certificate_warning(&self) -> Option<&'static str> {
        (self.peer_tls && !self.peer_name).then_some(
            "every program with a certificate from the authority in peer_tls.ca_file may join this cluster as a node: \
             use an authority that signs only the certificates of nodes, or set peer_tls.name to a name that only \
             these certificates contain",
        )
    }
}

/// The URL of an address, for programs on this machine. Loopback addresses and wildcard addresses become `localhost`.
fn url(addr: SocketAddr, tls: bool) -> String {
    let scheme = if tls { "https" } else { "http" };
    let is_local = |ip: IpAddr| ip.is_loopback() || ip.is_unspecified();
    if is_local(addr.ip().to_canonical()) {
        // For `localhost`, Windows tries `::1` for two seconds. But a certificate usually has only the name.
        let host = if cfg!(windows) && addr.is_ipv4() && !tls { "127.0.0.1" } else { "localhost" };
        format!("{scheme}://{host}:{}", addr.port())
    } else {
        format!("{scheme}://{addr}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on_this_system(text: &str) -> String {
        text.replace("localhost", if cfg!(windows) { "127.0.0.1" } else { "localhost" })
    }

    fn banner<'a>(grpc: &str, hubs: &'a [String]) -> Banner<'a> {
        let addr = |text: &str| text.parse().unwrap();
        let (http, peer) = (addr("127.0.0.1:8082"), addr("127.0.0.1:8083"));
        let closed = PortSecurity::default();
        Banner {
            grpc: addr(grpc),
            http,
            peer,
            hubs,
            data: Some("./durahub-data"),
            security: closed,
            dashboard: true,
        }
    }

    #[test]
    fn banner_of_a_default_node_shows_how_to_connect() {
        let hubs = ["default".to_owned()];
        let expected = [
            "",
            concat!("Durahub ", env!("CARGO_PKG_VERSION"), " is ready."),
            "",
            "  Connect     Endpoint=http://localhost:8080;TaskHub=default;Authentication=None",
            "  Dashboard   http://localhost:8082",
            "  Data        ./durahub-data",
            "  Explore     durahub demo",
            "  Measure     durahub bench sequence",
            "  Learn       README.md has a first program for this server",
            "",
            "",
        ];
        assert_eq!(banner("127.0.0.1:8080", &hubs).text(), on_this_system(&expected.join("\n")));
    }

    #[test]
    fn banner_shows_another_port_and_several_task_hubs() {
        let hubs = ["orders".to_owned(), "default".to_owned()];
        let text = Banner { data: None, ..banner("127.0.0.1:9090", &hubs) }.text();
        for part in [
            "Endpoint=http://localhost:9090;TaskHub=orders;Authentication=None",
            "Task hubs   orders, default",
            "durahub bench sequence --endpoint http://localhost:9090",
            "in memory",
        ] {
            assert!(text.contains(&on_this_system(part)), "{part:?} is missing in:\n{text}");
        }
    }

    #[test]
    fn ports_without_authentication_lead_to_a_warning_in_one_line() {
        assert_eq!(banner("[::1]:8080", &[]).warning(), None);
        for addr in ["0.0.0.0:8080", "[::]:8080", "10.0.0.7:8080"] {
            let warning = banner(addr, &[]).warning().unwrap();
            assert!(
                warning.contains(&format!("(gRPC {addr})")) && !warning.contains('\n'),
                "{warning}"
            );
        }
        assert!(
            banner("0.0.0.0:8080", &[])
                .text()
                .contains(&on_this_system("Endpoint=http://localhost:8080;TaskHub=default"))
        );
        assert!(banner("10.0.0.7:8080", &[]).text().contains("WARNING     this node is reachable"));
    }

    #[test]
    fn ports_without_tls_lead_to_a_warning() {
        let protected = PortSecurity {
            is_peer_port_closed: false,
            auth: true,
            grpc_tls: true,
            http_tls: true,
            peer_tls: true,
            peer_name: true,
        };
        let node = |closed| Banner {
            security: closed,
            peer: "10.0.0.7:8083".parse().unwrap(),
            ..banner("10.0.0.7:8080", &[])
        };
        assert_eq!(node(protected).warning(), None);
        let string = node(protected).connection_string();
        assert_eq!(string, "Endpoint=https://10.0.0.7:8080;TaskHub=default");
        let without_tls = node(PortSecurity { grpc_tls: false, ..protected }).warning().unwrap();
        assert!(without_tls.contains("without TLS (gRPC 10.0.0.7:8080)"), "{without_tls}");
        let peers = node(PortSecurity { peer_tls: false, ..protected }).warning().unwrap();
        assert!(peers.contains("without authentication (peer 10.0.0.7:8083)"), "{peers}");
        assert_eq!(banner("127.0.0.1:8080", &[]).warning(), None);
    }

    #[test]
    fn missing_peer_name_leads_to_a_warning_with_mutual_tls() {
        let closed =
            |peer_tls, peer_name| PortSecurity { peer_tls, peer_name, ..PortSecurity::default() };
        for (closed, warnings) in
            [(closed(false, false), 0), (closed(true, true), 0), (closed(true, false), 1)]
        {
            let text = Banner { security: closed, ..banner("127.0.0.1:8080", &[]) }.text();
            assert_eq!(text.matches("may join this cluster").count(), warnings, "{text}");
        }
    }
}
