//! Reads index rows that are sorted by time and id, in either direction, and merges several such ranges.

use std::collections::VecDeque;

use super::ListFilter;
use crate::state::ListCursor;
use crate::state::keys::{KeyRange, ReadKey as _, WriteKey};
use crate::view::{View, after_prefix, continue_if};

/// Number of index rows that a query reads at once from each range.
pub(super) const SCAN_ROWS: usize = 8;

/// A list, and the place at which its next slice begins.
#[derive(Clone, Copy)]
pub(super) struct Search<'a> {
    pub(super) list: &'a ListFilter,
    pub(super) after: Option<&'a ListCursor>,
    pub(super) newest_first: bool,
}

/// Sort key of an orchestration in a list.
pub(super) fn sort_key(cursor: &ListCursor, newest_first: bool) -> (i64, &str) {
    // The bitwise complement reverses the order of the times, and it cannot overflow.
    (if newest_first { !cursor.time } else { cursor.time }, &cursor.instance)
}

/// Orchestrations that may belong to a list, in the order of this list.
#[derive(Default)]
pub(super) struct Candidates {
    /// These come before all rows of `scans`.
    next: VecDeque<ListCursor>,
    scans: Vec<TimeScan>,
    newest_first: bool,
}

impl Candidates {
    /// Merges the index rows whose keys consist of one of these prefixes and a cursor.
    pub(super) fn scan(search: Search<'_>, prefixes: impl Iterator<Item = Vec<u8>>) -> Candidates {
        let scans = prefixes.map(|prefix| TimeScan::new(TimeIndex(prefix), search)).collect();
        Candidates { next: VecDeque::new(), scans, newest_first: search.newest_first }
    }

    pub(super) fn sorted(cursors: Vec<ListCursor>) -> Candidates {
        Candidates { next: cursors.into(), ..Default::default() }
    }

    /// Returns the next `count` candidates, or all that remain. `rows` counts the rows that were read.
    pub(super) fn peek(&mut self, view: &dyn View, count: usize, rows: &mut u64) -> &[ListCursor] {
        while self.next.len() < count {
            let heads = self.scans.iter_mut().filter_map(|scan| scan.peek(view, rows));
            let first = heads.min_by_key(|it| sort_key(it, self.newest_first)).cloned();
            let Some(first) = first else { break };
            for scan in &mut self.scans {
                scan.buffer.pop_front_if(|it| *it == first);
            }
            self.next.push_back(first);
        }
        let count = count.min(self.next.len());
        &self.next.make_contiguous()[..count]
    }

    pub(super) fn pop(&mut self, view: &dyn View, rows: &mut u64) -> Option<ListCursor> {
        self.peek(view, 1, rows);
        self.next.pop_front()
    }
}

/// The index rows whose keys consist of this prefix and a cursor.
struct TimeIndex(Vec<u8>);

impl TimeIndex {
    fn key(&self, fields: impl WriteKey) -> Vec<u8> {
        let mut key = self.0.clone();
        fields.write(&mut key);
        key
    }

    fn between(&self, from: i64, before: i64) -> KeyRange {
        self.key(from)..self.key(before)
    }

    fn after(&self, range: KeyRange, cursor: Option<&ListCursor>) -> KeyRange {
        let next = cursor.map(|cursor| after_prefix(&self.key(cursor)));
        range.start.max(next.unwrap_or_default())..range.end
    }

    fn read(
        &self,
        view: &dyn View,
        range: &KeyRange,
        limit: usize,
        rows: &mut u64,
    ) -> Vec<ListCursor> {
        let mut found = Vec::new();
        if !range.is_empty() {
            view.scan(&range.start, &range.end, &mut |key, _| {
                let cursor = ListCursor::read(&mut &key[self.0.len()..]);
                found.push(cursor.expect("a stored key is valid"));
                continue_if(found.len() < limit)
            });
        }
        *rows += found.len() as u64;
        found
    }
}

/// Reads the rows of one prefix, a few at a time.
struct TimeScan {
    index: TimeIndex,
    buffer: VecDeque<ListCursor>,
    /// The index rows that follow those in `buffer`. `None` if there are no further rows.
    rest: Option<KeyRange>,
    /// Older rows, to be read after `rest`. Set only for newest-first lists.
    earlier: Option<EarlierRows>,
}

impl TimeScan {
    fn new(index: TimeIndex, Search { list, after, newest_first }: Search<'_>) -> TimeScan {
        let from = list.from.unwrap_or(i64::MIN);
        let before = list.before.unwrap_or(i64::MAX);
        let rows_before = |end| index.after(index.between(from, end), after);
        if !newest_first {
            let rest = Some(rows_before(before));
            return TimeScan { index, buffer: VecDeque::new(), rest, earlier: None };
        }
        // The orchestrations with the same time as `after` come first, then those with an earlier time.
        let rest = after.map(|after| rows_before(before.min(after.time.saturating_add(1))));
        let end = after.map_or(before, |after| before.min(after.time));
        let earlier = Some(EarlierRows { from, end, span: u64::MAX });
        TimeScan { index, buffer: VecDeque::new(), rest, earlier }
    }

    /// Returns the next orchestration without removing it.
    fn peek(&mut self, view: &dyn View, rows: &mut u64) -> Option<&ListCursor> {
        if self.buffer.is_empty()
            && let Some(rest) = self.rest.take()
        {
            let found = self.index.read(view, &rest, SCAN_ROWS, rows);
            if found.len() == SCAN_ROWS {
                self.rest = Some(self.index.after(rest, found.last()));
            }
            self.buffer = found.into();
        }
        if self.buffer.is_empty()
            && let Some(earlier) = &mut self.earlier
        {
            (self.buffer, self.rest) = earlier.next_block(view, &self.index, rows);
        }
        self.buffer.front()
    }
}

/// Reads the index rows in the time range `from..end`, in blocks, newest first.
///
/// A `View` cannot scan backward, because sled 0.34 can loop forever in a backward scan. Instead, this type scans a
/// short time window just before `end`. If the window has too many rows, a binary search over time narrows it.
struct EarlierRows {
    from: i64,
    end: i64,
    /// Length of the time range that is read next, in nanoseconds.
    span: u64,
}

impl EarlierRows {
    /// Returns the newest block of unread rows, and moves `end` back past it. An empty block means that no rows remain.
    ///
    /// If more than [`SCAN_ROWS`] rows share one timestamp, the block may not hold all of them. The function then also
    /// returns the range of the remaining rows with that timestamp.
    fn next_block(
        &mut self,
        view: &dyn View,
        index: &TimeIndex,
        rows: &mut u64,
    ) -> (VecDeque<ListCursor>, Option<KeyRange>) {
        while self.from < self.end {
            let start = self.end.saturating_sub_unsigned(self.span).max(self.from);
            let length = self.end.abs_diff(start);
            let range = index.between(start, self.end);
            let mut found = index.read(view, &range, SCAN_ROWS + 1, rows);
            let is_full = found.len() > SCAN_ROWS;
            if let ([first, .., last], true) = (&found[..], is_full && length > 1) {
                // Too many rows. Shrink the window to the time that these rows cover, which should hold about one
                // block.
                self.span = first.time.abs_diff(last.time).clamp(1, length / 2);
                self.skip_empty_end(view, index, last.time, rows);
                continue;
            }
            self.end = start;
            if found.len() <= SCAN_ROWS / 2 {
                self.span = self.span.saturating_mul(2);
            }
            if !found.is_empty() {
                let rest = is_full.then(|| index.after(range, found.last()));
                found.sort_by(|a, b| sort_key(a, true).cmp(&sort_key(b, true)));
                return (found.into(), rest);
            }
        }
        Default::default()
    }

    /// Lowers `end` by binary search until it is at most `span` after the newest unread row. The search starts at
    /// `known`, the time of any unread row.
    fn skip_empty_end(
        &mut self,
        view: &dyn View,
        index: &TimeIndex,
        mut known: i64,
        rows: &mut u64,
    ) {
        while self.end.abs_diff(known) > self.span {
            let middle = known.saturating_add_unsigned(self.end.abs_diff(known).div_ceil(2));
            match index.read(view, &index.between(middle, self.end), 1, rows).pop() {
                Some(cursor) => known = cursor.time,
                None => self.end = middle,
            }
        }
    }
}
