//! Entities: small states with a queue of operations.
//!
//! Two orders each call `take` on `@stock@apples`. Both operations wait in its queue. A worker gets them as one batch, with the state,
//! and returns two results and the new state. One command stores the state, and sends each order its result.
//!
//! - [`signal_entity`], [`call_entity`]: operations of clients;
//! - [`entity_calls`]: operations and critical sections of orchestrations;
//! - [`entity_queue`]: the queue and the lock;
//! - [`entity_batch`]: the commit of a batch;
//! - [`delete_entity`]: the deletion of a state by an operator.

pub(crate) mod call_entity;
pub(crate) mod delete_entity;
pub(crate) mod entity_batch;
pub(crate) mod entity_calls;
pub(crate) mod entity_queue;
pub(crate) mod signal_entity;
