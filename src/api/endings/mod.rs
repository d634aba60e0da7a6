//! Ends orchestrations, and deletes those that have ended.
//!
//! An operator cancels `order-7`. The API names the handler that will undo its steps. A month later, retention deletes the order.
//!
//! - [`cancel`], [`force_terminate`]: cancels, the rules for handlers and deadlines, and terminations without a worker;
//! - [`view`], [`handlers`]: what users see of a cancel, a deadline and a handler;
//! - [`waivers`]: a compensation that has failed, and that a person settles;
//! - [`purge`], [`retention`]: deletions, and why retention keeps a child.

pub(crate) mod cancel;
pub(crate) mod force_terminate;
pub mod handlers;
pub(crate) mod purge;
pub mod retention;
pub mod view;
pub mod waivers;
