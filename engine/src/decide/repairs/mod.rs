//! The commands with which an operator continues an orchestration that has gone wrong.
//!
//! `order-7` has failed, because the bank was down during `charge`. A rewind gives it a new generation, whose history lacks the
//! failure. So the orchestrator calls `charge` again. [`crate::repair`] computes that history, and this module stores it.
//!
//! - [`repair`], [`new_history`]: rewinds and resets;
//! - [`standstill`]: the suspension and the start time of an orchestration whose termination is taken back;
//! - [`take_back`]: the same reset in orchestrations that had failed before their termination;
//! - [`family`]: the repair that follows a plan for an orchestration and its descendants;
//! - [`repair_turn`]: the turn in which the code decides whether the steps of that repair run again;
//! - [`step_control`]: the change of one open step;
//! - [`kept`]: the events that an ended orchestration keeps for a repair;
//! - [`repaired_handlers`]: the repair of a handler, whose instance may have been repaired too.

pub(crate) mod family;
pub(crate) mod kept;
pub(crate) mod new_history;
pub(crate) mod repair;
pub(crate) mod repair_turn;
pub(crate) mod repaired_handlers;
pub(crate) mod standstill;
pub(crate) mod step_control;
pub(crate) mod take_back;
