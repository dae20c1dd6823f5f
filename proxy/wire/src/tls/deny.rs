//! Certificate revocation. Rejects revoked peers with a valid chain and those of meshes that are no
//! longer peered, and aborts their open connections.

use super::TlsError;
use super::socket::{AbortSignal, AbortableSocket};
use aws_lc_rs::digest::{SHA256, digest};
use parking_lot::{Mutex, MutexGuard};
use proxy_control::identity::trust_domain;
use proxy_rules::snapshot::Roots;
use rustls::pki_types::CertificateDer;
use std::sync::{Arc, Weak};

/// The minimum number of tracked connections before closed ones are pruned.
const MIN_PRUNE_THRESHOLD: usize = 64;

/// The current deny list and the connections that it may have to abort. Like the connections, it
/// outlives certificate renewals.
#[derive(Debug, Default)]
pub struct DenyList {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// `None` until the control plane has sent the roots.
    roots: Option<Arc<Roots>>,
    connections: Vec<TrackedConnection>,
    /// The number of tracked connections at which closed ones are pruned.
    prune_at: usize,
}

#[derive(Debug)]
struct TrackedConnection {
    certificate: [u8; 32],
    identity: Arc<str>,
    abort: Weak<AbortSignal>,
}

impl Inner {
    fn denies(&self, certificate: &[u8; 32], identity: &str) -> bool {
        let Some(roots) = &self.roots else {
            return false;
        };
        let domain = trust_domain(identity);
        let is_denied_abroad = || {
            let peered = roots.peered.get(domain);
            peered.is_none_or(|it| it.revoked.contains(certificate, identity))
        };
        roots.revoked.contains(certificate, identity)
            || (roots.local_names().all(|name| **name != *domain) && is_denied_abroad())
    }
}

impl DenyList {
    /// Replaces the list, aborts the connections of revoked peers and returns their number.
    pub fn replace(&self, roots: Arc<Roots>) -> usize {
        let mut inner = self.inner();
        inner.roots = Some(roots);
        let connections = std::mem::take(&mut inner.connections);
        let (denied, allowed): (Vec<TrackedConnection>, Vec<TrackedConnection>) = connections
            .into_iter()
            .partition(|connection| inner.denies(&connection.certificate, &connection.identity));
        inner.connections = allowed;
        let handles = denied
            .iter()
            .filter_map(|connection| connection.abort.upgrade());
        handles.map(|handle| handle.abort()).count()
    }

    /// Returns whether a certificate is revoked.
    pub(super) fn denies(&self, leaf: &CertificateDer<'_>, identity: &str) -> bool {
        self.inner().denies(&sha256(leaf), identity)
    }

    /// Rejects a revoked peer, or else tracks its connection. Also called for resumed sessions.
    pub(super) fn admit(
        &self,
        leaf: &CertificateDer<'_>,
        identity: &Arc<str>,
        socket: &AbortableSocket,
    ) -> Result<(), TlsError> {
        let certificate = sha256(leaf);
        // Shares the lock with `replace`, so a connection is either rejected here or aborted there.
        let mut inner = self.inner();
        if inner.denies(&certificate, identity) {
            return Err(TlsError::Peer(format!(
                "the certificate of {identity} is revoked"
            )));
        }
        if inner.connections.len() >= inner.prune_at {
            inner
                .connections
                .retain(|connection| connection.abort.strong_count() > 0);
            inner.prune_at = MIN_PRUNE_THRESHOLD.max(2 * inner.connections.len());
        }
        inner.connections.push(TrackedConnection {
            certificate,
            identity: identity.clone(),
            abort: Arc::downgrade(socket.abort_signal()),
        });
        Ok(())
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

fn sha256(leaf: &CertificateDer<'_>) -> [u8; 32] {
    let hash = digest(&SHA256, leaf);
    let hash = hash.as_ref().first_chunk();
    *hash.expect("SHA-256 is 32 bytes long by definition")
}
