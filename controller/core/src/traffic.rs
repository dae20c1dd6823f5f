//! The traffic that proxies have reported to this controller, in memory, and the taps on them.
//!
//! `resolve` names both ends of a reported flow. `history` stores reports in time slots,
//! `workload` has the histories of one workload, and `table` those of all within a memory budget.
//! `query` filters and groups them, as far as `view` lets the user see them. `xds::traffic`
//! receives the reports, and `fleet` merges the results of all controllers.

mod resolve;
mod view;
mod inventory;
mod names;
mod series;
mod slot;
mod history;
mod workload;
mod changes;
mod query;
mod table;
mod tap;
#[cfg(test)]
mod tests;

pub use inventory::{inventory, labelled_workloads, selected_workloads};
pub use query::{TrafficTotals, validate_request};
pub use resolve::{FlowResolver, service_party, workload_party};
pub use series::{Coverage, Series};
pub use table::Reporter;
pub(crate) use tap::TapStream;
pub use tap::validate_tap;
pub use tap::{TapSession, TapWatch};
pub use view::{TrafficAccess, Visibility};

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tonic::Status;
use xds_api::maille::v1::{TapRequest, TrafficHereRequest, TrafficResponse};

use crate::util::telemetry::Metrics;
use controller_model::{Name, State};
use query::Query;
use table::{TableMetrics, TrafficTable};
use tap::TapRegistry;

/// This controller's traffic statistics and taps. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Traffic {
    /// `None` while the statistics are suspended.
    table: watch::Sender<Option<Arc<TrafficTable>>>,
    interval: Duration,
    metrics: TableMetrics,
    taps: TapRegistry,
    states: watch::Receiver<Arc<State>>,
    controller: Arc<str>,
}

impl Traffic {
    /// Creates an empty table for proxies that report every `interval`.
    pub fn new(
        states: watch::Receiver<Arc<State>>,
        controller: &str,
        interval: Duration,
        metrics: &Metrics,
    ) -> Self {
        let metrics = TableMetrics::register(metrics);
        Self {
            table: watch::Sender::new(Some(TrafficTable::new(interval, metrics.clone()))),
            interval,
            metrics,
            taps: TapRegistry::default(),
            states,
            controller: controller.into(),
        }
    }

    /// Returns the interval at which proxies report.
    pub fn interval(&self) -> Duration {
        self.interval
    }

    /// Drops all statistics and closes the reporting streams, or resumes with a new table. Proxies
    /// then resend their recent reports, as they do after a restart.
    pub fn set_suspended(&self, is_suspended: bool) {
        if self.table.borrow().is_none() != is_suspended {
            let new = || TrafficTable::new(self.interval, self.metrics.clone());
            self.table.send_replace((!is_suspended).then(new));
        }
    }

    /// Fails while the statistics are suspended.
    pub fn check_not_suspended(&self) -> Result<(), Status> {
        self.table().map(drop)
    }

    /// Waits until the statistics are suspended. Returns the status for a reporting stream.
    pub async fn suspended(&self) -> Status {
        // This cannot fail, because `self` is a sender.
        self.table.subscribe().wait_for(Option::is_none).await.ok();
        suspended_status()
    }

    fn table(&self) -> Result<Arc<TrafficTable>, Status> {
        self.table.borrow().clone().ok_or_else(suspended_status)
    }

    /// Runs a query on this controller's table.
    pub async fn query(&self, query: TrafficHereRequest) -> Result<TrafficResponse, Status> {
        let request = validate_request(query.request.unwrap_or_default())?;
        // The other controllers may have the statistics, and `RESOURCE_EXHAUSTED` ends the query.
        let table = self
            .table()
            .map_err(|it| Status::unavailable(it.message()))?;
        let state = self.state();
        let access = TrafficAccess {
            traffic: Visibility(query.namespaces),
            paths: Visibility(query.path_namespaces),
        };
        let live_tables = query.live_tables;
        let controller = self.controller.to_string();
        // A query over a large mesh takes tens of milliseconds.
        let running = tokio::task::spawn_blocking(move || {
            let clock = table.clock();
            let query = Query::new(state.mesh(), &request, &access, clock, query.timeline_end);
            let mut totals = TrafficTotals::new(&request, table.interval());
            let mut has_resent = false;
            table.for_each(|workload| {
                has_resent |= workload.has_copies();
                for history in workload.histories(query.length(), &live_tables) {
                    query.add(history, &mut totals);
                }
            });
            if live_tables.is_empty() {
                totals.add_changes(changes::select(
                    state.changes(),
                    &request,
                    &access.traffic,
                    clock.unix_now,
                ));
                if query.starts_before_the_table() {
                    totals.add_restarted(controller);
                }
            }
            Ok(TrafficResponse {
                table_id: table.id(),
                has_resent,
                ..totals.finish()?
            })
        });
        running
            .await
            .map_err(|error| Status::internal(format!("the query failed: {error}")))?
    }

    /// Taps the proxies that report to this controller, until the stream is dropped.
    pub fn tap(&self, request: TapRequest, visibility: Visibility) -> Result<TapStream, Status> {
        self.taps.start(self.state().mesh(), request, visibility)
    }

    /// Follows the taps that run on the proxy of a workload.
    pub fn watch_taps(&self, workload: &Name) -> TapWatch {
        self.taps.watch(workload)
    }

    /// Registers a stream of reports from a workload.
    pub fn open(&self, workload: &Name) -> Result<Reporter, Status> {
        self.table()?.open(workload)
    }

    pub fn state(&self) -> Arc<State> {
        self.states.borrow().clone()
    }
}

/// After `UNAVAILABLE`, every agent would reconnect each second.
fn suspended_status() -> Status {
    Status::resource_exhausted(
        "the controller is near its memory limit, and keeps no statistics; run `maille check`",
    )
}
