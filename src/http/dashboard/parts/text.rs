//! Numbers, durations, times and names as text for people.

use std::fmt::{Display, Write as _};

use durahub_api::model::{SECOND, Time, short_error_type};
use jiff::tz::TimeZone;
use maud::{Markup, html};

pub(crate) use durahub_base::clock::{duration, rough_duration};

/// Writes `1204` as `1,204`.
pub(crate) fn number(number: impl Display) -> String {
    let mut text = number.to_string();
    (1..text.len()).rev().skip(2).step_by(3).for_each(|position| text.insert(position, ','));
    text
}

/// Writes a number with the right form of the words after it, such as `1 instance is` or `2 instances are`.
pub(crate) fn count(count: impl Display, one: &str, many: &str) -> String {
    let count = number(count);
    format!("{count} {}", if count == "1" { one } else { many })
}

pub(crate) fn instances(number: impl Display) -> String {
    count(number, "instance", "instances")
}

pub(crate) fn bytes(bytes: u64) -> String {
    bytesize::ByteSize(bytes).to_string()
}

/// Returns the date and the time of day in UTC, exact to a millisecond.
fn utc(time: Time) -> (String, String) {
    let nanos = time.0.rem_euclid(SECOND);
    let text = Time(time.0.saturating_sub(nanos)).to_string();
    (text[..10].to_owned(), format!("{}.{:03}", &text[11..19], nanos / 1_000_000))
}

/// Shows a time as `2 min ago` or `in 3 h`.
pub(crate) fn relative_time(time: Time) -> Markup {
    let ((date, clock), now) = (utc(time), Time::now());
    html! {
        time datetime={ (date) "T" (clock) "Z" } title={ (date) " " (clock) " UTC" } {
            @if time.since(now) >= SECOND {
                "in " (rough_duration(time.since(now)))
            } @else {
                (rough_duration(now.since(time))) " ago"
            }
        }
    }
}

/// Shows a time exact to a millisecond. The script converts it to local time if the user prefers that.
pub(crate) fn exact_time(time: Time) -> Markup {
    let (date, clock) = utc(time);
    html! { time datetime={ (date) "T" (clock) "Z" } data-format="exact" { (date) " " (clock) " UTC" } }
}

/// Shows hour and minute.
pub(crate) fn minute(time: Time) -> Markup {
    let (date, clock) = utc(time);
    html! { time datetime={ (date) "T" (clock) "Z" } data-format="minute" { (clock[..5]) } }
}

/// Shows hour and minute with their zone.
pub(crate) fn minute_with_zone(time: Time) -> Markup {
    let (date, clock) = utc(time);
    html! { time datetime={ (date) "T" (clock) "Z" } data-format="zone" { (clock[..5]) " UTC" } }
}

/// Removes the middle of a text with more than `length` characters. Ids often differ only at their ends.
pub(crate) fn shorten(text: &str, length: usize) -> String {
    let all = text.chars().count();
    if all <= length {
        return text.to_owned();
    }
    let end = length / 3;
    text.chars().take(length - end - 1).chain(['…']).chain(text.chars().skip(all - end)).collect()
}

/// Shortens a name that a client has chosen.
pub(crate) fn name(name: &str) -> String {
    if name.trim().is_empty() { "(no name)".to_owned() } else { show_spaces(shorten(name, 60)) }
}

/// Puts a text with outer spaces into quotes, because a browser would hide the spaces.
pub(crate) fn show_spaces(text: String) -> String {
    if text.trim().len() == text.len() { text } else { format!("\"{text}\"") }
}

/// Formats a time in an IANA zone, with its weekday.
pub(crate) fn in_zone(time: Time, zone: &str) -> String {
    let local = jiff::Timestamp::from_nanosecond(time.0.into()).ok().zip(TimeZone::get(zone).ok());
    local.map_or_else(
        || time.to_string(),
        |(time, zone)| time.to_zoned_datetime(zone).strftime("%a %Y-%m-%d %H:%M:%S %Z").to_string(),
    )
}

/// Shortens an error type. The panel of an instance shows the whole type.
pub(crate) fn error_name(error_type: &str) -> String {
    name(short_error_type(error_type))
}

pub(crate) fn capitalize(text: &str) -> String {
    let mut chars = text.chars();
    chars.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(chars).collect()
}

/// Turns an error message into a sentence.
pub(crate) fn sentence(message: &str) -> String {
    let text = capitalize(&shorten(message.strip_prefix("q: ").unwrap_or(message), 1000));
    if text.ends_with('?') { text } else { format!("{}.", text.trim_end_matches('.')) }
}

/// Replaces control and direction characters in the visible text of a page with their codes. Otherwise a client could
/// hide or reorder text. Attributes and text areas stay unchanged, because forms send their values back.
pub(super) fn reveal_invisible(html: &str) -> String {
    let is_invisible = |c: char| {
        (c.is_control() && !matches!(c, '\n' | '\r' | '\t'))
            || matches!(c, '\u{61c}' | '\u{200b}' | '\u{200e}' | '\u{200f}')
            || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
    };
    let mut result = String::with_capacity(html.len());
    // `maud` escapes each `<` and `>` that does not belong to a tag.
    for piece in html.split_inclusive('<') {
        let (tag, text) = piece.split_at(piece.find('>').unwrap_or(0));
        if tag.starts_with("textarea") || !text.contains(is_invisible) {
            result += piece;
            continue;
        }
        result += tag;
        for c in text.chars() {
            let _ = if is_invisible(c) {
                write!(result, "\\u{:04x}", u32::from(c))
            } else {
                result.write_char(c)
            };
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_durations_are_short() {
        assert_eq!(
            [0, 999, 1000, 123_456, 1_201_556].map(number),
            ["0", "999", "1,000", "123,456", "1,201,556"]
        );
        assert_eq!([0, 1023, 1536, u64::MAX].map(bytes), ["0 B", "1023 B", "1.5 KiB", "16.0 EiB"]);
        let durations =
            [2, 312, 2_340, 852_000, 3_600_000].map(|millis| duration(millis * 1_000_000));
        assert_eq!(durations, ["2.0 ms", "312 ms", "2.3 s", "14 min 12 s", "1 h"]);
    }

    #[test]
    fn every_time_can_be_shown() {
        assert_eq!(utc(Time(-1)), ("1969-12-31".to_owned(), "23:59:59.999".to_owned()));
        assert_eq!(
            [i64::MIN, i64::MAX].map(|time| utc(Time(time)).0),
            ["1677-09-21", "2262-04-11"]
        );
    }

    #[test]
    fn invisible_characters_become_codes_except_in_values_of_forms() {
        let text = "a\u{202e}>";
        let html = html! { p title=(text) { (text) } textarea { (text) } }.into_string();
        assert_eq!(
            reveal_invisible(&html),
            "<p title=\"a\u{202e}&gt;\">a\\u202e&gt;</p><textarea>a\u{202e}&gt;</textarea>"
        );
    }
}
