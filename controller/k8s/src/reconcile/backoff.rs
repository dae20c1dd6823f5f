//! Per-namespace backoff after a rejected write, so that such namespaces do not delay the others.

use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use tracing::warn;

/// Some namespaces always reject writes: the cloud provider manages them (GKE Autopilot), or they
/// have no ConfigMap quota.
const BACKOFF: Duration = Duration::from_secs(60);

/// The namespaces that rejected a write, and when to retry each.
#[derive(Debug, Default)]
pub(super) struct NamespaceBackoff(Mutex<BTreeMap<String, Instant>>);

impl NamespaceBackoff {
    pub(super) fn deadlines(&self) -> MutexGuard<'_, BTreeMap<String, Instant>> {
        self.0.lock()
    }

    /// Whether writes to a namespace are currently skipped.
    pub(super) fn is_backing_off(&self, name: &str) -> bool {
        let deadlines = self.deadlines();
        deadlines
            .get(name)
            .is_some_and(|until| Instant::now() < *until)
    }

    /// Records the result of a write, which `what` describes for the log. Returns the error unless
    /// it is a rejection.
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
            // 422: the existing object is immutable. 400: a webhook denied the request without a
            // code, as Kyverno does.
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
