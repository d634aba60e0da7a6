//! Clients repeat random events and calls, while runs end and the number of partitions changes. Each request must count once.

use std::collections::BTreeSet;

use OrchestrationStatus::{Completed, ContinuedAsNew};

use super::starts::starting;
use super::*;
use crate::state::KeyKind;
use crate::tests::repartition::{metadata, placement, repartition};
use crate::tests::seeds::{Counts, Random, run_cases};

const INSTANCES: [&str; 3] = ["o1", "o2", "o3"];
const ENTITIES: [&str; 3] = ["@e@1", "@e@2", "@e@3"];
const REQUESTS: usize = 30;

fn of<'a>(partitions: &'a mut [TestPartition], instance: &str) -> &'a mut TestPartition {
    &mut partitions[placement(HUB, instance, partitions.len() as u32) as usize - 1]
}

fn case(seed: u64) -> Counts {
    let (mut random, mut counts) = (Random(seed), Counts::default());
    let mut partitions = vec![partition(), partition()];
    // The first answer of each request, and the requests that workers have executed or deletions have ended.
    let (mut answers, mut executed) = (BTreeMap::new(), Vec::new());
    let mut open_turns = BTreeMap::new();
    for _ in 0..200 {
        let number = random.index(REQUESTS);
        let (instance, entity) = (INSTANCES[number % 3], ENTITIES[number % 3]);
        match random.below(22) {
            0..6 => {
                let name = format!("event {number}");
                let kind = *random.pick(&[KeyKind::Fixed, KeyKind::Extended]) as i32;
                let key = RequestKey { kind, ..request_key(&name, "") };
                let mut event = SendEvent { key: Some(key), ..starting(instance, &name, &[]) };
                // Three such events begin a backlog.
                event.request.input = seed.is_multiple_of(10).then(|| "x".repeat(700_000).into());
                let reply = of(&mut partitions, instance)
                    .propose(Command::SendEvent(event))
                    .result
                    .unwrap();
                assert_eq!(*answers.entry(name).or_insert_with(|| reply.clone()), reply);
            }
            6..9 => {
                let name = format!("call {number}");
                let reply = of(&mut partitions, entity)
                    .propose(call(entity, request_key(&name, "")))
                    .result;
                answers.insert(name, reply.unwrap());
            }
            9..11 => executed.extend(of(&mut partitions, entity).run_batch(entity, "answer")),
            11..15 => open_turns
                .extend(of(&mut partitions, instance).next_turn(instance).map(|it| (instance, it))),
            15..19 => {
                let Some(turn) = open_turns.remove(instance) else { continue };
                let end = *random.pick(&[None, Some(Completed), Some(ContinuedAsNew)]);
                let actions = end.map(|status| action(1, complete(status))).into_iter().collect();
                let outcome = of(&mut partitions, instance).complete_turn(&turn.id, actions);
                assert!(outcome.is_ok());
                executed.extend(raised_names(&turn.new_events));
                counts.add(
                    "next run",
                    outcome.effects.contains(&Effect::InstanceStarted { hub: HUB }).into(),
                );
            }
            19 => {
                let partition = of(&mut partitions, entity);
                let answered = partition.propose(delete(entity)).effects.into_iter().filter_map(
                    |it| match it {
                        Effect::CallAnswered { id, .. } => Some(id),
                        _ => None,
                    },
                );
                executed.extend(answered.inspect(|_| counts.add("ended call", 1)));
                assert!(partition.next_batch(entity).is_none());
            }
            20 => {
                let partition = of(&mut partitions, instance);
                counts.add("expired run", partition.expire_runs(Completed, i64::MAX).into());
                index_checks::check_index(&partition.rows);
            }
            _ => {
                let metadata = metadata();
                let groups: Vec<_> = std::iter::once(&metadata).chain(&partitions).collect();
                partitions =
                    repartition(&groups, 1 + random.below(4) as u32, &[]).unwrap().split_off(1);
                open_turns.clear();
            }
        }
        let keys: u64 = partitions.iter().map(TestPartition::check_keys).sum();
        assert_eq!(keys, answers.len() as u64);
    }
    for (instance, entity) in INSTANCES.into_iter().zip(ENTITIES) {
        executed.extend(of(&mut partitions, entity).run_batch(entity, "answer"));
        let partition = of(&mut partitions, instance);
        while partition.next_turn(instance).is_some() {
            executed.extend(partition.run_turn(instance, Some(Completed)));
        }
    }
    assert_eq!(executed.len(), answers.len());
    assert_eq!(BTreeSet::from_iter(executed), answers.into_keys().collect());
    for partition in &mut partitions {
        partition.wait(61);
        assert_eq!(partition.check_keys(), 0);
        index_checks::check_index(&partition.rows);
        partition.check_replay();
    }
    counts
}

#[test]
fn each_request_counts_once_through_new_runs_and_repartitions() {
    run_cases(200, &[("next run", 200), ("ended call", 200), ("expired run", 200)], case);
}
