//! Lease expiry. The leader checks the lease table every second, and proposes changes in batches.

use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;
use std::time::{Duration, Instant};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tracing::{info, warn};
use xds_api::maille::v1::LeaseId;

use super::expiry::{self, Expiry};
use super::table::{LeaseKey, LeaseTable};
use crate::consensus::{Consensus, LeaseSink};
use crate::security::pki::now;
use crate::util::supervise::Stage;
use crate::util::telemetry::Metrics;
use controller_model::command::{ForgetHosts, MarkSilent, RemoveInstances};
use controller_model::{Command, Name, Proposal};

/// A fraction of a lease, and still cheap with tens of thousands of instances.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
/// Hosts per log entry.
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
            let text = "Hosts whose lease has expired, but that stay registered as silent";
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

    /// Spawns the expiry task, which runs until the stage stops. `grace` is how long an expired
    /// certificate can be renewed.
    pub fn start(
        &self,
        stage: &Stage,
        consensus: Arc<dyn Consensus>,
        controller: &str,
        grace: Duration,
    ) {
        let task = ExpiryTask {
            leases: self.clone(),
            consensus,
            author: format!("controller {controller}"),
            grace,
        };
        stage.spawn_until_stopped("leases", task.run());
    }

    /// Gives every instance a full lease, because this controller may not receive its renewals.
    pub fn extend_all(&self) {
        self.table().extend_all();
    }

    fn table(&self) -> MutexGuard<'_, LeaseTable> {
        self.inner.table.lock()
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

struct ExpiryTask {
    leases: Leases,
    consensus: Arc<dyn Consensus>,
    author: String,
    grace: Duration,
}

impl ExpiryTask {
    async fn run(self) {
        let mut is_leader = self.consensus.leader_watch();
        loop {
            self.leases.table().clear();
            self.leases.inner.retained.set(0);
            if is_leader.wait_for(|is_leader| *is_leader).await.is_err() {
                return;
            }
            tokio::select! {
                lost = is_leader.wait_for(|is_leader| !*is_leader) => if lost.is_err() { return },
                () = self.lead() => {}
            }
        }
    }

    async fn lead(&self) {
        let mut ticker = tokio::time::interval(EXPIRY_INTERVAL);
        ticker.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticker.tick().await;
            let state = self.consensus.state().borrow().clone();
            let expiry = expiry::check(&mut self.leases.table(), &state, Instant::now(), now());
            let certified_before = now().saturating_sub_unsigned(self.grace.as_secs());
            let hosts = expiry::forgotten_hosts(&state, certified_before);
            let hosts: Vec<_> = hosts.take(BATCH_SIZE).cloned().collect();
            drop(state);

            self.commit(expiry).await;
            if !hosts.is_empty() {
                let forgotten = ForgetHosts {
                    hosts,
                    certified_before,
                };
                self.propose(Command::ForgetHosts(forgotten)).await;
            }
        }
    }

    async fn commit(&self, expiry: Expiry) {
        let metrics = &self.leases.inner;
        let retained = i64::try_from(expiry.retained).unwrap_or(i64::MAX);
        metrics.retained.set(retained);
        for batch in expiry.removed.chunks(BATCH_SIZE) {
            let removals = batch.to_vec();
            if self
                .propose(Command::RemoveInstances(RemoveInstances { removals }))
                .await
            {
                metrics.expired.inc_by(batch.len() as u64);
                let instances = join_names(batch.iter().map(|host| &host.name));
                info!(
                    instances,
                    "leases expired; removed the instances from the mesh"
                );
            }
        }
        for batch in expiry.marked.chunks(BATCH_SIZE) {
            let hosts = batch.to_vec();
            if self
                .propose(Command::MarkSilent(MarkSilent { hosts }))
                .await
            {
                let instances = join_names(batch.iter().map(|host| &host.name));
                warn!(
                    instances,
                    "leases expired; the instances stay registered as silent"
                );
            }
        }
    }

    /// Returns whether the command was committed. If not, the next check finds its hosts again.
    async fn propose(&self, command: Command) -> bool {
        let proposal = Proposal {
            author: self.author.clone(),
            client: String::new(),
            sequence: 0,
            time_millis: 0,
            command,
        };
        let result = self.consensus.propose(proposal).await;
        if let Err(failure) = &result {
            warn!(%failure, "cannot record the expiry of hosts");
        }
        result.is_ok()
    }
}

fn join_names<'a>(names: impl Iterator<Item = &'a Name>) -> String {
    Vec::from_iter(names.map(Name::to_string)).join(" ")
}
