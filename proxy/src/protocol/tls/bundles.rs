//! Trust roots by trust domain. Merging them would let one mesh forge another's identities.

use std::collections::BTreeMap;
use std::sync::Arc;

use rustls::RootCertStore;
use rustls_pki_types::CertificateDer;

use crate::model::snapshot::PeeredDomain;

/// The roots of this workload's mesh and of the peered meshes.
#[derive(Debug)]
pub(super) struct TrustBundles(BTreeMap<Arc<str>, Arc<RootCertStore>>);

impl TrustBundles {
    pub(super) fn new(
        local_domain: Arc<str>,
        local_roots: RootCertStore,
        peered: &BTreeMap<Arc<str>, PeeredDomain>,
    ) -> Self {
        let stores = peered.iter().map(|(name, domain)| {
            let roots = domain.certificates.iter();
            let mut store = RootCertStore::empty();
            store.add_parsable_certificates(roots.map(|der| CertificateDer::from(&der[..])));
            (name.clone(), Arc::new(store))
        });
        let mut stores: BTreeMap<_, _> = stores.collect();
        stores.insert(local_domain, Arc::new(local_roots));
        Self(stores)
    }

    /// Returns the roots that may vouch for a SPIFFE ID.
    pub(super) fn roots_for(&self, identity: &str) -> Option<&Arc<RootCertStore>> {
        self.0.get(trust_domain(identity))
    }
}

/// Returns the trust domain of `spiffe://<trust domain>/…`.
pub(super) fn trust_domain(identity: &str) -> &str {
    identity.split('/').nth(2).unwrap_or_default()
}
