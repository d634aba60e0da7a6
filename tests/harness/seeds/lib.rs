//! The variable `TEST_SEEDS` chooses the cases of each random test: one seed such as `17`, or a range such as `100..500`.

use std::ops::Range;

/// The name of the variable.
pub const VARIABLE: &str = "TEST_SEEDS";

/// Returns `None` without the variable.
///
/// # Panics
/// If the variable has no seed, because a test without cases would pass.
pub fn chosen() -> Option<Range<u64>> {
    let text = std::env::var(VARIABLE).ok()?;
    let number = |text: &str| text.trim().parse::<u64>().ok();
    let seeds = match text.split_once("..") {
        Some((first, end)) => number(first).zip(number(end)).map(|(first, end)| first..end),
        None => number(&text).map(|seed| seed..seed + 1),
    };
    let seeds = seeds.filter(|it| !it.is_empty());
    Some(seeds.expect("TEST_SEEDS must be a seed such as 17, or a range such as 100..500"))
}

/// The seeds of a test with many cases.
pub fn or(usual: Range<u64>) -> Range<u64> {
    chosen().unwrap_or(usual)
}

/// The seed of a test with one case. Of a range, the first seed counts.
pub fn one() -> Option<u64> {
    chosen().map(|seeds| seeds.start)
}
