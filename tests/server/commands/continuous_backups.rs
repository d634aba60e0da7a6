//! Continuous backups of one node. `tests/long/cluster/continuous_backups/` has clusters and outages of the location.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use harness::TestServer;
use harness::server::ServerOptions;
use harness::wait::until;
use serde_json::Value;

use super::backups::{back_up, names, text};
use super::encrypted_backups::new_key;
use super::{CommandOutput, greeter, line, run};

/// Starts a node, and waits for its first full backup.
async fn start(location: &Path, more: &[&str]) -> TestServer {
    let args = ["--partitions=2", "--backup-continuous=1s", "--backup-to", text(location)];
    let server = TestServer::start_with_args(&[&args, more].concat()).await;
    server.wait_for_log("stored a scheduled backup").await;
    server
}

async fn list(server: &TestServer, location: &Path) -> Vec<Value> {
    let list = run(server, &["backup", "list", "--from", text(location), "--output=json"]).await;
    serde_json::from_value(list.code(0).json()).unwrap()
}

/// Starts an instance, and returns the time of a stored restore point that has it.
async fn add_restore_point(server: &TestServer, location: &Path, id: &str) -> String {
    server.client().start(id, "Greet", "\"Ann\"").await;
    let acknowledged = SystemTime::now();
    until("a later restore point is stored", async || {
        let backups = list(server, location).await;
        let newest = backups.iter().rev().find_map(|it| it["restorable"]["until"].as_str());
        let later = newest.filter(|it| humantime::parse_rfc3339(it).unwrap() > acknowledged);
        if later.is_none() {
            // A cut just before the acknowledgement may have the instance, and an idle node stores no further restore point.
            server.client().raise(id, "noise", "").await;
        }
        later.map(str::to_owned)
    })
    .await
}

async fn try_restore(from: &Path, more: &[&str]) -> (TestServer, CommandOutput) {
    let args = vec!["--partitions=2".to_owned()];
    let server = TestServer::prepare(ServerOptions { args, ..Default::default() });
    let data = server.data_dir();
    let command = ["restore", "--from", text(from), "--data-dir", text(&data)];
    let output = run(&server, &[&command, more].concat()).await;
    (server, output)
}

/// Returns which of the instances `a` to `e` a restore has.
async fn restored(from: &Path, more: &[&str]) -> String {
    let (mut server, output) = try_restore(from, more).await;
    assert!(output.code(0).out.contains("restore has reached 20"));
    server.restart().await;
    instances(&server).await
}

async fn instances(server: &TestServer) -> String {
    let mut found = String::new();
    for id in ["a", "b", "c", "d", "e"] {
        found.extend(server.client().get(id).await.map(|_| id));
    }
    found
}

fn directories(location: &Path, part: &str) -> Vec<PathBuf> {
    names(location).iter().filter(|it| it.contains(part)).map(|it| location.join(it)).collect()
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn restore_returns_to_the_time_before_a_purge_or_to_the_newest_restore_point() {
    let directory = tempfile::tempdir().unwrap();
    let location = directory.path();
    let mut server = start(location, &[]).await;
    let worker = greeter(&server);
    server.client().start("a", "Greet", "\"Bob\"").await;
    server.client().wait("a").await;
    let history = server.client().history("a").await;
    worker.stop().await;
    let before = add_restore_point(&server, location, "b").await;
    line(&server, "instance purge a").await.code(0);
    server.restart().await;
    add_restore_point(&server, location, "c").await;
    server.kill9();

    let [base] = &directories(location, "scheduled")[..] else {
        panic!("a restart needs no full backup")
    };
    assert_eq!(restored(location, &[]).await, "bc");
    assert_eq!(restored(base, &[]).await, "");
    assert_eq!(restored(base, &["--at", &before.replace('T', " ").replace('Z', "")]).await, "ab");
    try_restore(location, &["--at=2020-01-05 14:02"]).await.1.code(1).says("choose a time from 20");
    try_restore(location, &["--at=noon"]).await.1.code(2).says("write a time such as");
    try_restore(location, &["--backup-restore-at", &before]).await.1.code(2).says("with --at");

    let args =
        ["--partitions=2", "--backup-restore-from", text(location), "--backup-restore-at", &before];
    let mut server = TestServer::start_with_args(&args).await;
    server.restart().await;
    assert_eq!(server.client().history("a").await, history);
    let worker = greeter(&server);
    assert_eq!(server.client().output("b").await, "\"Hello Ann\"");
    worker.stop().await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn idle_node_stores_nothing_and_its_restore_point_stays_fresh() {
    let directory = tempfile::tempdir().unwrap();
    let server = start(directory.path(), &[]).await;
    let cuts = async || server.metric("durahub_backup_cut_seconds_count").await;
    until("two cuts are done", async || cuts().await >= 2.0).await;
    let chain = &directories(directory.path(), "chain")[0];
    let (files, first) = (names(chain), cuts().await);
    until("three more cuts are done", async || cuts().await >= first + 3.0).await;
    assert_eq!(names(chain), files);
    until("the status shows a fresh restore point", async || {
        let status = line(&server, "cluster status --output=json").await.code(0).json();
        status["continuousBackup"]["momentAgeSeconds"].as_u64().is_some_and(|age| age <= 1)
    })
    .await;
    assert!(line(&server, "cluster status").await.out.contains("the newest restore point is "));

    // Nothing has changed since the last restore point, so a manual backup is the newest state.
    let manual = back_up(&server, directory.path()).await;
    assert!(try_restore(directory.path(), &[]).await.1.code(0).out.contains(text(&manual)));
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn encrypted_restore_point_is_restored_into_other_partitions_and_fewer_task_hubs() {
    let directory = tempfile::tempdir().unwrap();
    let location = &directory.path().join("backups");
    let (key, public_key) = new_key(directory.path(), "key");
    let mut server = start(location, &["--backup-encrypt-to", &public_key]).await;
    line(&server, "hub create orders").await.code(0);
    line(&server, "hub create mails").await.code(0);
    server.client_in("orders").start("order", "Greet", "").await;
    add_restore_point(&server, location, "a").await;
    server.kill9();

    for file in directories(&directories(location, "chain")[0], ".log") {
        let content = fs::read(file).unwrap();
        let body = content.splitn(3, |byte| *byte == b'\n').nth(2);
        assert!(body.is_none_or(|body| body.starts_with(b"age-encryption.org")));
    }
    let verify = ["backup", "verify", "--from", text(location), "--secret-key-file", text(&key)];
    for verify in [&verify[..4], &verify] {
        assert!(run(&server, verify).await.code(0).out.contains("is intact from 20"));
    }
    try_restore(location, &[]).await.1.code(1).says("--secret-key-file");
    let options = ["--secret-key-file", text(&key), "--repartition=3", "--only-task-hub=orders"];
    let (mut server, output) = try_restore(location, &options).await;
    output.code(0);
    server.options_mut().args = vec!["--partitions=3".into()];
    server.restart().await;
    assert!(server.client_in("orders").get("order").await.is_some());
    assert!(!line(&server, "hub list").await.code(0).out.contains("mails"));
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn missing_or_damaged_file_is_named_with_the_last_restore_point_before_it() {
    let directory = tempfile::tempdir().unwrap();
    let location = directory.path();
    let mut server = start(location, &[]).await;
    let good = add_restore_point(&server, location, "a").await;
    add_restore_point(&server, location, "b").await;
    add_restore_point(&server, location, "c").await;
    server.kill9();

    let millis = humantime::parse_rfc3339(&good)
        .unwrap()
        .duration_since(SystemTime::UNIX_EPOCH)
        .unwrap()
        .as_millis();
    let files = directories(&directories(location, "chain")[0], ".log");
    let has_restore_point = |file: &PathBuf| {
        String::from_utf8_lossy(&fs::read(file).unwrap()).contains(&format!("\"millis\":{millis}"))
    };
    let file = &files[files.iter().position(has_restore_point).unwrap() + 1];
    let whole = fs::read(file).unwrap();
    let other = fs::read(&files[0]).unwrap();
    let other_state = with_other_state_hash(&whole);
    for (content, defect) in [
        (Some(&whole[1..]), "has a wrong checksum"),
        (Some(&whole[..whole.len() - 1]), "has a wrong checksum"),
        (Some(&[][..]), "has a wrong checksum"),
        (Some(&other), "the content of another file"),
        (Some(&other_state), "another state of partition 1"),
        (None, "is missing"),
    ] {
        content.map_or_else(|| fs::remove_file(file), |it| fs::write(file, it)).unwrap();
        let name = file.file_name().unwrap().to_str().unwrap();
        let (failed, output) = try_restore(location, &[]).await;
        output.code(1).says(name).says(defect).says(&format!("--at {good}"));
        assert!(names(&failed.data_dir()).iter().all(|file| file == "lock"));
        if content != Some(&other_state) {
            let verify = run(&server, &["backup", "verify", "--from", text(location)]).await;
            verify.code(1).says(name).says(&good);
        }
        try_restore(location, &["--at", &good]).await.1.code(0);
    }
    assert_eq!(restored(location, &["--at", &good]).await, "a");

    // The node notices the missing file too, and stores a base that does not need it.
    server.restart().await;
    server.wait_for_log("stored a scheduled backup").await;
    assert_eq!(restored(location, &[]).await, "abc");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn running_node_replaces_a_deleted_base() {
    let directory = tempfile::tempdir().unwrap();
    let location = directory.path();
    let server = start(location, &[]).await;
    add_restore_point(&server, location, "a").await;
    fs::remove_dir_all(&directories(location, "scheduled")[0]).unwrap();
    // The node looks after ten intervals.
    let has_new_base = async || server.log_lines("stored a scheduled backup").len() == 2;
    until("the base is replaced", has_new_base).await;
    assert_eq!(restored(location, &[]).await, "a");
}

/// Returns a file with correct checksums, as if a replay gave other results than the cluster had.
fn with_other_state_hash(file: &[u8]) -> Vec<u8> {
    let parts: Vec<_> = file.splitn(3, |byte| *byte == b'\n').collect();
    let mut header: Value = serde_json::from_slice(parts[0]).unwrap();
    header["span"]["moment"]["state_hashes"][1] = 0.into();
    let line = header.to_string();
    let hash = ring::digest::digest(&ring::digest::SHA256, line.as_bytes());
    let hash: String = hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect();
    [line.as_bytes(), hash.as_bytes(), parts[2]].join(&b'\n')
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn copy_of_an_older_directory_begins_another_chain_and_a_restore_asks() {
    let directory = tempfile::tempdir().unwrap();
    let (location, copy) = (&directory.path().join("backups"), directory.path().join("copy"));
    let mut server = start(location, &["--backup-keep=1"]).await;
    let early = add_restore_point(&server, location, "a").await;
    server.kill9();
    harness::platform::copy_directory(&server.data_dir(), &copy);
    server.restart().await;
    add_restore_point(&server, location, "b").await;
    server.kill9();
    let first = directories(location, "chain").remove(0);

    fs::remove_dir_all(server.data_dir()).unwrap();
    harness::platform::copy_directory(&copy, &server.data_dir());
    server.restart().await;
    server.wait_for_log("the log does not continue this chain").await;
    let late = add_restore_point(&server, location, "c").await;
    assert_eq!(server.metric("durahub_backup_gaps_total").await, 1.0);
    server.kill9();

    let second = directories(location, "chain").into_iter().find(|it| *it != first).unwrap();
    let [first_name, second_name] =
        [&first, &second].map(|it| it.file_name().unwrap().to_str().unwrap());
    try_restore(location, &[])
        .await
        .1
        .code(1)
        .says("several chains fit")
        .says(first_name)
        .says(second_name);
    assert_eq!(restored(&first, &[]).await, "ab", "an extra backup must not replace a regular one");
    try_restore(location, &["--at", &late]).await.1.code(1).says("several chains fit");
    assert_eq!(restored(&second, &[]).await, "ac");
    assert_eq!(restored(location, &["--at", &early]).await, "a");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn retention_deletes_the_files_that_no_kept_backup_needs() {
    let directory = tempfile::tempdir().unwrap();
    let location = directory.path();
    let mut server = start(location, &["--backup-every=2s", "--backup-keep=2"]).await;
    let chain = directories(location, "chain").remove(0);
    add_restore_point(&server, location, "a").await;
    until("the first file is deleted", async || !chain.join("0000000001.log").exists()).await;
    add_restore_point(&server, location, "b").await;
    server.kill9();
    run(&server, &["backup", "verify", "--from", text(location)]).await.code(0);
    assert_eq!(restored(location, &[]).await, "ab");

    server.options_mut().args.retain(|arg| !arg.contains("continuous"));
    server.restart().await;
    until("the chain is deleted with its last base", async || !chain.exists()).await;

    // The node does not wait for a chain that it has deleted itself.
    server.options_mut().args.push("--backup-continuous=1s".into());
    server.restart().await;
    add_restore_point(&server, location, "c").await;
}

/// Never replace this archive. A release that changes the format or the engine adds its own.
#[tokio::test]
async fn archive_of_command_set_12_is_restored() {
    let holder = TestServer::prepare(ServerOptions::default());
    holder.unpack("tests/server/data_directory/formats/continuous-12.tar.gz");
    let location = holder.data_dir().with_file_name("backups");
    // The restore compares the state hashes of each restore point, which cover every changed row.
    let (mut server, output) = try_restore(&location, &[]).await;
    assert!(output.code(0).out.contains("has reached 2027-01-03T03:03:41.471Z"));
    server.restart().await;
    assert_eq!(instances(&server).await, "bc");
    let worker = greeter(&server);
    assert_eq!(server.client().output("c").await, "\"Hello Ann\"");
    worker.stop().await;
    assert_eq!(restored(&location, &["--at=2027-01-03T03:03:33.725Z"]).await, "ab");
}
