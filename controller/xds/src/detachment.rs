//! The protection that a change takes away from policies that it does not retarget.
//!
//! No kind of edit is special here. Each submodule compares what the policies cover in the mesh
//! before and after: their `targets`, the ports of `servers`, the requests at `gateways`, the
//! connections of `backend_tls`, and the routes to `foreign_pods`. A comparison that cannot be
//! exact reports a loss.
//!
//! A policy that displaces another is reported by `model::policies::displacement`.

mod comparison;
mod requests;
mod foreign_pods;
mod targets;
mod servers;
mod gateway_tables;
mod gateways;
mod backend_tls;

use std::collections::BTreeMap;

use comparison::Comparison;
use controller_model::command::WriteObjects;
use controller_model::mesh::settings_name;
use controller_model::policies::protective::POLICY_KINDS;
use controller_model::{Kind, Mesh, ObjectKey};
pub use targets::{policies_of_refused_rules, unresolved_targets};

/// The limit on the policies that the warnings of one change name.
const MAX_NAMED: usize = 100;
const INCOMPLETE: &str = "the routes are too many to compare their policies completely; check that the change leaves no request unprotected";

/// The policies that lose their target, or a part of it, by a change.
#[derive(Debug, Default)]
pub struct Detachments {
    /// The first loss of each policy. A text names only objects of the policy's namespace, or of
    /// the change.
    losses: BTreeMap<ObjectKey, String>,
    is_incomplete: bool,
}

impl Detachments {
    /// Returns whether a mesh, or its rollout, has any protection that a change could take away.
    pub fn are_possible(mesh: &Mesh) -> bool {
        mesh.settings().is_some()
            || mesh.rollout().is_some()
            || POLICY_KINDS.iter().any(|kind| mesh.count(*kind) > 0)
    }

    /// Compares a mesh with the result of a write.
    pub fn of_write(before: &Mesh, write: &WriteObjects) -> Self {
        if Self::are_possible(before) {
            Self::find(before, &before.with_write(write))
        } else {
            Self::default()
        }
    }

    /// Compares two meshes, and also their rollouts if both have one.
    pub fn find(before: &Mesh, after: &Mesh) -> Self {
        let mut found = Self::default();
        found.add(before, after);
        if let (Some(before), Some(after)) = (before.rollout(), after.rollout()) {
            found.add(before.mesh(), after.mesh());
        }
        found
    }

    fn add(&mut self, before: &Mesh, after: &Mesh) {
        let mut comparison = Comparison::new(before, after, std::mem::take(&mut self.losses));
        targets::compare(&mut comparison);
        servers::compare(&mut comparison);
        gateways::compare(&mut comparison);
        backend_tls::compare(&mut comparison);
        foreign_pods::compare(&mut comparison);
        self.is_incomplete |= comparison.is_exhausted();
        self.losses = comparison.into_losses();
    }

    /// Returns the policies that a warning names if the user may view them.
    pub fn policies(&self) -> Vec<&ObjectKey> {
        self.losses.keys().take(MAX_NAMED).collect()
    }

    /// Returns each of those policies with a warning about it. The `MeshSettings` stand for the
    /// policies that were not compared.
    pub fn describe(&self) -> Vec<(ObjectKey, String)> {
        let losses = self.losses.iter().take(MAX_NAMED);
        let warnings = losses.map(|(policy, loss)| (policy.clone(), format!("{policy} {loss}")));
        let settings = ObjectKey::new(Kind::MeshSettings, settings_name());
        let others = self
            .is_incomplete
            .then(|| (settings, INCOMPLETE.to_owned()));
        warnings.chain(others).collect()
    }

    /// Returns a warning for each of the `visible` policies, and one for all others. Each starts
    /// with the policy, because the Kubernetes API server shortens warnings.
    pub fn warnings(&self, visible: &[&ObjectKey]) -> Vec<String> {
        let describe =
            |policy: &&ObjectKey| Some(format!("{policy} {}", self.losses.get(*policy)?));
        let mut warnings: Vec<String> = visible.iter().filter_map(describe).collect();
        if warnings.len() < self.losses.len() {
            warnings.push("a policy that cannot be named here loses some of its traffic; ask a user who may view all namespaces to run `maille check`".to_owned());
        }
        if self.is_incomplete {
            warnings.push(INCOMPLETE.to_owned());
        }
        warnings
    }
}

#[cfg(test)]
mod tests;
