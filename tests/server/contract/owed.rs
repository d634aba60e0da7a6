//! Required rules without a test, and the reasons. A rule that gets a test must be removed from this list.

/// Rules, as a text of single numbers and ranges, and the reason why they have no test.
pub(crate) const OWED: &[(&str, &str)] = &[];
