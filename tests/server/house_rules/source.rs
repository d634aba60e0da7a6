//! One source file as the checks see it: its tokens.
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

impl Source {
    /// Reads the text of a file. Panics if the text is not valid Rust.
    pub(crate) fn read(text: &str) -> Source {
        let stream = TokenStream::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"));
        let mut all_tokens = Vec::new();
        flatten(stream, &mut all_tokens);
        Source { tokens: without_tests(&all_tokens), all_tokens }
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
