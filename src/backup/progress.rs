//! Reports how far a restore has come.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A smaller backup is restored in a moment, and needs no reports.
const REPORTED_BYTES: u64 = 1 << 20;

/// Counts the bytes of one step of a restore, and reports each tenth. Clones share the count.
#[derive(Clone)]
pub(crate) struct Progress {
    /// For example "copied".
    step: &'static str,
    /// For example "backup".
    subject: &'static str,
    total: u64,
    done: Arc<AtomicU64>,
    report: fn(&str),
}

impl Progress {
    pub(crate) fn new(
        step: &'static str,
        subject: &'static str,
        total: u64,
        report: fn(&str),
    ) -> Progress {
        Progress { step, subject, total, done: Arc::default(), report }
    }

    pub(crate) fn add(&self, bytes: usize) {
        let before = self.done.fetch_add(bytes as u64, Ordering::Relaxed);
        let tenths = |done: u64| (done * 10 / self.total.max(1)).min(10);
        let now = tenths(before + bytes as u64);
        if self.total >= REPORTED_BYTES && now > tenths(before) {
            (self.report)(&format!("{} {} % of the {}", self.step, now * 10, self.subject));
        }
    }

    /// Counts the bytes that are read from `reader`.
    pub(crate) fn counting<R: Read>(&self, reader: R) -> impl Read + use<R> {
        CountingReader { reader, progress: self.clone() }
    }
}

struct CountingReader<R> {
    reader: R,
    progress: Progress,
}

impl<R: Read> Read for CountingReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.reader.read(into).inspect(|bytes| self.progress.add(*bytes))
    }
}
