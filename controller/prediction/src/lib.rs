//! Predictions for `maille why`, `maille diff` and `maille describe`. No IO.
//!
//! A prediction translates the resources that each proxy on the way would get, and runs the proxy's
//! own code from `proxy_rules` on them. It forks wherever traffic may take several ways: at
//! weights, at replicas that differ, and at rules that depend on something unknown.

mod error;
mod proxies;
mod configs;
mod unknowns;
mod client;
mod tokens;
mod probe;
mod cause;
mod nearest;
mod recent;
mod walk;
mod impact;
mod in_effect;

pub use error::PredictionError;
pub use impact::{impact, traffic_request};
pub use in_effect::in_effect;
pub use proxies::Proxies;
pub use recent::Call;
pub use walk::Context;

use std::collections::BTreeSet;

use controller_model::{Mesh, MeshMode, Name};
use xds_api::maille::v1::{Explanation, WhyRequest};

/// What would happen to a request.
#[derive(Debug)]
pub struct Prediction {
    /// The steps and the results, by the configuration alone.
    pub explanation: Explanation,
    /// The flows that show what has happened to such requests, if there can be any.
    pub call: Option<Call>,
    /// The workloads whose proxies handle the request. [`Proxies::lag`] says which of them lag.
    pub workloads: BTreeSet<Name>,
}

/// Predicts what happens to a request.
///
/// # Errors
/// The request is invalid, or names a client or a Gateway that the caller cannot see.
pub fn explain(
    mesh: &Mesh,
    context: &Context<'_>,
    request: &WhyRequest,
) -> Result<Prediction, PredictionError> {
    let probe = probe::Probe::parse(request)?;
    let client = client::Client::of_request(mesh, request, context.is_visible)?;
    let mut configs = configs::Configs::new(mesh);
    let mut trace = walk::run(&mut configs, context, &client, probe)?;
    if let Some(call) = &mut trace.call
        && client.proxy != MeshMode::Native
    {
        call.add_backends(trace.results.iter().map(|result| result.backend.clone()));
    }
    let explanation = Explanation {
        index: mesh.index(),
        outcome: trace.outcome().into(),
        steps: trace.steps,
        results: trace.results,
        warnings: trace.warnings,
    };
    Ok(Prediction {
        explanation,
        call: trace.call,
        workloads: trace.workloads,
    })
}

#[cfg(test)]
mod tests;
