//! Threads that never wait for the disk.
//!
//! Commands and queries read their rows on the threads of the main runtime, because most reads take microseconds. But any read
//! can wait for the disk, or inside sled for another thread that does. Say that all main threads wait for two seconds. If they
//! also sent the heartbeats and answered the probes, the node would lose its leaders, and Kubernetes would restart it.
//!
//! So Raft with the peer port, and the HTTP port, each have [`DisklessThreads`]. Code on these threads must pass everything that
//! uses the store, or a lock of the application, to [`on_main_threads`] or [`spawn_on_main_threads`].

use std::cell::OnceCell;
use std::io;
use std::panic::resume_unwind;

use tokio::runtime::{Builder, EnterGuard, Handle};
use tokio::task::{AbortHandle, JoinHandle};

/// A busy thread runs this many tasks before it looks at sockets, timers and tasks that have yielded. tokio's default is
/// 61. A higher number makes log entries and writes to sockets larger.
pub const EVENT_INTERVAL: u32 = 300;

thread_local! {
    /// Only set on diskless threads.
    static MAIN_RUNTIME: OnceCell<Handle> = const { OnceCell::new() };
}

/// A runtime beside the main one. The default has no threads, and leaves each task on the runtime of its caller.
#[derive(Clone, Default)]
pub struct DisklessThreads(Option<Handle>);

impl DisklessThreads {
    /// Starts one thread for every two cores. They run until the process ends. The caller's runtime counts as the main one.
    pub fn start(name: &str) -> io::Result<Self> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let main = Handle::current();
        let runtime = Builder::new_multi_thread()
            .worker_threads(cores.div_ceil(2))
            .event_interval(EVENT_INTERVAL)
            .thread_name(name)
            .on_thread_start(move || MAIN_RUNTIME.with(|runtime| drop(runtime.set(main.clone()))))
            .enable_all()
            .build()?;
        Ok(Self(Some(Box::leak(Box::new(runtime)).handle().clone())))
    }

    pub(crate) fn exist(&self) -> bool {
        self.0.is_some()
    }

    /// Calls a function whose new tasks, sockets and timers belong to these threads.
    pub fn enter<T>(&self, function: impl FnOnce() -> T) -> T {
        let _entered: Option<EnterGuard<'_>> = self.0.as_ref().map(Handle::enter);
        function()
    }

    pub(crate) fn spawn<F>(&self, future: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.enter(|| tokio::spawn(future))
    }

    /// Runs a future on these threads, until it ends or the caller stops waiting.
    pub(crate) async fn run<F>(&self, future: F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        output_of(self.spawn(future)).await
    }
}

fn main_runtime() -> Option<Handle> {
    MAIN_RUNTIME.with(|runtime| runtime.get().cloned())
}

/// Starts a task that may wait for the disk.
pub(crate) fn spawn_on_main_threads<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    main_runtime().unwrap_or_else(Handle::current).spawn(future)
}

/// Runs a future that may wait for the disk, until it ends or the caller stops waiting. On a main thread, this costs nothing.
pub async fn on_main_threads<F>(future: F) -> F::Output
where
    F: Future<Output: Send> + Send + 'static,
{
    match main_runtime() {
        Some(main) => output_of(main.spawn(future)).await,
        None => future.await,
    }
}

/// Makes a task behave like a part of its caller: both end and panic together.
async fn output_of<T>(task: JoinHandle<T>) -> T {
    let _abort = AbortOnDrop(task.abort_handle());
    match task.await {
        Ok(output) => output,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // The runtime has stopped, so the process is ending.
        Err(_) => std::future::pending().await,
    }
}

struct AbortOnDrop(AbortHandle);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}
