//! Compares the counts of the parts that have a budget with the allocator's and the file system's.
#![allow(clippy::unwrap_used)]

mod archive;
mod state;
mod statistics;

use parking_lot::{Mutex, MutexGuard};
use tikv_jemalloc_ctl::thread;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Measures what the current thread has allocated and not freed. Only one exists at a time, because
/// sled's memory can be measured only for the whole process.
struct HeapMeter {
    start: u64,
    _exclusive: MutexGuard<'static, ()>,
}

impl HeapMeter {
    fn start() -> Self {
        static EXCLUSIVE: Mutex<()> = Mutex::new(());
        Self {
            _exclusive: EXCLUSIVE.lock(),
            start: thread_bytes(),
        }
    }

    fn bytes(&self) -> u64 {
        thread_bytes().wrapping_sub(self.start)
    }

    /// Checks that `counted` is at most 5% below the memory in use, and at most 15% above it.
    #[track_caller]
    fn check(&self, part: &str, counted: usize) {
        let used = self.bytes();
        println!("{part}: {counted} bytes counted, {used} used");
        let percent = counted as u64 * 100 / used;
        assert!((95..115).contains(&percent), "{part}: counted {percent}%");
    }
}

#[allow(
    unsafe_code,
    reason = "jemalloc exposes these counters only as pointers"
)]
fn thread_bytes() -> u64 {
    let allocated = thread::allocatedp::read().unwrap();
    let freed = thread::deallocatedp::read().unwrap();
    // SAFETY: They are this thread's counters, and no thread-local destructor calls this.
    unsafe { allocated.get().wrapping_sub(freed.get()) }
}
