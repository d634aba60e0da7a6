//! Shows payloads and errors. A payload is always text, never a link or markup.
//!
//! The formatter only adds white space and colours to the stored text. A JSON parser would round large numbers.

use durahub_api::model::Failure;
use maud::{Markup, html};

use super::copy_button;
use super::text::{bytes, shorten};
use crate::dashboard::links::Link;

/// A page shows at most this many bytes, and this many JSON tokens, of each payload.
const SHOWN_BYTES: usize = 16 << 10;
const SHOWN_TOKENS: usize = 1500;

/// Deeper levels get no further indentation.
const INDENT_MAX: usize = 12;

/// Number of nested errors that a page shows, and the characters of each message and stack trace.
const SHOWN_FAILURES: usize = 4;
const FAILURE_LENGTH: usize = 3000;

pub(crate) const HIDDEN: &str = "Hidden. Requires role reader.";

/// Shows a payload. `size` is `None` if the payload is unset, and `text` is also `None` if the payload is hidden.
pub(crate) fn payload(
    label: &str,
    text: Option<&str>,
    size: Option<usize>,
    whole: &Link,
) -> Markup {
    let Some(size) = size else { return html! {} };
    html! {
        div.block {
            header {
                b { (label) } span.muted { (bytes(size as u64)) }
                @if let Some(text) = text {
                    @if size <= SHOWN_BYTES { (copy_button(text)) }
                    a href=(whole.clone().with("download", 1)) { "Download" }
                }
            }
            @if let Some((formatted, is_cut)) = text.map(format) {
                pre tabindex="0" { (formatted) @if is_cut { "…" } }
                @if is_cut { a href=(whole) { "Show all " (bytes(size as u64)) } }
            } @else {
                p.muted { (HIDDEN) }
            }
        }
    }
}

/// Returns an error and the errors that have caused it.
pub(crate) fn causes(failure: &Failure) -> impl Iterator<Item = &Failure> {
    std::iter::successors(Some(failure), |failure| failure.inner_failure.as_deref())
}

pub(crate) fn failure(failure: &Failure, whole: &Link) -> Markup {
    html! {
        @for (depth, failure) in causes(failure).take(SHOWN_FAILURES).enumerate() {
            div.block {
                header {
                    b { @if depth == 0 { "Error" } @else { "Caused by" } }
                    span.bad { (shorten(&failure.error_type, 100)) }
                    @if depth == 0 && failure.error_message.is_some() { a href=(whole) { "Show all" } }
                }
                @if let Some(message) = &failure.error_message {
                    pre tabindex="0" { (shorten(message, FAILURE_LENGTH)) }
                    @if let Some(stack) = &failure.stack_trace {
                        details.stack {
                            summary { "Stack trace" } pre tabindex="0" { (shorten(stack, FAILURE_LENGTH)) }
                        }
                    }
                } @else {
                    p.muted { (HIDDEN) }
                }
            }
        }
    }
}

/// Indents and colours the beginning of a JSON text. Other text stays as it is. Also returns whether the end is
/// missing.
fn format(text: &str) -> (Markup, bool) {
    let shown = &text[..text.floor_char_boundary(SHOWN_BYTES)];
    if serde_json::from_str::<serde::de::IgnoredAny>(shown)
        .is_err_and(|it| !it.is_eof() || shown.len() == text.len())
    {
        return (html! { (shown) }, shown.len() < text.len());
    }
    let tokens: Vec<_> = tokens(shown).take(SHOWN_TOKENS + 1).collect();
    let mut depth = 0_usize;
    let pieces = tokens.iter().take(SHOWN_TOKENS).enumerate().map(|(index, &token)| {
        let next = tokens.get(index + 1).copied();
        let (opens, closes_next) = (matches!(token, "[" | "{"), matches!(next, Some("]" | "}")));
        depth = (depth + usize::from(opens)).saturating_sub(usize::from(closes_next));
        html! {
            @match token {
                ":" => ": ",
                "[" | "]" | "{" | "}" | "," => (token),
                _ if next == Some(":") => (token),
                _ if token.starts_with('"') => span.string { (token) },
                _ => span.literal { (token) },
            }
            @if token == "," || opens != closes_next { "\n" ("  ".repeat(depth.min(INDENT_MAX))) }
        }
    });
    (
        html! { @for piece in pieces { (piece) } },
        shown.len() < text.len() || tokens.len() > SHOWN_TOKENS,
    )
}

/// Splits the beginning of a valid JSON text into strings, other values and punctuation.
fn tokens(mut rest: &str) -> impl Iterator<Item = &str> {
    let is_punctuation = |c: char| "[]{},:".contains(c);
    std::iter::from_fn(move || {
        rest = rest.trim_start();
        let mut is_escaped = false;
        let ends_string = |c: char| {
            let ends = c == '"' && !is_escaped;
            is_escaped = c == '\\' && !is_escaped;
            ends
        };
        let length = match rest.chars().next()? {
            '"' => rest[1..].find(ends_string).map(|end| end + 2),
            first if is_punctuation(first) => Some(1),
            _ => rest.find(|c: char| is_punctuation(c) || c.is_whitespace()),
        };
        let token;
        (token, rest) = rest.split_at(length.unwrap_or(rest.len()));
        Some(token)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn visible_text(text: &str) -> String {
        format(text)
            .0
            .into_string()
            .split(['<', '>'])
            .step_by(2)
            .collect::<String>()
            .replace("&quot;", "\"")
    }

    #[test]
    fn json_gets_only_white_space() {
        let expected = "{\n  \"a\": [\n    12900000000000017,\n    1.10,\n    []\n  ],\n  \"b\\\"\": \"x, ]\\\\\"\n}";
        assert_eq!(visible_text(r#"{"a":[12900000000000017, 1.10,[]],"b\"":"x, ]\\"}"#), expected);
        assert_eq!(visible_text("not, [json]"), "not, [json]");
    }

    #[test]
    fn the_output_is_small_for_every_input() {
        for text in [
            "[".repeat(100_000),
            format!("[{}1]", "1,".repeat(100_000)),
            format!("\"{}\"", "é".repeat(500_000)),
        ] {
            let (html, is_cut) = format(&text);
            assert!(is_cut && html.into_string().len() < 40_000);
        }
    }
}
