//! Turning the setting on and off, and the ways on which rows reach a new data directory.

use harness::actions::start_child;
use harness::server::previous_binary;
use harness::wait::{until, until_time};

use super::*;

const COLD_BYTES: &str = "durahub_store_cold_bytes";

fn plain() -> ServerOptions {
    without_setting(single_node(2))
}

#[tokio::test(flavor = "multi_thread")]
async fn existing_rows_move_and_stay_readable_until_their_purge() {
    let mut server = TestServer::start_with(plain()).await;
    let data = server.data_dir();
    run_orders(&server.client()).await;
    compact(&server, 1);
    assert_eq!((format_of(&data), cold_files(&data)), (10, Vec::new()));

    server.set_options(single_node(2));
    server.restart().await;
    compact(&server, 1);
    let file_bytes: u64 = cold_files(&data).iter().map(|it| it.metadata().unwrap().len()).sum();
    assert!(file_bytes > (ORDERS * INPUT_BYTES) as u64, "{file_bytes}");
    assert_eq!(server.metric(COLD_BYTES).await, file_bytes as f64);
    assert!(server.metric("durahub_store_size_bytes").await > file_bytes as f64);

    server.set_options(plain());
    server.restart().await;
    assert_has_orders(&server.client()).await;
    assert_succeeded(&durahub(&server, &["instance", "purge", "--all"]));
    compact(&server, 1);
    assert_eq!(cold_files(&data), Vec::<PathBuf>::new());
    server.restart().await;
    assert!(server.client().get("order-0").await.is_none());
    assert_eq!(server.metric(COLD_BYTES).await, 0.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn ended_children_need_no_memory() {
    const CHILDREN: i32 = 1000;
    let mut options = plain();
    options.use_cold_rows(32 << 20);
    let server = TestServer::start_with(options).await;
    let program = Program::new().orchestrator("Child", |_| vec![complete(1, "")]).orchestrator(
        "Parent",
        |history| match (1..=CHILDREN).all(|it| history.result(it).is_some()) {
            true => vec![complete(CHILDREN + 1, "")],
            false => (1..=CHILDREN)
                .map(|it| start_child(it, &format!("child-{it}"), "Child", ""))
                .collect(),
        },
    );
    let client = server.client();
    let _worker = program.run(&client, WorkerOptions::default());
    client.start("parent", "Parent", "").await;
    client.output("parent").await;
    compact(&server, 1);
    // One key in the database counts as 48 bytes.
    let bytes = server.metric("durahub_store_memory_bytes").await;
    assert!(bytes < f64::from(24 * CHILDREN), "{bytes}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_writes_cold_files_only_with_the_setting() {
    let original = TestServer::start_with(single_node(2)).await;
    run_orders(&original.client()).await;
    compact(&original, 1);
    let backups = original.data_dir().with_file_name("backups").display().to_string();
    assert_succeeded(&durahub(&original, &["backup", "--to", &backups]));

    for (options, partitions, is_cold) in
        [(single_node(2), None, true), (single_node(3), Some(3), true), (plain(), None, false)]
    {
        let mut server = restore(&backups, options, partitions);
        let data = server.data_dir();
        assert_eq!(format_of(&data), 10);
        assert_eq!(!files_with_input(&data, "order-0").is_empty(), is_cold);
        server.restart().await;
        assert_has_orders(&server.client()).await;
    }
}

/// Runs the orders while a node is down, and until the others have purged the entries that it lacks.
async fn get_orders_by_snapshot(cluster: &mut Cluster, id: u64) {
    cluster.terminate(id).await;
    let others = cluster.running();
    run_orders(&cluster.client(others[0])).await;
    let status = cluster.status(others[0]).await;
    let applied = status.groups[1].replicas.iter().filter_map(|it| it.applied_index).min();
    for other in others {
        let has_purged = async || {
            compact(cluster.node(other), other);
            cluster.purged_index(other, 1) >= applied
        };
        until_time(CLUSTER_LIMIT, "the log is purged", has_purged).await;
    }
    cluster.restart(id).await;
    until_time(CLUSTER_LIMIT, "the node has a snapshot", async || cluster.snapshots(id) > 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_becomes_cold_files_only_on_a_node_with_the_setting() {
    let mut cluster = prepare_cluster().await;
    *cluster.options_mut(2) = without_setting(cluster.options_mut(2).clone());
    cluster.start_members_balanced().await;
    for id in 1..=3 {
        until("the folder has the new format", async || format_of(&cluster.data(id)) == 10).await;
    }
    for (id, has_cold_files) in [(2, false), (3, true)] {
        get_orders_by_snapshot(&mut cluster, id).await;
        assert_eq!(!files_with_input(&cluster.data(id), "order-0").is_empty(), has_cold_files);
    }
    assert_node_has_orders(&cluster, 3).await;
    assert_eq!(cluster.log_errors(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn rows_move_beside_the_previous_version_and_survive_a_rollback() {
    let mut cluster = prepare_cluster().await;
    cluster.options_mut(3).program = Some(previous_binary());
    cluster.start_members_balanced().await;
    for id in 1..=3 {
        until("the folder has format 9", async || format_of(&cluster.data(id)) == 9).await;
    }

    // Node 1 gets its rows from a snapshot, and node 2 from its log.
    get_orders_by_snapshot(&mut cluster, 1).await;
    for id in [1, 2] {
        compact(cluster.node(id), id);
        assert!(!files_with_input(&cluster.data(id), "order-0").is_empty(), "node {id}");
    }

    // Node 1 is rolled back, and then all nodes are upgraded.
    for (id, program) in [(1, Some(previous_binary())), (3, None), (1, None)] {
        cluster.terminate(id).await;
        cluster.options_mut(id).program = program;
        cluster.restart(id).await;
        assert_has_orders(&cluster.client(id)).await;
    }
}

/// Connections may use three quarters of the limit, and the databases need a part of the rest.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_low_limit_keeps_few_cold_files_open() {
    let within = ["sh", "-c", r#"ulimit -n 512 && exec "$@""#, "sh"].map(String::from).into();
    let mut options = ServerOptions { within, ..Default::default() };
    options.use_cold_rows(4 << 10);
    let server = TestServer::start_with(options).await;
    run_orders(&server.client()).await;
    compact(&server, 1);
    assert_has_orders(&server.client()).await;

    let files = cold_files(&server.data_dir());
    let descriptors = std::fs::read_dir(format!("/proc/{}/fd", server.pid())).unwrap();
    let targets = descriptors.filter_map(|it| std::fs::read_link(it.ok()?.path()).ok());
    let open = targets.filter(|path| files.contains(path)).count();
    assert!(files.len() > 128 && (1..64).contains(&open), "{open} of {} are open", files.len());
}
