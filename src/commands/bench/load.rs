//! The load generator: keeps a number of jobs in flight and measures their duration. A job runs one instance, or sends
//! one signal to an entity.
//!
//! Ctrl-C ends the load early. The result then contains only the jobs that have ended.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Context;
use durahub_cli::connect::Rpc;
use durahub_proto::{Text, wire};
use hdrhistogram::Histogram;
use tokio::task::JoinSet;
use tonic::{Code, Response, Status};
use wire::OrchestrationStatus::{Completed, ContinuedAsNew, Pending, Running, Suspended};

use super::BenchArgs;
use super::client::{Client, Target};

/// Maximum number of different failure reasons in the report. Further reasons count as `other`.
const MAX_REASONS: usize = 10;

/// Result of a load.
pub(super) struct LoadResult {
    /// Durations of the successful jobs, in microseconds.
    pub(super) latency: Histogram<u64>,
    /// Number of jobs that failed, had a wrong result, or were refused by the server.
    pub(super) failed: u64,
    /// Number of jobs that did not end in time, or whose instance disappeared after the server had accepted it.
    pub(super) lost: u64,
    /// Reasons of failed and lost jobs, with the number of occurrences.
    pub(super) reasons: BTreeMap<String, u64>,
    /// Time from the start of the load to the end of the last job.
    pub(super) elapsed: Duration,
    /// True if Ctrl-C ended the load early.
    pub(super) interrupted: bool,
}

/// Reason why a job was not successful.
pub(super) enum JobError {
    /// The instance failed, had a wrong result, or was refused by the server.
    Failed(String),
    /// The instance did not end in time, or the server no longer knows it.
    Lost(String),
}

impl JobError {
    pub(super) fn unknown_instance() -> JobError {
        JobError::Lost("the server does not know the instance".into())
    }

    /// The error for an instance with an unexpected status.
    pub(super) fn of_status(state: wire::OrchestrationState) -> JobError {
        let status = state.orchestration_status().as_str_name();
        let message = state.failure_details.map(|details| details.error_message);
        let message = message.as_deref().unwrap_or("no failure details");
        JobError::Failed(format!("{status}: {message}"))
    }
}

/// Runs `count` jobs, with at most `in_flight` jobs at the same time. `job` creates a job from its index.
///
/// # Errors
///
/// If this process cannot measure the load. Failed jobs are not an error. They are counted in the result.
#[allow(clippy::print_stderr)] // the progress line of each second
pub(super) async fn run<F>(
    target: &Target,
    args: &BenchArgs,
    count: u64,
    in_flight: u32,
    job: impl Fn(Client, u64) -> F,
) -> anyhow::Result<LoadResult>
where
    F: Future<Output = Result<(), JobError>> + Send + 'static,
{
    let timeout = args.timeout;
    let clients = target.clients(in_flight);
    let mut jobs = clients.iter().cycle().zip(0..count).map(|(client, index)| {
        let job = job(client.clone(), index);
        async move {
            let began = Instant::now();
            let ended = tokio::time::timeout(Duration::from_secs(timeout), job).await;
            let late = |_| Err(JobError::Lost(format!("did not end within {timeout} s")));
            ended.unwrap_or_else(late).map(|()| began.elapsed())
        }
    });
    let mut result = LoadResult {
        latency: Histogram::new(3).context("create the latency histogram")?,
        failed: 0,
        lost: 0,
        reasons: BTreeMap::new(),
        elapsed: Duration::ZERO,
        interrupted: false,
    };
    let began = Instant::now();
    let mut running = JoinSet::new();
    for job in jobs.by_ref().take(in_flight as usize) {
        running.spawn(job);
    }
    let second = Duration::from_secs(1);
    let mut ticker = tokio::time::interval_at((began + second).into(), second);
    let mut done_before = 0;
    let mut interrupt = std::pin::pin!(tokio::signal::ctrl_c());
    loop {
        tokio::select! {
            ended = running.join_next() => {
                let Some(ended) = ended else { return Ok(result) };
                if let Some(job) = jobs.next() {
                    running.spawn(job);
                }
                result.record(ended.context("a task of the load generator failed")?)?;
                result.elapsed = began.elapsed();
            }
            _ = ticker.tick() => {
                let done = result.done();
                let (seconds, rate) = (began.elapsed().as_secs(), done - done_before);
                let (in_flight, errors) = (running.len(), result.failed + result.lost);
                eprintln!(
                    "{seconds:>5} s  {done} of {count} ended  {rate}/s  {in_flight} in flight  {errors} errors"
                );
                done_before = done;
            }
            pressed = &mut interrupt => {
                pressed.context("listen for Ctrl-C")?;
                return Ok(LoadResult { interrupted: true, ..result });
            }
        }
    }
}

impl LoadResult {
    /// Returns the number of jobs that have ended.
    pub(super) fn done(&self) -> u64 {
        self.latency.len() + self.failed + self.lost
    }

    fn record(&mut self, ended: Result<Duration, JobError>) -> anyhow::Result<()> {
        let (count, reason) = match ended {
            Ok(time) => return Ok(self.latency.record(u64::try_from(time.as_micros())?)?),
            Err(JobError::Failed(reason)) => (&mut self.failed, reason),
            Err(JobError::Lost(reason)) => (&mut self.lost, reason),
        };
        *count += 1;
        let is_listed = self.reasons.contains_key(&reason) || self.reasons.len() < MAX_REASONS;
        *self.reasons.entry(if is_listed { reason } else { "other".into() }).or_default() += 1;
        Ok(())
    }
}

/// The calls that start an instance and wait for its end.
impl Client {
    pub(super) async fn start(
        &self,
        id: &str,
        orchestrator: &str,
        input: Text,
    ) -> Result<(), JobError> {
        let request = wire::CreateInstanceRequest {
            instance_id: id.into(),
            name: orchestrator.into(),
            input: Some(input),
            ..Default::default()
        };
        self.start_with(request).await
    }

    pub(super) async fn start_with(
        &self,
        request: wire::CreateInstanceRequest,
    ) -> Result<(), JobError> {
        let start = |mut rpc: Rpc, failures| {
            let request = request.clone();
            async move {
                match rpc.start_instance(request).await {
                    // An earlier attempt has started the instance, but its response was lost.
                    Err(status) if failures > 0 && status.code() == Code::AlreadyExists => {
                        Ok(Response::new(Default::default()))
                    }
                    result => result,
                }
            }
        };
        self.call(start).await.map(drop).map_err(refused("start"))
    }

    /// Waits until an instance has completed, and returns its output.
    pub(super) async fn wait_for_output(&self, id: &str) -> Result<Option<Text>, JobError> {
        match self.wait_for_end(id).await? {
            state if state.orchestration_status() == Completed => Ok(state.output),
            state => Err(JobError::of_status(state)),
        }
    }

    pub(super) async fn wait_for_end(
        &self,
        id: &str,
    ) -> Result<wire::OrchestrationState, JobError> {
        let request =
            wire::GetInstanceRequest { instance_id: id.into(), get_inputs_and_outputs: true };
        let wait = |mut rpc: Rpc, _| {
            let request = request.clone();
            async move {
                let response = rpc.wait_for_instance_completion(request).await?;
                let state = response.get_ref().orchestration_state.as_ref();
                match state.map(|state| state.orchestration_status()) {
                    // The server responded before the instance had ended. The call is repeated.
                    Some(Pending | Running | Suspended | ContinuedAsNew) => {
                        Err(Status::deadline_exceeded("the instance is still running"))
                    }
                    _ => Ok(response),
                }
            }
        };
        let state = self.call(wait).await.map_err(refused("wait"))?.orchestration_state;
        state.ok_or_else(JobError::unknown_instance)
    }
}

/// Returns a function that converts an error response of the server to a [`JobError`]. `call` is the name of the call.
pub(super) fn refused(call: &str) -> impl FnOnce(Status) -> JobError {
    move |status| {
        let (code, message) = (status.code(), status.message());
        JobError::Failed(format!("the server refused the {call} call: {code:?}: {message}"))
    }
}
