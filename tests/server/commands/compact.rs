//! `durahub cluster compact`, and the sizes and the commit in `durahub cluster status`.

use super::{greeter, run};
use harness::TestServer;

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn compact_returns_the_space_of_purged_instances_at_once() {
    let server = TestServer::start().await;
    let (client, _worker) = (server.client(), greeter(&server));
    for number in 0..40 {
        let id = client.start(&format!("i{number}"), "Greet", harness::noise("", 200_000)).await;
        client.output(&id).await;
    }
    let sizes_after_compaction = async || {
        let text = run(&server, &["cluster", "compact"]).await.code(0).out;
        assert!(text.starts_with("node 1: the files had "), "{text}");
        let status = run(&server, &["cluster", "status", "--output", "json"]).await.code(0).json();
        ["rowBytes", "storeBytes"].map(|field| status["nodes"][0][field].as_u64().unwrap())
    };
    let [rows, files] = sizes_after_compaction().await;
    assert!(40 * 200_000 < rows && rows < files, "{rows} bytes of rows, {files} of files");
    assert_eq!(server.metric("durahub_store_row_bytes").await, rows as f64);

    run(&server, &["instance", "purge", "--all"]).await.code(0);
    let [few_rows, small_files] = sizes_after_compaction().await;
    assert!(few_rows < rows / 100 && small_files + rows < files, "{few_rows}, {small_files}");
    let refused = run(&server, &["cluster", "compact", "7"]).await.code(4);
    assert!(refused.err.contains("there is no node 7"), "{refused:?}");
}

#[tokio::test]
async fn version_and_status_name_the_commit_of_a_checkout() {
    let server = TestServer::start().await;
    let status = run(&server, &["cluster", "status", "--output", "json"]).await.code(0).json();
    let commit = status["nodes"][0]["commit"].as_str().unwrap();
    let version = run(&server, &["--version"]).await.code(0).out;
    assert!(version.starts_with(concat!("durahub ", env!("CARGO_PKG_VERSION"))), "{version}");
    if std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(".git").exists() {
        assert!(commit.len() == 7 && version.ends_with(&format!(" ({commit})\n")), "{version}");
    }
}
