//! A full disk: the server exits at once with one error message, and every acknowledged instance exists after space
//! was freed (S1).
//!
//! Normally the server refuses new work before the disk is full (`full_disk/short.rs`), and deletions free the disk
//! (`full_disk/purge.rs`). These tests turn the refusal off.
//! One test limits the size of the server's files, which needs no privileges. The other one uses a small file system,
//! which needs a user namespace. On a machine without user namespaces, all such tests fail and name the remedy.

mod format_3;
mod lost_node;
mod nodes;
mod purge;
mod short;
mod slow_readers;

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use durahub_proto::wire;
use harness::actions::{complete, schedule_task};
use harness::server::ServerOptions;
use harness::wait::{blocking, until};
use harness::{Client, Program, TestServer, WorkerOptions};

/// The exit code after a storage fault.
const STORAGE_FAULT: i32 = 74;
/// Size of an input, in bytes.
const INPUT: usize = 20_000;
/// Number of clients that start instances at the same time.
const CLIENTS: usize = 8;
/// An input that begins with the id of the instance.
fn input(id: &str) -> String {
    format!("{id} {}", harness::noise(id, INPUT))
}

fn program() -> Program {
    Program::new()
        .orchestrator("Echo", |history| match history.result(1) {
            None => vec![schedule_task(1, "Length", history.input())],
            Some(length) => vec![complete(2, &length.expect("never fails"))],
        })
        .activity("Length", |input| Ok(input.len().to_string()))
}

/// Starts instances until the server has exited. Returns the ids of all acknowledged instances.
async fn fill(client: &Client, gone: Arc<AtomicBool>) -> Vec<String> {
    let mut clients = tokio::task::JoinSet::new();
    for number in 0..CLIENTS {
        let (client, gone) = (client.clone(), gone.clone());
        clients.spawn(async move {
            let mut acknowledged = Vec::new();
            for count in 0.. {
                let id = format!("{number}-{count}");
                let request = wire::CreateInstanceRequest {
                    instance_id: id.clone(),
                    name: "Echo".into(),
                    input: Some(input(&id).into()),
                    ..Default::default()
                };
                match client.rpc().start_instance(request).await {
                    Ok(_) => acknowledged.push(id),
                    Err(_) if gone.load(Ordering::Acquire) => break,
                    Err(_) => tokio::time::sleep(Duration::from_millis(5)).await,
                }
            }
            acknowledged
        });
    }
    clients.join_all().await.concat()
}

/// Waits until the disk of a running server is full and the server exits. Then `make_room` frees space, and every
/// acknowledged instance must exist.
async fn fill_disk_and_recover(
    mut server: TestServer,
    why: &str,
    make_room: impl FnOnce(&mut TestServer),
) {
    let worker = program().run(&server.client(), WorkerOptions::default());
    let gone = Arc::new(AtomicBool::new(false));
    let filling = tokio::spawn({
        let (client, gone) = (server.client(), gone.clone());
        async move { fill(&client, gone).await }
    });
    let status = server.ended().await;
    gone.store(true, Ordering::Release);
    let acknowledged = filling.await.unwrap();
    drop(worker);

    let log = server.log();
    assert_eq!(status.code(), Some(STORAGE_FAULT), "{status}");
    let errors: Vec<_> = log.lines().filter(|line| line.contains("\"ERROR\"")).collect();
    assert_eq!(errors.len(), 1, "there must be one error:\n{}", errors.join("\n"));
    for part in ["storage fault, the process exits", why, "free disk space for the data directory"]
    {
        assert!(errors[0].contains(part), "{part:?} is missing in {}", errors[0]);
    }
    assert!(acknowledged.len() > CLIENTS, "only {} instances were started", acknowledged.len());

    // The disk is still full. The server may run for a moment or fail to start, but it must not suggest to delete or
    // restore data.
    let mut early = server.command().stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let _ = early.kill();
    let early = early.wait_with_output().unwrap();
    let text = String::from_utf8(early.stderr).unwrap();
    if early.status.code() == Some(1) {
        let errors: Vec<_> = text.lines().filter(|line| line.starts_with("error: ")).collect();
        assert_eq!(errors.len(), 1, "{text}");
        assert!(errors[0].contains("is full: free disk space and start the node again"), "{text}");
    }
    assert!(!text.contains("backup"), "{text}");

    make_room(&mut server);
    server.restart().await;
    let client = server.client();
    let _worker = program().run(&client, WorkerOptions::default());
    for id in &acknowledged {
        let state = client.get(id).await.unwrap_or_else(|| panic!("{id} was acknowledged"));
        assert_eq!(state.input.map(String::from), Some(input(id)), "{id}");
        assert_eq!(client.output(id).await, (INPUT + id.len() + 1).to_string(), "{id}");
    }
    client.start("after", "Echo", "four").await;
    assert_eq!(client.output("after").await, "4");
    eprintln!("{} instances were acknowledged, and all of them exist", acknowledged.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn server_exits_when_its_files_cannot_grow() {
    // `ulimit -f` counts blocks of 512 bytes. If the process ignores SIGXFSZ, a write above the limit fails as on a
    // full disk.
    let limited = r#"trap '' XFSZ; ulimit -f 40960; exec "$@""#;
    let within = ["sh", "-c", limited, "sh"].map(String::from).into();
    // With one partition, all rows go into one file.
    let options = ServerOptions { args: vec!["--partitions=1".into()], ..Default::default() };
    let server = TestServer::start_with(ServerOptions { within, ..options.clone() }).await;
    fill_disk_and_recover(server, "file too large", |server| server.set_options(options)).await;
}

/// A small file system in its own mount namespace. It disappears when its process ends.
struct SmallDisk {
    process: Child,
    directory: tempfile::TempDir,
}

impl SmallDisk {
    fn mount(bytes: u64) -> SmallDisk {
        let directory = tempfile::tempdir().unwrap();
        let script =
            r#"mount -t tmpfs -o size="$1" none "$2" && touch "$2/mounted" && exec sleep 3600"#;
        let process = Command::new("unshare")
            .args(["--user", "--map-root-user", "--mount", "sh", "-c", script, "sh"])
            .args([&bytes.to_string(), directory.path().to_str().unwrap()])
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn();
        let mut disk =
            SmallDisk { process: process.expect("the program unshare exists"), directory };
        let ended =
            blocking(until("the small file system is mounted, or the mount has failed", || {
                let ended = disk.process.try_wait().unwrap();
                let is_mounted = disk.inside(&["test", "-e", &disk.path("mounted")]);
                std::future::ready((ended.is_some() || is_mounted).then_some(ended))
            }));
        let Some(status) = ended else { return disk };
        let mut why = String::new();
        let output = disk.process.stderr.as_mut().unwrap();
        std::io::Read::read_to_string(output, &mut why).unwrap();
        panic!(
            "this user cannot mount a small file system ({status}): {}\nAllow user namespaces, on Ubuntu with \
             `sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0`. Or add `-- --skip full_disk`.",
            why.trim()
        )
    }

    fn path(&self, file: &str) -> String {
        self.directory.path().join(file).to_str().unwrap().to_owned()
    }

    /// The path under which this process reaches a file in the namespace.
    fn outside_path(&self, file: &str) -> String {
        format!("/proc/{}/root{}", self.process.id(), self.path(file))
    }

    /// The disk space of a file or a directory. Files may disappear during the measurement.
    fn used_bytes(&self, file: &str) -> u64 {
        let output = Command::new("du").args(["-sk", &self.outside_path(file)]).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        text.split_whitespace().next().map_or(0, |kib| kib.parse::<u64>().unwrap() << 10)
    }

    /// The beginning of a command line that runs a command in the namespace.
    fn enter(&self) -> Vec<String> {
        let process = self.process.id().to_string();
        ["nsenter", "--target", &process, "--user", "--mount", "--preserve-credentials"]
            .map(String::from)
            .into()
    }

    /// The beginning of a command line that runs a server with its data directory on this file system.
    fn host(&self) -> Vec<String> {
        // The data directory of the server, its fourth word, becomes a link.
        let linked = format!(r#"[ -e "$4" ] || ln -s "{}" "$4"; exec "$@""#, self.path("data"));
        assert!(self.inside(&["mkdir", &self.path("data")]));
        [self.enter(), ["sh", "-c", &linked, "sh"].map(String::from).into()].concat()
    }

    /// Runs a command in the namespace. Returns whether it succeeded.
    fn inside(&self, command: &[&str]) -> bool {
        let enter = self.enter();
        let mut inside = Command::new(&enter[0]);
        inside.args(&enter[1..]).args(command).stderr(Stdio::null());
        inside.status().is_ok_and(|status| status.success())
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Starts a server whose data directory is on the small file system.
async fn on_small_disk(disk: &SmallDisk, options: ServerOptions) -> TestServer {
    let server = TestServer::start_with(ServerOptions { within: disk.host(), ..options }).await;
    assert!(!Path::new(&disk.path("data")).exists(), "the data folder must be in the namespace");
    server
}

#[tokio::test(flavor = "multi_thread")]
async fn server_exits_when_the_file_system_is_full() {
    let disk = SmallDisk::mount(96 << 20);
    let ballast = disk.path("ballast");
    assert!(
        disk.inside(&["fallocate", "--length", "72M", &ballast]),
        "fill most of the file system"
    );
    let unwatched = ["--storage-low-free=0", "--storage-critical-free=0"];
    let options = ServerOptions { args: unwatched.map(String::from).into(), ..Default::default() };
    let server = on_small_disk(&disk, options).await;
    fill_disk_and_recover(server, "no storage space", |_| assert!(disk.inside(&["rm", &ballast])))
        .await;
}
