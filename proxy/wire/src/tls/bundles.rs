//! Trust roots by trust domain. Merging them would let one mesh forge another's identities.

use proxy_control::identity::{spiffe_path, trust_domain};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rustls::RootCertStore;
use rustls_pki_types::CertificateDer;

use proxy_rules::snapshot::PeeredDomain;

/// The roots of this workload's mesh and of the peered meshes.
#[derive(Debug)]
pub(super) struct TrustBundles {
    by_domain: BTreeMap<Arc<str>, Arc<RootCertStore>>,
    /// The names of this workload's trust domain.
    local_names: BTreeSet<Arc<str>>,
}

impl TrustBundles {
    pub(super) fn new(
        local_names: BTreeSet<Arc<str>>,
        local_roots: RootCertStore,
        peered: &BTreeMap<Arc<str>, PeeredDomain>,
    ) -> Self {
        let stores = peered.iter().map(|(name, domain)| {
            let roots = domain.certificates.iter();
            let mut store = RootCertStore::empty();
            store.add_parsable_certificates(roots.map(|der| CertificateDer::from(&der[..])));
            (name.clone(), Arc::new(store))
        });
        let local_roots = Arc::new(local_roots);
        let local = local_names
            .iter()
            .map(|name| (name.clone(), local_roots.clone()));
        Self {
            by_domain: stores.chain(local).collect(),
            local_names,
        }
    }

    pub(super) fn is_local(&self, trust_domain: &str) -> bool {
        self.local_names.contains(trust_domain)
    }

    /// Returns a SPIFFE ID under every name of its trust domain.
    pub(super) fn equivalents(&self, identity: &Arc<str>) -> Vec<Arc<str>> {
        let domain = trust_domain(identity);
        let others = self
            .local_names
            .iter()
            .filter(|name| ***name != *domain && self.is_local(domain));
        let path = spiffe_path(identity);
        let others = others.map(|name| format!("spiffe://{name}/{path}").into());
        std::iter::once(identity.clone()).chain(others).collect()
    }

    /// Returns the roots that may vouch for a SPIFFE ID.
    pub(super) fn roots_for(&self, identity: &str) -> Option<&Arc<RootCertStore>> {
        self.by_domain.get(trust_domain(identity))
    }
}
