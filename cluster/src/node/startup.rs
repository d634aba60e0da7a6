//! Steps at the start of a node: open the data directory, the database, and the replicas of all Raft groups.

use std::io;
use std::sync::Arc;

use futures::future::join_all;

use crate::config::{NodeConfig, Storage};
use crate::error::StartError;
use crate::host::spawn_blocking;
use crate::machine::GroupId;
use crate::metadata::Metadata;
use crate::metadata::starts::StartHistory;
use crate::node::data_dir::{DataDir, NodeIdentity};
use crate::node::join::determine_identity;
use crate::partition::Partition;
use crate::raft::group::ReplicaContext;
use crate::store::disk::DiskEngine;
use crate::store::log::flusher::Flusher;
use crate::store::memory::MemoryEngine;
use crate::store::sled::{MissingSpace, STARTS, SharedDatabase};
use crate::store::state::rows::StateRows;
use crate::store::{FaultHook, KeySpace, KeyValueEngine, is_damaged, is_full, keys};

/// Determines the identity of the node, and then opens or creates its data directory. If the node stores its data in
/// memory, there is no data directory.
pub(crate) async fn open_data_dir(
    config: &NodeConfig,
) -> Result<(NodeIdentity, Option<DataDir>), StartError> {
    let Storage::Directory(path) = config.storage.clone() else {
        return Ok((determine_identity(config, None).await?, None));
    };
    let identity = determine_identity(config, DataDir::read_identity(&path)?).await?;
    let data_dir = DataDir::open(&path, identity)?;
    Ok((data_dir.identity().clone(), Some(data_dir)))
}

/// Opens the database in the data directory. If there is no data directory, creates a database in memory. Also starts the
/// flusher, which writes the Raft log.
pub(crate) async fn open_store(
    config: &NodeConfig,
    partitions: u32,
    data_dir: Option<&mut DataDir>,
) -> Result<(Arc<dyn KeyValueEngine>, Arc<Flusher>), StartError> {
    let path = data_dir.as_ref().map(|dir| dir.path().to_owned()).unwrap_or_default();
    let log_ends = data_dir.as_ref().map(|dir| dir.log_ends());
    let open = async {
        let mut engine: Arc<dyn KeyValueEngine> = Arc::new(MemoryEngine::default());
        if let Some(data_dir) = data_dir {
            let (path, options) = (path.clone(), config.database_options(partitions));
            let data = path.clone();
            if let Some(shared) =
                spawn_blocking(move || SharedDatabase::open(&data, options)).await??
            {
                data_dir.note_split()?;
                spawn_blocking(move || shared.split()).await??;
            }
            let open = if data_dir.has_log_files() { DiskEngine::open } else { DiskEngine::create };
            let disk = spawn_blocking(move || open(&path, options)).await??;
            data_dir.note_database()?;
            // A start can repeat the installation of a snapshot, which must not fill the database.
            if data_dir.may_move_rows() {
                disk.cold_tier().inspect(|cold| cold.allow_moves());
            }
            engine = Arc::new(spawn_blocking(move || disk.delete_old_log().map(|()| disk)).await??);
        }
        let flusher = Flusher::start(Arc::clone(&engine), config.options.fault.clone())?;
        log_ends.map_or(Ok(()), |path| flusher.log_ends().open(&path))?;
        Ok((engine, Arc::new(flusher)))
    };
    open.await.map_err(|cause: io::Error| match cause.downcast::<MissingSpace>() {
        Ok(MissingSpace { mib }) => StartError::NoRoomToSplit { path, mib },
        Err(cause) if is_full(&cause) => StartError::Full { path },
        Err(cause) => StartError::Broken { path, cause },
    })
}

/// Reads the cluster metadata from the database, before the replicas run.
pub(crate) fn read_stored_metadata(engine: &Arc<dyn KeyValueEngine>) -> Metadata {
    let group = GroupId::METADATA.0;
    // While a snapshot is being installed, the rows are incomplete.
    let install = engine.get(KeySpace::Log, &keys::pointer(keys::INSTALL, group));
    if !matches!(install, Ok(None)) {
        return Metadata::default();
    }
    // Read errors are ignored here. The metadata replica detects damaged data when it starts.
    StateRows::new(Arc::clone(engine), group, FaultHook::new(|_| ())).read(Metadata::read)
}

/// Reads the start history of the node, without the current start. `stored` is the metadata in the same directory.
pub(crate) fn read_starts(
    data_dir: &DataDir,
    stored: &Metadata,
) -> Result<StartHistory, StartError> {
    let (node, history) = (data_dir.identity().node, data_dir.read_starts());
    let recorded = stored.starts.get(&node);
    let is_intact = history.as_ref().is_ok_and(|history| history.is_complete(recorded));
    let is_alone = stored.nodes.contains_key(&node) && stored.other_members(node).next().is_none();
    if is_intact || !is_alone {
        return history;
    }
    // No other node can have run the metadata group. So the file is damaged, and the directory is no outdated copy.
    tracing::warn!(
        path = %data_dir.database().join(STARTS).display(),
        "the file with the starts of this node is missing or damaged, so the node writes it again"
    );
    Ok(StartHistory::after(recorded))
}

/// Opens the handles of the metadata group and of all partitions, and starts the replicas of this node. Each replica
/// first checks its stored data. `data_dir` is the data directory, if there is one.
pub(crate) async fn open_groups(
    context: ReplicaContext,
    partitions: u32,
    data_dir: Option<&DataDir>,
) -> Result<Arc<[Partition]>, StartError> {
    let context = Arc::new(context);
    // Each Raft group opens in its own task. So the recovery of many groups uses all processor cores.
    let open = |id: u32| {
        let opening = tokio::spawn(Partition::open(GroupId(id), Arc::clone(&context)));
        async move { (id, opening.await.map_err(io::Error::other).flatten()) }
    };
    // An interrupted installation of a snapshot comes last, because it must know the disk space of all other rows.
    let is_installing = |id: &u32| {
        context
            .engine
            .get(KeySpace::Log, &keys::pointer(keys::INSTALL, *id))
            .is_ok_and(|it| it.is_some())
    };
    let (installing, others): (Vec<_>, Vec<_>) = (0..=partitions).partition(is_installing);
    let mut started = join_all(others.into_iter().map(open)).await;
    for id in installing {
        started.push(open(id).await);
    }
    started.sort_by_key(|(id, _)| *id);
    let mut groups = Vec::with_capacity(partitions as usize + 1);
    let mut first_failure = None;
    for (id, started) in started {
        match started {
            Ok(partition) => groups.push(partition),
            Err(error) => first_failure = first_failure.or(Some((id, error))),
        }
    }
    if let Some((group, error)) = first_failure {
        join_all(groups.iter().map(Partition::stop)).await;
        let reason = error.to_string();
        return Err(match data_dir {
            Some(data_dir) if is_damaged(&error) => {
                StartError::Damaged { path: data_dir.path().to_owned(), group, reason }
            }
            _ => StartError::Group { group, reason },
        });
    }
    if let Some(data_dir) = data_dir {
        // All rows now have checksums. The `log-ends` file tells the next start to verify these checksums, so they must
        // be synced before the file is created.
        let (flusher, path) = (&context.flusher, data_dir.log_ends());
        let create = async {
            flusher.sync().await?;
            flusher.log_ends().create(&path)
        };
        create.await.map_err(|cause: io::Error| match is_full(&cause) {
            true => StartError::Full { path: data_dir.path().to_owned() },
            false => StartError::Directory { path: path.clone(), cause },
        })?;
    }
    Ok(groups.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::WriteBatch;
    use crate::store::disk::DatabaseOptions;
    use crate::store::sled;

    #[tokio::test]
    async fn log_of_an_older_version_moves_out_of_the_database() {
        let dir = tempfile::tempdir().unwrap();
        let open_database =
            || sled::SledEngine::open(dir.path(), DatabaseOptions::for_test(2)).unwrap();
        let record = |index: u64| (keys::record(1, index), Some(vec![index as u8; 4000]));
        let mut log: WriteBatch = (0..2500).map(record).collect();
        log.push((keys::pointer(keys::VOTE, 1), Some(b"vote".to_vec())));
        let database = open_database();
        database.write(KeySpace::Log, log.clone()).unwrap();
        database.sync().unwrap();
        database.close();
        let identity =
            format!(r#"{{"format": 2, "cluster": "{:032}", "node": 1, "partitions": 1}}"#, 7);
        std::fs::write(dir.path().join("node"), identity).unwrap();

        // An interrupted start has left a copy. The older version may have changed its log since then.
        let interrupted = DiskEngine::create(dir.path(), DatabaseOptions::for_test(2)).unwrap();
        interrupted.write(KeySpace::Log, vec![record(9999)]).unwrap();
        interrupted.sync().unwrap();
        interrupted.close();
        log.push((keys::record(1, 9999), None));

        let config =
            NodeConfig::new(1, Storage::Directory(dir.path().to_owned()), 1, Arc::new(|| (1, 2)));
        for _ in 0..2 {
            let (_, mut data_dir) = open_data_dir(&config).await.unwrap();
            let (engine, flusher) = open_store(&config, 1, data_dir.as_mut()).await.unwrap();
            for (key, value) in &log {
                assert!(
                    engine.get(KeySpace::Log, key).unwrap().as_deref() == value.as_deref(),
                    "{key:?}"
                );
            }
            flusher.close();
            engine.close();
            assert_eq!(DataDir::read_identity(dir.path()).unwrap().unwrap().format, 4);
        }
        assert!(open_database().keys(KeySpace::Log, &(vec![]..vec![0xff]), 1).unwrap().is_empty());
    }
}
