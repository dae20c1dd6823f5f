//! The access log's queue and writer thread.

use super::line;
use super::shared_output::SharedOutput;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::record::Record;
use crate::util::supervise::Tasks;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use proxy_rules::snapshot::{AccessLogConfig, AccessLogFormat};
use std::fmt::Debug;
use std::io::{self, Write};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::oneshot;

/// Queue limit: about one second at ten thousand requests a second. Further lines are dropped and
/// counted.
const MAX_QUEUED_BYTES: usize = 4 * 1024 * 1024;
/// How long lines are batched. Waking the thread for each line would cost as much as the request.
const BATCH_DELAY: Duration = Duration::from_millis(50);

/// The destination of log lines.
pub trait Output: Write + Send + Debug {}

impl<T: Write + Send + Debug> Output for T {}

/// A handle to the access log. Cheap to clone.
#[derive(Debug, Clone)]
pub struct AccessLog {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    queue: OnceLock<Sender<Queued>>,
    /// Moved to the writer thread at the first line.
    output: Mutex<Option<Box<dyn Output>>>,
    queued_bytes: AtomicUsize,
    written: Counter,
    dropped: Counter,
}

#[derive(Debug)]
enum Queued {
    Line(Vec<u8>),
    /// Signalled once all earlier lines are written.
    Flush(oneshot::Sender<()>),
}

impl AccessLog {
    /// Creates a log that writes to stdout and flushes at shutdown. If other proxies write there too,
    /// each line names the `workload`.
    pub fn new(metrics: &Metrics, tasks: &Tasks, workload: Option<String>) -> Self {
        let log = match workload {
            Some(workload) => Self::with_output(
                metrics,
                SharedOutput {
                    workload,
                    output: io::stdout(),
                },
            ),
            None => Self::with_output(metrics, io::stdout()),
        };
        let (stopping, flusher) = (tasks.stopping(), log.clone());
        tasks.spawn_vital("access log", async move {
            stopping.cancelled().await;
            flusher.flush().await;
        });
        log
    }

    pub fn with_output(metrics: &Metrics, output: impl Output + 'static) -> Self {
        let (written, dropped) = (Counter::default(), Counter::default());
        metrics.register(|registry| {
            let help = "Access log lines written";
            registry.register("access_log_lines", help, written.clone());
            let help = "Access log lines dropped because standard output was not read fast enough";
            registry.register("access_log_dropped", help, dropped.clone());
        });
        let shared = Shared {
            queue: OnceLock::new(),
            output: Mutex::new(Some(Box::new(output))),
            queued_bytes: AtomicUsize::new(0),
            written,
            dropped,
        };
        Self {
            shared: Arc::new(shared),
        }
    }

    /// Enqueues the line of a completed record, which must have its details.
    pub(crate) fn write_record(&self, record: &Record, config: &AccessLogConfig) {
        if let Some(details) = &record.details {
            let visible = config.logged_parameters.as_deref();
            self.write(match config.format {
                AccessLogFormat::Apache => line::apache(record, details, visible),
                AccessLogFormat::Json => line::json(record, details, config),
            });
        }
    }

    /// Enqueues a line, which must end with a newline.
    fn write(&self, line: Vec<u8>) {
        let (shared, size) = (&self.shared, line.len());
        if shared.queued_bytes.fetch_add(size, Ordering::Relaxed) + size > MAX_QUEUED_BYTES {
            shared.queued_bytes.fetch_sub(size, Ordering::Relaxed);
            shared.dropped.inc();
            return;
        }
        let queue = shared.queue.get_or_init(|| self.start());
        if queue.send(Queued::Line(line)).is_err() {
            // The writer thread failed to start.
            shared.queued_bytes.fetch_sub(size, Ordering::Relaxed);
            shared.dropped.inc();
        }
    }

    /// Waits until all lines enqueued so far are written.
    pub async fn flush(&self) {
        let Some(queue) = self.shared.queue.get() else {
            return;
        };
        let (done, written) = oneshot::channel();
        if queue.send(Queued::Flush(done)).is_ok() {
            // An error means that there is no writer thread to wait for.
            written.await.ok();
        }
    }

    /// Starts the writer thread. Called once.
    fn start(&self) -> Sender<Queued> {
        let (sender, receiver) = channel();
        let mut output = self.shared.output.lock();
        let Some(output) = output.take() else {
            return sender;
        };
        let log = self.clone();
        let started = std::thread::Builder::new()
            .name("access-log".to_owned())
            .spawn(move || log.run(&receiver, output));
        if let Err(error) = started {
            tracing::warn!(%error, "cannot start the access log thread; access log lines will be dropped");
        }
        sender
    }

    fn run(&self, queue: &Receiver<Queued>, mut out: Box<dyn Output>) {
        let (mut text, mut lines, mut waiters) = (Vec::new(), 0, Vec::new());
        while let Ok(first) = queue.recv() {
            if matches!(first, Queued::Line(_)) {
                std::thread::sleep(BATCH_DELAY);
            }
            for queued in std::iter::once(first).chain(queue.try_iter()) {
                match queued {
                    Queued::Line(line) => {
                        text.extend(line);
                        lines += 1;
                    }
                    Queued::Flush(done) => waiters.push(done),
                }
                if text.len() >= MAX_QUEUED_BYTES {
                    break;
                }
            }
            let outcome = out.write_all(&text).and_then(|()| out.flush());
            match outcome {
                Ok(()) => self.shared.written.inc_by(lines),
                Err(error) => {
                    tracing::debug!(%error, "cannot write to the access log");
                    self.shared.dropped.inc_by(lines)
                }
            };
            self.shared
                .queued_bytes
                .fetch_sub(text.len(), Ordering::Relaxed);
            lines = 0;
            text = Vec::new();
            for done in waiters.drain(..) {
                // The waiter may have given up.
                done.send(()).ok();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::sync::mpsc::SyncSender;

    /// An output whose writes block until the test receives them.
    #[derive(Debug)]
    struct BlockingOutput(SyncSender<usize>);

    impl Write for BlockingOutput {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.send(bytes.len()).map_err(io::Error::other)?;
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn full_queue_drops_and_counts_lines_then_recovers() {
        let (sender, receiver) = std::sync::mpsc::sync_channel(0);
        let log = AccessLog::with_output(&Metrics::new(), BlockingOutput(sender));
        let line = vec![b'x'; MAX_QUEUED_BYTES / 4];
        for _ in 0..8 {
            log.write(line.clone());
        }
        assert_eq!(log.shared.dropped.get(), 4);
        std::thread::spawn(move || receiver.iter().count());
        log.flush().await;
        log.write(line.clone());
        log.flush().await;
        assert_eq!(log.shared.written.get(), 5);
        assert_eq!(log.shared.queued_bytes.load(Ordering::Relaxed), 0);
    }
}
