//! The random test of the archive: payments run beside faults, and afterwards each listed time must restore.
//!
//! `DURAHUB_ARCHIVE_FAULTS` is the number of faults (default: one of each kind), and `DURAHUB_ARCHIVE_MOMENTS` the number of
//! restore points whose content the test checks (default 3). `TEST_SEEDS` fixes the choice of both.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use harness::history_checker::accounts::Account;
use harness::history_checker::calls::{Gateways, channel};
use harness::history_checker::pace::Pace;
use harness::history_checker::recorded_history::RecordedHistory;
use harness::history_checker::{transfer_model, worker};
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::wait::until_time;
use parking_lot::Mutex;
use tempfile::NamedTempFile;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::bucket::{Bucket, empty_listing, error};
use super::chains::{new_key, set_key};
use super::location::{choices, reached, text_of};
use super::{STORED, count_in_logs, wait_for_backups};
use crate::cluster::machine::{HOUR, Machine};
use crate::cluster::repartition::{balances, finish_all_work, list};
use crate::cluster::runbook::printed;
use crate::cluster::setting;

const EVERY_SECONDS: u64 = 8;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    KillOfArchiver,
    Kill,
    NewLeaders,
    Outage,
    WrongAnswers,
    ClockJump,
    NewKey,
    Join,
}

impl Fault {
    const ALL: [Fault; 8] = [
        Fault::KillOfArchiver,
        Fault::Kill,
        Fault::NewLeaders,
        Fault::Outage,
        Fault::WrongAnswers,
        Fault::ClockJump,
        Fault::NewKey,
        Fault::Join,
    ];

    /// The most full backups that this fault can add to the regular ones.
    fn further_backups(self) -> u64 {
        match self {
            // A new leader can begin a backup while the old one ends its own.
            Fault::KillOfArchiver
            | Fault::Kill
            | Fault::NewLeaders
            | Fault::Outage
            | Fault::Join => 1,
            Fault::WrongAnswers => 2,
            // Each change of the clock, and each new leader during the restarts.
            Fault::ClockJump | Fault::NewKey => 4,
        }
    }
}

/// The cluster and everything around it.
struct World {
    cluster: Cluster,
    bucket: Bucket,
    machine: Machine,
    /// The argument with the present public key.
    key: Option<String>,
    secret_keys: String,
    random: fastrand::Rng,
}

impl World {
    /// Starts three empty nodes in a random order. The last one may come after the first backup.
    async fn start(mut random: fastrand::Rng) -> World {
        let bucket = Bucket::start();
        let cluster =
            Cluster::prepare(ClusterOptions { early_moves: true, ..Default::default() }).await;
        let machine = Machine::of(&mut Default::default());
        let mut order = [1, 2, 3];
        random.shuffle(&mut order);
        let secret_keys = new_key().1;
        let mut world = World { cluster, bucket, machine, key: None, secret_keys, random };
        for id in order {
            if id == order[2] && world.random.bool() {
                wait_for_backups(&world.cluster, 1).await;
            }
            world.set_up(id);
            world.cluster.launch(id);
        }
        for id in order {
            world.cluster.wait_until_ready(id).await;
        }
        world
    }

    fn set_up(&mut self, id: u64) {
        let node = self.cluster.options_mut(id);
        self.bucket.location.set_up(node);
        self.machine.host(node);
        node.args.extend([format!("--backup-every={EVERY_SECONDS}s"), "--backup-keep=1000".into()]);
        node.args.extend(self.key.clone());
    }

    async fn inject(&mut self, fault: Fault) {
        let node = self.random.u64(1..=3);
        let pause = Duration::from_millis(self.random.u64(200..2500));
        let lead = |cluster: &Cluster, partition: u32| {
            cluster
                .run_command(node, &["transfer-leader", &partition.to_string(), &node.to_string()]);
        };
        match fault {
            Fault::KillOfArchiver | Fault::Kill => {
                let archiver =
                    self.cluster.leader(node, 0).filter(|_| fault == Fault::KillOfArchiver);
                let node = archiver.unwrap_or(node);
                self.cluster.kill9(node);
                sleep(pause).await;
                self.cluster.restart(node).await;
            }
            Fault::NewLeaders => {
                lead(&self.cluster, 0);
                lead(&self.cluster, self.random.u32(1..=4));
            }
            Fault::Outage | Fault::WrongAnswers => {
                let has_empty_listings = self.random.bool();
                self.bucket.fail(move |method, key| match method {
                    _ if fault == Fault::Outage => Some(error(403, "AccessDenied")),
                    "GET" => Some(error(404, "NoSuchKey")),
                    "LIST" if has_empty_listings && key != "backups/" => Some(empty_listing()),
                    _ => None,
                });
                sleep(pause).await;
                // Another node must finish the file that the fault has stopped.
                lead(&self.cluster, 0);
                self.bucket.heal();
            }
            Fault::ClockJump => {
                self.machine.set_clock(if self.random.bool() { 2 * HOUR } else { -2 * HOUR });
                sleep(pause).await;
                self.machine.set_clock(0);
            }
            Fault::NewKey => {
                let (key, secret) = new_key();
                self.secret_keys += &secret;
                for id in self.cluster.running() {
                    set_key(&mut self.cluster.options_mut(id).args, &key);
                    self.cluster.kill9(id);
                    self.cluster.restart(id).await;
                }
                self.key = Some(key);
            }
            Fault::Join => {
                let id = self.cluster.running().len() as u64 + 1;
                self.cluster.prepare_join(id).await;
                self.set_up(id);
                self.cluster.restart(id).await;
            }
        }
    }

    /// Restores each state that fits a time. Returns the nodes, which do not run yet, and the times that they have reached.
    async fn restore(&self, at: Option<SystemTime>) -> Vec<(Cluster, SystemTime)> {
        let location = &self.bucket.location;
        let key_file = NamedTempFile::new().unwrap();
        fs::write(&key_file, &self.secret_keys).unwrap();
        let time = at.map(text_of);
        let mut args = vec!["--secret-key-file", key_file.path().to_str().unwrap()];
        args.extend(time.iter().flat_map(|time| ["--at", time]));

        let (cluster, output) = location.try_restore(&args).await;
        if output.status.success() {
            return vec![(cluster, reached(&printed(&output, 0)))];
        }
        let refusal = printed(&output, 1);
        assert!(at.is_some() && refusal.contains("several states fit this time"), "{refusal}");
        let mut restored = Vec::new();
        for backup in choices(&refusal) {
            let (cluster, output) =
                location.try_restore(&[&args[..], &["--from", &backup]].concat()).await;
            restored.push((cluster, reached(&printed(&output, 0))));
        }
        restored
    }
}

fn workers(cluster: &Cluster, history: &Arc<RecordedHistory>) -> JoinSet<()> {
    let worker =
        |id| worker::run(channel(&cluster.grpc(id)), history.clone(), fastrand::Rng::new());
    cluster.running().into_iter().map(worker).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_restore_point_has_the_right_sum_and_all_calls_before_it() {
    let seed = test_seeds::one().unwrap_or_else(|| fastrand::u64(..1_000_000));
    eprintln!("TEST_SEEDS={seed}");
    let mut random = fastrand::Rng::with_seed(seed);
    let began = Instant::now();
    let mut world = World::start(random.fork()).await;
    let cluster = &world.cluster;
    let location = &world.bucket.location;
    location.next_restore_point(cluster).await;

    let (gateways, history) =
        (Arc::<Gateways>::default(), Arc::new(RecordedHistory::for_cluster()));
    (1..=3).for_each(|id| gateways.add(id, channel(&cluster.grpc(id))));
    let mut load = workers(cluster, &history);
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
    let first = location.next_restore_point(cluster).await;

    let count = setting("DURAHUB_ARCHIVE_FAULTS", Fault::ALL.len() as u64);
    let mut faults: Vec<_> = Fault::ALL.into_iter().cycle().take(count as usize).collect();
    random.shuffle(&mut faults);
    eprintln!("{faults:?}");
    for fault in &faults {
        world.inject(*fault).await;
        sleep(Duration::from_millis(random.u64(..1500))).await;
    }
    let last = world.bucket.location.next_restore_point(&world.cluster).await;
    load.shutdown().await;
    let backups = count_in_logs(&world.cluster, STORED) as u64;
    let regular_backups = 1 + began.elapsed().as_secs() / EVERY_SECONDS;
    world.cluster.running().into_iter().for_each(|id| world.cluster.kill9(id));
    assert_eq!(world.cluster.log_errors(), [""; 0]);
    let further_backups: u64 = faults.iter().map(|fault| fault.further_backups()).sum();
    assert!(backups <= regular_backups + further_backups, "{backups} full backups");
    let number = |key: &String| key.split('_').nth(1).unwrap().to_owned();
    assert_eq!(world.bucket.keys("").iter().map(number).collect::<BTreeSet<_>>().len(), 1);

    let periods = world.bucket.location.periods();
    let jumps = faults.iter().filter(|fault| **fault == Fault::ClockJump).count();
    assert!(periods.len() <= 1 + jumps, "only a clock may cause a gap: {periods:?}");
    for time in periods.iter().flat_map(|(from, until)| [*from, *until]) {
        let states = world.restore(Some(time)).await;
        assert!(states.iter().any(|(_, reached)| *reached == time), "{}", text_of(time));
    }

    let samples = samples.lock().clone();
    for number in 0..setting("DURAHUB_ARCHIVE_MOMENTS", 3) {
        let at =
            (number > 0).then(|| first + last.duration_since(first).unwrap().mul_f64(random.f64()));
        // The state with the latest time is that of the right clock.
        let states = world.restore(at).await;
        let (mut restored, reached) =
            states.into_iter().max_by_key(|(_, reached)| *reached).unwrap();
        assert!(at.map_or(reached >= last, |at| (first..=at).contains(&reached)));
        let (acknowledged, _) = samples.iter().rfind(|(_, time)| *time <= reached).unwrap();
        restored.restart(1).await;
        check_restore_point(&restored, acknowledged).await;
    }
}

async fn check_restore_point(restored: &Cluster, acknowledged: &[String]) {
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
