//! A restore point counts as stored only if it can be restored: with the keys of the settings, and after the location was away.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use age::secrecy::ExposeSecret as _;
use age::x25519::Identity;
use harness::platform::copy_directory;
use harness::wait::until;
use tempfile::NamedTempFile;

use super::bucket::{Bucket, error};
use super::location::Drive;
use super::wait_for_backups;
use crate::cluster::machine::{HOUR, Machine};
use crate::cluster::runbook::printed;

/// Returns the argument for a node, and the line for a key file.
#[allow(deprecated, reason = "the `age-keygen` of most systems creates only X25519 keys")]
pub(super) fn new_key() -> (String, String) {
    let key = Identity::generate();
    let argument = format!("--backup-encrypt-to={}", key.to_public());
    (argument, format!("{}\n", key.to_string().expose_secret()))
}

/// Replaces the key of the next start.
pub(super) fn set_key(args: &mut Vec<String>, key: &str) {
    args.retain(|arg| !arg.starts_with("--backup-encrypt-to"));
    args.push(key.to_owned());
}

#[tokio::test(flavor = "multi_thread")]
async fn key_that_was_used_briefly_blocks_no_later_restore_point() {
    let bucket = Bucket::start();
    let location = &bucket.location;
    let (own_key, secret) = new_key();
    let mut cluster = location.prepare_node(&[&own_key]).await;
    cluster.restart(1).await;
    location.add_restore_point(&cluster, "a").await;
    cluster.terminate(1).await;

    // The extra backup with the wrong key never ends.
    let was_tried = Arc::new(AtomicBool::new(false));
    let tried = was_tried.clone();
    bucket.fail(move |method, key| {
        let is_backup = method == "PUT" && key.contains("snapshot");
        tried.fetch_or(is_backup, Ordering::Relaxed);
        is_backup.then(|| error(403, "AccessDenied"))
    });
    set_key(&mut cluster.options_mut(1).args, &new_key().0);
    cluster.restart(1).await;
    location.add_restore_point(&cluster, "b").await;
    until("a backup was tried", async || was_tried.load(Ordering::Relaxed)).await;
    cluster.terminate(1).await;

    bucket.heal();
    set_key(&mut cluster.options_mut(1).args, &own_key);
    cluster.restart(1).await;
    wait_for_backups(&cluster, 2).await;
    location.add_restore_point(&cluster, "c").await;
    cluster.kill9(1);
    let key_file = NamedTempFile::new().unwrap();
    fs::write(&key_file, secret).unwrap();
    assert_eq!(
        location.restored(&["--secret-key-file", key_file.path().to_str().unwrap()]).await,
        "abc"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn node_waits_for_a_drive_that_is_not_mounted() {
    let drive = Drive::with_mount_point();
    let mut cluster = drive.location.prepare_node(&[]).await;
    cluster.restart(1).await;
    drive.location.add_restore_point(&cluster, "a").await;
    drive.switch();
    cluster.client(1).start("b", "Greet", "").await;
    cluster.node(1).wait_for_log("waits an hour for it").await;
    cluster.terminate(1).await;
    cluster.restart(1).await;
    let age = async || cluster.node(1).metric("durahub_backup_moment_age_seconds").await;
    until("the metric shows the outage", async || age().await >= 3.0).await;

    drive.switch();
    drive.location.add_restore_point(&cluster, "c").await;
    assert_eq!(cluster.node(1).metric("durahub_backup_gaps_total").await, 0.0);
    cluster.kill9(1);
    assert_eq!(drive.names("chain").len(), 1);
    assert_eq!(drive.location.restored(&[]).await, "abc");
}

#[tokio::test(flavor = "multi_thread")]
async fn chain_that_begins_after_an_hour_succeeds_the_missing_one() {
    let drive = Drive::with_mount_point();
    let location = &drive.location;
    let mut cluster = location.prepare_node(&[]).await;
    let machine = Machine::of(cluster.options_mut(1));
    cluster.restart(1).await;
    let before = location.add_restore_point(&cluster, "a").await;
    drive.switch();
    cluster.client(1).start("b", "Greet", "").await;
    cluster.node(1).wait_for_log("waits an hour for it").await;
    machine.set_clock(HOUR + 1);
    location.next_restore_point_by(&cluster, 1, HOUR + 1).await;
    // When the drive returns, the node does not wait for the chain in the mount point.
    drive.switch();
    cluster.client(1).start("c", "Greet", "").await;
    location.next_restore_point_by(&cluster, 1, HOUR + 1).await;
    cluster.kill9(1);
    assert_eq!(location.restored(&[]).await, "abc");

    // The operator adds the files from the mount point.
    let found: PathBuf = drive.path().parent().unwrap().with_file_name("other").join("backups");
    for name in fs::read_dir(&found).unwrap().map(|it| it.unwrap().file_name()) {
        copy_directory(&found.join(&name), &drive.path().join(name));
    }
    assert_eq!(drive.names("chain").len(), 3);
    assert_eq!(location.restored(&[]).await, "abc");
    assert_eq!(location.restored(&["--at", &super::text_of(before)]).await, "a");
}

#[tokio::test(flavor = "multi_thread")]
async fn return_to_an_earlier_location_needs_a_choice_only_from_an_older_copy() {
    let first = Drive::new();
    let second = Drive::new();
    let copy = tempfile::tempdir().unwrap();
    let mut cluster = first.location.prepare_node(&[]).await;
    for (drive, id) in [(&first, "a"), (&first, "b"), (&second, "c"), (&first, "d")] {
        drive.location.set_up(cluster.options_mut(1));
        cluster.restart(1).await;
        drive.location.add_restore_point(&cluster, id).await;
        cluster.terminate(1).await;
        if id == "a" {
            copy_directory(&cluster.data(1), &copy.path().join("data"));
        }
    }
    assert_eq!(first.names("chain").len(), 2);
    assert_eq!(first.location.restored(&[]).await, "abcd");

    fs::remove_dir_all(cluster.data(1)).unwrap();
    copy_directory(&copy.path().join("data"), &cluster.data(1));
    cluster.restart(1).await;
    first.location.add_restore_point(&cluster, "e").await;
    let refusal = printed(&first.location.try_restore(&[]).await.1, 1);
    assert!(refusal.contains("several chains fit"), "{refusal}");
}
