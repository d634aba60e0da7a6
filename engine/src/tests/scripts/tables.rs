//! The command `tables`, which shows the rows of a partition for `docs/internals/tour.md`.

use super::show::{show_brief, show_message, status_name};
use crate::state::keys::Raw;
use crate::state::tables::{DUE_ENDS, INBOX, INSTANCES, KEPT_EVENTS, OUTBOX, TASKS};
use crate::tests::partition::{Rows, encoded_history};

/// Has one line for each row of the main tables, and one for the end of each history.
pub(super) fn show_tables(rows: &Rows) -> String {
    let mut lines = Vec::new();
    let mut add = |table: &str, text: String| lines.push(format!("{table:11} {text}\n"));
    for (at, record) in INSTANCES.with(()).rows(rows) {
        let status = status_name(record.status());
        add("INSTANCES", format!("{} is {:?}, {status}", at.instance, record.phase()));
        let history = encoded_history(rows, &at);
        if let Some(last) = history.last() {
            add("HISTORY", format!("  {} events, up to {}", history.len(), show_brief(last)));
        }
        for Raw(event) in INBOX.with(&at).values(rows) {
            add("INBOX", format!("  {}", shortened(show_brief(&event))));
        }
        for Raw(event) in KEPT_EVENTS.with(&at).values(rows) {
            add("KEPT_EVENTS", format!("  {}", show_brief(&event)));
        }
        for task in TASKS.with(&at).values(rows) {
            let mark = if task.is_cancelled { ", cancelled" } else { "" };
            add("TASKS", format!("  {}{mark}", task.name));
        }
    }
    for (_, cursor) in DUE_ENDS.with(()).keys(rows) {
        add("DUE_ENDS", format!("{} at second {}", cursor.instance, cursor.time / super::SECOND));
    }
    for message in OUTBOX.with(()).values(rows) {
        add("OUTBOX", show_message(&message));
    }
    lines.concat()
}

/// The input of a handler is a long report.
fn shortened(text: String) -> String {
    match text.char_indices().nth(60) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

#[test]
#[allow(clippy::disallowed_methods, reason = "only this test reads the files")]
fn the_tour_shows_its_script() {
    let read = |path| {
        let text = std::fs::read_to_string(format!("{}/{path}", env!("CARGO_MANIFEST_DIR")));
        text.unwrap().replace("\r\n", "\n")
    };
    let tour = read("../docs/internals/tour.md");
    let script = read("src/tests/testscripts/the_tour");
    let blocks: Vec<_> = script.split("\n\n").filter(|it| !it.starts_with('#')).collect();
    assert!(blocks.len() > 4);
    for block in blocks {
        // The page leaves out the parentheses that silence a command, and the repetitions of the commands.
        let (commands, output) = block.split_once("tables\n---\n").unwrap();
        let commands = commands.replace(['(', ')'], "");
        let rows = output.rsplit_once("> tables\n").unwrap().1.trim_end();
        let shown = format!("{commands}---\n{rows}\n```");
        assert!(tour.contains(&shown), "the tour lacks:\n{shown}");
    }
}
