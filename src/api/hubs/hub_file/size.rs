//! Refuses a file that would take too much memory, before it is parsed.
//!
//! The parser needs about 1 KiB for each table and 100 bytes for each token. So the number of bytes alone says too little: 4 MiB of
//! `a.b.c` would take gigabytes.

use toml_parser::Source;
use toml_parser::lexer::TokenKind;

const FILE_BYTES: usize = 4 << 20;
const TABLES_MAX: usize = 50_000;
const TOKENS_MAX: usize = 1_000_000;

pub(super) fn check(text: &str) -> Result<(), String> {
    if text.len() > FILE_BYTES {
        return Err(format!(
            "the file has {} bytes, the limit is {FILE_BYTES}; use fewer schedules, or smaller inputs",
            text.len()
        ));
    }
    let (mut tokens, mut tables) = (0, 0);
    for token in Source::new(text).lex() {
        tokens += 1;
        tables += usize::from(matches!(
            token.kind(),
            TokenKind::Dot | TokenKind::LeftCurlyBracket | TokenKind::LeftSquareBracket
        ));
    }
    if tables > TABLES_MAX {
        return Err(format!(
            "the file has {tables} tables, lists and dots in keys, the limit is {TABLES_MAX}; \
             combine names with *, use fewer schedules, or write a large input as JSON in quotes"
        ));
    }
    if tokens > TOKENS_MAX {
        return Err(format!(
            "the file has {tokens} words and signs, the limit is {TOKENS_MAX}; \
             use fewer schedules, or write a large input as JSON in quotes"
        ));
    }
    Ok(())
}
