//! One source file as the checks see it: its tokens, and the paths that it names.
//!
//! `proc-macro2` splits the text into tokens, so comments and the contents of strings never count as code. The checks
//! read tokens instead of a syntax tree, because a syntax tree does not contain the code inside macros such as
//! `tokio::select!`.

use std::str::FromStr as _;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// The tokens of a source file.
#[derive(Debug, Default)]
pub(crate) struct Source {
    /// Tokens in order, without items under `#[cfg(test)]`.
    pub(crate) tokens: Vec<Token>,
    /// Tokens in order, with items under `#[cfg(test)]`.
    pub(crate) all_tokens: Vec<Token>,
}

/// A word, a literal or one punctuation character.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Token {
    pub(crate) text: String,
    /// Line in the file, from 1.
    pub(crate) line: usize,
}

/// A path in the code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamedPath {
    /// Segments, such as `["crate", "engine", "apply"]`.
    pub(crate) segments: Vec<String>,
    /// Line in the file, from 1.
    pub(crate) line: usize,
}

impl Source {
    /// Reads the text of a file. Panics if the text is not valid Rust.
    pub(crate) fn read(text: &str) -> Source {
        let stream = TokenStream::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"));
        let mut all_tokens = Vec::new();
        flatten(stream, &mut all_tokens);
        Source { tokens: without_tests(&all_tokens), all_tokens }
    }

    /// Names of the modules in other files that are compiled for tests only: `#[cfg(test)] mod tests;`.
    pub(crate) fn test_modules(&self) -> Vec<&str> {
        let word = |at: usize| self.all_tokens.get(at).map_or("", |token| token.text.as_str());
        (0..self.all_tokens.len())
            .filter_map(|at| Some(at + test_attribute(&self.all_tokens[at..])?))
            .map(|at| if word(at) == "pub" { at + 1 } else { at })
            .filter(|at| word(*at) == "mod" && word(at + 2) == ";")
            .map(|at| word(at + 1))
            .collect()
    }

    /// All paths with two or more segments, and all paths in `use` items. Relative paths become absolute.
    ///
    /// `module` is the module of the file, such as `["decide"]` for `engine/src/decide.rs`.
    pub(crate) fn paths(&self, module: &[&str]) -> Vec<NamedPath> {
        let mut reader = PathReader { tokens: &self.tokens, at: 0, found: Vec::new() };
        reader.read();
        let absolute =
            |path: NamedPath| NamedPath { segments: absolute(path.segments, module), ..path };
        reader.found.into_iter().map(absolute).collect()
    }
}

fn flatten(stream: TokenStream, tokens: &mut Vec<Token>) {
    let mut is_lifetime = false;
    for tree in stream {
        let line = tree.span().start().line;
        let mut push = |text: String, line| tokens.push(Token { text, line });
        match tree {
            TokenTree::Group(group) => {
                let (open, close) = match group.delimiter() {
                    Delimiter::Parenthesis => ("(", ")"),
                    Delimiter::Brace => ("{", "}"),
                    Delimiter::Bracket => ("[", "]"),
                    Delimiter::None => ("", ""),
                };
                push(open.to_owned(), line);
                let end = group.span_close().start().line;
                flatten(group.stream(), tokens);
                tokens.push(Token { text: close.to_owned(), line: end });
            }
            // The name of a lifetime is no word of the code.
            TokenTree::Ident(_) if is_lifetime => {}
            TokenTree::Ident(word) => push(word.to_string(), line),
            TokenTree::Punct(mark) if mark.as_char() == '\'' => {
                is_lifetime = true;
                continue;
            }
            TokenTree::Punct(mark) => push(mark.as_char().to_string(), line),
            TokenTree::Literal(_) => push("\"\"".to_owned(), line),
        }
        is_lifetime = false;
    }
}

/// The attributes of code that no release contains. The packages have only one feature: `testing`.
const TEST_ATTRIBUTES: [&[&str]; 2] = [
    &["#", "[", "cfg", "(", "test", ")", "]"],
    &["#", "[", "cfg", "(", "feature", "=", "\"\"", ")", "]"],
];

/// The length of the test attribute at the beginning of the tokens, if there is one.
fn test_attribute(tokens: &[Token]) -> Option<usize> {
    let begins = |attribute: &&[&str]| {
        tokens
            .iter()
            .take(attribute.len())
            .map(|token| token.text.as_str())
            .eq(attribute.iter().copied())
    };
    TEST_ATTRIBUTES.into_iter().find(begins).map(<[_]>::len)
}

fn without_tests(tokens: &[Token]) -> Vec<Token> {
    let mut kept = Vec::new();
    let mut at = 0;
    while at < tokens.len() {
        let Some(attribute) = test_attribute(&tokens[at..]) else {
            kept.push(tokens[at].clone());
            at += 1;
            continue;
        };
        // The item ends at its outermost closing brace, or at a semicolon before any brace. A field ends at a comma.
        let mut depth = 0;
        at += attribute;
        let is_field = tokens.get(at + 1).is_some_and(|token| token.text == ":");
        while at < tokens.len() {
            let text = tokens[at].text.as_str();
            at += 1;
            match text {
                "{" | "(" | "[" => depth += 1,
                "}" | ")" | "]" => depth -= 1,
                _ => {}
            }
            if depth == 0 && (matches!(text, "}" | ";") || is_field && text == ",") {
                break;
            }
        }
    }
    kept
}

/// Collects the paths of a sequence of tokens.
struct PathReader<'a> {
    tokens: &'a [Token],
    at: usize,
    found: Vec<NamedPath>,
}

impl PathReader<'_> {
    fn text(&self, ahead: usize) -> &str {
        self.tokens.get(self.at + ahead).map_or("", |token| token.text.as_str())
    }

    fn is_word(&self) -> bool {
        self.text(0).starts_with(|c: char| c.is_alphabetic() || c == '_')
    }

    fn is_separator(&self) -> bool {
        self.text(0) == ":" && self.text(1) == ":"
    }

    fn read(&mut self) {
        while self.at < self.tokens.len() {
            let line = self.tokens[self.at].line;
            match self.text(0) {
                "use" => {
                    self.at += 1;
                    self.read_use(&[]);
                }
                // `extern crate name;` names a crate as `use name;` does.
                "extern" if self.text(1) == "crate" => {
                    self.at += 2;
                    self.read_use(&[]);
                }
                _ if self.is_word() => {
                    let segments = self.read_path();
                    if segments.len() > 1 {
                        self.found.push(NamedPath { segments, line });
                    }
                }
                _ => self.at += 1,
            }
        }
    }

    fn read_path(&mut self) -> Vec<String> {
        let mut segments = vec![self.text(0).to_owned()];
        self.at += 1;
        while self.is_separator() {
            self.at += 2;
            if !self.is_word() {
                break;
            }
            segments.push(self.text(0).to_owned());
            self.at += 1;
        }
        segments
    }

    /// Reads a `use` tree below a prefix. Stops before the first unexpected token.
    fn read_use(&mut self, prefix: &[String]) {
        let line = self.tokens.get(self.at).map_or(0, |token| token.line);
        let mut segments = prefix.to_vec();
        if self.is_separator() {
            self.at += 2;
        }
        loop {
            match self.text(0) {
                "{" => {
                    self.at += 1;
                    while self.at < self.tokens.len() && self.text(0) != "}" {
                        let before = self.at;
                        self.read_use(&segments);
                        self.at += usize::from(self.text(0) == "," || self.at == before);
                    }
                    self.at += 1;
                    return;
                }
                "*" => {
                    segments.push("*".to_owned());
                    self.at += 1;
                }
                "self" if !segments.is_empty() => self.at += 1,
                _ if self.is_word() => {
                    segments.push(self.text(0).to_owned());
                    self.at += 1;
                }
                _ => return,
            }
            if self.is_separator() {
                self.at += 2;
                continue;
            }
            if self.text(0) == "as" {
                self.at += 2;
            }
            self.found.push(NamedPath { segments, line });
            return;
        }
    }
}

/// Replaces `self` and `super` at the beginning of a path by `crate::…`, as seen from `module`.
fn absolute(segments: Vec<String>, module: &[&str]) -> Vec<String> {
    let mut place: Vec<&str> = module.to_vec();
    let mut rest = segments.iter().map(String::as_str).peekable();
    match rest.peek() {
        Some(&"self") => {
            rest.next();
        }
        Some(&"super") => {
            while rest.next_if(|segment| *segment == "super").is_some() {
                place.pop();
            }
        }
        _ => return segments,
    }
    std::iter::once("crate").chain(place).chain(rest).map(str::to_owned).collect()
}
