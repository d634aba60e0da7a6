//! The file that describes a task hub: its settings, its rules for names, and its schedules.
//!
//! A file and a stored task hub both become a set of [`entries`]. A [`plan`] is the difference of two such sets, and an
//! export prints one of them. The server does all of this, so a file gets the same checks as the single commands.
//! [`rules`] changes single options of one entry in the same way.

mod apply;
mod deletions;
mod entries;
mod hints;
mod omissions;
mod options;
mod plan;
mod read;
mod rules;
mod schedule_options;
mod schema;
mod size;
mod values;

pub use super::requests::check_hub_name;
pub use apply::NewSchedules;
pub use plan::Report;
pub use read::task_hub_in;
pub use rules::{RULE_FLAGS, RuleChange, RuleList};
pub use schema::json_schema;
