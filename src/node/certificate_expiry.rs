//! Warns about certificates that expire soon: the certificates of the ports, and the authorities that they trust.
//!
//! The metric `durahub_certificate_expiry_timestamp_seconds` contains the expiry time of each file. The log contains a
//! warning at the start, after each reload, and once a day.

use std::time::{Duration, UNIX_EPOCH};

use durahub_base::clock;
use durahub_base::telemetry::metrics::CERTIFICATE_EXPIRY;
use metrics::gauge;

use crate::node::security::{PortTls, Security};

/// Seconds of a day.
const DAY: u64 = 24 * 3600;
/// How long before a certificate expires the warnings begin, in seconds.
const WARNING_TIME: u64 = 30 * DAY;

/// Updates the metric, and logs a warning for each file whose certificates expire soon.
pub(crate) fn report(tls: &PortTls) {
    for (file, expiry) in tls.certificate_expiry() {
        gauge!(CERTIFICATE_EXPIRY, "file" => file).set(expiry as f64);
    }
    for warning in warnings(tls) {
        tracing::warn!("{warning}; the node reads the file again when it changes");
    }
}

/// Reports the certificates of a node once a day. The first time is a day after the start.
pub(crate) async fn run(security: Security) {
    loop {
        tokio::time::sleep(Duration::from_secs(DAY)).await;
        report(&security.tls);
    }
}

/// Returns a sentence for each file whose certificates have expired or expire soon.
pub(crate) fn warnings(tls: &PortTls) -> Vec<String> {
    let now = clock::now().unsigned_abs() / 1_000_000_000;
    let warn = |(file, expiry): (&str, u64)| {
        let date = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(expiry));
        match expiry.checked_sub(now) {
            None | Some(0) => {
                Some(format!("a certificate in {file} has expired at {date}: replace it"))
            }
            Some(left) if left < WARNING_TIME => {
                let days = left / DAY;
                Some(format!(
                    "a certificate in {file} expires in {days} days, at {date}: replace it"
                ))
            }
            Some(_) => None,
        }
    };
    tls.certificate_expiry().into_iter().filter_map(warn).collect()
}
