//! Shortens the details of a failure so that they can be stored. The type and the rule for retries always remain.

use durahub_proto::wire::TaskFailureDetails;
use prost::Message as _;
use prost_types::Value;
use prost_types::value::Kind;

/// Protobuf libraries refuse messages with 100 levels, and some with 64. These two limits keep a history below that.
const CAUSES_LIMIT: usize = 24;
const PROPERTY_DEPTH_LIMIT: usize = 10;
/// Number of causes that remain of a failure that is too large.
const SHORT_CAUSES: usize = 4;

/// Makes a failure fit into `limit` bytes, which must be at least 4 KiB. Keeps the outer failures and the first cause,
/// and the beginning and the end of each text.
pub(super) fn shorten(failure: &mut TaskFailureDetails, limit: usize) {
    let is_too_large = failure.encoded_len() > limit;
    let mut chain = vec![std::mem::take(failure)];
    while let Some(inner) = chain.last_mut().and_then(|last| last.inner_failure.take()) {
        chain.push(*inner);
    }
    let kept = if is_too_large { SHORT_CAUSES } else { CAUSES_LIMIT };
    if chain.len() > kept {
        chain.drain(kept - 1..chain.len() - 1);
    }
    // Each failure has three texts.
    let text_limit = limit / (4 * SHORT_CAUSES);
    for level in &mut chain {
        level.properties.retain(|_, value| !is_too_large && depth(value) <= PROPERTY_DEPTH_LIMIT);
        if is_too_large {
            level.error_type = shortened(&level.error_type, text_limit);
            level.error_message = shortened(&level.error_message, text_limit);
            let trace = level.stack_trace.take();
            level.stack_trace = trace.map(|it| shortened(it.as_str(), text_limit).as_str().into());
        }
    }
    let nest = |inner, outer| TaskFailureDetails { inner_failure: Some(Box::new(inner)), ..outer };
    *failure = chain.into_iter().rev().reduce(nest).unwrap_or_default();
}

fn depth(value: &Value) -> usize {
    let inner = match &value.kind {
        Some(Kind::StructValue(object)) => object.fields.values().map(depth).max(),
        Some(Kind::ListValue(list)) => list.values.iter().map(depth).max(),
        _ => None,
    };
    1 + inner.unwrap_or(0)
}

/// Keeps the beginning and the end of a text that has more than `limit` bytes.
pub fn shortened(text: &str, limit: usize) -> String {
    if text.len() <= limit {
        return text.to_owned();
    }
    let end = text.floor_char_boundary(limit / 2);
    let start = text.ceil_char_boundary(text.len() - limit / 2);
    format!("{} [{} bytes omitted] {}", &text[..end], start - end, &text[start..])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain(levels: usize, message: &str) -> TaskFailureDetails {
        let level = |inner: Option<TaskFailureDetails>, number: usize| {
            Some(TaskFailureDetails {
                error_type: format!("E{number}"),
                error_message: message.to_owned(),
                stack_trace: Some(message.into()),
                inner_failure: inner.map(Box::new),
                ..Default::default()
            })
        };
        (0..levels).rev().fold(None, level).unwrap()
    }

    fn types(failure: &TaskFailureDetails) -> Vec<&str> {
        let levels = std::iter::successors(Some(failure), |it| it.inner_failure.as_deref());
        levels.map(|it| it.error_type.as_str()).collect()
    }

    #[test]
    fn a_failure_that_fits_stays_unchanged() {
        let mut failure = chain(CAUSES_LIMIT, "text");
        shorten(&mut failure, 4096);
        assert_eq!(failure, chain(CAUSES_LIMIT, "text"));
    }

    #[test]
    fn a_long_failure_keeps_its_type_its_first_cause_and_both_ends_of_its_texts() {
        let mut failure = chain(9, &format!("begin{}end", "ü".repeat(9000)));
        shorten(&mut failure, 4096);
        assert!(failure.encoded_len() <= 4096 && !failure.is_non_retriable);
        assert_eq!(types(&failure), ["E0", "E1", "E2", "E8"]);
        let text = failure.error_message;
        assert!(text.starts_with("beginü") && text.ends_with("üend"), "{text}");
    }

    #[test]
    fn deep_causes_and_properties_are_omitted() {
        let list = |inner, _| Value {
            kind: Some(Kind::ListValue(prost_types::ListValue { values: vec![inner] })),
        };
        let mut failure = chain(95, "text");
        failure.properties.insert("deep".into(), (0..40).fold(Value::default(), list));
        failure.properties.insert("flat".into(), Value::default());
        shorten(&mut failure, 1 << 20);
        assert_eq!(types(&failure)[CAUSES_LIMIT - 2..], ["E22", "E94"]);
        assert!(failure.properties.keys().eq(["flat"]));
    }
}
