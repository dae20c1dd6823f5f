//! Checks this controller's access to the external CA. Renewals are months apart, and any
//! controller may be the leader by then.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;
use tracing::{info, warn};

use super::Inner;
use super::signer::{RetrySchedule, RootSigner, SignerError};

/// How often the local credentials are read. A change causes a check at once.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Each check is a login in the CA's audit log, and renewals have days to spare.
const CHECK_INTERVAL: Duration = Duration::from_secs(24 * 3_600);

pub(super) async fn run(inner: Arc<Inner>, signer: Arc<dyn RootSigner>) {
    let (mut schedule, mut checked) = (RetrySchedule::starting_at(Instant::now()), None);
    loop {
        let credentials = signer.credentials_digest().await;
        if checked.as_ref() != Some(&credentials) || schedule.is_due(Instant::now()) {
            checked = Some(credentials.clone());
            let error = match credentials {
                Ok(_) => signer.check_access().await.err(),
                Err(error) => Some(SignerError::from(error)),
            };
            match &error {
                Some(error) => schedule.back_off(error, Instant::now()),
                None => schedule = RetrySchedule::starting_at(Instant::now() + CHECK_INTERVAL),
            }
            let name = &inner.settings.controller;
            let failure = error.map(|it| format!("controller {name} cannot use {signer}: {it}"));
            inner.set_access_failure(failure);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Inner {
    /// Stores the outcome of a check, and logs a change.
    pub(super) fn set_access_failure(&self, failure: Option<String>) {
        if std::mem::replace(&mut *self.access_failure.lock(), failure.clone()) == failure {
            return;
        }
        match failure {
            Some(reason) => warn!(reason, "this controller would fail to renew the root CA"),
            None => info!("this controller can use the external CA again"),
        }
    }
}
