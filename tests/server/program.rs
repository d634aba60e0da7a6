//! The program as an operator uses it: messages, exit codes and signals of the real binary.
//!
//! Every node uses free ports (`…:0`). The log line `listening` contains its addresses.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

use harness::wait::{LIMIT, blocking, output, until};
use tempfile::NamedTempFile;

/// A `durahub` command in an empty folder, with free ports and without the environment variables of the caller.
fn durahub(folder: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_durahub"));
    command.current_dir(folder).stdin(Stdio::null());
    for (name, _) in std::env::vars()
        .filter(|(name, _)| name.starts_with("DURAHUB_") || name.starts_with("DTS_"))
    {
        command.env_remove(name);
    }
    for port in ["GRPC", "HTTP", "PEER"] {
        command.env(format!("DURAHUB_{port}_ADDR"), "127.0.0.1:0");
    }
    command.env("DURAHUB_LOG_FORMAT", "json").env_remove("RUST_BACKTRACE");
    command
}

/// Runs a command that must fail. Returns its message after `error: `.
fn failure(command: &mut Command) -> String {
    let output = output(command);
    let text = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(1), "{text}");
    let messages: Vec<_> = text.lines().filter(|line| line.starts_with("error: ")).collect();
    assert_eq!(messages.len(), 1, "one message expected:\n{text}");
    text[text.find("error: ").unwrap() + 7..].to_owned()
}

/// A node process. It is killed when this value is dropped.
struct Node {
    child: Child,
    log: NamedTempFile,
    addresses: BTreeMap<&'static str, String>,
}

impl Node {
    /// Starts a node without waiting for it.
    fn launch(command: &mut Command) -> Node {
        let log = NamedTempFile::new().unwrap();
        let child = command.stdout(Stdio::null()).stderr(log.reopen().unwrap()).spawn().unwrap();
        Node { child, log, addresses: BTreeMap::new() }
    }

    /// Starts a node and waits until it listens.
    fn start(command: &mut Command) -> Node {
        let mut node = Node::launch(command);
        let line = node.await_line("\"message\":\"listening\"");
        let event: serde_json::Value = serde_json::from_str(&line).unwrap();
        let address = |name: &'static str| (name, event[name].as_str().unwrap().to_owned());
        node.addresses = ["grpc", "http", "peer"].map(address).into();
        node
    }

    /// Waits for a line of the log that contains a text.
    fn await_line(&mut self, text: &str) -> String {
        blocking(until(format!("the log contains {text:?}"), || {
            let ended = self.child.try_wait().unwrap();
            let log = self.logged();
            let line = log.split_inclusive('\n').find(|line| line.contains(text));
            let line = line.filter(|line| line.ends_with('\n')).map(str::to_owned);
            assert!(
                line.is_some() || ended.is_none(),
                "the node has ended, and its log does not contain the line:\n{log}"
            );
            std::future::ready(line.ok_or(log))
        }))
    }

    fn logged(&self) -> String {
        std::fs::read_to_string(self.log.path()).unwrap()
    }

    fn signal(&self, name: &str) {
        let status =
            Command::new("kill").args(["-s", name, &self.child.id().to_string()]).status().unwrap();
        assert!(status.success());
    }

    /// The body of a page, or an error.
    fn get(&self, path: &str) -> std::io::Result<String> {
        let mut stream = TcpStream::connect(&self.addresses["http"])?;
        stream.set_read_timeout(Some(LIMIT))?;
        write!(stream, "GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer.split_once("\r\n\r\n").map(|(_, body)| body.to_owned()).unwrap_or_default())
    }

    /// Waits until a page starts with a text.
    fn await_page(&self, path: &str, text: &str) {
        blocking(until(format!("{path} is {text:?}"), || {
            let page = self.get(path);
            let is_wanted = page.as_ref().is_ok_and(|page| page.starts_with(text));
            std::future::ready(if is_wanted { Ok(()) } else { Err(page) })
        }));
    }

    /// Waits until the process has ended. Returns the exit status and the log.
    fn end(&mut self) -> (ExitStatus, String) {
        let ended = || std::future::ready(self.child.try_wait().unwrap());
        (blocking(until("the node ends", ended)), self.logged())
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn is_empty(folder: &Path) -> bool {
    std::fs::read_dir(folder).unwrap().next().is_none()
}

#[test]
fn port_in_use_is_reported_and_nothing_is_created() {
    for flag in ["grpc-addr", "http-addr", "peer-addr"] {
        let folder = tempfile::tempdir().unwrap();
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = taken.local_addr().unwrap().to_string();
        let message = failure(durahub(folder.path()).args([format!("--{flag}"), addr.clone()]));
        for part in [addr.as_str(), flag, "in use"] {
            assert!(message.contains(part), "{part:?} is missing in: {message}");
        }
        assert!(is_empty(folder.path()));
    }
}

/// A node that is still starting refuses connections of other nodes at once, so that they do not wait for an answer.
#[test]
fn starting_node_refuses_connections_of_other_nodes() {
    let folder = tempfile::tempdir().unwrap();
    // A loopback address that no other program uses.
    let peer = TcpListener::bind("127.77.0.1:0").unwrap().local_addr().unwrap();
    let args = ["--peer-addr", &peer.to_string(), "--join", "127.77.0.2:9"];
    let mut node = Node::launch(durahub(folder.path()).args(args));
    node.await_line("no member lets this node join yet");
    let connected = TcpStream::connect(peer);
    assert!(node.child.try_wait().unwrap().is_none(), "the node has ended");
    assert_eq!(connected.unwrap_err().kind(), ErrorKind::ConnectionRefused);
}

#[test]
fn unwritable_data_folder_is_reported() {
    let folder = tempfile::tempdir().unwrap();
    // Even root cannot create a folder below a file.
    std::fs::write(folder.path().join("file"), "").unwrap();
    let message = failure(durahub(folder.path()).args(["--data-dir", "file/data"]));
    assert!(message.contains("file/data"), "{message}");
}

#[test]
fn invalid_settings_are_all_reported_at_once() {
    let folder = tempfile::tempdir().unwrap();
    for command in [&["serve"][..], &["config", "check"], &[]] {
        let flags = ["--partitions", "0", "--task-hubs", "a b"];
        let message = failure(
            durahub(folder.path()).args(command).args(flags).env("DURAHUB_NODE_ID", "first"),
        );
        for part in [
            "partitions",
            "\"0\"",
            "1 to 128",
            "task_hubs",
            "\"a b\"",
            "node_id",
            "DURAHUB_NODE_ID",
            "3 problems",
        ] {
            assert!(message.contains(part), "{part:?} is missing in: {message}");
        }
    }
    let message = failure(durahub(folder.path()).args(["--config", "missing.toml"]));
    assert!(message.contains("missing.toml"), "{message}");
    assert!(is_empty(folder.path()));
}

/// `config check` finds the same invalid files of certificates, keys and tokens as a start. Both report all of them
/// at once.
#[test]
fn invalid_files_are_all_reported_by_check_and_start() {
    let folder = tempfile::tempdir().unwrap();
    for (file, text) in [
        ("cert.pem", "no certificate"),
        ("tokens.toml", "[[token]]\nname = 'a'\nsha256 = 'secret'\n"),
        ("grants.toml", "grants = ['a']\n"),
        ("keys.json", "{}"),
        ("headers", "secret\n"),
    ] {
        std::fs::write(folder.path().join(file), text).unwrap();
    }
    let settings = "[tls]\ncert_file = 'cert.pem'\nkey_file = 'none.key'\n\
        [peer_tls]\ncert_file = 'cert.pem'\nkey_file = 'none.key'\nca_file = 'none.ca'\n\
        [auth]\nmode = ['token', 'jwt']\ntokens_file = 'tokens.toml'\ngrants_file = 'grants.toml'\n\
        [auth.jwt]\njwks_file = 'keys.json'\nissuer = 'i'\naudience = ['a']\n\
        [audit]\nfile = 'none/audit'\n\
        [tracing]\nendpoint = 'https://localhost:1'\nca_file = 'none.pem'\nheaders_file = 'headers'\n";
    std::fs::write(folder.path().join("durahub.toml"), settings).unwrap();
    let config = ["--config", "durahub.toml"];
    for command in [&["config", "check"][..], &["serve"]] {
        let message = failure(durahub(folder.path()).args(command).args(config));
        for part in [
            "tls.cert_file",
            "cert.pem: contains no certificate",
            "none.key: cannot be read",
            "peer_tls",
            "none.ca",
            "tokens.toml: token \"a\"",
            "grants.toml: \"a\" is not WHO=ROLE@HUB",
            "keys.json",
            "audit.file",
            "tracing.ca_file",
            "headers: line 1",
            "8 parts of the configuration",
        ] {
            assert!(message.contains(part), "{command:?}: {part:?} is missing in: {message}");
        }
        assert!(!message.contains("secret"), "{message}");
    }
    let files: Vec<_> = std::fs::read_dir(folder.path()).unwrap().collect();
    assert_eq!(files.len(), 6, "the command has created files: {files:?}");
    // If the files are on another machine, `--without-files` checks only the settings.
    let line = ["config", "check", "--without-files", "--config", "durahub.toml"];
    let output = output(durahub(folder.path()).args(line));
    assert!(output.status.success());
}

#[test]
fn config_check_prints_a_valid_configuration_file() {
    let folder = tempfile::tempdir().unwrap();
    let check = |file: Option<&str>| {
        let mut command = durahub(folder.path());
        command.args(["config", "check", "--partitions", "3"]);
        file.map(|file| command.args(["--config", file]));
        let output = output(&mut command);
        assert!(output.status.success());
        String::from_utf8(output.stdout).unwrap()
    };
    let printed = check(None);
    assert!(printed.contains("\npartitions = 3\n"), "{printed}");
    std::fs::write(folder.path().join("durahub.toml"), &printed).unwrap();
    assert_eq!(check(Some("durahub.toml")), printed);
}

#[test]
fn sigterm_and_ctrl_c_drain_and_exit_with_0() {
    for signal in ["TERM", "INT"] {
        let folder = tempfile::tempdir().unwrap();
        let mut node = Node::start(&mut durahub(folder.path()));
        node.await_page("/readyz", "ready");
        assert_eq!(node.get("/livez").unwrap(), "alive\n");
        node.signal(signal);
        let (status, log) = node.end();
        assert_eq!(status.code(), Some(0), "{log}");
        assert!(log.contains("draining"), "{log}");
    }
}

#[test]
fn a_stopped_node_starts_again_on_its_folder() {
    let folder = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let mut node = Node::start(durahub(folder.path()).arg("serve"));
        node.await_page("/readyz", "ready");
        node.signal("TERM");
        assert!(node.end().0.success());
    }
    assert!(folder.path().join("durahub-data").is_dir());
}

/// People read the banner. Log lines before it would hide it, and a message about a created task hub after a restart
/// would look like lost data.
#[test]
fn node_prints_only_the_banner_until_it_is_asked_to_stop() {
    let folder = tempfile::tempdir().unwrap();
    for start in ["first", "second"] {
        let [printed, log] = [0, 1].map(|_| NamedTempFile::new().unwrap());
        let child = durahub(folder.path())
            .env("DURAHUB_LOG_FORMAT", "text")
            // On a machine that allows few open files, the node would log that it lowers the default limit.
            .env("DURAHUB_CONNECTIONS", "100")
            .stdout(printed.reopen().unwrap())
            .stderr(log.reopen().unwrap())
            .spawn()
            .unwrap();
        let mut node = Node { child, log, addresses: BTreeMap::new() };
        let is_ready = || {
            let text = std::fs::read_to_string(printed.path()).unwrap();
            std::future::ready(text.contains("is ready") && text.contains("Learn"))
        };
        blocking(until("the banner is printed", is_ready));
        node.signal("TERM");
        let (status, log) = node.end();
        assert!(status.success(), "{log}");
        let first = log.lines().next().unwrap();
        assert!(first.contains("the node stops after this signal"), "{start} start: {log}");
    }
}

#[test]
fn ephemeral_node_leaves_no_files() {
    let folder = tempfile::tempdir().unwrap();
    let mut node = Node::start(durahub(folder.path()).arg("--ephemeral"));
    node.await_page("/readyz", "ready");
    node.signal("TERM");
    assert!(node.end().0.success());
    assert!(is_empty(folder.path()));
}

#[test]
fn metrics_and_the_start_page_are_served() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::start(durahub(folder.path()).arg("--ephemeral"));
    node.await_page("/readyz", "ready");
    assert!(node.get("/metrics").unwrap().contains("durahub_build_info{version="));
    let (_, grpc_port) = node.addresses["grpc"].rsplit_once(':').unwrap();
    assert!(node.get("/hubs/default").unwrap().contains(&format!(":{grpc_port};TaskHub=default")));
    assert!(node.get("/health").unwrap().contains("\"status\":\"ready\""));
}
