//! Conversion between protobuf timestamps and the time format of the engine: nanoseconds since the Unix epoch.

use prost_types::Timestamp;

const NANOS_PER_SECOND: i128 = 1_000_000_000;

/// The clocks of two leaders may differ by this many nanoseconds. A larger difference means that one of them is wrong.
pub const CLOCK_TOLERANCE: i64 = 60_000_000_000;

/// Converts nanoseconds since the Unix epoch to a timestamp.
pub fn timestamp(nanos: i64) -> Timestamp {
    let rest = nanos.rem_euclid(NANOS_PER_SECOND as i64);
    Timestamp { seconds: seconds(nanos), nanos: rest as i32 }
}

/// Rounds a time in nanoseconds down to seconds.
pub(crate) fn seconds(nanos: i64) -> i64 {
    nanos.div_euclid(NANOS_PER_SECOND as i64)
}

/// Converts a timestamp to nanoseconds since the Unix epoch. Times outside the years 1677 to 2262 become the nearest
/// time that fits (R4.47).
pub fn nanos(timestamp: &Timestamp) -> i64 {
    let exact = i128::from(timestamp.seconds) * NANOS_PER_SECOND + i128::from(timestamp.nanos);
    exact.clamp(i64::MIN.into(), i64::MAX.into()) as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_can_be_converted_and_distant_times_saturate() {
        for time in [0, 1, -1, 1_700_000_000_123_456_789, i64::MAX, i64::MIN] {
            assert_eq!(nanos(&timestamp(time)), time);
        }
        assert_eq!((seconds(-1), seconds(999_999_999), seconds(1_000_000_000)), (-1, 0, 1));
        assert_eq!(nanos(&Timestamp { seconds: i64::MAX, nanos: 0 }), i64::MAX);
    }
}
