//! `StreamInstanceHistory` sends the history of an orchestration in chunks (contract section 2.12).
//!
//! The stream contains the events that were committed when the call began. The node reads a few events at a time, as
//! fast as the client receives them. So a history of any length needs little memory and does not block its partition.
//! The events in memory count towards the client's limit for unread responses. If an event does not fit into a message,
//! the stream ends with an error.

use std::collections::VecDeque;

use durahub_base::admission::throttle::{RequestReservation, ResponseReservation};
use durahub_engine::read::{GetHead, GetHistoryPart};
use durahub_engine::{HubId, InstanceKey};
use durahub_proto::{ErrorReason, Text, wire};
use durahub_runtime::dispatch::history_cache::HistoryCache;
use durahub_runtime::partition::state_machine::Partition;
use durahub_runtime::policy::past_inputs::omit_inputs;
use futures::stream::{self, Stream};
use prost::Message as _;
use tonic::Status;

use crate::{Api, open_partition, read_partition, status};

/// Maximum size of a history chunk with several events, in bytes (R2.92). A chunk with one event can be larger.
const CHUNK: usize = 256 * 1024;

/// Maximum number of attempts to read the first events of a history. An attempt fails if the orchestration restarts or
/// continues as new at the same moment.
const START_ATTEMPTS: usize = 20;

/// Number of bytes that the encoding adds to an event.
const FRAMING: usize = 8;

/// This many events are read on the current thread. A turn usually needs only the events of the previous turn.
const INLINE_EVENTS: u32 = 16;

/// An encoded [`wire::HistoryChunk`].
type Chunk = Vec<u8>;

/// Reads the history of an orchestration chunk by chunk.
struct HistoryReader {
    api: Api,
    reservation: RequestReservation,
    /// Memory reservations for the events in `chunks`.
    reserved: Option<ResponseReservation>,
    partition: Partition,
    at: InstanceKey,
    generation: u64,
    /// Number of the next event to read.
    next: u32,
    /// The stream ends before the event with this number.
    end: u32,
    /// Numbers of the events that the stream omits. After a failed orchestration was rewound, its worker must not
    /// receive the events about the rewind (R4.82).
    hidden: Vec<u32>,
    /// Whether a worker needs the history for a turn. It will then need it again soon, and needs no inputs of past steps.
    is_for_turn: bool,
    /// Maximum size of one event, in bytes.
    event_bytes: usize,
    /// Chunks that were read but not sent yet.
    chunks: VecDeque<Chunk>,
}

impl Api {
    /// Streams the history of an orchestration's current generation. Each restart and each continue-as-new begins a new
    /// generation. The stream is empty if the orchestration does not exist (R2.93) or if `executionId` names another
    /// generation (R2.95), unless that generation is still stored.
    pub async fn history(
        &self,
        hub: HubId,
        request: wire::StreamInstanceHistoryRequest,
        reservation: &RequestReservation,
    ) -> Result<impl Stream<Item = Result<Chunk, Status>> + Send + use<>, Status> {
        let mut reader = self.open_history(hub, &request, reservation).await?;
        // If the orchestration restarts or continues as new before its first event is read, the stream contains the new
        // history.
        for _ in 0..START_ATTEMPTS {
            if reader.end == 0 || reader.read_chunks().await? {
                break;
            }
            reader = self.open_history(hub, &request, reservation).await?;
        }
        Ok(stream::try_unfold(reader, async |mut reader| {
            Ok(reader.next_chunk().await?.map(|chunk| (chunk, reader)))
        }))
    }

    /// Finds the generation of an orchestration and the range of events that its history stream contains.
    async fn open_history(
        &self,
        hub: HubId,
        request: &wire::StreamInstanceHistoryRequest,
        reservation: &RequestReservation,
    ) -> Result<HistoryReader, Status> {
        let at = InstanceKey::new(hub, request.instance_id.as_str());
        let partition = self.0.partitions.of(hub, &at.instance).clone();
        let head = read_partition(&partition, GetHead { at: at.clone(), steps: false })
            .await?
            .take_record();
        let execution_id =
            request.execution_id.as_ref().map(Text::as_str).filter(|id| !id.is_empty());
        let mut earlier = head.iter().flat_map(|head| head.earlier().all());
        let earlier = match earlier.rfind(|it| Some(&*it.execution_id) == execution_id) {
            Some(it) if !request.for_work_item_processing => {
                Some((it.generation, it.history_events))
            }
            _ => None,
        };
        let head = head.filter(|head| execution_id.is_none_or(|id| id == head.execution_id()));
        let head = head.unwrap_or_default();
        let (generation, mut end) =
            earlier.unwrap_or_else(|| (head.generation(), head.history().events()));
        // `durahub replay` must not deliver an event that an operator has dropped.
        let mut hidden =
            if earlier.is_some() { Vec::new() } else { head.history().dropped().to_vec() };
        if request.for_work_item_processing {
            // A worker receives only the events that existed when its work item was created, and no later events
            // (R2.94).
            let turn_events =
                self.0.dispatch.leaders().turn_history_length(hub, &at.instance).await;
            let turn_events = turn_events.map_err(status::from_completion_error)?;
            end = end.min(turn_events.unwrap_or(end));
            hidden = head.history().hidden().to_vec();
        }
        Ok(HistoryReader {
            api: self.clone(),
            reservation: reservation.clone(),
            reserved: None,
            partition,
            at,
            generation,
            next: 0,
            end,
            hidden,
            is_for_turn: request.for_work_item_processing,
            event_bytes: self.limits().send_limit(
                usize::try_from(request.max_receive_bytes).unwrap_or(usize::MAX),
                self.0.settings.send_bytes,
            ),
            chunks: VecDeque::new(),
        })
    }
}

impl HistoryReader {
    /// Returns the next chunk of the history, or `None` after the last event.
    async fn next_chunk(&mut self) -> Result<Option<Chunk>, Status> {
        while self.chunks.is_empty() && self.next < self.end {
            if !self.read_chunks().await? {
                return Err(ErrorReason::Interrupted.error(
                    "the history changed during the call, because the instance was purged or a new generation began; \
                     repeat the call",
                ));
            }
        }
        let chunk = self.chunks.pop_front();
        if let (Some(chunk), Some(reserved)) = (&chunk, &mut self.reserved) {
            reserved.pass_on(chunk.len());
        }
        Ok(chunk)
    }

    /// Reads the next events of the history and divides them into chunks. Returns `false` if this generation of the
    /// orchestration is neither cached nor stored.
    async fn read_chunks(&mut self) -> Result<bool, Status> {
        // The events of the previous read are no longer needed: the stream has sent or omitted each of them. Therefore
        // their memory reservations are released.
        self.reserved = None;
        if self.read_cached_chunk().await? {
            return Ok(true);
        }
        let reader = open_partition(&self.partition).await?;
        let mut reserved = self.api.reserve_response(&self.reservation).await?;
        let (at, generation, from, end) = (&self.at, self.generation, self.next, self.end);
        let query = GetHistoryPart { at: at.clone(), generation, from, end, bytes: CHUNK as u32 };
        // A worker waits for these few events, and the change to another thread would take longer than the read.
        let answer = match self.is_for_turn && end - from <= INLINE_EVENTS {
            true => reader.read_inline(query).await,
            false => reader.read(query).await,
        };
        let Some(part) = answer.map_err(status::from_cluster_error)?.part else { return Ok(false) };
        let mut events = part.events;
        let omitted_bytes = if self.is_for_turn { omit_inputs(&mut events) } else { 0 };
        self.cache().inspect(|it| it.append(at, generation, from, &events, omitted_bytes));
        let next = from + events.len() as u32;
        reserved.shrink_to(events.iter().map(|event| event.len() + FRAMING).sum());
        self.reserved = Some(reserved);
        self.add_chunks(events)?;
        self.next = next;
        Ok(true)
    }

    /// Divides the events from `next` on into chunks. An event that is larger than a chunk gets one of its own.
    fn add_chunks(&mut self, events: Vec<bytes::Bytes>) -> Result<(), Status> {
        let mut chunks: Vec<wire::HistoryChunk> = Vec::new();
        let (mut bytes, limit) = (0, self.event_bytes);
        for (number, event) in (self.next..).zip(events) {
            if self.hidden.contains(&number) {
                continue;
            }
            if event.len() > limit {
                return Err(ErrorReason::MessageTooLarge.error(format!(
                    "event {number} of this history takes {} bytes, the limit of a message is {limit} \
                     (limits.worker_message_bytes)",
                    event.len()
                )));
            }
            bytes += event.len();
            match chunks.last_mut() {
                Some(chunk) if bytes <= CHUNK => chunk.events.push(event),
                _ => {
                    bytes = event.len();
                    chunks.push(wire::HistoryChunk { events: vec![event] });
                }
            }
        }
        self.chunks.extend(chunks.iter().map(wire::HistoryChunk::encode_to_vec));
        Ok(())
    }

    /// Takes the next chunk from the cache. Returns `false` if the cache cannot supply it.
    async fn read_cached_chunk(&mut self) -> Result<bool, Status> {
        let Some(cache) = self.cache() else { return Ok(false) };
        let mut reserved = self.api.reserve_response(&self.reservation).await?;
        let (chunk, events) = cache.chunk(&self.at, self.generation, self.next..self.end, CHUNK);
        // The caller reports an event that is too large.
        if events == 0 || chunk.len() > self.api.0.settings.send_bytes {
            return Ok(false);
        }
        reserved.shrink_to(chunk.len());
        self.reserved = Some(reserved);
        self.chunks.push_back(chunk);
        self.next += events;
        Ok(true)
    }

    fn cache(&self) -> Option<&HistoryCache> {
        let is_cached = self.is_for_turn && self.hidden.is_empty();
        is_cached.then_some(self.api.0.dispatch.history_cache())
    }
}
