//! Random writes and reads, with moves, merges, dumps, snapshots and restarts in between. A map says what is right.

use super::*;

fn random_changes(random: &mut fastrand::Rng) -> Changes {
    let (table, first) = (random.choice(['c', 'c', 'd', 'e']).unwrap(), random.u32(0..1500));
    let numbers: Vec<u32> = match random.bool() {
        true => (first..first + random.u32(1..400)).collect(),
        false => (0..random.u32(1..40)).map(|_| random.u32(0..1900)).collect(),
    };
    let deletes = random.u8(0..5) < 2;
    let change = |number| {
        let bytes = if random.u8(..) == 0 { 9000 } else { random.usize(0..40) };
        (key(table, number), (!deletes).then(|| noise(random.u32(..), bytes)))
    };
    numbers.into_iter().map(change).collect()
}

fn compare_random_reads(rows: &StateRows, expected: &Model, random: &mut fastrand::Rng) {
    let mut random_key = || key(random.char('b'..='f'), random.u32(0..1900));
    let (from, to, single) = (random_key(), random_key(), random_key());
    let read = |rows: &dyn Rows| (scan(rows, &from, &to), rows.get(&single));
    let found = if random.bool() { rows.read(read) } else { rows.read_in_attempts(read).unwrap() };
    assert!(found == read(expected), "{} to {}", from.escape_ascii(), to.escape_ascii());
}

fn run(seed: u64) {
    println!("seed {seed}");
    let (mut random, mut replica) = (fastrand::Rng::with_seed(seed), Replica::new());
    let mut dump = None;
    for _ in 0..60 {
        let (action, steps) = (random.u8(0..12), random.u8(0..6));
        let urgency = random.choice([Urgency::Busy, Urgency::Full]).unwrap();
        let Replica { engine, rows, expected, .. } = &mut replica;
        std::thread::scope(|scope| {
            scope.spawn(|| {
                if action < 7 {
                    engine.move_rows(1).unwrap();
                } else if action < 10 {
                    engine.move_deletions_of(1).unwrap();
                }
                for _ in 0..steps {
                    engine.cold(SPACE).unwrap().merge_step(urgency, &|_| Ok(()));
                }
            });
            for _ in 0..4 {
                write(rows, expected, random_changes(&mut random));
                compare_random_reads(rows, expected, &mut random);
            }
        });
        let begin = || (replica.rows.dump().unwrap(), replica.expected.clone(), Model::new());
        let (running, at_begin, dumped) = dump.get_or_insert_with(begin);
        match running.next(30_000).unwrap() {
            Some(piece) => dumped.extend(piece),
            None => {
                assert!(dumped == at_begin, "the dump has rows of different times");
                dump = None;
            }
        }
        replica.cold().merge_result().unwrap();
        if action == 0 {
            dump = None;
            replica = replica.restart(if random.u8(0..4) == 0 { OFF } else { ON });
        } else if action == 11 && random.u8(0..3) == 0 {
            dump = None;
            let mut snapshot = read_dump(&replica.rows).unwrap().into_iter();
            replica.rows.replace(b"applied".to_vec(), || Ok(snapshot.next())).unwrap();
        }
    }
    drop(dump);
    let replica = replica.restart(ON);
    replica.assert_rows();
    assert_eq!(replica.file_bytes(), replica.cold().rows().file_bytes(), "a file is not listed");
}

#[test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
fn rows_match_a_map() {
    test_seeds::or(0..1).for_each(run);
}
