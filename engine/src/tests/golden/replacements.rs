//! Table of the encodings for replaced runs, repeated starts, restored task hubs and the time of a partition.

use super::commands::command;
use super::{Entry, record};
use crate::Command;
use crate::command::{ReadTime, Restart, Start};
use crate::read::{CountRuns, CountRunsAnswer, TreeNode};
use crate::state::{EarlierExecution, RestoreMark, StoredInstance};

pub(super) fn commands() -> Vec<Entry> {
    vec![command(Command::ReadTime, ReadTime {}, &["08019a0800"])]
}

pub(super) fn records() -> Vec<Entry> {
    let replaced_runs = vec![EarlierExecution::default()];
    vec![
        record(StoredInstance { replaced_runs, ..Default::default() }, &["9a0800"]),
        record(Start { is_retry: true, ..Default::default() }, &["1200 2801"]),
        record(Restart { is_retry: true, ..Default::default() }, &["1801"]),
        record(CountRuns { hub: 1, status: 3, ended_by: 4 }, &["0801 1003 1804"]),
        record(CountRunsAnswer { count: 1 }, &["0801"]),
        record(RestoreMark { resumed: Some(1) }, &["0801"]),
        record(TreeNode { has_replaced_runs: true, ..Default::default() }, &["0a00 7001"]),
    ]
}
