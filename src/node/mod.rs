//! Starts and stops all modules of a node.

pub mod backtraces;
pub mod banner;
pub(crate) mod certificate_expiry;
pub(crate) mod file_watcher;
#[cfg(feature = "testing")]
pub mod in_process;
pub mod listen;
pub(crate) mod open_files;
pub mod panics;
pub(crate) mod port_throttles;
mod ports;
pub(crate) mod readiness;
pub(crate) mod reload;
pub(crate) mod restore;
mod running;
mod scheduler;
pub(crate) mod security;
pub(crate) mod settings;
pub mod shutdown;
mod start;
mod storage_health;
mod task_hubs;

use std::future::Future;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use durahub_backup::Location;
use durahub_base::admission::pressure::Pressure;
use durahub_base::clock::Clock;
use durahub_cluster::NodeConfig;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::sync::oneshot;

use self::file_watcher::WatchedFiles;
use self::settings::cluster_settings;
use self::task_hubs::TaskHubs;
use crate::config::{Config, ConfigErrors};

/// The commit from which this binary was built. Empty if the build did not know it.
pub(crate) const COMMIT: &str = env!("BUILD_COMMIT");

/// Pause between two checks whether all workers are done, and between two attempts to create a task hub.
const CHECK_PAUSE: Duration = Duration::from_millis(50);

/// Ends when the node must stop.
type Shutdown = BoxFuture<'static, ()>;

/// Reads the configuration when the node starts, and again at each reload of the running node.
pub struct ConfigSource {
    pub(crate) file: WatchedFiles,
    load: Box<dyn Fn() -> Result<Config, ConfigErrors> + Send + Sync>,
}

impl ConfigSource {
    /// Creates a source that reads the configuration with the function `load`. `file` is the configuration file, if
    /// there is one. Call `new` before the configuration is read for the first time: a running node notices only those
    /// changes of the file that happen after this call.
    pub fn new(
        file: Option<PathBuf>,
        load: impl Fn() -> Result<Config, ConfigErrors> + Send + Sync + 'static,
    ) -> ConfigSource {
        let file = WatchedFiles::before_reading(file.into_iter().collect());
        ConfigSource { file, load: Box::new(load) }
    }

    /// Reads the configuration.
    ///
    /// # Errors
    /// [`ConfigErrors`] with every problem.
    pub fn load(&self) -> Result<Config, ConfigErrors> {
        (self.load)()
    }
}

/// Checks that the node can use all files that the configuration names, such as certificates and tokens. Creates no
/// files and opens no ports. Returns a warning for each certificate that expires soon.
///
/// # Errors
/// The error lists every file that cannot be used, with the reason.
pub fn check(config: &Config) -> anyhow::Result<Vec<String>> {
    TaskHubs::of(config)?;
    open_backup_location(config)?;
    Ok(certificate_expiry::warnings(&security::check(config)?))
}

/// The part of [`check`] that reads no file. A bucket of Google needs a key file, and a directory is on the node's machine.
pub(crate) fn check_without_files(config: &Config) -> anyhow::Result<()> {
    let to = config.backup.to.as_deref().unwrap_or_default();
    if to.starts_with("s3://") || to.starts_with("az://") {
        open_backup_location(config)?;
    }
    Ok(())
}

/// Makes no call to a bucket, and creates no directory.
fn open_backup_location(config: &Config) -> anyhow::Result<Option<Location>> {
    config.backup.to.as_deref().map(Location::parse).transpose().context("backup.to")
}

pub(crate) enum Purpose {
    Server,
    /// The node sends its gRPC and HTTP addresses instead of printing a banner, and its dashboard says that it is a demo.
    Demo(oneshot::Sender<(SocketAddr, SocketAddr)>),
}

/// Runs a node. When the future `shutdown` ends, the node drains and stops.
///
/// # Errors
/// If the node cannot start, or if the gRPC server fails.
pub(crate) async fn run(
    purpose: Purpose,
    config: Config,
    source: ConfigSource,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> anyhow::Result<()> {
    let shutdown = &mut shutdown.boxed();
    let Some(mut node) = start::start(purpose, &config, source, shutdown).await? else {
        return Ok(());
    };
    panics::abort_on_panic();
    node.serve(&config, shutdown).await?;
    node.stop().await
}

/// Returns the settings of the Raft groups, without transport and hooks.
fn node_settings(
    config: &Config,
    clock: &Clock,
    peer: SocketAddr,
    pressure: &Pressure,
) -> NodeConfig {
    let clock = clock.clone();
    let stamp = Arc::new(move || (clock.now(), clock.entropy()));
    let mut settings = cluster_settings(config, peer, stamp);
    settings.options.commit = COMMIT.to_owned();
    let watermarks = pressure.clone();
    settings.options.kept_free = Arc::new(move |disk_bytes| watermarks.kept_free(disk_bytes));
    let (disk, memory, pressure) = (pressure.clone(), pressure.clone(), pressure.clone());
    settings.options.disk_is_short = Arc::new(move || disk.is_disk_short());
    settings.options.memory_is_tight = Arc::new(move || memory.is_memory_tight());
    settings.options.admit = Arc::new(move |class| pressure.admit(class));
    settings
}
