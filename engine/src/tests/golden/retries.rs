//! Table of the encodings for the activities that the server retries.

use super::cancels::set;
use super::commands::command;
use super::{Entry, record};
use crate::command::{CompleteActivity, EndBackoffs, TaskId, WithdrawAttempt};
use crate::read::{
    DetailsAnswer, ListRetries, ListedRetry, OpenSteps, RetriedActivity, RetriedStep,
    RetriesAnswer, RetryProgress,
};
use crate::state::{IndexedRetry, Retry, StoredInstance};
use crate::{Command, EventExtension, TaskRecord};

pub(super) fn commands() -> Vec<Entry> {
    vec![
        command(
            Command::EndBackoffs,
            EndBackoffs { hub: 7, tasks: vec![TaskId::default()] },
            &["0801b20904 0807 1200"],
        ),
        command(Command::WithdrawAttempt, WithdrawAttempt::default(), &["0801ba0902 0a00"]),
    ]
}

pub(super) fn records() -> Vec<Entry> {
    let retries = || vec![RetriedActivity::default()];
    vec![
        record(
            Retry { failures: 1, since: 2, has_ended: true, ..Default::default() },
            &["0801 1002 1a00 2001"],
        ),
        record(IndexedRetry { number: 1, name: "a".into() }, &["0801 120161"]),
        record(TaskRecord { retry: set(), ..Default::default() }, &["ca04021a00"]),
        record(StoredInstance { retries_from: 1, ..Default::default() }, &["a80701"]),
        record(StoredInstance { overtaken_tasks: vec![1], ..Default::default() }, &["c2070101"]),
        record(CompleteActivity { retry_for: Some(6), ..Default::default() }, &["0a00 3006"]),
        record(EventExtension { attempts: 2, ..Default::default() }, &["98b51802"]),
        record(
            RetryProgress { failures: 1, since: 2, next_attempt: Some(3), is_held: false },
            &["0801 1002 1803"],
        ),
        record(RetriedActivity { task_id: 1, ..Default::default() }, &["0801 1200 1a00"]),
        record(RetriedStep { progress: set(), ..Default::default() }, &["1200 1a00"]),
        record(OpenSteps { retries: retries(), ..Default::default() }, &["5a0412001a00"]),
        record(DetailsAnswer { retries: retries(), ..Default::default() }, &["2a0412001a00"]),
        record(ListRetries { hub: 1, through: 2, after: set() }, &["0801 1002 1a020a00"]),
        record(
            ListedRetry { name: "a".into(), since: 3, is_in_backoff: true, ..Default::default() },
            &["0a00 120161 1803 2001"],
        ),
        record(
            RetriesAnswer { activities: vec![ListedRetry::default()], has_more: true },
            &["0a020a00 1001"],
        ),
    ]
}
