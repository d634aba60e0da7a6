//! Continues orchestrations that have gone wrong.
//!
//! `order-7` has failed at `charge`. The operator first sees a preview of the steps that would run again, and then rewinds the order.
//! Only this module can check the descendants, because they are in other partitions.
//!
//! - [`family`]: the repair, in which the server chooses for each instance of a family;
//! - [`rewind`], [`restart`]: rewinds, resets and restarts, in which the operator has chosen;
//! - [`checks`]: whether the family can follow that choice;
//! - [`preview`], [`effects`], [`warnings`]: the one preview of all four;
//! - [`reasons`]: why an instance does not go on, and what its user does then;
//! - [`step_control`]: the change of one step.

pub mod checks;
pub(crate) mod effects;
pub(crate) mod family;
pub mod preview;
pub(crate) mod reasons;
pub(crate) mod restart;
pub(crate) mod rewind;
pub(crate) mod step_control;
pub(crate) mod warnings;
