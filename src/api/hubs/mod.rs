//! Task hubs: their settings and limits, and how their work is going.
//!
//! An operator sees that `charge` fails in the task hub `shop`, and pauses it with a limit. Later the team adds a rate for it to the
//! file of the task hub.
//!
//! - [`requests`], [`view`]: creation, deletion, settings and counts;
//! - [`hub_file`]: the comparison with a file, its application, and its export;
//! - [`limits`], [`limit_checks`], [`limits_view`], [`uncounted`]: limits, their allowed values, and their use;
//! - [`health`], [`series`], [`attention`]: the figures of each name, the charts, and the problems that each page shows.

pub mod attention;
pub(crate) mod health;
pub mod hub_file;
pub(crate) mod limit_checks;
pub mod limits;
pub(crate) mod limits_view;
pub mod requests;
pub(crate) mod series;
pub(crate) mod uncounted;
pub mod view;
