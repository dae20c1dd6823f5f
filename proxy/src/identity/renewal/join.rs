//! Where there is no good certificate: the first one, and another in the place of one that nobody renews.

use std::time::Duration;

use tracing::warn;
use xds_api::join_token::JoinToken;

use super::super::bootstrap::Joining;
use super::super::credentials::Credentials;
use super::super::issue::{self, IssueError, JoinFailure, Wanted};
use super::super::key::PrivateKey;
use super::super::requested_id::wanted;
use super::{IdentityError, JOIN_PAUSE, Keeper, RENEW_PAUSE};
use crate::control_plane::Backoff;

/// How often one of several workloads that has no way to a certificate looks for another join token: a person waits for it.
const LOOK_PAUSE: Duration = Duration::from_secs(2);

impl Keeper {
    /// The first certificate. Whoever is alone ends where there is no way to it; one of several says why, and waits.
    pub(super) async fn first(&self) -> Result<Credentials, IdentityError> {
        let key = PrivateKey::generate()?;
        loop {
            let used = self.settings.joining.token().ok();
            let error = match self.join(None, &key).await {
                Ok(joined) => return Ok(joined),
                Err(error) => error,
            };
            if !self.settings.joining.again() {
                return Err(error);
            }
            self.troubled(&error);
            self.another_token(used).await;
        }
    }

    fn troubled(&self, error: &IdentityError) {
        let report = error as &dyn std::error::Error;
        warn!(
            error = report,
            workload = self.settings.workload,
            "cannot get a certificate for this workload; waiting for a new join token while the other workloads keep serving"
        );
        self.explain.send_replace(Some(error.to_string()));
    }

    /// Until there is another token than the last, or it is time to try that again.
    pub(super) async fn another_token(&self, last: Option<Option<JoinToken>>) {
        let again = tokio::time::sleep(RENEW_PAUSE.1);
        let changed = async {
            loop {
                tokio::time::sleep(LOOK_PAUSE).await;
                if self
                    .settings
                    .joining
                    .token()
                    .is_ok_and(|now| last.as_ref() != Some(&now))
                {
                    return;
                }
            }
        };
        tokio::select! {
            () = again => {}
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
        let mut backoff = Backoff::new(JOIN_PAUSE.0, JOIN_PAUSE.1);
        loop {
            match self.join_once(current, key).await? {
                Some(issued) => return Ok(issued),
                None => tokio::time::sleep(backoff.pause()).await,
            }
        }
    }

    /// One round of that, by whichever way there is now. `None`: nobody has issued, and nobody has said anything final.
    async fn join_once(
        &self,
        current: Option<&Credentials>,
        key: &PrivateKey,
    ) -> Result<Option<Credentials>, IdentityError> {
        if let Joining::Pod(pod) = &self.settings.joining {
            let wanted = wanted(&self.settings, current, None)?;
            let joined = pod.join_round(&self.settings.controllers, &wanted, key, &self.explain);
            return Ok(joined.await);
        }
        let Some(token) = self.settings.joining.token()? else {
            let directory = self.settings.directory.clone();
            return Err(IdentityError::NoToken { directory });
        };
        let wanted = wanted(&self.settings, current, Some(&token))?;
        Ok(self.join_round(&token, &wanted, key).await?)
    }

    /// Asks every controller once. `None`: nobody has issued, and nobody has said anything final.
    async fn join_round(
        &self,
        token: &JoinToken,
        wanted: &Wanted,
        key: &PrivateKey,
    ) -> Result<Option<Credentials>, JoinFailure> {
        let mut token_refused = None;
        let mut roots_refused = None;
        let mut unreached = false;
        for controller in self.settings.controllers.shuffled().await {
            match issue::join(&controller, token, wanted, key).await {
                Ok(issued) => return Ok(Some(issued)),
                Err(IssueError::Join(refusal @ JoinFailure::Token { .. })) => {
                    token_refused = Some(refusal);
                }
                Err(IssueError::Join(refusal)) => roots_refused = Some(refusal),
                Err(error) => {
                    unreached = true;
                    warn!(
                        error = &error as &dyn std::error::Error,
                        "cannot get a certificate yet; retrying"
                    );
                }
            }
        }
        // One controller may be behind and not know the token yet; one with other roots may be an impostor.
        match (token_refused, roots_refused) {
            (Some(refusal), _) => Err(refusal),
            (None, Some(refusal)) if !unreached => Err(refusal),
            (None, Some(refusal)) => {
                warn!(
                    error = &refusal as &dyn std::error::Error,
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
    pub(super) async fn join_instead(
        &self,
        current: &Credentials,
        refused: bool,
        key: &PrivateKey,
    ) -> Result<Option<Credentials>, IdentityError> {
        let joined = match &self.settings.joining {
            Joining::Pod(_) if refused => self.join(Some(current), key).await.map(Some),
            _ => match self.join_once(Some(current), key).await {
                // The next attempt is a minute away, and an election is over sooner.
                Ok(None) if refused => {
                    tokio::time::sleep(LOOK_PAUSE).await;
                    self.join_once(Some(current), key).await
                }
                joined => joined,
            },
        };
        match joined {
            Ok(joined) => Ok(joined),
            // Then only a renewal is left.
            Err(IdentityError::NoToken { .. }) => Ok(None),
            Err(error) if self.settings.joining.again() => {
                self.troubled(&error);
                Ok(None)
            }
            // The token that the first certificate was got by, most likely, and controllers that were away: now they can be asked to renew.
            Err(IdentityError::Join(_)) if !refused => Ok(None),
            Err(error) => Err(error),
        }
    }
}
