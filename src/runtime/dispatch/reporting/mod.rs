//! What dispatch records for operators. Nothing here changes the path of a work item.
//!
//! - [`hub_metrics`], [`item_spans`]: metrics and tracing spans of work items;
//! - [`names`]: the runs, errors and durations of each name;
//! - [`schedule_gaps`]: the schedules that have skipped or missed runs;
//! - [`task_queue_tag`]: a warning about a tag without effect;
//! - [`time_series`], [`unknown_names`]: recent measurements, and names that workers refuse, for the dashboard.

pub(crate) mod hub_metrics;
pub(crate) mod item_spans;
pub mod names;
pub(crate) mod schedule_gaps;
pub(crate) mod task_queue_tag;
pub mod time_series;
pub(crate) mod unknown_names;
