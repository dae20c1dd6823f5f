//! Traffic statistics and taps as the commands and the dashboard present them.

mod figures;
mod party;
mod reports;
mod resources;
mod fetch;
mod event;

pub(crate) use event::{EventView, add_statuses};
pub(crate) use fetch::{fetch, notes, scope_namespace, selectors, workloads};
pub(crate) use figures::{Figures, format_bytes, format_duration, format_rate, group};
pub(crate) use party::{PartyView, is_meshed};
pub(crate) use reports::{
    Decision, DecisionRow, EdgeRow, RouteTraffic, Security, decisions, decisions_request, edges,
    edges_request, route_traffic,
};
pub(crate) use resources::{ResourceRow, resource_rows, services_of_flow, services_of_workload};
