//! The blanket policies of a namespace, which all its servers share. There may be thousands.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;

use super::equivalence::RuleSummary;
use controller_model::Mesh;
use controller_model::policies::server_policy::ServerPolicy;

/// The enforced blanket policies of one namespace. They are listed only on demand.
#[derive(Debug)]
pub(super) struct BlanketPolicies<'a> {
    mesh: &'a Mesh,
    pub(super) namespace: String,
    enforced: OnceCell<Vec<ServerPolicy<'a>>>,
    /// By port.
    summaries: RefCell<BTreeMap<u16, RuleSummary>>,
}

impl<'a> BlanketPolicies<'a> {
    pub(super) fn new(mesh: &'a Mesh, namespace: &str) -> Self {
        Self {
            mesh,
            namespace: namespace.to_owned(),
            enforced: OnceCell::new(),
            summaries: RefCell::default(),
        }
    }

    /// Returns the policies by name.
    pub(super) fn list(&self) -> &[ServerPolicy<'a>] {
        self.enforced.get_or_init(|| {
            let all = self.mesh.blanket_policies(&self.namespace);
            all.filter(|policy| !policy.is_audit()).collect()
        })
    }

    /// Returns whether an object is one of the policies. It may be the version of another mesh.
    pub(super) fn contains(&self, policy: &ServerPolicy<'_>) -> bool {
        policy.name.namespace == self.namespace
            && self
                .mesh
                .server_policy(&policy.key())
                .is_some_and(|stored| stored.is_blanket() && !stored.is_audit())
    }

    pub(super) fn summary(&self, port: u16) -> RuleSummary {
        let mut summaries = self.summaries.borrow_mut();
        let summary = summaries.entry(port);
        *summary.or_insert_with(|| RuleSummary::new(self.list(), port))
    }
}
