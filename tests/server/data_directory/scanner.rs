//! On Windows, a program that reads a file can forbid others to change, replace or delete it.

use std::fs::File;
use std::os::windows::fs::OpenOptionsExt as _;

use harness::{TestServer, noise};

const WAITS: &str = "the node waits until another program closes a file";

fn scan(server: &TestServer, file: &str) -> File {
    const FILE_SHARE_READ: u32 = 1;
    let path = server.data_dir().join(file);
    File::options().read(true).share_mode(FILE_SHARE_READ).open(path).unwrap()
}

#[tokio::test]
async fn a_new_segment_of_the_log_waits_for_a_scanner() {
    let server = TestServer::start().await;
    let (client, manifest) = (server.client(), scan(&server, "log/manifest"));
    let fill_segment = async {
        for id in (0..12).map(|it| it.to_string()) {
            client.start(&id, "Order", noise(&id, 900_000)).await;
        }
    };
    tokio::join!(fill_segment, async {
        server.wait_for_log(WAITS).await;
        drop(manifest);
    });
}

#[tokio::test]
async fn a_start_waits_for_a_scanner() {
    let mut server = TestServer::start().await;
    server.client().start("a", "Order", "").await;
    for file in ["lock", "sled/shard-0.1/db"] {
        server.kill9();
        let open = scan(&server, file);
        server.launch();
        server.wait_for_log(WAITS).await;
        drop(open);
        server.wait_until_ready().await;
        assert!(server.client().get("a").await.is_some(), "{file}");
    }
}
