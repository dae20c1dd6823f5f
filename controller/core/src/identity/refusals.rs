//! The proxies that a controller has recently refused. They have no stream and no lease, so no
//! other list has them.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::warn;
use xds_api::maille::v1::RefusedProxy;
use xds_api::maille::v1::refused_proxy::Reason;
use xds_api::mesh_version::OTHER_MESH_PREFIX;

use crate::security::pki::CertificateInfo;
use controller_model::State;

/// Further proxies appear as the listed ones are repaired.
const MAX_REFUSALS: usize = 1_000;
const MAX_DETAIL_BYTES: usize = 512;
/// A proxy repeats a refused renewal once a minute.
const RENEWAL_TTL: Duration = Duration::from_secs(150);
/// A proxy repeats any other request within five seconds.
const REQUEST_TTL: Duration = Duration::from_secs(15);
const SETTLE_TIME: Duration = Duration::from_secs(10);

/// A certificate chains to the mesh's roots, but another mesh has issued it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{OTHER_MESH_PREFIX} with the same root CA. If the controllers have lost their state, put their disks back or restore a backup. To start again instead, give each host a new join token. See docs/guides/disaster-recovery.md"
)]
pub struct OtherMesh;

/// The latest refusal of each certificate holder.
#[derive(Debug, Default)]
pub struct Refusals(Mutex<BTreeMap<String, Refusal>>);

#[derive(Debug, Clone)]
struct Refusal {
    proxy: RefusedProxy,
    leaf_sha256: [u8; 32],
    /// The number of issuance records at that time.
    issued: u64,
    since: Instant,
    expires: Instant,
}

impl Refusals {
    /// Refuses a host of another mesh, which would replace its policies with this mesh's. A pod
    /// may change meshes, because its policies come from Kubernetes in both.
    pub fn check_mesh(&self, state: &State, leaf: &CertificateInfo) -> Result<(), OtherMesh> {
        if leaf.is_pod() || leaf.issuer_unit == state.founding_id() {
            return Ok(());
        }
        self.record(state, leaf, Reason::OtherMesh, &OtherMesh.to_string());
        Err(OtherMesh)
    }

    /// Records the refusal of a client that has proved `leaf`, unless that is revoked.
    pub fn record(&self, state: &State, leaf: &CertificateInfo, reason: Reason, detail: &str) {
        let now = Instant::now();
        // Without a valid certificate, a proxy only tries to renew it.
        let is_renewal = reason == Reason::Expired
            || (reason == Reason::Outdated && leaf.validity.not_after < super::now());
        let ttl = if is_renewal { RENEWAL_TTL } else { REQUEST_TTL };
        let mut refusal = Refusal {
            proxy: RefusedProxy {
                node: leaf.common_name.clone(),
                spiffe_id: leaf.spiffe_id().unwrap_or_default().to_owned(),
                reason: reason.into(),
                detail: detail[..detail.floor_char_boundary(MAX_DETAIL_BYTES)].to_owned(),
            },
            leaf_sha256: leaf.sha256,
            issued: state.issuance().count(),
            since: now,
            expires: now + ttl,
        };
        if refusal.is_revoked(state) {
            return;
        }
        let (mut refusals, holder) = (self.0.lock(), leaf.holder());
        if let Some(known) = refusals.get(&holder).filter(|known| known.expires > now) {
            refusal.since = known.since;
        } else {
            refusals.retain(|_, known| known.expires > now);
            if refusals.len() >= MAX_REFUSALS {
                return;
            }
            // The audit log has the denials.
            if matches!(reason, Reason::OtherMesh | Reason::Ahead | Reason::Outdated) {
                warn!(
                    workload = leaf.common_name,
                    reason = refusal.proxy.detail,
                    "refusing a proxy"
                );
            }
        }
        refusals.insert(holder, refusal);
    }

    /// Lists the proxies that are still refused. Another controller may have admitted one since,
    /// which its new certificate shows.
    pub fn list(&self, state: &State) -> Vec<RefusedProxy> {
        let now = Instant::now();
        let mut recent = Vec::from_iter(
            self.0
                .lock()
                .values()
                .filter(|refusal| refusal.expires > now && refusal.is_lasting())
                .cloned(),
        );
        let Some(oldest) = recent.iter().map(|refusal| refusal.issued).min() else {
            return Vec::new();
        };
        let records = state.issuance().records_from(oldest + 1);
        let latest: HashMap<&str, u64> = records
            .map(|record| (&*record.workload, record.number))
            .collect();
        recent.retain(|refusal| {
            let is_admitted = latest.get(&*refusal.proxy.node) > Some(&refusal.issued);
            !is_admitted && !refusal.is_revoked(state)
        });
        recent.into_iter().map(|refusal| refusal.proxy).collect()
    }
}

impl Refusal {
    /// A new host can be denied for a moment, until it has registered.
    fn is_lasting(&self) -> bool {
        !matches!(self.proxy.reason(), Reason::Other | Reason::Unregistered)
            || self.expires >= self.since + REQUEST_TTL + SETTLE_TIME
    }

    fn is_revoked(&self, state: &State) -> bool {
        state
            .mesh()
            .revocation(&self.leaf_sha256, &self.proxy.spiffe_id)
            .is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_bounded_and_expire() {
        let (refusals, state) = (Refusals::default(), State::default());
        let refuse = |number: usize| {
            let leaf = CertificateInfo {
                common_name: format!("shop/host-{number}"),
                issuer_unit: "another mesh".to_owned(),
                ..CertificateInfo::default()
            };
            assert_eq!(refusals.check_mesh(&state, &leaf), Err(OtherMesh));
        };
        (0..2 * MAX_REFUSALS).for_each(refuse);
        assert_eq!(refusals.list(&state).len(), MAX_REFUSALS);
        for refusal in refusals.0.lock().values_mut() {
            refusal.expires -= REQUEST_TTL;
        }
        refuse(2 * MAX_REFUSALS);
        assert_eq!(refusals.list(&state).len(), 1);
    }
}
