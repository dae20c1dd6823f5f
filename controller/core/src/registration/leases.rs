//! Lease expiry. The leader checks the lease table every second and proposes removals in batches.

use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::time::{Duration, Instant};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tracing::{error, info, warn};
use xds_api::maille::v1::LeaseId;

use super::table::{LeaseKey, LeaseTable};
use crate::consensus::{Consensus, LeaseSink};
use crate::util::supervise::Stage;
use crate::util::telemetry::Metrics;
use controller_model::command::{InstanceRemoval, RemoveInstances};
use controller_model::{Command, Name, Proposal};

/// A fraction of a lease, and still cheap with tens of thousands of instances.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// Removals per log entry.
const BATCH_SIZE: usize = 256;

/// This controller's lease table, in effect while it is the leader. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Leases {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    table: Mutex<LeaseTable>,
    retained: Gauge,
    expired: Counter,
}

impl Leases {
    /// Creates an empty table and registers its metrics.
    pub fn new(metrics: &Metrics) -> Self {
        let (retained, expired) = (Gauge::default(), Counter::default());
        metrics.register(|registry| {
            let text =
                "Instances whose lease has expired but that are retained because too many leases expired at once";
            registry.register("leases_held", text, retained.clone());
            let text = "Instances removed because their lease expired";
            registry.register("leases_ended", text, expired.clone());
        });
        let inner = Inner {
            table: Mutex::default(),
            retained,
            expired,
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// Spawns the expiry task, which runs until the stage stops.
    pub fn start(&self, stage: &Stage, consensus: Arc<dyn Consensus>, controller: &str) {
        let author = format!("controller {controller}");
        stage.spawn_until_stopped("leases", run(self.clone(), consensus, author));
    }

    /// Gives every instance a full lease, because this controller may not receive its renewals.
    pub fn extend_all(&self) {
        self.table().extend_all();
    }

    fn table(&self) -> MutexGuard<'_, LeaseTable> {
        self.inner.table.lock()
    }

    /// Checks for expired leases and returns the removals to propose.
    fn collect_expired(&self, consensus: &dyn Consensus, now: Instant) -> Vec<RemoveInstances> {
        let state = consensus.state().borrow().clone();
        let expiry = self.table().expire(state.mesh(), now);
        let retained = i64::try_from(expiry.retained).unwrap_or(i64::MAX);
        log_mass_expiry(self.inner.retained.set(retained), retained);
        let removal = |lease: &LeaseKey| InstanceRemoval {
            name: lease.name.clone(),
            generation: lease.generation,
        };
        let batch = |leases: &[LeaseKey]| RemoveInstances {
            removals: leases.iter().map(removal).collect(),
        };
        expiry.expired.chunks(BATCH_SIZE).map(batch).collect()
    }
}

/// Logs when the mass-expiry guard starts and stops retaining instances.
fn log_mass_expiry(before: i64, held: i64) {
    match (before, held) {
        (0, 1..) => error!(
            held,
            "too many leases expired at once; the instances are retained. Check that sidecars can reach the controllers, and check the controllers' clocks"
        ),
        (1.., 0) => info!("normal lease expiry has resumed"),
        _ => {}
    }
}

impl LeaseSink for Leases {
    fn renew(&self, leases: &[LeaseId]) -> Vec<LeaseId> {
        let now = Instant::now();
        let mut table = self.table();
        let mut unknown = Vec::new();
        for id in leases {
            let lease = LeaseKey {
                name: Name::new(id.namespace.as_str(), id.name.as_str()),
                generation: id.generation,
            };
            if !table.contains(&lease) {
                unknown.push(id.clone());
            }
            table.renew(lease, now);
        }
        unknown
    }
}

async fn run(leases: Leases, consensus: Arc<dyn Consensus>, author: String) {
    let mut is_leader = consensus.leader_watch();
    loop {
        leases.table().clear();
        leases.inner.retained.set(0);
        if is_leader.wait_for(|is_leader| *is_leader).await.is_err() {
            return;
        }
        tokio::select! {
            lost = is_leader.wait_for(|is_leader| !*is_leader) => if lost.is_err() { return },
            () = expire_loop(&leases, consensus.as_ref(), &author) => {}
        }
    }
}

async fn expire_loop(leases: &Leases, consensus: &dyn Consensus, author: &str) {
    let mut ticker = tokio::time::interval(EXPIRY_INTERVAL);
    ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticker.tick().await;
        for batch in leases.collect_expired(consensus, Instant::now()) {
            let count = batch.removals.len() as u64;
            let removals = batch.removals.iter();
            let names: Vec<String> = removals.map(|removal| removal.name.to_string()).collect();
            let proposal = Proposal {
                author: author.to_owned(),
                client: String::new(),
                sequence: 0,
                time_millis: 0,
                command: Command::RemoveInstances(batch),
            };
            // A removal that fails is found again by the next check.
            match consensus.propose(proposal).await {
                Ok(_) => {
                    leases.inner.expired.inc_by(count);
                    info!(
                        instances = names.join(" "),
                        "leases expired; removed the instances from the mesh"
                    );
                }
                Err(error) => {
                    warn!(failure = %error, count, "cannot remove instances whose lease has expired")
                }
            }
        }
    }
}
