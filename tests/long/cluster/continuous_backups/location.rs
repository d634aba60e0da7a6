//! A location for backups, and the commands that read it.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, SystemTime};

use durahub_proto::wire::SignalEntityRequest;
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::server::ServerOptions;
use harness::wait::{output_time, until_time};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde_json::Value;
use tempfile::TempDir;
use tokio::time::sleep;

use crate::cluster::runbook::printed;

pub(super) struct Location {
    pub(super) text: String,
    /// The endpoint and the keys of a bucket.
    pub(super) variables: Vec<(String, String)>,
}

/// A directory for backups, on a drive that can fail.
pub(super) struct Drive {
    pub(super) location: Location,
    directory: TempDir,
}

impl Drive {
    /// During an outage of this drive, each call fails.
    pub(super) fn new() -> Drive {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("drive/backups");
        fs::create_dir_all(&path).unwrap();
        fs::write(directory.path().join("other"), "").unwrap();
        Drive {
            location: Location { text: path.display().to_string(), variables: Vec::new() },
            directory,
        }
    }

    /// During an outage, this drive looks like an empty directory.
    pub(super) fn with_mount_point() -> Drive {
        let drive = Drive::new();
        let other = drive.directory.path().join("other");
        fs::remove_file(&other).unwrap();
        fs::create_dir(other).unwrap();
        drive
    }

    pub(super) fn path(&self) -> PathBuf {
        self.location.text.clone().into()
    }

    /// Begins or ends an outage.
    pub(super) fn switch(&self) {
        let [drive, other] = ["drive", "other"].map(|name| self.directory.path().join(name));
        renameat_with(CWD, drive, CWD, other, RenameFlags::EXCHANGE).unwrap();
    }

    /// The names of the backups and chains that contain a text.
    pub(super) fn names(&self, part: &str) -> Vec<String> {
        let names = fs::read_dir(self.path()).unwrap().map(|it| it.unwrap().file_name());
        let names = names.map(|name| name.into_string().unwrap());
        Vec::from_iter(BTreeSet::from_iter(names.filter(|name| name.contains(part))))
    }
}

pub(super) fn text_of(time: SystemTime) -> String {
    humantime::format_rfc3339_millis(time).to_string()
}

impl Location {
    /// Makes a node store a restore point each second. These settings are variables, so that an argument can replace them.
    pub(super) fn set_up(&self, node: &mut ServerOptions) {
        node.env.push(("DURAHUB_BACKUP_TO".into(), self.text.clone()));
        node.env.push(("DURAHUB_BACKUP_CONTINUOUS".into(), "1s".into()));
        node.env.extend(self.variables.clone());
    }

    /// Returns a cluster for this location, and starts no node.
    pub(super) async fn prepare(&self, options: ClusterOptions) -> Cluster {
        let mut cluster = Cluster::prepare(options).await;
        (1..=options.members).for_each(|id| self.set_up(cluster.options_mut(id)));
        cluster
    }

    /// Like [`Location::prepare`], for a single node with further arguments.
    pub(super) async fn prepare_node(&self, args: &[&str]) -> Cluster {
        let mut cluster = self.prepare(ClusterOptions { members: 1, ..Default::default() }).await;
        cluster.add_args(args);
        cluster
    }

    /// Runs a command that can reach this location.
    pub(super) fn run(&self, args: &[&str]) -> Output {
        let mut command = Command::new(harness::binary());
        output_time(CLUSTER_LIMIT, command.args(args).envs(self.variables.clone())).unwrap()
    }

    /// The first and the last restore point of each time that can be restored.
    pub(super) fn periods(&self) -> Vec<(SystemTime, SystemTime)> {
        let output = self.run(&["backup", "list", "--output=json", "--from", &self.text]);
        printed(&output, 0);
        let backups: Vec<Value> = serde_json::from_slice(&output.stdout).unwrap();
        let time = |backup: &Value, field| {
            humantime::parse_rfc3339(backup["restorable"][field].as_str()?).ok()
        };
        let mut periods =
            Vec::from_iter(backups.iter().filter_map(|it| time(it, "from").zip(time(it, "until"))));
        periods.dedup();
        periods
    }

    /// Returns a stored restore point after now.
    pub(super) async fn next_restore_point(&self, cluster: &Cluster) -> SystemTime {
        self.next_restore_point_by(cluster, 1, 0).await
    }

    /// Like [`Location::next_restore_point`], with calls through a given node, and for a clock that is wrong by some seconds.
    pub(super) async fn next_restore_point_by(
        &self,
        cluster: &Cluster,
        node: u64,
        offset: i64,
    ) -> SystemTime {
        let now = match offset {
            0.. => SystemTime::now() + Duration::from_secs(offset.unsigned_abs()),
            _ => SystemTime::now() - Duration::from_secs(offset.unsigned_abs()),
        };
        // A restore point of another clock is hours away.
        let later = now + Duration::from_millis(1)..now + Duration::from_secs(600);
        until_time(CLUSTER_LIMIT, "a later restore point is stored", async || {
            // An idle cluster stores no restore point.
            let request = SignalEntityRequest {
                instance_id: "@noise@1".into(),
                name: "get".into(),
                request_id: fastrand::u64(..).to_string(),
                ..Default::default()
            };
            let _ = cluster.client(node).rpc().signal_entity(request).await;
            sleep(Duration::from_millis(200)).await;
            self.periods().last().map(|period| period.1).filter(|last| later.contains(last))
        })
        .await
    }

    /// Starts an instance, and returns a stored restore point that has it.
    pub(super) async fn add_restore_point(&self, cluster: &Cluster, id: &str) -> SystemTime {
        cluster.client(1).start(id, "Greet", "").await;
        self.next_restore_point(cluster).await
    }

    /// Restores into the directory of a single node, and does not start it. `args` can have another `--from`.
    pub(super) async fn try_restore(&self, args: &[&str]) -> (Cluster, Output) {
        let cluster = Cluster::prepare(ClusterOptions { members: 1, ..Default::default() }).await;
        let data = cluster.data(1);
        let mut line = vec!["restore", "--data-dir", data.to_str().unwrap()];
        if !args.contains(&"--from") {
            line.extend(["--from", &self.text]);
        }
        (cluster, self.run(&[&line, args].concat()))
    }

    /// Returns which of the instances `a` to `e` a restore has.
    pub(super) async fn restored(&self, args: &[&str]) -> String {
        let (mut cluster, output) = self.try_restore(args).await;
        printed(&output, 0);
        cluster.restart(1).await;
        let mut found = String::new();
        for id in ["a", "b", "c", "d", "e"] {
            found.extend(cluster.client(1).get(id).await.map(|_| id));
        }
        found
    }
}

/// The backups or chains among which a refused restore lets the user choose.
pub(super) fn choices(refusal: &str) -> Vec<String> {
    let words: Vec<_> = refusal.split(' ').collect();
    words.windows(2).filter(|pair| pair[1] == "(reaches").map(|pair| pair[0].to_owned()).collect()
}

/// The time that a restore has printed.
pub(super) fn reached(text: &str) -> SystemTime {
    let (time, _) = text.split_once("has reached ").unwrap().1.split_once(".\n").unwrap();
    humantime::parse_rfc3339(time).unwrap()
}
