//! A generator of random numbers from a seed, and a function that runs one test case per seed.

use std::collections::BTreeMap;
use std::panic::{catch_unwind, resume_unwind};

use crate::decide::instances::start::hash_seed;

/// A random number generator whose numbers depend only on the seed (SplitMix64).
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn next(&mut self) -> u64 {
        let number = hash_seed(self.0);
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        number
    }

    pub(crate) fn below(&mut self, limit: u64) -> u64 {
        self.next() % limit
    }

    /// Returns a random index in a list of `length` elements.
    pub(crate) fn index(&mut self, length: usize) -> usize {
        self.below(length as u64) as usize
    }

    pub(crate) fn pick<'a, T>(&mut self, list: &'a [T]) -> &'a T {
        &list[self.index(list.len())]
    }

    pub(crate) fn one_in(&mut self, odds: u64) -> bool {
        self.below(odds) == 0
    }
}

/// Number of occurrences of each kind of event in the test cases.
#[derive(Debug, Default)]
pub(crate) struct Counts(BTreeMap<&'static str, u64>);

impl Counts {
    pub(crate) fn add(&mut self, kind: &'static str, number: u64) {
        *self.0.entry(kind).or_default() += number;
    }
}

/// Runs `case` once for each seed in `0..cases`, or for those of `TEST_SEEDS`. Without the feature `slow-tests`, only one case
/// in forty runs.
///
/// `required` checks coverage if all cases run. For each `(kind, n)`, they must count `kind` more than `n` times together.
pub(crate) fn run_cases(cases: u64, required: &[(&str, u64)], case: fn(u64) -> Counts) {
    let seeds =
        test_seeds::or(0..if cfg!(feature = "slow-tests") { cases } else { cases.div_ceil(40) });
    let mut total = Counts::default();
    for seed in seeds.clone() {
        match catch_unwind(|| case(seed)) {
            Ok(counts) => counts.0.into_iter().for_each(|(kind, number)| total.add(kind, number)),
            Err(panic) => {
                eprintln!("to run this case alone, set TEST_SEEDS={seed}");
                resume_unwind(panic);
            }
        }
    }
    if seeds.start > 0 || seeds.end < cases {
        return;
    }
    for (kind, number) in required {
        let count = total.0.get(kind).copied().unwrap_or_default();
        assert!(count > *number, "{kind}: {count} in {cases} cases, of {total:?}");
    }
}

/// Half of the cases have the newest command set. The others have that of a rolling upgrade, or that of the oldest logs.
pub(crate) fn command_set_of(seed: u64) -> u32 {
    match seed % 4 {
        1 => crate::command::BASELINE_COMMAND_SET,
        3 => 0,
        _ => crate::command::COMMAND_SET,
    }
}
