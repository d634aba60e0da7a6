//! Runs random commands and compares the results with a simple model.
//!
//! Each test case is a seed. The seed determines a few dozen steps: starts, turns, results, events, timers,
//! suspensions, and pauses. The [`model`] remembers the accepted commands and predicts what clients and workers see.
//! After each step, the test compares the instances with the prediction. At the end, the test finishes all remaining
//! work, sends every accepted command a second time, and replays the log.
//!
//! A failed test case prints its seed. `DURAHUB_CASE=<seed>` runs only this case.

mod model;
mod program;

use self::program::Program;
use super::seeds::run_cases;

const CASES: u64 = 12_000;
const STEPS: u64 = 40;

/// Tests the invariants S2 to S8 of docs/internals/invariants.md, and these rules of the contract: R2.31, R2.40, R2.43,
/// R3.17 to R3.19, R3.24 to R3.27, R3.54, R3.57, R3.58, R3.60, R4.1, R4.3, R4.5, R4.6, R4.9, R4.10, R4.16 to R4.20,
/// R4.26, R4.29, R4.46, R4.48, R4.52, R4.56, R4.64, R4.67.
#[test]
fn random_programs_agree_with_the_model() {
    let required = [
        "committed turn",
        "stale turn",
        "result",
        "late result",
        "continue-as-new",
        "end",
        "fired timer",
    ];
    run_cases(CASES, &required.map(|kind| (kind, CASES / 4)), |seed| {
        let mut program = Program::new(seed);
        for _ in 0..STEPS {
            program.step();
        }
        program.finish();
        program.counts
    });
}
