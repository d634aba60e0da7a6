//! Tests of sending, installing and refusing snapshots, also if the process ends during an installation.

use std::io::Read as _;
use std::ops::ControlFlow;

use bytes::Bytes;
use tempfile::TempDir;

use super::super::types::{CommittedLeaderId, LogId, StoredMembership};
use super::*;
use crate::machine::Changes;
use crate::store::FaultHook;
use crate::store::disk::DiskEngine;

const CLUSTER: [u8; 16] = [5; 16];

struct Replica {
    dir: TempDir,
    engine: Arc<dyn KeyValueEngine>,
    flusher: Arc<Flusher>,
    rows: Arc<StateRows>,
    snapshots: Arc<SnapshotStore>,
}

impl Replica {
    fn open(dir: TempDir) -> Self {
        let fault = FaultHook::new(|message| panic!("{message}"));
        let engine: Arc<dyn KeyValueEngine> = Arc::new(DiskEngine::for_test(dir.path()));
        let flusher = Arc::new(Flusher::start(Arc::clone(&engine), fault.clone()).unwrap());
        let rows = Arc::new(StateRows::new(Arc::clone(&engine), 1, fault));
        let directory = Some(dir.path().join("snap"));
        let snapshots = SnapshotStore::new(
            CLUSTER,
            GroupId(1),
            directory,
            Arc::clone(&engine),
            Arc::clone(&flusher),
        );
        snapshots.set_running();
        Self { dir, engine, flusher, rows, snapshots: Arc::new(snapshots) }
    }

    fn new() -> Self {
        Self::open(tempfile::tempdir().unwrap())
    }

    /// Simulates a restart of the process: opens the same directory again. Normally a replica restores buffered rows from
    /// its log. These tests have no log, so the buffered rows are written to disk first.
    fn restart(self) -> Self {
        self.rows.flush_buffer().unwrap();
        self.flusher.close();
        self.engine.close();
        Self::open(self.dir)
    }

    fn write(&self, index: u64, rows: impl IntoIterator<Item = (u32, usize)>) -> AppliedState {
        let applied = applied(index);
        let value = |size| Some(Bytes::from(vec![index as u8; size]));
        let changes: Changes =
            rows.into_iter().map(|(key, size)| (key.to_be_bytes().to_vec(), value(size))).collect();
        self.rows.write(changes, codec::encode(&applied).unwrap());
        applied
    }

    fn contents(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut seen = Vec::new();
        self.rows.read(|rows| {
            rows.scan(&[], &[0xff], &mut |key, value| {
                seen.push((key.to_vec(), value.to_vec()));
                ControlFlow::Continue(())
            })
        });
        seen
    }

    fn marker(&self) -> Option<Bytes> {
        self.engine.get(KeySpace::Log, &keys::pointer(keys::INSTALL, 1)).unwrap()
    }

    /// Writes the snapshot of `source` to a file, like a node that receives a snapshot.
    fn receive(&self, source: &Replica, applied: &AppliedState) -> (SnapshotMeta, PathBuf) {
        let snapshot = source.snapshots.current(&source.rows, applied).unwrap();
        let path = self.snapshots.incoming_path().unwrap().unwrap();
        let mut bytes = Vec::new();
        snapshot.snapshot.open().unwrap().read_to_end(&mut bytes).unwrap();
        fs::write(&path, bytes).unwrap();
        (snapshot.meta, path)
    }

    fn files(&self) -> usize {
        fs::read_dir(self.dir.path().join("snap")).unwrap().count()
    }
}

fn applied(index: u64) -> AppliedState {
    let last = Some(LogId::new(CommittedLeaderId::new(3), index));
    AppliedState { last, membership: StoredMembership::default(), time: 77 }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_replaces_the_rows() {
    let (leader, follower) = (Replica::new(), Replica::new());
    let position = leader.write(40, (0..300).map(|key| (key, 100 * key as usize)));
    follower.write(2, [(1, 50_000), (999, 10)]);
    let (meta, path) = follower.receive(&leader, &position);
    let installed = follower
        .snapshots
        .install(&follower.rows, &meta, SnapshotBody::File(path.clone()))
        .await
        .unwrap();
    assert_eq!(installed, position);
    assert!(!path.exists());
    assert_eq!(follower.files(), 0, "the snapshot file is deleted");
    let follower = follower.restart();
    assert_eq!(follower.contents(), leader.contents());
    assert_eq!(
        follower.rows.applied().unwrap().as_deref(),
        Some(&codec::encode(&position).unwrap()[..])
    );
    assert_eq!(follower.marker(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_install_is_repeated_at_start() {
    let (leader, follower) = (Replica::new(), Replica::new());
    let position = leader.write(40, (0..300).map(|key| (key, 5_000)));
    let (_, path) = follower.receive(&leader, &position);
    // Simulates a process that ended during an installation: the install marker is stored, and the rows are a mix of
    // old and new ones.
    follower.snapshots.begin_install(&path).await.unwrap();
    follower.write(2, [(7, 9_000), (5_000, 9_000)]);
    let follower = follower.restart();
    assert_ne!(follower.contents(), leader.contents());
    follower.snapshots.resume_install(&follower.rows).await.unwrap();
    assert_eq!(follower.contents(), leader.contents());
    assert_eq!(follower.marker(), None);
    // After a complete installation, a restart must not repeat it.
    follower.write(41, [(0, 1)]);
    let follower = follower.restart();
    follower.snapshots.resume_install(&follower.rows).await.unwrap();
    assert_eq!(follower.contents()[0].1, [41]);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_snapshot_is_refused_and_the_rows_stay() {
    let (leader, follower) = (Replica::new(), Replica::new());
    let position = leader.write(40, (0..300).map(|key| (key, 5_000)));
    let (meta, path) = follower.receive(&leader, &position);
    let whole = fs::read(&path).unwrap();
    let check = async |bytes: &[u8]| {
        fs::write(&path, bytes).unwrap();
        follower.snapshots.check(&SnapshotBody::File(path.clone())).await
    };
    assert_eq!(check(&whole).await.unwrap(), meta);
    check(&whole[..whole.len() - 100]).await.unwrap_err();
    let mut foreign = whole.clone();
    foreign[8] ^= 1;
    check(&foreign).await.unwrap_err();

    let other = SnapshotStore::new(
        [6; 16],
        GroupId(1),
        None,
        Arc::clone(&leader.engine),
        Arc::clone(&leader.flusher),
    );
    other.set_running();
    let snapshot = other.current(&leader.rows, &position).unwrap();
    let error = follower.snapshots.check(&snapshot.snapshot).await.unwrap_err();
    assert!(error.to_string().contains("another cluster"), "{error}");

    // The installation must refuse a snapshot if its log position differs from the position in the metadata.
    follower.write(2, [(1, 10)]);
    let before = follower.contents();
    check(&whole).await.unwrap();
    let meta = meta_of(&applied(41));
    let install =
        follower.snapshots.install(&follower.rows, &meta, SnapshotBody::File(path.clone()));
    let error = install.await.unwrap_err();
    assert!(error.to_string().contains("another position"), "{error}");
    assert_eq!(follower.contents(), before);
    assert_eq!(follower.marker(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_contains_the_state_at_the_start_of_the_transfer() {
    let (leader, follower) = (Replica::new(), Replica::new());
    let early = leader.write(40, [(1, 10)]);
    let snapshot = leader.snapshots.current(&leader.rows, &early).unwrap();
    let later = leader.write(41, [(2, 10)]);
    let mut sent = snapshot.snapshot.open().unwrap();
    leader.write(42, [(3, 10)]);
    let path = follower.snapshots.incoming_path().unwrap().unwrap();
    let mut bytes = Vec::new();
    sent.read_to_end(&mut bytes).unwrap();
    fs::write(&path, bytes).unwrap();
    let meta = follower.snapshots.check(&SnapshotBody::File(path.clone())).await.unwrap();
    assert_eq!((snapshot.meta, &meta), (meta_of(&early), &meta_of(&later)));
    follower.snapshots.install(&follower.rows, &meta, SnapshotBody::File(path)).await.unwrap();
    assert_eq!(follower.contents().len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn start_deletes_the_files_of_an_interrupted_transfer() {
    let follower = Replica::new();
    let path = follower.snapshots.incoming_path().unwrap().unwrap();
    fs::write(&path, b"half").unwrap();
    let follower = follower.restart();
    follower.snapshots.resume_install(&follower.rows).await.unwrap();
    assert_eq!(follower.files(), 0);
}
