//! Traffic statistics and taps as the commands and the dashboard present them.

mod format;
mod figures;
mod party;
mod reports;
mod resources;
mod fetch;
mod event;
mod callers;

pub use callers::{callers_request, only_missing_at_server};
pub use event::{EventView, add_statuses};
pub use fetch::{
    HIDDEN_PATHS, envoy_sidecars, fetch, notes, request_workloads, scope_namespace, selectors,
    workloads,
};
pub use figures::{Figures, group};
pub use format::{format_bytes, format_duration, format_rate};
pub use party::{PartyView, is_meshed};
pub use reports::{
    Decision, DecisionRow, EdgeRow, Security, decisions, decisions_request, edges, edges_request,
    route_traffic,
};
pub use resources::{ResourceRow, resource_rows, services_of_flow, services_of_workload};
