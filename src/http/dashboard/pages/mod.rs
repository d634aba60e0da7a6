//! The pages that only read. Each page begins with its main fact, and each number links to the things that it counts.

pub(super) mod cluster;
pub(super) mod entities;
pub(super) mod health;
pub(super) mod hubs;
pub(super) mod instance;
pub(super) mod jobs;
pub(super) mod limits;
pub(super) mod list;
pub(super) mod overview;
pub(super) mod payload;
pub(super) mod reference;
pub(super) mod schedules;
pub(super) mod server_schedules;
mod welcome;
pub(super) mod workers;
