//! The commands of the command line, run against a real server.

mod advice;
mod answers;
mod backups;
mod bad_items;
mod benchmark;
mod cancels;
mod causes;
mod compact;
mod compensation;
mod continuous_backups;
mod encrypted_backups;
mod endpoints;
mod entities;
mod events;
mod families;
mod forms;
mod health;
mod holds;
mod hub_files;
mod hub_health;
mod hubs;
mod idle_entities;
mod inputs;
mod instance_pages;
mod instances;
mod jobs;
mod keys;
mod limits;
mod morning_after;
mod moving;
mod once;
mod progress;
mod repairs;
mod replacements;
mod retries;
mod rules_by_name;
mod sagas;
mod side_effects;
mod slips;
mod surfaces;
mod unawaited;
mod values;
mod waivers;
mod workers;

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::process::Stdio;

use harness::actions::{complete, fail, failure, schedule_task};
use harness::program::Running;
use harness::wait::{output, within};
use harness::{Program, TestServer, WorkerOptions};
use serde_json::Value;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// Exit code and output of a command.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    code: i32,
    out: String,
    err: String,
}

impl CommandOutput {
    /// Checks the exit code.
    #[track_caller]
    pub(crate) fn code(self, code: i32) -> CommandOutput {
        assert_eq!(self.code, code, "{self:?}");
        // A failed command prints one message, a successful one none.
        let messages = self.err.lines().filter(|line| line.starts_with("error: ")).count();
        assert_eq!(messages, usize::from(code != 0), "{self:?}");
        self
    }

    /// Checks that standard error contains a text.
    #[track_caller]
    fn says(self, part: &str) -> CommandOutput {
        assert!(self.err.contains(part), "{part:?} is missing in {self:?}");
        self
    }

    /// The JSON on standard output.
    #[track_caller]
    fn json(&self) -> Value {
        serde_json::from_str(&self.out).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

/// A `durahub` command for this server, not yet started.
pub(crate) fn command(server: &TestServer, line: &[&str]) -> tokio::process::Command {
    let mut command = tokio::process::Command::new(harness::binary());
    command.args(line).env_remove("DURAHUB_TASK_HUB").env_remove("RUST_BACKTRACE");
    command.env("DURAHUB_ENDPOINT", format!("http://{}", server.addresses.grpc));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.kill_on_drop(true);
    command
}

/// Runs a `durahub` command for this server.
pub(crate) async fn run(server: &TestServer, line: &[&str]) -> CommandOutput {
    finish(&mut command(server, line)).await
}

/// Like [`run`], for arguments without spaces.
pub(crate) async fn line(server: &TestServer, line: &str) -> CommandOutput {
    run(server, &line.split(' ').collect::<Vec<_>>()).await
}

/// Returns both ends of a new terminal: that of the person, and that of the program.
#[cfg(unix)]
fn open_terminal() -> (File, File) {
    use rustix::fs::{Mode, OFlags};
    use rustix::pty;

    let screen =
        File::from(pty::openpt(pty::OpenptFlags::RDWR | pty::OpenptFlags::NOCTTY).unwrap());
    pty::grantpt(&screen).and_then(|()| pty::unlockpt(&screen)).unwrap();
    let name = pty::ptsname(&screen, Vec::new()).unwrap();
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let terminal = File::from(rustix::fs::open(name, flags, Mode::empty()).unwrap());
    (screen, terminal)
}

#[cfg(windows)]
fn open_terminal() -> (File, File) {
    panic!("this test needs a Unix terminal");
}

/// Runs a command at a terminal at which a person types `answer`. `err` contains the text of the terminal.
async fn at_terminal(server: &TestServer, line: &str, answer: &str) -> CommandOutput {
    let (mut screen, terminal) = open_terminal();
    writeln!(screen, "{answer}").unwrap();
    // The read ends with an error when the last process has closed the terminal.
    let shown = tokio::task::spawn_blocking(move || {
        let mut shown = Vec::new();
        let _ = screen.read_to_end(&mut shown);
        String::from_utf8(shown).unwrap()
    });
    let mut command = command(server, &line.split(' ').collect::<Vec<_>>());
    let child = command.stdin(terminal.try_clone().unwrap()).stderr(terminal).spawn().unwrap();
    drop(command);
    let output = within(format!("{line} ends"), child.wait_with_output()).await.unwrap();
    let err = within("the terminal is closed", shown).await.unwrap().replace("[y/N] ", "[y/N]\n");
    CommandOutput {
        code: output.status.code().unwrap(),
        out: String::from_utf8(output.stdout).unwrap(),
        err,
    }
}

/// Sends a request to the HTTP port. Returns the status, the header `Durahub-Warning` and the body.
async fn request(
    server: &TestServer,
    method: &str,
    path: &str,
    body: impl Into<Vec<u8>>,
) -> (u16, String, String) {
    request_with_header(server, method, path, body, "durahub-warning: ").await
}

/// Like [`request`], but returns the rest of the header lines that begin with `prefix`.
async fn request_with_header(
    server: &TestServer,
    method: &str,
    path: &str,
    body: impl Into<Vec<u8>>,
    prefix: &str,
) -> (u16, String, String) {
    let (address, body) = (server.addresses.http, body.into());
    let mut socket = tokio::net::TcpStream::connect(address).await.unwrap();
    let head = format!(
        "{method} {path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    socket.write_all(&[head.into_bytes(), body].concat()).await.unwrap();
    let mut answer = String::new();
    within(format!("{path} is answered"), socket.read_to_string(&mut answer)).await.unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    let header = head.lines().filter_map(|line| line.strip_prefix(prefix)).collect();
    (head[9..12].parse().unwrap(), header, body.to_owned())
}

/// Reads from the REST API of the task hub `default`.
async fn rest(server: &TestServer, path: &str) -> Value {
    let (status, _, body) =
        request(server, "GET", &format!("/api/v1/hubs/default{path}"), "").await;
    assert_eq!(status, 200, "{body}");
    serde_json::from_str(&body).unwrap()
}

async fn finish(command: &mut tokio::process::Command) -> CommandOutput {
    let output = within(format!("{command:?} ends"), command.output()).await.unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    CommandOutput {
        code: output.status.code().unwrap(),
        out: text(output.stdout),
        err: text(output.stderr),
    }
}

/// A worker for three orchestrations: `Greet` runs an activity, `Break` fails, and `Await` waits for the event `Go`.
pub(crate) fn greeter(server: &TestServer) -> Running {
    Program::new()
        .orchestrator("Greet", |history| match history.result(1) {
            None => vec![schedule_task(1, "Hello", history.input())],
            Some(result) => vec![complete(2, &result.expect("Hello never fails"))],
        })
        .orchestrator("Break", |_| vec![fail(1, failure("Oops", "broken\u{1b}[2J"))])
        .orchestrator("Await", |history| match history.raised("Go").first() {
            None => Vec::new(),
            Some(data) => vec![complete(1, data)],
        })
        .activity("Hello", |name| Ok(format!("\"Hello {}\"", name.trim_matches('"'))))
        .run(&server.client(), WorkerOptions::default())
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Bash 4")]
async fn completion_scripts_contain_all_commands() {
    let server = TestServer::start().await;
    for shell in ["bash", "zsh", "fish"] {
        let script = run(&server, &["completions", shell]).await.code(0).out;
        for word in ["instance", "terminate", "task-hub", "durahub"] {
            assert!(script.contains(word), "{word:?} is missing for {shell}");
        }
    }
    // bash can load the script and complete a command with it.
    let script = r#"source <("$0" completions bash) && COMP_WORDS=(durahub instance ter) COMP_CWORD=2 &&
        _durahub durahub ter instance && echo "${COMPREPLY[@]}""#;
    let mut bash = std::process::Command::new("bash");
    let bash = output(bash.args(["-c", script]).arg(harness::binary()));
    assert_eq!(String::from_utf8(bash.stdout).unwrap(), "terminate\n", "{:?}", bash.stderr);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn exit_code_identifies_the_kind_of_failure() {
    let server = TestServer::start().await;
    run(&server, &["instance", "get", "nobody"]).await.code(3);
    run(&server, &["instance", "history", "nobody"]).await.code(3);
    run(&server, &["instance", "wait", "nobody"]).await.code(3);
    for change in ["terminate", "suspend", "resume", "rewind", "restart"] {
        run(&server, &["instance", change, "nobody"]).await.code(3);
    }
    run(&server, &["instance", "raise", "nobody", "Go"]).await.code(3);
    let hub = run(&server, &["instance", "list", "--task-hub", "nowhere"]).await.code(3);
    assert!(hub.err.contains("Task hub not found: nowhere. `durahub hub list`"), "{hub:?}");
    run(&server, &["instance", "purge"]).await.code(2);
    run(&server, &["instance", "list", "--created-from", "soon"]).await.code(2);
    let away = ["instance", "list", "--endpoint", "http://127.0.0.1:1"];
    let away = run(&server, &away).await.code(5);
    assert!(away.err.contains("http://127.0.0.1:1") && away.err.contains("refused"), "{away:?}");
    run(&server, &["instance", "start", "Greet", "--id", "a"]).await.code(0);
    run(&server, &["instance", "start", "Greet", "--id", "a"]).await.code(4);
    run(&server, &["instance", "rewind", "a"]).await.code(4);
    let long = "x".repeat(200);
    run(&server, &["instance", "start", "Greet", "--id", &long]).await.code(4);
}

#[test]
fn config_check_can_print_only_the_changed_settings() {
    let mut check = std::process::Command::new(harness::binary());
    check.env_clear().args(["config", "check", "--changed", "--partitions=4", "--health-ping=5s"]);
    let printed = String::from_utf8(output(&mut check).stdout).unwrap();
    assert_eq!(printed, "partitions = 4\nlimits.health_ping = \"5s\"\n");
}
