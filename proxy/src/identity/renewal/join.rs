//! Where there is no good certificate: the first one, and another in the place of one that nobody renews.

use std::time::Duration;

use tracing::warn;
use xds_api::join_token::JoinToken;

use super::super::bootstrap::JoinMethod;
use super::super::credentials::Credentials;
use super::super::issue::{self, IssueError, JoinFailure, RequestedId};
use super::super::key::PrivateKey;
use super::super::requested_id::requested_id;
use super::{IdentityError, JOIN_BACKOFF, RENEW_BACKOFF, Renewer};
use crate::control_plane::Backoff;

/// How often one of several workloads that has no way to a certificate looks for another join token: a person waits for it.
const TOKEN_POLL_INTERVAL: Duration = Duration::from_secs(2);

impl Renewer {
    /// The first certificate. Whoever is alone ends where there is no way to it; one of several says why, and waits.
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

    /// Until there is another token than the last, or it is time to try that again.
    pub(super) async fn wait_for_new_token(&self, last: Option<Option<JoinToken>>) {
        let timeout = tokio::time::sleep(RENEW_BACKOFF.1);
        let changed = async {
            loop {
                tokio::time::sleep(TOKEN_POLL_INTERVAL).await;
                if self
                    .settings
                    .join_method
                    .token()
                    .is_ok_and(|now| last.as_ref() != Some(&now))
                {
                    return;
                }
            }
        };
        tokio::select! {
            () = timeout => {}
            () = changed => {}
        }
    }

    /// Tries every controller again and again, until one issues or all refuse. `current`: what has ended. The key stays the same, for a token
    /// whose answer was lost is good for that one alone.
    async fn join(
        &self,
        current: Option<&Credentials>,
        key: &PrivateKey,
    ) -> Result<Credentials, IdentityError> {
        let mut backoff = Backoff::new(JOIN_BACKOFF.0, JOIN_BACKOFF.1);
        loop {
            match self.join_once(current, key).await? {
                Some(issued) => return Ok(issued),
                None => tokio::time::sleep(backoff.next_delay()).await,
            }
        }
    }

    /// One round of that, by whichever way there is now. `None`: nobody has issued, and nobody has said anything final.
    async fn join_once(
        &self,
        current: Option<&Credentials>,
        key: &PrivateKey,
    ) -> Result<Option<Credentials>, IdentityError> {
        if let JoinMethod::Pod(pod) = &self.settings.join_method {
            let requested = requested_id(&self.settings, current, None)?;
            let joined =
                pod.join_round(&self.settings.controllers, &requested, key, &self.error_tx);
            return Ok(joined.await);
        }
        let Some(token) = self.settings.join_method.token()? else {
            let directory = self.settings.directory.clone();
            return Err(IdentityError::NoToken { directory });
        };
        let requested = requested_id(&self.settings, current, Some(&token))?;
        Ok(self.join_round(&token, &requested, key).await?)
    }

    /// Asks every controller once. `None`: nobody has issued, and nobody has said anything final.
    async fn join_round(
        &self,
        token: &JoinToken,
        requested: &RequestedId,
        key: &PrivateKey,
    ) -> Result<Option<Credentials>, JoinFailure> {
        let mut token_rejection = None;
        let mut roots_mismatch = None;
        let mut any_unreachable = false;
        for controller in self.settings.controllers.shuffled().await {
            match issue::join(&controller, token, requested, key).await {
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
        // One controller may be behind and not know the token yet; one with other roots may be an impostor.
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

    /// What is left where a certificate has ended and no controller has renewed it. `refused`: one has said that it will not. A pod has only its token then.
    /// All others ask once or twice, and for a renewal again: what joining needs, an API server or a root that the token names, may be away for longer than
    /// what renewing does, and a refusal may be lifted.
    pub(super) async fn rejoin(
        &self,
        current: &Credentials,
        is_rejected: bool,
        key: &PrivateKey,
    ) -> Result<Option<Credentials>, IdentityError> {
        let joined = match &self.settings.join_method {
            JoinMethod::Pod(_) if is_rejected => self.join(Some(current), key).await.map(Some),
            _ => match self.join_once(Some(current), key).await {
                // The next attempt is a minute away, and an election is over sooner.
                Ok(None) if is_rejected => {
                    tokio::time::sleep(TOKEN_POLL_INTERVAL).await;
                    self.join_once(Some(current), key).await
                }
                joined => joined,
            },
        };
        match joined {
            Ok(joined) => Ok(joined),
            // Then only a renewal is left.
            Err(IdentityError::NoToken { .. }) => Ok(None),
            Err(error) if self.settings.join_method.can_retry() => {
                self.report_error(&error);
                Ok(None)
            }
            // The token that the first certificate was got by, most likely, and controllers that were away: now they can be asked to renew.
            Err(IdentityError::Join(_)) if !is_rejected => Ok(None),
            Err(error) => Err(error),
        }
    }
}
