//! The descriptors of every long-running process, and the memory and disk space of the proxies.

use std::collections::BTreeMap;

use maille_tests::proc_stats;

use crate::disk::allocated_bytes;
use crate::sites::Sites;
use crate::verdicts::Verdicts;

const NOISE_PERCENT: u64 = 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Resource {
    unit: &'static str,
    /// The growth that counts as noise, beyond [`NOISE_PERCENT`].
    noise: u64,
}

const DESCRIPTORS: Resource = Resource {
    unit: "descriptors",
    noise: 10,
};
const MEMORY: Resource = Resource {
    unit: "KiB of memory",
    noise: 1_024,
};
const DISK: Resource = Resource {
    unit: "KiB on disk",
    noise: 1_024,
};

/// The samples of a third of the run, by resource and process.
#[derive(Default)]
pub(crate) struct UsageLog(BTreeMap<(Resource, String), Vec<u64>>);

impl UsageLog {
    pub(crate) fn sample(&mut self, sites: &Sites) -> anyhow::Result<()> {
        for (site, cluster) in [("east", &sites.east.cluster), ("west", &sites.west.cluster)] {
            for index in cluster.running() {
                let controller = &cluster.controllers[index];
                let name = format!("controller {site}/{}", controller.name);
                let descriptors = proc_stats::descriptors(controller.pid()?)?;
                self.record(DESCRIPTORS, &name, descriptors as u64);
            }
        }
        for proxy in sites.proxies() {
            let name = format!("proxy {}", proxy.node());
            let descriptors = proc_stats::descriptors(proxy.pid()?)?;
            self.record(DESCRIPTORS, &name, descriptors as u64);
            self.record(MEMORY, &name, proxy.resident_kib()?);
            let data_dir = proxy.config_path().with_file_name("data");
            self.record(DISK, &name, allocated_bytes(&data_dir) / 1_024);
        }
        Ok(())
    }

    /// Checks that no median has grown since an earlier third.
    pub(crate) fn check_growth(&self, earlier: &Self, verdicts: &mut Verdicts) {
        for (key @ (resource, process), samples) in &self.0 {
            let before = earlier.0.get(key).map_or(0, |samples| median(samples));
            let after = median(samples);
            verdicts.add(
                after <= before + before * NOISE_PERCENT / 100 + resource.noise,
                format_args!("{process}: {before}, then {after} {}", resource.unit),
            );
        }
    }

    fn record(&mut self, resource: Resource, process: &str, value: u64) {
        let samples = self.0.entry((resource, process.to_owned())).or_default();
        samples.push(value);
    }
}

fn median(samples: &[u64]) -> u64 {
    let mut sorted = samples.to_vec();
    sorted.sort_unstable();
    sorted[sorted.len() / 2]
}
