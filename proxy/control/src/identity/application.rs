//! The application's own certificate, for the SPIFFE Workload API. It has the workload's identity
//! but another key, because the proxy's certificate could be renewed for ever.

use super::credentials::Credentials;
use super::issue::{self, IssueError};
use super::key::PrivateKey;
use super::renewal::{Identity, MAX_SLEEP, now, rfc3339};
use super::store::IdentityStore;
use crate::controllers::Controllers;
use proxy_core::util::supervise::Tasks;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};
use tracing::{info, warn};
use xds_api::backoff::Backoff;

/// The shortest certificate has half a minute left when it is due.
const BACKOFF: Backoff = Backoff::jittered(Duration::from_secs(1), Duration::from_secs(20));
/// A stalled disk must not delay the next renewal.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);

/// The application's certificate, or the error that the Workload API returns instead.
pub type ApplicationCertificate = Result<Arc<Credentials>, Status>;

/// Starts the task that obtains and renews the certificate. `directory` stores it.
pub fn start_application(
    controllers: Controllers,
    identity: Identity,
    directory: &Path,
    lifetime: Duration,
    tasks: &Tasks,
) -> watch::Receiver<ApplicationCertificate> {
    let (publish, certificates) = watch::channel(Err(no_proxy_certificate()));
    let store = IdentityStore::for_application(directory);
    let stored = store.load().unwrap_or_else(|error| {
        let error = &error as &dyn std::error::Error;
        warn!(
            error,
            "cannot load the application's certificate; ignoring it"
        );
        None
    });
    let renewer = ApplicationRenewer {
        controllers,
        identity,
        store,
        lifetime,
        publish,
    };
    tasks.spawn_vital_until_stopped("application certificate", renewer.run(stored));
    certificates
}

struct ApplicationRenewer {
    controllers: Controllers,
    identity: Identity,
    store: IdentityStore,
    lifetime: Duration,
    publish: watch::Sender<ApplicationCertificate>,
}

impl ApplicationRenewer {
    async fn run(mut self, stored: Option<Credentials>) {
        let proxy = self.identity.wait_for_credentials().await;
        // The proxy may have joined again, with another identity or into another mesh.
        let is_usable = |stored: &Credentials| {
            stored.identity == proxy.identity
                && stored.roots.iter().any(|root| proxy.roots.contains(root))
                && now() < stored.not_after
        };
        let pending = Status::unavailable("no controller has issued the certificate yet");
        let stored = stored.filter(is_usable).map(Arc::new);
        self.publish.send_modify(|it| *it = stored.ok_or(pending));
        let mut backoff = BACKOFF;
        loop {
            self.wait_until_due().await;
            match self.request().await {
                Ok(issued) => {
                    // With a clock that is ahead, each certificate is due at once.
                    let is_due = issued.renew_at <= now();
                    self.install(Arc::new(issued)).await;
                    if !is_due {
                        backoff.reset();
                    }
                }
                Err(status) => self.report(status),
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Waits for the renewal time, or until the proxy's certificate has a new trust domain.
    async fn wait_until_due(&self) {
        let Ok(current) = self.publish.borrow().clone() else {
            return;
        };
        let mut proxy = self.identity.credentials();
        let has_new_name = |proxy: &Option<Arc<Credentials>>| {
            proxy.as_ref().is_some_and(|proxy| {
                proxy.not_before >= current.not_before
                    && proxy.certified_identity() != current.certified_identity()
            })
        };
        while let Ok(remaining @ 1..) = u64::try_from(current.renew_at - now()) {
            let limit = Duration::from_secs(remaining).min(MAX_SLEEP);
            if timeout(limit, proxy.wait_for(has_new_name)).await.is_ok() {
                return;
            }
        }
    }

    /// Tries all controllers.
    async fn request(&self) -> Result<Credentials, Status> {
        let proxy = self.identity.current().ok_or_else(no_proxy_certificate)?;
        let key = PrivateKey::generate().map_err(|error| Status::internal(error.to_string()))?;
        let mut failure = Status::unavailable("no controller's address can be resolved");
        for controller in self.controllers.shuffled().await {
            match issue::certify_application(&controller, &proxy, self.lifetime, &key).await {
                Ok(issued) => return Ok(issued),
                Err(error) => failure = to_status(&error),
            }
            if failure.code() == Code::PermissionDenied {
                break;
            }
        }
        Err(failure)
    }

    async fn install(&self, issued: Arc<Credentials>) {
        info!(not_after = %rfc3339(issued.not_after), "the Workload API has a new certificate");
        self.publish.send_modify(|it| *it = Ok(Arc::clone(&issued)));
        let store = self.store.clone();
        let saving = spawn_blocking(move || store.save(&issued));
        if let Ok(Ok(Err(error))) = timeout(STORE_TIMEOUT, saving).await {
            warn!(
                error = &error as &dyn std::error::Error,
                "cannot save the application's certificate; a restart will need a reachable controller"
            );
        }
    }

    /// Keeps a valid certificate, unless the workload is revoked.
    fn report(&self, status: Status) {
        let reason = status.message();
        warn!(
            reason,
            "cannot obtain a certificate for the Workload API yet"
        );
        self.publish.send_if_modified(|current| {
            let is_valid = current.as_ref().is_ok_and(|it| now() < it.not_after);
            let is_withdrawn = !is_valid || status.code() == Code::PermissionDenied;
            if is_withdrawn {
                *current = Err(status);
            }
            is_withdrawn
        });
    }
}

fn no_proxy_certificate() -> Status {
    Status::unavailable("the proxy has no valid certificate of its own; see its log")
}

/// Maps a failure to the codes of the Workload API, whose clients retry only some of them.
fn to_status(error: &IssueError) -> Status {
    match error {
        IssueError::Rpc { status, .. } if status.code() == Code::PermissionDenied => {
            Status::permission_denied(error.to_string())
        }
        _ => Status::unavailable(error.to_string()),
    }
}
