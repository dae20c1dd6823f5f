//! The protection that a change takes away from policies that it does not retarget.
//!
//! No kind of edit is special here. Each submodule compares what the policies cover in the mesh
//! before and after: their `targets`, the ports of `servers`, the requests at `gateways`, the
//! connections of `backend_tls`, and the routes to `foreign_pods`. A comparison that cannot be
//! exact reports a loss.
//!
//! A policy that displaces another is reported by `model::policies::displacement`.

mod comparison;
mod foreign_pods;
mod targets;
mod coverage;
mod servers;
mod gateway_tables;
mod gateways;
mod backend_tls;

use std::collections::BTreeMap;

use crate::change::Change;
use crate::finding::{Code, Finding};
use comparison::Comparison;
use controller_model::mesh::settings_name;
use controller_model::{Kind, ObjectKey};
pub(crate) use targets::unresolved_targets;

/// The limit on the policies that the findings of one change name.
const MAX_NAMED: usize = 100;
const INCOMPLETE: &str = "the routes are too many to compare their policies completely; check that the change leaves no request unprotected";

/// Finds the first loss of each policy, also between the rollouts if both meshes have one.
///
/// A text starts with the policy, because the Kubernetes API server shortens warnings. It names
/// only objects of the policy's namespace, or of the change.
pub(crate) fn find(change: &Change<'_>) -> Vec<Finding> {
    let rollouts = change.before.rollout().zip(change.after.rollout());
    let staged = rollouts.map(|(before, after)| Change::new(before.mesh(), after.mesh(), &[]));
    let mut losses = BTreeMap::new();
    let mut is_incomplete = false;
    for change in std::iter::once(change).chain(&staged) {
        let mut comparison = Comparison::new(change, losses);
        targets::compare(&mut comparison);
        servers::compare(&mut comparison);
        gateways::compare(&mut comparison);
        backend_tls::compare(&mut comparison);
        foreign_pods::compare(&mut comparison);
        is_incomplete |= comparison.is_exhausted();
        losses = comparison.into_losses();
    }

    let named = losses.iter().take(MAX_NAMED);
    let mut findings =
        Vec::from_iter(named.map(|(policy, loss)| {
            Finding::new(Code::Detached, policy, format!("{policy} {loss}"))
        }));
    let settings = ObjectKey::new(Kind::MeshSettings, settings_name());
    if losses.len() > MAX_NAMED {
        let text = "further policies lose some of their traffic; run `maille check`";
        findings.push(Finding::new(Code::Incomplete, &settings, text.to_owned()));
    }
    if is_incomplete {
        findings.push(Finding::new(
            Code::Incomplete,
            &settings,
            INCOMPLETE.to_owned(),
        ));
    }
    findings
}

#[cfg(test)]
pub(crate) mod tests;
