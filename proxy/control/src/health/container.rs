//! The probes of a pod's containers: the kubelet calls the proxy, which probes the application.

use super::probe::{self, HealthCheckError};
use super::targets::ProbeTargets;
use super::transport::Transport;
use super::{grpc, kubelet};
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;
use proxy_core::config::{ContainerProbe, ProbeAction, WorkloadConfig};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};

/// The prefix of a probe's path, before the container's name and the probe's kind.
const PATH_PREFIX: &str = "/probe/";
/// How long before the kubelet's timeout the proxy gives up, so that it can still respond.
const TIMEOUT_MARGIN: Duration = Duration::from_millis(20);
/// The status for a failure that has no HTTP error status, such as a refused connection.
const UNAVAILABLE: u16 = 503;

/// A failed probe, as reported to the kubelet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProbeFailure {
    /// The application's error status if it sent one, otherwise 503. The kubelet's event shows the
    /// status, but never the body.
    pub status: u16,
    /// The cause, for the log and the response body.
    pub reason: Arc<str>,
}

impl From<HealthCheckError> for ProbeFailure {
    fn from(failure: HealthCheckError) -> Self {
        let status = match failure {
            HealthCheckError::Status(status @ 400..) => status,
            _ => UNAVAILABLE,
        };
        let reason = failure.to_string().into();
        Self { status, reason }
    }
}

type ProbeResult = Result<(), ProbeFailure>;

/// The configured probes, by `<container>/<kind>`.
#[derive(Debug, Default)]
pub struct ContainerProbes {
    by_path: BTreeMap<String, Arc<ProbeRunner>>,
}

#[derive(Debug)]
struct ProbeRunner {
    config: ContainerProbe,
    targets: Arc<ProbeTargets>,
    /// The probe in flight. Concurrent callers share its result, so that they cannot flood the
    /// application.
    in_flight: Mutex<Option<WeakShared<BoxFuture<'static, ProbeResult>>>>,
    last_result: Mutex<ProbeResult>,
}

impl ContainerProbes {
    /// Creates the probes of the containers of `workload`.
    pub fn new(workload: &WorkloadConfig, has_envoy: bool, configured: &[ContainerProbe]) -> Self {
        Self::with_targets(ProbeTargets::from_workload(workload, has_envoy), configured)
    }

    fn with_targets(targets: ProbeTargets, configured: &[ContainerProbe]) -> Self {
        let targets = Arc::new(targets);
        let probe = |config: &ContainerProbe| {
            let probe = ProbeRunner {
                config: config.clone(),
                targets: targets.clone(),
                in_flight: Mutex::default(),
                last_result: Mutex::new(Ok(())),
            };
            let name = format!("{}/{}", config.container, config.kind);
            (name, Arc::new(probe))
        };
        Self {
            by_path: configured.iter().map(probe).collect(),
        }
    }

    /// Runs the probe that `path` names. Returns `None` if there is no such probe.
    pub fn run(&self, path: &str) -> Option<impl Future<Output = ProbeResult> + Send + use<>> {
        let probe = self.by_path.get(path.strip_prefix(PATH_PREFIX)?)?;
        Some(probe.join_or_start())
    }

    /// Runs a probe whose action `matches`, if there is one.
    pub fn run_matching(
        &self,
        matches: impl Fn(&ProbeAction) -> bool,
    ) -> Option<Shared<BoxFuture<'static, ProbeResult>>> {
        let candidates = self
            .by_path
            .values()
            .filter(|it| matches(&it.config.action));
        // Several probes may share an action. The kubelet enforces the timeout of each.
        let probe = candidates.max_by_key(|it| it.config.timeout)?;
        Some(probe.join_or_start())
    }

    /// Returns the actions of all probes.
    pub fn actions(&self) -> impl Iterator<Item = &ProbeAction> {
        self.by_path.values().map(|probe| &probe.config.action)
    }
}

impl ProbeRunner {
    fn join_or_start(self: &Arc<Self>) -> Shared<BoxFuture<'static, ProbeResult>> {
        let mut in_flight = self.in_flight.lock();
        if let Some(running) = in_flight.as_ref().and_then(WeakShared::upgrade) {
            return running;
        }
        let running = self.clone().run().boxed().shared();
        *in_flight = running.downgrade();
        running
    }

    async fn run(self: Arc<Self>) -> ProbeResult {
        let limit = self.config.timeout.saturating_sub(TIMEOUT_MARGIN);
        let checked = check(&self.config.action, &self.targets);
        let result = tokio::time::timeout(limit, checked).await;
        let result = result.unwrap_or(Err(HealthCheckError::Timeout(limit)));
        let result = result.map_err(ProbeFailure::from);
        self.log_change(&result);
        result
    }

    /// Logs a result that differs from the previous one. A probe may fail every second for days.
    fn log_change(&self, result: &ProbeResult) {
        let mut last = self.last_result.lock();
        if *last == *result {
            return;
        }
        last.clone_from(result);
        let container = self.config.public_name();
        let kind = self.config.kind;
        match result {
            Ok(()) => info!(%container, %kind, "probe succeeded"),
            Err(failure) => warn!(%container, %kind, reason = %failure.reason, "probe failed"),
        }
    }
}

async fn check(action: &ProbeAction, targets: &ProbeTargets) -> Result<(), HealthCheckError> {
    match action {
        ProbeAction::Http(action) => kubelet::http(action, targets).await,
        ProbeAction::Tcp { port } => probe::tcp(&targets.resolve(*port)[..]).await,
        ProbeAction::Grpc { port, service } => {
            let mut result = Ok(());
            for address in targets.resolve(*port) {
                result = grpc::check(address, &Transport::Plaintext, service).await;
                if !matches!(result, Err(HealthCheckError::Connect(_))) {
                    break;
                }
            }
            result
        }
    }
}

#[cfg(test)]
mod tests;
