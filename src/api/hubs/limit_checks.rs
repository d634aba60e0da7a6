//! The allowed values of a limit, and which option fits which kind of work.

use std::ops::RangeInclusive;

use durahub_proto::own::{Limit, WorkKind};
use durahub_runtime::dispatch::queue::BATCH_OPERATIONS;

/// Allowed rates: about one start per day to a million per second.
const RATES: RangeInclusive<f64> = 0.000_01..=1_000_000.0;
/// In milliseconds, like the ranges below.
const DAY: u64 = 86_400_000;
/// Allowed leases and timeouts.
const LEASES: RangeInclusive<u64> = 1000..=7 * DAY;
/// Maximum number of entries in `retry_except`, and of bytes in one.
const EXCEPTIONS_MAX: usize = 50;
const EXCEPTION_BYTES: usize = 200;
/// Allowed deadlines, and times of retries.
const DEADLINES: RangeInclusive<u64> = 1000..=3653 * DAY;

/// The field, what is wrong with it, and the remedy.
type Problem = &'static str;

pub(crate) fn first_problem(limit: &Limit) -> Option<Problem> {
    let checks = [target, pace, lease, timeout, retry_for, retry_except, batch, deadline, once];
    checks.iter().find_map(|check| check(limit))
}

fn target(limit: &Limit) -> Option<Problem> {
    if WorkKind::try_from(limit.kind).is_err() {
        Some("kind: is unknown; use orchestrator, activity or entity")
    } else if limit.name.is_empty() {
        Some("name: is empty; set it to a name, or to a pattern such as charge-*")
    } else if limit.kind() == WorkKind::Entity && !limit.per_tag.is_empty() {
        Some("perTag: entities have no tags; remove this setting")
    } else {
        None
    }
}

fn pace(limit: &Limit) -> Option<Problem> {
    if limit.per_second.is_some_and(|rate| !RATES.contains(&rate)) {
        Some("perSecond: is out of range; use 0.00001 to 1000000, or pause the work")
    } else if limit.grace_milliseconds.is_some_and(|grace| grace > DAY) {
        Some("grace: is out of range; use at most one day")
    } else {
        None
    }
}

fn lease(limit: &Limit) -> Option<Problem> {
    let time = limit.lease_milliseconds?;
    if limit.kind() != WorkKind::Activity {
        Some(
            "lease: only activities have one; use limits.orchestrator_lease or limits.entity_lease for other work",
        )
    } else if !limit.per_tag.is_empty() {
        Some("lease: is the same for all values of a tag; set it without perTag")
    } else if !LEASES.contains(&time) {
        Some("lease: is out of range; use one second to seven days")
    } else {
        None
    }
}

fn timeout(limit: &Limit) -> Option<Problem> {
    let time = limit.timeout_milliseconds?;
    if limit.kind() == WorkKind::Orchestrator {
        Some("timeout: only activities have one; give an orchestration a deadline (--deadline)")
    } else if limit.kind() != WorkKind::Activity {
        Some("timeout: only activities have one; remove this setting")
    } else if !limit.per_tag.is_empty() {
        Some("timeout: is the same for all values of a tag; set it without perTag")
    } else if time != Limit::NEVER && !LEASES.contains(&time) {
        Some("timeout: is out of range; use one second to seven days")
    } else {
        None
    }
}

fn retry_for(limit: &Limit) -> Option<Problem> {
    let time = limit.retry_for_milliseconds?;
    let is_valid = |time| time == Limit::NEVER || DEADLINES.contains(&time);
    if limit.kind() != WorkKind::Activity {
        Some("retryFor: the server retries only activities; remove this setting")
    } else if !limit.per_tag.is_empty() {
        Some("retryFor: is the same for all values of a tag; set it without perTag")
    } else if time != Limit::FOREVER && !u64::try_from(time).is_ok_and(is_valid) {
        Some("retryFor: is out of range; use one second to ten years, or forever")
    } else {
        None
    }
}

fn retry_except(limit: &Limit) -> Option<Problem> {
    let entries = Some(&limit.retry_except).filter(|it| !it.is_empty())?;
    if limit.kind() != WorkKind::Activity {
        Some("retryExcept: the server retries only activities; remove this setting")
    } else if !limit.per_tag.is_empty() {
        Some("retryExcept: is the same for all values of a tag; set it without perTag")
    } else if entries.len() > EXCEPTIONS_MAX {
        Some("retryExcept: has more than 50 entries; use parts that several errors share")
    } else if entries.iter().any(|it| it.trim().is_empty()) {
        Some("retryExcept: an empty entry would match every error; remove it")
    } else if entries.iter().any(|it| it.len() > EXCEPTION_BYTES) {
        Some("retryExcept: an entry has more than 200 bytes; use a part of the message")
    } else {
        None
    }
}

fn batch(limit: &Limit) -> Option<Problem> {
    let size = limit.batch? as usize;
    if limit.kind() != WorkKind::Entity {
        Some("batch: only entities have batches; remove this setting")
    } else if !(1..=BATCH_OPERATIONS).contains(&size) {
        Some("batch: is out of range; use 1 to 100")
    } else {
        None
    }
}

fn once(limit: &Limit) -> Option<Problem> {
    limit.once?;
    if limit.kind() != WorkKind::Orchestrator {
        Some("once: only orchestrations have this rule; remove this setting")
    } else if !limit.per_tag.is_empty() {
        Some("once: is the same for all values of a tag; set it without perTag")
    } else {
        None
    }
}

fn deadline(limit: &Limit) -> Option<Problem> {
    let time = limit.deadline_milliseconds?;
    if limit.kind() != WorkKind::Orchestrator {
        Some("deadline: only orchestrations have one; give an activity a timeout")
    } else if !limit.per_tag.is_empty() {
        Some("deadline: is the same for all values of a tag; set it without perTag")
    } else if time != Limit::NEVER && !DEADLINES.contains(&time) {
        Some("deadline: is out of range; use one second to ten years")
    } else {
        None
    }
}
