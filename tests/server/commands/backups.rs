//! `durahub backup`, `durahub restore` and scheduled backups with one node. `tests/long/cluster/backups.rs` uses a cluster.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::commands::{greeter, run};
use harness::TestServer;
use harness::wait::{output, until};

pub(super) fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

pub(super) async fn back_up(server: &TestServer, to: &Path) -> PathBuf {
    let stored = run(server, &["backup", "--to", text(to), "--output", "json"]).await.code(0);
    stored.json()["backup"].as_str().unwrap().into()
}

pub(super) fn names(directory: &Path) -> Vec<String> {
    let files = fs::read_dir(directory).into_iter().flatten();
    let mut names: Vec<_> =
        files.map(|it| it.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn damaged_or_partial_backup_is_refused_and_leaves_no_data() {
    let server = TestServer::start_with_args(&["--partitions=1"]).await;
    let directory = tempfile::tempdir().unwrap();
    server.client().start("a", "Greet", "\"Ann\"").await;
    let backup = back_up(&server, &directory.path().join("new/backups")).await;
    if cfg!(target_os = "linux") {
        let check =
            output(Command::new("sha256sum").args(["--check", "SHA256SUMS"]).current_dir(&backup));
        assert!(check.status.success(), "{check:?}");
    }

    let data = directory.path().join("data");
    let restore = ["restore", "--from", text(&backup), "--data-dir", text(&data)];
    let files = names(&backup);
    assert_eq!(files.len(), 4);
    for name in files {
        let (file, whole) = (backup.join(&name), fs::read(backup.join(&name)).unwrap());
        let mut flipped = whole.clone();
        flipped[20] ^= 1;
        for content in [Some(&flipped[..]), Some(&whole[..whole.len() / 2]), None] {
            content.map_or_else(|| fs::remove_file(&file), |it| fs::write(&file, it)).unwrap();
            for command in [&restore[..], &["backup", "verify", "--from", text(&backup)]] {
                let error = run(&server, command).await.code(1).err;
                let is_partial = name == "SHA256SUMS" && content.is_none();
                assert!(
                    error.contains(if is_partial { "is incomplete" } else { "is damaged" }),
                    "{error}"
                );
                assert!(name == "SHA256SUMS" || error.contains(&name), "{error}");
            }
            assert!(names(&data).iter().all(|file| file == "lock"), "{:?}", names(&data));
        }
        fs::write(&file, whole).unwrap();
    }
    run(&server, &restore).await.code(0);
    let again = run(&server, &restore).await.code(1);
    assert!(again.err.contains("a restore never replaces data"), "{again:?}");
    let in_use = server.data_dir();
    run(&server, &["restore", "--from", text(&backup), "--data-dir", text(&in_use)]).await.code(1);
    run(&server, &["backup", "--to", "ftp://host/backups"]).await.code(2);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn first_start_restores_the_newest_complete_backup() {
    let server = TestServer::start().await;
    let location = tempfile::tempdir().unwrap();
    run(&server, &["hub", "create", "orders"]).await.code(0);
    let mut last = PathBuf::new();
    for id in ["a", "b", "c"] {
        server.client().start(id, "Greet", "\"Ann\"").await;
        last = back_up(&server, location.path()).await;
    }
    fs::remove_file(last.join("SHA256SUMS")).unwrap();
    let list = ["backup", "list", "--from", text(location.path()), "--output=json"];
    let list = run(&server, &list).await.code(0).json();
    let states: Vec<_> = list.as_array().unwrap().iter().map(|it| it["state"].clone()).collect();
    assert_eq!(states, ["complete", "complete", "incomplete"]);

    let mut restored =
        TestServer::start_with_args(&["--backup-restore-from", text(location.path())]).await;
    assert!(restored.client().get("c").await.is_none());
    assert!(run(&restored, &["hub", "list"]).await.code(0).out.contains("orders"));
    let worker = greeter(&restored);
    assert_eq!(restored.client().output("b").await, "\"Hello Ann\"");
    worker.stop().await;
    // A node with data ignores the setting.
    restored.restart().await;
    assert_eq!(restored.client().output("b").await, "\"Hello Ann\"");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn retention_deletes_only_old_scheduled_backups_of_its_own_cluster() {
    let location = tempfile::tempdir().unwrap();
    let to = location.path().join("backups");
    // A file in the place of the directory makes the first backups fail.
    fs::write(&to, "").unwrap();
    let args = ["--partitions=1", "--backup-to", text(&to), "--backup-every=1s", "--backup-keep=2"];
    let server = TestServer::start_with_args(&args).await;
    let metric = async |name: &str| {
        let (_, page) = server.http_get("/metrics").await.unwrap();
        page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok()).unwrap()
    };
    until("a backup fails", async || metric("durahub_backup_failures_total").await > 0.0).await;
    assert_eq!(metric("durahub_backup_timestamp_seconds").await, 0.0);
    fs::remove_file(&to).unwrap();

    let manual = back_up(&server, &to).await;
    let foreign = to.join("2001-01-01T00-00-00.000Z_00000000_scheduled");
    fs::create_dir(&foreign).unwrap();
    let own = || {
        let names = names(&to).into_iter().map(|name| to.join(name));
        names
            .filter(|it| *it != manual && *it != foreign && it.join("SHA256SUMS").exists())
            .collect::<Vec<_>>()
    };
    let first = until("a scheduled backup is complete", async || own().first().cloned()).await;
    let is_replaced = async || !first.exists() && own().len() == 2;
    until("two newer backups have replaced the first one", is_replaced).await;
    assert!(manual.exists() && foreign.exists());
    assert!(metric("durahub_backup_timestamp_seconds").await > 1e9);
}

#[tokio::test]
async fn restart_does_not_change_the_interval_of_backups() {
    let location = tempfile::tempdir().unwrap();
    let mut server = TestServer::start_with_args(&["--backup-to", text(location.path())]).await;
    server.wait_for_log("stored a scheduled backup").await;
    server.restart().await;
    let has_found_backup = async || {
        let (_, page) = server.http_get("/metrics").await.unwrap();
        !page.contains("\ndurahub_backup_timestamp_seconds 0\n")
    };
    until("the node has found the backup", has_found_backup).await;
    assert_eq!(names(location.path()).len(), 1);
}

#[tokio::test]
async fn new_backup_is_the_newest_after_a_clock_was_ahead() {
    let server = TestServer::start().await;
    let location = tempfile::tempdir().unwrap();
    let first = back_up(&server, location.path()).await;
    let ahead = location.path().join(format!("2200{}", &names(location.path())[0][4..]));
    fs::rename(first, &ahead).unwrap();
    assert!(back_up(&server, location.path()).await > ahead);
}

#[tokio::test]
async fn a_choice_among_the_backups_of_several_clusters_gets_a_warning() {
    let (main, tenant) = (TestServer::start().await, TestServer::start().await);
    let directory = tempfile::tempdir().unwrap();
    let (location, data) = (directory.path().join("backups"), directory.path().join("data"));
    let verify =
        async |from: &Path| run(&main, &["backup", "verify", "--from", text(from)]).await.code(0);
    back_up(&main, &location).await;
    let of_main = back_up(&main, &location).await;
    assert_eq!(verify(&location).await.err, "");
    let of_tenant = back_up(&tenant, &location).await;
    let choice =
        format!("several clusters; {} was chosen", of_tenant.file_name().unwrap().display());
    verify(&location).await.says(&choice).says(text(&of_main));
    run(&main, &["restore", "--from", text(&location), "--data-dir", text(&data)])
        .await
        .code(0)
        .says(&choice);
    assert_eq!(verify(&of_main).await.err, "");

    let with_key = ["backup", "verify", "--from", text(&of_main), "--secret-key-file", "key.txt"];
    run(&main, &with_key).await.code(0).says("is not encrypted");
}

#[test]
fn config_check_refuses_a_bucket_with_which_the_node_cannot_start() {
    let check = |args: &[&str], variable: (&str, &str)| {
        let mut command = Command::new(harness::binary());
        command.env_remove("AZURE_STORAGE_ACCOUNT_NAME").env(variable.0, variable.1);
        let checked = output(command.args(["config", "check"]).args(args));
        (checked.status.code().unwrap(), String::from_utf8(checked.stderr).unwrap())
    };
    let missing_key = ("GOOGLE_SERVICE_ACCOUNT", "missing.json");
    for args in
        [&["--backup-to=az://backups"][..], &["--backup-to=az://backups", "--without-files"]]
    {
        let (code, error) = check(args, missing_key);
        assert!(code == 1 && error.contains("set AZURE_STORAGE_ACCOUNT_NAME"), "{error}");
        assert_eq!(check(args, ("AZURE_STORAGE_ACCOUNT_NAME", "shop")).0, 0);
    }
    assert_eq!(check(&["--backup-to=gs://backups"], missing_key).0, 1);
    assert_eq!(check(&["--backup-to=gs://backups", "--without-files"], missing_key).0, 0);
}
