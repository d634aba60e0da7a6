//! Searches in the data of older versions: before, during and after the build of the search index.

use harness::TestServer;
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::rest::Request;
use harness::server::previous_binary;
use harness::wait::until_time;
use serde_json::Value;

use super::{add_orders, command, run};

const INDEX: &str = "durahub_search_index_ratio";

/// Returns the matches from all pages.
async fn search(server: &TestServer, filter: &str) -> Vec<Value> {
    let mut found = Vec::new();
    let mut page = Some(String::new());
    while let Some(token) = page {
        let path = format!("/orchestrations?limit=100&page={token}&q={}", filter.replace(' ', "+"));
        let answer = Request::get(&path).send(server.addresses.http).await;
        assert_eq!(answer.status, 200, "{answer:?}");
        found.extend_from_slice(answer.body["items"].as_array().unwrap());
        page = answer.body["next"].as_str().map(str::to_owned);
    }
    found
}

/// Searches for some properties of a random order, and compares the result with the list of all orders.
async fn check_random_search(server: &TestServer, all: &[Value]) {
    let order = fastrand::choice(all).unwrap();
    let mut words = [
        ("name:", "/name"),
        ("tag:order=", "/tags/order"),
        ("tag:tenant=", "/tags/tenant"),
        ("tag:region=", "/tags/region"),
    ];
    fastrand::shuffle(&mut words);
    let words = &words[..2];
    let text = |path| order.pointer(path).unwrap().as_str().unwrap();
    let filter: Vec<_> = words.iter().map(|(word, path)| format!("{word}{}", text(path))).collect();
    let filter = filter.join(" ");
    let expected = all
        .iter()
        .filter(|it| words.iter().all(|(_, path)| it.pointer(path) == order.pointer(path)));
    assert!(search(server, &filter).await.iter().eq(expected), "{filter}");
}

fn format_of(server: &TestServer) -> Value {
    let identity = std::fs::read(server.data_dir().join("node")).unwrap();
    serde_json::from_slice::<Value>(&identity).unwrap()["format"].take()
}

/// Commit 5aba2fea has no search index. It has written this directory for `durahub bench orders --instances=600 --payload=10`.
#[tokio::test(flavor = "multi_thread")]
async fn directory_of_format_4_is_indexed_when_the_disk_has_space() {
    let mut server = TestServer::prepare(Default::default());
    server.unpack("tests/long/large_data/orders-5aba2fea.tar.xz");
    server.options_mut().args = vec!["--partitions=1".into(), "--storage-low-free=1024GiB".into()];
    server.restart().await;
    server.wait_for_log("the search index waits for more disk space").await;
    let all = search(&server, "").await;
    assert_eq!(all.len(), 600);
    check_random_search(&server, &all).await;
    assert_eq!(server.metric(INDEX).await, 0.0);
    server.terminate().await;

    server.options_mut().args.pop();
    server.restart().await;
    let server = &server;
    let is_complete = async || {
        check_random_search(server, &all).await;
        server.metric(INDEX).await == 1.0
    };
    until_time(CLUSTER_LIMIT, "the index is complete", is_complete).await;
    for _ in 0..30 {
        check_random_search(server, &all).await;
    }

    // Older versions would not find the new histories.
    until_time(CLUSTER_LIMIT, "the folder has the new format", async || format_of(server) == 10)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn index_and_custom_status_work_beside_the_previous_version() {
    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.options_mut(3).program = Some(previous_binary());
    cluster.start_members_balanced().await;
    // The old node reads each result from its own rows.
    add_orders(cluster.node(3), 200);
    let sleeping = search(cluster.node(3), "status:running").await;
    let count = run(&mut command(cluster.node(1), "instance list --count name:benchsubscription"));
    assert_eq!(count.trim(), sleeping.len().to_string());
    let all = search(cluster.node(1), "").await;
    for server in [1, 2, 3].map(|id| cluster.node(id)) {
        let is_upgraded = async || server.metric(INDEX).await == 1.0 && format_of(server) == 9;
        until_time(CLUSTER_LIMIT, "the node has the index", is_upgraded).await;
        assert_eq!(search(server, "tag:region=eu").await, all);
        assert_eq!(search(server, "custom:renewal").await, search(server, "status:running").await);
    }
    assert_eq!(cluster.log_errors(), [""; 0]);
}
