//! Pieces of HTML that several pages use. `maud` escapes all text, and no part inserts text without escapes.

pub(super) mod attention;
pub(super) mod chart;
pub(super) mod frame;
pub(super) mod payload;
pub(super) mod text;

use durahub_api::model::{Instance, InstanceStatus, Time};
use maud::{Markup, html};
use tonic::Status;

use super::links::{Link, Links};
use super::page::Page;
use text::{exact_time, sentence, shorten, show_spaces};

/// Number of rows on a page of a list.
pub(super) const PAGE_ROWS: usize = 50;

/// A URL remembers the tokens of this many pages, for the link to the previous page.
const REMEMBERED_PAGES: usize = 10;

/// A symbol whose shape and colour show a state. `state` is a class of the style, and the word for screen readers.
pub(super) fn symbol(state: &str) -> Markup {
    html! { i class={ "symbol " (state) } role="img" title=(state) {} }
}

/// A symbol with its word.
pub(super) fn badge(state: &str, word: &str) -> Markup {
    html! { span.badge { i class={ "symbol " (state) } {} (word) } }
}

pub(super) fn status_badge(status: InstanceStatus) -> Markup {
    badge(status.name(), status.name())
}

/// Like [`status_badge`], but a cancelled instance says "cancelled". It also works for the instances of a list.
pub(super) fn instance_badge(instance: &Instance) -> Markup {
    badge(instance.status_word(), instance.status_word())
}

pub(super) fn instance_link(links: &Links, id: &str) -> Markup {
    let short = show_spaces(shorten(id, 40));
    html! { a.id href=(links.instance(id)) title=[(short != id).then_some(id)] { (short) } }
}

pub(super) fn copy_button(text: &str) -> Markup {
    html! { button.quiet.script-only type="button" data-copy=(text) { "Copy" } }
}

/// A link to a form. The script opens the form in a dialog.
pub(super) fn form_button(link: &Link, label: &str) -> Markup {
    html! { a.button href=(link) data-dialog { (label) } }
}

pub(super) fn tab(link: &Link, label: &str, is_current: bool) -> Markup {
    html! { a href=(link) aria-current=[is_current.then_some("true")] { (label) } }
}

/// Sentences about input that is valid, but probably not meant.
pub(super) fn warnings(texts: &[String]) -> Markup {
    html! { @for text in texts { p.note { i.symbol.warning {} span { (sentence(text)) } } } }
}

/// A command or a program for the user to copy.
pub(super) fn code_block(label: &str, code: &str) -> Markup {
    html! { div.block { header role="none" { b { (label) } (copy_button(code)) } pre { (code) } } }
}

/// A table that scrolls sideways on a narrow screen. A heading that begins with `#` belongs to a column of numbers.
pub(super) fn table(label: &str, headings: &[&str], rows: Markup) -> Markup {
    html! {
        div.scroll role="group" aria-label=(label) tabindex="0" {
            table {
                thead { tr {
                    @for heading in headings {
                        th.number[heading.starts_with('#')] { (heading.trim_start_matches('#')) }
                    }
                } }
                tbody { (rows) }
            }
        }
    }
}

/// A horizontal bar that shows how much of `total` is in use.
pub(super) fn meter(used: u64, total: u64) -> Markup {
    let percent = (used.saturating_mul(100)).div_ceil(total.max(1)).min(100);
    html! { svg.meter aria-hidden="true" { rect width={ (percent) "%" } height="100%" {} } }
}

/// Shows a part of a page, or the error of its read. The script keeps the last content of a failed part, in grey.
pub(super) fn part(id: &str, content: Result<Markup, Status>) -> Markup {
    html! {
        section id=(id) data-failed[content.is_err()] {
            @match content {
                Ok(content) => (content),
                Err(status) => p.problem { (sentence(status.message())) " " (exact_time(Time::now())) },
            }
        }
    }
}

/// Links to the previous and the next page of a list. Tokens only lead forward, so the URL keeps the earlier ones.
pub(super) fn pager(page: &Page, next: Option<&str>, [back, forward]: [&str; 2]) -> Markup {
    let tokens: Vec<_> = page.query.all("page").collect();
    let link = |tokens: &[&str]| {
        page.here().with("newest", "").with("found", "").with_all("page", tokens.iter().copied())
    };
    let kept = &tokens[tokens.len().saturating_sub(REMEMBERED_PAGES)..];
    html! {
        p.pager {
            @if let [earlier @ .., _] = tokens.as_slice() { a rel="prev" href=(link(earlier)) { "‹ " (back) } }
            @if let Some(next) = next { a rel="next" href=(link(&[kept, &[next]].concat())) { (forward) " ›" } }
        }
    }
}
