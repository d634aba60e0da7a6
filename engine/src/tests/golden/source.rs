//! Finds the message types and tags that the source files of the engine declare. Prost cannot list them, so these
//! functions search the text of the source files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// Returns the text of each source file of the engine.
fn texts() -> Vec<String> {
    let mut directories = vec![PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/src"))];
    let mut texts = Vec::new();
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory).unwrap().map(Result::unwrap) {
            match entry.path() {
                path if path.is_dir() => directories.push(path),
                path if path.extension().is_some_and(|extension| extension == "rs") => {
                    texts.push(std::fs::read_to_string(path).unwrap());
                }
                _ => {}
            }
        }
    }
    texts
}

/// Returns the numbers after `tag = "` and `tags = "` in a text.
fn tags(source: &str) -> BTreeSet<u32> {
    let lists = ["tag = \"", "tags = \""].into_iter().flat_map(|key| source.split(key).skip(1));
    lists
        .filter_map(|rest| rest.split_once('"'))
        .flat_map(|(list, _)| list.split(',').map(|tag| tag.trim().parse().unwrap()))
        .collect()
}

/// Returns the body of a struct or enum. The body ends with a closing brace at the start of a line.
fn body(rest: &str) -> &str {
    rest.split_once("\n}").map_or(rest, |(body, _)| body)
}

/// Returns all message types of the engine, with the tags of their fields.
pub(crate) fn messages() -> BTreeMap<String, BTreeSet<u32>> {
    let mut messages = BTreeMap::new();
    for text in texts() {
        for rest in text.split("prost::Message)]\n").skip(1) {
            let (head, rest) = rest.split_once('{').unwrap();
            let name = head.rsplit("struct ").next().unwrap().trim();
            messages.insert(name.to_owned(), tags(body(rest)));
        }
    }
    messages
}

/// Returns the tags of the variants of `enum Command`.
pub(crate) fn command_tags() -> BTreeSet<u32> {
    let texts = texts();
    let rest = texts.iter().find_map(|text| text.split("\npub enum Command {").nth(1));
    tags(body(rest.expect("the engine declares `enum Command`")))
}
