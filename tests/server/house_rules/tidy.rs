//! House rules that the compiler does not check: each file begins with a module comment and has a limited length.

use super::source::{Source, Token};

/// Maximum number of lines of a file.
pub(crate) const LONGEST_FILE: usize = 800;

/// Violations of the house rules in one file.
pub(crate) fn violations(path: &str, text: &str, source: &Source) -> Vec<String> {
    let mut found = Vec::new();
    // A benchmark may need an attribute above its module comment.
    let module_comment =
        text.lines().find(|line| !line.trim().is_empty() && !line.starts_with("#!"));
    if !module_comment.is_some_and(|line| line.starts_with("//!")) {
        found.push(format!("{path}:1: does not begin with a module comment (//!)"));
    }
    let lines = text.lines().count();
    if lines > LONGEST_FILE {
        found.push(format!(
            "{path}: {lines} lines; split by command, by record or by property at {LONGEST_FILE}"
        ));
    }
    for pair in source.all_tokens.windows(2) {
        if matches!(pair[0].text.as_str(), "todo" | "dbg" | "unimplemented") && pair[1].text == "!"
        {
            found.push(format!(
                "{path}:{}: {}! is not for committed code",
                pair[0].line, pair[0].text
            ));
        }
    }
    // Requests contain arbitrary times. A sum that the clock cannot represent causes a panic, which ends the process.
    for sum in source.tokens.windows(4).filter(|_| path.starts_with("src/gateway/")) {
        if sum.iter().map(|token| token.text.as_str()).eq(["now", "(", ")", "+"]) {
            let line = sum[0].line;
            found.push(format!("{path}:{line}: now() + a time may panic; use clock::deadline"));
        }
    }
    // Clients choose most of the text on a page.
    for token in source.tokens.iter().filter(|token| token.text == "PreEscaped") {
        found.push(format!(
            "{path}:{}: PreEscaped inserts text without escapes; use html!",
            token.line
        ));
    }
    found.extend(endless_waits(path, source).into_iter().map(|line| {
        format!("{path}:{line}: waits without a time limit; tests/harness/wait.rs has one")
    }));
    for mark in ["FIXME", "XXX"] {
        let mut comments = text.lines().filter(|line| line.trim_start().starts_with("//"));
        if comments.any(|comment| comment.contains(mark)) {
            found.push(format!("{path}: {mark} in a comment; do it, or file an issue"));
        }
    }
    found
}

/// Lines of loops in which a test pauses until a condition is met. Without a time limit, such a test hangs and does not say
/// which condition it waits for.
fn endless_waits(path: &str, source: &Source) -> Vec<usize> {
    let is_test = path.contains("tests/") || path.ends_with("tests.rs");
    let product = if is_test { Vec::new() } else { pausing_loops(&source.tokens) };
    let mut found = pausing_loops(&source.all_tokens);
    found.retain(|line| !product.contains(line));
    found
}

/// Lines of `while` loops that only pause.
fn pausing_loops(tokens: &[Token]) -> Vec<usize> {
    let loops = (0..tokens.len()).filter(|at| tokens[*at].text == "while");
    loops.filter(|at| only_pauses(body(&tokens[*at..]))).map(|at| tokens[at].line).collect()
}

/// The tokens of a loop behind its opening brace, which is the first one outside of parentheses.
fn body(tokens: &[Token]) -> &[Token] {
    let mut depth = 0;
    let opens = tokens.iter().position(|token| {
        match token.text.as_str() {
            "(" | "[" => depth += 1,
            ")" | "]" => depth -= 1,
            _ => {}
        }
        depth == 0 && token.text == "{"
    });
    opens.map_or(&[], |at| &tokens[at + 1..])
}

/// Whether a body is one call of `sleep` or `yield_now`, and nothing else.
fn only_pauses(body: &[Token]) -> bool {
    let statement = body.iter().position(|token| matches!(token.text.as_str(), ";" | "{" | "}"));
    let (statement, rest) = body.split_at(statement.unwrap_or(0));
    let call = statement.iter().position(|token| token.text == "(");
    let is_pause = call
        .and_then(|at| statement[..at].last())
        .is_some_and(|name| matches!(name.text.as_str(), "sleep" | "yield_now"));
    let mut rest = rest.iter().map(|token| token.text.as_str()).skip_while(|text| *text == ";");
    is_pause && rest.next() == Some("}")
}

/// Directories with source files that have no `mod.rs` or `lib.rs` with a module comment. `files` are pairs of path and text.
pub(crate) fn directory_violations(files: &[(String, String)]) -> Vec<String> {
    let mut directories: Vec<_> = files
        .iter()
        .filter(|(path, _)| path.starts_with("src/") || path.contains("/src/"))
        .filter_map(|(path, _)| path.rsplit_once('/').map(|(directory, _)| directory))
        .collect();
    directories.sort_unstable();
    directories.dedup();
    let has_module_comment = |directory: &str| {
        let heads = [format!("{directory}/mod.rs"), format!("{directory}/lib.rs")];
        files.iter().any(|(path, text)| heads.contains(path) && text.starts_with("//!"))
    };
    directories
        .iter()
        .filter(|directory| !has_module_comment(directory))
        .map(|directory| {
            format!("{directory}/: needs a mod.rs that begins with a module comment (//!)")
        })
        .collect()
}
