//! The engine's interface to storage: ordered rows.
//!
//! A [`View`] is synchronous and returns no errors. A storage error stops the process before the engine sees it, so
//! the engine needs no error handling for storage.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

/// Read access to the rows of one partition, ordered by key.
pub trait View {
    /// Returns the row with the key `key`.
    fn get(&self, key: &[u8]) -> Option<Bytes>;

    /// Visits the rows with `from <= key < to` in ascending order, until `visit` returns `Break`.
    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>);
}

/// Row changes. `Some` writes a row, `None` deletes it.
pub type Changes = BTreeMap<Vec<u8>, Option<Bytes>>;

/// Returns `Continue` if `condition` is `true`, otherwise `Break`.
pub(crate) fn continue_if(condition: bool) -> ControlFlow<()> {
    if condition { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
}

/// Returns the smallest key that is greater than all keys with the prefix `prefix`.
///
/// Every stored key begins with a byte below 0xff, so such a key always exists.
pub(crate) fn after_prefix(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            break;
        }
    }
    end
}

/// Rows together with changes that are not written yet.
pub(crate) struct Overlay<'a> {
    base: &'a dyn View,
    changes: &'a Changes,
}

impl<'a> Overlay<'a> {
    pub(crate) fn new(base: &'a dyn View, changes: &'a Changes) -> Overlay<'a> {
        Overlay { base, changes }
    }
}

impl View for Overlay<'_> {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        match self.changes.get(key) {
            Some(change) => change.clone(),
            None => self.base.get(key),
        }
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) {
        let mut over = self.changes.range(from.to_vec()..to.to_vec()).peekable();
        let mut flow = ControlFlow::Continue(());
        self.base.scan(from, to, &mut |key, value| {
            while let Some((changed, change)) =
                over.next_if(|(changed, _)| changed.as_slice() < key)
            {
                if let Some(put) = change {
                    flow = visit(changed, put);
                }
                if flow.is_break() {
                    return flow;
                }
            }
            flow = match over.next_if(|(changed, _)| changed.as_slice() == key) {
                Some((_, None)) => ControlFlow::Continue(()),
                Some((_, Some(put))) => visit(key, put),
                None => visit(key, value),
            };
            flow
        });
        for (key, change) in over {
            if flow.is_break() {
                return;
            }
            if let Some(put) = change {
                flow = visit(key, put);
            }
        }
    }
}

/// Counts the bytes that a query reads with `get`. Rows can contain payloads, so their number says little about the
/// time for which a query blocks the writers.
pub(crate) struct MeteredView<'a> {
    base: &'a dyn View,
    bytes: Cell<usize>,
}

impl<'a> MeteredView<'a> {
    const BUDGET_BYTES: usize = 1 << 20;

    pub(crate) fn new(base: &'a dyn View) -> MeteredView<'a> {
        MeteredView { base, bytes: Cell::new(0) }
    }

    /// Whether the query should end, and let its caller request the rest.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.bytes.get() >= Self::BUDGET_BYTES
    }
}

impl View for MeteredView<'_> {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.base.get(key).inspect(|row| self.bytes.update(|bytes| bytes + row.len()))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) {
        self.base.scan(from, to, visit);
    }
}

/// Rows in memory, for tests and benchmarks.
impl View for BTreeMap<Vec<u8>, Bytes> {
    fn get(&self, key: &[u8]) -> Option<Bytes> {
        BTreeMap::get(self, key).cloned()
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>) {
        for (key, value) in self.range(from.to_vec()..to.to_vec()) {
            if visit(key, value).is_break() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overlay_returns_the_changed_rows() {
        let rows = |list: &[(u8, &'static str)]| -> BTreeMap<Vec<u8>, Bytes> {
            list.iter().map(|(key, value)| (vec![*key], Bytes::from(*value))).collect()
        };
        let base = rows(&[(1, "a"), (3, "c"), (5, "e"), (7, "g")]);
        let put = |text: &'static str| Some(Bytes::from(text));
        let changes: Changes = [
            (vec![0], put("z")),
            (vec![3], None),
            (vec![4], put("d")),
            (vec![5], put("E")),
            (vec![9], put("i")),
        ]
        .into();
        let overlay = Overlay::new(&base, &changes);
        let written = rows(&[(0, "z"), (1, "a"), (4, "d"), (5, "E"), (7, "g"), (9, "i")]);
        for (from, to) in [(0, 10), (0, 5), (3, 8), (8, 9), (4, 6)] {
            for limit in 1..8 {
                let collect = |view: &dyn View| {
                    let mut seen = Vec::new();
                    view.scan(&[from], &[to], &mut |key, value| {
                        seen.push((key.to_vec(), value.to_vec()));
                        continue_if(seen.len() < limit)
                    });
                    seen
                };
                assert_eq!(collect(&overlay), collect(&written), "{from}..{to} limit {limit}");
            }
        }
        for key in 0..10 {
            assert_eq!(overlay.get(&[key]), View::get(&written, &[key]));
        }
    }

    #[test]
    fn the_end_of_a_prefix_handles_bytes_of_255() {
        assert_eq!(after_prefix(&[0x10, 0x01]), [0x10, 0x02]);
        assert_eq!(after_prefix(&[0x10, 0xff, 0xff]), [0x11]);
    }
}
