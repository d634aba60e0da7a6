//! Each small file of a single node is missing, empty, or has a flipped bit. The node must start with all its data.

use std::path::{Path, PathBuf};

use super::contents;
use harness::TestServer;
use harness::server::ServerOptions;
use harness::wait::until;

/// The names of all small files. A new kind of file must be added here.
const NAMES: [&str; 10] = [
    "conf",
    "lock",
    "log-ends",
    "manifest",
    "manifest.copy",
    "node",
    "node.copy",
    "reserve",
    "snap",
    "starts",
];

/// Restarts the server, and waits until the cluster has accepted and recorded this start.
async fn restart(server: &mut TestServer) {
    server.restart().await;
    server.wait_for_log("the cluster has recorded this start").await;
}

fn replace_directory(from: &Path, to: &Path) {
    let _ = std::fs::remove_dir_all(to);
    harness::platform::copy_directory(from, to);
}

/// The name of a file, without the number in the name of sled's snapshots.
fn kind(file: &Path) -> &str {
    let name = file.file_name().unwrap().to_str().unwrap();
    if name.starts_with("snap.") { "snap" } else { name }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn single_node_recovers_from_the_loss_of_any_small_file() {
    let args = ["--partitions=1", "--log-level=info,durahub_cluster::node::registration=debug"];
    let options = ServerOptions { args: args.map(String::from).into(), ..Default::default() };
    let mut server = TestServer::start_with(options).await;
    // The large inputs make the node purge its log, and delete its first segment.
    let input = "x".repeat(500_000);
    for number in 0..24 {
        server.client().start(&format!("i{number}"), "Greet", &input).await;
        if number == 2 {
            restart(&mut server).await;
        }
    }
    let (data, intact) = (server.data_dir(), server.data_dir().with_file_name("intact"));
    until("a segment is deleted", async || !data.join(super::SEGMENT).exists()).await;
    server.terminate().await;
    replace_directory(&data, &intact);

    let is_small = |file: &PathBuf| kind(file) != "db" && !kind(file).ends_with(".segment");
    let files: Vec<_> = contents(&data).into_iter().filter(|(file, _)| is_small(file)).collect();
    let kinds: std::collections::BTreeSet<_> = files.iter().map(|(file, _)| kind(file)).collect();
    assert!(kinds.into_iter().eq(NAMES), "{:?}", files.iter().map(|it| &it.0).collect::<Vec<_>>());
    for (file, bytes) in &files {
        let places = [1, bytes.len() / 2, bytes.len().saturating_sub(3)];
        let flipped = places.into_iter().filter(|at| *at < bytes.len()).map(|at| {
            let mut bytes = bytes.clone();
            bytes[at] ^= 1;
            (format!("has a flipped bit in byte {at}"), Some(bytes))
        });
        let lost = [("is missing".to_owned(), None), ("is empty".to_owned(), Some(Vec::new()))];
        for (damage, content) in lost.into_iter().chain(flipped) {
            println!("{} {damage}", file.display());
            replace_directory(&intact, &data);
            content
                .map_or_else(|| std::fs::remove_file(file), |it| std::fs::write(file, it))
                .unwrap();
            restart(&mut server).await;
            for id in ["i0", "i23"] {
                let state = server.client().get(id).await.unwrap();
                assert!(state.input.is_some_and(|it| it.as_str() == input));
            }
            server.kill9();
        }
    }
}
