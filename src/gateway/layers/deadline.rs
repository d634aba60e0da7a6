//! Ends a call at its deadline with `DEADLINE_EXCEEDED` (R2.35, R2.91).
//!
//! Some clients cancel a call at the same deadline, and then report `CANCELLED`. So [`end_after`] ends the call a moment
//! earlier. A command that the call has proposed may still be committed.

use std::future::Future;
use std::time::Duration;

use futures::FutureExt as _;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Response};

/// The node ends a call this much before its deadline. The time must be longer than the resolution of tokio's timers.
const MARGIN: Duration = Duration::from_millis(3);

/// Waits for the response of a call, at most for the time that the client allows.
pub(crate) async fn end_after(
    time: Option<Duration>,
    response: impl Future<Output = Response<Body>>,
) -> Response<Body> {
    let Some(time) = time else { return response.await };
    let in_time = match time.checked_sub(MARGIN) {
        Some(time) => tokio::time::timeout(time, response).await.ok(),
        // The remaining time is too short for a timer. The client receives the response only if it is ready at once.
        None => response.now_or_never(),
    };
    in_time.unwrap_or_else(|| {
        let text =
            "the deadline of this call has passed; the server may still complete the operation";
        Status::deadline_exceeded(text).into_http()
    })
}

/// Reads the time that the client allows for a call from the header `grpc-timeout`: at most eight digits and a unit. An
/// invalid value is ignored, as in tonic.
pub(crate) fn remaining_time(headers: &HeaderMap) -> Option<Duration> {
    let text = headers.get("grpc-timeout")?.to_str().ok()?;
    let (digits, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    if digits.len() > 8 {
        return None;
    }
    let count: u64 = digits.parse().ok()?;
    Some(match unit {
        "H" => Duration::from_secs(count * 3600),
        "M" => Duration::from_secs(count * 60),
        "S" => Duration::from_secs(count),
        "m" => Duration::from_millis(count),
        "u" => Duration::from_micros(count),
        "n" => Duration::from_nanos(count),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_are_read_as_the_specification_writes_them() {
        let read = |text: &str| {
            let mut headers = HeaderMap::new();
            headers.insert("grpc-timeout", text.parse().unwrap());
            remaining_time(&headers)
        };
        assert_eq!(read("2H"), Some(Duration::from_secs(7200)));
        assert_eq!(read("99999999H").map(|time| time.as_secs()), Some(359_999_996_400));
        assert_eq!(read("250m"), Some(Duration::from_millis(250)));
        assert_eq!(read("1n"), Some(Duration::from_nanos(1)));
        for wrong in ["", "S", "5", "5x", "-5S", "123456789S"] {
            assert_eq!(read(wrong), None, "{wrong:?}");
        }
        assert_eq!(remaining_time(&HeaderMap::new()), None);
    }
}
