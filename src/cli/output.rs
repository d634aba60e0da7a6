//! Formats the responses of a server: as tables for people and as JSON for programs.
//!
//! Texts from clients and workers can contain control characters, which could change the screen of a terminal. Tables
//! therefore show control characters as escapes. In JSON output, each payload is a string, because the command line
//! does not parse payloads.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::time::Duration;

use anyhow::Context as _;
use durahub_api::model::{InstanceStatus, Time};
use durahub_base::clock;
use durahub_base::input::controls::escape_in_json;
use serde::Serialize;

pub use durahub_base::input::controls::escape_controls;

const NANOS_PER_MS: i64 = 1_000_000;
/// A list shows this many characters of an error.
const ERROR_LENGTH: usize = 80;

/// Writes text to standard output. It is not an error if the reader has closed the pipe, as `| head` does.
pub fn print(text: &str) -> anyhow::Result<()> {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        result => result.context("write to standard output"),
    }
}

/// Writes a line to standard error about a problem that does not end the command.
pub fn note(text: &str) {
    let _ = writeln!(io::stderr(), "warning: {}", escape_controls(text));
}

/// Writes a line to standard error about the progress of a long command.
pub fn progress(text: &str) {
    let _ = writeln!(io::stderr(), "{}", escape_controls(text));
}

/// Prints JSON with line breaks and indentation.
pub fn print_json(value: &impl Serialize) -> anyhow::Result<()> {
    let text = serde_json::to_string_pretty(value).context("convert the output to JSON")?;
    print(&escape_in_json(&(text + "\n")))
}

/// Formats items as a table with one row for each item. `head` contains the column names.
pub(crate) fn list<T, const COLUMNS: usize>(
    head: [&str; COLUMNS],
    items: &[T],
    row: impl Fn(&T) -> [String; COLUMNS],
) -> String {
    let head = std::iter::once(head.map(str::to_owned));
    table(&head.chain(items.iter().map(row)).collect::<Vec<_>>())
}

/// A [`list`] that follows other output, after an empty line. Empty if there are no items.
pub(crate) fn further_list<T, const COLUMNS: usize>(
    head: [&str; COLUMNS],
    items: &[T],
    row: impl Fn(&T) -> [String; COLUMNS],
) -> String {
    if items.is_empty() { String::new() } else { format!("\n{}", list(head, items, row)) }
}

/// Formats rows as a table with aligned columns.
pub(crate) fn table(rows: &[impl AsRef<[String]>]) -> String {
    let columns = rows.first().map_or(0, |row| row.as_ref().len());
    let length = |cell: &String| cell.chars().count();
    let width =
        |column: usize| rows.iter().map(|row| length(&row.as_ref()[column])).max().unwrap_or(0);
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let mut text = String::new();
    for row in rows {
        // `format!` panics at a width above 65,535, and a payload can be longer.
        let pad =
            |(cell, width): (&String, &usize)| cell.clone() + &" ".repeat(width - length(cell));
        let cells = row.as_ref().iter().zip(&widths).map(pad);
        let line = cells.collect::<Vec<_>>().join("  ");
        // Writing to a `String` cannot fail.
        let _ = writeln!(text, "{}", line.trim_end());
    }
    text
}

/// Formats names and values, with one pair per line.
pub fn pairs(pairs: &[(&str, String)]) -> String {
    let rows = pairs.iter().map(|(name, value)| [(*name).to_owned(), value.clone()]);
    table(&rows.collect::<Vec<_>>())
}

/// Like [`pairs`], but escapes the values, and omits the names that have none.
pub(crate) fn facts<'a>(rows: impl IntoIterator<Item = (&'a str, Option<String>)>) -> String {
    let rows = rows.into_iter().filter_map(|(name, text)| Some((name, escape_controls(&text?))));
    pairs(&Vec::from_iter(rows))
}

/// Formats a number of instances. One that is not exact is a lower bound.
pub(crate) fn instances_count(count: u64, is_exact: bool) -> String {
    format!(
        "{}{count} instance{}",
        if is_exact { "" } else { "at least " },
        if count == 1 { "" } else { "s" }
    )
}

/// The name of an orchestration status in the SDKs, such as `Running`.
pub(crate) fn status_name(status: InstanceStatus) -> String {
    format!("{status:?}")
}

/// Formats a time in UTC, with milliseconds. A missing time becomes a dash.
pub(crate) fn time(time: impl Into<Option<Time>>) -> String {
    let rounded = |Time(nanos)| Time(nanos.saturating_sub(nanos.rem_euclid(NANOS_PER_MS)));
    time.into().map_or_else(|| "-".to_owned(), |time| rounded(time).to_string())
}

/// Formats the time since `time`, such as `14m`.
pub(crate) fn age(time: Time) -> String {
    clock::approximate(Duration::from_nanos(time.age().unsigned_abs()))
}

/// Formats the beginning of a long text as the cell of a table.
pub(crate) fn first_line(text: &str) -> String {
    let line = text.lines().next().unwrap_or_default();
    match line.char_indices().nth(ERROR_LENGTH) {
        Some((end, _)) => escape_controls(&line[..end]) + "…",
        None => escape_controls(line),
    }
}

/// Formats a size such as `1.5 MiB`.
pub(crate) fn size(bytes: u64) -> String {
    bytesize::ByteSize(bytes).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [["A", "B"], ["grün", "x"], ["y", ""]];
        let rows: Vec<_> = rows.map(|row| row.map(str::to_owned).to_vec()).to_vec();
        assert_eq!(table(&rows), "A     B\ngrün  x\ny\n");
    }

    #[test]
    fn a_cell_can_be_as_long_as_a_payload() {
        let payload = "x".repeat(100_000);
        assert_eq!(table(&[[payload.clone()], ["y".to_owned()]]), payload + "\ny\n");
    }

    #[test]
    fn tables_show_times_with_milliseconds() {
        assert_eq!(time(Time(123_456_789)), "1970-01-01T00:00:00.123Z");
        assert_eq!(time(None), "-");
    }
}
