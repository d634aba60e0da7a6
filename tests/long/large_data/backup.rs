//! Large backups: to a slow location beside a purge, and to a disk that others share.

use std::process::{Command, Stdio};

use durahub_cluster::GroupId;
use durahub_cluster::placement::partition_of;
use harness::actions::complete;
use harness::nodes::CLUSTER_LIMIT;
use harness::wait::{until, within_time};
use harness::{Program, TestServer, WorkerOptions};

use super::{command, run};

/// The backup reads this partition last. Its share of the memory for old values is 32 MiB.
const LAST_PARTITION: u32 = 15;

#[tokio::test(flavor = "multi_thread")]
async fn paused_backup_contains_what_a_purge_deletes_meanwhile() {
    let mut server =
        TestServer::start_with_args(&[&format!("--partitions={LAST_PARTITION}")]).await;
    let client = server.client();
    let program = Program::new().orchestrator("Archive", |_| vec![complete(1, "done")]);
    let _worker = program.run(&client, WorkerOptions::default());
    let ids = (0..).map(|number| format!("invoice-{number}"));
    let mut ids = ids.filter(|id| partition_of(1, id, LAST_PARTITION) == GroupId(LAST_PARTITION));
    let old: Vec<_> = ids.by_ref().take(120).collect();
    let new: Vec<_> = ids.take(80).collect();
    // LZ4 cannot shorten random text.
    let document: String = std::iter::repeat_with(fastrand::alphanumeric).take(512 << 10).collect();
    for id in &old {
        client.start(id, "Archive", &format!("{id}{document}")).await;
        client.output(id).await;
    }

    let location = tempfile::tempdir().unwrap();
    let mut backup = tokio::process::Command::from(command(&server, "backup --to"));
    backup.arg(location.path()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    backup.env("DURAHUB_ENDPOINT", crate::relay::start(server.addresses.grpc).await);
    let backup = backup.spawn().unwrap();
    let signal = |name| {
        run(Command::new("sh").args(["-c", &format!("kill -{name} {}", backup.id().unwrap())]))
    };
    until("the backup has begun", async || location.path().read_dir().unwrap().count() > 0).await;
    signal("STOP");
    run(&mut command(&server, "instance purge --all"));
    // The backup must skip these histories, which takes several responses.
    for id in &new {
        client.start(id, "Archive", &document[..200_000]).await;
        client.output(id).await;
    }
    until("the rows are deleted", async || server.metric("durahub_store_row_bytes").await < 20e6)
        .await;
    signal("CONT");
    let ended =
        within_time(CLUSTER_LIMIT, "the backup ends", backup.wait_with_output()).await.unwrap();
    let errors = String::from_utf8_lossy(&ended.stderr);
    assert!(ended.status.success(), "{errors}");

    server.terminate().await;
    std::fs::remove_dir_all(server.data_dir()).unwrap();
    run(command(&server, "restore --from")
        .arg(location.path())
        .arg("--data-dir")
        .arg(server.data_dir()));
    server.restart().await;
    let client = server.client();
    for id in &old {
        let input = client.get(id).await.and_then(|it| it.input).map(String::from);
        assert!(input == Some(format!("{id}{document}")), "{id} is lost: {errors}");
    }
    for id in &new {
        assert!(client.get(id).await.is_none(), "{id}");
    }
}

/// A large sync would keep the syncs of the Raft log waiting.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn backup_syncs_a_large_partition_in_small_parts() {
    let server = TestServer::start_with_args(&["--partitions=1"]).await;
    for number in 0..50 {
        let id = format!("invoice-{number}");
        server.client().start(&id, "Archive", harness::noise(&id, 512 << 10)).await;
    }
    let library = crate::preload::compile("large_data/sync_sizes.c");
    let location = tempfile::tempdir().unwrap();
    let printed =
        run(command(&server, "backup --to").arg(location.path()).env("LD_PRELOAD", &library));

    let mut sizes = vec![0_u64];
    sizes.extend(printed.lines().filter_map(|it| it.strip_prefix("synced ")?.parse::<u64>().ok()));
    let backup = location.path().read_dir().unwrap().next().unwrap().unwrap().path();
    let file_bytes = backup.join("partition-1.snapshot.gz").metadata().unwrap().len();
    assert!(
        file_bytes > 16 << 20 && sizes.last() == Some(&file_bytes),
        "{sizes:?} of {file_bytes}"
    );
    assert!(sizes.windows(2).all(|pair| pair[1] - pair[0] < 8 << 20), "{sizes:?}");
}
