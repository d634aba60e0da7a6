//! The commands for a running server.
//!
//! The commands are in [`hub`], [`instance`], [`job`], [`entity`], [`schedule`], [`worker`], [`replay`], [`cluster`] and [`backup`].
//! [`values`] reads their flags, [`connect`] opens connections, [`rest`] sends requests, [`confirm`] asks before large changes,
//! [`failure`] defines the exit codes, and [`output`] formats the responses.

// Only the other packages of this binary use these items. A comment is needed where a name does not say enough.
#![allow(missing_docs)]

pub mod backup;
mod call;
pub mod client_args;
pub mod cluster;
mod compact;
mod confirm;
pub mod connect;
pub mod entity;
pub mod failure;
mod freeze;
pub mod health;
pub mod hub;
mod hub_file;
mod hub_health;
mod hub_name;
pub mod instance;
pub mod job;
mod json;
mod limit;
pub mod output;
mod reconnect;
pub mod replay;
mod resend;
pub mod rest;
pub mod rule;
mod scale_in;
pub mod schedule;
pub mod stored_backups;
pub mod time;
pub mod values;
pub mod worker;
