//! Tests of proposals and reads through every node of a cluster. Each command is applied once, even if the leader
//! changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use crate::support::tcp_cluster::TcpCluster;
use crate::support::{Counters, number, propose};
use crate::wait::{until, within};
use bytes::Bytes;
use durahub_cluster::partition::leader_search::{REQUEST_SEARCH_TIMEOUT, Repetition};
use durahub_cluster::{AdmissionClass, Error, GroupId, Leadership, NodeConfig, Partition, Refusal};

const P1: GroupId = GroupId(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_node_accepts_proposals_and_reads_all_acknowledged_commands() {
    let cluster = TcpCluster::start(false, |_| {}).await;
    for round in 0..60 {
        let (writer, reader) = (round % 3 + 1, (round / 3) % 3 + 1);
        assert_eq!(propose(cluster.group(writer, P1), "add n 1").await, (round + 1).to_string());
        assert_eq!(number(cluster.group(reader, P1), "n").await, round + 1);
    }
    let long = vec![b'x'; 9 << 20];
    let follower =
        (1..=3).find(|id| cluster.group(*id, P1).progress().leader != Some(*id)).unwrap();
    let refused = cluster.group(follower, P1).propose(Bytes::from(long)).await;
    assert_eq!(refused, Err(Error::TooLarge { bytes: 9 << 20, limit: 8 << 20 }));
    cluster.stop().await;
}

/// A read through any node must contain all acknowledged commands, even while another node becomes the leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn queries_through_every_node_are_linearizable() {
    let cluster = TcpCluster::start(false, |_| {}).await;
    for round in 1..=60 {
        let (writer, reader) = (round % 3 + 1, (round / 3) % 3 + 1);
        propose(cluster.group(writer, P1), "add n 1").await;
        if round % 20 == 0 {
            let leader = cluster.leader(P1, None).await;
            let _ = cluster.group(leader, P1).transfer_leader(leader % 3 + 1).await;
        }
        let answer = cluster.group(reader, P1).query(Bytes::from_static(b"n")).await.unwrap();
        assert_eq!(answer, round.to_string().as_bytes());
    }
    let unknown = cluster.group(1, P1).query(Bytes::new()).await;
    assert_eq!(
        unknown,
        Err(Error::NotLeader { leader: None }),
        "the outcome of a read is never unknown"
    );
    propose(cluster.group(1, P1), "put long 6000000").await;
    let long = cluster.group(2, P1).query(Bytes::from_static(b"long")).await.unwrap();
    assert_eq!(long.len(), 6_000_000);
    cluster.stop().await;
}

/// Proposes commands through one node until `stop` is true, and counts the acknowledged ones.
async fn count(group: Partition<Counters>, stop: Arc<AtomicBool>, acknowledged: Arc<AtomicU64>) {
    while !stop.load(Ordering::SeqCst) {
        propose(&group, "add n 1").await;
        acknowledged.fetch_add(1, Ordering::SeqCst);
    }
}

/// The simulation checks how long such calls may take.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_call_is_applied_exactly_once_while_leaders_change() {
    let cluster = TcpCluster::start(false, |_| {}).await;
    let stop = Arc::new(AtomicBool::new(false));
    let acknowledged = Arc::<AtomicU64>::default();
    let counting: Vec<_> = (1..=3)
        .flat_map(|id| [id; 4])
        .map(|id| {
            let group = cluster.group(id, P1).clone();
            tokio::spawn(count(group, Arc::clone(&stop), Arc::clone(&acknowledged)))
        })
        .collect();
    let more_calls = async |count| {
        let goal = acknowledged.load(Ordering::SeqCst) + count;
        until("more calls succeed", async || acknowledged.load(Ordering::SeqCst) >= goal).await;
    };
    for _ in 0..3 {
        more_calls(200).await;
        let leader = cluster.leader(P1, None).await;
        let next = leader % 3 + 1;
        let _ = cluster.group(leader, P1).transfer_leader(next).await;
        more_calls(200).await;
        // The other nodes lose their connections to the leader while calls are in progress. These nodes do not know
        // whether the leader has applied the commands.
        let leader = cluster.leader(P1, None).await;
        for other in (1..=3).filter(|other| *other != leader) {
            cluster.cut(other, leader, true);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        for other in (1..=3).filter(|other| *other != leader) {
            cluster.cut(other, leader, false);
        }
    }
    more_calls(200).await;
    // Finally, the test isolates the leader for longer than an election takes.
    let leader = cluster.leader(P1, None).await;
    cluster.isolate(leader, true);
    cluster.leader(P1, Some(leader)).await;
    more_calls(20).await;
    cluster.isolate(leader, false);
    more_calls(200).await;
    stop.store(true, Ordering::SeqCst);
    for task in counting {
        task.await.unwrap();
    }
    assert_eq!(number(cluster.group(1, P1), "n").await, acknowledged.load(Ordering::SeqCst));
    cluster.stop().await;
}

/// A call can send its request several times. If the outcome of one attempt is unknown, the request may have been
/// committed. So the call must report the unknown outcome, even if a later attempt ends with another error.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn unknown_outcome_is_reported_whatever_later_attempts_return() {
    let cluster = TcpCluster::start(false, |_| {}).await;
    let unknown = || Error::Unavailable("the connection was lost".into());
    for (repetition, attempts) in [(Repetition::UntilKnown, 2), (Repetition::Forbidden, 1)] {
        let mut errors = [unknown(), Error::Stopping].into_iter();
        let attempt = |_| std::future::ready(Err::<(), _>(errors.next().unwrap()));
        let group = cluster.group(1, P1);
        let result = group.call_leader(REQUEST_SEARCH_TIMEOUT, repetition, attempt).await;
        assert_eq!((result, errors.len()), (Err(unknown()), 2 - attempts));
    }
    cluster.stop().await;
}

/// The disk of the leader hangs. Its replica does not answer and does not notice that another node leads. A caller on
/// this node must reach the new leader through the other members.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn call_leaves_a_leader_that_does_not_answer() {
    let cluster = TcpCluster::start(false, |_| {}).await;
    let leader = cluster.leader(P1, None).await;
    let attempt = |node| {
        let silent = Error::Unavailable("no answer".into());
        std::future::ready(if node == leader { Err(silent) } else { Ok(node) })
    };
    let group = cluster.group(leader, P1);
    let answered = group.call_leader(REQUEST_SEARCH_TIMEOUT, Repetition::UntilKnown, attempt).await;
    assert_ne!(answered.expect("another member answers"), leader);
    cluster.stop().await;
}

/// A node sends a request to the old leader, and learns during the call that another node leads. Some requests must not
/// be sent twice. For such a request, the node must wait until the old leader refuses it. Then the node can safely send
/// the request to the next leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn request_that_cannot_be_repeated_reaches_the_next_leader() {
    let cluster = TcpCluster::start(false, |_| {}).await;
    let old = cluster.leader(P1, None).await;
    let (next, sender) = (old % 3 + 1, (old + 1) % 3 + 1);
    let (old_leader, group) = (cluster.group(old, P1), cluster.group(sender, P1));
    let attempt = |node: u64| async move {
        if node != old {
            return Ok(node);
        }
        old_leader.transfer_leader(next).await.unwrap();
        let mut leadership = group.leadership();
        let is_next = |now: &Leadership| *now == Leadership::Follower { leader: Some(next) };
        drop(within("the sender knows the next leader", leadership.wait_for(is_next)).await);
        // The sender now notices the new leader. It must still wait for the answer of the old leader.
        tokio::task::yield_now().await;
        Err(Error::NotLeader { leader: None })
    };
    let answered = group.call_leader(REQUEST_SEARCH_TIMEOUT, Repetition::Forbidden, attempt).await;
    assert_eq!(answered, Ok(next));
    cluster.stop().await;
}

fn shortage() -> Refusal {
    Refusal { reason: "shortage".into(), retry: Duration::from_secs(1) }
}

/// Makes a call during a leader transfer. The new leader refuses it, and only then the old leader answers.
async fn call_with_late_answer(
    repetition: Repetition,
    late_answer: Result<(), Error>,
) -> Result<(), Error> {
    let cluster = TcpCluster::start(false, |_| {}).await;
    cluster.wait_until_balanced().await;
    let old = cluster.leader(P1, None).await;
    let (next, sender) = (old % 3 + 1, (old + 1) % 3 + 1);
    let (old_leader, group) = (cluster.group(old, P1), cluster.group(sender, P1));
    let mut leadership = group.leadership();
    let is_old = |now: &Leadership| *now == Leadership::Follower { leader: Some(old) };
    drop(within("the sender knows the leader", leadership.wait_for(is_old)).await);

    let (refused, late_answer) = (&tokio::sync::Notify::new(), &late_answer);
    let attempt = |node: u64| async move {
        if node != old {
            refused.notify_one();
            return Err(Error::Refused(shortage()));
        }
        old_leader.transfer_leader(next).await.unwrap();
        refused.notified().await;
        late_answer.clone()
    };
    let call = group.call_leader(REQUEST_SEARCH_TIMEOUT, repetition, attempt);
    let result = within("the call ends", call).await;
    cluster.stop().await;
    result
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn answer_of_the_old_leader_decides_if_the_new_leader_refuses() {
    let call = |late_answer| call_with_late_answer(Repetition::UntilKnown, late_answer);
    assert_eq!(call(Ok(())).await, Ok(()));

    let not_leader = Err(Error::NotLeader { leader: None });
    assert_eq!(call(not_leader).await, Err(Error::Refused(shortage())));

    let unknown = Err(Error::unavailable("the connection was lost"));
    assert_eq!(call(unknown.clone()).await, unknown);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn read_does_not_wait_for_the_old_leader() {
    let result = call_with_late_answer(Repetition::Read, Ok(())).await;
    assert_eq!(result, Err(Error::Refused(shortage())));
}

/// Leaders move when disks fill. Callers must still learn that their work was refused, so that they can send it again.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn refusals_stay_refusals_while_leaders_change() {
    let refuse_new_work = |config: &mut NodeConfig| {
        config.options.admit = Arc::new(|class| match class {
            AdmissionClass::NewWork => Err(shortage()),
            _ => Ok(()),
        });
    };
    let cluster = TcpCluster::start(false, refuse_new_work).await;
    let stop = AtomicBool::new(false);
    let call_until_stopped = async |through| {
        while !stop.load(Ordering::SeqCst) {
            let (group, command) = (cluster.group(through, P1), Bytes::from_static(b"add n 1"));
            let result = group.propose_if_admitted(command, AdmissionClass::NewWork).await;
            assert!(!matches!(result, Err(Error::Unavailable(_))), "{result:?}");
            tokio::task::yield_now().await;
        }
    };
    let transfers = async {
        for _ in 0..10 {
            let leader = cluster.leader(P1, None).await;
            let _ = cluster.group(leader, P1).transfer_leader(leader % 3 + 1).await;
        }
        stop.store(true, Ordering::SeqCst);
    };
    let callers = (1..=3).flat_map(|id| [id; 8]).map(call_until_stopped);
    tokio::join!(futures::future::join_all(callers), transfers);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn minority_refuses_writes_and_reads() {
    let cluster = TcpCluster::start(false, |_| {}).await;
    propose(cluster.group(1, P1), "add n 1").await;
    for id in [2, 3] {
        cluster.isolate(id, true);
    }
    // A leader answers reads until its lease ends. A busy machine does not prolong the lease.
    tokio::time::sleep(Duration::from_secs(4)).await;
    let refuses = async |id| {
        let write = cluster.group(id, P1).propose(Bytes::from_static(b"add n 1")).await;
        assert!(matches!(write, Err(Error::NotLeader { .. } | Error::Unavailable(_))), "{write:?}");
        let read = cluster.group(id, P1).read(|_| ()).await;
        assert!(matches!(read, Err(Error::NotLeader { .. } | Error::Unavailable(_))), "{read:?}");
    };
    within("all nodes refuse", futures::future::join_all((1..=3).map(refuses))).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn proposals_behind_a_stuck_entry_are_refused_and_not_applied() {
    let cluster = TcpCluster::start(false, |_| {}).await;
    let leader = cluster.leader(P1, None).await;
    propose(cluster.group(leader, P1), "add n 1").await;
    for id in (1..=3).filter(|id| *id != leader) {
        cluster.isolate(id, true);
    }
    // The leader has lost its followers, but accepts this command until its leader lease expires. Without a quorum, the
    // command is not committed, and its outcome stays unknown.
    let group = cluster.group(leader, P1).clone();
    let stuck = tokio::spawn(async move { group.propose(Bytes::from_static(b"add n 1")).await });
    tokio::time::sleep(Duration::from_millis(100)).await;
    for _ in 0..2 {
        let refused = cluster.group(leader, P1).propose(Bytes::from_static(b"add n 100")).await;
        assert!(matches!(refused, Err(Error::NotLeader { .. })), "{refused:?}");
    }
    for id in (1..=3).filter(|id| *id != leader) {
        cluster.isolate(id, false);
    }
    let _ = stuck.await.unwrap();
    assert!(number(cluster.group(leader, P1), "n").await <= 2, "a refused command was applied");
    cluster.stop().await;
}

/// Simulated shortage of disk space or memory on each node. With 0, the node accepts all commands. With 1, it refuses
/// new work. With 2, it also refuses commands that add data to existing work.
static SHORTAGE: [AtomicUsize; 4] = [const { AtomicUsize::new(0) }; 4];

fn admit_by_shortage(config: &mut NodeConfig) {
    let node = config.node_id;
    config.options.admit = Arc::new(move |class| {
        if class as usize + SHORTAGE[node as usize].load(Ordering::SeqCst) <= 2 {
            return Ok(());
        }
        Err(Refusal {
            reason: format!("node {node} has a shortage"),
            retry: Duration::from_millis(70),
        })
    });
}

/// Proposes a command through one node. Returns the reason if the leader refuses the command.
async fn propose_through(
    cluster: &TcpCluster,
    through: u64,
    class: AdmissionClass,
) -> Result<(), String> {
    let command = Bytes::from_static(b"add n 1");
    match cluster.group(through, P1).propose_if_admitted(command, class).await {
        Ok(_) => Ok(()),
        Err(Error::Refused(refusal)) => {
            assert_eq!(refusal.retry, Duration::from_millis(70));
            Err(refusal.reason)
        }
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn leader_with_a_shortage_refuses_new_work_and_transfers_its_groups() {
    let cluster = TcpCluster::start(false, admit_by_shortage).await;
    let set =
        |node: u64, shortage: usize| SHORTAGE[node as usize].store(shortage, Ordering::SeqCst);
    let leader = cluster.leader(P1, None).await;
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let mut applied = 0;

    // The leader accepts all commands, because only a follower has a shortage.
    set(others[0], 1);
    for class in [AdmissionClass::NewWork, AdmissionClass::Growth, AdmissionClass::Always] {
        assert_eq!(propose_through(&cluster, others[0], class).await, Ok(()));
        applied += 1;
    }
    // A leader with a shortage refuses new work, no matter which node has received the command.
    set(leader, 1);
    for through in 1..=3 {
        let refusal = Err(format!("node {leader} has a shortage"));
        assert_eq!(propose_through(&cluster, through, AdmissionClass::NewWork).await, refusal);
        assert_eq!(propose_through(&cluster, through, AdmissionClass::Growth).await, Ok(()));
        assert_eq!(propose_through(&cluster, through, AdmissionClass::Always).await, Ok(()));
        applied += 2;
    }
    // If all nodes have a shortage, no leader moves to another node. The leaders then accept only commands of the class
    // `Always`.
    (1..=3).for_each(|id| set(id, 2));
    for through in 1..=3 {
        for class in [AdmissionClass::NewWork, AdmissionClass::Growth] {
            assert!(propose_through(&cluster, through, class).await.is_err(), "{class:?}");
        }
        assert_eq!(propose_through(&cluster, through, AdmissionClass::Always).await, Ok(()));
        applied += 1;
    }
    // Two nodes recover. The third node transfers its leaders to them, and the new leaders accept new work.
    let leader = cluster.leader(P1, None).await;
    (1..=3).filter(|id| *id != leader).for_each(|id| set(id, 0));
    let next = cluster.leader(P1, Some(leader)).await;
    assert_ne!(next, leader);
    assert_eq!(propose_through(&cluster, leader, AdmissionClass::NewWork).await, Ok(()));
    applied += 1;
    let leads_none = || {
        let mut groups = (0..=2).map(|id| cluster.group(leader, GroupId(id)));
        groups.all(|group| {
            let leadership = *group.leadership().borrow();
            matches!(leadership, Leadership::Follower { leader: Some(other) } if other != leader)
        })
    };
    until("the node with a shortage leads no group", async || leads_none()).await;
    assert_eq!(
        number(cluster.group(leader, P1), "n").await,
        applied,
        "refused commands are not applied"
    );
    // When all nodes have recovered, the leaders are distributed evenly again.
    (1..=3).for_each(|id| set(id, 0));
    cluster.wait_until_balanced().await;
    cluster.stop().await;
}
