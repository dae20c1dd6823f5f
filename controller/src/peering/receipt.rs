//! The receiving side of a peered mesh's trust: which of this mesh's proxies have yet to ACK it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use xds_api::maille::v1::{Proxy, ReceivedTrustResponse};

use crate::fleet::certificate_holders;
use controller_core::identity::now;
use controller_core::security::pki::fingerprint;
use controller_model::peering::{PeeredMesh, PeeringLink};
use controller_model::{Mesh, State};

/// The nodes of this mesh's proxies, by whether they have a mesh index.
#[derive(Debug, Default)]
pub(super) struct ProxyAcks {
    /// The number of those that are connected or registered.
    pub total: usize,
    /// Those of them that have not ACKed the index.
    pub lagging: BTreeSet<String>,
    /// The other holders of a valid certificate. A partitioned proxy loses its registration, but
    /// still calls and serves.
    pub offline: BTreeSet<String>,
}

impl ProxyAcks {
    /// Evaluates the known proxies, and the certificates from up to `issued_by` (Unix seconds).
    pub(super) fn new(state: &State, proxies: &[Proxy], index: u64, issued_by: i64) -> Self {
        let nodes: BTreeSet<&str> = proxies.iter().map(|it| it.node.as_str()).collect();
        let lagging = proxies.iter().filter(|it| !it.has_acked(index));
        let offline = certificate_holders(state, proxies.iter(), issued_by, now());
        Self {
            total: nodes.len(),
            lagging: lagging.map(|it| it.node.clone()).collect(),
            offline: offline.into_iter().map(|it| it.node).collect(),
        }
    }

    /// Returns the received roots that can be confirmed now, or none to keep the confirmed ones.
    pub(super) fn confirmable_roots(&self, link: &PeeringLink) -> Vec<Bytes> {
        let mut roots = received_roots(link);
        let has_new_root = roots.iter().any(|root| !link.acked_roots.contains(root));
        if !self.lagging.is_empty() {
            roots.clear();
        } else if has_new_root && !self.offline.is_empty() {
            // A new peering does not wait for offline proxies, which have no calls across it yet.
            // A second root would be that of a rotation.
            roots.truncate(usize::from(link.acked_roots.is_empty()));
        }
        roots
    }
}

/// Returns the SHA-256 of each root that the other mesh has sent.
pub(super) fn received_roots(link: &PeeringLink) -> Vec<Bytes> {
    let roots = link.trust.iter().flat_map(|trust| &trust.roots);
    let hashes = roots.map(|der| Bytes::copy_from_slice(&fingerprint(der)));
    hashes.collect()
}

/// Describes this mesh's copy of a peered mesh's trust, for that mesh.
pub(super) fn receipt(peered: PeeredMesh<'_>, acks: &ProxyAcks) -> ReceivedTrustResponse {
    let count = |number: usize| u32::try_from(number).unwrap_or(u32::MAX);
    let down = peered.status().filter(|status| !status.is_connected);
    ReceivedTrustResponse {
        roots: peered.roots(),
        revoked: peered.trust().and_then(|trust| trust.revoked.clone()),
        is_connected: peered.is_connected(),
        link_problem: down.map(|it| it.problem.clone()).unwrap_or_default(),
        proxies: count(acks.total),
        lagging_proxies: count(acks.lagging.len()),
        offline_proxies: count(acks.offline.len()),
    }
}

/// The mesh index at which each link was first queried in its current version. The proxies of a
/// busy mesh may never all have ACKed its latest index.
#[derive(Debug, Default)]
pub(super) struct LinkIndices(Mutex<BTreeMap<String, (Arc<PeeringLink>, u64)>>);

impl LinkIndices {
    /// Returns an index that includes all that a Peering's link has received.
    pub(super) fn index_of(&self, mesh: &Mesh, peered: PeeredMesh<'_>) -> u64 {
        let mut indices = self.0.lock();
        // Not by equality: a revocation may have been lifted and repeated in the meantime.
        indices.retain(|name, (known, _)| mesh.link(name).is_some_and(|it| Arc::ptr_eq(it, known)));
        mesh.link(peered.name).map_or(peered.changed_at, |link| {
            let entry = indices.entry(peered.name.to_owned());
            entry.or_insert_with(|| (Arc::clone(link), mesh.index())).1
        })
    }
}
