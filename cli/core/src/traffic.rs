//! Traffic statistics and taps as the commands and the dashboard present them.

mod errors;
mod format;
mod figures;
mod party;
mod reports;
mod resources;
mod fetch;
mod event;
mod callers;

pub use callers::{callers_request, is_missing_at_server, only_missing_at_server};
pub use errors::{add_statuses, is_denial, is_status};
pub use event::EventView;
pub use fetch::{
    HIDDEN_PATHS, envoy_sidecars, fetch, notes, request_workloads, scope_namespace, selectors,
    workloads,
};
pub use figures::{Figures, group};
pub use format::{format_bytes, format_duration, format_rate};
pub use party::{PartyView, is_meshed};
pub use reports::{
    Decision, DecisionRow, EdgeRow, Security, decisions, decisions_request, denying_policy, edges,
    edges_request, route_traffic,
};
pub use resources::{ResourceRow, resource_rows, services_of_flow, services_of_workload};
