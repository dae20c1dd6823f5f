//! Keeps a controller below its memory limit. If the kernel killed it, its clients would overload
//! the other controllers in turn, and no certificate could be renewed.
//!
//! `memory` measures, `policy` decides, and the task here applies each decision.

mod arrivals;
mod policy;

use std::path::Path;
use std::time::{Duration, Instant};

use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::watch;
use tracing::{info, warn};
use xds_api::maille::v1::MemoryStatus;
use xds_api::runtime::memory;

use arrivals::Arrivals;
use controller_core::registration::Leases;
use controller_core::traffic::Traffic;
use controller_core::util::backlog::BACKLOG;
use controller_core::util::supervise::Stage;
use controller_core::util::telemetry::Metrics;
use controller_xds::{LoadReportService, XdsServer};
use policy::OverloadPolicy;
pub(crate) use policy::handshake_interval;

/// Each core completes a few hundred handshakes in this time, whose clients need some 30 MB.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// The limit is read again after this many samples, because it can be changed without a restart.
const SAMPLES_PER_LIMIT: usize = 10;

/// Restricts the services whose memory grows with the number of clients.
pub(crate) struct OverloadGuard {
    pub xds: XdsServer,
    pub loads: LoadReportService,
    pub traffic: Traffic,
    pub leases: Leases,
}

impl OverloadGuard {
    /// Runs until the stage stops. Returns a watch of the latest sample.
    pub(crate) fn start(self, stage: &Stage, metrics: &Metrics) -> watch::Receiver<MemoryStatus> {
        let (sender, statuses) = watch::channel(MemoryStatus::default());
        let gauges = OverloadGauges::register(metrics);
        stage.spawn_until_stopped("overload guard", async move {
            let mut policy = OverloadPolicy::default();
            let mut arrivals = Arrivals::default();
            loop {
                let limit = memory::limit(Path::new("/"));
                for _ in 0..SAMPLES_PER_LIMIT {
                    // A read fails while all descriptors are in use. The last decision then stands.
                    if let (Ok(used), Ok(limit)) = (memory::used(), &limit) {
                        let status = self.enforce(&mut policy, used, *limit);
                        gauges.set(status);
                        log_change(sender.send_replace(status), status);
                    }
                    // A host that reconnects to renew its lease waits among those proxies.
                    if arrivals.observe(BACKLOG.defers_work(), self.xds.streams()) {
                        self.leases.extend_all();
                    }
                    tokio::time::sleep(SAMPLE_INTERVAL).await;
                }
            }
        });
        statuses
    }

    fn enforce(&self, policy: &mut OverloadPolicy, used: u64, limit: Option<u64>) -> MemoryStatus {
        let streams = self.xds.streams();
        let decision = policy.decide(used, limit.unwrap_or(u64::MAX), streams, Instant::now());
        self.traffic.set_suspended(decision.drops_statistics);
        if decision.drops_statistics {
            self.loads.discard_reports();
        }
        self.xds.set_stream_limit(decision.stream_limit);
        self.xds.shed(decision.shed);
        let status = MemoryStatus {
            used_bytes: used,
            limit_bytes: limit.unwrap_or(0),
            drops_statistics: decision.drops_statistics,
            // The margin covers streams that are being replaced.
            limits_streams: decision
                .stream_limit
                .is_some_and(|it| streams > it / 10 * 9),
        };
        // A host that reconnects to renew its lease competes with every rejected proxy.
        if status.limits_streams || !handshake_interval(status).is_zero() {
            self.leases.extend_all();
        }
        status
    }
}

/// Returns the number of measures in effect.
fn level(status: MemoryStatus) -> i64 {
    i64::from(status.drops_statistics) + i64::from(status.limits_streams)
}

fn log_change(before: MemoryStatus, status: MemoryStatus) {
    match level(status) {
        same if same == level(before) => {}
        0 => info!("enough memory is free; accepting statistics again"),
        _ => warn!(
            status.used_bytes,
            status.limit_bytes,
            status.limits_streams,
            "near the memory limit, so dropping statistics; raise the limit, or add controllers"
        ),
    }
}

#[derive(Default)]
struct OverloadGauges {
    used: Gauge,
    limit: Gauge,
    level: Gauge,
    waiting: Gauge,
}

impl OverloadGauges {
    fn register(metrics: &Metrics) -> Self {
        let this = Self::default();
        metrics.register(|registry| {
            let help = "Resident memory, without mapped files";
            registry.register("memory_used_bytes", help, this.used.clone());
            let help = "Memory limit of the controller's cgroup, or 0";
            registry.register("memory_limit_bytes", help, this.limit.clone());
            let help = "1 while statistics are dropped, and 2 while xDS streams are limited too";
            registry.register("memory_pressure", help, this.level.clone());
            let help = "Connections to the xDS port that wait for their TLS handshake";
            registry.register("connections_waiting", help, this.waiting.clone());
        });
        this
    }

    fn set(&self, status: MemoryStatus) {
        self.used.set(status.used_bytes.cast_signed());
        self.limit.set(status.limit_bytes.cast_signed());
        self.level.set(level(status));
        self.waiting.set(BACKLOG.connections() as i64);
    }
}
