//! Health: whether this node is ready for work, and if not, why.
//!
//! A node has a fixed list of named checks. Each check passes, or fails with a reason. The node is *starting* until all
//! checks have passed at the same time. After that it is *ready* while all checks pass, and *unready* while one fails,
//! for example without a quorum. A node that was asked to stop is *draining*, even if all checks pass. Modules report
//! their checks with [`Health::pass`] and [`Health::fail`]. The HTTP probes, the gRPC health service and the metrics
//! read the result.
//!
//! A node is alive as long as its process responds, so liveness is no part of this module. The quorum must never be a
//! condition for liveness. Otherwise an orchestrator such as Kubernetes would restart the remaining nodes of a cluster
//! that has just lost one.

use std::fmt;
use std::sync::Arc;

use tokio::sync::watch;

use crate::telemetry::metrics as names;

/// Readiness of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// The node is starting: its checks have not all passed yet.
    Starting,
    /// All checks pass, and the node accepts work.
    Ready,
    /// A check fails on a node that was ready before.
    Unready,
    /// The node was asked to stop. It finishes running work and accepts no new work.
    Draining,
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Phase::Starting => "starting",
            Phase::Ready => "ready",
            Phase::Unready => "unready",
            Phase::Draining => "draining",
        })
    }
}

/// Last result of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// Name of the check, such as `storage`.
    pub name: &'static str,
    /// Reason why the check fails. `None` if it passes.
    pub problem: Option<String>,
    /// Warning of a check that passes, for operators. Example: some partitions have no leader.
    pub warning: Option<String>,
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.problem, &self.warning) {
            (Some(problem), _) => f.write_str(problem),
            (None, Some(warning)) => write!(f, "ok, but {warning}"),
            (None, None) => f.write_str("ok"),
        }
    }
}

/// Health of a node at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// Readiness of the node.
    pub phase: Phase,
    /// Results of all checks, in the order of [`Health::new`].
    pub checks: Vec<Check>,
}

/// Problem of a check that has no result yet.
pub const STARTING: &str = "starting";

impl Report {
    /// Returns the problem of the first failing check, for example missing nodes. Ignores checks that have no result
    /// yet.
    pub fn obstacle(&self) -> Option<String> {
        let mut problems = self.checks.iter().filter_map(|check| check.problem.as_ref());
        problems.find(|problem| *problem != STARTING).cloned()
    }
}

/// Health of this node. Clones share it.
#[derive(Clone, Debug)]
pub struct Health {
    state: Arc<watch::Sender<Report>>,
}

impl Health {
    /// Creates the health of a starting node with the names of its checks. Without any checks, the node is ready at
    /// once.
    #[must_use]
    pub fn new(checks: &[&'static str]) -> Health {
        let check =
            |name: &&'static str| Check { name, problem: Some(STARTING.to_owned()), warning: None };
        let phase = if checks.is_empty() { Phase::Ready } else { Phase::Starting };
        let report = Report { phase, checks: checks.iter().map(check).collect() };
        Health { state: Arc::new(watch::Sender::new(report)) }
    }

    /// Reports that a check passes. An unknown name is an error in the binary: debug builds panic, release builds
    /// ignore it.
    pub fn pass(&self, name: &'static str) {
        self.set(name, None, None);
    }

    /// Reports that a check passes, with a warning for operators. Unknown names are handled as in [`Health::pass`].
    pub fn warn(&self, name: &'static str, warning: impl Into<String>) {
        self.set(name, None, Some(warning.into()));
    }

    /// Reports that a check fails. Operators see the reason. Unknown names are handled as in [`Health::pass`].
    pub fn fail(&self, name: &'static str, reason: impl Into<String>) {
        self.set(name, Some(reason.into()), None);
    }

    /// Reports that the node was asked to stop. The readiness never changes after that.
    pub fn drain(&self) {
        self.change(|report| report.phase = Phase::Draining);
    }

    /// Returns the current health.
    #[must_use]
    pub fn report(&self) -> Report {
        self.state.borrow().clone()
    }

    /// Returns the current readiness.
    #[must_use]
    pub fn phase(&self) -> Phase {
        self.state.borrow().phase
    }

    /// Returns a receiver of the current health and its changes.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<Report> {
        self.state.subscribe()
    }

    fn set(&self, name: &'static str, problem: Option<String>, warning: Option<String>) {
        self.change(|report| {
            let check = report.checks.iter_mut().find(|check| check.name == name);
            debug_assert!(check.is_some(), "no health check is named {name}");
            let Some(check) = check else { return };
            (check.problem, check.warning) = (problem, warning);
            let all_pass = report.checks.iter().all(|check| check.problem.is_none());
            report.phase = match report.phase {
                Phase::Draining => Phase::Draining,
                _ if all_pass => Phase::Ready,
                Phase::Starting => Phase::Starting,
                Phase::Ready | Phase::Unready => Phase::Unready,
            };
        });
    }

    /// Applies a change. If the health has changed, all receivers are notified. If the readiness has changed, it is
    /// also logged and set in the metrics.
    fn change(&self, change: impl FnOnce(&mut Report)) {
        self.state.send_if_modified(|report| {
            let before = report.clone();
            change(report);
            if before.phase != report.phase {
                let (phase, problems) = (report.phase, problems(report));
                match before.phase {
                    // `debug` is enough here, because the banner already announces that the node is ready.
                    Phase::Starting => {
                        tracing::debug!(%phase, %problems, "node readiness has changed")
                    }
                    _ => tracing::info!(%phase, %problems, "node readiness has changed"),
                }
                metrics::gauge!(names::READY).set(if report.phase == Phase::Ready {
                    1.0
                } else {
                    0.0
                });
            }
            before != *report
        });
    }
}

/// Returns the failing checks and their reasons on one line.
fn problems(report: &Report) -> String {
    let describe =
        |check: &Check| check.problem.as_ref().map(|problem| format!("{}: {problem}", check.name));
    report.checks.iter().filter_map(describe).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_ready_when_all_checks_pass_and_unready_when_one_fails_later() {
        let health = Health::new(&["storage", "partitions"]);
        assert_eq!(health.phase(), Phase::Starting);
        health.pass("storage");
        health.fail("partitions", "3 of 8 have no leader");
        assert_eq!(health.phase(), Phase::Starting);
        assert_eq!(problems(&health.report()), "partitions: 3 of 8 have no leader");
        health.pass("partitions");
        assert_eq!(health.phase(), Phase::Ready);
        health.fail("storage", "disk full");
        assert_eq!(health.phase(), Phase::Unready);
        health.pass("storage");
        assert_eq!(health.phase(), Phase::Ready);
    }

    #[test]
    fn a_warning_is_shown_and_leaves_the_node_ready() {
        let health = Health::new(&["partitions"]);
        health.warn("partitions", "partition 3 has no leader");
        assert_eq!(health.phase(), Phase::Ready);
        assert_eq!(health.report().checks[0].to_string(), "ok, but partition 3 has no leader");
        health.pass("partitions");
        assert_eq!(health.report().checks[0].to_string(), "ok");
    }

    #[test]
    fn a_draining_node_is_never_ready_again() {
        let health = Health::new(&["storage"]);
        health.drain();
        health.pass("storage");
        assert_eq!(health.phase(), Phase::Draining);
    }

    #[test]
    fn receivers_are_notified_only_of_changes() {
        let health = Health::new(&["storage"]);
        let mut changes = health.subscribe();
        health.fail("storage", "starting");
        assert!(!changes.has_changed().unwrap());
        health.pass("storage");
        assert!(changes.has_changed().unwrap());
        assert_eq!(changes.borrow_and_update().phase, Phase::Ready);
    }
}
