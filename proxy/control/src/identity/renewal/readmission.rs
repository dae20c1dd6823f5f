//! Replaces an unexpired certificate that the controllers refuse.
//!
//! A host needs a new join token, with which the operator says that it belongs to their mesh. A
//! pod follows the roots that Kubernetes mounts.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;
use xds_api::spiffe::SpiffeId;

use super::{Backoff, IdentitySettings, now};
use crate::identity::key::{KeyError, PrivateKey};
use crate::identity::{Credentials, JoinMethod, Lockout};

const SETTLE_TIME: Duration = Duration::from_secs(2);
/// An operator is waiting, but a whole mesh may be asking.
const BACKOFF: Backoff = Backoff::jittered(Duration::from_secs(1), Duration::from_secs(10));

pub(super) struct Readmission {
    settings: Arc<IdentitySettings>,
    lockout: watch::Receiver<Option<Lockout>>,
    errors: watch::Sender<Option<String>>,
    /// The text that was last sent to `errors`.
    advice: Option<String>,
    /// A token whose response was lost is valid only for the same key.
    key: Option<PrivateKey>,
    /// The ID of the last token that was used or rejected.
    spent: Option<String>,
}

impl Readmission {
    pub(super) fn new(
        settings: Arc<IdentitySettings>,
        lockout: watch::Receiver<Option<Lockout>>,
        errors: watch::Sender<Option<String>>,
    ) -> Self {
        Self {
            settings,
            lockout,
            errors,
            advice: None,
            key: None,
            spent: None,
        }
    }

    /// Reports each lockout, and completes when joining again has ended one. Safe to cancel.
    pub(super) async fn run(&mut self, current: &Credentials) -> Result<Credentials, KeyError> {
        let (mut backoff, mut changes) = (BACKOFF, self.lockout.clone());
        loop {
            if changes.borrow().is_none() {
                if let Some(advice) = self.advice.take() {
                    self.errors.send_if_modified(|error| {
                        error.take_if(|error| *error == advice).is_some()
                    });
                }
                backoff.reset();
                if changes.wait_for(Option::is_some).await.is_err() {
                    return std::future::pending().await;
                }
            }
            // A new host can be denied for a moment, until it has registered.
            timeout(
                SETTLE_TIME + backoff.next_delay(),
                changes.wait_for(Option::is_none),
            )
            .await
            .ok();
            let Some(lockout) = *changes.borrow() else {
                continue;
            };
            self.advice = Some(lockout.advice(&self.rejoin_steps(current)));
            if self.errors.send_replace(self.advice.clone()) != self.advice {
                warn!(advice = self.advice, "the controllers refuse this workload");
            }
            if let Some(joined) = self.try_join(current, lockout).await? {
                return Ok(joined);
            }
        }
    }

    async fn try_join(
        &mut self,
        current: &Credentials,
        lockout: Lockout,
    ) -> Result<Option<Credentials>, KeyError> {
        let token = self.settings.unused_token(current);
        let may_join = match (&self.settings.join_method, &token) {
            (JoinMethod::Pod(_), _) => lockout == Lockout::OtherMesh,
            (_, Some(token)) => self.spent.as_ref() != Some(&token.id),
            (_, None) => false,
        };
        // After the expiry, renewal itself falls back to the token.
        if !may_join || now() >= current.not_after {
            return Ok(None);
        }
        let key = self.key.take().map_or_else(PrivateKey::generate, Ok)?;
        // The advice stays in place of each attempt's error.
        let ignored = watch::Sender::default();
        let Some(result) = self
            .settings
            .join_once(Some(current), self.key.insert(key), &ignored)
            .await
            .transpose()
        else {
            return Ok(None);
        };
        (self.key, self.spent) = (None, token.map(|token| token.id));
        Ok(result
            .inspect_err(|error| warn!(%error, "cannot join again"))
            .ok())
    }

    fn rejoin_steps(&self, current: &Credentials) -> String {
        if matches!(self.settings.join_method, JoinMethod::Pod(_)) {
            return "restart the pod".to_owned();
        }
        let identity = current.identity.parse::<SpiffeId>().ok();
        let account = identity
            .as_ref()
            .and_then(SpiffeId::service_account)
            .unwrap_or_default();
        format!(
            "write the output of `maille token create -n {} -s {account}` to its joinTokenFile, and restart it",
            self.settings.namespace
        )
    }
}
