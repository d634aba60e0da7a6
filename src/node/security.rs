//! Creates the TLS configurations, the authorizer and the audit log of a node, and reloads them when their files
//! change.

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, anyhow};
use durahub_base::auth::{
    AuditLog, AuthSettings, Authorizer, Credentials, Denial, IssuersFile, JwtSettings, KeySource,
    SessionSettings, SetupError, Unauthenticated,
};
use durahub_base::clock::Clock;
use durahub_base::telemetry::spans::read_headers;
use durahub_base::tls::{
    ClientFiles, ClientTls, HTTP1, HTTP2, PeerFiles, PeerTls, PlaintextPolicy, ServerFiles,
    ServerTls,
};
use durahub_cluster::admin::AdminAuthorizer;
use durahub_cluster::peer::certificate::PeerInfo;
use durahub_cluster::transport::{PeerSecurity, Unencrypted};
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Status};

use crate::config::{AuthConfig, AuthMode, Config, PEER_CHOICES};
use crate::node::banner::PortSecurity;
use crate::node::file_watcher::WatchedFiles;

/// TLS, authentication and the audit log of a node. Clones share the same state.
#[derive(Clone)]
pub(crate) struct Security {
    /// TLS of the ports.
    pub(crate) tls: PortTls,
    /// Authenticates and authorizes the callers of all ports.
    pub(crate) authorizer: Authorizer,
    /// The audit log. The node itself writes to it when retention deletes instances.
    pub(crate) audit: AuditLog,
    /// Files that the node reads again when they change.
    pub(crate) files: WatchedFiles,
    accepts_peers: bool,
}

/// TLS of the three ports. `None` for ports without TLS.
#[derive(Clone)]
pub(crate) struct PortTls {
    pub(crate) grpc: Option<(Arc<ServerTls>, PlaintextPolicy)>,
    pub(crate) http: Option<(Arc<ServerTls>, PlaintextPolicy)>,
    peer: Option<Arc<PeerTls>>,
}

impl PortTls {
    /// Returns the times at which the certificates in use expire, in seconds since the Unix epoch. Each comes with the
    /// setting that names its file.
    pub(crate) fn certificate_expiry(&self) -> Vec<(&'static str, u64)> {
        let clients = self.grpc.as_ref().map(|(tls, _)| tls.expiry()).unwrap_or_default();
        let peers = self.peer.as_ref().map(|tls| tls.expiry()).unwrap_or_default();
        let all = [
            ("tls.cert_file", clients.own),
            ("tls.client_ca_file", clients.authorities),
            ("peer_tls.cert_file", peers.own),
            ("peer_tls.ca_file", peers.authorities),
        ];
        all.into_iter().filter_map(|(setting, expiry)| Some((setting, expiry?))).collect()
    }
}

/// Creates the error for `problems` and for the problems that the authorizer found in its files.
fn unusable_files(mut problems: Vec<String>, auth: Option<SetupError>) -> anyhow::Error {
    let auth_problems = auth.into_iter().flat_map(|SetupError(found)| found);
    problems
        .extend(auth_problems.map(|text| format!("cannot set up authentication (auth): {text}")));
    match &problems[..] {
        [problem] => anyhow!("{problem}"),
        all => anyhow!(
            "{} parts of the configuration cannot be used:\n  {}",
            all.len(),
            all.join("\n  ")
        ),
    }
}

/// Checks that the node can use all files that the configuration names. Creates no files and sends no requests. Returns
/// the TLS configurations.
///
/// # Errors
/// If files cannot be used. The error lists all of them.
pub(crate) fn check(config: &Config) -> anyhow::Result<PortTls> {
    let (tls, problems) = load_tls(config);
    let auth = Authorizer::check(&access_settings(&config.auth)).err();
    if problems.is_empty() && auth.is_none() {
        Ok(tls)
    } else {
        Err(unusable_files(problems, auth))
    }
}

/// Reads the certificates and keys, and checks the files of the audit log and the trace exporter. Also returns the
/// problems of all these files.
fn load_tls(config: &Config) -> (PortTls, Vec<String>) {
    let tls = &config.tls;
    let mut problems = Vec::new();
    let mut report = |what: &str, error: &dyn Display| {
        problems.push(format!("cannot set up {what}: {error}"));
    };
    let files = tls.cert_file.clone().zip(tls.key_file.clone()).map(|(cert, key)| ServerFiles {
        cert,
        key,
        client_ca: tls.client_ca_file.clone(),
    });
    let port = |protocol| {
        let tls = files.clone().map(|files| ServerTls::load(files, protocol)).transpose();
        tls.map(|tls| tls.map(|tls| (Arc::new(tls), config.tls.plaintext)))
    };
    let grpc = port(HTTP2).unwrap_or_else(|error| {
        report("TLS for clients (tls.cert_file)", &error);
        None
    });
    // The HTTP port uses the same files as the gRPC port, so their problems are already in the list.
    let http = if tls.http { port(HTTP1).unwrap_or_default() } else { None };
    let peer = peer_files(config).map(PeerTls::load).transpose().unwrap_or_else(|error| {
        report("TLS between nodes (peer_tls)", &error);
        None
    });
    let mut check_ca = |what: &str, ca: &Option<PathBuf>, protocol| {
        let files = ClientFiles { ca: ca.clone(), identity: None };
        if let Err(error) = ClientTls::load(&files, protocol) {
            report(what, &error);
        }
    };
    let (jwt, tracing) = (&config.auth.jwt, &config.tracing);
    if jwt.jwks_url.is_some() && jwt.jwks_ca_file.is_some() {
        check_ca("authentication (auth.jwt.jwks_ca_file)", &jwt.jwks_ca_file, HTTP1);
    }
    if tracing.endpoint.is_some() {
        check_ca("the export of traces (tracing.ca_file)", &tracing.ca_file, HTTP2);
        if let Some(Err(error)) = tracing.headers_file.as_deref().map(read_headers) {
            report("the export of traces (tracing.headers_file)", &error);
        }
    }
    if let Some(Err(error)) = config.auth.oidc.client_secret_file.as_ref().map(std::fs::File::open)
    {
        report("the login (auth.oidc.client_secret_file)", &error);
    }
    if let Some(path) = config.audit.file.as_ref().filter(|path| path.as_os_str() != "-")
        && let Err(error) = AuditLog::check(path)
    {
        problems
            .push(format!("cannot open the audit log {} (audit.file): {error}", path.display()));
    }
    (PortTls { grpc, http, peer: peer.map(Arc::new) }, problems)
}

impl Security {
    /// Reads all files, opens the audit log, and requests the public keys of the token issuer.
    ///
    /// # Errors
    /// If files cannot be used. The error lists all of them.
    pub(crate) async fn start(config: &Config, clock: &Clock) -> anyhow::Result<Security> {
        let files = WatchedFiles::before_reading(watched(config));
        let settings = access_settings(&config.auth);
        let (tls, problems) = load_tls(config);
        // The authorizer reads its files later, when it starts. Some of these files may be pipes, which can be read
        // only once. So the files are checked here only if another problem already prevents the start.
        if !problems.is_empty() {
            return Err(unusable_files(problems, Authorizer::check(&settings).err()));
        }
        let audit = match &config.audit.file {
            None => AuditLog::default(),
            Some(path) => AuditLog::start(path.clone(), clock.clone()).with_context(|| {
                format!("cannot open the audit log {} (audit.file)", path.display())
            })?,
        };
        let authorizer = Authorizer::start(settings, audit.clone(), clock.clone()).await;
        let authorizer = authorizer.map_err(|error| unusable_files(Vec::new(), Some(error)))?;
        Ok(Security { tls, authorizer, audit, files, accepts_peers: config.accepts_peers() })
    }

    /// Returns the security of the connections between nodes.
    pub(crate) fn peer_security(&self) -> Arc<dyn PeerSecurity> {
        match &self.tls.peer {
            Some(tls) => Arc::clone(tls) as Arc<dyn PeerSecurity>,
            None => Arc::new(Unencrypted),
        }
    }

    /// Returns the authorizer for the calls of operators at the peer port.
    pub(crate) fn operator_authorizer(&self) -> Arc<dyn AdminAuthorizer> {
        match self.accepts_peers || !self.authorizer.is_open() {
            true => Arc::new(OperatorGuard(self.authorizer.clone())),
            false => Arc::new(NoOperators),
        }
    }

    /// Returns the authentication and encryption of the ports, for the warnings of the startup banner.
    pub(crate) fn port_security(&self) -> PortSecurity {
        PortSecurity {
            auth: !self.authorizer.is_open(),
            grpc_tls: self.tls.grpc.is_some(),
            http_tls: self.tls.http.is_some(),
            peer_tls: self.tls.peer.is_some(),
            is_peer_port_closed: !self.accepts_peers,
            peer_name: self.tls.peer.as_ref().is_some_and(|peer| peer.has_shared_name()),
        }
    }

    /// Reads all certificates, keys, tokens and grants again. Returns one result for each kind of file, with a name
    /// such as `certificate`. If the new files of one kind cannot be used, the node keeps the old version.
    pub(crate) fn reload(&self) -> Vec<(&'static str, anyhow::Result<()>)> {
        let PortTls { grpc, http, peer } = &self.tls;
        let ports = [("certificate", grpc), ("certificate of the HTTP port", http)];
        let ports = ports.into_iter().filter_map(|(what, port)| Some((what, port.as_ref()?)));
        let ports = ports.map(|(what, (tls, _))| (what, tls.reload().map_err(Into::into)));
        let peer = peer.iter().map(|tls| ("peer certificate", tls.reload().map_err(Into::into)));
        let access = ("authentication", self.authorizer.reload().map_err(Into::into));
        ports.chain(peer).chain([access]).collect()
    }
}

fn peer_files(config: &Config) -> Option<PeerFiles> {
    let tls = &config.peer_tls;
    Some(PeerFiles {
        cert: tls.cert_file.clone()?,
        key: tls.key_file.clone()?,
        ca: tls.ca_file.clone()?,
        name: tls.name.clone(),
    })
}

fn access_settings(auth: &AuthConfig) -> AuthSettings {
    let uses = |mode: AuthMode| auth.modes().contains(&mode);
    let jwt = &auth.jwt;
    let keys = match (&jwt.jwks_file, &jwt.jwks_url) {
        (Some(path), _) => Some(KeySource::File(path.clone())),
        (None, Some(url)) => Some(KeySource::Url {
            url: url.clone(),
            ca: jwt.jwks_ca_file.clone(),
            refresh: jwt.jwks_refresh,
        }),
        (None, None) => None,
    };
    let (keys, issuers_file) =
        if uses(AuthMode::Jwt) { (keys, jwt.issuers_file.clone()) } else { (None, None) };
    let session_key_file =
        if auth.oidc.client_id.is_some() { auth.oidc.session_key_file.clone() } else { None };
    AuthSettings {
        requires_credentials: !auth.modes().is_empty(),
        tokens: if uses(AuthMode::Token) { auth.tokens_file.clone() } else { None },
        jwt: keys.map(|keys| JwtSettings {
            keys,
            issuer: jwt.issuer.clone(),
            audience: jwt.audience.clone(),
            clock_skew: jwt.clock_skew,
            name_claim: jwt.name_claim.clone(),
        }),
        issuers_file: issuers_file.map(|path| IssuersFile {
            path,
            clock_skew: jwt.clock_skew,
            refresh: jwt.jwks_refresh,
        }),
        sessions: session_key_file
            .map(|key_file| SessionSettings { key_file, time: auth.oidc.session_time }),
        certificates: uses(AuthMode::Certificate),
        grants: auth.grants.clone(),
        grants_file: auth.grants_file.clone(),
        open_metrics: auth.open_metrics,
    }
}

/// All files that the node reads again when they change.
fn watched(config: &Config) -> Vec<PathBuf> {
    let (tls, peer, auth) = (&config.tls, &config.peer_tls, &config.auth);
    let all = [
        &tls.cert_file,
        &tls.key_file,
        &tls.client_ca_file,
        &peer.cert_file,
        &peer.key_file,
        &peer.ca_file,
        &auth.tokens_file,
        &auth.grants_file,
        &auth.jwt.jwks_file,
        &auth.jwt.issuers_file,
        &auth.oidc.session_key_file,
    ];
    all.into_iter().flatten().cloned().collect()
}

/// Authorizes the calls of operators at the peer port.
struct OperatorGuard(Authorizer);

impl AdminAuthorizer for OperatorGuard {
    fn admit(
        &self,
        method: &str,
        subject: &str,
        headers: &MetadataMap,
        extensions: &Extensions,
    ) -> Result<(), Status> {
        let connection = extensions.get::<PeerInfo>().cloned().unwrap_or_default();
        // If clients need no authentication, the authorizer accepts every operator. But if nodes must present
        // certificates, operators must present a certificate as well.
        if connection.certificate_required && connection.certificate.is_none() && self.0.is_open() {
            return Err(Status::unauthenticated(
                "this call needs a certificate that the nodes trust: set --cert-file and --key-file",
            ));
        }
        let credentials = Credentials {
            authorization: headers.get("authorization").map(|value| value.as_bytes()),
            certificate: connection.certificate.as_ref().map(|certificate| certificate.names()),
        };
        self.0.authorize_operator(method, subject, &credentials).map_err(|denied| match denied {
            Denial::Unauthenticated(Unauthenticated::UnknownKey) => {
                Status::unauthenticated(format!(
                    "{denied}; if the issuer uses a new key, try again after auth.jwt.jwks_refresh"
                ))
            }
            Denial::Unauthenticated(_) => Status::unauthenticated(denied.to_string()),
            Denial::Forbidden(text) => Status::permission_denied(text),
        })
    }
}

/// Refuses each call at a peer port that nothing protects. A stranger could take a backup there.
struct NoOperators;

impl AdminAuthorizer for NoOperators {
    fn admit(&self, _: &str, _: &str, _: &MetadataMap, _: &Extensions) -> Result<(), Status> {
        Err(Status::unauthenticated(format!(
            "this peer port is closed; run the command on the node's machine with the gRPC port, or set auth.mode, or {PEER_CHOICES}"
        )))
    }
}
