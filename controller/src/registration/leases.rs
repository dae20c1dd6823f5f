//! The table at work: it looks every second while this controller leads, and proposes the ends in batches.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use tokio_util::sync::CancellationToken;
use tracing::{error, info, warn};
use xds_api::maille::v1::LeaseId;

use super::table::{Lease, Table};
use crate::consensus::{Agreement, LeaseSink};
use crate::model::command::{EndInstances, InstanceEnd};
use crate::model::{Command, Name, Proposal};
use crate::supervise::Stage;
use crate::telemetry::Metrics;

/// Between two looks: a fraction of a lease, and cheap at tens of thousands of instances.
const LOOK: Duration = Duration::from_secs(1);
/// Ends in one entry.
const BATCH: usize = 256;

/// The leases at this controller; they count while it leads. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Leases {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    table: Mutex<Table>,
    held: Gauge,
    ended: Counter,
}

impl Leases {
    /// An empty table with its metrics.
    pub fn new(metrics: &Metrics) -> Self {
        let (held, ended) = (Gauge::default(), Counter::default());
        metrics.register(|registry| {
            let text =
                "Instances whose lease has expired but that are retained because too many leases expired at once";
            registry.register("leases_held", text, held.clone());
            registry.register(
                "leases_ended",
                "Instances removed because their lease expired",
                ended.clone(),
            );
        });
        let inner = Inner {
            table: Mutex::default(),
            held,
            ended,
        };
        Self {
            inner: Arc::new(inner),
        }
    }

    /// Watches over the leases until the stage stops.
    pub fn start(&self, stage: &Stage, agreement: Arc<dyn Agreement>, controller: &str) {
        let watch = watch(
            self.clone(),
            agreement,
            format!("controller {controller}"),
            stage.stopping(),
        );
        stage.vital("leases", watch);
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.inner
            .table
            .lock()
            .expect("no code panics while it holds the table")
    }

    /// One look. Answers the writes that it calls for.
    fn look(&self, agreement: &dyn Agreement, now: Instant) -> Vec<EndInstances> {
        let state = agreement.state().borrow().clone();
        let found = self.table().look(state.mesh(), now);
        let held = i64::try_from(found.held).unwrap_or(i64::MAX);
        alarm(self.inner.held.set(held), held);
        let ends: Vec<InstanceEnd> = found
            .ended
            .into_iter()
            .map(|lease| InstanceEnd {
                name: lease.name,
                generation: lease.generation,
            })
            .collect();
        ends.chunks(BATCH)
            .map(|ends| EndInstances {
                ends: ends.to_vec(),
            })
            .collect()
    }
}

/// Says when some begin to be held, and when none is any more.
fn alarm(before: i64, held: i64) {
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
            let name = Name {
                namespace: id.namespace.clone(),
                name: id.name.clone(),
            };
            let lease = Lease {
                name,
                generation: id.generation,
            };
            if !table.knows(&lease) {
                unknown.push(id.clone());
            }
            table.renew(lease, now);
        }
        unknown
    }
}

async fn watch(
    leases: Leases,
    agreement: Arc<dyn Agreement>,
    author: String,
    stopping: CancellationToken,
) {
    let mut leads = agreement.leads();
    loop {
        leases.table().clear();
        leases.inner.held.set(0);
        tokio::select! {
            () = stopping.cancelled() => return,
            led = leads.wait_for(|leads| *leads) => if led.is_err() { return },
        }
        tokio::select! {
            () = stopping.cancelled() => return,
            lost = leads.wait_for(|leads| !*leads) => if lost.is_err() { return },
            () = lead(&leases, agreement.as_ref(), &author) => {}
        }
    }
}

async fn lead(leases: &Leases, agreement: &dyn Agreement, author: &str) {
    let mut clock = tokio::time::interval(LOOK);
    clock.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        clock.tick().await;
        for ends in leases.look(agreement, Instant::now()) {
            let count = ends.ends.len() as u64;
            let names: Vec<String> = ends.ends.iter().map(|end| end.name.to_string()).collect();
            let proposal = Proposal {
                author: author.to_owned(),
                client: String::new(),
                sequence: 0,
                time_millis: 0,
                command: Command::EndInstances(ends),
            };
            // What could not be written is found again at the next look.
            match agreement.propose(proposal).await {
                Ok(_) => {
                    leases.inner.ended.inc_by(count);
                    info!(
                        instances = names.join(" "),
                        "leases expired; removed the instances from the mesh"
                    );
                }
                Err(failure) => {
                    warn!(%failure, count, "cannot remove instances whose lease has expired")
                }
            }
        }
    }
}
