//! The traffic that proxies have reported to this controller, in memory, and the taps on them.
//!
//! `resolve` names both ends of a reported flow. `history` stores one workload's reports, and
//! `table` those of all workloads within a memory budget. `query` filters and groups them, as far
//! as `view` lets the user see them. `xds::traffic` receives the reports, and `fleet` merges the
//! results of all controllers.

mod resolve;
mod view;
mod series;
mod slot;
mod history;
mod query;
mod table;
mod inventory;
mod tap;
#[cfg(test)]
mod tests;

pub use inventory::inventory;
pub(crate) use inventory::is_healthy;
pub use query::{TrafficTotals, validate_request};
pub(crate) use resolve::{FlowResolver, service_party, workload_party};
pub(crate) use series::{Coverage, Series};
pub(crate) use table::Reporter;
pub(crate) use tap::TapSession;
pub use tap::{TapStream, validate_tap};
pub use view::Visibility;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tonic::Status;
use xds_api::maille::v1::{TapRequest, TrafficRequest, TrafficResponse};

use crate::model::{Name, State};
use crate::telemetry::Metrics;
use query::Query;
use table::TrafficTable;
use tap::TapRegistry;

/// This controller's traffic statistics and taps. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Traffic {
    table: Arc<TrafficTable>,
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
        Self {
            table: Arc::new(TrafficTable::new(interval, metrics)),
            taps: TapRegistry::default(),
            states,
            controller: controller.into(),
        }
    }

    /// Returns the interval at which proxies report.
    pub fn interval(&self) -> Duration {
        self.table.interval()
    }

    /// Runs a query on this controller's table. The timeline ends at the Unix time `timeline_end`.
    pub async fn query(
        &self,
        request: TrafficRequest,
        visibility: Visibility,
        timeline_end: i64,
    ) -> Result<TrafficResponse, Status> {
        let totals = self.totals(request, visibility, timeline_end).await?;
        totals.finish()
    }

    /// Like [`Self::query`], but the results of other controllers can still be added.
    pub async fn totals(
        &self,
        request: TrafficRequest,
        visibility: Visibility,
        timeline_end: i64,
    ) -> Result<TrafficTotals, Status> {
        let (request, state, table) =
            (validate_request(request)?, self.state(), self.table.clone());
        let controller = self.controller.to_string();
        // A query over a large mesh takes tens of milliseconds.
        let running = tokio::task::spawn_blocking(move || {
            let query = Query::new(
                state.mesh(),
                &request,
                &visibility,
                table.clock(),
                timeline_end,
            );
            let mut totals = TrafficTotals::new(&request, table.interval());
            table.for_each(|history| query.add(history, &mut totals));
            if query.starts_before_the_table() {
                totals.add_restarted(controller);
            }
            totals
        });
        running
            .await
            .map_err(|error| Status::internal(format!("the query failed: {error}")))
    }

    /// Taps the proxies that report to this controller, until the stream is dropped.
    pub fn tap(&self, request: TapRequest, visibility: Visibility) -> Result<TapStream, Status> {
        self.taps.start(self.state().mesh(), request, visibility)
    }

    /// Returns the running taps.
    pub(crate) fn taps(&self) -> watch::Receiver<Vec<Arc<TapSession>>> {
        self.taps.subscribe()
    }

    /// Registers a stream of reports from a workload.
    pub(crate) fn open(&self, workload: &Name) -> Result<Reporter, Status> {
        self.table.open(workload)
    }

    pub(crate) fn state(&self) -> Arc<State> {
        self.states.borrow().clone()
    }
}
