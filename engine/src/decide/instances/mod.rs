//! The life of an orchestration, from its start to its last turn.
//!
//! A shop starts `order-7`. A worker takes its first turn, which schedules the activity `charge`. The result waits in the inbox, until
//! the next turn moves it to the history. Each of these steps is one command.
//!
//! - [`start`], [`earlier_runs`]: a new orchestration, whose id may have been in use;
//! - [`turn`], [`actions`], [`sizes`], [`outgoing`]: the commit of a turn, and what its actions do;
//! - [`holds`]: a turn that waits for other code;
//! - [`activity`], [`timers`], [`children`]: the results of steps;
//! - [`retries`], [`lost_steps`]: failed activities that the server runs again, and the timers and events that end this;
//! - [`raise_event`], [`send_event`], [`backlog`]: external events;
//! - [`request_keys`], [`key_room`]: requests that count once;
//! - [`suspend`]: a pause that an operator asks for;
//! - [`continue_as_new`], [`unread_events`], [`kept_generations`]: the next generation, and the histories before it.

pub(crate) mod actions;
pub(crate) mod activity;
pub(crate) mod backlog;
pub(crate) mod children;
pub(crate) mod continue_as_new;
pub(crate) mod earlier_runs;
pub(crate) mod holds;
pub(crate) mod kept_generations;
pub(crate) mod key_room;
pub(crate) mod lost_steps;
pub(crate) mod outgoing;
pub(crate) mod raise_event;
pub(crate) mod request_keys;
pub(crate) mod retries;
pub(crate) mod send_event;
pub(crate) mod sizes;
pub(crate) mod start;
pub(crate) mod suspend;
pub(crate) mod timers;
pub(crate) mod turn;
pub(crate) mod unread_events;
