//! The program as an operator uses it: messages, exit codes and signals of the real binary.
//!
//! Every node uses free ports (`…:0`). The log line `listening` contains its addresses.

use std::io::ErrorKind;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};

use harness::TestServer;
use harness::wait::{output, until};
use tempfile::NamedTempFile;

/// A `durahub` command in an empty directory, with free ports and without the environment variables of the caller.
fn durahub(directory: &Path) -> Command {
    let mut command = Command::new(harness::binary());
    command.current_dir(directory).stdin(Stdio::null());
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

async fn start(command: &mut Command) -> TestServer {
    let mut node = TestServer::spawn(command.stdout(Stdio::null()));
    node.wait_until_ready().await;
    node
}

fn is_empty(directory: &Path) -> bool {
    std::fs::read_dir(directory).unwrap().next().is_none()
}

#[test]
fn port_in_use_is_reported_and_nothing_is_created() {
    for flag in ["grpc-addr", "http-addr", "peer-addr"] {
        let directory = tempfile::tempdir().unwrap();
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = taken.local_addr().unwrap().to_string();
        let message = failure(durahub(directory.path()).args([format!("--{flag}"), addr.clone()]));
        for part in [addr.as_str(), flag, "in use"] {
            assert!(message.contains(part), "{part:?} is missing in: {message}");
        }
        assert!(is_empty(directory.path()));
    }
}

/// A node that is still starting refuses connections of other nodes at once, so that they do not wait for an answer.
#[tokio::test]
async fn starting_node_refuses_connections_of_other_nodes() {
    let directory = tempfile::tempdir().unwrap();
    // A loopback address that no other program uses.
    let peer = TcpListener::bind("127.77.0.1:0").unwrap().local_addr().unwrap();
    let args = ["--peer-addr", &peer.to_string(), "--join", "127.77.0.2:9"];
    let mut node = TestServer::spawn(durahub(directory.path()).args(args));
    node.wait_for_log("no member lets this node join yet").await;
    let connected = TcpStream::connect(peer);
    node.assert_runs("has joined");
    assert_eq!(connected.unwrap_err().kind(), ErrorKind::ConnectionRefused);
}

#[test]
fn unwritable_data_directory_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    // Even root cannot create a directory below a file.
    std::fs::write(directory.path().join("file"), "").unwrap();
    let message = failure(durahub(directory.path()).args(["--data-dir", "file/data"]));
    assert!(message.contains("file/data"), "{message}");
}

#[test]
fn invalid_settings_are_all_reported_at_once() {
    let directory = tempfile::tempdir().unwrap();
    for command in [&["serve"][..], &["config", "check"], &[]] {
        let flags = ["--partitions", "0", "--task-hubs", "a b"];
        let message = failure(
            durahub(directory.path()).args(command).args(flags).env("DURAHUB_NODE_ID", "first"),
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
    let message = failure(durahub(directory.path()).args(["--config", "missing.toml"]));
    assert!(message.contains("missing.toml"), "{message}");
    assert!(is_empty(directory.path()));
}

/// `config check` finds the same invalid files of certificates, keys and tokens as a start. Both report all of them
/// at once.
#[test]
fn invalid_files_are_all_reported_by_check_and_start() {
    let directory = tempfile::tempdir().unwrap();
    for (file, text) in [
        ("cert.pem", "no certificate"),
        ("tokens.toml", "[[token]]\nname = 'a'\nsha256 = 'secret'\n"),
        ("grants.toml", "grants = ['a']\n"),
        ("keys.json", "{}"),
        ("headers", "secret\n"),
    ] {
        std::fs::write(directory.path().join(file), text).unwrap();
    }
    let settings = "[tls]\ncert_file = 'cert.pem'\nkey_file = 'none.key'\n\
        [peer_tls]\ncert_file = 'cert.pem'\nkey_file = 'none.key'\nca_file = 'none.ca'\n\
        [auth]\nmode = ['token', 'jwt']\ntokens_file = 'tokens.toml'\ngrants_file = 'grants.toml'\n\
        [auth.jwt]\njwks_file = 'keys.json'\nissuer = 'i'\naudience = ['a']\n\
        [audit]\nfile = 'none/audit'\n\
        [tracing]\nendpoint = 'https://localhost:1'\nca_file = 'none.pem'\nheaders_file = 'headers'\n";
    std::fs::write(directory.path().join("durahub.toml"), settings).unwrap();
    let config = ["--config", "durahub.toml"];
    for command in [&["config", "check"][..], &["serve"]] {
        let message = failure(durahub(directory.path()).args(command).args(config));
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
    let files: Vec<_> = std::fs::read_dir(directory.path()).unwrap().collect();
    assert_eq!(files.len(), 6, "the command has created files: {files:?}");
    // If the files are on another machine, `--without-files` checks only the settings.
    let line = ["config", "check", "--without-files", "--config", "durahub.toml"];
    let output = output(durahub(directory.path()).args(line));
    assert!(output.status.success());
}

#[test]
fn config_check_prints_a_valid_configuration_file() {
    let directory = tempfile::tempdir().unwrap();
    let check = |file: Option<&str>| {
        let mut command = durahub(directory.path());
        command.args(["config", "check", "--partitions", "3"]);
        file.map(|file| command.args(["--config", file]));
        let output = output(&mut command);
        assert!(output.status.success());
        String::from_utf8(output.stdout).unwrap()
    };
    let printed = check(None);
    assert!(printed.contains("\npartitions = 3\n"), "{printed}");
    std::fs::write(directory.path().join("durahub.toml"), &printed).unwrap();
    assert_eq!(check(Some("durahub.toml")), printed);
}

#[tokio::test]
async fn sigterm_and_ctrl_c_drain_and_exit_with_0() {
    for signal in ["TERM", "INT"] {
        let directory = tempfile::tempdir().unwrap();
        let mut node = start(&mut durahub(directory.path())).await;
        assert_eq!(node.http_get("/livez").await.unwrap().1, "alive\n");
        let (status, log) = (node.end_by_signal(signal).await, node.log());
        assert_eq!(status.code(), Some(0), "{log}");
        assert!(log.contains("draining"), "{log}");
    }
}

#[tokio::test]
async fn a_flag_ends_the_node_when_its_input_closes() {
    let (directory, (input, mut pipe)) = (tempfile::tempdir().unwrap(), std::io::pipe().unwrap());
    std::io::Write::write_all(&mut pipe, b"a line ends nothing\n").unwrap();
    let mut node =
        start(durahub(directory.path()).arg("--exit-when-input-closes").stdin(input)).await;
    assert_eq!(node.http_get("/livez").await.unwrap().1, "alive\n");
    drop(pipe);
    assert_eq!(node.ended().await.code(), Some(0));
}

#[tokio::test]
async fn a_stopped_node_starts_again_on_its_directory() {
    let directory = tempfile::tempdir().unwrap();
    for _ in 0..2 {
        let mut node = start(durahub(directory.path()).arg("serve")).await;
        assert!(node.terminate().await.success());
    }
    assert!(directory.path().join("durahub-data").is_dir());
}

/// People read the banner. Log lines before it would hide it, and a message about a created task hub after a restart
/// would look like lost data.
#[tokio::test]
async fn node_prints_only_the_banner_until_it_is_asked_to_stop() {
    let directory = tempfile::tempdir().unwrap();
    for start in ["first", "second"] {
        let (printed, mut command) = (NamedTempFile::new().unwrap(), durahub(directory.path()));
        // On a machine that allows few open files, the node would log that it lowers the default limit.
        command.envs([("DURAHUB_LOG_FORMAT", "text"), ("DURAHUB_CONNECTIONS", "100")]);
        let mut node = TestServer::spawn(command.stdout(printed.reopen().unwrap()));
        let is_ready = || {
            let text = std::fs::read_to_string(printed.path()).unwrap();
            std::future::ready(text.contains("is ready") && text.contains("Learn"))
        };
        until("the banner is printed", is_ready).await;
        let (status, log) = (node.end_by_signal("TERM").await, node.log());
        assert!(status.success(), "{log}");
        let first = log.lines().next().unwrap();
        assert!(first.contains("the node stops after this signal"), "{start} start: {log}");
    }
}

/// After `cargo run`, the program is not in the search path.
#[tokio::test]
#[cfg(debug_assertions)]
async fn banner_of_a_slow_build_names_its_path_and_the_fast_build() {
    let (directory, printed) = (tempfile::tempdir().unwrap(), NamedTempFile::new().unwrap());
    // `DURAHUB_TEST_BINARY` may name a fast build.
    let program = env!("CARGO_BIN_EXE_durahub");
    let mut command = Command::new(program);
    command.args(["grpc", "http", "peer"].map(|port| format!("--{port}-addr=127.0.0.1:0")));
    let _node =
        TestServer::spawn(command.current_dir(&directory).stdout(printed.reopen().unwrap()));
    let read = async || std::fs::read_to_string(printed.path()).ok().filter(|it| !it.is_empty());
    // A path with a space has quotes.
    let banner = until("the banner is printed", read).await.replace('\'', "");
    let benchmark = format!(" {program} bench sequence");
    for part in [&benchmark, "This is a slow build", "run: cargo install --path . --locked\n"] {
        assert!(banner.contains(part), "{part:?} is missing in:\n{banner}");
    }
}

#[tokio::test]
async fn ephemeral_node_leaves_no_files() {
    let directory = tempfile::tempdir().unwrap();
    let mut node = start(durahub(directory.path()).arg("--ephemeral")).await;
    assert!(node.terminate().await.success());
    assert!(is_empty(directory.path()));
}

#[tokio::test]
async fn metrics_and_the_start_page_are_served() {
    let directory = tempfile::tempdir().unwrap();
    let node = start(durahub(directory.path()).arg("--ephemeral")).await;
    assert!(node.http_get("/metrics").await.unwrap().1.contains("durahub_build_info{version="));
    let grpc_port = node.addresses.grpc.port();
    assert!(
        node.http_get("/hubs/default")
            .await
            .unwrap()
            .1
            .contains(&format!(":{grpc_port};TaskHub=default"))
    );
    assert!(node.http_get("/health").await.unwrap().1.contains("\"status\":\"ready\""));
}
