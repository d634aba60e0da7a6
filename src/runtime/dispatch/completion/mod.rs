//! Commits the completions of workers on the leader of a partition (contract sections 3.9 to 3.11).
//!
//! A completion is the result that a worker returns for a work item. The leader checks the lease of the item and then
//! proposes a command to the partition. The first result of any delivery counts, as long as the engine can accept it.
//! Other completions change nothing. The worker still receives a success response, because some workers close their
//! stream after an error (R3.54, R3.55).
//!
//! Only the leader may handle a completion, because the leader must also end the lease. A node can believe that it is
//! the leader after another node has taken over. Such a node cannot commit a completion. Before a node ignores a
//! completion with an unknown lease, it asks a quorum whether it is still the leader. If it is not,
//! [`crate::dispatch::requests::client`] sends the completion to the real leader.

mod bad_results;
mod broken_history;
mod holds;
mod large_results;
mod refusals;
mod speculation;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use durahub_base::telemetry::spans::ItemOutcome;
use durahub_cluster::Error;
use durahub_engine::command::{CompleteActivity, CompleteBatch, CompleteTurn, Feature};
use durahub_engine::repair::ends_generation;
use durahub_engine::{
    Command, CommandResult, EndedRuns, HubId, InstanceKey, Rejection, Reply, decode_answer,
};
use durahub_proto::wire;
use durahub_proto::wire::operation_result::ResultType;
use durahub_proto::wire::orchestrator_action::OrchestratorActionType;

use crate::dispatch::dispatcher::Dispatcher;
use crate::dispatch::gathering;
use crate::dispatch::queue::token::{CompletionToken, LeasedWork};
use crate::dispatch::queue::{
    Cause, ClaimResult, KeptTurn, LeaseId, StoreResult, WorkKey, WorkKind, index_of, is_partial,
};
use crate::dispatch::reporting::task_queue_tag::TaskQueueTag;
use crate::dispatch::reporting::unknown_names::UnknownNames;
use crate::partition::leads;
use crate::partition::state_machine::{Partition, VersionGate as _};
use crate::policy::PolicyHandle;
use crate::policy::hub_settings::{self, runs_unawaited_activities};

/// If a worker sends a completion twice, the second call waits for the outcome of the first one. It checks the outcome
/// at this interval.
const CLAIM_PAUSE: Duration = Duration::from_millis(20);

/// Error of a completion. After [`Error::Unavailable`], the completion may have been committed. After all other errors
/// nothing was committed.
#[derive(Debug, thiserror::Error)]
pub enum CompletionError {
    /// The partition could not commit the completion, or its leader did not respond.
    #[error(transparent)]
    Cluster(#[from] durahub_cluster::Error),
    /// There is no memory left for parts of unfinished completions.
    #[error("the server has no memory left for parts of completions; send this part again")]
    TooManyParts,
}

impl CompletionError {
    /// Whether the same request can succeed when the partition has a leader again.
    pub(super) fn is_leader_missing(&self) -> bool {
        matches!(self, CompletionError::Cluster(Error::NotLeader { .. } | Error::Unavailable(_)))
    }
}

/// The work item and the lease that a completion belongs to.
struct CompletionTarget {
    hub: HubId,
    work: LeasedWork,
    key: WorkKey,
    lease: LeaseId,
    /// The boot id of the node that has created the lease.
    boot_id: u64,
    /// Whether this leader created the lease in its current term or received it in a leader transfer.
    ///
    /// If false, the lease predates a leader change or a restart (R3.48).
    is_known: bool,
    /// Whether this leader had loaded all unfinished work and all transferred leases before it looked up the lease.
    was_queue_complete: bool,
    /// Whether the worker had to request the history of the turn separately.
    streams_history: bool,
}

impl CompletionTarget {
    /// Fails if the lease is unknown but may still arrive from the previous leader. The caller must repeat the
    /// completion. Ignoring the completion would leave the item leased to a worker that has already finished it.
    fn check_queue_complete(&self) -> Result<(), Error> {
        match self.is_known || self.was_queue_complete {
            true => Ok(()),
            false => Err(Error::NotLeader { leader: None }),
        }
    }
}

/// Guard of a lease whose completion is being committed. When the guard is dropped, the lease ends.
struct LeaseGuard<'a> {
    dispatcher: &'a Arc<Dispatcher>,
    target: &'a CompletionTarget,
    /// False if the completion belongs to an earlier delivery. The present lease of the item then remains, because its
    /// worker is still busy with the item.
    is_current: bool,
    /// How the lease ends when the guard is dropped. `None` if the lease must remain: the outcome of the completion is
    /// unknown, or the next leader must handle the completion.
    end: Option<Cause>,
    /// Set if the worker keeps the orchestrator after this turn. It counts only if the turn is committed.
    session: Option<Box<KeptTurn>>,
}

impl Drop for LeaseGuard<'_> {
    fn drop(&mut self) {
        let CompletionTarget { hub, key, lease, boot_id, .. } = self.target;
        self.dispatcher.queues.with_hub(*hub, |hub| match (self.is_current, self.end) {
            (true, Some(end)) => {
                if let (Cause::Done, Some(turn)) = (end, self.session.take()) {
                    hub.keep_session(key, *lease, *turn);
                }
                hub.end_delivery(key, *lease, end);
            }
            (true, None) => hub.release_claim(key, *lease),
            (false, Some(end)) => {
                // The lease may have arrived from the previous leader during the commit. No other completion ends it.
                if let Some(imported) = hub.leases.imported(key, (*boot_id, *lease)) {
                    hub.end_unclaimed_delivery(key, imported, end);
                }
                // A run that has timed out has ended now.
                if key.kind() == WorkKind::Activity {
                    hub.streams.release_retained_credit(|_, item| item == key);
                }
            }
            (false, None) => {}
        });
        self.dispatcher.dispatch_ready(*hub);
    }
}

/// Commits the completions of workers in the partitions that this node leads.
pub(crate) struct CompletionHandler {
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) policy: PolicyHandle,
    pub(crate) unknown_names: UnknownNames,
    pub(crate) task_queue_tag: TaskQueueTag,
}

impl CompletionHandler {
    /// Commits an orchestrator turn. Returns when the commit is durable (R3.56), or at once if more parts of the
    /// completion follow (R3.66).
    ///
    /// # Errors
    /// If the partition cannot be reached, or if there is no memory left for parts of completions.
    pub(crate) async fn commit_turn(
        &self,
        hub: HubId,
        response: Box<wire::OrchestratorResponse>,
    ) -> Result<(), CompletionError> {
        let target = self.find_target(hub, &response.completion_token, &response.instance_id, None);
        let Some(target) = target.await? else { return Ok(()) };
        let LeasedWork::Turn(turn) = &target.work else { return Ok(()) };
        let turn = turn.clone();
        if is_partial(&response) {
            return Box::pin(self.store_turn_part(&target, *response)).await;
        }
        if response.requires_history && response.actions.is_empty() {
            // The worker has lost the history of the turn, so it has not executed the turn. The turn is sent again
            // (R3.32).
            return self.return_item(&target, "the worker has lost the history").await;
        }
        let mut guard = self.claim_lease(&target).await?;
        if self.repeats_after_broken_history(&mut guard, &response)? {
            return Ok(());
        }
        let mut response = match index_of(&response).unwrap_or(0) {
            0 => response,
            _ => {
                let queues = &self.dispatcher.queues;
                let parts = queues.with_hub(hub, |hub| hub.parts(&target.key, target.lease));
                let Some(whole) = parts.assemble(*response) else {
                    target.check_queue_complete()?;
                    self.redeliver_incomplete(guard);
                    return Ok(());
                };
                Box::new(whole)
            }
        };
        if refusals::is_refused_turn(&response) && self.passes_on(&guard)? {
            return Ok(());
        }
        let (mut keeps_activities, mut kept_generations) = (false, None);
        if ends_generation(&response.actions) {
            let record = match holds::has_failure(&response.actions) {
                true => Box::pin(self.current_hub_record(hub)).await,
                false => self.hub_record(hub),
            };
            if let Some(hold) = self.check_last_turn(record.as_ref(), &turn, &mut response.actions)
            {
                return self.commit(guard, hold).await;
            }
            // A task hub that this node does not know yet is a new one.
            keeps_activities = record.as_ref().is_none_or(runs_unawaited_activities);
            kept_generations =
                record.as_ref().map(|it| hub_settings::kept_generations(&it.settings));
        } else if response.session_milliseconds > 0 && response.num_events_processed.is_none() {
            // The leader changes only turns that end a generation, so this one is committed as the worker has run it.
            guard.session = Some(Box::new(KeptTurn {
                id: turn.clone(),
                token: std::mem::take(&mut response.completion_token),
                timeout: Duration::from_millis(response.session_milliseconds.into()),
                steps: gathering::steps_of_sequence(&response.actions),
            }));
        }
        let policy = self.policy.get();
        policy.limits.shorten_failures(&mut response);
        if let Err(reason) = policy.limits.check_turn(&response) {
            return Box::pin(self.fail_item(guard, reason)).await;
        }
        let command = Command::CompleteTurn(CompleteTurn {
            message_bytes: self.message_bytes(&target, &response.actions),
            turn,
            actions: response.actions,
            reports_ends: response.reports_ends,
            custom_status: response.custom_status,
            span: response.orchestration_trace_context,
            // A completion can arrive in several parts. Only the first part states the number of processed events. The
            // other parts contain a 0. This 0 does not mean that the worker has processed no events (R3.58).
            processed: response
                .num_events_processed
                .and_then(|n| u32::try_from(n).ok())
                .filter(|n| *n > 0),
            id_length: policy.instance_id_length as u32,
            keeps_activities,
            kept_generations,
            resends_events: response.resends_events,
            merges_history: true,
            inherits_tags: true,
            names_id_setting: true,
            // A status above the limit fails only the turn that sets it.
            next_custom_status: response
                .next_custom_status
                .filter(|it| it.len() <= policy.limits.custom_status_bytes),
        });
        self.commit(guard, command).await
    }

    /// Commits the result of an activity. Returns when the commit is durable.
    ///
    /// # Errors
    /// If the partition cannot be reached.
    pub(crate) async fn commit_activity(
        &self,
        hub: HubId,
        response: Box<wire::ActivityResponse>,
    ) -> Result<(), CompletionError> {
        let task = Some(response.task_id);
        let target = self.find_target(hub, &response.completion_token, &response.instance_id, task);
        let Some(target) = target.await? else { return Ok(()) };
        let LeasedWork::Activity(activity) = &target.work else { return Ok(()) };
        let guard = self.claim_lease(&target).await?;
        if refusals::is_refused_activity(&response) && self.passes_on(&guard)? {
            return Ok(());
        }
        let retry_for = match &response.failure_details {
            Some(failure) => Box::pin(self.dispatcher.retry_for(hub, &target.key, failure)).await,
            None => None,
        };
        let limits = self.policy.get().limits;
        let (result, failure) = limits.limit_result(response.result, response.failure_details);
        if failure.is_some() {
            self.dispatcher
                .queues
                .with_hub(hub, |hub| hub.ignore_run_time(&target.key, target.lease));
        }
        let (task, run_micros) = (activity.task.clone(), self.run_micros(&target));
        let command = Command::CompleteActivity(CompleteActivity {
            task,
            result,
            failure,
            run_micros,
            time: None,
            retry_for,
            task_id: self.supports(&target, Feature::LateArrivals).then_some(activity.task_id),
        });
        self.commit(guard, command).await?;
        self.dispatcher.limiter.free_lost_permit(hub, &target.key);
        Ok(())
    }

    /// Returns the value of [`CompleteTurn::message_bytes`]. It is 0 if the leader no longer knows the worker.
    fn message_bytes(
        &self,
        target: &CompletionTarget,
        actions: &[wire::OrchestratorAction],
    ) -> u64 {
        let is_timer = |it: &wire::OrchestratorAction| {
            matches!(it.orchestrator_action_type, Some(OrchestratorActionType::CreateTimer(_)))
        };
        if !actions.iter().any(is_timer) || !self.supports(target, Feature::SentSizes) {
            return 0;
        }
        let format = self
            .dispatcher
            .queues
            .with_hub(target.hub, |hub| hub.format_of_lease(&target.key, target.lease));
        let limits = self.policy.get().limits;
        format
            .filter(|it| !it.streams_history)
            .map_or(0, |it| limits.send_limit(it.receive_bytes, self.dispatcher.item_bytes) as u64)
    }

    fn supports(&self, target: &CompletionTarget, feature: Feature) -> bool {
        self.of(target.hub, target.key.instance()).supports(feature)
    }

    /// Returns the time for which a worker has had an item, in microseconds. With this time, the dashboard can tell
    /// a slow activity from a long wait for a worker.
    fn run_micros(&self, target: &CompletionTarget) -> Option<u64> {
        let Dispatcher { queues, clock, .. } = &*self.dispatcher;
        if !target.is_known {
            return None;
        }
        let sent =
            queues.with_hub(target.hub, |hub| hub.leases.sent_at(&target.key, target.lease))?;
        u64::try_from((clock.now() - sent.0) / 1000).ok()
    }

    /// Commits a batch of entity operations. Returns when the commit is durable (contract section 3.12).
    ///
    /// # Errors
    /// If the partition cannot be reached.
    pub(crate) async fn commit_batch(
        &self,
        hub: HubId,
        mut result: Box<wire::EntityBatchResult>,
    ) -> Result<(), CompletionError> {
        // The result contains no instance id. Only the token identifies the batch (R3.45).
        let target = self.find_leased_work(hub, &result.completion_token).await?;
        let Some(target) = target else { return Ok(()) };
        let LeasedWork::Entity(batch) = &target.work else { return Ok(()) };
        let batch = batch.clone();
        if result.requires_state && result.results.is_empty() {
            // The worker has lost the state of the entity, so it has not executed the batch. The batch is sent again,
            // together with the state (R3.76).
            return self.return_item(&target, "the worker has lost the entity state").await;
        }
        let partition = self.of(hub, target.key.instance());
        let policy = self.policy.get();
        if result.results.iter().any(|it| policy.limits.check_result(it).is_err()) {
            Box::pin(large_results::replace(partition, &policy.limits, &batch, &mut result))
                .await?;
        }
        let guard = self.claim_lease(&target).await?;
        if refusals::is_refused_batch(&result) && self.passes_on(&guard)? {
            return Ok(());
        }
        if let Err(reason) = policy.limits.limit_batch(&mut result, self.dispatcher.item_bytes) {
            return Box::pin(self.fail_item(guard, reason)).await;
        }
        // The engine counts the operations, but only the leader knows how long the batch has taken.
        let has_success =
            result.results.iter().any(|it| matches!(it.result_type, Some(ResultType::Success(_))));
        if let Some(micros) = self.run_micros(&target)
            && has_success
        {
            let time =
                EndedRuns::time_of_batch(InstanceKey::new(hub, &**target.key.instance()), micros);
            self.dispatcher.metrics.record_runs(&time, self.dispatcher.clock.now());
        }
        let command = Command::CompleteBatch(CompleteBatch {
            batch,
            results: result.results,
            actions: result.actions,
            state: result.entity_state,
            failure: result.failure_details,
            id_length: policy.instance_id_length as u32,
            records_failed_signals: true,
        });
        self.commit(guard, command).await
    }

    /// Returns an item to the queue after its worker has abandoned it. The item is sent again after a delay, which
    /// doubles each time (R3.61, R3.62).
    ///
    /// With `is_result_lost`, the item has run. Its lease then expires soon, as after a commit with an unknown outcome. So the
    /// worker can still repeat its result, and the run counts for `limits.max_deliveries`.
    ///
    /// # Errors
    /// If another node leads the partition.
    pub(crate) async fn handle_abandon(
        &self,
        hub: HubId,
        kind: WorkKind,
        token: &str,
        is_result_lost: bool,
    ) -> Result<(), CompletionError> {
        let target = self.find_leased_work(hub, token).await?;
        let Some(target) = target.filter(|it| it.key.kind() == kind) else { return Ok(()) };
        if !is_result_lost {
            return self.return_item(&target, "abandoned").await;
        }
        target.check_queue_complete()?;
        let mut guard = self.claim_lease(&target).await?;
        guard.end = None;
        Ok(())
    }

    async fn return_item(
        &self,
        target: &CompletionTarget,
        why: &str,
    ) -> Result<(), CompletionError> {
        target.check_queue_complete()?;
        if !target.is_known {
            return Ok(());
        }
        // If another call is committing a completion of the item, `claim_lease` waits for the outcome. The item is
        // abandoned only if that commit fails.
        let mut guard = self.claim_lease(target).await?;
        let CompletionTarget { hub, key, lease, .. } = target;
        let meter = self.dispatcher.metrics.for_hub(*hub);
        if !guard.is_current {
            meter.kinds[key.kind() as usize].ignored.increment(1);
            return Ok(());
        }
        tracing::debug!(
            hub = %self.dispatcher.metrics.hub_name(*hub),
            partition = %self.of(*hub, key.instance()).id(),
            instance = %key.instance(),
            why,
            "the work item came back without a result"
        );
        meter.kinds[key.kind() as usize].abandoned.increment(1);
        self.dispatcher.spans.end(*hub, key, *lease, None, ItemOutcome::Abandoned);
        guard.end = Some(Cause::Abandoned);
        Ok(())
    }

    /// Sends a turn again, because a part of its completion is missing.
    fn redeliver_incomplete(&self, mut guard: LeaseGuard<'_>) {
        let CompletionTarget { hub, key, .. } = guard.target;
        tracing::warn!(
            hub = %self.dispatcher.metrics.hub_name(*hub),
            partition = %self.of(*hub, key.instance()).id(),
            instance = %key.instance(),
            "a part of the completion is missing; the turn will be sent again"
        );
        guard.end = Some(Cause::Abandoned);
    }

    /// Stores a part of a completion until all parts have arrived.
    async fn store_turn_part(
        &self,
        target: &CompletionTarget,
        part: wire::OrchestratorResponse,
    ) -> Result<(), CompletionError> {
        // If this leader does not know the lease, it does not have the earlier parts of the completion either. Then the
        // part is ignored, and the turn is sent again (R3.68).
        if !target.is_known {
            return Ok(target.check_queue_complete()?);
        }
        let limit = self.policy.get().limits.completion_bytes;
        let stored = self
            .dispatcher
            .queues
            .with_hub(target.hub, |hub| hub.store_part(&target.key, target.lease, part, limit));
        let bytes = match stored {
            StoreResult::Stored | StoreResult::Stale => return Ok(()),
            // Nothing was committed. The error becomes `UNAVAILABLE`, so the worker sends the part again (R1.32).
            StoreResult::LimitReached => return Err(CompletionError::TooManyParts),
            StoreResult::MissingPart => None,
            StoreResult::TooLarge(bytes) => Some(bytes),
        };
        let guard = self.claim_lease(target).await?;
        let Some(bytes) = bytes else {
            self.redeliver_incomplete(guard);
            return Ok(());
        };
        let reason = format!(
            "the completion of this turn takes more than {bytes} bytes, the limit is {limit} \
             (limits.max_message_bytes); do less in one turn"
        );
        self.fail_item(guard, reason).await
    }

    /// Finds the work item of a completion by its token. A completion without a token is found by its instance id and
    /// task id (R3.44). Returns `None` if the token belongs to another instance (R3.46).
    async fn find_target(
        &self,
        hub: HubId,
        token: &str,
        instance: &str,
        task: Option<i32>,
    ) -> Result<Option<CompletionTarget>, CompletionError> {
        if !token.is_empty() {
            let target = self.find_leased_work(hub, token).await?;
            return Ok(target.filter(|it| instance.is_empty() || **it.key.instance() == *instance));
        }
        let partition = self.of(hub, instance);
        let was_queue_complete = self.check_can_commit(partition)?;
        let found =
            self.dispatcher.queues.with_hub(hub, |hub| hub.find_without_token(instance, task));
        if let Some((lease, work)) = found {
            let (key, boot_id, is_known) = (work.key(), self.dispatcher.queues.boot_id(), true);
            let streams_history = false;
            let target = CompletionTarget {
                hub,
                work,
                key,
                lease,
                boot_id,
                is_known,
                was_queue_complete,
                streams_history,
            };
            return Ok(Some(target));
        }
        // Only the real leader knows which items the workers have. So a quorum must confirm that this node is the
        // leader before the node ignores a completion without a token.
        partition.confirm_leadership().await?;
        match was_queue_complete {
            true => Ok(None),
            false => Err(Error::NotLeader { leader: None }.into()),
        }
    }

    /// Finds the lease of a completion token. The token must belong to the task hub of the caller (R1.12). If this node
    /// does not know the lease, a quorum must confirm that this node is the leader. Without this check, an old leader
    /// could ignore the completion, and the lease would remain on the new leader.
    async fn find_leased_work(
        &self,
        hub: HubId,
        token: &str,
    ) -> Result<Option<CompletionTarget>, CompletionError> {
        let token = CompletionToken::from_text(token);
        let Some(CompletionToken { boot_id, lease, work: Some(work), streams_history }) = token
        else {
            return Ok(None);
        };
        if work.hub() != hub {
            return Ok(None);
        }
        let Dispatcher { queues, terms, .. } = &*self.dispatcher;
        let key = work.key();
        let partition = self.of(hub, key.instance());
        let was_queue_complete = self.check_can_commit(partition)?;
        let known = match boot_id == queues.boot_id() && terms.is_current_lease(partition, lease) {
            true => Some(lease),
            false => queues.with_hub(hub, |hub| hub.leases.imported(&key, (boot_id, lease))),
        };
        if known.is_none() {
            partition.confirm_leadership().await?;
        }
        let (lease, is_known) = (known.unwrap_or(lease), known.is_some());
        Ok(Some(CompletionTarget {
            hub,
            work,
            key,
            lease,
            boot_id,
            is_known,
            was_queue_complete,
            streams_history,
        }))
    }

    /// Returns whether this leader has loaded all unfinished work of the partition. Fails during a leader transfer,
    /// because the leases now belong to the next leader.
    ///
    /// Call this before looking up a lease. Otherwise a transferred lease could arrive between the lookup and this
    /// check, and its completion would be ignored by mistake.
    fn check_can_commit(&self, partition: &Partition) -> Result<bool, Error> {
        match self.dispatcher.terms.is_transferring(partition) {
            true => Err(Error::NotLeader { leader: None }),
            false => Ok(self.dispatcher.terms.is_queue_complete(partition)),
        }
    }

    /// Reserves the lease of a completion while the completion is being committed, if the lease still exists.
    ///
    /// If another completion of the lease is being committed, this function waits until that commit has ended. The
    /// worker must not receive a response earlier, because the response means that its work is durable (R3.56).
    ///
    /// Fails if a leader transfer may have moved the lease to the next leader in the meantime. Then only the next
    /// leader may end the lease.
    async fn claim_lease<'a>(
        &'a self,
        target: &'a CompletionTarget,
    ) -> Result<LeaseGuard<'a>, Error> {
        let CompletionTarget { hub, key, lease, is_known, .. } = target;
        let partition = self.of(*hub, key.instance());
        let guard = |is_current, end| LeaseGuard {
            dispatcher: &self.dispatcher,
            target,
            is_current,
            end,
            session: None,
        };
        if !is_known {
            return Ok(guard(false, Some(Cause::Resend)));
        }
        // The order of the two checks matters. When a transfer finishes, `is_transferring` and `leads` both become
        // false. Checking `leads` first could miss a transfer that finishes between the checks.
        let may_have_moved =
            || self.dispatcher.terms.is_transferring(partition) || !leads(partition);
        loop {
            match self.dispatcher.queues.with_hub(*hub, |hub| hub.claim(key, *lease)) {
                ClaimResult::InProgress => tokio::time::sleep(CLAIM_PAUSE).await,
                ClaimResult::Current | ClaimResult::Unleased if may_have_moved() => {
                    drop(guard(true, None));
                    return Err(Error::NotLeader { leader: None });
                }
                claim => return Ok(guard(claim == ClaimResult::Current, Some(Cause::Resend))),
            }
        }
    }

    /// The partition that stores an instance.
    fn of(&self, hub: HubId, instance: &str) -> &Partition {
        self.dispatcher.partitions.of(hub, instance)
    }

    /// This function is not `async`, because the futures of all callers would then contain the large command.
    fn commit(
        &self,
        guard: LeaseGuard<'_>,
        mut command: Command,
    ) -> impl Future<Output = Result<(), CompletionError>> {
        let CompletionTarget { hub, key, .. } = guard.target;
        self.task_queue_tag.check_completion(*hub, &command);
        let arrived = self.dispatcher.clock.now();
        let partition = self.of(*hub, key.instance());
        let next_turn = match &mut command {
            Command::CompleteActivity(result) if guard.is_current => {
                speculation::lease_next_turn(&self.dispatcher, partition, result)
            }
            _ => None,
        };
        let command = partition.encode(command, &self.policy.get().limits.engine);
        async move {
            let reply = match next_turn {
                Some(turn) => {
                    speculation::propose_and_send(&self.dispatcher, partition, command, turn).await
                }
                None => partition.propose_as_leader(command).await,
            };
            let reason = match reply.map(answer_in) {
                Ok(Err(Rejection::UndecodableCommand)) => {
                    "the server cannot store the result, because its messages are nested too deeply"
                        .to_owned()
                }
                Err(error @ Error::TooLarge { .. }) => {
                    format!(
                        "the server cannot store the result: {error} (limits.max_message_bytes)"
                    )
                }
                answer => return self.end_commit(guard, partition, arrived, answer),
            };
            Box::pin(self.fail_item(guard, reason)).await
        }
    }

    /// Ends the lease according to the reply of the partition. `arrived` is the time at which the completion arrived.
    fn end_commit(
        &self,
        mut guard: LeaseGuard<'_>,
        partition: &Partition,
        arrived: i64,
        answer: Result<CommandResult, Error>,
    ) -> Result<(), CompletionError> {
        let CompletionTarget { hub, key, lease, .. } = guard.target;
        let answer = answer.inspect_err(|error| {
            let may_be_committed =
                matches!(error, Error::NotLeader { .. } | Error::Unavailable(_) | Error::Stopping);
            if may_be_committed && !partition.is_only_member() {
                // The completion may have been committed, or the gateway will repeat it. In both cases the lease must
                // remain. Otherwise another worker would receive the item.
                guard.end = None;
            } else if !matches!(error, Error::NotLeader { .. } | Error::Stopping) {
                let (hub, instance) = (self.dispatcher.metrics.hub_name(*hub), key.instance());
                tracing::warn!(%hub, %instance, %error, "could not store a result; the work item runs again after a backoff");
                guard.end = Some(Cause::Failed);
            }
        })?;
        guard.end = Some(match &answer {
            Ok(Reply::BatchFailed | Reply::Held) => Cause::Failed,
            Ok(_) => Cause::Done,
            Err(_) => Cause::Resend,
        });
        let meter = &self.dispatcher.metrics.for_hub(*hub).kinds[key.kind() as usize];
        let (counter, outcome) = match answer.is_ok() {
            true => (&meter.actions, ItemOutcome::Committed),
            false => (&meter.ignored, ItemOutcome::Ignored),
        };
        counter.increment(1);
        self.dispatcher.spans.end(*hub, key, *lease, Some(arrived), outcome);
        if let Err(reject) = answer {
            tracing::debug!(
                hub = %self.dispatcher.metrics.hub_name(*hub),
                partition = %partition.id(),
                instance = %key.instance(),
                kind = ?key.kind(),
                %reject,
                "the partition ignored the completion"
            );
        }
        Ok(())
    }
}

fn answer_in(reply: Bytes) -> CommandResult {
    decode_answer(reply).unwrap_or(Err(Rejection::UndecodableCommand))
}
