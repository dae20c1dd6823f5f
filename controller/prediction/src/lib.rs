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
mod named_server;
mod cause;
mod nearest;
mod recent;
mod outage;
mod walk;
mod impact;
mod in_effect;

pub use error::PredictionError;
pub use impact::{impact, traffic_request};
pub use in_effect::in_effect;
pub use outage::FirstProxy;
pub use proxies::Proxies;
pub use recent::Call;
pub use walk::Context;

use std::collections::BTreeSet;

use controller_model::{Mesh, MeshMode, Name};
use xds_api::maille::v1::{Explanation, Outcome, WhyRequest};

/// What would happen to a request.
#[derive(Debug)]
pub struct Prediction {
    /// The steps and the results, by the configuration alone.
    pub explanation: Explanation,
    /// The flows that show what has happened to such requests, if there can be any.
    pub call: Option<Call>,
    /// The proxy that gets the request first, if it has one.
    pub first_proxy: Option<FirstProxy>,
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
    let request = &*named_server::with_host(mesh, request, context.is_visible)?;
    let probe = probe::Probe::parse(request)?;
    let client = client::Client::of_request(mesh, request, context.is_visible)?;
    let mut configs = configs::Configs::new(mesh);
    let mut trace = walk::run(&mut configs, context, &client, probe.clone())?;
    let mut outcome_if_ready = trace.outcome();
    if trace.results.iter().any(|it| it.outcome() == Outcome::Fail) {
        let probe = probe::Probe {
            assumes_ready: true,
            ..probe
        };
        outcome_if_ready = walk::run(&mut configs, context, &client, probe)?.outcome();
    }
    if let Some(call) = &mut trace.call {
        let backends = Vec::from_iter(trace.results.iter().map(|result| &*result.backend));
        call.suspect_target_port(mesh, &backends);
        if client.proxy != MeshMode::Native {
            call.add_backends(&backends);
        }
    }
    let explanation = Explanation {
        index: mesh.index(),
        outcome: trace.outcome().into(),
        outcome_if_ready: Some(outcome_if_ready.into()),
        steps: trace.steps,
        results: trace.results,
        warnings: trace.warnings,
    };
    Ok(Prediction {
        explanation,
        call: trace.call,
        first_proxy: trace.first_proxy,
        workloads: trace.workloads,
    })
}

#[cfg(test)]
mod tests;
