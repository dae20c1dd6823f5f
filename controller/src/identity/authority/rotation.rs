//! The change of the mesh's root goes on by itself, at whichever controller leads: what has been done stands in the log, and each step can be repeated.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::{Authority, Inner};
use crate::consensus::AgreementError;
use crate::identity::now;
use crate::identity::rotation::{self, Due, RotationError};
use crate::model::command::SetTrust;
use crate::model::{Command, State};
use crate::supervise::Stage;
use crate::telemetry::full_text;

/// Between two looks. Every controller is asked for its clients while they are waited for.
const LOOK: Duration = Duration::from_secs(5);
/// After everybody has acknowledged the new root, so long until it signs: a gRPC program looks every ten seconds whether its files have changed.
const SETTLE: Duration = Duration::from_secs(15);

/// Who knows how many do not trust the mesh's newest root yet.
pub trait Witness: Debug + Send + Sync {
    /// At all controllers.
    fn behind(&self) -> BoxFuture<'_, u32>;
}

/// A step did not come through; it is tried over.
#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error(transparent)]
    Rotation(#[from] RotationError),
    #[error(transparent)]
    Agreement(#[from] AgreementError),
}

/// Since when everybody is known to trust the roots of a revision. Who comes later was told of all of them from the start.
#[derive(Debug, Clone, Copy)]
struct Trusted {
    revision: u64,
    since: Instant,
}

impl Authority {
    /// Brings a change of the root to its end, and begins one where the root grows old.
    pub fn keep_roots(&self, stage: &Stage, witness: Arc<dyn Witness>) {
        let task = run(Arc::clone(&self.inner), witness, stage.stopping());
        stage.vital("roots", task);
    }

    /// What has everybody told of another root: one that is made, or that of the configured files.
    ///
    /// # Errors
    /// One is on its way, or there is none to be had.
    pub fn prepare_root(&self, state: &State) -> Result<SetTrust, RotationError> {
        self.inner.prepare_root(state)
    }

    /// What takes that back.
    ///
    /// # Errors
    /// There is no such root, or it signs already.
    pub fn abandon_root(&self, state: &State) -> Result<SetTrust, RotationError> {
        rotation::abandon(state)
    }
}

async fn run(inner: Arc<Inner>, witness: Arc<dyn Witness>, stopping: CancellationToken) {
    let mut leads = inner.agreement.leads();
    let work = async {
        let (mut trusted, mut last_failure) = (None, String::new());
        while leads.wait_for(|leads| *leads).await.is_ok() {
            match inner.keep_roots(&*witness, &mut trusted).await {
                Ok(()) => last_failure.clear(),
                Err(failure) => {
                    let text = full_text(&failure);
                    if text != last_failure {
                        warn!(reason = text, "root CA rotation cannot proceed yet");
                    }
                    last_failure = text;
                }
            }
            tokio::time::sleep(LOOK).await;
        }
    };
    tokio::select! {
        () = stopping.cancelled() => {}
        () = work => {}
    }
}

impl Inner {
    fn prepare_root(&self, state: &State) -> Result<SetTrust, RotationError> {
        let files = self.settings.root.as_ref();
        rotation::prepare(state, &self.keyring, files, &self.settings.names)
    }

    async fn keep_roots(
        &self,
        witness: &dyn Witness,
        trusted: &mut Option<Trusted>,
    ) -> Result<(), StepError> {
        let state = self.agreement.state().borrow().clone();
        let (step, done) = match rotation::due(&state, now()) {
            Due::Nothing => return Ok(()),
            Due::Prepare => {
                let step = self.prepare_root(&state)?;
                (
                    step,
                    "the root CA is nearing expiry; added a new root to the trust bundle",
                )
            }
            Due::Activate => {
                if !is_settled(state.trust_revision(), witness, trusted).await {
                    return Ok(());
                }
                let step = rotation::activate(&state, now());
                (
                    step,
                    "all clients trust the new root CA; it is now the active root",
                )
            }
            Due::Retire => {
                let step = rotation::retire(&state);
                (
                    step,
                    "the last certificate under the old root CA has expired; removed the old root from the trust bundle",
                )
            }
        };
        let applied = self.propose(Command::SetTrust(step)).await?;
        match applied.accepted() {
            Ok(_) => info!("{done}"),
            Err(refusal) => info!(
                reason = refusal.message,
                "root CA rotation step was rejected; the roots are unchanged"
            ),
        }
        Ok(())
    }
}

/// Whether everybody has trusted the roots of this revision for long enough.
async fn is_settled(revision: u64, witness: &dyn Witness, trusted: &mut Option<Trusted>) -> bool {
    if let Some(known) = trusted.filter(|known| known.revision == revision) {
        return known.since.elapsed() >= SETTLE;
    }
    *trusted = match witness.behind().await {
        0 => Some(Trusted {
            revision,
            since: Instant::now(),
        }),
        _ => None,
    };
    false
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[derive(Debug)]
    struct Behind(u32);

    impl Witness for Behind {
        fn behind(&self) -> BoxFuture<'_, u32> {
            Box::pin(std::future::ready(self.0))
        }
    }

    #[tokio::test]
    async fn a_root_waits_for_everybody_and_a_while_longer() {
        let mut trusted = None;
        assert!(!is_settled(7, &Behind(1), &mut trusted).await);
        assert!(trusted.is_none());
        assert!(!is_settled(7, &Behind(0), &mut trusted).await);
        // Who is behind now has come since.
        let known = trusted.as_mut().unwrap();
        known.since = known.since.checked_sub(SETTLE).unwrap();
        assert!(is_settled(7, &Behind(1), &mut trusted).await);
        assert!(
            !is_settled(8, &Behind(1), &mut trusted).await,
            "other roots"
        );
    }
}
