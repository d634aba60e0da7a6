//! Reads values as people type or save them. Each kind of value has one reader, which flags, variables, files, filters,
//! forms and the REST API share.
//!
//! An ordinary form gives the same result as the clean one. The error for any other form names the remedy, and the caller
//! adds the name of the field.

pub mod age_key;
pub mod choice;
pub mod controls;
pub mod cron;
pub mod duration;
pub mod endpoint;
pub mod file;
pub mod json_value;
pub mod payload;
pub mod prefer;
pub mod shell;
pub mod size;
pub mod time;
pub mod words;

/// Removes outer spaces, and one pair of quotes that a shell or a file of variables has left around a value.
fn bare(text: &str) -> &str {
    let text = text.trim();
    let inside = |quote| text.strip_prefix(quote)?.strip_suffix(quote);
    inside('"').or_else(|| inside('\'')).map_or(text, str::trim)
}
