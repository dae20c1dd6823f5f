//! Where every Envoy's view of the mesh begins, found once for all of them, and anew only after a change that may have moved it: that goes through all services.
//! It is the same value for as long as nothing comes or goes there, so that a stream sees at a glance whether it has to look.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use super::translate::{ResourceRef, envoy};
use crate::model::Mesh;

/// Names that are reached without having been asked for.
pub(super) type WildcardSet = Arc<BTreeSet<ResourceRef>>;

/// The roots of one state, once somebody has asked for them.
#[derive(Debug, Clone, Default)]
pub(super) struct LazyWildcardSet {
    current: OnceLock<WildcardSet>,
    /// Of the last state before for which somebody asked.
    previous: Option<WildcardSet>,
}

impl LazyWildcardSet {
    /// Those of the next state.
    pub(super) fn successor(&self) -> Self {
        Self {
            current: OnceLock::new(),
            previous: self.current.get().or(self.previous.as_ref()).cloned(),
        }
    }

    /// `mesh`: the state whose roots these are.
    pub(super) fn get_or_compute(&self, mesh: &Mesh) -> WildcardSet {
        let compute = || {
            let computed = envoy::wildcard_resources(mesh);
            let previous = self
                .previous
                .as_ref()
                .filter(|previous| ***previous == computed);
            previous.cloned().unwrap_or_else(|| Arc::new(computed))
        };
        self.current.get_or_init(compute).clone()
    }
}
