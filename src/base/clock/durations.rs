//! Durations as text for people.

use std::time::Duration;

const SECOND: i64 = 1_000_000_000;
/// Nanoseconds and name of each unit, the largest first.
const UNITS: [(i64, &str); 4] =
    [(86_400 * SECOND, "d"), (3600 * SECOND, "h"), (60 * SECOND, "min"), (SECOND, "s")];

/// Returns the index of the largest unit that fits `count` times.
fn unit_of(nanos: i64, count: i64) -> usize {
    UNITS.iter().position(|(size, _)| nanos >= count * size).unwrap_or(UNITS.len() - 1)
}

/// Formats a duration for a narrow column: `41s`, `14m`, `5h` or `3d`.
#[must_use]
pub fn approximate(duration: Duration) -> String {
    let nanos = i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX);
    let (size, name) = UNITS[unit_of(nanos, 2)];
    format!("{}{}", nanos / size, &name[..1])
}

/// Formats nanoseconds for a sentence: `14 min` or `3 days`.
pub fn rough_duration(nanos: i64) -> String {
    let (size, name) = UNITS[unit_of(nanos, 2)];
    let count = nanos.max(0).saturating_add(if size > SECOND { size / 2 } else { 0 }) / size;
    format!("{count} {}", if name == "d" { "days" } else { name })
}

/// Formats nanoseconds with two or three digits: `312 ms` or `14 min 12 s`.
pub fn duration(nanos: i64) -> String {
    let unit = unit_of(nanos, 1);
    let (size, name) = UNITS[unit];
    match UNITS.get(unit + 1) {
        _ if nanos < 10_000_000 => format!("{:.1} ms", nanos as f64 / 1e6),
        _ if nanos < SECOND => format!("{} ms", nanos / 1_000_000),
        _ if nanos < 10 * SECOND => format!("{:.1} s", nanos as f64 / 1e9),
        Some((part, small)) if nanos % size >= *part => {
            format!("{} {name} {} {small}", nanos / size, nanos % size / part)
        }
        _ => format!("{} {name}", nanos / size),
    }
}

/// Formats seconds as users type them: `1h 30m`.
pub fn exact_duration(seconds: u32) -> String {
    crate::input::duration::format(Duration::from_secs(seconds.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_chooses_its_units() {
        for (seconds, texts) in [
            (0, ["0s", "0 s", "0.0 ms"]),
            (119, ["119s", "119 s", "1 min 59 s"]),
            (120, ["2m", "2 min", "2 min"]),
            (7199, ["119m", "120 min", "1 h 59 min"]),
            (90_000, ["25h", "25 h", "1 d 1 h"]),
            (172_800, ["2d", "2 days", "2 d"]),
        ] {
            let narrow = approximate(Duration::from_secs(seconds as u64));
            assert_eq!(
                [narrow, rough_duration(seconds * SECOND), duration(seconds * SECOND)],
                texts
            );
        }
    }
}
