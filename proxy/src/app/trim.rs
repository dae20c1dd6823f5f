//! Gives back the pages of the program that only its start has needed. The kernel would leave each
//! mapped that was ever touched.

use crate::supervise::Readiness;
use rustix::mm::{Advice, madvise};
use std::ops::Range;
use std::time::Duration;
use std::{env, fs, io, ptr};
use tracing::debug;

/// Since the process is ready. What comes right behind that, as the first probes, is over by then.
const SETTLED: Duration = Duration::from_secs(10);

/// Once: what is touched after that is what the process works with.
pub(super) async fn when_ready(readiness: Readiness) {
    readiness.ready().await;
    tokio::time::sleep(SETTLED).await;
    match trim() {
        Ok(()) => debug!("released the binary's pages that were needed only at startup"),
        Err(error) => {
            debug!(%error, "cannot release the binary's pages that were needed only at startup");
        }
    }
}

/// What is needed again is found in the page cache, and on the disk where the node was short of
/// memory. Pages that are locked (`mlockall(2)`) stay: that is an error.
#[allow(
    unsafe_code,
    reason = "nothing safe tells the kernel which pages a process can do without"
)]
fn trim() -> io::Result<()> {
    let program = env::current_exe()?;
    let smaps = fs::read_to_string("/proc/self/smaps")?;
    for range in as_in_file(&smaps, &program.to_string_lossy()) {
        let start = ptr::without_provenance_mut(range.start);
        // SAFETY: the range is the program's own, which stays mapped and read-only until the
        // process ends. None of it differs from the file, so whoever reads or runs it meanwhile
        // gets the same bytes again.
        unsafe { madvise(start, range.len(), Advice::LinuxDontNeed) }?;
    }
    Ok(())
}

/// The program's read-only mappings of which no page was ever written, by `proc_pid_smaps(5)`. The
/// tables that are relocated at the start are read-only, too, but only since then: they are in no
/// file, and would be lost.
fn as_in_file(smaps: &str, program: &str) -> Vec<Range<usize>> {
    // The last field of each.
    let mappings = smaps.split("VmFlags:");
    let unwritten = mappings.filter_map(|mapping| {
        let head = mapping.lines().find(|line| line.ends_with(program))?;
        let (range, rest) = head.split_once(' ')?;
        let is_read_only = rest.starts_with("r--p ") || rest.starts_with("r-xp ");
        let has_no = |field: &str| {
            let mut lines = mapping.lines();
            lines.any(|line| line.starts_with(field) && line.ends_with(" 0 kB"))
        };
        // A page that was written is counted as one of these, in memory or not.
        let is_unwritten = has_no("Anonymous:") && has_no("Swap:");
        let (start, end) = range.split_once('-')?;
        let address = |text: &str| usize::from_str_radix(text, 16).ok();
        let range = address(start)?..address(end)?;
        (is_read_only && is_unwritten).then_some(range)
    });
    unwritten.collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::hint::black_box;
    use std::os::unix::fs::FileExt;

    /// Of a release, shortened: heap, constants, code, relocated tables, the same swapped out,
    /// data, and the kernel's own code.
    const SMAPS: &str = "\
555557a8e000-555557ab1000 rw-p 00000000 00:00 0                          [heap]
Anonymous:            12 kB
Swap:                  0 kB
VmFlags: rd wr mr mw me ac
7ff4b9000000-7ff4b92ac000 r--p 00000000 fe:00 6154565                    /usr/bin/maille-proxy
Private_Dirty:         0 kB
Anonymous:             0 kB
Swap:                  0 kB
VmFlags: rd mr mw me
7ff4b92ac000-7ff4b9e7c000 r-xp 002ab000 fe:00 6154565                    /usr/bin/maille-proxy
Private_Dirty:         0 kB
Anonymous:             0 kB
Swap:                  0 kB
VmFlags: rd ex mr mw me
7ff4b9e7c000-7ff4b9f03000 r--p 00e7a000 fe:00 6154565                    /usr/bin/maille-proxy
Private_Dirty:       536 kB
Anonymous:           536 kB
Swap:                  0 kB
VmFlags: rd mr mw me ac
7ff4b9f03000-7ff4b9f8a000 r--p 00e7a000 fe:00 6154565                    /usr/bin/maille-proxy
Private_Dirty:         0 kB
Anonymous:             0 kB
Swap:                536 kB
VmFlags: rd mr mw me ac
7ff4b9f8a000-7ff4b9f8f000 rw-p 00f00000 fe:00 6154565                    /usr/bin/maille-proxy
Private_Dirty:         0 kB
Anonymous:             0 kB
Swap:                  0 kB
VmFlags: rd wr mr mw me ac
7ff4ba1df000-7ff4ba1e1000 r-xp 00000000 00:00 0                          [vdso]
Anonymous:             0 kB
Swap:                  0 kB
VmFlags: rd ex mr mw me de
";

    #[test]
    fn only_constants_and_code_are_as_in_the_file() {
        let constants: Range<usize> = 0x7ff4_b900_0000..0x7ff4_b92a_c000;
        let code: Range<usize> = 0x7ff4_b92a_c000..0x7ff4_b9e7_c000;
        let found = as_in_file(SMAPS, "/usr/bin/maille-proxy");
        assert_eq!(found, [constants, code]);
    }

    /// So large that touching its neighbours does not map its middle, even with 2 MiB folios.
    static COLD: [u8; 5 << 20] = [7; 5 << 20];

    /// By `proc_pid_pagemap(5)`: 64 bits a page, of which the highest says it.
    fn is_mapped(byte: &u8) -> bool {
        let page = ptr::from_ref(byte).addr() / rustix::param::page_size();
        let mut entry = [0; 8];
        let pages = fs::File::open("/proc/self/pagemap").unwrap();
        pages.read_exact_at(&mut entry, page as u64 * 8).unwrap();
        u64::from_ne_bytes(entry) >> 63 == 1
    }

    #[test]
    fn the_program_goes_on_without_its_pages_and_gets_them_again() {
        let middle = black_box(&COLD[COLD.len() / 2]);
        assert_eq!(*middle, 7);
        assert!(is_mapped(middle));
        trim().unwrap();
        assert!(!is_mapped(middle));
        assert_eq!(*black_box(middle), 7);
    }
}
