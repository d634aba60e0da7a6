//! A process of the real binary, with its own data directory and ports.
//!
//! Each start writes its log to a new file. If a test fails, the end of the last log is printed. The process is
//! killed when the [`TestServer`] is dropped. `DURAHUB_TEST_BINARY` names another binary to test, such as a release
//! build.

use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::client::Client;
use super::wait::{LIMIT, output, output_time, until, until_time, within};
use super::worker::Worker;
use super::{platform, ports};

const BUILD_LIMIT: Duration = Duration::from_secs(30 * 60);
/// Number of log lines that a failed test prints.
const SHOWN_LINES: usize = 60;

/// Options of a server.
#[derive(Clone, Debug, Default)]
pub struct ServerOptions {
    /// More command line arguments.
    pub args: Vec<String>,
    /// Environment variables.
    pub env: Vec<(String, String)>,
    /// Task hubs. If the list is empty, the server uses its default.
    pub task_hubs: Vec<String>,
    /// A command that runs the server, such as `nsenter` or `sh -c 'exec "$@"'`, with its arguments. The command line
    /// of the server follows them.
    pub within: Vec<String>,
    /// Another program than the one under test.
    pub program: Option<PathBuf>,
}

impl ServerOptions {
    /// Lets rows move to cold files when a database has grown by this size. A cold file then has half of it.
    pub fn move_rows_after(&mut self, bytes: u64) {
        self.env.push(("TEST_COLD_MOVE_BYTES".into(), bytes.to_string()));
    }

    /// With the default size, the few rows of a random test would meet no move, no merge and no cold file.
    pub fn move_rows_early(&mut self) {
        self.move_rows_after(16 << 10);
    }
}

/// The addresses of a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// SDK clients and workers.
    pub grpc: SocketAddr,
    /// Dashboard, REST, health, metrics.
    pub http: SocketAddr,
    /// Other nodes.
    pub peer: SocketAddr,
}

impl Addresses {
    /// Three free addresses. No other server has used them.
    pub(crate) fn free() -> Addresses {
        Addresses { grpc: ports::free(), http: ports::free(), peer: ports::free() }
    }
}

/// A server process.
pub struct TestServer {
    options: ServerOptions,
    directory: tempfile::TempDir,
    process: Option<Child>,
    /// The current addresses. A restart may change them.
    pub addresses: Addresses,
    starts: u32,
    /// The time limit of a start and of a stop.
    pub(crate) wait_limit: Duration,
}

impl TestServer {
    /// Starts a server with default options and waits until it is ready.
    pub async fn start() -> TestServer {
        TestServer::start_with(ServerOptions::default()).await
    }

    /// Like [`TestServer::start`], with [`ServerOptions::move_rows_early`].
    pub async fn start_with_early_moves() -> TestServer {
        let mut options = ServerOptions::default();
        options.move_rows_early();
        TestServer::start_with(options).await
    }

    /// Starts a server with more arguments and waits until it is ready.
    pub async fn start_with_args(args: &[&str]) -> TestServer {
        let args = args.iter().map(|arg| (*arg).to_owned()).collect();
        TestServer::start_with(ServerOptions { args, ..Default::default() }).await
    }

    /// Starts a server and waits until it is ready.
    pub async fn start_with(options: ServerOptions) -> TestServer {
        let mut server = TestServer::prepare(options);
        server.restart_same_ports().await;
        server
    }

    /// Runs a command line of the test, without waiting. The log is the standard error of the process.
    pub fn spawn(command: &mut Command) -> TestServer {
        let mut server = TestServer::prepare(ServerOptions::default());
        let log = File::create(server.log_path()).expect("create the log file");
        platform::accept_signals(command);
        server.process = Some(command.stderr(log).spawn().expect("start the server"));
        server
    }

    /// Creates the directory and the addresses, and starts no process.
    pub fn prepare(options: ServerOptions) -> TestServer {
        let (directory, addresses) =
            (tempfile::tempdir().expect("a temporary folder"), Addresses::free());
        TestServer { options, directory, process: None, addresses, starts: 0, wait_limit: LIMIT }
    }

    /// A client without a task hub header. It does not work after a restart on other ports.
    pub fn client(&self) -> Client {
        Client::new(self.addresses.grpc)
    }

    /// A client, and a worker with default options on the same connection.
    pub async fn client_and_worker(&self) -> (Client, Worker) {
        let client = self.client();
        let worker = Worker::connect(&client, Default::default()).await;
        (client, worker)
    }

    /// A client of this task hub.
    pub fn client_in(&self, task_hub: &str) -> Client {
        self.client().in_hub(task_hub)
    }

    /// The data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// The log of the current process.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// Waits until the log of the current process contains a text. The server writes its log on a separate thread, so
    /// a line may follow a moment after its event.
    pub async fn wait_for_log(&self, text: &str) {
        until(format!("the log contains {text:?}"), async || self.log().contains(text)).await;
    }

    /// The lines with this message in the logs of all processes so far.
    pub fn log_lines(&self, message: &str) -> Vec<serde_json::Value> {
        let logs = self.logs();
        let lines = logs.lines().filter(|line| line.contains(message));
        // The last line can be incomplete.
        lines.filter_map(|line| serde_json::from_str(line).ok()).collect()
    }

    /// Moves the clock of a server with `--ephemeral`, for example by `5m`. So a test lets a lease or a grace period end
    /// at a moment of its choice.
    pub fn advance_time(&self, time: &str) {
        let mut command = Command::new(crate::binary());
        command.args(["time", "advance", time, "--endpoint", &self.addresses.grpc.to_string()]);
        let ended = crate::wait::output(&mut command);
        assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    }

    /// The logs of all processes so far.
    pub fn logs(&self) -> String {
        let path = |start| self.directory.path().join(format!("server-{start}.log"));
        (0..=self.starts).filter_map(|start| std::fs::read_to_string(path(start)).ok()).collect()
    }

    /// Whether a process was started, and the test has neither killed it nor waited for its end.
    pub fn has_process(&self) -> bool {
        self.process.is_some()
    }

    /// The process id.
    pub fn pid(&self) -> u32 {
        self.process.as_ref().expect("the server runs").id()
    }

    /// Kills the process at once, as `kill -9` does.
    pub fn kill9(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().expect("kill the server");
            process.wait().expect("reap the server");
        }
    }

    /// Waits until the process ends without being asked.
    pub async fn ended(&mut self) -> ExitStatus {
        self.end("by itself").await
    }

    /// Sends SIGTERM, and waits until the process has ended.
    pub async fn terminate(&mut self) -> ExitStatus {
        self.end_by_signal("TERM").await
    }

    /// Sends a signal, and waits until the process has ended.
    pub async fn end_by_signal(&mut self, name: &str) -> ExitStatus {
        self.signal(name);
        self.end("after the signal").await
    }

    /// Sends a signal, such as `TERM`.
    pub fn signal(&self, name: &str) {
        platform::signal(self.pid(), name);
    }

    async fn end(&mut self, why: &str) -> ExitStatus {
        let limit = self.wait_limit;
        let ended = || std::future::ready(self.exit_status());
        let status = until_time(limit, format!("the server ends {why}"), ended).await;
        self.process = None;
        status
    }

    /// How the process ended. `None` while it runs.
    fn exit_status(&mut self) -> Option<ExitStatus> {
        let process = self.process.as_mut().expect("the server runs");
        process.try_wait().expect("ask for the server's status")
    }

    /// Restarts the server with the same data directory and other ports. Kills the process if it still runs.
    pub async fn restart(&mut self) {
        self.addresses = Addresses::free();
        self.restart_same_ports().await;
    }

    /// Restarts the server with the same data directory and ports, so that existing clients can reconnect.
    pub async fn restart_same_ports(&mut self) {
        self.kill9();
        self.launch();
        self.wait_until_ready().await;
    }

    /// The options of the next start.
    pub fn options(&self) -> &ServerOptions {
        &self.options
    }

    pub fn options_mut(&mut self) -> &mut ServerOptions {
        &mut self.options
    }

    /// The value of a series on the metrics page. A metric that was never set is not on the page, and counts as 0.
    pub async fn metric(&self, series: &str) -> f64 {
        let (_, text) = self.http_get("/metrics").await.expect("the server answers");
        let value = text.lines().find_map(|line| line.strip_prefix(series));
        value.map_or(0.0, |value| value.trim().parse().expect("a number"))
    }

    /// Sets the options for later starts.
    pub fn set_options(&mut self, options: ServerOptions) {
        self.options = options;
    }

    /// Sends a `GET` request to the HTTP port. Returns status and body.
    ///
    /// # Errors
    /// The server does not answer.
    pub async fn http_get(&self, path: &str) -> std::io::Result<(u16, String)> {
        http_get(self.addresses.http, path).await
    }

    /// The command line of the next start.
    pub fn command(&self) -> Command {
        let at = self.addresses;
        let program = self.options.program.clone().map_or_else(crate::binary, Into::into);
        let mut words = self.options.within.iter().map(Into::into).chain([program]);
        let mut command = Command::new(words.next().expect("a program"));
        platform::accept_signals(&mut command)
            .args(words)
            .arg("serve")
            .arg("--data-dir")
            .arg(self.data_dir())
            .args(["--grpc-addr", &at.grpc.to_string()])
            .args(["--http-addr", &at.http.to_string()])
            .args(["--peer-addr", &at.peer.to_string()])
            .args(["--log-format", "json"])
            .current_dir(self.directory.path());
        if !self.options.task_hubs.is_empty() {
            command.args(["--task-hubs", &self.options.task_hubs.join(",")]);
        }
        command.args(&self.options.args).envs(self.options.env.iter().cloned());
        command
    }

    /// Starts a process, and does not wait.
    pub fn launch(&mut self) {
        assert!(!self.has_process(), "the server runs already");
        self.starts += 1;
        let log = File::create(self.log_path()).expect("create the log file");
        let errors = log.try_clone().expect("share the log file");
        let process = self.command().stdin(Stdio::null()).stdout(log).stderr(errors).spawn();
        self.process = Some(process.expect("start the server"));
    }

    /// Waits until the server is ready, and reads its addresses from the log.
    pub async fn wait_until_ready(&mut self) {
        let limit = self.wait_limit;
        let listens = || {
            self.assert_runs("listens");
            std::future::ready(self.log().lines().find_map(listening))
        };
        self.addresses = until_time(limit, "the server listens", listens).await;
        let is_ready = || {
            self.assert_runs("is ready");
            let http = self.addresses.http;
            async move { matches!(http_get(http, "/readyz").await, Ok((200, _))) }
        };
        until_time(limit, "the server is ready", is_ready).await;
    }

    /// Unpacks an archive of the project into the directory that contains the data directory.
    pub fn unpack(&self, archive: &str) {
        let mut tar = Command::new("tar");
        let ended =
            output(tar.arg("-xf").arg(crate::project(archive)).current_dir(&self.directory));
        assert!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    }

    /// Keeps the data directory and the logs after the test. Returns their directory.
    pub fn keep_directory(&mut self) -> &Path {
        self.directory.disable_cleanup(true);
        self.directory.path()
    }

    /// Fails if the process has ended.
    pub fn assert_runs(&mut self, before: &str) {
        if let Some(status) = self.exit_status() {
            panic!("the server ended with {status} before it {before}");
        }
    }

    fn log_path(&self) -> PathBuf {
        self.directory.path().join(format!("server-{}.log", self.starts))
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        if std::thread::panicking() {
            show_end(&self.log_path());
        }
        if let Some(mut process) = self.process.take() {
            // The process may have ended already. The data directory is deleted in any case.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// The program of the last release. The script `tests/build-previous` builds it once per machine.
pub fn previous_binary() -> PathBuf {
    let script = crate::project("tests/build-previous");
    let output = output_time(BUILD_LIMIT, &mut Command::new(script)).expect("run the script");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().into()
}

fn show_end(log: &Path) {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<_> = text.lines().collect();
    eprintln!("--- end of {} ---", log.display());
    for line in &lines[lines.len().saturating_sub(SHOWN_LINES)..] {
        eprintln!("{line}");
    }
    eprintln!("--- {} lines in all ---", lines.len());
}

/// Reads the addresses from the log line `listening`. Returns `None` for any other line.
pub fn listening(line: &str) -> Option<Addresses> {
    let line: serde_json::Value = serde_json::from_str(line).ok()?;
    // The fields are in the object `fields` or, in the flat format, next to the message.
    let fields = line.get("fields").unwrap_or(&line);
    if fields.get("message")?.as_str()? != "listening" {
        return None;
    }
    let address = |name: &str| fields.get(name)?.as_str()?.parse().ok();
    Some(Addresses { grpc: address("grpc")?, http: address("http")?, peer: address("peer")? })
}

/// Sends an HTTP/1.1 `GET` request. Returns status and body.
///
/// # Errors
/// The server does not answer, or its answer is not HTTP.
pub async fn http_get(address: SocketAddr, path: &str) -> std::io::Result<(u16, String)> {
    let mut socket = tokio::net::TcpStream::connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    socket.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    within(format!("GET {path} is answered"), socket.read_to_end(&mut answer)).await?;
    let answer = String::from_utf8_lossy(&answer);
    let status = answer.split(' ').nth(1).and_then(|status| status.parse().ok());
    let status = status.ok_or_else(|| std::io::Error::other("not an HTTP answer"))?;
    let body = answer.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    Ok((status, body.to_owned()))
}
