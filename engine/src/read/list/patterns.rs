//! Conditions with patterns for the texts of an orchestration. Jobs replicate their result, so it must never change.

use durahub_proto::wire::TaskFailureDetails;

use super::custom_status;
use crate::read::instance::short_error_type;
use crate::state::{InstanceKey, InstanceRecord};

/// A text of an orchestration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub enum TextField {
    /// Name of the orchestrator.
    Name = 0,
    /// Id of the instance.
    Id = 1,
    /// Id of the parent.
    Parent = 2,
    /// The version. An unset version is the empty text.
    Version = 3,
    /// Value of the tag [`TextCondition::tag`].
    Tag = 4,
    /// Type of the orchestration's error or of an error that it wraps, with or without its module.
    ErrorType = 5,
    /// Beginning of the message of one of these errors.
    ErrorMessage = 6,
    /// The custom status, without the escapes of JSON.
    CustomStatus = 7,
}

/// A text of an orchestration must match one of the patterns.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct TextCondition {
    /// The text.
    #[prost(enumeration = "TextField", tag = "1")]
    pub field: i32,
    /// Key of the tag.
    #[prost(string, tag = "2")]
    pub tag: String,
    /// The alternatives.
    #[prost(message, repeated, tag = "3")]
    pub patterns: Vec<TextPattern>,
}

/// Texts in their order, with any text between two of them.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct TextPattern {
    /// A match begins with the first part and ends with the last one.
    #[prost(string, repeated, tag = "1")]
    pub parts: Vec<String>,
    /// Whether A to Z equal a to z. The case of other letters counts, because Unicode changes between versions.
    #[prost(bool, tag = "2")]
    pub ignores_case: bool,
}

impl TextPattern {
    /// Whether the whole text matches.
    pub fn matches(&self, text: &str) -> bool {
        let fold = |text: &str| {
            if self.ignores_case { text.to_ascii_lowercase() } else { text.to_owned() }
        };
        let text = fold(text);
        let [first, middle @ .., last] = &self.parts[..] else {
            return self.parts.first().is_some_and(|only| fold(only) == text);
        };
        let between =
            text.strip_prefix(&fold(first)).and_then(|rest| rest.strip_suffix(&fold(last)));
        let skip = |text, part: &String| str::split_once(text, &fold(part)).map(|(_, after)| after);
        between.and_then(|between| middle.iter().try_fold(between, skip)).is_some()
    }
}

impl TextCondition {
    pub(super) fn matches(
        &self,
        at: &InstanceKey,
        record: &InstanceRecord,
        errors: impl FnOnce() -> Vec<TaskFailureDetails>,
    ) -> bool {
        let matches = |text: &str| self.patterns.iter().any(|pattern| pattern.matches(text));
        let errors = || errors().into_iter();
        match self.field() {
            TextField::Name => matches(record.name()),
            TextField::Id => matches(&at.instance),
            TextField::Parent => record.parent_instance().is_some_and(matches),
            TextField::Version => matches(record.filter_version()),
            TextField::Tag => record.tags().get(&self.tag).is_some_and(|value| matches(value)),
            TextField::ErrorType => errors()
                .any(|it| matches(&it.error_type) || matches(short_error_type(&it.error_type))),
            TextField::ErrorMessage => errors().any(|it| matches(&it.error_message)),
            TextField::CustomStatus => record
                .custom_status()
                .is_some_and(|it| custom_status::matches(&self.patterns, it.as_str())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_match_in_their_order_and_do_not_overlap() {
        for (pattern, ignores_case, matching, other) in [
            ("ab", false, "ab", "Ab"),
            ("ab", true, "AB", "abc"),
            ("Ü*", true, "Über", "über"),
            ("ab*ba", false, "abba", "aba"),
            ("*a*b*", true, "xAyB", "ba"),
            ("", false, "", "a"),
        ] {
            let text =
                TextPattern { parts: pattern.split('*').map(Into::into).collect(), ignores_case };
            assert_eq!([matching, other].map(|it| text.matches(it)), [true, false], "{pattern}");
        }
    }
}
