//! When rows move, and the ways on which they reach a new data directory.

use harness::actions::start_child;

use super::*;

const COLD_BYTES: &str = "durahub_store_cold_bytes";

#[tokio::test(flavor = "multi_thread")]
async fn rows_move_when_they_are_many_and_stay_readable_until_their_purge() {
    let mut server = TestServer::start_with_args(&["--partitions=2"]).await;
    let data = server.data_dir();
    run_orders(&server.client()).await;
    compact(&server, 1);
    assert_eq!(cold_files(&data), Vec::<PathBuf>::new(), "these rows are few");

    server.set_options(single_node(2));
    server.restart().await;
    compact(&server, 1);
    let file_bytes: u64 = cold_files(&data).iter().map(|it| it.metadata().unwrap().len()).sum();
    assert!(file_bytes > (ORDERS * INPUT_BYTES) as u64, "{file_bytes}");
    assert_eq!(server.metric(COLD_BYTES).await, file_bytes as f64);
    assert!(server.metric("durahub_store_size_bytes").await > file_bytes as f64);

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
    let mut options = single_node(2);
    // Smaller files would need more memory for their indexes.
    options.move_rows_after(1 << 20);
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
async fn restore_writes_cold_files() {
    let original = TestServer::start_with(single_node(2)).await;
    run_orders(&original.client()).await;
    compact(&original, 1);
    let backups = original.data_dir().with_file_name("backups").display().to_string();
    assert_succeeded(&durahub(&original, &["backup", "--to", &backups]));

    for (options, partitions) in [(single_node(2), None), (single_node(3), Some(3))] {
        let mut server = restore(&backups, options, partitions);
        let data = server.data_dir();
        assert_eq!(format_of(&data), 10);
        assert!(!files_with_input(&data, "order-0").is_empty());
        server.restart().await;
        assert_has_orders(&server.client()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_becomes_cold_files() {
    let mut cluster = prepare_cluster().await;
    // The orders are too few for a move of this size.
    cluster.options_mut(3).move_rows_after(32 << 20);
    cluster.start_members_balanced().await;
    get_orders_by_snapshot(&mut cluster, 3).await;
    assert!(has_cold_orders(&cluster, 3));
    assert_node_has_orders(&cluster, 3).await;
    assert_eq!(cluster.log_errors(), [""; 0]);
}

/// With the usual size of a move, the databases would fill the budget before their first one.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn node_with_little_memory_accepts_many_small_orders() {
    const COUNT: u32 = 80_000;
    let server = TestServer::start_with_args(&["--memory-budget=256MiB"]).await;
    let mut bench = Command::new(harness::binary());
    bench.args(["bench", "orders", "--task-hub=default", "--payload=500", "--concurrency=50"]);
    bench.arg(format!("--instances={COUNT}")).arg(format!("--endpoint={}", server.addresses.grpc));
    let ended = output_time(10 * CLUSTER_LIMIT, &mut bench);
    assert!(!server.log().contains("MEMORY IS LOW"), "the node has refused orders");
    assert_succeeded(&ended.unwrap());
    let count = durahub(&server, &["instance", "list", "--count"]).stdout;
    assert_eq!(String::from_utf8(count).unwrap().trim(), COUNT.to_string());
}

/// Connections may use three quarters of the limit, and the databases need a part of the rest.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_low_limit_keeps_few_cold_files_open() {
    let within = ["sh", "-c", r#"ulimit -n 512 && exec "$@""#, "sh"].map(String::from).into();
    let mut options = ServerOptions { within, ..Default::default() };
    options.move_rows_after(4 << 10);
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
