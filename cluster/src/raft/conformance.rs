//! Runs openraft's own storage tests with the in-memory engine and on disk.

use std::io;
use std::sync::Arc;

use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

use super::log_storage::LogStorage;
use super::snapshots::SnapshotStore;
use super::state_machine::ReplicatedState;
use super::types::TypeConfig;
use crate::machine::{ApplyOutcome, Changes, GroupId, Rows, Stamp, StateMachine};
use crate::store::disk::DiskEngine;
use crate::store::log::flusher::Flusher;
use crate::store::memory::MemoryEngine;
use crate::store::state::rows::StateRows;
use crate::store::{FaultHook, KeyValueEngine};

/// A state machine that does nothing. openraft's tests propose no commands.
struct NoOpMachine;

impl StateMachine for NoOpMachine {
    type Effect = ();

    fn apply(
        &self,
        _: &dyn Rows,
        _: Stamp,
        _: i64,
        command: &bytes::Bytes,
    ) -> std::io::Result<ApplyOutcome<()>> {
        Ok(ApplyOutcome { changes: Changes::new(), reply: command.clone(), effects: Vec::new() })
    }

    fn read(&self, _: &dyn Rows, _: &bytes::Bytes) -> Option<bytes::Bytes> {
        None
    }

    fn committed(&self, _: GroupId, _: Vec<()>) {}
}

struct Builder {
    on_disk: bool,
}

async fn build(on_disk: bool) -> io::Result<(tempfile::TempDir, LogStorage, ReplicatedState)> {
    let dir = tempfile::tempdir()?;
    let engine: Arc<dyn KeyValueEngine> = if on_disk {
        Arc::new(DiskEngine::for_test(dir.path()))
    } else {
        Arc::<MemoryEngine>::default()
    };
    let fault = FaultHook::new(|message| panic!("{message}"));
    let flusher = Arc::new(Flusher::start(Arc::clone(&engine), fault.clone())?);
    // The log keeps only 200 bytes of entries in memory, so that most reads of these tests use stored records.
    let log = LogStorage::open(1, Arc::clone(&engine), Arc::clone(&flusher), 200)?;
    let rows = Arc::new(StateRows::new(Arc::clone(&engine), 1, fault.clone()));
    let directory = on_disk.then(|| dir.path().join("snap"));
    let snapshots = Arc::new(SnapshotStore::new([7; 16], GroupId(1), directory, engine, flusher));
    snapshots.set_running();
    let state = ReplicatedState::open(
        GroupId(1),
        Arc::new(NoOpMachine),
        rows,
        snapshots,
        fault,
        Arc::default(),
    )
    .await?;
    Ok((dir, log, state))
}

impl StoreBuilder<TypeConfig, LogStorage, ReplicatedState, tempfile::TempDir> for Builder {
    async fn build(
        &self,
    ) -> Result<(tempfile::TempDir, LogStorage, ReplicatedState), StorageError<TypeConfig>> {
        build(self.on_disk).await.map_err(|error| {
            StorageError::from_io_error(
                openraft::ErrorSubject::Store,
                openraft::ErrorVerb::Write,
                error,
            )
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn openraft_suite_on_memory() {
    Suite::test_all(Builder { on_disk: false }).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn openraft_suite_on_disk() {
    Suite::test_all(Builder { on_disk: true }).await.unwrap();
}
