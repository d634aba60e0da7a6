//! Builds the pages of lists whose entries are spread over all partitions: orchestrations, entities and entity locks.
//!
//! Each partition returns its part of a list in slices. [`MergedList`] merges the slices into one order. A page ends
//! when it has the requested number of entries, when it reaches the size limit of a message, or when too many rows were
//! read. The client receives the page with a token for the next page. The token contains the position at which the page
//! ended, so paging continues correctly if entries are created, changed or deleted in the meantime.
//!
//! Lists must not delay the dispatch of work. Therefore each read covers only a few hundred rows and runs on a thread
//! that may block. The node builds only a few pages at the same time.

use std::collections::VecDeque;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use durahub_engine::ListCursor;
use durahub_engine::read::Query;
use durahub_proto::Text;
use durahub_runtime::partition::state_machine::Partition;
use futures::future::try_join_all;
use prost::Message;
use tonic::Status;

use super::{Api, SEND_LIMIT, read_partition};

/// Default number of entries on a page (R2.75, R2.82, R2.102).
pub(crate) const PAGE: usize = 100;
/// Maximum number of entries on a page.
pub(crate) const PAGE_MAX: usize = 1000;
/// Maximum number of entries that one read of a partition returns.
const SLICE_MAX: usize = 128;
/// A page ends after the server has read this number of rows, even if the page has fewer entries than requested. This
/// happens only if few entries match the conditions of the list.
const ROWS_MAX: u64 = 20_000;
/// Maximum number of pages that the node builds at the same time. Further list calls wait.
pub(crate) const PAGES_AT_ONCE: usize = 4;
/// Number of bytes in a message that are reserved for everything except the entries.
const PAGE_OVERHEAD: usize = 4 * 1024;
/// Number of bytes that the encoding of a page adds to each entry.
const ENTRY_OVERHEAD: usize = 8;

/// A query for a slice of a list. A slice consists of successive entries that one partition stores.
pub(crate) trait SliceQuery: Query {
    /// An entry of the list.
    type Entry: Send + Sync;

    /// Creates the query for the next slice. The slice begins after the cursor `after` and has at most `limit` entries.
    fn next(&self, after: Option<ListCursor>, limit: u32) -> Self;

    /// Returns the slice that an answer contains.
    fn slice(answer: Self::Answer) -> Slice<Self::Entry>;
}

/// Successive entries of a list, all from one partition.
pub(crate) struct Slice<T> {
    /// The entries with their cursors, in the order of the list.
    pub(crate) entries: VecDeque<(ListCursor, T)>,
    /// Cursor up to which the partition was read. `None` if the partition has no further entries.
    pub(crate) reached: Option<ListCursor>,
    /// Number of rows that the partition has read.
    pub(crate) rows: u64,
}

/// A page of a list.
pub(crate) struct Page<T> {
    pub(crate) entries: Vec<T>,
    /// The next page begins after this cursor. `None` if this is the last page.
    pub(crate) next: Option<ListCursor>,
    /// Number of rows that the partitions have read to find the entries.
    pub(crate) rows: u64,
}

impl Api {
    /// Reads the page that begins after the cursor `after`, with at most `count` entries.
    ///
    /// The node builds only a few pages at the same time. If this function waited for memory for the response, clients
    /// that do not read their responses could block the lists of all other clients. Therefore the caller must reserve
    /// this memory before the call.
    pub(crate) async fn read_page<Q: SliceQuery<Entry: Message>>(
        &self,
        query: Q,
        after: Option<ListCursor>,
        count: usize,
    ) -> Result<Page<Q::Entry>, Status> {
        self.read_and_load_page(query, after, count, 1, async |entries| Ok(entries)).await
    }

    /// Reads a page in two steps. First, the partitions return references to the entries, for example ids. Then the
    /// function `load` reads the entries. It receives at most `batch` references at a time, and omits entries that no
    /// longer belong to the list.
    pub(crate) async fn read_and_load_page<Q, T, F>(
        &self,
        query: Q,
        after: Option<ListCursor>,
        count: usize,
        batch: usize,
        load: impl Fn(Vec<(ListCursor, Q::Entry)>) -> F,
    ) -> Result<Page<T>, Status>
    where
        Q: SliceQuery,
        T: Message,
        F: Future<Output = Result<Vec<(ListCursor, T)>, Status>>,
    {
        // The semaphore is never closed, so the result always contains a slot.
        let _page_slot = self.0.page_slots.acquire().await;
        let mut list = MergedList::begin(self.0.partitions.all(), query, after, count).await?;
        let (mut entries, mut bytes, mut last) = (Vec::new(), PAGE_OVERHEAD, None);
        loop {
            // The code requests one entry more than the page may contain. If this entry exists, another page follows.
            // So a client never requests an empty last page (R2.76).
            let missing = count + 1 - entries.len();
            let batch = list.next_entries(missing.min(batch)).await?;
            if batch.is_empty() {
                let next = list.unread().map(|(cursor, _)| cursor.clone());
                return Ok(Page { entries, next, rows: list.rows });
            }
            for (cursor, entry) in load(batch).await? {
                bytes += entry.encoded_len() + ENTRY_OVERHEAD;
                // An entry above the limit gets a page of its own.
                if entries.len() == count || (bytes > SEND_LIMIT && !entries.is_empty()) {
                    return Ok(Page { entries, next: last, rows: list.rows });
                }
                entries.push(entry);
                last = Some(cursor);
            }
        }
    }
}

impl<T: Message> Page<T> {
    /// Fails if the only entry exceeds what the client accepts. Earlier pages contain all entries before this one.
    pub(crate) fn check_size(&self, limit: usize, id: fn(&T) -> &str) -> Result<(), Status> {
        let [entry] = &self.entries[..] else { return Ok(()) };
        let limit = limit.max(SEND_LIMIT);
        let bytes = entry.encoded_len();
        if PAGE_OVERHEAD + ENTRY_OVERHEAD + bytes <= limit {
            return Ok(());
        }
        Err(Status::resource_exhausted(format!(
            "{} takes {bytes} bytes in this list, the limit of a message is {limit}; list without inputs, \
             outputs and entity states",
            id(entry)
        )))
    }
}

/// Merges the entries of all partitions into one order.
struct MergedList<Q: SliceQuery> {
    query: Q,
    /// All partitions, each with the slice that was read last.
    sources: Vec<(Partition, Slice<Q::Entry>)>,
    /// Maximum number of entries that one read of a partition returns.
    slice_size: u32,
    /// Number of rows that all partitions have read for this page.
    rows: u64,
}

impl<Q: SliceQuery> MergedList<Q> {
    /// Begins a list after the cursor `after`. Reads the first slice of every partition, so that the list contains
    /// everything that was acknowledged before the call (invariant S12).
    async fn begin(
        partitions: &[Partition],
        query: Q,
        after: Option<ListCursor>,
        count: usize,
    ) -> Result<MergedList<Q>, Status> {
        // Ids are spread evenly over the partitions, so a page needs about `share` entries from each partition. Reading
        // a quarter more usually avoids a second read.
        let share = count.div_ceil(partitions.len().max(1));
        let slice_size = (share + share / 4 + 2).min(SLICE_MAX) as u32;
        let mut list = MergedList { query, sources: Vec::new(), slice_size, rows: 0 };
        let reads = partitions.iter().map(|partition| list.read_slice(partition, after.clone()));
        let slices = try_join_all(reads).await?;
        list.rows = slices.iter().map(|slice| slice.rows).sum();
        list.sources = partitions.iter().cloned().zip(slices).collect();
        Ok(list)
    }

    async fn read_slice(
        &self,
        partition: &Partition,
        after: Option<ListCursor>,
    ) -> Result<Slice<Q::Entry>, Status> {
        let query = self.query.next(after, self.slice_size);
        let answer = read_partition(partition, query).await?;
        Ok(Q::slice(answer))
    }

    /// Returns the next entries, at most `count`. The result is empty at the end of the list. It is also empty if too
    /// many rows were read for this page. In this case, [`MergedList::unread`] returns the cursor at which the next
    /// page begins.
    async fn next_entries(&mut self, count: usize) -> Result<Vec<(ListCursor, Q::Entry)>, Status> {
        let mut entries = Vec::new();
        while entries.len() < count {
            let buffered = self.sources.iter().enumerate();
            let first = buffered
                .filter_map(|(index, (_, slice))| Some((&slice.entries.front()?.0, index)))
                .min();
            // A partition with an empty buffer may still store an entry that sorts before `first`. Read that partition
            // before `first` is returned.
            let unread = self.unread();
            let unread =
                unread.filter(|(reached, _)| first.is_none_or(|(cursor, _)| *reached < cursor));
            match (unread, first) {
                (Some(_), _) if self.rows > ROWS_MAX => break,
                (Some((reached, index)), _) => {
                    let after = Some(reached.clone());
                    let slice = self.read_slice(&self.sources[index].0, after).await?;
                    self.rows += slice.rows;
                    self.sources[index].1 = slice;
                }
                (None, Some((_, index))) => {
                    entries.extend(self.sources[index].1.entries.pop_front());
                }
                (None, None) => break,
            }
        }
        Ok(entries)
    }

    /// Returns the cursor and the index of the partition to read next. A partition needs a read if its buffer is empty
    /// and it may have more entries. Among these partitions, the lowest cursor wins.
    fn unread(&self) -> Option<(&ListCursor, usize)> {
        let sources = self.sources.iter().enumerate();
        let unread = sources.filter(|(_, (_, slice))| slice.entries.is_empty());
        unread.filter_map(|(index, (_, slice))| Some((slice.reached.as_ref()?, index))).min()
    }
}

/// Converts the page size in a request of an SDK. 0 means the default size.
pub(crate) fn page_size(field: &str, requested: i32) -> Result<usize, Status> {
    match usize::try_from(requested) {
        Ok(0) => Ok(PAGE),
        Ok(requested) => Ok(requested.min(PAGE_MAX)),
        Err(_) => Err(Status::invalid_argument(format!(
            "{field}: {requested} is negative; use 1 to {PAGE_MAX}, or 0 for the default of {PAGE}"
        ))),
    }
}

/// Content of a page token for lists of orchestrations: the cursor at which the next page begins. For clients, the
/// token is opaque text.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct PageToken {
    /// Number that identifies the order of the list, for example the order by id. A token is valid only for lists with
    /// the same order.
    #[prost(int32, tag = "1")]
    order: i32,
    #[prost(int64, tag = "2")]
    time: i64,
    #[prost(string, tag = "3")]
    instance: String,
    /// Makes the instance id visible in the base64 text of the token, because the tests of one SDK look for the id
    /// there. The value is the id, decoded as base64. Empty if the id has characters outside the base64 alphabet. The
    /// server never reads this field.
    #[prost(bytes = "vec", tag = "4")]
    readable: Vec<u8>,
}

impl PageToken {
    /// Encodes the token for the next page. Returns `None` after the last page.
    pub(crate) fn encode_next(order: i32, next: Option<ListCursor>) -> Option<String> {
        let ListCursor { time, instance } = next?;
        let padded = format!("{instance:A<width$}", width = instance.len().next_multiple_of(4));
        let id = URL_SAFE_NO_PAD.decode(padded).unwrap_or_default();
        let mut token = PageToken { order, time, instance, readable: id.clone() };
        // Base64 encodes groups of three bytes. So the id is visible in the token only if its bytes start at a
        // multiple of three bytes.
        while !(token.encoded_len() - id.len()).is_multiple_of(3) {
            token.readable.insert(0, 0);
        }
        Some(URL_SAFE_NO_PAD.encode(token.encode_to_vec()))
    }

    /// Decodes the token of a request. An unset or empty token means the first page (R2.78, R2.82).
    pub(crate) fn parse(
        field: &str,
        token: Option<&Text>,
        order: i32,
    ) -> Result<Option<ListCursor>, Status> {
        let Some(token) = token.filter(|token| !token.is_empty()) else { return Ok(None) };
        let bytes = URL_SAFE_NO_PAD.decode(token.as_str()).ok();
        bytes
            .and_then(|bytes| PageToken::decode(bytes.as_slice()).ok())
            .filter(|token| token.order == order)
            .map(|PageToken { time, instance, .. }| Some(ListCursor { time, instance }))
            .ok_or_else(|| wrong_token(field))
    }
}

/// Error for a page token that does not belong to the requested list. `field` is the name of the request field.
pub(crate) fn wrong_token(field: &str) -> Status {
    Status::invalid_argument(format!(
        "{field}: does not belong to this list; leave it unset for the first page, then send the token of the previous \
         page with the same filter"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// R2.83: one SDK expects the last id inside the token.
    #[test]
    fn a_page_token_contains_the_last_id() {
        for length in 1..=150 {
            for id in ["x".repeat(length), format!("{}:0001", "x".repeat(length))] {
                let cursor = ListCursor { time: 1_700_000_000_123_456_789, instance: id.clone() };
                let token = PageToken::encode_next(2, Some(cursor.clone())).expect("a next page");
                assert!(token.contains(&id) || id.contains(':'), "{id}: {token}");
                let parsed = PageToken::parse("token", Some(&token.into()), 2).expect("is valid");
                assert_eq!(parsed, Some(cursor));
            }
        }
        assert_eq!(PageToken::encode_next(2, None), None);
    }
}
