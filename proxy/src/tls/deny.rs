//! Who is refused though the chain of its certificate is good, and the connections that end when somebody comes to be.

use super::TlsError;
use super::socket::{AbortSignal, AbortableSocket};
use crate::snapshot::Revocations;
use aws_lc_rs::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// Connections that are looked through at least before those that have ended are forgotten.
const MIN_PRUNE_THRESHOLD: usize = 64;

/// The deny list in force, and every connection that it may come to end. Outlives certificates: connections do, too.
#[derive(Debug, Default)]
pub struct DenyList {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// One a trust domain.
    revoked: Vec<Arc<Revocations>>,
    connections: Vec<TrackedConnection>,
    /// When there are so many, those that have ended are forgotten.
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
        let mut lists = self.revoked.iter();
        lists.any(|revoked| revoked.contains(certificate, identity))
    }
}

impl DenyList {
    /// Puts another list in force and ends the connections of those who are in it. Gives back how many those are.
    pub fn replace(&self, revoked: Vec<Arc<Revocations>>) -> usize {
        let mut inner = self.inner();
        if inner.revoked == revoked {
            return 0;
        }
        inner.revoked = revoked;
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

    /// Whether a certificate is refused.
    pub(super) fn denies(&self, leaf: &CertificateDer<'_>, identity: &str) -> bool {
        let inner = self.inner();
        !inner.revoked.is_empty() && inner.denies(&sha256(leaf), identity)
    }

    /// Lets a peer in, for as long as it is not refused. Resumed sessions come here, too.
    pub(super) fn admit(
        &self,
        leaf: &CertificateDer<'_>,
        identity: &Arc<str>,
        socket: &AbortableSocket,
    ) -> Result<(), TlsError> {
        let certificate = sha256(leaf);
        // Under one lock with `replace`: a connection is either refused here or ended there.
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
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn sha256(leaf: &CertificateDer<'_>) -> [u8; 32] {
    let hash = digest(&SHA256, leaf);
    let hash = hash.as_ref().first_chunk();
    *hash.expect("SHA-256 is 32 bytes long by definition")
}
