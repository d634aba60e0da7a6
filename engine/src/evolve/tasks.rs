//! Writes the rows of activities, and keeps the index of the retried ones.

use crate::state::tables::{RETRIES, TASKS};
use crate::state::{ActionKey, IndexedRetry, TaskRecord};
use crate::view::{Changes, Overlay, View};

pub(super) fn write(item: &ActionKey, task: &TaskRecord, changes: &mut Changes) {
    TASKS.put(changes, item, task);
    if let Some(retry) = &task.retry {
        let row = IndexedRetry { number: item.number, name: task.name.clone() };
        RETRIES.put(changes, retry.index_key(item), &row);
    }
}

pub(super) fn delete(view: &dyn View, item: &ActionKey, changes: &mut Changes) {
    if item.is_later_attempt()
        && let Some(retry) = TASKS.get(&Overlay::new(view, changes), item).and_then(|it| it.retry)
    {
        RETRIES.delete(changes, retry.index_key(item));
    }
    TASKS.delete(changes, item);
}
