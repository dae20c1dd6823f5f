//! Envoy's wildcard resource set, shared by all Envoys. Computing it scans all services, so this
//! happens only after a change that may affect it. An unchanged set keeps its `Arc`, so a stream
//! can check it by pointer.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use super::translate::{ResourceRef, envoy};
use controller_model::Mesh;

/// The resources that a client receives without subscribing by name.
pub(super) type WildcardSet = Arc<BTreeSet<ResourceRef>>;

/// One snapshot's wildcard set, computed on first use.
#[derive(Debug, Clone, Default)]
pub(super) struct LazyWildcardSet {
    current: OnceLock<WildcardSet>,
    /// The set of the latest earlier snapshot for which it was computed.
    previous: Option<WildcardSet>,
}

impl LazyWildcardSet {
    /// Returns the uncomputed set for the next snapshot.
    pub(super) fn successor(&self) -> Self {
        Self {
            current: OnceLock::new(),
            previous: self.current.get().or(self.previous.as_ref()).cloned(),
        }
    }

    /// Returns the set, computing it if needed from `mesh`, which must be this snapshot's.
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
