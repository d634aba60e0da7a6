//! Decides whether the node accepts a request. [`pressure`] checks the free disk space and memory of the node, and
//! [`throttle`] applies the limits for clients. During an overload, `fair_queue` orders the calls.

pub mod fair_queue;
pub mod pressure;
pub mod throttle;
