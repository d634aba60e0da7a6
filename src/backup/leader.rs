//! The work for backups that the leader of the metadata group does: it records the number of the cluster, and runs the schedule.

use std::sync::Arc;
use std::time::Duration;

use durahub_base::telemetry::metrics::BACKUP_FAILURES;
use durahub_cluster::Leadership;
use durahub_cluster::admin::AdminService;
use durahub_cluster::backup::log_source::LogSource;
use metrics::counter;
use tokio::sync::watch;

use super::origin::Origin;
use super::record::Record;
use super::schedule::{BackupSchedule, RETRY_PAUSE};

/// First pause after a failed start. It doubles.
const FIRST_PAUSE: Duration = Duration::from_secs(1);

/// Runs until the future is dropped. Without a schedule, the cluster still needs its number for `durahub backup`.
pub async fn run_as_leader(
    mut leadership: watch::Receiver<Leadership>,
    source: LogSource,
    cluster: Arc<dyn AdminService>,
    schedule: Option<BackupSchedule>,
) {
    let mut pace = schedule.as_ref().map(BackupSchedule::pace);
    let leads = |now: &Leadership| matches!(now, Leadership::Leader { .. });
    while leadership.wait_for(leads).await.is_ok() {
        let work = async {
            let origin = start(&source, &*cluster, schedule.as_ref()).await;
            match schedule.as_ref().zip(pace.as_mut()) {
                Some((schedule, pace)) => schedule.run(&origin, pace).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = Box::pin(work) => {}
            _ = leadership.wait_for(|now| !leads(now)) => {}
        }
    }
}

/// Returns when the cluster has its number, and may use the location.
async fn start(
    source: &LogSource,
    cluster: &dyn AdminService,
    schedule: Option<&BackupSchedule>,
) -> Origin {
    let attempt = || async {
        let origin = Origin::establish(source, cluster).await?;
        if let Some(schedule) = schedule {
            origin.check_location(&schedule.location).await?;
            if schedule.archiver.is_none() {
                forget_location(source).await?;
            }
        }
        anyhow::Ok(origin)
    };
    let mut pause = FIRST_PAUSE;
    loop {
        match attempt().await {
            Ok(origin) => return origin,
            Err(error) if schedule.is_some() => {
                counter!(BACKUP_FAILURES).increment(1);
                let error = format!("{error:#}");
                tracing::warn!(
                    error,
                    "the scheduled backups cannot begin; the node will try again"
                );
            }
            Err(error) => tracing::debug!(%error, "the cluster has no number for backups yet"),
        }
        tokio::time::sleep(pause).await;
        pause = RETRY_PAUSE.min(pause * 2);
    }
}

/// Without continuous backups, retention deletes the chain. If they are turned on again, the node must not wait for it.
async fn forget_location(source: &LogSource) -> anyhow::Result<()> {
    let mut record = Record::read(source).await?;
    if record.location.take().is_some() {
        record.write(source).await?;
    }
    Ok(())
}
