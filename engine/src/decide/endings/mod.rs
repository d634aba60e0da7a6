//! The ways in which an orchestration ends, and what becomes of it afterwards.
//!
//! A customer cancels `order-7` while `charge` runs. The order must not end at once, because the payment may still succeed. So it
//! waits for this result, then for its handler that refunds, and only then ends. [`Phase`](crate::state::Phase) names these stages.
//!
//! - [`terminate`], [`cancel`], [`deadlines`]: the three causes besides the orchestration's own code;
//! - [`descendants`], [`receipts`]: how an end reaches all descendants, and learns that they have ended;
//! - [`end_rules`], [`handlers`], [`compensation`]: the orchestration that starts after an end;
//! - [`waivers`], [`waiting_parent`]: a compensation that has failed, and the parent that waits until a person settles it;
//! - [`generation_end`], [`unawaited`]: the duties of each end, and the activities that outlive it;
//! - [`purge`]: the deletion of ended orchestrations, and of the states of entities.

pub(crate) mod cancel;
pub(crate) mod compensation;
pub(crate) mod deadlines;
pub(crate) mod descendants;
pub(crate) mod end_rules;
pub(crate) mod generation_end;
pub(crate) mod handlers;
pub(crate) mod purge;
pub(crate) mod receipts;
pub(crate) mod terminate;
pub(crate) mod unawaited;
pub(crate) mod waiting_parent;
pub(crate) mod waivers;
