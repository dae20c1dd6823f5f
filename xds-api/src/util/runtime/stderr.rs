//! Non-blocking stderr. A pipe buffers 64 KiB and then blocks the writer, for example when a
//! container runtime's disk stalls. Output is therefore queued and written by a dedicated thread.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::panic::{self, PanicHookInfo};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{mem, thread};

/// The queue limit, a few thousand lines. Further lines are dropped and counted.
const MAX_QUEUED_BYTES: usize = 1024 * 1024;
/// How long an exiting process waits for the reader.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// The writer thread's stack size. It rarely formats a line itself.
const STACK_BYTES: usize = 256 * 1024;

static QUEUE: Mutex<LogQueue> = Mutex::new(LogQueue {
    has_writer: false,
    pending: Vec::new(),
    dropped: 0,
    is_writing: false,
    is_stalled: false,
});
/// Notified when output is queued or written.
static CHANGED: Condvar = Condvar::new();

struct LogQueue {
    /// Whether the writer thread is running.
    has_writer: bool,
    pending: Vec<u8>,
    /// Lines dropped since the writer last emptied the queue.
    dropped: u64,
    /// Whether the writer is still writing its last batch.
    is_writing: bool,
    /// Whether a flush has timed out on this batch. Further flushes return at once.
    is_stalled: bool,
}

fn queue() -> MutexGuard<'static, LogQueue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A writer for whole lines. Never blocks on the reader after `start`.
#[derive(Debug, Clone, Copy)]
pub struct Stderr;

impl Write for Stderr {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        enqueue(lines, MAX_QUEUED_BYTES)?;
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        flush();
        Ok(())
    }
}

/// Starts queueing the output of `Stderr` and of panics. `report_dropped` logs how many lines were
/// dropped.
///
/// # Errors
/// The thread cannot be spawned.
pub fn start(report_dropped: fn(u64)) -> io::Result<()> {
    thread::Builder::new()
        .name("log".to_owned())
        .stack_size(STACK_BYTES)
        .spawn(move || write_queued(report_dropped))?;
    queue().has_writer = true;
    panic::set_hook(Box::new(report_panic));
    Ok(())
}

/// Queues a final message regardless of the queue limit, and then flushes.
pub fn write_final(text: &str) {
    // An error means that the reader is gone.
    enqueue(text.as_bytes(), usize::MAX).ok();
    flush();
}

/// Waits until the queue is written, for at most one second.
pub fn flush() {
    let queue = queue();
    if queue.is_stalled {
        return;
    }
    let is_busy = |queue: &mut LogQueue| queue.is_writing || !queue.pending.is_empty();
    let (mut queue, result) = CHANGED
        .wait_timeout_while(queue, FLUSH_TIMEOUT, is_busy)
        .unwrap_or_else(PoisonError::into_inner);
    queue.is_stalled = result.timed_out();
}

/// Queues text, or drops it if `limit` bytes are already queued.
fn enqueue(text: &[u8], limit: usize) -> io::Result<()> {
    let mut queue = queue();
    if !queue.has_writer {
        drop(queue);
        return io::stderr().write_all(text);
    }
    if queue.pending.len() < limit {
        queue.pending.extend_from_slice(text);
        CHANGED.notify_all();
    } else {
        queue.dropped += 1;
    }
    Ok(())
}

/// Replaces the default panic hook, which would block on the reader. Flushes, because a panic may
/// abort the process.
fn report_panic(panic: &PanicHookInfo<'_>) {
    let thread = thread::current();
    let name = thread.name().unwrap_or("<unnamed>");
    let trace = Backtrace::capture();
    let trace = match trace.status() {
        BacktraceStatus::Captured => trace.to_string(),
        _ => String::new(),
    };
    write_final(&format!("thread '{name}' {panic}\n{trace}"));
}

fn write_queued(report_dropped: fn(u64)) {
    loop {
        let (text, dropped) = next_batch();
        if dropped > 0 {
            // The queue has space again, and this report follows the last line that was not
            // dropped.
            report_dropped(dropped);
        }
        // An error means that the reader is gone or the disk is full.
        io::stderr().write_all(&text).ok();
    }
}

/// Waits for queued output. Also returns the number of lines dropped after it.
fn next_batch() -> (Vec<u8>, u64) {
    let mut queue = queue();
    queue.is_writing = false;
    queue.is_stalled = false;
    CHANGED.notify_all();
    let mut queue = CHANGED
        .wait_while(queue, |queue| queue.pending.is_empty())
        .unwrap_or_else(PoisonError::into_inner);
    queue.is_writing = true;
    (mem::take(&mut queue.pending), mem::take(&mut queue.dropped))
}
