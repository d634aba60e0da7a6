//! Continues orchestrations that have gone wrong.
//!
//! `order-7` has failed at `charge`. The operator first sees a preview of the steps that would run again, and then rewinds the order.
//! Only this module can check the descendants, because they are in other partitions.
//!
//! - [`family`], [`report`]: the repair in which the server chooses for each instance of a family, and its result;
//! - [`repair`], [`view`], [`effects`]: rewinds and resets, and their previews;
//! - [`reasons`]: why the server does not repair an instance, and what its user does then;
//! - [`advice`]: why a rewind or a reset is refused, and what its user should know;
//! - [`step_control`]: the change of one step;
//! - [`restart`]: a new start with the same input.

pub(crate) mod advice;
pub(crate) mod effects;
pub(crate) mod family;
pub(crate) mod reasons;
pub(crate) mod repair;
pub(crate) mod report;
pub(crate) mod restart;
pub(crate) mod step_control;
pub(crate) mod view;
