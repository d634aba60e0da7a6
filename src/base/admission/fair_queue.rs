//! Lets the task hubs take turns while the node has more calls than CPU time.
//!
//! Say that 10,000 calls arrive at once. Each is a task, and tokio runs its tasks in the order in which they wake. So every
//! step of a heartbeat, and every call of another task hub, would wait behind all of them. Here the calls sleep instead, in one
//! queue for each task hub. A few of them wake for each pass through tokio's queue, which thus stays short.
//!
//! A call waits only for CPU time, and never for the end of another call. So a slow partition holds nothing up, and no call
//! is refused.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// A thread moves tasks into tokio's shared queue when 256 wait in its own. So this many show an overload.
const WAITING_TASKS: usize = 64;
/// How many calls wake in one pass, for each thread. With fewer, the log entries get small and costly.
const CALLS_PER_PASS: usize = 24;

/// The calls that wait, by their task hub. Clones share the queue.
#[derive(Clone, Default)]
pub struct FairQueue(Arc<Mutex<Calls>>);

/// `None` stands for an unknown task hub.
type Hub = Option<u32>;

#[derive(Default)]
struct Calls {
    /// No queue in this map is empty.
    by_hub: BTreeMap<Hub, VecDeque<oneshot::Sender<()>>>,
    /// The keys of the map, in the order in which they are served.
    order: VecDeque<Hub>,
}

impl FairQueue {
    /// Returns at once unless the node is overloaded. Only then does it ask for the task hub.
    pub async fn wait(&self, hub: impl FnOnce() -> Hub) {
        if self.0.lock().order.is_empty() && !is_overloaded() {
            return;
        }
        let (hub, (wake, woken)) = (hub(), oneshot::channel());
        if self.0.lock().push(hub, wake) {
            tokio::spawn(self.clone().wake_calls());
        }
        let _ = woken.await;
    }

    async fn wake_calls(self) {
        let threads = Handle::current().metrics().num_workers();
        loop {
            // Other work may cause the overload, and must not stop the calls altogether.
            let count = if is_overloaded() { 1 } else { CALLS_PER_PASS * threads };
            let (next, is_empty) = {
                let mut calls = self.0.lock();
                (Vec::from_iter((0..count).map_while(|_| calls.pop())), calls.order.is_empty())
            };
            for wake in next {
                // The caller may have left.
                let _ = wake.send(());
            }
            if is_empty {
                return;
            }
            tokio::task::yield_now().await;
        }
    }
}

impl Calls {
    /// Returns true if no other call waits.
    fn push(&mut self, hub: Hub, wake: oneshot::Sender<()>) -> bool {
        let is_first = self.order.is_empty();
        let queue = self.by_hub.entry(hub).or_default();
        if queue.is_empty() {
            self.order.push_back(hub);
        }
        queue.push_back(wake);
        is_first
    }

    fn pop(&mut self) -> Option<oneshot::Sender<()>> {
        let hub = self.order.pop_front()?;
        let queue = self.by_hub.get_mut(&hub)?;
        let wake = queue.pop_front();
        if queue.is_empty() {
            self.by_hub.remove(&hub);
        } else {
            self.order.push_back(hub);
        }
        wake
    }
}

fn is_overloaded() -> bool {
    Handle::current().metrics().global_queue_depth() >= WAITING_TASKS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_and_a_heartbeat_overtake_the_flood_of_another_task_hub() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (queue, order) = (FairQueue::default(), Arc::new(Mutex::new(Vec::new())));
        let tasks = (0..2002).map(|number| {
            let (queue, order) = (queue.clone(), order.clone());
            runtime.spawn(async move {
                match number {
                    0..2000 => queue.wait(|| Some(1)).await,
                    2000 => queue.wait(|| Some(2)).await,
                    _ => {}
                }
                order.lock().push(number);
            })
        });
        let tasks: Vec<_> = tasks.collect();
        tasks[7].abort();
        runtime.block_on(futures::future::join_all(tasks));

        let mut order = order.lock().clone();
        assert!(order[..200].contains(&2000) && order[..200].contains(&2001), "{order:?}");
        order.retain(|number| *number < 2000);
        assert_eq!(order, Vec::from_iter((0..7).chain(8..2000)));
    }
}
