//! Backup, restore and the recovery from a lost majority. The commands come from `docs/backups.md`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use durahub_proto::wire::OrchestrationStatus;
use durahub_proto::wire::history_event::EventType;

use crate::cluster::runbook::{printed, runbook};
use harness::actions::{complete, create_timer, schedule_task, start_child};
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::program::Running;
use harness::wait::{output_time, until_time, within_time};
use harness::{Client, Program, WorkerOptions};

const CHILDREN: i32 = 3;

pub(super) fn only_backup(location: &Path) -> PathBuf {
    let backups: Vec<_> = location.read_dir().unwrap().map(|it| it.unwrap().path()).collect();
    assert_eq!(backups.len(), 1, "{backups:?}");
    backups[0].clone()
}

/// `Parent` starts children in other partitions, and waits for them and for a timer. So messages are always on their way.
fn worker(client: &Client) -> Running {
    Program::new()
        .orchestrator("Parent", |history| {
            let child = |id| {
                start_child(id, &format!("{}.{id}", history.input()), "Child", &id.to_string())
            };
            let results: Option<Vec<_>> = (1..=CHILDREN).map(|id| history.result(id)).collect();
            match results {
                None => (1..=CHILDREN).map(child).collect(),
                Some(_) if !history.fired(9) => vec![create_timer(9, Duration::from_millis(300))],
                Some(results) => {
                    vec![complete(10, &results.into_iter().flatten().collect::<String>())]
                }
            }
        })
        .orchestrator("Child", |history| match history.result(1) {
            None => vec![schedule_task(1, "Echo", history.input())],
            Some(result) => vec![complete(2, &result.expect("Echo never fails"))],
        })
        .activity("Echo", |input| Ok(input.to_owned()))
        .run(client, WorkerOptions::default())
}

async fn start_parent(client: &Client, number: u64) {
    let id = format!("parent-{number}");
    client.start(&id, "Parent", &id).await;
}

/// Checks that the parents below `acknowledged` exist, and that all existing parents complete. Returns their number.
async fn check_parents(client: &Client, acknowledged: u64) -> u64 {
    let mut count = 0;
    while client.get(&format!("parent-{count}")).await.is_some() {
        count += 1;
    }
    assert!(count >= acknowledged, "only {count} of {acknowledged} instances were restored");
    // The starts were sent one after the other, so one moment has no gap.
    for later in count..count + 10 {
        assert!(client.get(&format!("parent-{later}")).await.is_none(), "a gap at {count}");
    }
    let running = worker(client);
    start_parent(client, count).await;
    for id in (0..=count).map(|number| format!("parent-{number}")) {
        assert_eq!(client.output(&id).await, "123", "{id}");
        let events = client.history(&id).await.into_iter().filter_map(|event| event.event_type);
        let results =
            events.filter(|it| matches!(it, EventType::SubOrchestrationInstanceCompleted(_)));
        assert_eq!(results.count(), CHILDREN as usize, "{id}");
    }
    running.stop().await;
    count
}

/// Restores a backup into the new processes from the number `first` on, and starts them as a cluster.
async fn restore(cluster: &mut Cluster, first: u64, members: u64, backup: &Path) {
    cluster.add_cluster(first, members).await;
    for id in first..first + members {
        let (data, args) = (cluster.data(id), &cluster.node(id).options().args);
        let variables = [
            ("BACKUP", backup.to_str().unwrap()),
            ("DATA", data.to_str().unwrap()),
            ("ID", &args[1]),
            ("MEMBERS", &args[3]),
        ];
        let text = printed(&runbook("Restore a backup", &variables), 0);
        assert!(text.contains("and with --partitions 4"), "{text}");
    }
    cluster.start_nodes(first..=first + members - 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_under_load_is_restored_into_one_node_and_into_three() {
    let mut cluster = Cluster::start().await;
    let location = tempfile::tempdir().unwrap();
    let running = worker(&cluster.client(1));
    let (client, started) = (cluster.client(2), Arc::new(AtomicU64::new(0)));
    let counter = Arc::clone(&started);
    let load = tokio::spawn(async move {
        for number in 0.. {
            start_parent(&client, number).await;
            counter.store(number + 1, Ordering::SeqCst);
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
    });
    assert_eq!(until_started(&cluster, &started).await, "123");
    let (acknowledged, history) =
        (started.load(Ordering::SeqCst), cluster.client(1).history("parent-0").await);
    let endpoint = format!("http://{}", cluster.grpc(3));
    let variables =
        [("DURAHUB_ENDPOINT", &*endpoint), ("LOCATION", location.path().to_str().unwrap())];
    printed(&runbook("Store a backup", &variables), 0);
    let backup = only_backup(location.path());
    assert!(!load.is_finished(), "a start has failed during the backup");
    load.abort();
    running.stop().await;
    (1..=3).for_each(|id| cluster.kill9(id));
    assert_eq!(cluster.log_errors(), [""; 0]);

    restore(&mut cluster, 4, 1, location.path()).await;
    let last = format!("parent-{}", acknowledged - 1);
    assert_eq!(cluster.client(4).history("parent-0").await, history);
    assert!(cluster.client(4).get(&last).await.is_some());
    let count = check_parents(&cluster.client(4), acknowledged).await;
    cluster.kill9(4);

    restore(&mut cluster, 5, 3, &backup).await;
    // The new cluster has its own replicas, so it survives the loss of a node.
    cluster.kill9(5);
    cluster.restart(5).await;
    assert_eq!(check_parents(&cluster.client(6), acknowledged).await, count);
    assert_eq!(cluster.client(7).status(&last).await, OrchestrationStatus::Completed);
}

/// Waits until the load has started some parents. Returns the output of the first one.
async fn until_started(cluster: &Cluster, started: &AtomicU64) -> String {
    let has_started = async || started.load(Ordering::SeqCst) >= 30;
    until_time(CLUSTER_LIMIT, "the load has started 30 instances", has_started).await;
    cluster.client(1).output("parent-0").await
}

#[tokio::test(flavor = "multi_thread")]
async fn remaining_node_of_three_becomes_a_new_cluster() {
    let mut cluster = Cluster::start().await;
    let location = tempfile::tempdir().unwrap();
    // Without node 3, every acknowledged start is in the log of node 1.
    cluster.terminate(3).await;
    for number in 0..20 {
        start_parent(&cluster.client(2), number).await;
    }
    (1..=2).for_each(|id| cluster.kill9(id));
    cluster.launch(1);
    let endpoint = format!("http://{}", cluster.grpc(1));
    let answers = async || cluster.try_status(1).await;
    until_time(CLUSTER_LIMIT, "node 1 answers operators", answers).await;

    let to = location.path().to_str().unwrap();
    let variables = [("DURAHUB_ENDPOINT", &*endpoint), ("LOCATION", to)];
    let text = printed(&runbook("Store a backup", &variables), 5);
    assert!(text.contains("durahub cluster recover"), "{text}");
    let text = printed(&runbook("A lost majority", &variables), 2);
    assert_eq!(text.matches(" may be lost\n").count(), 5, "{text}");
    assert!(text.contains("count as lost: 2, 3\n") && text.contains("add --yes"), "{text}");
    assert_eq!(location.path().read_dir().unwrap().count(), 0);

    let text = printed(&cluster.run_command(1, &["recover", "--to", to, "--yes"]), 0);
    let (_, backup) = text.trim_end().rsplit_once("durahub restore --from ").unwrap();
    cluster.kill9(1);
    restore(&mut cluster, 4, 1, Path::new(backup)).await;
    assert_eq!(check_parents(&cluster.client(4), 20).await, 20);
}

/// Different rows under the same log index would make the replicas diverge.
#[tokio::test(flavor = "multi_thread")]
async fn node_with_another_backup_is_refused() {
    let mut cluster =
        Cluster::start_with_options(ClusterOptions { members: 1, ..Default::default() }).await;
    let locations = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let endpoint = format!("http://{}", cluster.grpc(1));
    for (number, location) in (0..).zip(&locations) {
        start_parent(&cluster.client(1), number).await;
        let variables =
            [("DURAHUB_ENDPOINT", &*endpoint), ("LOCATION", location.path().to_str().unwrap())];
        printed(&runbook("Store a backup", &variables), 0);
    }
    cluster.kill9(1);
    cluster.add_cluster(2, 3).await;
    let data = cluster.data(2);
    let variables = [
        ("BACKUP", locations[0].path().to_str().unwrap()),
        ("DATA", data.to_str().unwrap()),
        ("ID", "1"),
        ("MEMBERS", &cluster.node(2).options().args[3]),
    ];
    assert!(printed(&runbook("Restore a backup", &variables), 1).contains("name one backup"));
    for (id, location) in [(2, &locations[0]), (3, &locations[0]), (4, &locations[1])] {
        let setting = format!("--backup-restore-from={}", only_backup(location.path()).display());
        cluster.options_mut(id).args.push(setting);
    }
    cluster.launch(2);
    cluster.restart(3).await;
    let (code, log) = cluster.start_refused(4).await;
    assert!(code != Some(0) && log.contains("belongs to cluster"), "{code:?}: {log}");
    assert_eq!(check_parents(&cluster.client(3), 1).await, 1);
}

/// The id of a cluster comes from its addresses, so the empty cluster has the id of the lost one.
#[tokio::test(flavor = "multi_thread")]
async fn empty_cluster_at_the_same_addresses_keeps_the_backups_of_the_lost_one() {
    let mut cluster =
        Cluster::prepare(ClusterOptions { partitions: 1, ..Default::default() }).await;
    let location = tempfile::tempdir().unwrap();
    let complete_backups = || {
        let directories = location.path().read_dir().unwrap().map(|it| it.unwrap().path());
        directories.filter(|it| it.join("SHA256SUMS").exists()).collect::<BTreeSet<_>>()
    };
    let to = format!("--backup-to={}", location.path().display());
    cluster.add_args(&[&to, "--backup-every=1s", "--backup-keep=2"]);
    let mut earlier = BTreeSet::new();
    for _ in 0..2 {
        (1..=3).for_each(|id| cluster.launch(id));
        let mut seen = BTreeSet::new();
        let has_stored_four = || {
            seen.extend(complete_backups().difference(&earlier).cloned());
            std::future::ready(seen.len() >= 4)
        };
        until_time(CLUSTER_LIMIT, "the cluster has stored four backups", has_stored_four).await;
        for id in 1..=3 {
            cluster.kill9(id);
            std::fs::remove_dir_all(cluster.data(id)).unwrap();
        }
        assert!(complete_backups().is_superset(&earlier), "{earlier:?}");
        earlier = complete_backups();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_starts_again_after_a_node_is_killed_or_paused() {
    let mut cluster = Cluster::start().await;
    // With these inputs, a backup takes some seconds.
    let input: String = std::iter::repeat_with(fastrand::alphanumeric).take(500_000).collect();
    for number in 0..60 {
        cluster.client(1).start(&format!("large-{number}"), "Wait", &input).await;
    }
    // The command connects to the node that it names, and the lost node leads the last partition.
    for (signal, is_endpoint) in [("KILL", false), ("STOP", false), ("KILL", true)] {
        cluster.wait_until_balanced(3).await;
        let lost = cluster.leader(1, 4).unwrap();
        let endpoint = &cluster.grpc(if is_endpoint { lost } else { lost % 3 + 1 });
        let location = tempfile::tempdir().unwrap();
        let mut command = tokio::process::Command::new(harness::binary());
        command.args(["backup", "--endpoint", endpoint, "--to"]).arg(location.path());
        let backup = tokio::spawn(command.kill_on_drop(true).output());
        let has_begun = async || location.path().read_dir().unwrap().next().is_some();
        until_time(CLUSTER_LIMIT, "the backup begins", has_begun).await;
        cluster.signal(lost, signal);
        if is_endpoint {
            cluster.kill9(lost);
            cluster.restart(lost).await;
        }
        let output = within_time(CLUSTER_LIMIT, "the backup ends", backup).await.unwrap().unwrap();
        let text = printed(&output, 0);
        assert!(text.contains("the backup starts again") && text.contains("is stored"), "{text}");
        if !is_endpoint {
            cluster.kill9(lost);
            cluster.restart(lost).await;
        }
        let mut verify = std::process::Command::new(harness::binary());
        verify.args(["backup", "verify", "--from"]).arg(only_backup(location.path()));
        printed(&output_time(CLUSTER_LIMIT, &mut verify).unwrap(), 0);
    }
}
