//! What the kernel accounts to a process, and to all.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;

/// CPU time, user and system, of all its threads that live.
///
/// # Errors
/// The process has ended.
pub fn cpu(pid: u32) -> anyhow::Result<Duration> {
    let mut total = 0;
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task"))
        .with_context(|| format!("process {pid} has ended"))?;
    for task in tasks {
        // Threads come and go.
        let Ok(text) = std::fs::read_to_string(task?.path().join("schedstat")) else {
            continue;
        };
        let nanos = text.split(' ').next().unwrap_or("0");
        total += nanos.parse::<u64>().context("schedstat's first field")?;
    }
    Ok(Duration::from_nanos(total))
}

/// CPU time of every process that lives, with that of the children that it has outlived, by the program's name.
///
/// # Errors
/// There is no `/proc`.
pub fn cpu_by_program() -> anyhow::Result<BTreeMap<String, Duration>> {
    let mut totals = BTreeMap::<String, Duration>::new();
    for entry in std::fs::read_dir("/proc")? {
        let name = entry?.file_name();
        let Some(pid) = name.to_str().and_then(|name| name.parse::<u32>().ok()) else {
            continue;
        };
        // Processes come and go.
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
        let (Ok(stat), Ok(cpu_time)) = (stat, cpu(pid)) else {
            continue;
        };
        if let Some((program, children)) = children_cpu(&stat) {
            *totals.entry(program.to_owned()).or_default() += cpu_time + children;
        }
    }
    Ok(totals)
}

/// A program's name, and what the children have used that it has outlived: `cutime` and `cstime` of proc_pid_stat(5), in hundredths of a second.
fn children_cpu(stat: &str) -> Option<(&str, Duration)> {
    let (_, rest) = stat.split_once('(')?;
    // There may be anything in a name.
    let (name, fields) = rest.rsplit_once(") ")?;
    let times = fields.split(' ').skip(13).take(2);
    let hundredths: u64 = times
        .map(|time| time.parse::<u64>().ok())
        .sum::<Option<_>>()?;
    Some((name, Duration::from_millis(hundredths * 10)))
}

/// How long somebody on this machine has waited so far for a processor, and for a disk; `None` where the kernel does not count that.
pub fn stalled() -> Option<[Duration; 2]> {
    let total = |resource: &str| {
        let text = std::fs::read_to_string(format!("/proc/pressure/{resource}")).ok()?;
        let (_, micros) = text.lines().next()?.rsplit_once("total=")?;
        Some(Duration::from_micros(micros.parse().ok()?))
    };
    // What a virtual machine's host has kept for itself: the eighth figure, in hundredths of a second.
    let times = std::fs::read_to_string("/proc/stat").ok()?;
    let steal: u64 = times.split_whitespace().nth(8)?.parse().ok()?;
    Some([
        total("cpu")? + Duration::from_millis(steal * 10),
        total("io")?,
    ])
}

/// Resident memory, KiB.
///
/// # Errors
/// The process has ended.
pub fn memory(pid: u32) -> anyhow::Result<u64> {
    field(pid, "status", "VmRSS:")
}

/// The most that was resident since the process began or [`forget_peak`] was called, KiB.
///
/// # Errors
/// The process has ended.
pub fn peak_memory(pid: u32) -> anyhow::Result<u64> {
    field(pid, "status", "VmHWM:")
}

/// Has [`peak`] begin anew, from what is resident now.
///
/// # Errors
/// The process has ended, or is somebody else's.
pub fn reset_peak(pid: u32) -> anyhow::Result<()> {
    // proc_pid_clear_refs(5).
    std::fs::write(format!("/proc/{pid}/clear_refs"), "5")
        .with_context(|| format!("forgetting the peak of process {pid}"))
}

/// Resident memory that is the process's own and no file's, KiB.
///
/// # Errors
/// The process has ended.
pub fn anonymous(pid: u32) -> anyhow::Result<u64> {
    field(pid, "smaps_rollup", "Anonymous:")
}

fn field(pid: u32, file: &str, name: &str) -> anyhow::Result<u64> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}"))
        .with_context(|| format!("process {pid} has ended"))?;
    let line = text.lines().find(|line| line.starts_with(name));
    let number = line.and_then(|line| line.split_whitespace().nth(1));
    let number = number.with_context(|| format!("{name} is missing"))?;
    number.parse().with_context(|| name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_name_and_the_cpu_time_of_reaped_children() {
        let stat = "7 (a (b) c) S 1 7 7 0 -1 4194560 1 2 3 4 100 200 3 4 20 0 1 0 5 6 7";
        let expected = ("a (b) c", Duration::from_millis(70));
        assert_eq!(children_cpu(stat), Some(expected));
    }
}
