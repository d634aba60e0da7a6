//! The setting `hold-on`: the types of errors after which an orchestration waits for a fix, instead of failing.
//!
//! A rule for all errors would do harm. An order that throws "too early" on purpose would be paid by a later try. So only listed
//! types count.

use bytes::Bytes;
use durahub_engine::repair::{comes_from_step, is_nondeterminism};
use durahub_engine::state::type_name;
use durahub_proto::own::WorkKind;
use durahub_proto::wire::TaskFailureDetails;

use super::limit_options::{list, list_text};
use super::refusals::refused_kind;

/// The entry that stands for [`BUG_TYPES`], and for an orchestrator that no worker knows.
const BUGS: &str = "bugs";

/// The types that nobody throws on purpose. `ValueError`, `Error` and `ArgumentNullException` are missing, because programs do.
#[rustfmt::skip]
const BUG_TYPES: &[&str] = &[
    // Python
    "AttributeError", "ImportError", "IndexError", "JSONDecodeError", "KeyError", "ModuleNotFoundError", "NameError", "TypeError",
    "UnboundLocalError", "ZeroDivisionError",
    // JavaScript, beside `TypeError`
    "ReferenceError", "SyntaxError",
    // Java
    "ArithmeticException", "ArrayIndexOutOfBoundsException", "ClassCastException", "DataConverterException",
    "IndexOutOfBoundsException", "NullPointerException", "StringIndexOutOfBoundsException",
    // .NET
    "DivideByZeroException", "IndexOutOfRangeException", "InvalidCastException", "JsonException", "JsonReaderException",
    "JsonSerializationException", "KeyNotFoundException", "MissingMethodException", "NullReferenceException",
    "RuntimeBinderException", "SwitchExpressionException", "TypeInitializationException", "TypeLoadException",
    // Go
    "OrchestratorPanic",
];

const ENTRIES_MAX: usize = 100;
const ENTRY_BYTES: usize = 200;

/// The stored value of the setting: its entries, with commas between them.
#[derive(Clone, Copy)]
pub struct HoldOn<'a>(pub &'a str);

impl HoldOn<'_> {
    pub(crate) const ONLY_BUGS: HoldOn<'static> = HoldOn(BUGS);

    pub(crate) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Whether this error holds its orchestration. Neither the module nor the case of its type matters.
    pub(crate) fn lists(self, error: &TaskFailureDetails) -> bool {
        let own_type = type_name(&error.error_type);
        let is_meant = |entry: &str| type_name(entry).eq_ignore_ascii_case(own_type);
        let mut entries = self.0.split(',').map(str::trim).filter(|it| !it.is_empty());
        entries.any(|entry| match entry.eq_ignore_ascii_case(BUGS) {
            true => {
                BUG_TYPES.iter().copied().any(is_meant)
                    || refused_kind(&error.error_type, &error.error_message)
                        == Some(WorkKind::Orchestrator)
            }
            false => is_meant(entry),
        })
    }

    /// Whether a turn is held that has played these events and ends with this error.
    pub fn holds<'a>(
        self,
        error: &TaskFailureDetails,
        events: impl IntoIterator<Item = &'a Bytes>,
    ) -> bool {
        is_nondeterminism(error) || (self.lists(error) && !comes_from_step(error, events))
    }
}

/// Checks a list as a user has typed it, and returns the value to store. The error is the remedy.
pub(super) fn stored(text: &str) -> Result<String, String> {
    let entries: Vec<_> = list(text)?.iter().map(|it| it.trim().to_owned()).collect();
    if entries.len() > ENTRIES_MAX || entries.iter().any(|it| it.len() > ENTRY_BYTES) {
        return Err(format!("the limit is {ENTRIES_MAX} types of {ENTRY_BYTES} bytes; list fewer"));
    }
    for entry in &entries {
        let is_in_name = |c: char| c.is_alphanumeric() || c == '_';
        if type_name(entry).is_empty()
            || !type_name(entry).chars().all(is_in_name)
            || entry.contains([',', ' '])
        {
            return Err(format!(
                "{entry:?} is no name of a type; write {BUGS} or types such as MissingRate, with commas between them and without patterns"
            ));
        }
    }
    Ok(list_text(&entries).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_name_of_a_type_counts() {
        let stored = stored("Bugs,shop.missingRate").unwrap();
        let lists = |error_type| HoldOn(&stored).lists(&error(error_type, ""));
        for listed in ["builtins.KeyError", "com.shop.Order$MissingRate", "Shop.Order+MissingRate"]
        {
            assert!(lists(listed), "{listed}");
        }
        for other in ["ValueError", "MyKeyError", "KeyError.Wrapper", "bugs", ""] {
            assert!(!lists(other), "{other}");
        }
        assert!(!HoldOn("").lists(&error("", "")));
    }

    #[test]
    fn bugs_include_a_panic_of_go_and_an_unknown_orchestrator_of_java() {
        let lists = |error_type, message| HoldOn(BUGS).lists(&error(error_type, message));
        let state = "java.lang.IllegalStateException";
        assert!(lists("OrchestratorPanic", "runtime error: index out of range"));
        assert!(lists(state, "No orchestration factory registered for orchestration type 'order'"));
        assert!(lists("OrchestratorNotRegisteredError", "Orchestrator 'order' does not exist."));
        assert!(!lists(state, "the order is closed"));
    }

    fn error(error_type: &str, message: &str) -> TaskFailureDetails {
        TaskFailureDetails {
            error_type: error_type.to_owned(),
            error_message: message.to_owned(),
            ..Default::default()
        }
    }

    #[test]
    fn the_manual_lists_each_type() {
        let manual = include_str!("../../../docs/holds.md");
        let is_missing = |name: &&&str| !manual.contains(&format!("`{name}`"));
        assert_eq!(BUG_TYPES.iter().find(is_missing), None);
    }

    #[test]
    fn an_entry_that_could_match_nothing_is_refused() {
        for text in ["*", "Missing*", "KeyError TypeError", r#"["a,b"]"#, r#"[""]"#, "shop."] {
            assert!(stored(text).unwrap_err().contains("is no name of a type"), "{text}");
        }
        assert_eq!([stored("off"), stored("[]")], [Ok(String::new()), Ok(String::new())]);
    }
}
