//! Calls that wait: for an orchestration to start or to end (contract section 2.3), for a change, or for the answer of an entity.
//!
//! A waiting call reads its rows, sleeps until a [`Watch`] reports a change, and reads them again. It does not poll.

use std::time::Duration;

use durahub_base::admission::throttle::{RequestReservation, ResponseReservation};
use durahub_cluster::Error;
use durahub_engine::read::{
    GetCompletedRun, GetEntity, GetHead, GetRequestKey, GetState, StateAnswer,
};
use durahub_engine::state::{KeyRecord, is_entity};
use durahub_engine::{HubId, InstanceKey};
use durahub_proto::wire;
use durahub_runtime::partition::change_tag::ChangeTag;
use durahub_runtime::partition::reader::{self, PartitionReader};
use durahub_runtime::partition::state_machine::Partition;
use durahub_runtime::partition::watch::{Awaited, InstanceWatch, WaitCondition};
use tonic::{Response, Status};

use super::requests::{no_instance, state_response};
use super::started_run::StartedRun;
use crate::{Api, status, stopping_status};

/// Maximum time that a client's call waits for an instance that does not exist (R2.36).
const UNKNOWN_WAIT: Duration = Duration::from_secs(30);
/// While a partition has no leader, a waiting call looks for one at this interval.
const LEADER_PAUSE: Duration = Duration::from_millis(200);

/// Tells a waiting call when to read its rows again.
struct Watch<'a> {
    api: &'a Api,
    at: &'a InstanceKey,
    awaited: Awaited,
    partition: &'a Partition,
    /// Set from a read on. It notifies the call of each later change.
    registration: Option<InstanceWatch>,
    /// The reader of this node's rows. After a notification they contain the change, so the next read needs no leader.
    local_reader: Option<PartitionReader<'a>>,
    /// [`Partition::interruptions`] at the time of the last read.
    interruptions: u64,
    has_read: bool,
    is_leader_missing: bool,
}

impl<'a> Watch<'a> {
    fn new(api: &'a Api, at: &'a InstanceKey, awaited: Awaited) -> Watch<'a> {
        Watch {
            api,
            at,
            awaited,
            partition: api.0.partitions.of(at.hub, &at.instance),
            registration: None,
            local_reader: None,
            interruptions: 0,
            has_read: false,
            is_leader_missing: false,
        }
    }

    /// Registers the call, and then returns a reader. In the other order, the call could miss a change.
    async fn reader(&mut self) -> Result<PartitionReader<'a>, Error> {
        self.registration = Some(self.api.0.dispatch.watchers().register(self.at, &self.awaited));
        self.interruptions = self.partition.interruptions();
        let reader = match self.local_reader {
            Some(reader) => reader,
            None => reader::linearizable_reader(self.partition).await?,
        };
        self.local_reader = reader.is_here().then_some(reader);
        Ok(reader)
    }

    /// Returns the result of a read. A missing leader fails only the first read, because the partition will elect one.
    fn check<T>(&mut self, read: Result<Option<T>, Error>) -> Result<Option<T>, Status> {
        self.is_leader_missing = self.has_read && matches!(read, Err(Error::NotLeader { .. }));
        self.has_read = true;
        if self.is_leader_missing { Ok(None) } else { read.map_err(status::from_cluster_error) }
    }

    /// Returns when the rows may have changed. Fails if the node stops. `is_known` says that the instance has existed.
    async fn changed(&mut self, is_known: bool) -> Result<(), Status> {
        let Watch { api, at, partition, .. } = *self;
        let without_notification = async {
            if self.is_leader_missing {
                tokio::time::sleep(LEADER_PAUSE).await;
            } else if self.local_reader.is_some() && partition.is_voter() {
                partition.interrupted(self.interruptions).await;
            } else {
                // This node has no replica that stays up to date, so the leader must report the change.
                api.0.dispatch.leaders().wait_at_leader(at, &self.awaited, is_known).await;
            }
        };
        let Some(registration) = &mut self.registration else { return Ok(()) };
        tracing::debug!(instance = %at.instance, "a call waits");
        let is_notified = tokio::select! {
            () = registration.notified() => true,
            () = without_notification => false,
            () = api.wait_for_shutdown() => return Err(stopping_status()),
        };
        if !is_notified {
            self.local_reader = None;
        }
        Ok(())
    }
}

/// What the reads of a waiting call have found so far.
#[derive(Default)]
struct Seen {
    /// The generation at the first read. 0 if the instance did not exist then.
    first_generation: Option<u64>,
    has_existed: bool,
}

/// The state of an orchestration, and the memory for its response. The state is unset if the instance does not exist.
type AwaitedState = (StateAnswer, ResponseReservation);

impl Api {
    /// Waits until an instance has started or ended. The wait for an existing instance ends at the client's deadline
    /// (R2.34). The wait for the creation of an instance ends after `UNKNOWN_WAIT`.
    pub async fn wait(
        &self,
        hub: HubId,
        request: wire::GetInstanceRequest,
        condition: WaitCondition,
        reservation: &RequestReservation,
    ) -> Result<Response<wire::GetInstanceResponse>, Status> {
        if is_entity(&request.instance_id) {
            return Ok(no_instance());
        }
        let limit = self.send_limit(reservation) as u64;
        let at = InstanceKey::new(hub, request.instance_id);
        let query = GetState { at, payloads: request.get_inputs_and_outputs, limit };
        match self.wait_for_state(&query, condition, None, UNKNOWN_WAIT, reservation).await? {
            Some((state, reserved)) => state_response(state, reserved, limit),
            None => Ok(no_instance()),
        }
    }

    /// Answers `query` when its instance meets the condition. `None` if the instance was purged (R2.37), or has not been
    /// created within `unknown_wait`. Without `run`, the wait continues for an orchestration that replaces the first one. With
    /// it, a replacement counts as a purge.
    pub(crate) async fn wait_for_state(
        &self,
        query: &GetState,
        condition: WaitCondition,
        run: Option<&StartedRun>,
        unknown_wait: Duration,
        reservation: &RequestReservation,
    ) -> Result<Option<AwaitedState>, Status> {
        let mut watch = Watch::new(self, &query.at, Awaited::Status(condition));
        let mut unknown_timeout = std::pin::pin!(tokio::time::sleep(unknown_wait));
        let (mut seen, mut is_time_over) = (Seen::default(), unknown_wait.is_zero());
        let mut hold = std::pin::pin!(self.error_of_hold(&query.at));
        loop {
            let reading = async {
                let reader = watch.reader().await?;
                self.read_if_met(reader, query, condition, run, &mut seen, reservation).await
            };
            let read = Box::pin(reading).await;
            if let Some(state) = watch.check(read)? {
                return Ok(Some(state));
            }
            if is_time_over && !seen.has_existed && !watch.is_leader_missing {
                return Ok(None);
            }
            tokio::select! {
                biased;
                // The creation of an instance wakes no call, so a last read must look for it.
                () = &mut unknown_timeout, if !is_time_over && !seen.has_existed => {
                    (is_time_over, watch.local_reader) = (true, None);
                }
                changed = watch.changed(seen.has_existed) => changed?,
                error = &mut hold => return Err(error),
            }
        }
    }

    /// Returns `None` if the call must wait longer.
    async fn read_if_met(
        &self,
        reader: PartitionReader<'_>,
        query: &GetState,
        condition: WaitCondition,
        run: Option<&StartedRun>,
        seen: &mut Seen,
        reservation: &RequestReservation,
    ) -> Result<Option<AwaitedState>, Error> {
        let head = || reader.read_inline(GetHead { at: query.at.clone(), steps: false });
        let reserve = async || self.reserve_response(reservation).await.or(Err(Error::Stopping));
        let record = head().await?.take_record();
        let generation = record.as_ref().map_or(0, |it| it.generation());
        let first_generation = *seen.first_generation.get_or_insert(generation);
        let Some(record) = record else {
            return match seen.has_existed {
                true => Ok(Some((StateAnswer::default(), reserve().await?))),
                false => Ok(None),
            };
        };
        seen.has_existed = true;
        let Some(since) = run.map_or(Some(first_generation), |run| run.generation_in(&record))
        else {
            return Ok(Some((StateAnswer::default(), reserve().await?)));
        };
        // The instance can be replaced between two reads.
        let is_of_other_run = |state: &StateAnswer, execution_id: &str| {
            let found = state.state.as_ref().and_then(|it| it.execution_id.as_ref());
            run.is_some() && found.is_some_and(|it| it.as_str() != execution_id)
        };
        // A starting event can replace the awaited run in the command that completes it.
        if condition == WaitCondition::Completed
            && let Some(completed) = record.completed_since(since)
        {
            let reserved = reserve().await?;
            let state = reader.read(GetCompletedRun { state: query.clone(), since }).await?;
            if is_of_other_run(&state, &completed.execution_id) {
                return Ok(None);
            }
            return Ok(Some((state, reserved)));
        }
        if !condition.is_met_by(record.status()) {
            return Ok(None);
        }
        let reserved = reserve().await?;
        let state = reader.read_inline(query.clone()).await?;
        if is_of_other_run(&state, record.execution_id()) {
            return Ok(None);
        }
        // The orchestration may have restarted or continued as new while this call was waiting for memory.
        let is_met = match &state.state {
            Some(state) => condition.is_met_by(state.orchestration_status()),
            None if state.too_large.is_some() => {
                head().await?.take_record().is_some_and(|it| condition.is_met_by(it.status()))
            }
            None => true,
        };
        Ok(is_met.then_some((state, reserved)))
    }

    /// Returns when an orchestration or an entity has another tag.
    pub(crate) async fn wait_for_change(
        &self,
        at: &InstanceKey,
        tag: ChangeTag,
        payloads: bool,
    ) -> Result<(), Status> {
        let mut watch = Watch::new(self, at, Awaited::Change { tag, payloads });
        loop {
            let reading = async { Ok(Some(read_tag(watch.reader().await?, at, payloads).await?)) };
            let read = Box::pin(reading).await;
            if watch.check(read)?.is_some_and(|current| current != tag) {
                return Ok(());
            }
            watch.changed(true).await?;
        }
    }

    /// Returns the record of a call when it has its answer. `None` if the entity does not know the call.
    pub(crate) async fn wait_for_answer(
        &self,
        query: &GetRequestKey,
    ) -> Result<Option<KeyRecord>, Status> {
        let mut watch = Watch::new(self, &query.at, Awaited::Answer(query.id.clone()));
        loop {
            let reading = async {
                let record = watch.reader().await?.read_inline(query.clone()).await?.record;
                Ok(record.as_ref().is_none_or(KeyRecord::is_answered).then_some(record))
            };
            let read = Box::pin(reading).await;
            if let Some(record) = watch.check(read)? {
                return Ok(record);
            }
            watch.changed(true).await?;
        }
    }
}

pub(crate) async fn read_tag(
    reader: PartitionReader<'_>,
    at: &InstanceKey,
    payloads: bool,
) -> Result<ChangeTag, Error> {
    let at = at.clone();
    Ok(if at.is_entity() {
        ChangeTag::of_entity(reader.read_inline(GetEntity { at, state: payloads }).await?.entity)
    } else {
        ChangeTag::of_record(
            reader.read_inline(GetHead { at, steps: false }).await?.take_record(),
            payloads,
        )
    })
}
