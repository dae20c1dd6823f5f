//! Joining the mesh: obtains the first certificate, or replaces one that cannot be renewed.

use std::time::Duration;

use tokio::sync::watch;
use tracing::warn;
use xds_api::join_token::JoinToken;

use super::super::bootstrap::JoinMethod;
use super::super::credentials::Credentials;
use super::super::issue::{self, IssueError, JoinFailure, RequestedId};
use super::super::key::PrivateKey;
use super::super::requested_id::requested_id;
use super::{IdentityError, IdentitySettings, JOIN_BACKOFF, RENEW_BACKOFF, Renewer};

/// How often a workload without a certificate polls for a new join token. An operator is waiting.
const TOKEN_POLL_INTERVAL: Duration = Duration::from_secs(2);

impl Renewer {
    /// Obtains the first certificate. On a permanent error, a single-workload proxy exits, and a
    /// multi-workload proxy reports the error and waits for a new token.
    pub(super) async fn first_certificate(&self) -> Result<Credentials, IdentityError> {
        let key = PrivateKey::generate()?;
        loop {
            let used = self.settings.join_method.token().ok();
            let error = match self.join(None, &key).await {
                Ok(joined) => return Ok(joined),
                Err(error) => error,
            };
            if !self.settings.join_method.can_retry() {
                return Err(error);
            }
            self.report_error(&error);
            self.wait_for_new_token(used).await;
        }
    }

    fn report_error(&self, error: &IdentityError) {
        let report = error as &dyn std::error::Error;
        warn!(
            error = report,
            workload = self.settings.workload,
            "cannot get a certificate for this workload; waiting for a new join token while the other workloads keep serving"
        );
        self.error_tx.send_replace(Some(error.to_string()));
    }

    /// Waits until the token differs from `last`, or it is time to retry the same one.
    pub(super) async fn wait_for_new_token(&self, last: Option<Option<JoinToken>>) {
        let timeout = tokio::time::sleep(RENEW_BACKOFF.max());
        let changed = async {
            loop {
                tokio::time::sleep(TOKEN_POLL_INTERVAL).await;
                let token = self.settings.join_method.token();
                if token.is_ok_and(|now| last.as_ref() != Some(&now)) {
                    return;
                }
            }
        };
        tokio::select! {
            () = timeout => {}
            () = changed => {}
        }
    }

    /// Retries until a controller issues a certificate or the join is rejected. `current` is the
    /// expired certificate. The key stays the same, because a token whose response was lost is
    /// valid only for it.
    async fn join(
        &self,
        current: Option<&Credentials>,
        key: &PrivateKey,
    ) -> Result<Credentials, IdentityError> {
        let mut backoff = JOIN_BACKOFF;
        loop {
            match self
                .settings
                .join_once(current, key, &self.error_tx)
                .await?
            {
                Some(issued) => return Ok(issued),
                None => tokio::time::sleep(backoff.next_delay()).await,
            }
        }
    }

    /// Joins again after the certificate has expired and was not renewed. If `is_rejected`, a
    /// controller has rejected the renewal, and a pod has only its token left.
    ///
    /// In all other cases this tries once or twice, and the caller resumes renewing. Joining needs
    /// an API server or a root that the token pins, which may be unavailable for longer, and a
    /// rejection may clear.
    pub(super) async fn rejoin(
        &self,
        current: &Credentials,
        is_rejected: bool,
        key: &PrivateKey,
    ) -> Result<Option<Credentials>, IdentityError> {
        let joined = match &self.settings.join_method {
            JoinMethod::Pod(_) if is_rejected => self.join(Some(current), key).await.map(Some),
            _ => match self
                .settings
                .join_once(Some(current), key, &self.error_tx)
                .await
            {
                // The next attempt is a minute away, and an election finishes sooner.
                Ok(None) if is_rejected => {
                    tokio::time::sleep(TOKEN_POLL_INTERVAL).await;
                    self.settings
                        .join_once(Some(current), key, &self.error_tx)
                        .await
                }
                joined => joined,
            },
        };
        match joined {
            Ok(joined) => Ok(joined),
            // Renewal is the only option.
            Err(IdentityError::NoToken { .. }) => Ok(None),
            Err(error) if self.settings.join_method.can_retry() => {
                self.report_error(&error);
                Ok(None)
            }
            // The token is most likely the one used for the first certificate. The controllers are
            // reachable again, so renewal may succeed.
            Err(IdentityError::Join(_)) if !is_rejected => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl IdentitySettings {
    /// Runs one round with the current join method. Returns `None` if all failures were transient.
    pub(super) async fn join_once(
        &self,
        current: Option<&Credentials>,
        key: &PrivateKey,
        errors: &watch::Sender<Option<String>>,
    ) -> Result<Option<Credentials>, IdentityError> {
        if let JoinMethod::Pod(pod) = &self.join_method {
            let requested = requested_id(self, current, None)?;
            let joined = pod.join_round(&self.controllers, &requested, key, errors);
            return Ok(joined.await);
        }
        let Some(token) = self.join_method.token()? else {
            let directory = self.directory.clone();
            return Err(IdentityError::NoToken { directory });
        };
        let requested = requested_id(self, current, Some(&token))?;
        let Some(jwt) = self.read_jwt() else {
            return Ok(None);
        };
        let joined = self.join_round(&token, jwt.trim(), &requested, key).await?;
        if joined.is_some() {
            self.mark_used(&token).await;
        }
        Ok(joined)
    }

    /// Returns the JWT, which is empty if none is configured. Returns `None` while its file cannot
    /// be read, because another unit may write it during the boot.
    fn read_jwt(&self) -> Option<String> {
        let Some(path) = &self.jwt_file else {
            return Some(String::new());
        };
        let result = xds_api::text::read(path);
        let result = result.inspect_err(|error| {
            warn!(path = %path.display(), %error, "cannot read joinJwtFile; retrying");
        });
        result.ok()
    }

    /// Tries each controller once. Returns `None` if all failures were transient.
    async fn join_round(
        &self,
        token: &JoinToken,
        jwt: &str,
        requested: &RequestedId,
        key: &PrivateKey,
    ) -> Result<Option<Credentials>, JoinFailure> {
        let mut token_rejection = None;
        let mut roots_mismatch = None;
        let mut any_unreachable = false;
        for controller in self.controllers.shuffled().await {
            match issue::join(&controller, token, jwt, requested, key).await {
                Ok(issued) => return Ok(Some(issued)),
                Err(IssueError::Join(rejection @ JoinFailure::TokenRejected { .. })) => {
                    token_rejection = Some(rejection);
                }
                Err(IssueError::Join(rejection)) => roots_mismatch = Some(rejection),
                Err(error) => {
                    any_unreachable = true;
                    warn!(
                        error = &error as &dyn std::error::Error,
                        "cannot get a certificate yet; retrying"
                    );
                }
            }
        }
        // A lagging controller may not know the token yet, and one with other roots may be an
        // impostor.
        match (token_rejection, roots_mismatch) {
            (Some(rejection), _) => Err(rejection),
            (None, Some(rejection)) if !any_unreachable => Err(rejection),
            (None, Some(rejection)) => {
                warn!(
                    error = &rejection as &dyn std::error::Error,
                    "cannot get a certificate yet; retrying"
                );
                Ok(None)
            }
            (None, None) => Ok(None),
        }
    }
}
