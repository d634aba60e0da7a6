//! Signals, reads and deletes entities.
//!
//! An order hangs, because `@stock@apples` is locked. The operator lists the locks, and finds the orchestration that owns this one.
//!
//! - [`requests`]: signals, reads, lists and deletions for the SDKs;
//! - [`view`]: entities, their queues and their locks, for the dashboard and the REST API;
//! - [`locks`], [`lock_owners`]: the list of locks, without the owners that have ended;
//! - [`delivered_answers`]: tells the partitions which answers they may evict.

pub(crate) mod delivered_answers;
pub(crate) mod lock_owners;
pub(crate) mod locks;
pub(crate) mod requests;
pub(crate) mod view;
