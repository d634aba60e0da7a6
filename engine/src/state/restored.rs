//! The mark that a restore leaves on a task hub.
//!
//! An order has shipped after the last backup. The restored server finds it unshipped and past its deadline, and would refund it
//! before anybody can send the lost event again. So deadlines and idle times begin afresh when the task hub first runs unfrozen.

/// A partition has this row for each restored task hub that had deadlines or idle times.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct RestoreMark {
    /// When the task hub first ran unfrozen, in nanoseconds since the Unix epoch. Until then, no deadline and no idle time ends.
    #[prost(int64, optional, tag = "1")]
    pub(crate) resumed: Option<i64>,
}
