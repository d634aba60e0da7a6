//! The audit log: one JSON line for each audited call, with the caller and the decision. It never contains payloads.
//!
//! A thread of its own writes the lines, so that a slow disk does not delay calls. After an idle time, the thread
//! writes the first line at once. Then it pauses for [`PAUSE`], and writes all lines that have arrived during the pause
//! together. When the node stops, it waits up to [`FLUSH_TIMEOUT`] for the last lines.
//!
//! While the queue is full, new lines are dropped. The next line in the file contains the number of dropped lines. For
//! unauthenticated callers, the thread writes only a few lines per second, so that these callers cannot fill the disk.

use std::fs::OpenOptions;
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TryRecvError, TrySendError, sync_channel};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::oneshot;

use crate::clock::Clock;

/// Maximum number of audit lines in the queue of the writer thread.
const MAX_QUEUED_LINES: usize = 16_384;
/// Pause of the writer thread after it has emptied the queue.
const PAUSE: Duration = Duration::from_millis(10);
/// Time limit for writing the queued lines of the audit log when the node stops.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of audit lines per second for unauthenticated callers.
const MAX_UNAUTHENTICATED_PER_SECOND: u32 = 10;

/// Content of an audit line.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AuditEntry<'a> {
    /// Name of the caller and kind of its credentials. `None` for an unauthenticated caller.
    pub(crate) who: Option<(&'a str, &'a str)>,
    /// Origin of the call: the network address of the caller, or a part of the server such as `retention`.
    pub(crate) from: &'a str,
    /// Name of the call, such as `StartInstance`.
    pub(crate) what: &'a str,
    /// Task hub of the call. Empty if the call does not concern a task hub.
    pub(crate) hub: &'a str,
    /// Instance or node that the call is about. Empty if there is none.
    pub(crate) subject: &'a str,
    /// Whether the call was allowed.
    pub(crate) allowed: bool,
    /// gRPC code of the response. `None` if there was no response.
    pub(crate) code: Option<i32>,
    /// For a line about deletions after the retention time: the number of deleted instances for each status.
    pub(crate) removed: &'a [(&'a str, usize)],
}

/// Writes the audit log. Clones share the file. The default value writes nothing.
#[derive(Clone, Default)]
pub struct AuditLog(Option<Arc<Shared>>);

struct Shared {
    lines: SyncSender<WriterMessage>,
    /// Whether the writer thread must open the file again.
    reopen: Arc<AtomicBool>,
    lost: AtomicU64,
    pub(crate) clock: Clock,
    /// The current second, and the number of lines that were written for unauthenticated callers during this second.
    unauthenticated: Mutex<(i64, u32)>,
}

enum WriterMessage {
    Text(String),
    /// Asks the writer thread to reply when it has written all earlier lines.
    Flush(oneshot::Sender<()>),
}

type AuditOutput = BufWriter<Box<dyn Write + Send>>;

fn open(path: &Path) -> std::io::Result<AuditOutput> {
    let output: Box<dyn Write + Send> = match path.as_os_str() == "-" {
        true => Box::new(std::io::stdout()),
        false => Box::new(OpenOptions::new().create(true).append(true).open(path)?),
    };
    Ok(BufWriter::new(output))
}

impl AuditLog {
    /// Opens a file and starts the thread that appends lines to it. For the path `-`, the lines go to standard output.
    ///
    /// # Errors
    /// An I/O error when the file cannot be opened.
    pub fn start(path: PathBuf, clock: Clock) -> std::io::Result<AuditLog> {
        let output = open(&path)?;
        let (audit, queue, reopen) = AuditLog::with_queue(MAX_QUEUED_LINES, clock);
        std::thread::Builder::new()
            .name("audit".into())
            .spawn(move || write_lines(&path, output, &queue, &reopen))?;
        Ok(audit)
    }

    /// Creates a log with a queue of `capacity` lines. Returns the log, the receiving end of the queue, and the flag
    /// that asks the writer thread to open the file again.
    fn with_queue(
        capacity: usize,
        clock: Clock,
    ) -> (AuditLog, Receiver<WriterMessage>, Arc<AtomicBool>) {
        let (lines, queue) = sync_channel(capacity);
        let reopen = Arc::<AtomicBool>::default();
        let shared = Shared {
            lines,
            reopen: reopen.clone(),
            lost: Default::default(),
            clock,
            unauthenticated: Default::default(),
        };
        (AuditLog(Some(Arc::new(shared))), queue, reopen)
    }

    /// Checks whether lines can be appended to a file, without creating it. If the file does not exist, only its directory
    /// is checked.
    ///
    /// # Errors
    /// An I/O error when the file cannot be opened, or when its directory does not exist.
    pub fn check(path: &Path) -> std::io::Result<()> {
        match OpenOptions::new().append(true).open(path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty());
                std::fs::metadata(directory.unwrap_or_else(|| Path::new("."))).map(drop)
            }
            opened => opened.map(drop),
        }
    }

    /// Opens the file again under its name. Call this after a log rotation has renamed the old file.
    pub fn reopen(&self) {
        if let Some(shared) = &self.0 {
            shared.reopen.store(true, Ordering::Release);
            // This message only wakes the writer thread, which then sees the flag `reopen`. If the queue is full, the
            // thread is awake anyway.
            let _ = shared.lines.try_send(WriterMessage::Flush(oneshot::channel().0));
        }
    }

    /// Writes a line about instances that this node has deleted at the end of their retention time. The line contains
    /// the number of deleted instances for each status.
    pub fn record_removed_instances<'a>(
        &self,
        node: u64,
        hub: &str,
        by_status: impl IntoIterator<Item = (&'a str, usize)>,
    ) {
        self.record(&AuditEntry {
            who: Some((&format!("node {node}"), "server")),
            from: "retention",
            what: "RemoveInstances",
            hub,
            allowed: true,
            removed: &by_status.into_iter().collect::<Vec<_>>(),
            ..Default::default()
        });
    }

    /// Waits until all previous lines are in the file, at most for [`FLUSH_TIMEOUT`]. If lines are still missing after
    /// this time, the function logs a message.
    pub async fn flush(&self) {
        let Some(shared) = &self.0 else { return };
        let written = async {
            let (done, is_done) = oneshot::channel();
            let mut message = WriterMessage::Flush(done);
            // The message must not be dropped, so the loop repeats until the queue accepts it.
            while let Err(TrySendError::Full(unsent)) = shared.lines.try_send(message) {
                message = unsent;
                tokio::time::sleep(PAUSE).await;
            }
            is_done.await
        };
        if !matches!(tokio::time::timeout(FLUSH_TIMEOUT, written).await, Ok(Ok(()))) {
            tracing::error!("the last lines of the audit log were not written in time");
        }
        let lost = shared.lost.load(Ordering::Relaxed);
        if lost > 0 {
            tracing::warn!(lost, "lines are missing at the end of the audit log");
        }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn record(&self, entry: &AuditEntry<'_>) {
        let Some(shared) = &self.0 else { return };
        let now = shared.clock.now();
        if entry.who.is_none() && !shared.admit_unauthenticated(now.div_euclid(1_000_000_000)) {
            shared.lost.fetch_add(1, Ordering::Relaxed);
            return;
        }
        let lost = shared.lost.swap(0, Ordering::Relaxed);
        let line = line(entry, now, lost);
        if shared.lines.try_send(WriterMessage::Text(line)).is_err() {
            shared.lost.fetch_add(lost + 1, Ordering::Relaxed);
        }
    }
}

impl Shared {
    /// Counts an audit line for an unauthenticated caller. Returns false if the limit for the current second is
    /// reached.
    fn admit_unauthenticated(&self, second: i64) -> bool {
        let mut unauthenticated = self.unauthenticated.lock();
        if unauthenticated.0 != second {
            *unauthenticated = (second, 0);
        }
        unauthenticated.1 += 1;
        unauthenticated.1 <= MAX_UNAUTHENTICATED_PER_SECOND
    }
}

fn line(entry: &AuditEntry<'_>, now: i64, lost: u64) -> String {
    let (seconds, nanos) = (now.div_euclid(1_000_000_000), now.rem_euclid(1_000_000_000));
    let time = prost_types::Timestamp { seconds, nanos: nanos as i32 };
    let mut line = json!({
        "time": time.to_string(),
        "who": entry.who.map(|(name, _)| name),
        "identity": entry.who.map_or("unknown", |(_, kind)| kind),
        "from": entry.from,
        "what": entry.what,
        "decision": if entry.allowed { "allowed" } else { "denied" },
    });
    let mut add = |key: &str, value: serde_json::Value| line[key] = value;
    if !entry.hub.is_empty() {
        add("hub", entry.hub.into());
    }
    if !entry.subject.is_empty() {
        add("instance", entry.subject.into());
    }
    if let Some(code) = entry.code {
        add("code", code.into());
    }
    if !entry.removed.is_empty() {
        let counts =
            entry.removed.iter().map(|(status, count)| ((*status).to_owned(), (*count).into()));
        add("removed", serde_json::Value::Object(counts.collect()));
    }
    if lost > 0 {
        add("linesLost", lost.into());
    }
    format!("{}\n", crate::input::controls::escape_in_json(&line.to_string()))
}

/// Writes the lines of the queue until the log is dropped.
fn write_lines(
    path: &Path,
    mut output: AuditOutput,
    queue: &Receiver<WriterMessage>,
    reopen: &AtomicBool,
) {
    let mut is_failing = false;
    // Logs a write error if the previous write was successful. Repeated errors are not logged, because every audit line
    // would cause one.
    let mut log_error = |result: std::io::Result<()>| {
        if let Err(error) = &result
            && !is_failing
        {
            tracing::error!(path = %path.display(), %error, "the audit log cannot be written");
        }
        is_failing = result.is_err();
    };
    loop {
        let message = match queue.try_recv() {
            Ok(message) => message,
            Err(TryRecvError::Disconnected) => return,
            Err(TryRecvError::Empty) => {
                log_error(output.flush());
                std::thread::sleep(PAUSE);
                let Ok(message) = queue.recv() else { return };
                message
            }
        };
        if reopen.swap(false, Ordering::Acquire) {
            log_error(output.flush());
            log_error(open(path).map(|opened| output = opened));
        }
        match message {
            WriterMessage::Text(text) => log_error(output.write_all(text.as_bytes())),
            WriterMessage::Flush(done) => {
                log_error(output.flush());
                let _ = done.send(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wait::{blocking, until, within};

    const ENTRY: AuditEntry<'_> = AuditEntry {
        who: Some(("ci", "token")),
        from: "127.0.0.1:5",
        what: "StartInstance",
        hub: "orders",
        subject: "a\"b\n",
        allowed: true,
        code: Some(0),
        removed: &[],
    };

    #[test]
    fn a_line_is_one_json_object() {
        let text = line(&ENTRY, 1_500_000_000, 3);
        assert_eq!(text.matches('\n').count(), 1);
        let json: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!(json["time"], "1970-01-01T00:00:01.500Z");
        assert_eq!((&json["who"], &json["instance"]), (&"ci".into(), &"a\"b\n".into()));
        assert_eq!((&json["decision"], &json["linesLost"]), (&"allowed".into(), &3.into()));
    }

    /// When a node stops, it first writes all lines of the queue.
    #[tokio::test]
    async fn a_flush_waits_for_all_lines_before_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        let audit = AuditLog::start(path.clone(), Clock::manual(0)).unwrap();
        let mut expected = 0;
        for count in [1, 1000, 3] {
            for _ in 0..count {
                audit.record(&ENTRY);
            }
            expected += count;
            within("all lines are written", audit.flush()).await;
            assert_eq!(std::fs::read_to_string(&path).unwrap().lines().count(), expected);
        }
    }

    /// The queue is full when the test requests a reopening and a flush. Nevertheless, the writer thread opens the file
    /// again, and the flush waits for all lines in the queue.
    #[tokio::test]
    async fn a_flush_and_a_reopening_work_with_a_full_queue() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit");
        let (audit, queue, reopen) = AuditLog::with_queue(3, Clock::manual(0));
        for _ in 0..5 {
            audit.record(&ENTRY);
        }
        let output = open(&path).unwrap();
        std::fs::rename(&path, directory.path().join("moved")).unwrap();
        audit.reopen();
        let mut flush = Box::pin(audit.flush());
        assert!(futures::poll!(&mut flush).is_pending(), "three lines are in the queue");
        let file = path.clone();
        std::thread::spawn(move || write_lines(&file, output, &queue, &reopen));
        within("all lines are written", flush).await;
        assert_eq!(std::fs::read_to_string(&path).unwrap().lines().count(), 3);
    }

    #[test]
    fn lines_for_unauthenticated_callers_are_limited_and_the_others_are_counted() {
        let directory = tempfile::tempdir().unwrap();
        let (path, clock) = (directory.path().join("audit"), Clock::manual(5_000_000_000));
        let audit = AuditLog::start(path.clone(), clock).unwrap();
        for _ in 0..100 {
            audit.record(&AuditEntry { who: None, allowed: false, ..ENTRY });
        }
        audit.record(&ENTRY);
        let lines = || -> Vec<serde_json::Value> {
            let text = std::fs::read_to_string(&path).unwrap();
            text.lines().map(|line| serde_json::from_str(line).unwrap_or_default()).collect()
        };
        let is_written = async || {
            let lines = lines();
            lines.last().is_some_and(|line| line["who"] == "ci").then_some(lines)
        };
        let found = blocking(until("the last line is written", is_written));
        assert_eq!(found.len(), MAX_UNAUTHENTICATED_PER_SECOND as usize + 1);
        assert_eq!(found.last().unwrap()["linesLost"], 90);
    }
}
