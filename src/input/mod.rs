//! Reads values as people type or save them. Each kind of value has one reader, which flags, variables, files, filters,
//! forms and the REST API share.
//!
//! An ordinary form gives the same result as the clean one. The error for any other form names the remedy, and the caller
//! adds the name of the field.

pub(crate) mod age_key;
pub(crate) mod choice;
pub(crate) mod controls;
pub(crate) mod cron;
pub(crate) mod duration;
pub(crate) mod endpoint;
pub(crate) mod file;
pub(crate) mod json_value;
pub(crate) mod payload;
pub(crate) mod prefer;
pub(crate) mod shell;
pub(crate) mod size;
pub(crate) mod time;
pub(crate) mod words;

/// Removes outer spaces, and one pair of quotes that a shell or a file of variables has left around a value.
fn bare(text: &str) -> &str {
    let text = text.trim();
    let inside = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).map_or(text, str::trim)
}
