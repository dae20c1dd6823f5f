//! The peaks of the survivor's heap and disk use.
//!
//! jemalloc records no peak, so the heap is sampled, far more often than a snapshot or a backup
//! lasts. Every cycle repeats the same events in the same order, so a third has many chances to see
//! each brief peak.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::bail;
use maille_tests::cluster::Controller;
use tokio_util::task::AbortOnDropHandle;

use crate::disk::{SledFile, allocated_bytes, count_backups};
use crate::scrape::Scrape;
use crate::verdicts::Mebibytes;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(25);

/// The largest values of some samples, in bytes.
#[derive(Clone, Copy, Default)]
pub(crate) struct Peaks {
    pub(crate) heap: u64,
    pub(crate) statistics: u64,
    pub(crate) disk: u64,
    pub(crate) backups: u64,
}

impl Peaks {
    fn include(&mut self, other: Self) {
        self.heap = self.heap.max(other.heap);
        self.statistics = self.statistics.max(other.statistics);
        self.disk = self.disk.max(other.disk);
        self.backups = self.backups.max(other.backups);
    }
}

/// What the monitor has seen in a third of the run.
pub(crate) struct Period {
    pub(crate) peaks: Peaks,
    pub(crate) log_compactions: u64,
    /// The metrics at its start.
    initial: Scrape,
    /// The state at its end.
    pub(crate) metrics: Scrape,
    pub(crate) sled: SledFile,
    pub(crate) retained_backups: u64,
}

impl Period {
    /// Returns the amount by which a counter has risen.
    pub(crate) fn increase(&self, counter: &str) -> anyhow::Result<u64> {
        Ok(self.metrics.get(counter)? - self.initial.get(counter)?)
    }
}

#[derive(Default)]
struct Samples {
    of_period: Peaks,
    /// Since the last line of progress.
    recent: Peaks,
    log_compactions: u64,
    failure: Option<String>,
}

#[derive(Clone)]
struct Target {
    health: SocketAddr,
    data_dir: PathBuf,
    backups: PathBuf,
}

pub(crate) struct Monitor {
    target: Target,
    /// The metrics at the start of the current period.
    initial: Scrape,
    samples: Arc<Mutex<Samples>>,
    _sampling: AbortOnDropHandle<()>,
}

impl Monitor {
    pub(crate) async fn start(controller: &Controller, backups: PathBuf) -> anyhow::Result<Self> {
        let target = Target {
            health: controller.address("health"),
            data_dir: controller.data_dir(),
            backups,
        };
        let samples = Arc::default();
        let sampling = tokio::spawn(target.clone().run(Arc::clone(&samples)));
        Ok(Self {
            initial: Scrape::fetch(target.health).await?,
            target,
            samples,
            _sampling: AbortOnDropHandle::new(sampling),
        })
    }

    /// Describes the peaks since the last call. Fails if the sampling has stopped.
    pub(crate) fn progress(&self) -> anyhow::Result<String> {
        let mut samples = lock(&self.samples);
        if let Some(failure) = &samples.failure {
            bail!("cannot sample the survivor: {failure}");
        }
        let peaks = std::mem::take(&mut samples.recent);
        let [heap, disk, backups] = [peaks.heap, peaks.disk, peaks.backups].map(Mebibytes);
        Ok(format!("heap {heap}, disk {disk}, backups {backups}"))
    }

    /// Ends a period, and starts the next.
    pub(crate) async fn take_period(&mut self) -> anyhow::Result<Period> {
        let metrics = Scrape::fetch(self.target.health).await?;
        let mut samples = lock(&self.samples);
        Ok(Period {
            peaks: std::mem::take(&mut samples.of_period),
            log_compactions: std::mem::take(&mut samples.log_compactions),
            initial: std::mem::replace(&mut self.initial, metrics.clone()),
            metrics,
            sled: SledFile::read(&self.target.data_dir)?,
            retained_backups: count_backups(&self.target.backups)?,
        })
    }
}

impl Target {
    async fn run(self, samples: Arc<Mutex<Samples>>) {
        let Err(error) = self.sample(&samples).await;
        lock(&samples).failure = Some(format!("{error:#}"));
    }

    async fn sample(&self, samples: &Mutex<Samples>) -> anyhow::Result<Infallible> {
        let mut last_purged = 0;
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let metrics = Scrape::fetch(self.health).await?;
            let current = Peaks {
                heap: metrics.get("heap_bytes")?,
                statistics: metrics.get("traffic_bytes")?,
                disk: allocated_bytes(&self.data_dir),
                backups: allocated_bytes(&self.backups),
            };
            let purged = metrics.get("raft_purged")?;
            let mut samples = lock(samples);
            samples.of_period.include(current);
            samples.recent.include(current);
            samples.log_compactions += u64::from(purged > last_purged);
            last_purged = purged;
        }
    }
}

fn lock(samples: &Mutex<Samples>) -> MutexGuard<'_, Samples> {
    samples.lock().unwrap_or_else(PoisonError::into_inner)
}
