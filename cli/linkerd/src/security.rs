//! Translates Linkerd's authorization, rate limits and egress control.
//!
//! Where Maille cannot express a rule, or the input does not determine Linkerd's decision, the
//! output denies. `docs/reference/linkerd-policies.md` describes the mapping.

mod call_set;
mod selector;
mod schema;
mod diversions;
mod context;
mod clients;
mod authorizations;
mod matches;
mod routes;
mod rate_limits;
mod servers;
mod defaults;
mod egress_routes;
mod egress;
#[cfg(test)]
mod tests;

use super::input::LinkerdInput;
use super::output::Migration;
use context::PolicyContext;
pub(crate) use selector::{PodSelectorIndex, is_injected_label};
pub use selector::{selects_pod, uses_injected_labels};
pub use servers::server_policy_name;

/// With `audit`, the output counts denials instead of enforcing them.
pub(super) fn translate(input: &LinkerdInput, audit: bool, migration: &mut Migration) {
    let workloads = input.workloads();
    let mut context = PolicyContext::new(input, &workloads, audit, migration);
    servers::translate(&mut context);
    defaults::translate(&mut context);
    egress::translate(&mut context);
    context.emit_mesh_settings();
}
