//! Memory use of processes: anonymous, and resident including file mappings.

use maille_tests::kubernetes::find_process;
use maille_tests::proc_stats;

use crate::CONTROLLERS;
use crate::table::row;
use crate::testbed::Testbed;

const MEGABYTE: f64 = 1e6;

/// Returns the anonymous and the resident memory of a process in a pod, in megabytes.
pub(crate) fn usage(pod: &str, name: &str) -> anyhow::Result<[f64; 2]> {
    let pid = find_process(pod, name)?.as_raw_pid().unsigned_abs();
    let kib = [proc_stats::anonymous(pid)?, proc_stats::memory(pid)?];
    Ok(kib.map(|kib| kib as f64 * 1024.0 / MEGABYTE))
}

/// Reports the private memory of an idle sidecar, and of a controller in this small cluster.
pub(crate) fn report_idle(side: &Testbed) -> anyhow::Result<()> {
    let [private, _] = usage(&side.idle_pod(), "maille-proxy")?;
    let text = |megabytes: f64| format!("{megabytes:.1} MB");
    row(
        "idle sidecar, private memory",
        &text(private),
        "2.5 MB",
        "2.6 to 2.9 MB",
    );
    let [private, _] = usage(CONTROLLERS[0], "maille-controller")?;
    row(
        "controller, private memory",
        &text(private),
        "40 MB",
        "73 MB in total",
    );
    Ok(())
}
