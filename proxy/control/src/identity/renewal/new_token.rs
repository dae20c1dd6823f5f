//! Joins again when a host starts with a token that it has not used, although it has a certificate.
//! That is how a host gets another name or other labels.

use std::error::Error;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use proxy_core::util::files::{self, FileFormat};
use tokio::sync::watch;
use tracing::{info, warn};
use xds_api::join_token::JoinToken;

use super::super::key::{KeyError, PrivateKey};
use super::{IdentitySettings, JOIN_BACKOFF, now};
use crate::identity::Credentials;

/// The format of the file that has the ID of the last token, and the name that it was used for.
const USED_FORMAT: FileFormat = FileFormat {
    magic: *b"MAILLEUT",
    version: 1,
};
const USED_FILE: &str = "used-token";

impl IdentitySettings {
    fn usage(&self, token: &JoinToken) -> Vec<u8> {
        format!("{} {}", token.id, self.workload).into_bytes()
    }

    /// Returns the configured token, unless this host has already used it under its present name.
    /// A reusable token stays valid, and must not undo a revocation or a lockout by itself.
    pub(super) fn unused_token(&self, current: &Credentials) -> Option<JoinToken> {
        let token = self.join_method.token().ok()??;
        let used = files::read(&self.directory.join(USED_FILE), USED_FORMAT);
        let is_used = used.ok().flatten() == Some(self.usage(&token));
        (!is_used && token.spiffe_id == *current.identity).then_some(token)
    }

    /// Records that a token has yielded a certificate, or cannot.
    pub(super) async fn mark_used(&self, token: &JoinToken) {
        let (path, usage) = (self.directory.join(USED_FILE), self.usage(token));
        let writing = tokio::task::spawn_blocking(move || files::write(&path, USED_FORMAT, &usage));
        if let Ok(Ok(Err(error))) = tokio::time::timeout(super::STORE_TIMEOUT, writing).await {
            let error = &error as &dyn Error;
            warn!(error, "cannot record the use of the join token");
        }
    }
}

/// The join with a token that was new when the process started.
pub(super) struct NewToken {
    settings: Arc<IdentitySettings>,
    /// True until the join has succeeded or failed for good. The registration waits for that.
    is_pending: watch::Sender<bool>,
    /// A token whose response was lost is valid only for the same key.
    key: Option<PrivateKey>,
}

impl NewToken {
    pub(super) fn new(settings: Arc<IdentitySettings>, stored: Option<&Credentials>) -> Self {
        let is_pending = stored.is_some_and(|stored| usable_token(&settings, stored).is_some());
        Self {
            settings,
            is_pending: watch::Sender::new(is_pending),
            key: None,
        }
    }

    pub(super) fn pending(&self) -> watch::Receiver<bool> {
        self.is_pending.subscribe()
    }

    /// Lets the registration proceed.
    pub(super) fn finish(&self) {
        self.is_pending.send_replace(false);
    }

    /// Completes with the new certificate, or never. Safe to cancel.
    pub(super) async fn run(&mut self, current: &Credentials) -> Result<Credentials, KeyError> {
        let mut backoff = JOIN_BACKOFF;
        // After the expiry, renewal itself falls back to the token.
        while *self.is_pending.borrow() && now() < current.not_after {
            let Some(token) = usable_token(&self.settings, current) else {
                self.finish();
                break;
            };
            let key = self.key.take().map_or_else(PrivateKey::generate, Ok)?;
            let ignored = watch::Sender::default();
            let joining = self
                .settings
                .join_once(Some(current), self.key.insert(key), &ignored);
            match joining.await {
                Ok(Some(joined)) => return Ok(joined),
                Ok(None) => tokio::time::sleep(backoff.next_delay()).await,
                Err(error) => {
                    info!(%error, "the join token yields no new certificate; keeping the stored one");
                    self.settings.mark_used(&token).await;
                    self.finish();
                }
            }
        }
        std::future::pending().await
    }
}

/// A token for other roots is used only after a lockout, because it may be for another mesh.
fn usable_token(settings: &IdentitySettings, current: &Credentials) -> Option<JoinToken> {
    let token = settings.unused_token(current)?;
    let mut hashes = current.roots.iter().map(|root| digest(&SHA256, root));
    let is_pinned = hashes.any(|hash| token.roots_sha256.iter().any(|it| it == hash.as_ref()));
    is_pinned.then_some(token)
}
