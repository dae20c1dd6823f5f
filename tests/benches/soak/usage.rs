//! The memory, descriptors and disk space of each long-running process, and whether they grow.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::proc_stats;

use crate::sites::Sites;

/// Each resource, with the growth that counts as noise beyond [`NOISE_PERCENT`].
/// The traffic statistics cover a day, so they grow until they reach their own limit.
const RESOURCES: [(&str, u64); 4] = [
    ("memory without statistics, KiB", 1_024),
    ("statistics, KiB", 9 * 1_024),
    ("descriptors", 10),
    ("disk without the issuance log, KiB", 1_024),
];
/// The controller's `RECORD_BYTES`. It keeps a record of each certificate for months.
const ISSUANCE_RECORD_BYTES: u64 = 500;
const NOISE_PERCENT: u64 = 10;
const QUARTERS: u32 = 4;

/// The samples of each process, with their times.
#[derive(Default)]
pub(crate) struct UsageLog(BTreeMap<String, Vec<(Duration, [u64; RESOURCES.len()])>>);

impl UsageLog {
    pub(crate) async fn sample(&mut self, sites: &Sites, at: Duration) -> anyhow::Result<()> {
        let mut processes = Vec::new();
        for (site, mesh) in [("east", &sites.east), ("west", &sites.west)] {
            let controllers = mesh.cluster.controllers.iter();
            for it in controllers.filter(|it| it.process.is_some()) {
                // A controller that has just started has no statistics yet.
                let statistics = it.gauge("traffic_bytes").await.unwrap_or(0) / 1_024;
                let issued = it.gauge("certificates_issued_total").await.unwrap_or(0);
                let issuance_log = issued * ISSUANCE_RECORD_BYTES / 1_024;
                let disk = disk_kib(&it.data_dir()).saturating_sub(issuance_log);
                processes.push((format!("{site} {}", it.name), it.pid()?, disk, statistics));
            }
            let servers = mesh.servers.values().map(|server| &server.sidecar);
            let gateway = (site == "east").then_some(&sites.gateway);
            for it in servers.chain([&mesh.caller]).chain(gateway) {
                let disk = disk_kib(&it.config_path().with_file_name("data"));
                processes.push((format!("{site} {}", it.plan.name), it.pid()?, disk, 0));
            }
        }
        for (name, pid, disk, statistics) in processes {
            let descriptors = proc_stats::descriptors(pid)? as u64;
            let memory = proc_stats::anonymous(pid)?.saturating_sub(statistics);
            let usage = [memory, statistics, descriptors, disk];
            self.0.entry(name).or_default().push((at, usage));
        }
        Ok(())
    }

    /// Prints the median of each quarter of the run. Fails if the last is above the second.
    pub(crate) fn report(&self, duration: Duration) -> anyhow::Result<()> {
        let mut growing = Vec::new();
        for (column, (resource, noise)) in RESOURCES.into_iter().enumerate() {
            println!("\nMedian {resource} in each quarter of the run");
            for (name, samples) in &self.0 {
                let medians = [0, 1, 2, 3].map(|quarter| {
                    let period = duration * quarter / QUARTERS..duration * (quarter + 1) / QUARTERS;
                    let within = samples.iter().filter(|(at, _)| period.contains(at));
                    let mut values = Vec::from_iter(within.map(|(_, usage)| usage[column]));
                    values.sort_unstable();
                    values.get(values.len() / 2).copied().unwrap_or_default()
                });
                println!(
                    "  {name:20}{}",
                    medians.map(|it| format!("{it:>9}")).concat()
                );
                if medians[3] > medians[1] + medians[1] * NOISE_PERCENT / 100 + noise {
                    growing.push(format!("{name} ({resource})"));
                }
            }
        }
        ensure!(growing.is_empty(), "still growing: {}", growing.join(", "));
        Ok(())
    }
}

/// Returns the allocated size of a directory. Files that disappear meanwhile count as empty.
fn disk_kib(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|it| disk_kib(&it.path())).sum(),
        Err(_) => path.metadata().map_or(0, |it| it.blocks() / 2),
    }
}
