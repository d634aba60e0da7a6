//! Tests of the planner: single steps, and the final placement after all steps.

use super::*;

const VOTING_REPLICA: LocalReplica = LocalReplica {
    begun: Some(1),
    is_catching_up: false,
    is_quarantined: false,
    is_damaged: false,
    has_damaged_rows: false,
};
const DAMAGED_REPLICA: LocalReplica =
    LocalReplica { begun: None, is_quarantined: true, is_damaged: true, ..VOTING_REPLICA };

fn view(nodes: &[(u64, &str, MemberState)], groups: u32, voters: &[u64]) -> ClusterView {
    let nodes = nodes.iter().map(|(id, zone, state)| {
        let (zone, address) = ((*zone).to_owned(), format!("node-{id}:1"));
        (
            *id,
            NodeView {
                zone,
                address,
                state: *state,
                is_short: false,
                is_disk_low: false,
                is_reachable: true,
                serves_clients: false,
                is_slow: false,
                hands_over: false,
            },
        )
    });
    let voters: BTreeSet<u64> = voters.iter().copied().collect();
    let group = |id: u32| {
        let leader = voters.iter().nth(id as usize % voters.len()).copied();
        let lag = voters.iter().map(|voter| (*voter, 0)).collect();
        let replicas = voters.iter().map(|voter| (*voter, VOTING_REPLICA)).collect();
        (id, GroupView { leader, voters: voters.clone(), lag, replicas, ..GroupView::default() })
    };
    ClusterView {
        replication_factor: 3,
        nodes: nodes.collect(),
        groups: (0..groups).map(group).collect(),
        ..ClusterView::default()
    }
}

/// Executes the steps of the planner until the planner returns no more steps. Checks that each step is safe. New
/// replicas catch up immediately.
fn run(view: &mut ClusterView) -> Vec<Step> {
    run_steps(view, false)
}

/// Executes the steps of the planner, like [`run`]. But a new replica of a partition catches up only when the planner
/// has no other step left.
fn run_with_slow_catch_up(view: &mut ClusterView) -> Vec<Step> {
    run_steps(view, true)
}

fn run_steps(view: &mut ClusterView, slow_catch_up: bool) -> Vec<Step> {
    let mut steps = Vec::new();
    loop {
        let Some(step) = next_step(view) else {
            let replicas = view.groups.values_mut().flat_map(|group| group.replicas.values_mut());
            let caught_up: usize = replicas
                .map(|replica| usize::from(std::mem::take(&mut replica.is_catching_up)))
                .sum();
            if caught_up == 0 {
                return steps;
            }
            assert!(caught_up <= MAX_CATCHING_UP, "{caught_up} replicas catch up at the same time");
            continue;
        };
        assert!(steps.len() < 500, "the steps never end: {:?}", &steps[480..]);
        match step.clone() {
            Step::AddLearner { group: id, node, .. } => {
                let group = view.groups.get_mut(&id).unwrap();
                assert!(group.learners.insert(node));
                group.lag.insert(node, 0);
                group.replicas.insert(
                    node,
                    LocalReplica {
                        is_catching_up: slow_catch_up && id != METADATA,
                        ..VOTING_REPLICA
                    },
                );
            }
            Step::SetVoters { group, voters } => {
                let group = view.groups.get_mut(&group).unwrap();
                assert!(voters.iter().all(|voter| group.lag.contains_key(voter)));
                assert!(voters.iter().all(|voter| {
                    !group.replicas.get(voter).is_some_and(|replica| replica.is_catching_up)
                }));
                assert!(voters.difference(&group.voters).count() <= 2, "{voters:?}");
                let all: BTreeSet<u64> = &group.voters | &group.learners;
                group.learners = &all - &voters;
                // A leader that has lost its vote continues to lead the group.
                group.voters = voters;
                group.joint_target = None;
            }
            Step::RemoveLearner { group, node } => {
                let group = view.groups.get_mut(&group).unwrap();
                assert!(group.learners.remove(&node) && group.leader != Some(node));
            }
            Step::Drop { group, node, begun } => {
                assert_ne!(group, METADATA);
                let group = view.groups.get_mut(&group).unwrap();
                assert!(!group.is_member(node) && begun == 1);
                assert!(group.replicas.remove(&node).is_some());
            }
            Step::HandOver { group, to } => {
                let group = view.groups.get_mut(&group).unwrap();
                assert!(group.voters.contains(&to));
                group.leader = Some(to);
            }
            Step::Remove { node } => {
                // A removed node loses its data, so all of its replicas are gone.
                view.groups
                    .values_mut()
                    .for_each(|group| group.replicas.retain(|replica, _| *replica != node));
                view.nodes.get_mut(&node).unwrap().state = MemberState::Removed;
            }
        }
        steps.push(step);
    }
}

fn spread(counts: impl IntoIterator<Item = usize>) -> usize {
    let counts: Vec<usize> = counts.into_iter().collect();
    counts.iter().max().unwrap() - counts.iter().min().unwrap()
}

const A: MemberState = MemberState::Active;

/// Checks the final placement. Each partition has `replica_count` replicas, and all of them vote. Votes and leaders are
/// balanced over the nodes. Every node is a member of the metadata group.
fn assert_placed(view: &ClusterView, replica_count: usize) {
    for (id, group) in &view.groups {
        assert_eq!(group.voters.len(), replica_count, "{id}: {group:?}");
        let replicas: BTreeSet<u64> = group.replicas.keys().copied().collect();
        match *id {
            METADATA => {
                assert!(view.remaining_nodes().all(|(node, _)| group.is_member(node)), "{group:?}");
            }
            _ => assert_eq!((&replicas, group.learners.len()), (&group.voters, 0), "{id}"),
        }
        assert!(group.voters.contains(&group.leader.unwrap()), "{id}");
    }
    assert!(spread(view.votes().into_values()) <= 1, "{:?}", view.votes());
    assert!(spread(leader_counts(view).into_values()) <= 1, "{:?}", leader_counts(view));
}

#[test]
fn balanced_cluster_is_left_alone() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A)], 9, &[1, 2, 3]);
    assert_eq!(run(&mut view), []);
}

/// A node stops its replica if the stored data is damaged. The other replicas then send the data to a new replica.
#[test]
fn a_damaged_replica_is_replaced() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A)], 3, &[1, 2, 3]);
    let damaged = [METADATA, 1];
    for id in damaged {
        view.groups.get_mut(&id).unwrap().replicas.insert(3, DAMAGED_REPLICA);
    }
    let steps = run(&mut view);
    let expected = damaged.map(|group| {
        [
            Step::SetVoters { group, voters: BTreeSet::from([1, 2]) },
            Step::RemoveLearner { group, node: 3 },
            Step::AddLearner { group, node: 3, address: "node-3:1".into() },
            Step::SetVoters { group, voters: BTreeSet::from([1, 2, 3]) },
        ]
    });
    assert_eq!(steps.len(), expected.as_flattened().len(), "{steps:?}");
    for expected in expected {
        let positions = expected.map(|step| steps.iter().position(|taken| *taken == step));
        assert!(positions.is_sorted() && positions[0].is_some(), "{steps:?}");
    }
    assert_placed(&view, 3);
}

/// Node 2 leads the partition.
fn view_with_damaged_rows(damaged: &[u64]) -> ClusterView {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A)], 2, &[1, 2, 3]);
    let replicas = &mut view.groups.get_mut(&1).unwrap().replicas;
    damaged.iter().for_each(|node| replicas.get_mut(node).unwrap().has_damaged_rows = true);
    view
}

#[test]
fn replicas_with_damaged_rows_are_replaced_one_after_the_other() {
    let mut view = view_with_damaged_rows(&[2, 3]);
    let replacement = |node: u64, others: [u64; 2]| {
        [
            Step::SetVoters { group: 1, voters: others.into() },
            Step::RemoveLearner { group: 1, node },
            Step::Drop { group: 1, node, begun: 1 },
            Step::AddLearner { group: 1, node, address: format!("node-{node}:1") },
            Step::SetVoters { group: 1, voters: [1, 2, 3].into() },
        ]
    };
    let mut steps = run_with_slow_catch_up(&mut view);
    assert_eq!(steps.remove(0), Step::HandOver { group: 1, to: 1 });
    steps.retain(|step| !matches!(step, Step::HandOver { .. }));
    assert_eq!(steps, [replacement(2, [1, 3]), replacement(3, [1, 2])].concat());
    assert_placed(&view, 3);
}

#[test]
fn a_replica_with_damaged_rows_keeps_its_vote_while_the_group_needs_it() {
    let keeps_vote = |damaged: &[u64], change: fn(&mut ClusterView)| {
        let mut view = view_with_damaged_rows(damaged);
        change(&mut view);
        take_vote_from_damaged_rows(&view, 1, &view.groups[&1]).is_none()
    };
    fn partition(view: &mut ClusterView) -> &mut GroupView {
        view.groups.get_mut(&1).unwrap()
    }
    assert!(!keeps_vote(&[3], |_| ()));
    assert!(keeps_vote(&[1, 2, 3], |_| ()), "no replica can send a copy");
    assert!(keeps_vote(&[3], |view| _ = partition(view).replicas.remove(&1)), "node 1 is down");
    assert!(keeps_vote(&[3], |view| _ = partition(view).lag.insert(1, 5000)), "node 1 is behind");
    assert!(keeps_vote(&[3], |view| view.nodes.get_mut(&1).unwrap().state = MemberState::Draining));
    // Node 3 would get no new replica.
    assert!(keeps_vote(&[3], |view| view.nodes.get_mut(&3).unwrap().state = MemberState::Draining));
    assert!(keeps_vote(&[3], |view| view.nodes.get_mut(&3).unwrap().is_short = true));
}

#[test]
fn with_a_spare_node_replicas_with_damaged_rows_are_replaced_without_a_missing_vote() {
    let mut view = view_with_damaged_rows(&[2, 3]);
    view.nodes.insert(4, NodeView { address: "node-4:1".into(), ..view.nodes[&1].clone() });
    for step in run_with_slow_catch_up(&mut view) {
        assert!(!matches!(&step, Step::SetVoters { voters, .. } if voters.len() < 3), "{step}");
    }
    assert!(view.groups[&1].replicas.values().all(|replica| !replica.has_damaged_rows));
    assert_placed(&view, 3);
}

#[test]
fn a_node_whose_rows_are_all_damaged_loses_only_the_votes_that_are_being_replaced() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A)], 9, &[1, 2, 3]);
    for group in view.groups.values_mut().skip(1) {
        group.replicas.get_mut(&3).unwrap().has_damaged_rows = true;
    }
    let (mut missing, mut most_missing) = (0, 0);
    for step in run_with_slow_catch_up(&mut view) {
        if let Step::SetVoters { voters, .. } = step {
            missing = if voters.len() < 3 { missing + 1 } else { missing - 1 };
            most_missing = most_missing.max(missing);
        }
    }
    assert_eq!(most_missing, MAX_CATCHING_UP);
    assert_placed(&view, 3);
}

/// Without the vote of the leaving node, a single disk would hold all new data.
#[test]
fn a_leaving_node_keeps_its_vote_while_another_replica_is_damaged() {
    let nodes = [(1, "", A), (2, "", MemberState::Leaving), (3, "", A), (4, "", A)];
    let mut view = view(&nodes, 1, &[1, 2, 3]);
    view.groups.get_mut(&METADATA).unwrap().replicas.insert(3, DAMAGED_REPLICA);
    let step = place_votes(&view, METADATA, &view.groups[&METADATA]);
    assert_eq!(step, Some(Step::SetVoters { group: METADATA, voters: BTreeSet::from([1, 2]) }));
}

#[test]
fn a_single_node_grows_to_three() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A)], 9, &[1]);
    run(&mut view);
    assert!(view.groups.values().all(|group| group.voters == BTreeSet::from([1, 2, 3])));
    assert_eq!(leader_counts(&view).into_values().collect::<Vec<_>>(), [3, 3, 3]);
}

#[test]
fn three_nodes_grow_to_five_and_shrink_to_three() {
    let five = [(1, "", A), (2, "", A), (3, "", A), (4, "", A), (5, "", A)];
    let mut view = view(&five, 17, &[1, 2, 3]);
    let steps = run_with_slow_catch_up(&mut view);
    assert_placed(&view, 3);
    let replica_count =
        steps.iter().filter(|step| matches!(step, Step::AddLearner { group: 1.., .. }));
    // Each of the 16 partitions has 3 votes. So each of the 5 nodes has 9 or 10 of the 48 votes, and the two new nodes
    // need 18 to 20 replicas. A higher number would mean that a replica was created twice.
    assert!((18..=20).contains(&replica_count.count()), "{steps:?}");
    for leaving in [1, 2] {
        view.nodes.get_mut(&leaving).unwrap().state = MemberState::Leaving;
        let steps = run_with_slow_catch_up(&mut view);
        assert_eq!(steps.iter().filter(|step| **step == Step::Remove { node: leaving }).count(), 1);
    }
    assert!(view.groups.values().all(|group| group.voters == BTreeSet::from([3, 4, 5])));
    view.nodes.retain(|_, node| node.state == A);
    assert_placed(&view, 3);
    assert_eq!(run(&mut view), [], "the balanced cluster does not change");
}

#[test]
fn leaving_node_stays_while_a_partition_has_no_leader() {
    let nodes = [(1, "", A), (2, "", A), (3, "", A), (4, "", MemberState::Leaving)];
    let mut view = view(&nodes, 3, &[1, 2, 3]);
    assert_eq!(remove_node(&view), Some(Step::Remove { node: 4 }));
    view.groups.insert(2, GroupView::default());
    assert_eq!(remove_node(&view), None);
}

#[test]
fn superfluous_replicas_are_removed() {
    let five = [(1, "", A), (2, "", A), (3, "", A), (4, "", A), (5, "", A)];
    let mut view = view(&five, 9, &[1, 2, 3, 4, 5]);
    run(&mut view);
    assert_placed(&view, 3);
    for group in view.groups.values_mut() {
        let others: Vec<u64> = (1..=5).filter(|node| !group.voters.contains(node)).collect();
        group.learners.extend(&others);
        group.replicas.extend(others.into_iter().map(|node| (node, VOTING_REPLICA)));
        group.lag = (1..=5).map(|node| (node, 0)).collect();
    }
    let steps = run(&mut view);
    assert_placed(&view, 3);
    let count = |kind: fn(&Step) -> bool| steps.iter().filter(|step| kind(step)).count();
    assert_eq!(count(|step| matches!(step, Step::Drop { .. })), 16);
    assert_eq!(count(|step| matches!(step, Step::RemoveLearner { .. })), 16);
    assert_eq!(steps.len(), 32, "{steps:?}");
}

#[test]
fn a_removed_lost_node_is_replaced_in_all_partitions() {
    let nodes = [(1, "", A), (2, "", A), (3, "", A), (4, "", A), (5, "", A)];
    let mut view = view(&nodes, 11, &[1, 2, 3]);
    run(&mut view);
    view.nodes.get_mut(&2).unwrap().is_reachable = false;
    for group in view.groups.values_mut() {
        group.replicas.remove(&2);
        if group.leader == Some(2) {
            group.leader = group.voters.iter().copied().find(|voter| *voter != 2);
        }
    }
    let steps = run(&mut view);
    assert!(steps.iter().all(|step| matches!(step, Step::HandOver { .. })), "{steps:?}");
    view.nodes.get_mut(&2).unwrap().state = MemberState::Leaving;
    run(&mut view);
    assert_eq!(view.nodes[&2].state, MemberState::Removed);
    view.nodes.remove(&2);
    assert_placed(&view, 3);
}

/// Returns the next step of the planner, or `None` if this step is a leader transfer.
fn next_placement_step(view: &ClusterView) -> Option<Step> {
    next_step(view).filter(|step| !matches!(step, Step::HandOver { .. }))
}

#[test]
fn the_new_replica_votes_before_the_old_one_is_removed() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A), (4, "", A)], 3, &[1, 2, 3]);
    view.groups.get_mut(&0).unwrap().learners.insert(4);
    view.nodes.get_mut(&3).unwrap().state = MemberState::Leaving;
    view.groups.get_mut(&0).unwrap().lag.insert(4, CAUGHT_UP_LAG + 1);
    view.groups.values_mut().for_each(|group| group.leader = Some(1));
    let add = |group| Step::AddLearner { group, node: 4, address: "node-4:1".into() };
    for id in [1, 2] {
        assert_eq!(next_step(&view), Some(add(id)), "a vote is missing in both partitions");
        let group = view.groups.get_mut(&id).unwrap();
        group.learners.insert(4);
        group.lag.insert(4, 0);
        group.replicas.insert(4, LocalReplica { is_catching_up: true, ..VOTING_REPLICA });
    }
    assert_eq!(
        next_placement_step(&view),
        None,
        "the planner waits until the replicas have caught up"
    );
    view.groups.get_mut(&2).unwrap().replicas.insert(4, VOTING_REPLICA);
    let voters = BTreeSet::from([1, 2, 4]);
    assert_eq!(next_step(&view), Some(Step::SetVoters { group: 2, voters: voters.clone() }));
    let group = view.groups.get_mut(&2).unwrap();
    (group.voters, group.learners) = (voters, BTreeSet::from([3]));
    assert_eq!(next_step(&view), Some(Step::RemoveLearner { group: 2, node: 3 }));
    view.groups.get_mut(&2).unwrap().learners.clear();
    assert_eq!(next_placement_step(&view), None, "a leaving node need not delete its replicas");
    view.nodes.get_mut(&3).unwrap().state = A;
    assert_eq!(
        next_step(&view),
        Some(Step::RemoveLearner { group: 1, node: 4 }),
        "the learner is not needed any more"
    );
    view.groups.get_mut(&1).unwrap().learners.clear();
    assert_eq!(next_step(&view), Some(Step::Drop { group: 1, node: 4, begun: 1 }));
}

#[test]
fn an_unsuitable_node_gets_no_new_replica() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A), (4, "", A)], 9, &[1, 2, 3]);
    view.groups.get_mut(&0).unwrap().learners.insert(4);
    for make in [
        (|node| node.is_short = true) as fn(&mut NodeView),
        |node| node.state = MemberState::Draining,
        |node| node.is_reachable = false,
    ] {
        let mut view = view.clone();
        make(view.nodes.get_mut(&4).unwrap());
        assert_eq!(run(&mut view), []);
    }
    run(&mut view);
    assert_placed(&view, 3);
}

#[test]
fn a_learner_without_a_replica_is_removed_and_added_again() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A), (4, "", A)], 2, &[1, 2]);
    view.replication_factor = 2;
    view.groups.get_mut(&0).unwrap().learners.extend([3, 4]);
    let group = view.groups.get_mut(&1).unwrap();
    group.voters = BTreeSet::from([1]);
    group.leader = Some(1);
    group.learners = BTreeSet::from([3]);
    group.replicas.remove(&2);
    group.lag.remove(&2);
    assert_eq!(next_step(&view), Some(Step::RemoveLearner { group: 1, node: 3 }));
    run(&mut view);
    assert_placed(&view, 2);
}

#[test]
fn a_replica_that_fails_on_one_node_is_created_on_another() {
    let five = [(1, "", A), (2, "", A), (3, "", A), (4, "", A), (5, "", A)];
    let mut view = view(&five, 2, &[1, 2, 3]);
    view.groups.get_mut(&0).unwrap().learners.extend([4, 5]);
    view.nodes.get_mut(&3).unwrap().state = MemberState::Leaving;
    let add = |node| Step::AddLearner { group: 1, node, address: format!("node-{node}:1") };
    view.groups.get_mut(&0).unwrap().voters = BTreeSet::from([1, 2, 4]);
    view.groups.get_mut(&0).unwrap().learners = BTreeSet::from([5]);
    assert_eq!(next_placement_step(&view), Some(add(4)));
    view.tried.push(add(4));
    assert_eq!(next_placement_step(&view), Some(add(5)));
    view.tried.push(add(5));
    assert_eq!(next_placement_step(&view), None);
}

#[test]
fn a_single_replica_moves_together_with_its_leader() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A)], 8, &[1]);
    view.replication_factor = 1;
    run_with_slow_catch_up(&mut view);
    for (_, group) in view.partitions() {
        let replicas: Vec<u64> = group.replicas.keys().copied().collect();
        assert_eq!((replicas, group.voters.len()), (group.leader.into_iter().collect(), 1));
        assert!(group.learners.is_empty() && group.voters.contains(&group.leader.unwrap()));
    }
    assert!(spread(view.votes().into_values()) <= 1, "{:?}", view.votes());
}

#[test]
fn each_zone_gets_one_vote() {
    let nodes = [(1, "a", A), (2, "a", A), (3, "b", A), (4, "b", A), (5, "c", A)];
    let mut view = view(&nodes, 8, &[1, 2, 3]);
    run(&mut view);
    for group in view.groups.values() {
        let zones: BTreeSet<&str> = group.voters.iter().map(|voter| view.zone(*voter)).collect();
        assert_eq!(zones.len(), 3, "{:?}", group.voters);
    }
    assert_eq!(view.votes()[&5], 7, "the only node of its zone votes in all partitions");
    assert!(view.groups.iter().all(|(id, group)| *id == METADATA || group.replicas.len() == 3));
}

#[test]
fn a_replica_that_lags_gets_no_vote() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A), (4, "", A)], 1, &[1, 2, 3]);
    view.nodes.get_mut(&3).unwrap().state = MemberState::Leaving;
    let group = view.groups.get_mut(&0).unwrap();
    group.learners.insert(4);
    group.lag.insert(4, CAUGHT_UP_LAG + 1);
    assert_eq!(next_step(&view), None);
    view.groups.get_mut(&0).unwrap().lag.insert(4, 10);
    let voters = BTreeSet::from([1, 2, 4]);
    assert_eq!(next_step(&view), Some(Step::SetVoters { group: 0, voters }));
}

#[test]
fn draining_node_keeps_its_votes_and_loses_its_leaders() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A)], 9, &[1, 2, 3]);
    view.nodes.get_mut(&2).unwrap().state = MemberState::Draining;
    let steps = run(&mut view);
    assert!(steps.iter().all(|step| matches!(step, Step::HandOver { .. })), "{steps:?}");
    assert_eq!(leader_counts(&view), BTreeMap::from([(1, 5), (3, 4)]));
}

#[test]
fn stopping_node_chooses_the_successors_of_its_leaders_alone() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A)], 11, &[1, 2, 3]);
    let stopping = view.nodes.get_mut(&2).unwrap();
    (stopping.state, stopping.hands_over) = (MemberState::Draining, true);
    assert_eq!(next_step(&view), None);
}

/// Node 3 leads two groups, and node 5 leads none. Node 5 has no vote in these two groups, so no leader can move
/// directly from node 3 to node 5.
#[test]
fn leaders_are_balanced_through_a_third_node() {
    let nodes = [(1, "", A), (2, "", A), (3, "", A), (4, "", A), (5, "", A)];
    let mut view = view(&nodes, 5, &[1, 2, 3]);
    let all = [(4, [1, 2, 5]), (2, [3, 4, 5]), (1, [3, 4, 5]), (3, [1, 2, 4]), (3, [1, 2, 3])];
    for (id, (leader, voters)) in (0..).zip(all) {
        let group = view.groups.get_mut(&id).unwrap();
        group.voters = BTreeSet::from(voters);
        group.learners = (1..=5).filter(|node| id == 0 && !voters.contains(node)).collect();
        group.replicas = voters.iter().map(|voter| (*voter, VOTING_REPLICA)).collect();
        group.leader = Some(leader);
        group.lag = (1..=5).map(|node| (node, 0)).collect();
    }
    let steps = run(&mut view);
    assert!(steps.iter().all(|step| matches!(step, Step::HandOver { .. })), "{steps:?}");
    assert_eq!(leader_counts(&view).into_values().collect::<Vec<_>>(), [1; 5], "{steps:?}");
    assert!(view.groups.values().all(|group| group.voters.contains(&group.leader.unwrap())));
}

/// The leaders are balanced only after two moves. After the first move, one node still has two more leaders than
/// another.
#[test]
fn leaders_move_along_a_chain_of_nodes() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A)], 3, &[1, 2]);
    view.replication_factor = 2;
    for (id, leader, voters) in [(0, 1, [1, 2]), (1, 1, [1, 2]), (2, 2, [2, 3])] {
        let group = view.groups.get_mut(&id).unwrap();
        group.voters = BTreeSet::from(voters);
        group.learners = (1..=3).filter(|node| id == 0 && !voters.contains(node)).collect();
        group.replicas = voters.iter().map(|voter| (*voter, VOTING_REPLICA)).collect();
        group.leader = Some(leader);
        group.lag = (1..=3).map(|node| (node, 0)).collect();
    }
    let moves = [Step::HandOver { group: 2, to: 3 }, Step::HandOver { group: 0, to: 2 }];
    let first = balance_leaders(&view);
    assert_eq!(first, Some(moves[0].clone()));
    view.groups.get_mut(&2).unwrap().leader = Some(3);
    assert_eq!(balance_leaders(&view), Some(moves[1].clone()));
    view.groups.get_mut(&0).unwrap().leader = Some(2);
    assert_eq!(balance_leaders(&view), None);
}

#[test]
fn a_node_short_of_resources_loses_its_leaders_for_that_time() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A)], 9, &[1, 2, 3]);
    view.nodes.get_mut(&2).unwrap().is_short = true;
    let steps = run(&mut view);
    assert!(steps.iter().all(|step| matches!(step, Step::HandOver { .. })), "{steps:?}");
    assert_eq!(leader_counts(&view), BTreeMap::from([(1, 5), (3, 4)]));
    // If all nodes are short of disk or memory, no leader moves.
    for node in [1, 3] {
        view.nodes.get_mut(&node).unwrap().is_short = true;
    }
    assert_eq!(run(&mut view), []);
    view.nodes.values_mut().for_each(|node| node.is_short = false);
    run(&mut view);
    assert!(spread(leader_counts(&view).into_values()) <= 1, "{:?}", leader_counts(&view));
}

#[test]
fn an_unreachable_node_keeps_its_votes_and_gets_no_new_ones() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A), (4, "", A)], 4, &[1, 2, 3]);
    view.nodes.get_mut(&4).unwrap().is_reachable = false;
    view.nodes.get_mut(&3).unwrap().is_reachable = false;
    assert!(run(&mut view).iter().all(|step| matches!(step, Step::HandOver { .. })));
    assert!(view.groups.values().all(|group| group.voters == BTreeSet::from([1, 2, 3])));
}

#[test]
fn an_interrupted_change_of_voters_is_finished_first() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A), (4, "", A)], 4, &[1, 2, 3]);
    let target = BTreeSet::from([1, 2, 4]);
    view.groups.get_mut(&3).unwrap().joint_target = Some(target.clone());
    assert_eq!(next_step(&view), Some(Step::SetVoters { group: 3, voters: target }));
}

/// A failed leader transfer must not block other steps of the planner.
#[test]
fn a_recently_tried_step_is_not_chosen_again() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A), (4, "", A)], 2, &[1, 2, 3]);
    view.nodes.get_mut(&1).unwrap().state = MemberState::Draining;
    assert_eq!(view.groups[&0].leader, Some(1));
    let first = Step::HandOver { group: 0, to: 3 };
    assert_eq!(next_step(&view), Some(first.clone()));
    view.tried.push(first);
    let second = Step::HandOver { group: 0, to: 2 };
    assert_eq!(next_step(&view), Some(second.clone()), "another node may become the leader");
    view.tried.push(second);
    let copy = Step::AddLearner { group: 0, node: 4, address: "node-4:1".into() };
    assert_eq!(next_step(&view), Some(copy.clone()), "a step of another kind can be done");
    view.tried.push(copy);
    let other = next_step(&view);
    assert!(matches!(other, Some(Step::HandOver { group: 1, .. }) | None), "{other:?}");
    view.tried.clear();
    assert_eq!(
        next_step(&view),
        Some(Step::HandOver { group: 0, to: 3 }),
        "the step is tried again"
    );
}

#[test]
fn another_leader_moves_if_the_first_transfer_has_failed() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A)], 6, &[1, 2, 3]);
    view.groups.values_mut().for_each(|group| group.leader = Some(1));
    let first = next_step(&view).unwrap();
    view.tried.push(first.clone());
    let other = next_step(&view).unwrap();
    assert!(matches!(other, Step::HandOver { .. }) && other != first, "{other:?}");
}

/// A draining or leaving node will stop. Therefore its leaders must move, even if the only other node is short of disk
/// or memory.
#[test]
fn a_draining_node_transfers_to_a_short_node_if_there_is_no_other() {
    for state in [MemberState::Draining, MemberState::Leaving] {
        let mut view = view(&[(1, "", A), (2, "", A), (3, "", A)], 3, &[1, 2, 3]);
        view.nodes.get_mut(&2).unwrap().is_short = true;
        view.nodes.get_mut(&1).unwrap().state = state;
        assert_eq!(
            move_leader_off_node(&view, 0, &view.groups[&0]),
            Some(Step::HandOver { group: 0, to: 3 })
        );
        view.nodes.get_mut(&3).unwrap().is_short = true;
        assert_eq!(
            move_leader_off_node(&view, 0, &view.groups[&0]),
            Some(Step::HandOver { group: 0, to: 2 })
        );
        assert_eq!(
            move_leader_off_node(&view, 1, &view.groups[&1]),
            None,
            "a transfer between two short nodes is useless"
        );
        view.nodes.get_mut(&2).unwrap().is_reachable = false;
        assert_eq!(
            move_leader_off_node(&view, 0, &view.groups[&0]),
            Some(Step::HandOver { group: 0, to: 3 })
        );
    }
}

/// If all nodes are short of disk or memory, a leader with a vote stays on its node. A leader without a vote must still
/// move.
#[test]
fn a_leader_without_a_vote_moves_even_to_a_short_node() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A)], 1, &[2, 3]);
    view.groups.get_mut(&0).unwrap().leader = Some(1);
    view.nodes.values_mut().for_each(|node| node.is_short = true);
    let step = move_leader_without_vote(&view, 0, &view.groups[&0]);
    assert_eq!(step, Some(Step::HandOver { group: 0, to: 2 }));
}

#[test]
fn the_balance_of_leaders_interrupts_no_snapshot() {
    let mut view = view(&[(1, "", A), (2, "", A), (3, "", A)], 3, &[1, 2, 3]);
    for group in view.groups.values_mut() {
        group.leader = Some(1);
        group.lag.insert(3, CAUGHT_UP_LAG + 1);
    }
    assert_eq!(balance_leaders(&view), None);
    view.nodes.get_mut(&3).unwrap().is_reachable = false;
    assert_eq!(balance_leaders(&view), Some(Step::HandOver { group: 0, to: 2 }));
}

#[test]
fn a_new_cluster_keeps_its_quorums_while_two_of_five_nodes_are_late() {
    let mut view =
        view(&[1, 2, 3, 4, 5].map(|id| (id, "", MemberState::Active)), 9, &[1, 2, 3, 4, 5]);
    view.groups.values_mut().for_each(|group| group.leader = Some(3));
    view.nodes.iter_mut().for_each(|(id, node)| node.is_reachable = *id <= 3);
    run(&mut view);
    for group in view.groups.values() {
        assert!(2 * group.voters.range(..=3).count() > group.voters.len(), "{:?}", group.voters);
    }
    view.nodes.values_mut().for_each(|node| node.is_reachable = true);
    run(&mut view);
    assert!(view.groups.values().all(|group| group.voters.len() == 3));
}

#[test]
fn the_metadata_leaves_a_bad_link_and_the_balance_does_not_bring_it_back() {
    let nodes = [1, 2, 3].map(|node| (node, "", MemberState::Active));
    let mut view = view(&nodes, 9, &[1, 2, 3]);
    view.bad_links = BTreeSet::from([1, 2]);
    assert_eq!(leave_bad_link(&view), Some(Step::HandOver { group: 0, to: 3 }));
    view.groups.get_mut(&0).unwrap().leader = Some(3);
    assert_eq!(run(&mut view), [Step::HandOver { group: 2, to: 1 }]);

    view.bad_links.insert(3);
    assert_eq!(leave_bad_link(&view), None);
}
