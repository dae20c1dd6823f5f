//! What the controller that leads keeps as it should be in Kubernetes: each thing by a small task that looks what is there and writes what differs, whenever
//! something has changed and from time to time.

mod administrator;
mod labels;
mod csr_signer;
mod cni_repair;
mod backoff;
mod roots;
mod webhooks;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryFutureExt};
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Pod};
use kube::runtime::watcher;
use kube::{Client, ResourceExt};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::cache::{Known, Namespaces};
use super::timeout::bounded;
use crate::config::Injection;
use crate::consensus::Agreement;
use crate::model::State;
use crate::peer_ca::InitError;
use crate::pki;
use crate::supervise::Stage;
use crate::telemetry::full_text;

use backoff::Refusals;
pub use roots::ROOTS;

/// Under this name the API server keeps what is ours of an object.
const MANAGER: &str = "maille-controller";
/// How often everything is looked at without a reason. Webhooks that come anew are useless until they have been seen.
const LOOK: Duration = Duration::from_secs(5);
/// After a write that did not come through.
const RETRY: Duration = Duration::from_secs(1);
/// What happens together is looked at together.
const GATHER: Duration = Duration::from_millis(10);

/// Something is not as it should be.
#[derive(Debug, thiserror::Error)]
enum KeepError {
    /// The API server refuses, or is away.
    #[error(transparent)]
    Kubernetes(#[from] kube::Error),
    /// What this controller has of the cluster's secrets is of no use.
    #[error("cannot issue a certificate")]
    Certificate(#[from] InitError),
}

/// One thing that is kept.
struct Kept {
    name: &'static str,
    /// Says that something may have changed.
    signals: BoxStream<'static, ()>,
    /// Looks, and writes what differs.
    look: Box<dyn Fn() -> BoxFuture<'static, Result<(), KeepError>> + Send + Sync>,
}

/// Keeps everything until the stage stops, while this controller leads. `secrets` is the directory of the cluster's own.
pub fn keep(
    stage: &Stage,
    client: &Client,
    agreement: &Arc<dyn Agreement>,
    namespaces: &Namespaces,
    secrets: &Path,
    injection: Option<&Injection>,
) {
    let linkerd = injection.is_some_and(|injection| injection.linkerd_compat);
    let has_plugins = injection.is_some_and(|injection| injection.cni);
    let named = watcher::Config::default().fields(&format!("metadata.name={ROOTS}"));
    let written = Known::follow(stage, client.clone(), named, ConfigMap::namespace);
    let asked =
        watcher::Config::default().fields(&format!("spec.signerName={}", csr_signer::SIGNER));
    let asked: Known<CertificateSigningRequest> =
        Known::follow(stage, client.clone(), asked, |one| {
            one.metadata.name.clone()
        });
    let waiting = has_plugins.then(|| {
        let config = cni_repair::waiting();
        Known::follow(stage, client.clone(), config, cni_repair::key)
    });
    let (state, known) = (agreement.state(), namespaces.known.clone());
    let secrets: Arc<Path> = secrets.into();
    let client = bounded(client);
    let all = [
        administrators_certificate(client.clone(), Arc::clone(&secrets)),
        peoples_certificates(client.clone(), secrets, asked),
        webhooks_bundle(client.clone(), state.clone()),
        roots_everywhere(client.clone(), state, known.clone(), written),
        namespaces_labels(client.clone(), known, linkerd),
    ];
    let redirected = waiting.map(|waiting| pods_redirection(client, waiting));
    for kept in all.into_iter().chain(redirected) {
        stage.vital(kept.name, kept.run(agreement.leads(), stage.stopping()));
    }
}

fn administrators_certificate(client: Client, secrets: Arc<Path>) -> Kept {
    let name = "administrator certificate";
    Kept::new(name, stream::pending(), move || {
        let (client, secrets) = (client.clone(), Arc::clone(&secrets));
        async move { administrator::keep(client, &secrets).await }
    })
}

fn peoples_certificates(
    client: Client,
    secrets: Arc<Path>,
    asked: Known<CertificateSigningRequest>,
) -> Kept {
    Kept::new("user certificates", asked.changes(), move || {
        let (client, secrets) = (client.clone(), Arc::clone(&secrets));
        let asked = asked.now();
        async move { csr_signer::keep(client, &secrets, asked).await }
    })
}

fn webhooks_bundle(client: Client, state: watch::Receiver<Arc<State>>) -> Kept {
    Kept::new("webhook caBundle", root_changes(&state), move || {
        webhooks::keep(client.clone(), bundle(&state))
    })
}

fn roots_everywhere(
    client: Client,
    state: watch::Receiver<Arc<State>>,
    known: Known<Namespace>,
    written: Known<ConfigMap>,
) -> Kept {
    let signals = stream::select_all([
        root_changes(&state).boxed(),
        known.changes().boxed(),
        written.changes().boxed(),
    ]);
    let refusals = Arc::new(Refusals::default());
    Kept::new("root certificate ConfigMaps", signals, move || {
        let (known, written) = (known.now(), written.now());
        let refusals = Arc::clone(&refusals);
        roots::keep(client.clone(), bundle(&state), known, written, refusals)
    })
}

fn namespaces_labels(client: Client, known: Known<Namespace>, linkerd: bool) -> Kept {
    let refusals = Arc::new(Refusals::default());
    Kept::new("namespace labels", known.changes(), move || {
        let refusals = Arc::clone(&refusals);
        labels::keep(client.clone(), known.now(), linkerd, refusals)
    })
}

fn pods_redirection(client: Client, waiting: Known<Pod>) -> Kept {
    let evictions = Arc::new(cni_repair::Evictions::default());
    Kept::new(
        "eviction of pods without redirection",
        waiting.changes(),
        move || cni_repair::keep(client.clone(), waiting.now(), Arc::clone(&evictions)),
    )
}

impl Kept {
    fn new<L, E>(
        name: &'static str,
        signals: impl Stream<Item = ()> + Send + 'static,
        look: impl Fn() -> L + Send + Sync + 'static,
    ) -> Self
    where
        L: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<KeepError>,
    {
        Self {
            name,
            signals: signals.boxed(),
            look: Box::new(move || Box::pin(look().err_into::<KeepError>())),
        }
    }

    async fn run(mut self, mut leads: watch::Receiver<bool>, stopping: CancellationToken) {
        let work = async {
            let mut is_broken = false;
            while leads.wait_for(|leads| *leads).await.is_ok() {
                let pause = match (self.look)().await {
                    Ok(()) => {
                        if std::mem::take(&mut is_broken) {
                            info!(what = self.name, "reconciliation recovered");
                        }
                        LOOK
                    }
                    Err(error) => {
                        if !std::mem::replace(&mut is_broken, true) {
                            let error = full_text(&error);
                            warn!(what = self.name, %error, "cannot reconcile with Kubernetes; retrying");
                        }
                        RETRY
                    }
                };
                tokio::select! {
                    () = tokio::time::sleep(pause) => {}
                    Some(()) = self.signals.next() => tokio::time::sleep(GATHER).await,
                }
            }
        };
        tokio::select! {
            () = stopping.cancelled() => {}
            () = work => {}
        }
    }
}

fn root_changes(state: &watch::Receiver<Arc<State>>) -> impl Stream<Item = ()> + Send + use<> {
    let mut last = 0;
    let changes = WatchStream::new(state.clone());
    changes.filter_map(move |state| {
        let at = state.mesh().roots_changed_at();
        let is_new = std::mem::replace(&mut last, at) != at;
        std::future::ready(is_new.then_some(()))
    })
}

/// The mesh's trust bundle as PEM; empty where it has none yet.
fn bundle(state: &watch::Receiver<Arc<State>>) -> String {
    pki::bundle(state.borrow().mesh())
}
