//! What the success of `durahub cluster compact` promises.

use harness::wait::until;

use super::*;

const PURGED: &str = "order-7";

/// All files below a directory that contain the input of [`PURGED`].
fn files_with_payload(path: &Path) -> Vec<PathBuf> {
    if let Ok(children) = path.read_dir() {
        return children.flat_map(|it| files_with_payload(&it.unwrap().path())).collect();
    }
    let part = &input(PURGED).into_bytes()[100..160];
    let has_payload = |bytes: Vec<u8>| bytes.windows(part.len()).any(|it| it == part);
    let is_found = !path.ends_with("reserve") && std::fs::read(path).is_ok_and(has_payload);
    is_found.then(|| path.to_owned()).into_iter().collect()
}

async fn purge_and_compact(server: &TestServer, node: u64) {
    compact(server, node);
    // The orders now exist in the log again, and in both kinds of rows.
    run_orders(&server.client()).await;
    assert!(files_with_payload(&server.data_dir()).len() > 1);
    assert_succeeded(&durahub(server, &["instance", "purge", PURGED]));
    compact(server, node);
    assert_eq!(files_with_payload(&server.data_dir()), Vec::<PathBuf>::new());
}

#[tokio::test(flavor = "multi_thread")]
async fn no_file_of_a_single_node_keeps_a_purged_payload() {
    let backups = tempfile::tempdir().unwrap();
    let mut with_archive = ServerOptions::default();
    with_archive.args.push(format!("--backup-to={}", backups.path().display()));
    with_archive.args.push("--backup-continuous=8s".to_owned());
    for options in [single_node(2), with_archive] {
        let mut server = TestServer::start_with(options).await;
        run_orders(&server.client()).await;
        purge_and_compact(&server, 1).await;
        // The last entries of an idle node are never archived.
        compact(&server, 1);
        server.kill9();
        server.restart().await;
        assert!(server.client().get("order-8").await.is_some());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_file_of_a_follower_keeps_a_purged_payload() {
    let mut cluster = prepare_cluster().await;
    cluster.start_members_balanced().await;
    run_orders(&cluster.client(1)).await;
    let follower = cluster.leader(1, 1).unwrap() % 3 + 1;
    purge_and_compact(cluster.node(follower), follower).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn command_fails_as_long_as_a_move_fails() {
    let server = TestServer::start_with(single_node(1)).await;
    assert_eq!(server.metric("durahub_store_failed_moves_total").await, 0.0);
    // Each copy begins in a directory with this name.
    let obstacle = server.data_dir().join("sled/next");
    std::fs::write(&obstacle, "a file").unwrap();
    let failed = durahub(&server, &["cluster", "compact"]);
    let error = String::from_utf8_lossy(&failed.stderr);
    assert_eq!(failed.status.code(), Some(4), "{error}");
    assert!(error.contains("node 1 may still have deleted data in its files, because"), "{error}");
    assert!(server.metric("durahub_store_failed_moves_total").await > 0.0);

    std::fs::remove_file(obstacle).unwrap();
    compact(&server, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn command_fails_on_a_node_that_may_have_missed_a_purge() {
    let mut cluster = prepare_cluster().await;
    cluster.start_members_balanced().await;
    [2, 3].into_iter().for_each(|id| cluster.kill9(id));
    let failed = cluster.run_command(1, &["compact", "1"]);
    let error = String::from_utf8_lossy(&failed.stderr);
    assert!(failed.status.code() == Some(4) && error.contains("has no leader"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn command_fails_if_the_node_restarts_between_two_looks() {
    let mut cluster = prepare_cluster().await;
    cluster.start_members_balanced().await;
    let mut command = Command::new(harness::binary());
    command.args(["cluster", "compact", "2", "--endpoint", &cluster.grpc(1)]);
    let command = command.stderr(std::process::Stdio::piped()).spawn().unwrap();
    until("node 2 compacts", async || cluster.status(1).await.nodes[1].compacting).await;
    let signal = |name: &str| {
        assert!(
            Command::new("kill")
                .args([name, &command.id().to_string()])
                .status()
                .unwrap()
                .success()
        );
    };
    signal("-STOP");
    cluster.kill9(2);
    cluster.restart(2).await;
    until("node 2 answers", async || cluster.status(1).await.nodes[1].reachable).await;
    signal("-CONT");
    assert!(!command.wait_with_output().unwrap().status.success());
}
