//! Standard error of a program that goes on whether or not it is read. A pipe takes 64 KiB, and then whoever writes waits for its reader: a container runtime, say,
//! whose disk stands still. So what is said is queued, and a thread of its own writes it.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, Write};
use std::panic::{self, PanicHookInfo};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{mem, thread};

/// Bytes that may wait to be written: some thousand lines. What comes when it is full is dropped and counted.
const MAX_QUEUED_BYTES: usize = 1024 * 1024;
/// How long a program that ends waits for the reader.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes of the thread's stack: it writes, and seldom makes a line of its own.
const STACK_BYTES: usize = 256 * 1024;

static QUEUE: Mutex<LogQueue> = Mutex::new(LogQueue {
    has_writer: false,
    pending: Vec::new(),
    dropped: 0,
    is_writing: false,
    is_stalled: false,
});
/// Something was queued, or written.
static CHANGED: Condvar = Condvar::new();

struct LogQueue {
    /// There is a thread that writes.
    has_writer: bool,
    pending: Vec<u8>,
    /// Lines that were dropped since the thread has last taken what waits.
    dropped: u64,
    /// The thread has not written yet what it took.
    is_writing: bool,
    /// Somebody has waited for that in vain. Nobody else does.
    is_stalled: bool,
}

fn queue() -> MutexGuard<'static, LogQueue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Takes whole lines, and never waits for the reader once `start` was called.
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

/// From now on what is written to `Stderr` is queued, and so is what a panic says. `tell_lost` writes the line that says how many were dropped.
///
/// # Errors
/// The system allows no further thread.
pub fn start(report_dropped: fn(u64)) -> io::Result<()> {
    thread::Builder::new()
        .name("log".to_owned())
        .stack_size(STACK_BYTES)
        .spawn(move || write_queued(report_dropped))?;
    queue().has_writer = true;
    panic::set_hook(Box::new(report_panic));
    Ok(())
}

/// Says why the program ends, behind all that was said before, and waits as `flush` does.
pub fn say_last(text: &str) {
    // An error means that nobody reads any more.
    enqueue(text.as_bytes(), usize::MAX).ok();
    flush();
}

/// Waits until everything is written, but no longer than a second where the reader hangs.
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

/// `room`: how much may wait already.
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

/// As the standard library does, which would wait for the reader. A panic may end the process at once, so this waits, too.
fn report_panic(panic: &PanicHookInfo<'_>) {
    let thread = thread::current();
    let name = thread.name().unwrap_or("<unnamed>");
    let trace = Backtrace::capture();
    let trace = match trace.status() {
        BacktraceStatus::Captured => trace.to_string(),
        _ => String::new(),
    };
    say_last(&format!("thread '{name}' {panic}\n{trace}"));
}

fn write_queued(report_dropped: fn(u64)) {
    loop {
        let (text, dropped) = next_batch();
        if dropped > 0 {
            // There is room now, and it stands behind the last line that had some.
            report_dropped(dropped);
        }
        // An error means that nobody reads any more, or that there is no room on the disk.
        io::stderr().write_all(&text).ok();
    }
}

/// Waits for something to write. With it comes how many lines were dropped behind it.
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
