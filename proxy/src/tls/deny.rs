//! Who is refused though the chain of its certificate is good, and the connections that end when somebody comes to be.

use super::TlsError;
use super::socket::{Cut, Socket};
use crate::snapshot::Revoked;
use aws_lc_rs::digest::{SHA256, digest};
use rustls::pki_types::CertificateDer;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// Connections that are looked through at least before those that have ended are forgotten.
const FEW: usize = 64;

/// The deny list in force, and every connection that it may come to end. Outlives certificates: connections do, too.
#[derive(Debug, Default)]
pub struct DenyList {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// One a trust domain.
    revoked: Vec<Arc<Revoked>>,
    live: Vec<Live>,
    /// When there are so many, those that have ended are forgotten.
    full: usize,
}

#[derive(Debug)]
struct Live {
    certificate: [u8; 32],
    identity: Arc<str>,
    thread: Weak<Cut>,
}

impl Inner {
    fn refuses(&self, certificate: &[u8; 32], identity: &str) -> bool {
        let mut all = self.revoked.iter();
        all.any(|revoked| revoked.holds(certificate, identity))
    }
}

impl DenyList {
    /// Puts another list in force and ends the connections of those who are in it. Gives back how many those are.
    pub fn replace(&self, revoked: Vec<Arc<Revoked>>) -> usize {
        let mut inner = self.inner();
        if inner.revoked == revoked {
            return 0;
        }
        inner.revoked = revoked;
        let live = std::mem::take(&mut inner.live);
        let (refused, kept): (Vec<Live>, Vec<Live>) = live
            .into_iter()
            .partition(|one| inner.refuses(&one.certificate, &one.identity));
        inner.live = kept;
        let threads = refused.iter().filter_map(|one| one.thread.upgrade());
        threads.map(|thread| thread.cut()).count()
    }

    /// Whether a certificate is refused.
    pub(super) fn refuses(&self, leaf: &CertificateDer<'_>, identity: &str) -> bool {
        let inner = self.inner();
        !inner.revoked.is_empty() && inner.refuses(&sha256(leaf), identity)
    }

    /// Lets a peer in, for as long as it is not refused. Resumed sessions come here, too.
    pub(super) fn admit(
        &self,
        leaf: &CertificateDer<'_>,
        identity: &Arc<str>,
        socket: &Socket,
    ) -> Result<(), TlsError> {
        let certificate = sha256(leaf);
        // Under one lock with `replace`: a connection is either refused here or ended there.
        let mut inner = self.inner();
        if inner.refuses(&certificate, identity) {
            return Err(TlsError::Peer(format!(
                "the certificate of {identity} is revoked"
            )));
        }
        if inner.live.len() >= inner.full {
            inner.live.retain(|one| one.thread.strong_count() > 0);
            inner.full = FEW.max(2 * inner.live.len());
        }
        inner.live.push(Live {
            certificate,
            identity: identity.clone(),
            thread: Arc::downgrade(socket.thread()),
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
