//! Keeps a slow read of the rows from stopping the other tasks of its thread.
//!
//! Commands read their rows on a thread of the runtime, because most reads take microseconds. But say that a purge needs forty
//! blocks of cold files while a backup keeps the disk busy. That takes more than a second, and the next task of the thread waits
//! as long, even if other threads are idle. That task may belong to a call that needs no disk.
//!
//! So a thread passes its tasks to another one when it has waited long for the disk, or for a lock of a slow reader or of a
//! compaction. Doing this before each read would cost more than most reads do.

#[cfg(test)]
pub(super) mod tests;

use std::cell::Cell;
use std::time::{Duration, Instant};

use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::running_reads::{RunningRead, record_progress};
use crate::host::block_in_place;

/// A faster read was probably served from memory, and does not count.
const DISK_READ: Duration = Duration::from_micros(250);
/// A thread passes its tasks on after this total of slow reads.
const DISK_WAIT: Duration = Duration::from_millis(50);
/// tokio takes the tasks back unless the other thread has begun meanwhile.
const HANDOVER_TIME: Duration = Duration::from_millis(1);
/// A thread waits this long for a lock before it passes its tasks on.
const LOCK_WAIT: Duration = Duration::from_millis(10);

thread_local! {
    /// The time of this thread's slow reads. One task can begin many readers without yielding, so no reader can count alone.
    static WAITED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Measures one call of the engine.
pub(super) struct ReadTimer {
    last_row: Instant,
    _running: RunningRead,
}

impl ReadTimer {
    pub(super) fn start() -> Self {
        Self { last_row: Instant::now(), _running: RunningRead::begin() }
    }

    /// Must be called after the read, and after each row of a scan.
    pub(super) fn count(&mut self) {
        record_progress();
        let now = Instant::now();
        let time = now - std::mem::replace(&mut self.last_row, now);
        if time < DISK_READ {
            return;
        }
        let waited = WAITED.take() + time;
        if waited < DISK_WAIT {
            WAITED.set(waited);
        } else {
            block_in_place(|| std::thread::sleep(HANDOVER_TIME));
        }
    }
}

pub(super) fn lock_for_reading<T>(lock: &RwLock<T>) -> RwLockReadGuard<'_, T> {
    lock.try_read_for(LOCK_WAIT).unwrap_or_else(|| block_in_place(|| lock.read()))
}

pub(super) fn lock_for_writing<T>(lock: &RwLock<T>) -> RwLockWriteGuard<'_, T> {
    lock.try_write_for(LOCK_WAIT).unwrap_or_else(|| block_in_place(|| lock.write()))
}
