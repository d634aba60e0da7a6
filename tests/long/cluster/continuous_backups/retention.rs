//! Retention deletes only what it is sure of, and never stops a backup.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use harness::wait::until;
use parking_lot::Mutex;

use super::bucket::{Bucket, empty_listing, error};
use super::{STORED, count_in_logs, wait_for_backups};
use crate::cluster::runbook::printed;

#[tokio::test(flavor = "multi_thread")]
async fn archived_backups_count_for_keep_and_go_in_their_turn() {
    let bucket = Bucket::start();
    let mut cluster = bucket.location.prepare_node(&["--backup-every=1s", "--backup-keep=3"]).await;
    // As under a lifecycle rule, only the newest backup can be read.
    let newest = Mutex::new(String::new());
    bucket.fail(move |method, key| {
        let (backup, file) = key.split_once("_scheduled/")?;
        if method == "PUT" && file == "SHA256SUMS" {
            backup.clone_into(&mut newest.lock());
        }
        (method == "GET" && *newest.lock() != backup).then(|| error(403, "InvalidObjectState"))
    });
    cluster.restart(1).await;
    bucket.location.add_restore_point(&cluster, "a").await;
    let early_files = bucket.keys(".log");
    bucket.location.add_restore_point(&cluster, "b").await;
    until("the early changes have gone", async || {
        bucket.keys(".log").is_disjoint(&early_files) || {
            cluster.client(1).raise("a", "noise", "").await;
            false
        }
    })
    .await;
    wait_for_backups(&cluster, 6).await;
    assert_eq!(cluster.node(1).metric("durahub_backup_failures_total").await, 0.0);
    cluster.kill9(1);

    let backups = bucket.keys("SHA256SUMS");
    assert!((3..=4).contains(&backups.len()), "{backups:?}");
    assert_eq!(bucket.location.restored(&[]).await, "ab");
    let oldest = format!("s3://bucket/{}", backups.first().unwrap().replace("/SHA256SUMS", ""));
    let (_, output) = bucket.location.try_restore(&["--from", &oldest]).await;
    assert!(printed(&output, 1).contains("the file is in an archive storage class"));
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_answers_of_the_store_delete_nothing() {
    let bucket = Bucket::start();
    let mut cluster = bucket.location.prepare_node(&[]).await;
    cluster.restart(1).await;
    let before = bucket.location.add_restore_point(&cluster, "a").await;
    let files = bucket.keys("");

    for (wrong_method, id) in [("GET", "b"), ("LIST", "c")] {
        let calls = Arc::new(AtomicUsize::new(0));
        let counted = calls.clone();
        bucket.fail(move |method, key| match method {
            "LIST" if key == "backups/" => {
                counted.fetch_add(1, Ordering::Relaxed);
                None
            }
            "LIST" if wrong_method == "LIST" => Some(empty_listing()),
            "GET" => Some(error(404, "NoSuchKey")),
            _ => None,
        });
        cluster.client(1).start(id, "Greet", "").await;
        until("retention has run", async || calls.load(Ordering::Relaxed) > 0).await;
        let failures = async || cluster.node(1).metric("durahub_backup_log_failures_total").await;
        let so_far = failures().await;
        until("the node has tried again", async || failures().await > so_far + 1.0).await;
        bucket.heal();
        bucket.location.next_restore_point(&cluster).await;
        assert_eq!(Vec::from_iter(files.difference(&bucket.keys(""))), [""; 0], "{wrong_method}");
    }
    cluster.kill9(1);
    assert_eq!(bucket.location.periods().len(), 1);
    assert_eq!(bucket.location.restored(&["--at", &super::text_of(before)]).await, "a");
    assert_eq!(bucket.location.restored(&[]).await, "abc");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_does_not_take_a_listed_backup_as_incomplete() {
    let bucket = Bucket::start();
    let mut cluster =
        bucket.location.prepare_node(&["--backup-continuous=off", "--backup-every=1s"]).await;
    cluster.restart(1).await;
    wait_for_backups(&cluster, 2).await;
    cluster.terminate(1).await;
    let newest = bucket.keys("SHA256SUMS").pop_last().unwrap();
    bucket.fail(move |_, key| (key == newest).then(|| error(404, "NoSuchKey")));
    let (_, output) = bucket.location.try_restore(&[]).await;
    assert!(printed(&output, 1).contains("but does not return it"));
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_stay_as_long_as_a_backup_that_cannot_be_deleted() {
    let bucket = Bucket::start();
    bucket.fail(|method, key| {
        (method == "DELETE" && key.ends_with("SHA256SUMS")).then(|| error(403, "AccessDenied"))
    });
    let mut cluster = bucket.location.prepare_node(&["--backup-every=2s", "--backup-keep=1"]).await;
    cluster.restart(1).await;
    bucket.location.add_restore_point(&cluster, "a").await;
    bucket.location.add_restore_point(&cluster, "b").await;
    let files: BTreeSet<_> = bucket.keys(".log");
    wait_for_backups(&cluster, count_in_logs(&cluster, STORED) + 2).await;
    assert!(cluster.node(1).metric("durahub_backup_delete_failures_total").await > 0.0);
    printed(&bucket.location.run(&["backup", "verify", "--from", &bucket.location.text]), 0);
    assert!(files.is_subset(&bucket.keys(".log")));

    bucket.heal();
    until("the old files are deleted", async || {
        !bucket.keys(".log").contains(files.first().unwrap())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn directories_of_a_hierarchical_namespace_go_with_their_backups() {
    let bucket = Bucket::start_for("az://bucket/backups");
    let args = ["--backup-continuous=off", "--backup-every=1s", "--backup-keep=1"];
    let mut cluster = bucket.location.prepare_node(&args).await;
    cluster.restart(1).await;
    wait_for_backups(&cluster, 4).await;
    assert_eq!(cluster.node(1).metric("durahub_backup_delete_failures_total").await, 0.0);
    let directories = bucket.directories();
    assert!(directories.len() <= 2, "{directories:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn archived_files_of_a_chain_stop_neither_its_restore_points_nor_a_recent_restore() {
    let bucket = Bucket::start();
    let mut cluster = bucket.location.prepare_node(&["--backup-every=2s"]).await;
    cluster.restart(1).await;
    bucket.location.add_restore_point(&cluster, "a").await;
    bucket.location.add_restore_point(&cluster, "b").await;
    cluster.terminate(1).await;
    let archived = bucket.keys(".log");
    bucket.fail(move |method, key| {
        (method == "GET" && archived.contains(key)).then(|| error(403, "InvalidObjectState"))
    });

    cluster.restart(1).await;
    wait_for_backups(&cluster, count_in_logs(&cluster, STORED) + 1).await;
    let at = super::text_of(bucket.location.add_restore_point(&cluster, "c").await);
    assert_eq!(cluster.node(1).metric("durahub_backup_gaps_total").await, 0.0);
    cluster.kill9(1);
    assert_eq!(bucket.location.restored(&["--at", &at]).await, "abc");
}
