//! Incomplete, damaged and copied data directories, and those of older versions.

mod formats;
#[cfg(windows)]
mod scanner;
mod small_files;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use harness::wait::{output, until};
use harness::{TestServer, ports};

/// The first file of the Raft log.
const SEGMENT: &str = "log/0000000001.segment";

/// Names and contents of all files below a directory.
fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        } else {
            found.insert(path.clone(), std::fs::read(&path).unwrap());
        }
    }
    found
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn directory_without_its_database_is_refused_and_not_changed() {
    let mut server = TestServer::start().await;
    server.client().start("kept", "Greet", "").await;
    server.terminate().await;
    let data = server.data_dir();

    let aside = data.with_file_name("aside");
    for (lost, named) in [
        ("sled/shard-2.1", "sled/shard-2.*"),
        ("sled/shard-2.1/db", "sled/shard-2.1/db"),
        ("sled", "sled"),
        ("log", "log/manifest"),
        (SEGMENT, SEGMENT),
    ] {
        std::fs::rename(data.join(lost), &aside).unwrap();
        let before = contents(&data);
        let refused = output(&mut server.command());
        let text = String::from_utf8_lossy(&refused.stderr);
        assert_eq!(refused.status.code(), Some(78), "without {lost}: {text}");
        // On Windows, the program prints a backslash between the parts.
        let named = named.split('/').fold(data.clone(), |path, part| path.join(part));
        let named = named.display();
        assert!(text.contains(&format!("{named} is missing")), "{text}");
        assert!(contents(&data) == before, "the refused start has changed the folder");
        std::fs::rename(&aside, data.join(lost)).unwrap();
    }
    // An empty file counts as missing.
    std::fs::copy(data.join("sled/shard-2.1/db"), &aside).unwrap();
    std::fs::write(data.join("sled/shard-2.1/db"), "").unwrap();
    assert_eq!(output(&mut server.command()).status.code(), Some(78));
    std::fs::rename(&aside, data.join("sled/shard-2.1/db")).unwrap();

    server.restart().await;
    assert!(server.client().get("kept").await.is_some());
}

/// The first start is killed before the database exists. The next start must not treat this directory as one that has
/// lost its database.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn killed_first_start_can_be_repeated() {
    let mut server = TestServer::start().await;
    server.terminate().await;
    for delay in 0..20 {
        std::fs::remove_dir_all(server.data_dir()).unwrap();
        let mut command = tokio::process::Command::from(server.command());
        let process = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut process = process.kill_on_drop(true).spawn().unwrap();
        until("the data folder is made", async || server.data_dir().exists()).await;
        tokio::time::sleep(Duration::from_millis(delay)).await;
        process.kill().await.unwrap();
        server.restart().await;
        server.kill9();
    }
}

/// The copy of a single node may replace the original, but both must not run at the same time.
#[tokio::test]
async fn copy_of_a_single_node_starts_only_without_the_original() {
    let mut server = TestServer::start().await;
    server.client().start("before", "Greet", "").await;
    server.terminate().await;
    let (data, copy) = (server.data_dir(), server.data_dir().with_file_name("copy"));
    harness::platform::copy_directory(&data, &copy);
    server.restart_same_ports().await;
    server.client().start("after", "Greet", "").await;

    let mut second = Command::new(harness::binary());
    second.arg("serve").arg("--data-dir").arg(&copy);
    for port in ["--grpc-addr", "--http-addr", "--peer-addr"] {
        second.args([port, &ports::free().to_string()]);
    }
    let refused = output(&mut second);
    let text = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(78), "{text}");
    let original = server.addresses.peer;
    assert!(text.contains(&format!("another process at {original} uses the node id 1")), "{text}");

    server.terminate().await;
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&copy, &data).unwrap();
    server.restart().await;
    assert!(server.client().get("before").await.is_some());
    assert!(server.client().get("after").await.is_none());
}

/// sled opens a shortened file without an error. The node would then run finished work again.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn single_node_with_a_damaged_database_does_not_start() {
    // These inputs make the node purge its log. Otherwise the log could restore the lost rows.
    assert_shortened_file_is_refused("sled/shard-1.1/db", 400_000).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn single_node_with_a_damaged_log_does_not_start() {
    assert_shortened_file_is_refused(SEGMENT, 1000).await;
}

async fn assert_shortened_file_is_refused(file: &str, input_bytes: usize) {
    let mut server = TestServer::start().await;
    for number in 0..100 {
        server
            .client()
            .start(&format!("a{number}"), "Greet", harness::noise("", input_bytes))
            .await;
    }
    server.kill9();
    let file = server.data_dir().join(file);
    let content = std::fs::read(&file).unwrap();
    let used = content.iter().rposition(|byte| *byte != 0).unwrap();
    std::fs::write(&file, &content[..used / 2]).unwrap();
    let refused = output(&mut server.command());
    let text = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(78), "{text}");
    assert!(text.contains("is damaged") || text.contains("cannot be read"), "{text}");
}

#[tokio::test]
async fn unreadable_data_is_reported_once_with_exit_code_78() {
    let mut server = TestServer::start().await;
    server.terminate().await;
    // A directory in place of a file causes an error of the operating system.
    let file = server.data_dir().join("sled/log-ends");
    std::fs::remove_file(&file).unwrap();
    std::fs::create_dir(&file).unwrap();
    let refused = output(&mut server.command());
    let text = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(78), "{text}");
    assert_eq!(text.matches("os error").count(), 1, "{text}");
}
