//! The Python worker.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use durahub_proto::wire;
use tokio::sync::oneshot;
use tonic::{Status, Streaming};
use wire::work_item::Request as Work;

use super::response;
use crate::client::{Client, Rpc};
use crate::history::History;
use crate::program::{Counts, Program, Running};
use crate::wait::within;
use crate::worker::activity_response;

/// The number of items that the worker must have queued before it stops, and the channel that confirms the stop.
type StopRequest = (usize, oneshot::Sender<()>);

/// A running worker that can be stopped as the SDK does it.
pub struct Python {
    running: Running,
    stop: oneshot::Sender<StopRequest>,
}

impl Python {
    /// The numbers of events so far.
    pub fn counts(&self) -> &Counts {
        &self.running.counts
    }

    /// Stops the worker, which abandons its queued items (R3.64).
    pub async fn stop(self) {
        self.stop_with_queue(0).await;
    }

    /// Lets the worker begin no further item, and stops it when `count` items wait in its queue.
    pub async fn stop_with_queue(self, count: usize) {
        let (done, stopped) = oneshot::channel();
        self.stop.send((count, done)).expect("it runs");
        within("the worker abandons its queued items", stopped).await.expect("it stops");
        self.running.stop().await;
    }
}

/// Runs a program as the Python SDK does. `capacity` is its limit for each kind of item.
pub fn run(program: &Program, client: &Client, capacity: i32) -> Python {
    let counts = Arc::new(Counts::default());
    let (program, rpc) = (program.clone(), client.on_own_connection().rpc());
    let worker = Worker { program, rpc, counts: counts.clone(), capacity };
    let (stop, mut stopped) = oneshot::channel();
    let running = Running::new(counts, async move {
        loop {
            match worker.serve(&mut stopped).await {
                Ok(Some(done)) => {
                    let _ = done.send(());
                    return;
                }
                // If the stream ended with OK, the worker reconnects at once (R1.40).
                Ok(None) => {}
                Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
            }
            worker.counts.streams_ended.fetch_add(1, Relaxed);
        }
    });
    Python { running, stop }
}

struct Worker {
    program: Program,
    rpc: Rpc,
    counts: Arc<Counts>,
    capacity: i32,
}

impl Worker {
    async fn serve(
        &self,
        stopped: &mut oneshot::Receiver<StopRequest>,
    ) -> Result<Option<oneshot::Sender<()>>, Status> {
        let mut rpc = self.rpc.clone();
        rpc.hello(()).await?;
        let request = wire::GetWorkItemsRequest {
            // The SDK never sets the limit for entities (R3.2).
            max_concurrent_orchestration_work_items: self.capacity,
            max_concurrent_activity_work_items: self.capacity,
            ..Default::default()
        };
        let mut stream = rpc.get_work_items(request).await?.into_inner();
        let mut queued = VecDeque::new();
        loop {
            if let Ok((count, done)) = stopped.try_recv() {
                while queued.len() < count && self.receive(&mut stream, &mut queued).await? {}
                self.give_back(queued).await;
                return Ok(Some(done));
            }
            if !self.receive(&mut stream, &mut queued).await? {
                return Ok(None);
            }
            if let Some(item) = queued.pop_front() {
                self.work(item).await;
            }
        }
    }

    /// Adds all items that have arrived to the queue. Returns whether the stream is still open.
    async fn receive(
        &self,
        stream: &mut Streaming<wire::WorkItem>,
        queued: &mut VecDeque<wire::WorkItem>,
    ) -> Result<bool, Status> {
        loop {
            let soon = Duration::from_millis(if queued.is_empty() { 20 } else { 1 });
            match tokio::time::timeout(soon, stream.message()).await {
                Err(_) => return Ok(true),
                Ok(message) => match message? {
                    None => return Ok(false),
                    Some(wire::WorkItem { request: Some(Work::HealthPing(_)), .. }) => {}
                    Some(item) => queued.push_back(item),
                },
            }
        }
    }

    async fn work(&self, item: wire::WorkItem) {
        let token = item.completion_token;
        let answer = match item.request {
            Some(Work::OrchestratorRequest(turn)) => {
                assert!(!turn.new_events.is_empty(), "R3.19: the SDK fails without new events");
                self.counts.turns.fetch_add(1, Relaxed);
                let actions = self.program.decide(&History::of(&turn));
                let response = response(&token, &turn, actions);
                self.rpc.clone().complete_orchestrator_task(response).await
            }
            Some(Work::ActivityRequest(it)) => {
                self.counts.activities.fetch_add(1, Relaxed);
                let outcome = self.program.perform(&it).await;
                let response = activity_response(&token, &it, outcome);
                self.rpc.clone().complete_activity_task(response).await
            }
            _ => return,
        };
        // The SDK logs a failed completion and does not repeat it (section 1.10).
        self.counts.refused.fetch_add(u64::from(answer.is_err()), Relaxed);
    }

    async fn give_back(&self, queued: VecDeque<wire::WorkItem>) {
        for item in queued {
            let completion_token = item.completion_token;
            let mut rpc = self.rpc.clone();
            let refused = match item.request {
                Some(Work::OrchestratorRequest(_)) => {
                    let request = wire::AbandonOrchestrationTaskRequest { completion_token };
                    rpc.abandon_task_orchestrator_work_item(request).await.is_err()
                }
                Some(Work::ActivityRequest(_)) => {
                    let request = wire::AbandonActivityTaskRequest { completion_token };
                    rpc.abandon_task_activity_work_item(request).await.is_err()
                }
                _ => continue,
            };
            assert!(!refused, "R3.61: abandon is OK");
            self.counts.abandoned.fetch_add(1, Relaxed);
        }
    }
}
