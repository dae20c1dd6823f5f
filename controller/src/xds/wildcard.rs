//! Where every Envoy's view of the mesh begins, found once for all of them, and anew only after a change that may have moved it: that goes through all services.
//! It is the same value for as long as nothing comes or goes there, so that a stream sees at a glance whether it has to look.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use super::translate::{Link, envoy};
use crate::model::Mesh;

/// Names that are reached without having been asked for.
pub(super) type Roots = Arc<BTreeSet<Link>>;

/// The roots of one state, once somebody has asked for them.
#[derive(Debug, Clone, Default)]
pub(super) struct Shared {
    found: OnceLock<Roots>,
    /// Of the last state before for which somebody asked.
    before: Option<Roots>,
}

impl Shared {
    /// Those of the next state.
    pub(super) fn next(&self) -> Self {
        Self {
            found: OnceLock::new(),
            before: self.found.get().or(self.before.as_ref()).cloned(),
        }
    }

    /// `mesh`: the state whose roots these are.
    pub(super) fn of(&self, mesh: &Mesh) -> Roots {
        let find = || {
            let found = envoy::roots(mesh);
            let before = self.before.as_ref().filter(|before| ***before == found);
            before.cloned().unwrap_or_else(|| Arc::new(found))
        };
        self.found.get_or_init(find).clone()
    }
}
