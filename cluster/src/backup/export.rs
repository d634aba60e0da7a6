//! An export is the snapshot of one replica. The node that captures a backup reads the export piece by piece.
//!
//! An export has a lease, which each request renews. So a lost caller cannot pause a group or use its disk for long.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use durahub_proto::peer::{ExportRequest, ExportResponse, ExportStep};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::error::Error;
use crate::host::spawn_blocking;
use crate::partition::Partition;
use crate::store::state::snapshot::SnapshotStream;

/// A group accepts commands again after this time, even if the caller has sent no further request.
pub(super) const SHORT_PAUSE: Duration = Duration::from_millis(500);
/// A caller can ask for a pause up to this time. It is well below the time limit of a forwarded proposal.
pub(super) const LONG_PAUSE: Duration = Duration::from_secs(3);
/// An export ends after this time without a request.
pub(super) const LEASE: Duration = Duration::from_secs(60);
/// Size of the data in one response.
const PIECE_BYTES: usize = 1 << 20;
/// A response ends after this many reads without a result, so that it arrives in time.
const EMPTY_READS: usize = 64;

struct Export {
    snapshot: Mutex<SnapshotStream>,
    requested: Notify,
}

/// The running exports of one group, by their ids.
#[derive(Default)]
pub(crate) struct Exports(Mutex<BTreeMap<u64, Arc<Export>>>);

/// Executes one step of an export of the replica on this node.
pub(crate) async fn answer(
    partition: &Partition,
    request: ExportRequest,
) -> Result<ExportResponse, Error> {
    let (id, exports) = (request.export, &partition.inner.exports.0);
    let renew = || {
        let export = exports.lock().get(&id).cloned();
        let export = export.ok_or_else(|| Error::unavailable("the export has expired"))?;
        export.requested.notify_one();
        Ok::<_, Error>(export)
    };
    match request.step() {
        ExportStep::BeginPaused => begin(partition, request).await,
        ExportStep::BeginWithLog if partition.has_replica() => begin(partition, request).await,
        ExportStep::BeginWithLog => Ok(ExportResponse::default()),
        ExportStep::Renew => renew().map(|_| ExportResponse::default()),
        ExportStep::Read => {
            let export = renew()?;
            run_blocking(move || read_piece(&mut *export.snapshot.lock(), request)).await
        }
        ExportStep::ReadLog => {
            let group = Arc::clone(&partition.active_replica()?.group);
            let read = move || group.applied_entries(request.after, request.max_bytes as usize);
            Ok(match run_blocking(read).await? {
                Some(entries) => ExportResponse { entries, ..Default::default() },
                None => ExportResponse { is_purged: true, ..Default::default() },
            })
        }
        ExportStep::End => {
            exports.lock().remove(&id).inspect(|export| export.requested.notify_one());
            Ok(ExportResponse::default())
        }
        ExportStep::Unspecified => Err(Error::unavailable("this version does not know the step")),
    }
}

/// Begins an export. A leader pauses its group until the next request. A replica without a leader adds the log entries
/// that it has not applied, because a lost leader may have acknowledged them.
async fn begin(partition: &Partition, request: ExportRequest) -> Result<ExportResponse, Error> {
    let (id, is_leader) = (request.export, request.step() == ExportStep::BeginPaused);
    let replica = partition.active_replica()?;
    let pause_limit =
        Duration::from_millis(request.pause_millis.into()).clamp(SHORT_PAUSE, LONG_PAUSE);
    let mut pause = None;
    if is_leader {
        let paused = timeout(pause_limit, Arc::clone(&replica.pause).write_owned()).await;
        pause = Some(paused.map_err(|_| {
            Error::unavailable(
                "a commit takes too long; check the disks and the links of this node",
            )
        })?);
    }
    let context = Arc::clone(&partition.inner.context);
    let (group, cluster) = (partition.id().0, context.cluster);
    let dump = move || replica.group.dump(&context, &replica.rows, !is_leader);
    let (mut dump, position) = run_blocking(dump).await?;
    dump.set_memory_limit(request.memory_limit as usize);
    let snapshot = Mutex::new(SnapshotStream::new(cluster, group, dump));
    let export = Arc::new(Export { snapshot, requested: Notify::new() });
    let state = Arc::clone(&partition.inner);
    state.exports.0.lock().insert(id, Arc::clone(&export));
    tokio::spawn(async move {
        let _ = timeout(pause_limit, export.requested.notified()).await;
        drop(pause);
        let is_open = || state.exports.0.lock().contains_key(&id);
        while is_open() && timeout(LEASE, export.requested.notified()).await.is_ok() {}
        state.exports.0.lock().remove(&id);
        // The end of a dump waits for a running flush, and deletes a file. On a thread of the runtime, it would delay heartbeats.
        spawn_blocking(move || drop(export));
    });
    Ok(ExportResponse { position: Some(position), ..Default::default() })
}

fn read_piece(snapshot: &mut dyn Read, request: ExportRequest) -> io::Result<ExportResponse> {
    let mut data = vec![0; PIECE_BYTES];
    let mut filled = 0;
    let mut empty_reads = 0;
    let mut has_more = true;
    while has_more && filled < data.len() && empty_reads < EMPTY_READS {
        match snapshot.read(&mut data[filled..]) {
            Ok(0) => has_more = false,
            Ok(read) => filled += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                empty_reads += usize::from(request.accepts_empty);
            }
            Err(error) => return Err(error),
        }
    }
    data.truncate(filled);
    Ok(ExportResponse { data: Bytes::from(data), has_more, ..Default::default() })
}

async fn run_blocking<T: Send + 'static>(
    function: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    spawn_blocking(function).await.map_err(Error::unavailable)?.map_err(Error::unavailable)
}
