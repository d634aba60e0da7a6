//! Each real worker meets each fault under load. All work must end in time, and nothing may run twice that the table in
//! `docs/reference/workers.md` does not name.
//!
//! `tests/run-with-tools workers::faults` runs the whole table. With `FAULT_TIMES=default`, the server
//! has its default settings, and the export takes five minutes.
//!
//! Each worker has two orchestrations. `load` runs short steps one after the other, and `report` runs one long export,
//! whose name has no known run. Each ends when a file of its name exists in the directory `SIGNALS`.

use std::process::Command;
use std::time::{Duration, SystemTime};

use durahub_proto::wire::{HistoryEvent, OrchestrationStatus};
use harness::Client;
use harness::nodes::{CLUSTER_LIMIT, Cluster, ClusterOptions};
use harness::wait::{until, until_time};
use tokio::time::sleep;

use super::processes::Workers;
use super::relay::Relay;
use super::tokens::Issuer;
use crate::sdks::{Sdk, provider_worker};

const LOADS: [&str; 5] = ["load-0", "load-1", "load-2", "load-3", "load-4"];
const TOKEN_SECONDS: u64 = 8;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Worker {
    Python,
    JavaScript,
    Java,
    Go,
    Dotnet,
    Provider,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    CutConnection,
    /// The other two nodes pause until a completion has failed.
    FailedCompletion,
    GracefulStop,
    KilledWorker,
    /// The node with the worker's stream.
    KilledNode,
    ExpiredToken,
}

/// The work that a fault may repeat, once.
#[derive(Clone, Copy, PartialEq)]
enum Repeated {
    Nothing,
    /// Steps whose results were lost. The export runs once.
    LostResults,
    Running,
}

/// The table of the manual.
fn repeated(worker: Worker, fault: Fault) -> Repeated {
    use Worker::{Dotnet, Go, Java, JavaScript, Provider, Python};
    match (fault, worker) {
        (Fault::ExpiredToken, _)
        | (Fault::CutConnection, Provider)
        | (Fault::GracefulStop, Python | JavaScript | Provider) => Repeated::Nothing,
        (Fault::CutConnection | Fault::KilledNode, Python | Dotnet | Provider) => {
            Repeated::LostResults
        }
        (Fault::CutConnection | Fault::KilledNode, JavaScript | Java | Go)
        | (Fault::GracefulStop, Java | Go | Dotnet)
        | (Fault::FailedCompletion | Fault::KilledWorker, _) => Repeated::Running,
    }
}

struct Times {
    server_args: &'static [&'static str],
    /// The value of `overdue_after` with these arguments.
    overdue: Duration,
    /// For how long the export goes on after the fault. It outlasts the grace period and the overdue time.
    export: Duration,
    /// The load must continue within this time.
    recovery: Duration,
}

fn times() -> Times {
    match std::env::var("FAULT_TIMES").as_deref() {
        Ok("default") => Times {
            server_args: &[],
            overdue: Duration::from_secs(60),
            export: Duration::from_secs(300),
            recovery: Duration::from_secs(75),
        },
        // The SDKs need seconds to connect again, and no setting scales that down.
        _ => Times {
            server_args: &[
                "--overdue-after=3s",
                "--redelivery-grace=6s",
                "--orchestrator-lease=5s",
            ],
            overdue: Duration::from_secs(3),
            export: Duration::from_secs(9),
            recovery: CLUSTER_LIMIT,
        },
    }
}

impl Worker {
    pub(super) fn command(self) -> Command {
        let script = |sdk: Sdk, file: &str| {
            sdk.install();
            sdk.command(format!("../../workers/{file}"))
        };
        let program = |sdk: Sdk| {
            sdk.install();
            sdk.programs()
        };
        let mut command = match self {
            Worker::Python => return script(Sdk::python(), "worker.py"),
            Worker::JavaScript => return script(Sdk::javascript(), "worker.mjs"),
            Worker::Java => program(Sdk::java()),
            Worker::Go => program(Sdk::go()),
            Worker::Dotnet => program(Sdk::dotnet()),
            Worker::Provider => provider_worker(),
        };
        command.arg("--worker");
        command
    }
}

/// One cell of the table.
struct Cell {
    worker: Worker,
    workers: Workers,
    signals: tempfile::TempDir,
    issuer: Option<Issuer>,
    relay: Relay,
    client: Client,
    cluster: Cluster,
}

impl Cell {
    async fn start(worker: Worker, fault: Fault) -> Cell {
        let members =
            if matches!(fault, Fault::FailedCompletion | Fault::KilledNode) { 3 } else { 1 };
        let mut cluster = Cluster::prepare(ClusterOptions { members, ..Default::default() }).await;
        let issuer = (fault == Fault::ExpiredToken).then(|| Issuer::start(TOKEN_SECONDS));
        cluster
            .log_also("durahub_runtime::dispatch::lease_copies=trace,durahub_runtime::dispatch::completion=debug");
        cluster.add_args(times().server_args);
        cluster.options_mut(1).args.extend(issuer.iter().flat_map(Issuer::server_args));
        match members {
            1 => cluster.restart(1).await,
            _ => cluster.start_members_balanced().await,
        }
        let relay = Relay::start((1..=members).map(|id| cluster.grpc(id)).collect()).await;
        let client = cluster.client(members);
        Cell {
            worker,
            workers: Workers::new(&relay.address, None),
            signals: tempfile::tempdir().unwrap(),
            client: issuer
                .as_ref()
                .map_or_else(|| client.clone(), |it| client.with_token(&it.lasting_token)),
            issuer,
            relay,
            cluster,
        }
    }

    async fn start_worker(&mut self) -> usize {
        let mut command = self.worker.command();
        command.arg(&self.relay.address).args(self.issuer.as_ref().map(Issuer::token_file));
        command.env("SIGNALS", self.signals.path());
        self.workers.spawn(command).await
    }

    async fn start_load(&self) {
        for id in LOADS {
            self.client.start(id, "load", "null").await;
        }
    }

    async fn start_export(&self) {
        self.client.start("report", "report", "null").await;
        until_time(CLUSTER_LIMIT, "the export runs", async || self.count_runs("export") > 0).await;
    }

    /// A new leader would send the export again if it had no copy of its lease.
    async fn wait_until_export_is_copied(&self) {
        for id in 2..=self.cluster.options.members {
            let has_copy = async || {
                let copies = self.cluster.node(id).log_lines("received a copy of leases");
                copies.iter().any(|line| line["instances"].as_str().unwrap().contains("report"))
            };
            until_time(CLUSTER_LIMIT, format!("node {id} knows the export"), has_copy).await;
        }
    }

    fn let_end(&self, what: &str) {
        std::fs::write(self.signals.path().join(what), "").unwrap();
    }

    fn count_runs(&self, prefix: &str) -> usize {
        self.workers.runs().iter().filter(|run| run.starts_with(prefix)).count()
    }

    /// Waits until each orchestration of the load has run further steps.
    async fn expect_progress(&self) {
        let before = LOADS.map(|id| self.count_runs(id));
        let stalled = async || {
            let stalled =
                LOADS.iter().zip(before).find(|(id, runs)| self.count_runs(id) < runs + 5);
            stalled.map_or(Ok(()), |(id, _)| Err(format!("{id} has stalled")))
        };
        until_time(times().recovery, "the load continues", stalled).await;
    }

    async fn fail_completion(&self) {
        [2, 3].into_iter().for_each(|id| self.cluster.signal(id, "STOP"));
        self.let_end("export");
        let has_failed = async || {
            let calls = r#"durahub_requests_total{rpc="CompleteActivityTask""#;
            let metrics = self.cluster.metrics(1).await;
            metrics.lines().any(|it| it.starts_with(calls) && !it.contains(r#"code="OK""#))
        };
        until_time(CLUSTER_LIMIT, "a completion fails", has_failed).await;
        [2, 3].into_iter().for_each(|id| self.cluster.signal(id, "CONT"));
    }

    /// Afterwards, the load and the export have begun.
    async fn cause(&mut self, fault: Fault) {
        let victim = self.start_worker().await;
        if fault == Fault::ExpiredToken {
            // Only a quiet worker has an expired token, because each completion brings a new one.
            self.start_export().await;
            sleep(Duration::from_secs(TOKEN_SECONDS + 1)).await;
            return self.start_load().await;
        }
        self.start_load().await;
        self.expect_progress().await;
        self.start_export().await;
        self.wait_until_export_is_copied().await;
        if matches!(fault, Fault::GracefulStop | Fault::KilledWorker) {
            self.start_worker().await;
        }
        match fault {
            Fault::CutConnection => self.relay.cut(),
            Fault::FailedCompletion => self.fail_completion().await,
            Fault::GracefulStop => self.workers.stop(victim),
            Fault::KilledWorker => self.workers.kill(victim),
            Fault::KilledNode => self.cluster.kill9(1),
            Fault::ExpiredToken => {}
        }
    }

    async fn expect_completed(&self, id: &str) {
        let has_ended = async || self.client.get(id).await.unwrap().completed_timestamp.is_some();
        until_time(times().recovery, format!("{id} ends"), has_ended).await;
        assert_eq!(self.client.status(id).await, OrchestrationStatus::Completed, "{id}");
    }

    /// The steps of an orchestration that were overdue, and whose two runs have both returned a result.
    ///
    /// On a busy machine, a step in doubt can take longer than `overdue_after`, and the server must then send it again.
    /// A step that runs again because its result was lost does not count.
    async fn count_overdue_steps(&self, id: &str) -> usize {
        let history = self.client.history(id).await;
        let time = |event: &HistoryEvent| SystemTime::try_from(event.timestamp.unwrap()).unwrap();
        let long_steps =
            history.windows(2).filter(|it| time(&it[1]) >= time(&it[0]) + times().overdue);
        let second_results = (1..=self.cluster.options.members)
            .flat_map(|node| self.cluster.node(node).log_lines("ignored the completion"))
            .filter(|line| line["instance"] == id && line["kind"] == "Activity");
        long_steps.count().min(second_results.count())
    }

    async fn check_repetitions(&self, allowed: Repeated) {
        let runs = self.workers.runs();
        let repeated: Vec<_> =
            runs.windows(2).filter(|it| it[0] == it[1]).map(|it| &it[0]).collect();
        println!("repeated: {repeated:?}");
        let count = |prefix| repeated.iter().filter(|run| run.starts_with(prefix)).count();
        assert!(count("export") <= usize::from(allowed == Repeated::Running), "{repeated:?}");
        for id in LOADS {
            let by_fault = usize::from(allowed != Repeated::Nothing);
            // The second result of an overdue step can follow the end of its orchestration.
            let is_explained = async || count(id) <= by_fault + self.count_overdue_steps(id).await;
            until(format!("each repeated step of {id} has a reason"), is_explained).await;
        }
    }
}

async fn check(worker: Worker, fault: Fault) {
    // An installation must not count for the time limits of a running cluster.
    worker.command();
    let mut cell = Cell::start(worker, fault).await;
    cell.cause(fault).await;
    // A Java worker runs one item at a time. A Go worker gets no work while its token is expired.
    let waits_for_export =
        worker == Worker::Java || (worker, fault) == (Worker::Go, Fault::ExpiredToken);
    let export = sleep(times().export);
    if !waits_for_export {
        cell.expect_progress().await;
    }
    export.await;
    cell.let_end("export");
    cell.expect_progress().await;
    cell.let_end("load");
    for id in LOADS.into_iter().chain(["report"]) {
        cell.expect_completed(id).await;
    }
    cell.check_repetitions(repeated(worker, fault)).await;
}

macro_rules! row {
    ($row:ident, $worker:ident) => {
        mod $row {
            use super::{Fault, Worker, check};
            row!(@cell cut_connection, $worker, CutConnection);
            row!(@cell graceful_stop, $worker, GracefulStop);
            row!(@cell failed_completion, $worker, FailedCompletion);
            row!(@cell killed_worker, $worker, KilledWorker);
            row!(@cell killed_node, $worker, KilledNode);
            row!(@cell expired_token, $worker, ExpiredToken);
        }
    };
    (@cell $name:ident, $worker:ident, $fault:ident) => {
        #[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            check(Worker::$worker, Fault::$fault).await;
        }
    };
}

row!(python, Python);
row!(javascript, JavaScript);
row!(java, Java);
row!(go, Go);
row!(dotnet, Dotnet);
row!(provider, Provider);
