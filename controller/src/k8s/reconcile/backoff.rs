//! Namespaces that do not take what is written there: they are asked again now and then, and keep no other waiting.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tracing::warn;

/// A namespace that has refused is left alone for so long. Some are the cloud's own (GKE's Autopilot), others have no room for a ConfigMap.
const BACKOFF: Duration = Duration::from_secs(60);

/// The namespaces that have refused, and until when they are left alone.
#[derive(Debug, Default)]
pub(super) struct NamespaceBackoff(Mutex<BTreeMap<String, Instant>>);

impl NamespaceBackoff {
    pub(super) fn deadlines(&self) -> MutexGuard<'_, BTreeMap<String, Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a namespace is left alone for now.
    pub(super) fn is_backing_off(&self, name: &str) -> bool {
        let deadlines = self.deadlines();
        deadlines
            .get(name)
            .is_some_and(|until| Instant::now() < *until)
    }

    /// Remembers what became of a write. `what` was written is for the log. Only a failure that is no refusal comes back.
    pub(super) fn record(
        &self,
        name: &str,
        result: Result<(), kube::Error>,
        what: &str,
    ) -> Option<kube::Error> {
        match result {
            Ok(()) => {
                self.deadlines().remove(name);
                None
            }
            // 422: what is there cannot be changed. 400: a webhook has refused without a code, as Kyverno does.
            Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 422) => {
                let until = Instant::now() + BACKOFF;
                let previous = self.deadlines().insert(name.to_owned(), until);
                if previous.is_none() {
                    warn!(
                        namespace = name,
                        refusal = status.message,
                        "the API server rejected {what}; retrying every minute"
                    );
                }
                None
            }
            Err(error) => Some(error),
        }
    }
}
