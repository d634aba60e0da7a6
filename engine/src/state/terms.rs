//! The terms under which the search index lists an orchestration: its name, and each of its tags.
//!
//! The index only names candidates, and a search checks their records. So different names or tags may share a term. Terms
//! are a part of stored keys, so nothing in this file may change.

use std::collections::BTreeSet;

use super::keys::KEY_BYTES;
use super::long_keys::hash_text;
use super::tables::INSTANCES_BY_TERM;
use super::{InstanceKey, InstanceRecord};

/// A longer term is replaced by its beginning and a hash, because keys are limited in size.
const TERM_BYTES: usize = 64;

/// An orchestration can have thousands of tags, and a command must not write as many rows. So with more tags than this, it
/// has only the term [`MANY_TAGS`], which makes it a candidate for each tag.
const TAGS_MAX: usize = 32;
pub(crate) const MANY_TAGS: &str = "*";
/// This term replaces one that does not fit into a key beside a very long id. It makes a candidate for each search.
pub(crate) const ANY: &str = "";

/// The kinds of time in the index. Only an orchestration that has ended has rows of the second kind.
pub(crate) const CREATED: u8 = 0;
pub(crate) const ENDED: u8 = 1;

/// Progress of the scan that adds the orchestrations of older versions to the search index.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct TermIndex {
    /// The last orchestration that the scan has read. Unset after the end of the scan.
    #[prost(message, optional, tag = "1")]
    pub(crate) through: Option<InstanceKey>,
    /// Number of orchestrations that the scan has read.
    #[prost(uint64, tag = "2")]
    pub(crate) scanned: u64,
}

/// A search for a name can ignore the case of A to Z.
pub(crate) fn name_term(name: &str) -> String {
    shorten(format!(":{}", name.to_ascii_lowercase()))
}

pub(crate) fn tag_term(key: &str, value: &str) -> String {
    shorten(format!("{key}={value}"))
}

fn shorten(term: String) -> String {
    if term.len() <= TERM_BYTES {
        return term;
    }
    let beginning = &term[..term.floor_char_boundary(TERM_BYTES - 16)];
    format!("{beginning}{}", hash_text(&term))
}

/// Returns the keys of an orchestration in [`INSTANCES_BY_TERM`].
pub(crate) fn term_rows(at: &InstanceKey, record: &InstanceRecord) -> BTreeSet<Vec<u8>> {
    if at.is_entity() {
        return BTreeSet::new();
    }
    let mut terms = vec![name_term(record.name())];
    match record.tags().len() <= TAGS_MAX {
        true => terms.extend(record.tags().iter().map(|(key, value)| tag_term(key, value))),
        false => terms.push(MANY_TAGS.to_owned()),
    }
    let ended = record.completed().map(|time| (ENDED, time));
    let mut keys = BTreeSet::new();
    for time in std::iter::once((CREATED, record.created())).chain(ended) {
        let key = |term: &str| INSTANCES_BY_TERM.key((at.hub, term, time, &at.instance));
        let fitting = |full: Vec<u8>| if full.len() <= KEY_BYTES { full } else { key(ANY) };
        keys.extend(terms.iter().map(|term| fitting(key(term))));
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_never_change() {
        assert_eq!(name_term("ÄOrder"), ":Äorder");
        assert_eq!(tag_term("Tenant", "A"), "Tenant=A");
        assert_eq!(
            tag_term("ke", &"ü".repeat(31)),
            format!("ke={}e6e87e181fa54cb7", "ü".repeat(22))
        );
    }
}
