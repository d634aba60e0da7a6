//! Continuous backups beside kills, changes of leaders and outages of the location. The commands come from
//! `docs/continuous-backups.md`.
//!
//! `DURAHUB_ARCHIVE_FAULTS` is the number of faults in the random test (default 4), and `DURAHUB_ARCHIVE_MOMENTS` the number
//! of moments that it restores (default 3). `DURAHUB_ARCHIVE_SEED` fixes the choice of both.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use harness::history_checker::accounts::Account;
use harness::history_checker::calls::{Gateways, channel};
use harness::history_checker::pace::Pace;
use harness::history_checker::recorded_history::RecordedHistory;
use harness::history_checker::{transfer_model, worker};
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::server::previous_binary;
use harness::wait::{output_time, until_time};
use parking_lot::Mutex;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde_json::Value;
use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::repartition::{balances, finish_all_work, list};
use super::runbook::{printed, runbook};
use super::setting;

/// A folder for backups, on a drive that can fail.
struct Location(TempDir);

impl Location {
    fn new() -> Location {
        let location = Location(tempfile::tempdir().unwrap());
        fs::create_dir_all(location.path()).unwrap();
        fs::write(location.0.path().join("other"), "").unwrap();
        location
    }

    fn path(&self) -> PathBuf {
        self.0.path().join("drive/backups")
    }

    /// Begins or ends an outage, in which a file has the place of the drive.
    fn switch(&self) {
        let [drive, other] = ["drive", "other"].map(|name| self.0.path().join(name));
        renameat_with(CWD, drive, CWD, other, RenameFlags::EXCHANGE).unwrap();
    }

    fn args(&self) -> [String; 2] {
        [format!("--backup-to={}", self.path().display()), "--backup-continuous=1s".into()]
    }

    /// The first and the last moment of each time that can be restored.
    fn periods(&self) -> Vec<(SystemTime, SystemTime)> {
        let mut command = Command::new(harness::binary());
        command.args(["backup", "list", "--output=json", "--from"]).arg(self.path());
        let output = output_time(CLUSTER_LIMIT, &mut command).unwrap();
        let backups: Vec<Value> = serde_json::from_str(&printed(&output, 0)).unwrap();
        let time = |backup: &Value, field| {
            humantime::parse_rfc3339(backup["restorable"][field].as_str()?).ok()
        };
        let periods = backups.iter().filter_map(|it| time(it, "from").zip(time(it, "until")));
        Vec::from_iter(BTreeSet::from_iter(periods))
    }

    /// Returns a stored moment after now.
    async fn next_moment(&self, cluster: &Cluster) -> SystemTime {
        let now = SystemTime::now();
        until_time(CLUSTER_LIMIT, "a later moment is stored", async || {
            // An idle cluster stores no moment.
            let request = durahub_proto::wire::SignalEntityRequest {
                instance_id: "@noise@1".into(),
                name: "get".into(),
                request_id: fastrand::u64(..).to_string(),
                ..Default::default()
            };
            let _ = cluster.client(1).rpc().signal_entity(request).await;
            sleep(Duration::from_millis(200)).await;
            self.periods().last().map(|period| period.1).filter(|last| *last > now)
        })
        .await
    }
}

async fn prepare(location: &Location, members: u64) -> Cluster {
    let mut cluster = Cluster::prepare(ClusterOptions { members, ..Default::default() }).await;
    cluster.add_args(&location.args().each_ref().map(String::as_str));
    cluster
}

/// Starts a single node with the last moment up to a time, or with the newest one. Returns it, and the time of this moment.
async fn restore(location: &Location, at: Option<SystemTime>) -> (Cluster, SystemTime) {
    let mut cluster = Cluster::prepare(ClusterOptions { members: 1, ..Default::default() }).await;
    let (from, data) = (location.path(), cluster.data(1));
    let time = at.map(|at| humantime::format_rfc3339_millis(at).to_string()).unwrap_or_default();
    let variables =
        [("LOCATION", from.to_str().unwrap()), ("DATA", data.to_str().unwrap()), ("TIME", &time)];
    let heading = if at.is_some() { "After a wrong purge" } else { "After a lost disk" };
    let text = printed(&runbook(heading, &variables), 0);
    let reached = text.split_once("has reached ").unwrap().1.split_once(".\n").unwrap().0;
    cluster.restart(1).await;
    (cluster, humantime::parse_rfc3339(reached).unwrap())
}

fn workers(cluster: &Cluster, history: &Arc<RecordedHistory>) -> JoinSet<()> {
    let worker =
        |id| worker::run(channel(&cluster.grpc(id)), history.clone(), fastrand::Rng::new());
    cluster.running().into_iter().map(worker).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_moment_has_the_right_sum_and_all_calls_before_it() {
    let seed = setting("DURAHUB_ARCHIVE_SEED", fastrand::u64(..1_000_000));
    eprintln!("DURAHUB_ARCHIVE_SEED={seed}");
    let mut random = fastrand::Rng::with_seed(seed);
    let location = Location::new();
    let mut cluster = prepare(&location, 3).await;
    cluster.add_args(&["--backup-every=8s", "--backup-keep=1000"]);
    cluster.start_nodes(1..=3).await;
    location.next_moment(&cluster).await;

    let (gateways, history) =
        (Arc::<Gateways>::default(), Arc::new(RecordedHistory::for_cluster()));
    (1..=3).for_each(|id| gateways.add(id, channel(&cluster.grpc(id))));
    let mut load = workers(&cluster, &history);
    for number in 0..3 {
        let (gateways, history, random) = (gateways.clone(), history.clone(), random.fork());
        load.spawn(async move {
            transfer_model::serve(&gateways, &history, &Pace::default(), random, (number, 250))
                .await;
        });
    }
    // Each sample has the calls that were acknowledged before its time.
    let samples = Arc::new(Mutex::new(Vec::new()));
    let (sampled, source) = (samples.clone(), history.clone());
    load.spawn(async move {
        loop {
            sampled.lock().push((source.transfer_model.acknowledged(), SystemTime::now()));
            sleep(Duration::from_millis(20)).await;
        }
    });
    until_time(CLUSTER_LIMIT, "money is paid in", async || history.transfer_model.count().0 > 5)
        .await;
    let first = location.next_moment(&cluster).await;

    let mut faults: Vec<_> = (0..setting("DURAHUB_ARCHIVE_FAULTS", 4)).map(|it| it % 4).collect();
    random.shuffle(&mut faults);
    for fault in faults {
        inject(fault, &mut cluster, &location, &mut random).await;
        sleep(Duration::from_millis(random.u64(..1500))).await;
    }
    let last = location.next_moment(&cluster).await;
    load.shutdown().await;
    (1..=3).for_each(|id| cluster.kill9(id));
    assert_eq!(cluster.log_errors(), [""; 0]);
    assert_eq!(location.periods().len(), 1, "no fault may cause a gap");

    let samples = samples.lock().clone();
    for number in 0..setting("DURAHUB_ARCHIVE_MOMENTS", 3) {
        let at =
            (number > 0).then(|| first + last.duration_since(first).unwrap().mul_f64(random.f64()));
        let (restored, reached) = restore(&location, at).await;
        assert!(at.map_or(reached >= last, |at| (first..=at).contains(&reached)));
        let (acknowledged, _) = samples.iter().rfind(|(_, time)| *time <= reached).unwrap();
        check_moment(&restored, acknowledged).await;
    }
}

async fn inject(
    fault: u64,
    cluster: &mut Cluster,
    location: &Location,
    random: &mut fastrand::Rng,
) {
    let node = random.u64(1..=3);
    let pause = Duration::from_millis(random.u64(200..2500));
    match fault {
        0 | 1 => {
            let archiver = cluster.leader(node, 0).filter(|_| fault == 0);
            let node = archiver.unwrap_or(node);
            cluster.kill9(node);
            sleep(pause).await;
            cluster.restart(node).await;
        }
        2 => {
            for partition in [0, random.u32(1..=4)] {
                cluster.run_command(
                    node,
                    &["transfer-leader", &partition.to_string(), &node.to_string()],
                );
            }
        }
        _ => {
            // Another node must finish the file that the outage has stopped.
            location.switch();
            sleep(pause).await;
            cluster.run_command(node, &["transfer-leader", "0", &node.to_string()]);
            location.switch();
        }
    }
}

async fn check_moment(restored: &Cluster, acknowledged: &[String]) {
    let client = restored.client(1);
    let history = Arc::new(RecordedHistory::for_cluster());
    let _workers = workers(restored, &history);
    until_time(CLUSTER_LIMIT, "all acknowledged calls are there", async || {
        let accounts = balances(&client).await.into_values().filter_map(|it| Account::read(&it));
        let mut found: BTreeSet<_> = accounts.flat_map(|it| it.done.into_keys()).collect();
        found.extend(list(&client).await.into_iter().map(|it| it.instance_id));
        acknowledged.iter().find(|id| !found.contains(*id)).map_or(Ok(()), Err)
    })
    .await;
    finish_all_work(&client).await;
    assert_eq!(history.violations(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_another_moment_is_refused() {
    let location = Location::new();
    let mut cluster = prepare(&location, 1).await;
    cluster.restart(1).await;
    location.next_moment(&cluster).await;
    cluster.client(1).start("a", "Greet", "").await;
    let first = location.next_moment(&cluster).await;
    cluster.client(1).start("b", "Greet", "").await;
    let second = location.next_moment(&cluster).await;

    let mut cluster = Cluster::prepare(ClusterOptions::default()).await;
    cluster.add_args(&["--backup-restore-from", location.path().to_str().unwrap()]);
    assert!(cluster.start_refused(1).await.1.contains("must restore the same moment"));
    for (id, at) in [(1, first), (2, first), (3, second)] {
        let at = humantime::format_rfc3339_millis(at);
        cluster.options_mut(id).args.push(format!("--backup-restore-at={at}"));
    }
    cluster.start_nodes(1..=2).await;
    let (_, log) = cluster.start_refused(3).await;
    assert!(log.contains("belongs to cluster"), "{log}");
    cluster
        .wait_for_status(1, "each partition has a leader", |it| {
            it.groups.iter().all(|it| it.leader.is_some())
        })
        .await;
    assert!(cluster.client(2).get("a").await.is_some());
    assert!(cluster.client(2).get("b").await.is_none());
}

/// Adds to the log of one partition, and hardly to its rows.
async fn write_megabytes(cluster: &Cluster, count: usize) {
    let client = cluster.client(1);
    if client.get("ended").await.is_none() {
        client.start("ended", "Greet", "").await;
        client.terminate("ended", "").await;
        client.wait("ended").await;
    }
    let input: String = std::iter::repeat_with(fastrand::alphanumeric).take(1_000_000).collect();
    for _ in 0..count {
        client.raise("ended", "large", &input).await;
    }
}

/// Without an archive, a single node purges its log after 2 MiB.
#[tokio::test(flavor = "multi_thread")]
async fn log_waits_for_a_lost_location_across_a_restart() {
    let location = Location::new();
    let mut cluster = prepare(&location, 1).await;
    cluster.restart(1).await;
    location.next_moment(&cluster).await;
    location.switch();
    write_megabytes(&cluster, 6).await;
    cluster.kill9(1);
    cluster.restart(1).await;
    write_megabytes(&cluster, 6).await;
    let age = async || cluster.node(1).metric("durahub_backup_moment_age_seconds").await;
    until_time(CLUSTER_LIMIT, "the metric shows the outage", async || age().await >= 3.0).await;
    location.switch();
    location.next_moment(&cluster).await;
    assert_eq!(location.periods().len(), 1);
    assert!(restore(&location, None).await.0.client(1).get("ended").await.is_some());
}

#[tokio::test(flavor = "multi_thread")]
async fn long_outage_ends_in_a_gap_and_not_in_a_full_disk() {
    let location = Location::new();
    let mut cluster = prepare(&location, 1).await;
    cluster.add_args(&["--backup-keep=1"]);
    cluster.restart(1).await;
    let before = location.next_moment(&cluster).await;
    location.switch();
    write_megabytes(&cluster, 750).await;
    let files = fs::read_dir(cluster.data(1).join("log")).unwrap();
    let bytes: u64 = files.filter_map(|it| Some(it.ok()?.metadata().ok()?.len())).sum();
    assert!(bytes < 640 << 20, "the log has {bytes} bytes");
    location.switch();
    location.next_moment(&cluster).await;
    assert_eq!(cluster.node(1).metric("durahub_backup_gaps_total").await, 1.0);
    assert_eq!(location.periods().len(), 2);
    assert!(restore(&location, None).await.0.client(1).get("ended").await.is_some());
    assert!(restore(&location, Some(before)).await.0.client(1).get("ended").await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "run it with: tests/run-with-tools previous_version"]
async fn archive_goes_on_beside_the_previous_version() {
    let location = Location::new();
    let mut cluster = prepare(&location, 3).await;
    cluster.options_mut(3).program = Some(previous_binary());
    cluster.start_members_balanced().await;
    cluster.client(1).start("mixed", "Order", "").await;
    let mixed = location.next_moment(&cluster).await;
    // After a rollback, the previous version must read these files.
    let mut command = Command::new(previous_binary());
    command.args(["backup", "verify", "--from"]).arg(location.path());
    printed(&output_time(CLUSTER_LIMIT, &mut command).unwrap(), 0);

    cluster.terminate(3).await;
    cluster.options_mut(3).program = None;
    cluster.restart(3).await;
    cluster.client(1).start("upgraded", "Order", "").await;
    location.next_moment(&cluster).await;
    assert_eq!(cluster.log_errors(), [""; 0]);

    let (earlier, _) = restore(&location, Some(mixed)).await;
    assert!(earlier.client(1).get("mixed").await.is_some());
    assert!(earlier.client(1).get("upgraded").await.is_none());
    assert!(restore(&location, None).await.0.client(1).get("upgraded").await.is_some());
}
