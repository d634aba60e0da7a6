//! Which failures of an activity the server retries. The engine then decides whether the time and the orchestration allow it.

use durahub_engine::functions::{ACTIVITY_OF_HTTP_CHILD, HTTP_ACTIVITY};
use durahub_engine::state::{NamePattern, WorkLimits};
use durahub_proto::own::{Limit, WorkKind};
use durahub_proto::wire::TaskFailureDetails;

/// .NET and JavaScript report an unknown name with these types, and mark it as not retriable. But the next deploy may bring
/// the name.
const UNKNOWN_NAME: [&str; 2] = ["ActivityTaskNotFound", "ActivityNotRegisteredError"];

/// Whether any activity of a task hub may be retried.
pub fn has_rule(limits: &WorkLimits) -> bool {
    limits.limits.iter().any(|it| it.settings.retry_for_milliseconds.is_some_and(|time| time != 0))
}

/// Returns for how long the activities with a name are retried, in nanoseconds.
pub fn time_of(limits: &WorkLimits, name: &str) -> Option<i64> {
    let name = name.to_lowercase();
    let settings = limits.limits.iter().map(|it| &it.settings);
    let times = settings.filter_map(|it| Some((&it.name, it.retry_for_milliseconds?)));
    let (pattern, time) = NamePattern::choose(times, &name)?;
    // Whoever writes `*` thinks of the app's own activities. A retry of these would repeat a POST whose answer was lost.
    if [HTTP_ACTIVITY, ACTIVITY_OF_HTTP_CHILD].contains(&name.as_str())
        && !NamePattern(pattern).is_exact()
    {
        return None;
    }
    match time {
        0 => None,
        Limit::FOREVER => Some(i64::MAX),
        milliseconds => Some(milliseconds.saturating_mul(1_000_000)),
    }
}

/// Returns the value of `CompleteActivity::retry_for`.
pub(crate) fn retry_for(
    limits: &WorkLimits,
    name: &str,
    failure: &TaskFailureDetails,
) -> Option<i64> {
    let is_retriable = !failure.is_non_retriable || UNKNOWN_NAME.contains(&&*failure.error_type);
    time_of(limits, name).filter(|_| is_retriable && !is_excepted(limits, name, failure))
}

/// The entries of all matching limits count. Otherwise a list for `pay` would silently turn off that of `*`.
fn is_excepted(limits: &WorkLimits, name: &str, failure: &TaskFailureDetails) -> bool {
    let name = name.to_lowercase();
    let applies =
        |it: &&Limit| it.kind() == WorkKind::Activity && NamePattern(&it.name).matches(&name);
    let matching = limits.limits.iter().map(|it| &it.settings).filter(applies);
    matching.flat_map(|it| &it.retry_except).any(|entry| {
        let mut causes = std::iter::successors(Some(failure), |it| it.inner_failure.as_deref());
        causes.any(|it| it.error_type.contains(entry) || it.error_message.contains(entry))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use durahub_engine::state::WorkLimit;

    fn limits(rules: &[(&str, Option<i64>, &[&str])]) -> WorkLimits {
        let limits = rules.iter().map(|(name, time, entries)| WorkLimit {
            id: 0,
            settings: Limit {
                kind: WorkKind::Activity.into(),
                name: (*name).into(),
                retry_for_milliseconds: *time,
                retry_except: entries.iter().map(|it| (*it).into()).collect(),
                ..Default::default()
            },
        });
        WorkLimits { revision: 1, limits: limits.collect() }
    }

    fn error(error_type: &str, message: &str) -> TaskFailureDetails {
        TaskFailureDetails {
            error_type: error_type.into(),
            error_message: message.into(),
            ..Default::default()
        }
    }

    #[test]
    fn the_most_specific_time_counts() {
        let limits = limits(&[("*", Some(2), &[]), ("pay*", Some(-1), &[]), ("pay", Some(0), &[])]);
        let times = ["ship", "Payout", "PAY"].map(|it| retry_for(&limits, it, &error("E", "")));
        assert_eq!(times, [Some(2_000_000), Some(i64::MAX), None]);
    }

    #[test]
    fn only_its_exact_name_gives_retries_to_an_http_activity() {
        let patterns = limits(&[("*", Some(2), &[]), ("builtin*", Some(3), &[])]);
        assert_eq!(time_of(&patterns, "BuiltIn__HttpActivity"), None);
        assert_eq!(time_of(&patterns, "BuiltIn::HttpActivity"), None);
        assert_eq!(time_of(&patterns, "BuiltIn::Other"), Some(3_000_000));
        let exact = limits(&[("*", Some(2), &[]), ("builtin__httpactivity", Some(4), &[])]);
        assert_eq!(time_of(&exact, "BuiltIn__HttpActivity"), Some(4_000_000));
    }

    #[test]
    fn an_entry_of_any_matching_limit_finds_types_messages_and_causes() {
        let limits = limits(&[("*", Some(2), &["Invalid"]), ("pay", None, &["Declined"])]);
        let cause = Some(Box::new(error("shop.CardDeclined", "")));
        let wrapped = TaskFailureDetails { inner_failure: cause, ..error("Wrapper", "") };
        for failure in [error("InvalidInput", ""), error("Error", "CardDeclined: 51"), wrapped] {
            assert_eq!(retry_for(&limits, "pay", &failure), None, "{failure:?}");
        }
        assert!(retry_for(&limits, "ship", &error("Declined", "")).is_some());
        assert!(retry_for(&limits, "pay", &error("ConnectionError", "invalid")).is_some());
    }

    #[test]
    fn of_the_errors_that_are_not_retriable_only_an_unknown_name_is_retried() {
        let limits = limits(&[("*", Some(2), &[])]);
        let marked = |name| TaskFailureDetails { is_non_retriable: true, ..error(name, "") };
        assert!(retry_for(&limits, "pay", &marked("ActivityTaskNotFound")).is_some());
        assert!(retry_for(&limits, "pay", &marked("ActivityNotRegisteredError")).is_some());
        assert_eq!(retry_for(&limits, "pay", &marked("CustomerNotRegistered")), None);
    }
}
