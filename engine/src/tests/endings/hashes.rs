//! Guards the results of old logs.
//!
//! A node applies its log again after an upgrade, and nodes of two versions apply the same log. So a command of a released
//! command set must keep its rows and its reply for ever. `hashes.txt` has a hash of these for each seed and each set.
//!
//! If a hash changes, put the new behaviour behind a feature. After a release, add its set to [`COMMAND_SETS`], and record the new
//! column with `UPDATE_GOLDENFILES=1` and the feature `slow-tests`. The test refuses to change the other columns.
//!
//! `hashes_of_effects.txt` covers the effects. These are only hints for the leader, so a change may record this file again.

use std::fmt::Write as _;

use super::EndingSimulation;
use crate::command::BASELINE_COMMAND_SET;
use crate::tests::simulation::Hashes;

const COMMAND_SETS: [u32; 7] = [0, 9, 10, 11, 12, 13, 14];
const RESULTS: &str = "hashes.txt";
const EFFECTS: &str = "hashes_of_effects.txt";
const ALL_SEEDS: u64 = 100;
const SEEDS: u64 = if cfg!(feature = "slow-tests") { ALL_SEEDS } else { ALL_SEEDS / 10 };

#[test]
fn released_command_sets_keep_their_results() {
    assert_eq!(COMMAND_SETS.last(), Some(&BASELINE_COMMAND_SET));
    let hashes = |seed| {
        COMMAND_SETS.map(|command_set| {
            let mut simulation = EndingSimulation::with_seed(seed, command_set);
            simulation.hashes = Some(Hashes::default());
            simulation.run();
            simulation.hashes.unwrap()
        })
    };
    let all: Vec<_> = (0..SEEDS).map(hashes).collect();
    let results = table(&all, |it| it.results);
    let effects = table(&all, |it| it.effects);
    if is_recording() {
        assert_eq!(SEEDS, ALL_SEEDS, "record the hashes with the feature `slow-tests`");
        compare(RESULTS, &results, |found, recorded| found.starts_with(recorded));
        std::fs::write(path(RESULTS), &results).unwrap();
        std::fs::write(path(EFFECTS), &effects).unwrap();
    }
    compare(RESULTS, &results, str::eq);
    compare(EFFECTS, &effects, str::eq);
}

fn table(all: &[[Hashes; COMMAND_SETS.len()]], choose: fn(&Hashes) -> u64) -> String {
    let mut text = String::new();
    for (seed, hashes) in all.iter().enumerate() {
        write!(text, "seed {seed:2}").unwrap();
        for (command_set, hashes) in COMMAND_SETS.iter().zip(hashes) {
            write!(text, "  {command_set}:{:08x}", choose(hashes) as u32).unwrap();
        }
        text.push('\n');
    }
    text
}

fn path(file: &str) -> String {
    format!("{}/src/tests/endings/{file}", env!("CARGO_MANIFEST_DIR"))
}

fn is_recording() -> bool {
    std::env::var_os("UPDATE_GOLDENFILES").is_some()
}

fn compare(file: &str, table: &str, fits: fn(&str, &str) -> bool) {
    let recorded = std::fs::read_to_string(path(file)).unwrap();
    assert_eq!(recorded.lines().count() as u64, ALL_SEEDS, "{file}");
    for (found, recorded) in table.lines().zip(recorded.lines()) {
        assert!(fits(found, recorded), "{file} has\n{recorded}\nbut the engine gives\n{found}");
    }
}
