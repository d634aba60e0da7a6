//! Keeps the histories of running orchestrations in memory, because a worker needs the history for each turn. The events
//! lack the inputs that a turn omits, so clients never get them.
//!
//! The history of a generation only grows, and the cache receives only committed events. So a cached history is always
//! the beginning of the stored one, also after a leader change.
//!
//! A full cache accepts no further events. If it replaced older histories, then more histories than fit would evict
//! each other before their next turns.

use std::cell::RefCell;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use durahub_base::collections::HashMap;
use durahub_engine::{InstanceKey, InstanceRecord, View, read};
use durahub_proto::wire;
use parking_lot::Mutex;
use prost::Message as _;

use crate::dispatch::outgoing_item::{encode_events, encoded_events_len, split_events};
use crate::policy::past_inputs::omit_inputs;

/// A shorter history is read from its rows.
const MIN_BYTES: u64 = 8 << 10;
/// New events join the last block of a history until it has this size. The block is copied for that.
const BLOCK_BYTES: usize = 16 << 10;
/// Rows are read in parts of this size, so that their inputs are never in memory together.
const PART_BYTES: usize = 256 << 10;
/// Commands wait while a history is read. So a read stops after this many stored bytes, and continues after the commands.
const BYTES_PER_READ: usize = 4 << 20;
/// An unused history survives at most this many calls of [`HistoryCache::remove_unused`].
const MAX_IDLE_ROUNDS: usize = 60;
/// The encoded key of the field `HistoryChunk.events`: its number times 8, plus the wire type.
const CHUNK_EVENT_KEY: u8 = 8 + 2;

/// The beginnings of long histories.
pub struct HistoryCache {
    capacity: usize,
    /// Lets short orchestrations end without the lock.
    is_in_use: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    histories: HashMap<InstanceKey, CachedHistory>,
    bytes: usize,
}

#[derive(Default)]
struct CachedHistory {
    generation: u64,
    /// Each block with the index of its first event.
    blocks: Vec<(u32, Bytes)>,
    /// Number of events in the blocks.
    events: u32,
    bytes: usize,
    /// Size of the inputs that the stored events have in addition.
    omitted_bytes: usize,
    /// Number of calls of [`HistoryCache::remove_unused`] since the last use.
    idle_rounds: usize,
}

/// The past events of a turn.
#[derive(Default)]
pub(super) struct PastEvents {
    /// Results of [`encode_events`].
    pub(super) blocks: Vec<Bytes>,
    /// The events after those of the blocks.
    pub(super) events: Vec<Bytes>,
}

/// The result of [`HistoryCache::load`].
pub(super) enum Loaded<T> {
    Whole(T),
    TooLarge,
    /// The read has spent its budget. The caller releases the rows, and calls again.
    Unfinished,
}

/// What the earlier reads of one turn have loaded. The cache cannot keep it for them, because it may be full.
#[derive(Default)]
pub(crate) struct Progress(RefCell<Beginning>);

/// The first events of a generation.
#[derive(Default)]
struct Beginning {
    generation: u64,
    blocks: Vec<Bytes>,
    events: u32,
}

impl PastEvents {
    /// Their size in a message.
    pub(super) fn encoded_len(&self) -> usize {
        self.blocks.iter().map(Bytes::len).sum::<usize>() + encoded_events_len(&self.events)
    }

    pub(super) fn into_events(self) -> Vec<Bytes> {
        let decode = |block| wire::OrchestratorRequest::decode(block).expect("a block is valid");
        let cached = self.blocks.into_iter().flat_map(|block| decode(block).past_events);
        cached.chain(self.events).collect()
    }
}

impl HistoryCache {
    /// Creates a cache that uses at most `capacity` bytes.
    pub(crate) fn new(capacity: usize) -> HistoryCache {
        HistoryCache { capacity, is_in_use: AtomicBool::new(false), state: Mutex::default() }
    }

    /// Returns the history of an orchestration for a worker. What the cache lacks comes from `view`. The read stops as soon as
    /// the events take more than `limit` bytes.
    pub(super) fn load(
        &self,
        view: &dyn View,
        at: &InstanceKey,
        record: &InstanceRecord,
        limit: usize,
        progress: &Progress,
    ) -> Loaded<PastEvents> {
        let (generation, end) = (record.generation(), record.history().events());
        let mut past = PastEvents::default();
        if record.history().bytes() < MIN_BYTES {
            past.events = read::events(view, at, generation, end);
            omit_inputs(&mut past.events);
        } else {
            let read = |from, bytes| read::first_events_in(view, at, generation, from..end, bytes);
            past.blocks = match self.load_blocks(at, generation, end, limit, progress, read) {
                Loaded::Whole(blocks) => blocks,
                Loaded::TooLarge => return Loaded::TooLarge,
                Loaded::Unfinished => return Loaded::Unfinished,
            };
        }
        // A rewind hides events in the middle of the history.
        if !record.history().hidden().is_empty() {
            past = PastEvents { blocks: Vec::new(), events: past.into_events() };
            read::hide_events(&mut past.events, record);
        }
        if past.encoded_len() <= limit { Loaded::Whole(past) } else { Loaded::TooLarge }
    }

    /// `read` returns the stored events from an index on, up to about a number of bytes.
    fn load_blocks(
        &self,
        at: &InstanceKey,
        generation: u64,
        end: u32,
        limit: usize,
        progress: &Progress,
        read: impl Fn(u32, u32) -> Vec<Bytes>,
    ) -> Loaded<Vec<Bytes>> {
        let loaded = &mut *progress.0.borrow_mut();
        if loaded.generation != generation || !(1..=end).contains(&loaded.events) {
            let (blocks, events) = self.blocks(at, generation, end).unwrap_or_default();
            *loaded = Beginning { generation, blocks, events };
        }
        let mut bytes: usize = loaded.blocks.iter().map(Bytes::len).sum();
        let mut stored_bytes = 0;
        while bytes <= limit {
            if stored_bytes >= BYTES_PER_READ {
                return Loaded::Unfinished;
            }
            let mut events = read(loaded.events, (limit - bytes).min(PART_BYTES) as u32);
            if events.is_empty() {
                return Loaded::Whole(loaded.blocks.clone());
            }
            stored_bytes += encoded_events_len(&events);
            let omitted_bytes = omit_inputs(&mut events);
            self.append(at, generation, loaded.events, &events, omitted_bytes);
            loaded.events += events.len() as u32;
            // The events share the memory of their rows, which still have the inputs.
            let mut block = Vec::with_capacity(encoded_events_len(&events));
            encode_events(&events, &mut block);
            bytes += block.len();
            loaded.blocks.push(block.into());
        }
        Loaded::TooLarge
    }

    /// Returns the blocks of a history and the number of their events, unless that number is above `end`.
    fn blocks(&self, at: &InstanceKey, generation: u64, end: u32) -> Option<(Vec<Bytes>, u32)> {
        let mut state = self.state.lock();
        let history = state.histories.get_mut(at);
        let history = history.filter(|it| it.generation == generation && it.events <= end)?;
        history.idle_rounds = 0;
        Some((history.blocks.iter().map(|(_, block)| block.clone()).collect(), history.events))
    }

    /// Encodes the first events with these indices as a `HistoryChunk`, as far as they are cached. Also returns their
    /// number. The chunk has at most `bytes` bytes, unless it has one event.
    pub fn chunk(
        &self,
        at: &InstanceKey,
        generation: u64,
        indices: Range<u32>,
        bytes: usize,
    ) -> (Vec<u8>, u32) {
        let blocks = self.blocks_from(at, generation, indices.start, bytes).unwrap_or_default();
        let mut chunk = Vec::with_capacity(blocks.iter().map(|(_, block)| block.len()).sum());
        let cached = blocks.iter().flat_map(|(first, block)| (*first..).zip(split_events(block)));
        let mut count = 0;
        for (index, event) in cached.skip_while(|(index, _)| *index < indices.start) {
            if index >= indices.end || (count > 0 && chunk.len() + 1 + event.len() > bytes) {
                break;
            }
            chunk.push(CHUNK_EVENT_KEY);
            chunk.extend_from_slice(event);
            count += 1;
        }
        (chunk, count)
    }

    /// Returns the block with the event `index`, and the next blocks up to about `bytes` bytes.
    fn blocks_from(
        &self,
        at: &InstanceKey,
        generation: u64,
        index: u32,
        bytes: usize,
    ) -> Option<Vec<(u32, Bytes)>> {
        let mut state = self.state.lock();
        let history = state.histories.get_mut(at).filter(|it| it.generation == generation)?;
        history.idle_rounds = 0;
        let start = history.blocks.partition_point(|(first, _)| *first <= index).checked_sub(1)?;
        let mut size = 0;
        let has_room = |(_, block): &&(u32, Bytes)| {
            size += block.len();
            size == block.len() || size <= bytes
        };
        (index < history.events)
            .then(|| history.blocks[start..].iter().take_while(has_room).cloned().collect())
    }

    /// Adds events that begin at the index `from`, if they continue the cached history and fit into the cache. They must have
    /// passed [`omit_inputs`], whose result is `omitted_bytes`.
    pub fn append(
        &self,
        at: &InstanceKey,
        generation: u64,
        from: u32,
        events: &[Bytes],
        omitted_bytes: usize,
    ) {
        let bytes = encoded_events_len(events);
        let state = &mut *self.state.lock();
        if state.histories.get(at).is_some_and(|it| it.generation < generation) {
            state.remove(at);
        }
        let cached =
            state.histories.get(at).map_or((generation, 0), |it| (it.generation, it.events));
        if bytes == 0 || cached != (generation, from) || state.bytes + bytes > self.capacity {
            return;
        }
        let history = state.histories.entry(at.clone()).or_default();
        history.extend(events);
        (history.generation, history.idle_rounds) = (generation, 0);
        history.omitted_bytes += omitted_bytes;
        history.bytes += bytes;
        state.bytes += bytes;
        self.is_in_use.store(true, Ordering::Relaxed);
    }

    /// Removes the history of an orchestration that has ended.
    pub(crate) fn remove(&self, at: &InstanceKey) {
        if self.is_in_use.load(Ordering::Relaxed) {
            self.state.lock().remove(at);
        }
    }

    /// Removes the histories that were not used since the previous call.
    ///
    /// A history stays longer if it is much smaller than its rows. Otherwise an agent whose model takes a minute would read all its
    /// inputs again for each turn.
    pub(crate) fn remove_unused(&self) {
        let state = &mut *self.state.lock();
        state.histories.retain(|_, history| {
            history.idle_rounds += 1;
            history.idle_rounds <= MAX_IDLE_ROUNDS.min(1 + history.omitted_bytes / history.bytes)
        });
        state.bytes = state.histories.values().map(|history| history.bytes).sum();
        self.is_in_use.store(state.bytes > 0, Ordering::Relaxed);
    }
}

impl CachedHistory {
    fn extend(&mut self, mut events: &[Bytes]) {
        while !events.is_empty() {
            let last = self.blocks.pop_if(|(_, last)| last.len() < BLOCK_BYTES);
            let (first, last) = last.unwrap_or((self.events, Bytes::new()));
            let mut size = last.len();
            let has_room = |event: &&Bytes| {
                size += event.len();
                size - event.len() < BLOCK_BYTES
            };
            let (added, rest) = events.split_at(events.iter().take_while(has_room).count());
            let mut block = Vec::with_capacity(last.len() + encoded_events_len(added));
            block.extend_from_slice(&last);
            encode_events(added, &mut block);
            self.blocks.push((first, block.into()));
            self.events += added.len() as u32;
            events = rest;
        }
    }
}

impl State {
    fn remove(&mut self, at: &InstanceKey) {
        self.bytes -= self.histories.remove(at).map_or(0, |history| history.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three events fill a block.
    fn events(indices: Range<u8>) -> Vec<Bytes> {
        indices.map(|index| Bytes::from(vec![index; BLOCK_BYTES / 3])).collect()
    }

    fn cached(cache: &HistoryCache, at: &InstanceKey, generation: u64) -> Vec<Bytes> {
        let (blocks, count) = cache.blocks(at, generation, u32::MAX).unwrap_or_default();
        let events = wire::OrchestratorRequest::decode(&*blocks.concat()).unwrap().past_events;
        assert_eq!(events.len(), count as usize);
        events
    }

    #[test]
    fn only_the_beginning_of_the_newest_generation_is_cached() {
        let (cache, at) = (HistoryCache::new(1 << 20), InstanceKey::new(1, "a"));
        let all = |generation| cached(&cache, &at, generation);
        cache.append(&at, 5, 1, &events(1..3), 0);
        assert_eq!(all(5), events(0..0), "the first event is missing");
        for (from, end) in [(0, 1), (1, 3), (2, 4), (4, 6), (3, 4), (4, 5)] {
            cache.append(&at, 5, from.into(), &events(from..end), 0);
        }
        assert_eq!(all(5), events(0..5));
        assert_eq!(cache.blocks(&at, 5, 5).map(|(blocks, _)| blocks.len()), Some(2));
        assert_eq!(cache.blocks(&at, 5, 4), None, "a reader of older rows gets no later event");
        for from in 0..7 {
            let get = |end: u32, bytes| {
                let (chunk, count) = cache.chunk(&at, 5, u32::from(from)..end, bytes);
                let events = wire::HistoryChunk::decode(&*chunk).unwrap().events;
                assert_eq!(events.len(), count as usize);
                events
            };
            assert_eq!(get(99, usize::MAX), events(from..5));
            assert_eq!(get(4, usize::MAX), events(from..4));
            assert_eq!(get(99, BLOCK_BYTES / 2), events(from..5.min(from + 1)));
            assert_eq!(get(99, 1), events(from..5.min(from + 1)), "one event may be larger");
        }

        cache.append(&at, 4, 5, &events(5..6), 0);
        assert_eq!((all(4), all(5)), (events(0..0), events(0..5)));
        cache.append(&at, 6, 0, &events(7..8), 0);
        assert_eq!((all(5), all(6)), (events(0..0), events(7..8)));
    }

    #[test]
    fn a_full_cache_keeps_its_histories_until_they_end_or_are_unused() {
        let cache = HistoryCache::new(encoded_events_len(&events(0..20)));
        let key = |name| InstanceKey::new(1, name);
        let cached_after_append = |name| {
            cache.append(&key(name), 1, 0, &events(0..10), 0);
            cached(&cache, &key(name), 1).len()
        };
        assert_eq!(["a", "b", "c"].map(cached_after_append), [10, 10, 0]);
        cache.remove(&key("a"));
        assert_eq!(["c", "d"].map(cached_after_append), [10, 0]);
        cache.remove_unused();
        assert_eq!(["b", "d"].map(cached_after_append), [10, 0]);
        cache.remove_unused();
        assert_eq!(["d", "c", "b"].map(cached_after_append), [10, 0, 10]);
    }

    #[test]
    fn a_large_history_is_loaded_in_several_reads_also_if_the_cache_is_full() {
        let stored: Vec<_> = (0..40).map(|index| Bytes::from(vec![index; PART_BYTES])).collect();
        for capacity in [0, 1 << 20, 1 << 30] {
            let (cache, at) = (HistoryCache::new(capacity), InstanceKey::new(1, "a"));
            let (progress, indices) = (Progress::default(), RefCell::new(Vec::new()));
            let load = |generation| {
                let read = |from: u32, _| {
                    indices.borrow_mut().push(from);
                    stored.get(from as usize).cloned().into_iter().collect()
                };
                let loaded = cache.load_blocks(&at, generation, 40, usize::MAX, &progress, read);
                (loaded, indices.take())
            };
            assert!(matches!(load(1), (Loaded::Unfinished, read) if read == Vec::from_iter(0..16)));
            // The orchestration has continued as new between two reads.
            assert!(matches!(load(2), (Loaded::Unfinished, read) if read == Vec::from_iter(0..16)));
            assert!(
                matches!(load(2), (Loaded::Unfinished, read) if read == Vec::from_iter(16..32))
            );
            let (Loaded::Whole(blocks), _) = load(2) else { panic!("the rest fits into one read") };
            assert!(PastEvents { blocks, events: Vec::new() }.into_events() == stored);
        }
    }

    #[test]
    fn an_unused_history_stays_longer_the_more_inputs_it_has_omitted() {
        let cache = HistoryCache::new(1 << 20);
        let rounds_until_removal = |times: usize| {
            let (at, events) = (InstanceKey::new(1, "a"), events(0..1));
            cache.append(&at, 1, 0, &events, times * encoded_events_len(&events));
            (1..).find(|_| {
                cache.remove_unused();
                cache.state.lock().histories.is_empty()
            })
        };
        assert_eq!([0, 5, 1000].map(rounds_until_removal), [Some(2), Some(7), Some(61)]);
    }
}
