//! Tests of the creation and removal of a replica on one node: which requests the node refuses, and which data remains
//! on disk.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::AtomicU32;

use bytes::Bytes;
use durahub_proto::peer::change_replicas::Change;
use durahub_proto::peer::{ChangeReplicas, Member};

use super::*;
use crate::config::BatchSizes;
use crate::machine::{ApplyOutcome, Changes, GroupId, Rows, Stamp, StateMachine};
use crate::peer::{Call, Method, NoPeers, SnapshotBody};
use crate::raft::codec;
use crate::raft::entry_admission::EntryAdmission;
use crate::raft::group::ReplicaContext;
use crate::raft::leadership::Leadership;
use crate::raft::snapshots::incoming::SnapshotAdmission;
use crate::raft::types::{SnapshotMeta, Vote};
use crate::store::disk::DiskEngine;
use crate::store::log::flusher::Flusher;
use crate::store::memory::MemoryEngine;
use crate::store::{FaultHook, KeySpace, KeyValueEngine, delete_keys};
use crate::wait::{until, within};

const P1: GroupId = GroupId(1);

/// State machine that stores each command as one row and returns it.
struct Echo;

impl StateMachine for Echo {
    type Effect = ();

    fn apply(
        &self,
        _: &dyn Rows,
        stamp: Stamp,
        _: i64,
        command: &Bytes,
    ) -> std::io::Result<ApplyOutcome<()>> {
        let key = stamp.sequence.to_be_bytes().to_vec();
        let changes = Changes::from([(key, Some(command.clone()))]);
        Ok(ApplyOutcome { changes, reply: command.clone(), effects: Vec::new() })
    }

    fn read(&self, rows: &dyn Rows, _: &Bytes) -> Option<Bytes> {
        let mut count = 0_u32;
        rows.scan(&[], &[0xff], &mut |_, _| {
            count += 1;
            ControlFlow::Continue(())
        });
        Some(Bytes::copy_from_slice(&count.to_be_bytes()))
    }

    fn committed(&self, _: GroupId, _: Vec<()>) {}
}

fn new_context(engine: Arc<dyn KeyValueEngine>) -> Arc<ReplicaContext> {
    let fault = FaultHook::new(|message| panic!("{message}"));
    let flusher = Arc::new(Flusher::start(Arc::clone(&engine), fault.clone()).unwrap());
    Arc::new(ReplicaContext {
        node: 1,
        cluster: [7; 16],
        address: "node-1:1".into(),
        initial_members: BTreeMap::new(),
        joined: false,
        machine: Arc::new(Echo),
        snapshot_admission: SnapshotAdmission::new(Arc::clone(&engine)),
        entry_admission: EntryAdmission::new(Arc::clone(&engine)),
        node_log: Arc::default(),
        engine,
        flusher,
        snapshots: None,
        transport: Arc::new(NoPeers),
        raft_threads: Default::default(),
        are_main_threads_stuck: Arc::default(),
        tail_limit: 1 << 20,
        snapshot_every: 1_000,
        keep_entries: 10,
        fault,
        check_progress: Arc::default(),
        is_node_stopping: Arc::default(),
        expelled: Arc::new(|reason| panic!("{reason}")),
        limits: BatchSizes {
            command_bytes: 1 << 20,
            entry_bytes: 1 << 20,
            in_flight: 1,
            timeout: Duration::from_secs(5),
        },
        stamp: Arc::new(|| (1, 2)),
        session: 1,
        admit: Arc::new(|_| Ok(())),
        common_command_set: AtomicU32::new(0),
    })
}

async fn open(context: &Arc<ReplicaContext>) -> Partition {
    Partition::open(P1, Arc::clone(context)).await.unwrap()
}

/// Creates a partition with 100 rows. This node is the only member of the partition.
async fn create_with_rows(context: &Arc<ReplicaContext>) -> Partition {
    let partition = open(context).await;
    let mut leadership = partition.leadership();
    let leads = leadership.wait_for(|now| matches!(now, Leadership::Leader { .. }));
    within("the replica leads", leads).await.unwrap();
    for n in 0..100 {
        partition.propose(Bytes::from(vec![n; 100])).await.unwrap();
    }
    assert_eq!(partition.query(Bytes::new()).await.unwrap(), 100_u32.to_be_bytes()[..]);
    partition
}

fn stored_kinds(engine: &dyn KeyValueEngine) -> Vec<u8> {
    let mut kinds = Vec::new();
    for (space, from) in [(KeySpace::Log, 0), (KeySpace::State(1), 0)] {
        engine
            .scan(space, &[from], &[0xff], &mut |key, _| {
                kinds.push(key[0]);
                Ok(ControlFlow::Continue(()))
            })
            .unwrap();
    }
    kinds
}

async fn wait_for_state(partition: &Partition, state: ReplicaState) {
    let has_state = async || partition.inner.record.lock().await.stage() == state;
    until(format!("the replica reaches the state {state:?}"), has_state).await;
}

async fn call(partition: &Partition, method: Method) -> String {
    let call = Call { group: P1, method, payload: Bytes::new() };
    partition.group().unwrap().handle_call(&call).await.unwrap_err().to_string()
}

async fn create_and_remove(engine: Arc<dyn KeyValueEngine>) {
    let context = new_context(Arc::clone(&engine));
    let partition = create_with_rows(&context).await;
    let own = partition.progress().membership_index;
    let remove = |begun, membership_index| {
        let partition = partition.clone();
        async move { partition.remove(DropReplica { begun, membership_index, leader_term: 0 }).await }
    };
    // The node refuses both requests. The first request names a membership that contains this node. The second request
    // names a replica that does not exist.
    remove(0, own).await.unwrap_err();
    remove(1, own + 1).await.unwrap_err();
    assert!(partition.has_replica() && partition.propose(Bytes::from_static(b"x")).await.is_ok());
    let vote = engine.get(KeySpace::Log, &keys::pointer(keys::VOTE, 1)).unwrap().unwrap();

    // Some proposals are still running when the replica is removed. They must end with the same errors as on a node
    // that does not lead the group.
    let caller = partition.clone();
    let calls = tokio::spawn(async move {
        loop {
            match caller.propose(Bytes::from_static(b"y")).await {
                Ok(_) => {}
                Err(error @ (Error::NotLeader { .. } | Error::Unavailable(_))) => return error,
                Err(error) => panic!("{error:?}"),
            }
        }
    });
    tokio::time::sleep(Duration::from_millis(20)).await;
    remove(0, own + 1).await.unwrap();
    remove(0, own + 1).await.unwrap();
    within("the proposals end", calls).await.unwrap();
    assert!(!partition.has_replica() && partition.group().is_err());
    assert_eq!(partition.try_read_stale(|_| ()), None);
    assert!(matches!(partition.query(Bytes::new()).await, Err(Error::NotLeader { .. })));
    assert!(!partition.prepare_read().await.unwrap());
    let refused = partition.propose(Bytes::from_static(b"z")).await;
    assert!(matches!(refused, Err(Error::NotLeader { .. })), "{refused:?}");
    wait_for_state(&partition, ReplicaState::Deleted).await;
    assert_eq!(
        stored_kinds(engine.as_ref()),
        b"HV",
        "only the vote and the record of the replica remain"
    );
    assert_eq!(engine.get(KeySpace::Log, &keys::pointer(keys::VOTE, 1)).unwrap().unwrap(), vote);

    // Until a new replica has caught up, it does not vote and does not start an election.
    partition.create(BeginReplica { committed_index: 50 }).await.unwrap();
    assert!(partition.group().is_ok() && !partition.has_replica());
    for method in [Method::Vote, Method::PreVote, Method::TransferLeader] {
        let error = call(&partition, method).await;
        assert!(error.contains("still catching up"), "{error}");
    }
    assert!(call(&partition, Method::Append).await.contains("peer call"), "it accepts log entries");
    assert_eq!(engine.get(KeySpace::Log, &keys::pointer(keys::VOTE, 1)).unwrap().unwrap(), vote);
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(partition.progress().voters, [0; 0]);
    assert!(matches!(*partition.leadership().borrow(), Leadership::Follower { .. }));
    // Each replica has a number, its epoch. A late request to remove the previous replica names the old epoch, so it
    // must not remove the new replica.
    remove(0, u64::MAX).await.unwrap_err();
    partition.create(BeginReplica { committed_index: 40 }).await.unwrap();
    remove(1, u64::MAX).await.unwrap_err();
    assert_eq!(
        *partition.inner.record.lock().await,
        ReplicaRecord::new(ReplicaState::CatchingUp, 2, 50)
    );

    // A restart does not change the stored state of the replica.
    partition.stop().await;
    let restarted = open(&context).await;
    assert!(
        call(&restarted, Method::Vote).await.contains("still catching up")
            && !restarted.has_replica()
    );
    restarted.remove(DropReplica { begun: 2, membership_index: 9, leader_term: 3 }).await.unwrap();
    wait_for_state(&restarted, ReplicaState::Deleted).await;
    restarted.stop().await;
    let restarted = open(&context).await;
    assert!(restarted.group().is_err());
    assert_eq!(
        *restarted.inner.record.lock().await,
        ReplicaRecord::new(ReplicaState::Deleted, 2, 0)
    );
    assert_eq!(stored_kinds(engine.as_ref()), b"HV");
    restarted.stop().await;
    context.flusher.close();
    engine.close();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_replica_in_memory_is_removed_and_created_again() {
    create_and_remove(Arc::<MemoryEngine>::default()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn a_replica_on_disk_is_removed_and_created_again() {
    let dir = tempfile::tempdir().unwrap();
    create_and_remove(Arc::new(DiskEngine::for_test(dir.path()))).await;
}

/// A leader may lose its leadership before a new membership is committed. This membership remains in its log, and its
/// log index can be higher than that of a later, committed membership. Only the term shows which membership is newer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_membership_of_a_deposed_leader_does_not_prevent_a_removal() {
    let context = new_context(Arc::<MemoryEngine>::default());
    let partition = create_with_rows(&context).await;
    let group = partition.group().unwrap();
    let learner = Change::AddLearner(Member { node: 2, address: "node-2:1".into() });
    let request = ChangeReplicas { planned_from: 0, change: Some(learner) };
    group.change_replicas(request).await.unwrap();
    let is_known = async || !partition.progress().learners.is_empty();
    until("the learner is known", is_known).await;
    let own = partition.progress();
    let (term, index) = (own.membership_term, own.membership_index);
    assert!(term > 0 && index > 100, "{own:?}");
    build_drop_request(&group, ReplicaRef { node: 2, begun: 7 }).await.unwrap_err();
    let request = build_drop_request(&group, ReplicaRef { node: 3, begun: 7 }).await.unwrap();
    assert_eq!(request, DropReplica { begun: 7, membership_index: index, leader_term: term });
    let remove = |leader_term, membership_index| {
        let request = DropReplica { begun: 0, membership_index, leader_term };
        let partition = partition.clone();
        async move { partition.remove(request).await }
    };
    remove(term, index - 1).await.unwrap_err();
    remove(term, index).await.unwrap_err();
    remove(0, index - 1).await.unwrap_err();
    assert!(partition.has_replica());
    remove(term + 1, index - 1).await.unwrap();
    wait_for_state(&partition, ReplicaState::Deleted).await;
    partition.stop().await;
}

/// A replica goes into quarantine even if the caller stops waiting.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quarantine_is_completed_if_its_caller_stops_waiting() {
    let engine: Arc<dyn KeyValueEngine> = Arc::<MemoryEngine>::default();
    let context = new_context(Arc::clone(&engine));
    let partition = create_with_rows(&context).await;
    let removed = partition.replica_removed();
    tokio::pin!(removed);
    assert!(futures::poll!(removed.as_mut()).is_pending());
    {
        let quarantine = partition.quarantine("the state differs".into());
        tokio::pin!(quarantine);
        let _ = futures::poll!(quarantine.as_mut());
    }
    within("the group stops", removed).await;
    let leads = partition.group().unwrap().confirm_leadership().await;
    assert_eq!(leads, Err(Error::Stopping));
    partition.quarantine("the state still differs".into()).await.unwrap();
    partition.stop().await;
    let restarted = Partition::open(P1, Arc::clone(&context)).await;
    let refused = restarted.err().unwrap().to_string();
    assert!(refused.contains("the state differs: remove this node"), "{refused}");
}

/// If the process ends while a replica is being removed, the next start continues the removal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_removal_continues_after_a_restart() {
    let engine: Arc<dyn KeyValueEngine> = Arc::<MemoryEngine>::default();
    let context = new_context(Arc::clone(&engine));
    let partition = create_with_rows(&context).await;
    partition.stop().await;
    let deleting = ReplicaRecord::new(ReplicaState::Deleting, 0, 0);
    partition.write(deleting).await.unwrap();
    assert!(stored_kinds(engine.as_ref()).len() > 100);
    let restarted = open(&context).await;
    assert!(!restarted.has_replica());
    wait_for_state(&restarted, ReplicaState::Deleted).await;
    assert_eq!(stored_kinds(engine.as_ref()), b"HV");
    restarted.stop().await;
}

/// Deletes the first row in the engine, like a damaged database file that sled opens without an error.
fn damage_rows(context: &ReplicaContext, dir: &tempfile::TempDir) {
    context.flusher.log_ends().create(&dir.path().join("log-ends")).unwrap();
    let (space, rows) = (KeySpace::State(1), vec![keys::ROW]..vec![keys::ROW_CHUNK]);
    let deletion = delete_keys(context.engine.as_ref(), space, &rows, 1).unwrap();
    context.engine.write(space, deletion).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_replica_does_not_start_if_no_other_node_votes() {
    let context = new_context(Arc::<MemoryEngine>::default());
    let partition = create_with_rows(&context).await;
    let learner = Change::AddLearner(Member { node: 2, address: "node-2:1".into() });
    let request = ChangeReplicas { planned_from: 0, change: Some(learner) };
    partition.group().unwrap().change_replicas(request).await.unwrap();
    partition.stop().await;
    damage_rows(&context, &tempfile::tempdir().unwrap());
    let refused = Partition::open(P1, Arc::clone(&context)).await.err().unwrap();
    assert!(is_damaged(&refused));
    assert_eq!(refused.to_string(), "it has 100 records instead of 101");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_replica_waits_for_a_new_one_if_other_nodes_have_its_data() {
    let engine: Arc<dyn KeyValueEngine> = Arc::<MemoryEngine>::default();
    create_with_rows(&new_context(Arc::clone(&engine))).await.stop().await;
    let damaged_member_of = |nodes: u64| {
        let mut context = new_context(Arc::clone(&engine));
        let members = (1..=nodes).map(|node| (node, format!("node-{node}:1")));
        Arc::get_mut(&mut context).unwrap().initial_members = members.collect();
        damage_rows(&context, &tempfile::tempdir().unwrap());
        context
    };
    // Without the applied record, only the configuration tells which nodes vote.
    engine.write(KeySpace::State(1), vec![(keys::APPLIED.to_vec(), None)]).unwrap();
    let refused = Partition::open(P1, damaged_member_of(2)).await.err();
    assert!(refused.is_some_and(|error| is_damaged(&error)), "one of two voters is no quorum");
    let context = damaged_member_of(3);
    // The second start finds the stored state of the replica, and does not check the data again.
    for _ in 0..2 {
        let restarted = open(&context).await;
        assert!(restarted.group().is_err() && !restarted.has_replica());
        let record = *restarted.inner.record.lock().await;
        assert_eq!(record, ReplicaRecord::new(ReplicaState::Damaged, 0, 0));
        restarted.stop().await;
    }
    // The new replica begins without data. Only the vote is kept.
    let restarted = open(&context).await;
    restarted.create(BeginReplica { committed_index: 50 }).await.unwrap();
    assert!(restarted.group().is_ok() && !restarted.has_replica());
    let record = *restarted.inner.record.lock().await;
    assert_eq!(record, ReplicaRecord::new(ReplicaState::CatchingUp, 1, 50));
    assert_eq!(stored_kinds(engine.as_ref()), b"HV");
    restarted.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joined_node_reports_a_replica_that_the_disk_has_lost_completely() {
    let mut context = new_context(Arc::<MemoryEngine>::default());
    Arc::get_mut(&mut context).unwrap().joined = true;
    assert!(!open(&context).await.is_damaged());
    context.flusher.log_ends().record(&[(P1.0, 20)]).unwrap();
    assert!(open(&context).await.is_damaged());
}

/// Returns the faults that a replica reports if `end` stops it.
async fn faults_after(end: impl AsyncFnOnce(&Partition, &ReplicaContext)) -> Vec<String> {
    let (sender, mut reported) = tokio::sync::mpsc::unbounded_channel();
    let fault = FaultHook::new(move |message| drop(sender.send(message.to_owned())));
    let context = Arc::into_inner(new_context(Arc::<MemoryEngine>::default())).unwrap();
    let context = Arc::new(ReplicaContext { fault, ..context });
    let partition = create_with_rows(&context).await;
    end(&partition, &context).await;
    drop((partition, context));

    // The channel closes when the last task of the replica has ended.
    let mut faults = Vec::new();
    while let Some(fault) = within("the tasks of the replica end", reported.recv()).await {
        faults.push(fault);
    }
    faults
}

/// A closed flusher fails the next append, and reports no fault itself.
async fn fail_append(partition: &Partition, context: &ReplicaContext) {
    context.flusher.close();
    partition.propose_as_leader(Bytes::from_static(b"x")).await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_that_stops_with_an_error_is_a_fault() {
    let faults = faults_after(fail_append).await;
    assert_eq!(faults.len(), 1, "{faults:?}");
    assert!(faults[0].starts_with("the Raft group of partition 1 has stopped: "), "{faults:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stop_a_removal_and_a_refused_snapshot_are_no_faults() {
    let error_during_stop = faults_after(async |partition, context| {
        context.is_node_stopping.store(true, Ordering::Release);
        fail_append(partition, context).await;
    });
    assert_eq!(error_during_stop.await, [""; 0]);

    let removal = faults_after(async |partition, _| {
        let membership_index = partition.progress().membership_index + 1;
        partition.remove(DropReplica { begun: 0, membership_index, leader_term: 0 }).await.unwrap();
    });
    assert_eq!(removal.await, [""; 0]);

    let refusal_and_stop = faults_after(async |partition, _| {
        let body = SnapshotBody::Memory(Bytes::from_static(b"no snapshot"));
        let call = codec::encode(&(Vote::new_committed(9, 2), SnapshotMeta::default())).unwrap();
        partition.group().unwrap().install_snapshot(&call.into(), body).await.unwrap_err();
        partition.propose(Bytes::from_static(b"x")).await.unwrap();
        partition.stop().await;
    });
    assert_eq!(refusal_and_stop.await, [""; 0]);
}
