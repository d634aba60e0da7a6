//! Reads a form of the dashboard as a browser does. The pages quote each attribute, and escape only four characters.

fn unescape(html: &str) -> String {
    html.replace("&quot;", "\"").replace("&lt;", "<").replace("&gt;", ">").replace("&amp;", "&")
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> Option<&'a str> {
    Some(text.split_once(start)?.1.split_once(end)?.0)
}

/// Returns the fields that the untouched form would send. `None` if the page has no form for a change.
pub(super) fn fields(page: &str) -> Option<Vec<(String, String)>> {
    let form = between(page, r#"id="action""#, "</form>")?;
    let field = |element: &str| {
        let (tag, content) = element.split_once('>')?;
        let attribute = |name| between(tag, &format!(" {name}=\""), "\"");
        let value = match attribute("type") {
            Some("radio" | "checkbox") if !tag.contains(" checked") => return None,
            _ if tag.starts_with("textarea") => content.strip_prefix('\n').unwrap_or(content),
            _ => attribute("value").unwrap_or_default(),
        };
        Some((attribute("name")?.to_owned(), unescape(value)))
    };
    Some(form.split('<').filter_map(field).collect())
}

/// Returns the field that the button of a question sends. `None` if the page asks nothing.
pub(super) fn confirmation(page: &str) -> Option<(&'static str, String)> {
    between(page, r#"name="confirmed" value=""#, "\"").map(|it| ("confirmed", unescape(it)))
}

/// Returns the shown command that begins with this program.
pub(super) fn command(preview: &str, program: &str) -> Option<String> {
    between(preview, &format!(">{program} "), "<")
        .map(|rest| format!("{program} {}", unescape(rest)))
}
