//! A task that waits for the rows must not stop the other tasks of its thread.

use std::io;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;

use crate::machine::Changes;
use crate::store::memory::MemoryEngine;
use crate::store::state::rows::StateRows;
use crate::store::{FaultHook, KeySpace, KeyValueEngine, RowVisitor, WriteBatch};
use crate::wait::received;

const ROWS: u32 = 2000;

/// After `is_slow` is set, each row takes two milliseconds.
#[derive(Default)]
struct SlowEngine {
    inner: MemoryEngine,
    is_slow: AtomicBool,
}

impl SlowEngine {
    fn wait_for_disk(&self) {
        if self.is_slow.load(Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(2));
        }
    }
}

impl KeyValueEngine for SlowEngine {
    fn get(&self, space: KeySpace, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.wait_for_disk();
        self.inner.get(space, key)
    }

    fn scan(
        &self,
        space: KeySpace,
        from: &[u8],
        to: &[u8],
        visit: RowVisitor<'_>,
    ) -> io::Result<()> {
        self.inner.scan(space, from, to, &mut |key, value| {
            self.wait_for_disk();
            visit(key, value)
        })
    }

    fn write(&self, space: KeySpace, batch: WriteBatch) -> io::Result<()> {
        self.inner.write(space, batch)
    }

    fn sync(&self) -> io::Result<()> {
        self.inner.sync()
    }

    fn is_volatile(&self) -> bool {
        true
    }

    fn close(&self) {}
}

fn slow_rows() -> Arc<StateRows> {
    let engine = Arc::new(SlowEngine::default());
    let rows = StateRows::new(engine.clone(), 1, FaultHook::default());
    let changes = (0..ROWS).map(|key| (key.to_be_bytes().to_vec(), Some(Bytes::from("row"))));
    rows.write(changes.collect(), Vec::new());
    rows.flush_buffer().unwrap();
    engine.is_slow.store(true, Ordering::Relaxed);
    Arc::new(rows)
}

/// Runs `work` on the only thread of a runtime, while another task waits for this thread. `work` can ask whether this task
/// has run. Returns this answer at the end of the work.
pub(in crate::store) fn other_task_runs_during(
    work: impl FnOnce(&(dyn Fn() -> bool + Sync)) + Send + 'static,
) -> bool {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).build().unwrap();
    let task = runtime.spawn(async {
        let other = tokio::spawn(async {});
        work(&|| other.is_finished());
        other.is_finished()
    });
    runtime.block_on(task).unwrap()
}

/// Scans with one reader, until the condition is true or no row is left. Calls `visit` for each row.
fn scan_until(rows: &StateRows, is_done: &dyn Fn() -> bool, visit: &dyn Fn()) {
    rows.read(|rows| {
        rows.scan(b"", b"\xff", &mut |_, _| {
            visit();
            if is_done() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
    });
}

/// Calls `work` while another thread holds the lock of the rows for a slow scan.
fn beside_slow_reader(rows: &StateRows, is_done: &(dyn Fn() -> bool + Sync), work: impl FnOnce()) {
    let (sender, begun) = mpsc::channel();
    std::thread::scope(|scope| {
        scope.spawn(move || scan_until(rows, is_done, &|| sender.send(()).unwrap()));
        received("the scan has begun", &begun);
        work();
    });
}

#[test]
fn other_task_passes_many_slow_reads() {
    let rows = slow_rows();
    assert!(other_task_runs_during(move |has_run| {
        for key in (0..ROWS).take_while(|_| !has_run()) {
            assert!(rows.read(|rows| rows.get(&key.to_be_bytes())).is_some());
        }
    }));
}

#[test]
fn other_task_passes_a_slow_scan() {
    let rows = slow_rows();
    let visited = Arc::new(AtomicU32::new(0));
    let counter = Arc::clone(&visited);
    assert!(other_task_runs_during(move |has_run| {
        scan_until(&rows, has_run, &|| _ = counter.fetch_add(1, Ordering::Relaxed));
    }));
    assert!(visited.load(Ordering::Relaxed) < ROWS, "the other task has waited for the whole scan");
}

#[test]
fn other_task_passes_a_writer_that_waits_for_a_slow_reader() {
    let rows = slow_rows();
    assert!(other_task_runs_during(move |has_run| {
        beside_slow_reader(&rows, has_run, || rows.write(Changes::new(), Vec::new()));
    }));
}

#[test]
fn other_task_passes_a_reader_that_waits_behind_a_writer() {
    let readers: [fn(&StateRows); 2] =
        [|rows| rows.read(|_| ()), |rows| rows.read_if_present(|_| ()).unwrap()];
    for read in readers {
        let rows = slow_rows();
        assert!(other_task_runs_during(move |has_run| {
            beside_slow_reader(&rows, has_run, || {
                let writing = Arc::clone(&rows);
                let writer = std::thread::spawn(move || writing.write(Changes::new(), Vec::new()));
                while !writer.is_finished() {
                    read(&rows);
                }
            });
        }));
    }
}
