//! Applies changed files to a running node: the configuration, certificates, keys, tokens and grants.
//!
//! The node reloads the configuration, each certificate and the authentication separately. If the new files for one of
//! them cannot be used, the node keeps the old version, logs the error once, and tries again later.

use std::future::Future;

use anyhow::Context as _;
use durahub_base::admission::pressure::Pressure;
use durahub_base::admission::throttle::Throttle;
use durahub_base::telemetry::logs;
use durahub_runtime::policy::PolicyHandle;

use crate::config::Config;
use crate::node::file_watcher::{self, ReloadCause};
use crate::node::port_throttles::PortThrottles;
use crate::node::security::Security;
use crate::node::settings::{configure_pressure, instance_policy, throttle_settings};
use crate::node::{ConfigSource, certificate_expiry};

/// Reads changed files and applies them to the modules of a running node.
pub(crate) struct Reloader {
    pub(crate) started_with: Config,
    pub(crate) source: ConfigSource,
    pub(crate) security: Security,
    pub(crate) throttle: Throttle,
    pub(crate) pressure: Pressure,
    pub(crate) connections: PortThrottles,
    pub(crate) policy: PolicyHandle,
}

/// Result of a reload of the node's files. The next reload compares its own result with this one, so that it does not
/// log the same problems again.
#[derive(Default, PartialEq)]
struct ReloadReport {
    /// What could not be reloaded, such as `certificate`, and the error.
    problems: Vec<(&'static str, String)>,
    /// Changed settings that need a restart.
    restart_required: Vec<String>,
}

impl Reloader {
    /// Reloads the files when they change, and at SIGHUP.
    ///
    /// # Errors
    /// If the process cannot receive SIGHUP.
    pub(crate) fn run(self) -> anyhow::Result<impl Future<Output = ()> + Send> {
        let files = self.security.files.clone().merge(self.source.file.clone());
        let mut report = ReloadReport::default();
        let reload = move |cause: ReloadCause| {
            if cause != ReloadCause::Again {
                tracing::info!(?cause, "reloading the configuration, certificates and tokens");
            }
            report = self.reload(cause, &report);
            if cause == ReloadCause::Signal {
                self.security.audit.reopen();
            }
            report.problems.is_empty()
        };
        file_watcher::watch_files(files, reload).context("cannot listen for SIGHUP")
    }

    fn reload(&self, cause: ReloadCause, last: &ReloadReport) -> ReloadReport {
        let mut report = ReloadReport::default();
        let tls = &self.security.tls;
        let expiry = tls.certificate_expiry();
        let mut parts = self.security.reload();
        if cause != ReloadCause::Again || tls.certificate_expiry() != expiry {
            certificate_expiry::report(tls);
        }
        parts.push(("configuration", self.apply_config(&mut report.restart_required)));
        for (what, result) in parts {
            let last_problem = last.problems.iter().find(|(known, _)| *known == what);
            match result {
                Ok(()) if cause == ReloadCause::Again && last_problem.is_none() => {}
                Ok(()) => tracing::info!(what, "{what} reloaded"),
                Err(error) => {
                    let error = format!("{error:#}");
                    let is_known = last_problem.is_some_and(|(_, known)| *known == error);
                    if cause != ReloadCause::Again || !is_known {
                        tracing::error!(
                            what,
                            error,
                            "{what} not reloaded, the old version stays in use"
                        );
                    }
                    report.problems.push((what, error));
                }
            }
        }
        let waiting = &report.restart_required;
        if !waiting.is_empty() && *waiting != last.restart_required {
            tracing::warn!(
                waiting = waiting.join(", "),
                "restart the node to apply these changed settings"
            );
        }
        report
    }

    /// Applies all settings that can change while the node runs. If the configuration is invalid, no setting changes.
    /// `restart_required` receives the changed settings that need a restart.
    fn apply_config(&self, restart_required: &mut Vec<String>) -> anyhow::Result<()> {
        let config = self.source.load()?;
        // The log level is set before all other settings, because only this step can fail. After a failure, no setting
        // has changed.
        logs::set_filter(&config.log_level).context("cannot change the log level")?;
        self.throttle.set(throttle_settings(&config));
        self.connections.set_limits(&config.limits);
        configure_pressure(&self.pressure, &config);
        self.policy.set(instance_policy(&config, self.started_with.limits.max_message_bytes.0));
        *restart_required = self.started_with.restart_required(&config);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::config::RetentionConfig;
    use crate::node::open_files::OpenFiles;
    use durahub_base::clock::Clock;

    /// This test does not start logging, so the log level cannot be set. In this case, the other settings must not
    /// change either.
    #[tokio::test]
    async fn no_setting_changes_if_the_log_level_cannot_be_set() {
        let started_with = Config::default();
        let newer = || {
            let completed = Some(Duration::from_secs(60));
            let retention = RetentionConfig { completed, ..RetentionConfig::default() };
            Ok(Config { retention, cache_mb: 64, ..Config::default() })
        };
        let current = PolicyHandle::new(instance_policy(&started_with, 1 << 20));
        let clock = Clock::manual(0);
        let reloader = Reloader {
            source: ConfigSource::new(None, newer),
            security: Security::start(&started_with, &clock).await.unwrap(),
            throttle: Throttle::new(throttle_settings(&started_with), clock),
            pressure: Pressure::new(),
            connections: PortThrottles::new(&started_with.limits, OpenFiles::raise_limit()),
            policy: current.clone(),
            started_with,
        };
        let mut restart_required = Vec::new();
        let error = reloader.apply_config(&mut restart_required).unwrap_err();
        assert!(format!("{error:#}").contains("log"), "{error:#}");
        assert_eq!((current.get().retention.completed, restart_required), (None, Vec::new()));
    }
}
