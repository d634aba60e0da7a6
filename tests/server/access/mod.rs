//! Authentication, authorization and connection limits, tested on the real binary with certificates, tokens and
//! grants.

mod audit;
mod calls;
mod commands;
mod connections;
mod forwarded;
mod issuers;
mod late;
mod limits;
mod matrix;
mod rotation;
mod scaler;
mod sending;
mod standing;
mod tokens;
mod transport;
mod unread;

use std::path::{Path, PathBuf};
use std::process::Command;

use harness::security::{AUDIENCE, Ca, ISSUER, Pair, Signer, channel, key_set};
use harness::server::ServerOptions;
use harness::wait::output;
use harness::{Client, TestServer};
use tonic::transport::Channel;

/// A server with TLS and all authentication modes, with the certificates and tokens of its callers.
pub(crate) struct SecuredServer {
    pub(crate) server: TestServer,
    pub(crate) directory: tempfile::TempDir,
    /// Signs the certificates of the server and of clients.
    pub(crate) ca: Ca,
    pub(crate) ca_file: PathBuf,
    pub(crate) server_pair: Pair,
    pub(crate) signer: Signer,
    /// Static tokens, by name.
    pub(crate) tokens: Vec<(String, String)>,
}

/// The roles. Each role has a caller of the same name, which has this role in the task hub `a`.
pub(crate) const ROLES: [&str; 4] = ["reader", "worker", "contributor", "admin"];

impl SecuredServer {
    /// Starts a server with the task hubs `a` and `b`.
    ///
    /// These callers have a static token: `reader`, `worker`, `contributor` and `admin` have the role of that name in
    /// `a`; `root` is admin of all hubs; `watcher` is reader of all hubs; `nobody` has no role; `other` is admin of
    /// `b`. JSON Web Tokens get the same roles by the claim `role`, certificates by their common names.
    pub(crate) async fn start(more: &[&str]) -> SecuredServer {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        let ca = Ca::new("clients and server");
        let ca_file = ca.write(&at("ca.pem"));
        let server_pair =
            ca.issue(directory.path(), "server", &["localhost", "127.0.0.1"], "server");
        let signer = Signer::new("one");
        std::fs::write(at("keys.json"), key_set(&[&signer])).unwrap();

        let roles = ROLES.map(|role| (role, vec![format!("{role}@a")]));
        let others = [
            ("root", vec!["admin@*".to_owned()]),
            ("watcher", vec!["reader@*".to_owned()]),
            ("nobody", vec![]),
            ("other", vec!["admin@b".to_owned()]),
        ];
        let (mut tokens, mut entries, mut rules) = (Vec::new(), String::new(), Vec::new());
        for (name, grants) in roles.into_iter().chain(others) {
            let (token, sha256) = durahub_base::auth::new_token().unwrap();
            entries +=
                &format!("[[token]]\nname = '{name}'\nsha256 = '{sha256}'\ngrants = {grants:?}\n");
            tokens.push((name.to_owned(), token));
            for grant in grants {
                rules.push(format!("claim.role:{name}={grant}"));
                rules.push(format!("cert-{name}={grant}"));
            }
        }
        std::fs::write(at("tokens.toml"), entries).unwrap();
        std::fs::write(at("grants.toml"), format!("grants = {rules:?}\n")).unwrap();

        let path = |path: &Path| path.display().to_string();
        let mut args = vec![
            "--tls-cert-file".to_owned(),
            path(&server_pair.cert),
            "--tls-key-file".to_owned(),
            path(&server_pair.key),
            "--tls-client-ca-file".to_owned(),
            path(&ca_file),
            "--auth-mode=token,jwt,certificate".to_owned(),
            format!("--auth-tokens-file={}", path(&at("tokens.toml"))),
            format!("--auth-grants-file={}", path(&at("grants.toml"))),
            format!("--auth-jwt-jwks-file={}", path(&at("keys.json"))),
            format!("--auth-jwt-issuer={ISSUER}"),
            format!("--auth-jwt-audience={AUDIENCE}"),
            format!("--audit-file={}", path(&at("audit.jsonl"))),
        ];
        args.extend(more.iter().map(|arg| (*arg).to_owned()));
        let task_hubs = vec!["a".to_owned(), "b".to_owned()];
        let server =
            TestServer::start_with(ServerOptions { args, task_hubs, ..Default::default() });
        let server = server.await;
        SecuredServer { server, directory, ca, ca_file, server_pair, signer, tokens }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// The static token of that name.
    pub(crate) fn token(&self, name: &str) -> &str {
        &self.tokens.iter().find(|(known, _)| known == name).unwrap().1
    }

    pub(crate) fn url(&self) -> String {
        format!("https://localhost:{}", self.server.addresses.grpc.port())
    }

    /// A connection over TLS. `identity` is the client certificate, if there is one.
    pub(crate) fn channel(&self, identity: Option<&Pair>) -> Channel {
        channel(&self.url(), Some(&self.ca_file), identity)
    }

    /// A client of the hub `a` with a static token.
    pub(crate) fn client(&self, token: &str) -> Client {
        Client::over(self.channel(None)).in_hub("a").with_token(self.token(token))
    }

    /// Sends SIGHUP, so that the server reads its files at once. On Windows, it notices their change by itself.
    pub(crate) fn send_sighup(&self) {
        if cfg!(unix) {
            self.server.signal("HUP");
        }
    }

    /// Runs a `durahub` command with these environment variables. Returns exit code, standard output and standard
    /// error.
    pub(crate) fn run(&self, line: &[&str], variables: &[(&str, &str)]) -> (i32, String, String) {
        let mut command = Command::new(harness::binary());
        command
            .args(line)
            .env("DURAHUB_CA_FILE", &self.ca_file)
            .env("DURAHUB_ENDPOINT", self.url());
        command.envs(variables.iter().copied());
        let output = output(&mut command);
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
        (output.status.code().unwrap(), text(output.stdout), text(output.stderr))
    }
}
