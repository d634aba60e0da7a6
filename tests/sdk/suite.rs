//! The list of SDK programs, their execution, and the server for them.
//!
//! Each program is one `#[test]` with its own task hub, so the programs can run at the same time. The first test
//! starts the server (or a cluster behind a load balancer), and all tests use it.

use std::fs;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use super::sdks::{PROGRAM_LIMIT, Sdk, skipped};
use super::wait::{output, output_time};
use super::{NODES, ports};

/// The time limit for the start of the server. A debug build on a busy machine needs a second or two.
const START: Duration = Duration::from_secs(60);

/// The program that is not in the list below, because it needs its own server. `server_killed.rs` runs it.
pub(crate) const SERVER_KILLED: &str = "server_killed";

/// Creates a test for each program, a test that the list is complete, and the list of task hubs.
macro_rules! programs {
    ($($sdk:ident { $($program:ident)* })*) => {
        /// The task hubs of all programs, and `default` for the SDKs that name no hub (R1.8).
        fn hubs() -> Vec<String> {
            let own = [$($(hub(stringify!($sdk), stringify!($program)),)*)*];
            std::iter::once("default".to_owned()).chain(own).collect()
        }

        $(mod $sdk {
            $(#[test]
            fn $program() {
                super::run(&super::Sdk::$sdk(), stringify!($program));
            })*

            #[test]
            fn every_program_has_a_test() {
                let tests = [$(stringify!($program)),*];
                super::check_list(&super::Sdk::$sdk(), &tests);
            }
        })*
    };
}

programs! {
    python {
        chain fan_out retry falsy large_payload oversize_history
        event_or_timer timers continue_as_new scheduled_start
        suspend_resume terminate custom_status id_reuse tags_and_version
        concurrent_workers worker_killed
        queries purges task_hubs
        sub_orchestrations sub_orchestration_failure events_between terminate_tree rewind restart
        entity_operations entity_failures entity_locks entity_delays entity_actions entity_queries schedules history_export
        unknown_hub base_sdk
    }
    javascript {
        chain fan_out retry falsy large_payload
        event_or_timer timers continue_as_new scheduled_start
        suspend_resume terminate custom_status id_reuse tags_and_version
        concurrent_workers worker_killed
        queries purges
        sub_orchestrations sub_orchestration_failure events_between terminate_tree rewind restart
        entity_operations entity_failures entity_locks entity_delays entity_actions
        unknown_hub
    }
    java {
        chain fan_out retry event_or_timer sub_orchestrations terminate
        busy_worker late_worker worker_killed
    }
    go {
        chain fan_out retry event_or_timer sub_orchestrations terminate
        continue_as_new suspend_resume worker_killed
    }
}

fn hub(sdk: &str, program: &str) -> String {
    format!("{sdk}-{program}").replace('_', "-")
}

/// Runs one program. If it fails, the test shows its output and the end of the server's log.
fn run(sdk: &Sdk, program: &str) {
    if skipped() {
        return;
    }
    sdk.install();
    let server = SERVER.as_ref().unwrap_or_else(|why| panic!("{why}"));
    run_on(sdk, program, server, &[]);
}

/// Runs a program against the given server, with more environment variables.
pub(crate) fn run_on(sdk: &Sdk, program: &str, server: &Server, variables: &[(&str, String)]) {
    let mut command = sdk.programs();
    command.envs(variables.iter().map(|(name, value)| (name, value)));
    command.args([program, "--endpoint", &server.grpc, "--task-hub", &hub(sdk.name, program)]);
    server.expect_line(&execute(&mut command), &format!("ok {program}"));
}

/// Runs the command of a program until it ends.
pub(crate) fn execute(command: &mut Command) -> Output {
    // The program must not use a proxy for this server.
    command.env("no_proxy", "127.0.0.1,localhost").env("PYTHONDONTWRITEBYTECODE", "1");
    output_time(PROGRAM_LIMIT, command).expect("the program starts")
}

/// Compares the programs of the script with the tests, because a program without a test would never run.
fn check_list(sdk: &Sdk, tests: &[&str]) {
    if skipped() {
        return;
    }
    sdk.install();
    let output = output(sdk.programs().arg("--list"));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let listed = String::from_utf8(output.stdout).expect("names are text");
    let listed = listed.lines().filter(|name| *name != SERVER_KILLED);
    assert_eq!(sorted(listed), sorted(tests.iter().copied()), "programs and tests");
}

fn sorted<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut names: Vec<_> = names.collect();
    names.sort_unstable();
    names
}

/// The server or cluster that all tests of this process use.
static SERVER: LazyLock<Result<Server, String>> = LazyLock::new(Server::start);

pub(crate) struct Server {
    pub(crate) grpc: String,
    log: PathBuf,
    /// Shell processes that run the nodes. Only this process holds their standard inputs. These close when this
    /// process ends in any way, and then the shells kill the nodes. Rust never drops a static, so this is the only
    /// way.
    watchdogs: Vec<Child>,
}

/// A shell script that runs a server in the folder `$1`. It kills the server when its standard input closes. The
/// argument `--data-dir` selects a data folder that the script does not delete.
const WATCHDOG: &str = r#"
folder=$1; shift
exec 3<&0
DURAHUB_DATA_DIR="$folder/data" "$@" >"$folder/log" 2>&1 3<&- &
server=$!
{ cat <&3 >/dev/null; touch "$folder/over"; kill -9 $server; } &
watcher=$!
exec 3<&-
wait $server
if [ -e "$folder/over" ]; then rm -rf "$folder"; else kill $watcher; fi
"#;

impl Server {
    /// Starts a single node with these additional arguments.
    pub(crate) fn alone(more: &[&str]) -> Result<Server, String> {
        Server::alone_at("127.0.0.1:0", more)
    }

    /// [`Server::alone`] with a given gRPC address.
    pub(crate) fn alone_at(grpc: &str, more: &[&str]) -> Result<Server, String> {
        let mut node = Node::launch(grpc, "127.0.0.1:0", more)?;
        let (grpc, _) = node.wait()?;
        Ok(Server { grpc, log: node.log, watchdogs: vec![node.watchdog] })
    }

    fn start() -> Result<Server, String> {
        if NODES == 1 {
            return Server::alone(&[]);
        }
        let grpc: Vec<String> = (0..NODES).map(|_| ports::free().to_string()).collect();
        let nodes = start_cluster(&grpc)?;
        let log = nodes[0].log.clone();
        let grpc = balance(grpc).map_err(|error| error.to_string())?;
        let watchdogs = nodes.into_iter().map(|node| node.watchdog);
        Ok(Server { grpc, log, watchdogs: watchdogs.collect() })
    }

    /// Checks that a program has succeeded and printed a line. A failure shows the end of this server's log.
    pub(crate) fn expect_line(&self, output: &Output, expected: &str) {
        let printed = String::from_utf8_lossy(&output.stdout);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success() && printed.lines().any(|line| line == expected),
            "the program must print `{expected}`, and ended with {}\n--- its output\n{printed}\n{errors}\n--- the end of the server's log {}\n{}",
            output.status,
            self.log.display(),
            tail(&self.log)
        );
    }
}

impl Drop for Server {
    /// Kills the nodes with SIGKILL, and waits for their end.
    fn drop(&mut self) {
        for watchdog in &mut self.watchdogs {
            drop(watchdog.stdin.take());
            let _ = watchdog.wait();
        }
    }
}

/// Starts a cluster with a node for each gRPC address. Returns the nodes when they are ready and lead the same number of
/// partitions.
pub(crate) fn start_cluster(grpc: &[String]) -> Result<Vec<Node>, String> {
    let peers: Vec<String> = grpc.iter().map(|_| ports::free().to_string()).collect();
    let list = peers.iter().enumerate().map(|(n, peer)| format!("{}={peer}", n + 1));
    let list = list.collect::<Vec<_>>().join(",");
    let nodes = grpc.iter().zip(&peers).enumerate().map(|(n, (grpc, peer))| {
        let id = (n + 1).to_string();
        let more = ["--node-id", &id, "--initial-cluster", &list, "--partitions", "4"];
        Node::launch(grpc, peer, &more)
    });
    let mut nodes = nodes.collect::<Result<Vec<_>, _>>()?;
    for node in &mut nodes {
        node.wait()?;
    }
    spread_leaders(&peers[0])?;
    Ok(nodes)
}

/// A node that was started.
pub(crate) struct Node {
    pub(crate) log: PathBuf,
    /// The shell that kills the node when its standard input closes.
    pub(crate) watchdog: Child,
}

impl Node {
    fn launch(grpc: &str, peer: &str, more: &[&str]) -> Result<Node, String> {
        let folder = tempfile::Builder::new().prefix("durahub-sdk-").tempdir();
        let folder = folder.map_err(|error| error.to_string())?.keep();
        let watchdog = Command::new("sh")
            .args(["-c", WATCHDOG, "watchdog"])
            .arg(&folder)
            .args([env!("CARGO_BIN_EXE_durahub"), "--log-format", "json"])
            .args(["--grpc-addr", grpc, "--http-addr", "127.0.0.1:0", "--peer-addr", peer])
            .args(["--task-hubs", &hubs().join(",")])
            // Some programs use larger payloads than the managed service accepts (R1.26).
            .args(["--max-payload-bytes", "4MiB"])
            .args(more)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|error| format!("sh: {error}"))?;
        Ok(Node { log: folder.join("log"), watchdog })
    }

    /// Waits until the node is ready. Returns its gRPC and HTTP addresses.
    fn wait(&mut self) -> Result<(String, String), String> {
        let deadline = Instant::now() + START;
        loop {
            if let Some((grpc, http)) = listening(&self.log)
                && ready(&http)
            {
                return Ok((grpc, http));
            }
            if let Ok(Some(_)) = self.watchdog.try_wait() {
                return Err(format!("the server ended at once; its log:\n{}", tail(&self.log)));
            }
            if Instant::now() > deadline {
                return Err(format!(
                    "the server was not ready within {START:?}; its log:\n{}",
                    tail(&self.log)
                ));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Waits until the leaders are spread evenly and no longer move. After a leader transfer some work may be sent again,
/// and some programs count the runs of their activities.
fn spread_leaders(peer: &str) -> Result<(), String> {
    let deadline = Instant::now() + START;
    loop {
        let mut status = Command::new(env!("CARGO_BIN_EXE_durahub"));
        status.args(["cluster", "status", "--output", "json"]);
        let output = output(status.args(["--endpoint", &format!("http://{peer}")]));
        let status: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let nodes = status["nodes"].as_array().map_or(&[][..], Vec::as_slice);
        let groups = status["partitions"].as_array().map_or(0, Vec::len) as u64;
        let leads = nodes.iter().map(|node| node["leads"].as_u64().unwrap_or(0));
        let spread = leads.clone().max().unwrap_or(0) - leads.clone().min().unwrap_or(0);
        if nodes.len() == NODES && groups > 0 && leads.sum::<u64>() == groups && spread <= 1 {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(format!("the leaders are not spread evenly: {status:#}"));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// A load balancer. Each connection uses the next node, so that client and worker of a program use different
/// gateways.
fn balance(nodes: Vec<String>) -> std::io::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    std::thread::spawn(move || {
        for (n, client) in listener.incoming().enumerate() {
            let (Ok(client), Ok(node)) = (client, TcpStream::connect(&nodes[n % nodes.len()]))
            else {
                continue;
            };
            for side in [&client, &node] {
                let _ = side.set_nodelay(true);
            }
            let directions = [(client.try_clone(), node.try_clone()), (Ok(node), Ok(client))];
            for (from, to) in directions {
                let (Ok(mut from), Ok(mut to)) = (from, to) else { continue };
                std::thread::spawn(move || {
                    // When one direction ends, the other one is closed as well.
                    let _ = std::io::copy(&mut from, &mut to);
                    let _ = to.shutdown(Shutdown::Both);
                    let _ = from.shutdown(Shutdown::Both);
                });
            }
        }
    });
    Ok(address)
}

/// The gRPC and HTTP addresses in the log line `listening`.
fn listening(log: &Path) -> Option<(String, String)> {
    let log = fs::read_to_string(log).ok()?;
    log.lines().filter_map(|line| serde_json::from_str(line).ok()).find_map(
        |line: serde_json::Value| {
            let fields = if line["fields"].is_object() { &line["fields"] } else { &line };
            (fields["message"] == "listening").then(|| {
                Some((fields["grpc"].as_str()?.to_owned(), fields["http"].as_str()?.to_owned()))
            })?
        },
    )
}

/// Whether `GET /readyz` answers 200.
fn ready(http: &str) -> bool {
    let ask = || -> std::io::Result<String> {
        let mut stream = TcpStream::connect(http)?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        write!(stream, "GET /readyz HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n")?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        Ok(answer)
    };
    ask().is_ok_and(|answer| answer.starts_with("HTTP/1.1 200"))
}

fn tail(log: &Path) -> String {
    let text =
        fs::read_to_string(log).unwrap_or_else(|error| format!("{}: {error}", log.display()));
    let lines: Vec<_> = text.lines().collect();
    lines[lines.len().saturating_sub(60)..].join("\n")
}
