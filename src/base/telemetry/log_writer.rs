//! Writes log lines to standard error on a thread of its own, so that no caller waits for the reader of the log.
//!
//! Lines wait in a queue of limited size. If the queue is full or a line cannot be written, the line is dropped and
//! counted. So a full disk, a closed pipe or a stopped terminal does not stop the node. When lines can be written
//! again, a log line reports the number of dropped lines.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, SyncSender, TryRecvError, channel, sync_channel};
use std::time::Duration;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// Maximum size of the queue, in bytes.
const QUEUE_BYTES: usize = 8 << 20;
/// Additional bytes in the queue that only errors may use. So the log shows why a process ended, even if other lines
/// fill the queue.
const ERROR_BYTES: usize = 1 << 20;

/// Puts log lines into a queue. Clones share the queue.
#[derive(Clone)]
pub(super) struct LogWriter {
    messages: Sender<Message>,
    counts: Arc<Counts>,
    /// Size of the queue above which this writer drops its lines, in bytes.
    limit: usize,
}

enum Message {
    Line(Vec<u8>),
    /// Asks the thread to reply when all earlier lines are written or dropped.
    Flush(SyncSender<()>),
}

#[derive(Default)]
struct Counts {
    waiting_bytes: AtomicUsize,
    /// Number of dropped lines since the process started.
    dropped: AtomicU64,
}

impl LogWriter {
    /// Starts the thread that writes to `output`.
    ///
    /// # Errors
    /// An I/O error when the operating system cannot create the thread.
    pub(super) fn start(output: impl Write + Send + 'static) -> io::Result<LogWriter> {
        let (messages, queue) = channel();
        let counts = Arc::<Counts>::default();
        let shared = Arc::clone(&counts);
        std::thread::Builder::new()
            .name("log".into())
            .spawn(move || write_lines(output, &queue, &shared))?;
        Ok(LogWriter { messages, counts, limit: QUEUE_BYTES })
    }

    /// Returns a writer for errors. It uses the same queue, but may also fill the bytes that are reserved for errors.
    pub(super) fn for_errors(&self) -> LogWriter {
        LogWriter { limit: QUEUE_BYTES + ERROR_BYTES, ..self.clone() }
    }

    /// Puts a line into the queue. The line must end with a line feed.
    pub(super) fn queue(&self, line: &[u8]) {
        let waiting = self.counts.waiting_bytes.fetch_add(line.len(), Ordering::Relaxed);
        let fits = waiting + line.len() <= self.limit;
        if !fits || self.messages.send(Message::Line(line.to_vec())).is_err() {
            self.counts.waiting_bytes.fetch_sub(line.len(), Ordering::Relaxed);
            self.counts.dropped.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Waits until all earlier lines are written or dropped, at most for `limit`.
    pub(super) fn flush(&self, limit: Duration) {
        let (done, is_done) = sync_channel(1);
        if self.messages.send(Message::Flush(done)).is_ok() {
            let _ = is_done.recv_timeout(limit);
        }
    }

    /// Returns the number of lines that were dropped since the process started.
    pub(super) fn dropped(&self) -> u64 {
        self.counts.dropped.load(Ordering::Relaxed)
    }
}

/// The crate tracing-subscriber writes each event with one call of `write`, so each call is one line.
impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.queue(
            crate::input::controls::escape_in_json(&String::from_utf8_lossy(line)).as_bytes(),
        );
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for LogWriter {
    type Writer = LogWriter;

    fn make_writer(&'a self) -> LogWriter {
        self.clone()
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> LogWriter {
        if *event.level() == Level::ERROR { self.for_errors() } else { self.clone() }
    }
}

fn write_lines(mut output: impl Write, messages: &Receiver<Message>, counts: &Counts) {
    // `is_torn` is true after only a part of a line was written. The next line must then begin with a line feed.
    let (mut reported, mut is_written, mut is_torn) = (0, false, false);
    loop {
        let message = match messages.try_recv() {
            Ok(message) => message,
            Err(TryRecvError::Disconnected) => return,
            Err(TryRecvError::Empty) => {
                let dropped = counts.dropped.load(Ordering::Relaxed);
                // The number of dropped lines is logged only after a successful write. Otherwise each failed attempt to
                // log the number would drop another line.
                if is_written && dropped > reported {
                    tracing::warn!(lines = dropped - reported, "log lines were dropped");
                    reported = dropped;
                }
                let Ok(message) = messages.recv() else { return };
                message
            }
        };
        match message {
            Message::Line(line) => {
                if is_torn {
                    is_torn = output.write_all(b"\n").is_err();
                }
                let written = if is_torn { 0 } else { write_most(&mut output, &line) };
                is_written = written == line.len();
                is_torn |= written > 0 && !is_written;
                if !is_written {
                    counts.dropped.fetch_add(1, Ordering::Relaxed);
                }
                counts.waiting_bytes.fetch_sub(line.len(), Ordering::Relaxed);
            }
            // The caller may have stopped waiting for the reply.
            Message::Flush(done) => drop(done.try_send(())),
        }
    }
}

/// Writes a line until an error occurs. Returns the number of written bytes.
fn write_most(output: &mut impl Write, line: &[u8]) -> usize {
    let mut written = 0;
    while written < line.len() {
        match output.write(&line[written..]) {
            Ok(0) => break,
            Ok(bytes) => written += bytes,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => break,
        }
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(30);

    /// An output that announces each write, and then waits for the result that the test sends.
    struct ControlledOutput {
        attempts: Sender<()>,
        results: Receiver<io::Result<()>>,
        written: Sender<Vec<u8>>,
    }

    impl Write for ControlledOutput {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            let _ = self.attempts.send(());
            self.results.recv().unwrap_or(Ok(()))?;
            let _ = self.written.send(line.to_vec());
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    struct Test {
        writer: LogWriter,
        attempts: Receiver<()>,
        result: Sender<io::Result<()>>,
        written: Receiver<Vec<u8>>,
    }

    fn start() -> Test {
        let (attempt_sender, attempts) = channel();
        let (result, results) = channel();
        let (line_sender, written) = channel();
        let output = ControlledOutput { attempts: attempt_sender, results, written: line_sender };
        let writer = LogWriter::start(output).unwrap();
        Test { writer, attempts, result, written }
    }

    #[test]
    fn a_blocked_output_delays_no_caller_and_dropped_lines_are_counted() {
        let Test { writer, attempts, result, written } = start();
        writer.queue(b"first\n");
        attempts.recv_timeout(LIMIT).unwrap();
        let line = [b'x'; 1 << 20];
        (0..8).for_each(|_| writer.queue(&line));
        assert_eq!(writer.dropped(), 1, "the first line counts until it is written");
        writer.for_errors().queue(b"the reason\n");
        assert_eq!(writer.dropped(), 1, "errors may use the additional bytes");
        writer.flush(Duration::from_millis(5));
        // After the test has dropped `result`, the output accepts all writes.
        drop(result);
        writer.flush(LIMIT);
        let written: Vec<_> = written.try_iter().collect();
        assert_eq!(written.len(), 9);
        assert_eq!((&written[0][..], &written[8][..]), (&b"first\n"[..], &b"the reason\n"[..]));
    }

    /// A test disk that is full after `free` bytes. After one failed write, the disk has free space again.
    struct Disk {
        written: Vec<u8>,
        free: usize,
    }

    impl Write for Disk {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            let bytes = line.len().min(self.free);
            self.free = if bytes == 0 { usize::MAX } else { self.free - bytes };
            self.written.extend(&line[..bytes]);
            if bytes == 0 { Err(io::ErrorKind::StorageFull.into()) } else { Ok(bytes) }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn the_line_after_a_partly_written_one_begins_on_a_new_line() {
        let (sender, messages) = channel();
        for line in [&b"torn\n"[..], b"whole\n"] {
            sender.send(Message::Line(line.to_vec())).unwrap();
        }
        drop(sender);
        let (mut disk, counts) = (Disk { written: Vec::new(), free: 3 }, Counts::default());
        write_lines(&mut disk, &messages, &counts);
        assert_eq!(disk.written, b"tor\nwhole\n");
        assert_eq!(counts.dropped.into_inner(), 1);
    }

    #[test]
    fn a_line_that_cannot_be_written_is_counted_and_the_next_one_is_tried() {
        let Test { writer, result, written, .. } = start();
        result.send(Err(io::ErrorKind::StorageFull.into())).unwrap();
        result.send(Ok(())).unwrap();
        writer.queue(b"lost\n");
        writer.queue(b"kept\n");
        writer.flush(LIMIT);
        assert_eq!(written.recv_timeout(LIMIT).unwrap(), b"kept\n");
        assert_eq!(writer.dropped(), 1);
    }
}
