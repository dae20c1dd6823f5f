//! The per-workload tasks: identity, xDS client, health checks and registration.

use super::join::{join, join_shared};
use crate::servers::admin;
use crate::servers::workload_api;
use crate::xds::{self, XdsHandle};
use anyhow::Context;
use proxy_control::controllers::Controllers;
use proxy_control::health::{self, Health, PortHealth};
use proxy_control::host_rules;
use proxy_control::identity;
use proxy_control::identity::{Identity, JoinMethod};
use proxy_control::registration;
use proxy_control::registration::Registration;
use proxy_core::config::Config;
use proxy_core::telemetry::metrics::Metrics;
use proxy_core::telemetry::traffic::TrafficMonitor;
use proxy_core::util::files;
use proxy_core::util::handover::Handover;
use proxy_core::util::supervise::{Readiness, ReadinessGuard, Tasks};
use proxy_data_path::rate_limit::RateLimiter;
use proxy_rules::jwt::KeyRefreshQueue;
use proxy_rules::snapshot::{DestinationResolver, Snapshot};
use proxy_wire::tls::ClientKeys;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;
use tracing::info;
use xds_api::maille::v1::Mesh;
use xds_api::workload_digest::WorkloadDigest;

/// The running components of one workload.
#[derive(Clone)]
pub(super) struct RunningWorkload {
    pub(super) config: Arc<Config>,
    pub(super) controllers: Controllers,
    pub(super) identity: Identity,
    pub(super) xds: XdsHandle,
    /// The workload's advertised addresses: as configured, or else as registration detects them.
    pub(super) addresses: watch::Sender<Vec<IpAddr>>,
    /// Set once the health checks have started.
    health: Arc<OnceLock<watch::Receiver<PortHealth>>>,
    /// Labelled with the workload's name if there are several workloads.
    pub(super) metrics: Metrics,
    pub(super) traffic: TrafficMonitor,
    pub(super) limiter: RateLimiter,
    pub(super) handover: Handover,
    pub(super) host_rules: host_rules::HostRules,
    pub(super) tasks: Tasks,
}

impl RunningWorkload {
    /// Starts the only workload. Its failure stops the process.
    pub(super) fn start(
        config: Arc<Config>,
        handover: Handover,
        metrics: &Metrics,
        tasks: &Tasks,
    ) -> anyhow::Result<Self> {
        files::ensure_private_directory(&config.data_directory).context("dataDir")?;
        let (joining, controllers) = join(&config)?;
        Self::start_joining(config, joining, controllers, handover, metrics, tasks)
    }

    /// Starts one of several workloads.
    pub(super) fn start_shared(
        config: Arc<Config>,
        handover: Handover,
        metrics: &Metrics,
        tasks: &Tasks,
    ) -> anyhow::Result<Self> {
        let node = config.workload.node();
        files::ensure_private_directory(&config.data_directory)
            .with_context(|| format!("dataDir of {node}"))?;
        let (joining, controllers) = join_shared(&config).with_context(|| node.clone())?;
        let (metrics, tasks) = (metrics.for_workload(&node), tasks.for_workload(&node));
        Self::start_joining(config, joining, controllers, handover, &metrics, &tasks)
    }

    fn start_joining(
        config: Arc<Config>,
        joining: JoinMethod,
        controllers: Controllers,
        handover: Handover,
        metrics: &Metrics,
        tasks: &Tasks,
    ) -> anyhow::Result<Self> {
        let workload = &config.workload;
        let (publish, snapshots) = watch::channel(Arc::new(Snapshot::default()));
        let account = workload.service_account.as_ref();
        let settings = identity::IdentitySettings {
            controllers: controllers.clone(),
            join_method: joining,
            jwt_file: config.join_jwt_file.clone(),
            trust_domain: config.trust_domain.clone(),
            namespace: workload.namespace.to_string(),
            service_account: account.map(|account| account.as_str().to_owned()),
            workload: workload.node(),
            directory: config.data_directory.clone(),
        };
        let identity = identity::start(settings, snapshots, tasks)?;
        let host_rules = host_rules::start(&config, tasks);
        let settings = xds::XdsSettings {
            controllers: controllers.clone(),
            workload: xds_workload(&config),
            digest: workload_digest(&config),
            directory: config.data_directory.clone(),
            handover: handover.clone(),
            gateway: config.gateway.as_ref().map(|it| it.name.to_string()),
            key_backup: config.gateway.as_ref().map_or_else(Default::default, |it| {
                xds::KeyBackup::open(handover.clone(), &config.data_directory, it.key_storage)
            }),
            redirection: host_rules.status.clone(),
        };
        let xds = xds::start(settings, identity.clone(), publish, tasks);
        tasks.spawn_until_stopped(configure_metrics(metrics.clone(), xds.snapshots().clone()));
        let traffic = TrafficMonitor::default();
        let observed = traffic.clone();
        metrics.observe_activity(move || observed.activity());
        let workload = Self {
            addresses: watch::Sender::new(config.workload.addresses.clone()),
            health: Arc::default(),
            config,
            controllers,
            identity,
            xds,
            metrics: metrics.clone(),
            traffic,
            limiter: RateLimiter::default(),
            handover,
            host_rules,
            tasks: tasks.clone(),
        };
        workload.start_workload_api()?;
        Ok(workload)
    }

    fn start_workload_api(&self) -> anyhow::Result<()> {
        let Some(config) = &self.config.workload_api else {
            return Ok(());
        };
        let sources = workload_api::IdentitySources {
            external_chain: config.external_chain,
            application: identity::start_application(
                self.controllers.clone(),
                self.identity.clone(),
                &self.config.data_directory,
                config.lifetime,
                &self.tasks,
            ),
            proxy: self.identity.credentials(),
            snapshots: self.xds.snapshots().clone(),
        };
        let is_pod = self.config.pod.is_some();
        workload_api::start(config, is_pod, sources, &self.handover, &self.tasks)
            .context("workloadApi.socket")
    }

    /// Returns `<namespace>/<name>`.
    pub(super) fn node(&self) -> String {
        self.config.workload.node()
    }

    /// Returns the state that the admin pages show.
    pub(super) fn admin_view(&self) -> admin::AdminWorkload {
        admin::AdminWorkload {
            identity: self.identity.clone(),
            xds: self.xds.clone(),
        }
    }

    /// Drops the readiness condition at the first certificate. Until then, the condition reports
    /// any problem that needs an operator.
    pub(super) async fn await_certificate(mut self, certificate: ReadinessGuard) {
        let mut problem = self.identity.last_error();
        loop {
            tokio::select! {
                _ = self.identity.wait_for_credentials() => return drop(certificate),
                Ok(()) = problem.changed() => {
                    certificate.set_reason(problem.borrow_and_update().clone());
                }
            }
        }
    }

    /// Starts sending load reports and traffic statistics to the control plane.
    pub(super) fn start_reporting(&self) {
        xds::start_reporting(
            self.controllers.clone(),
            xds_workload(&self.config),
            self.identity.clone(),
            &self.xds,
            xds::ReportSources {
                metrics: self.metrics.clone(),
                traffic: self.traffic.clone(),
                limiter: self.limiter.clone(),
            },
            &self.tasks,
        );
    }

    /// Starts requesting new JWT keys for the issuers that are added to the returned queue.
    pub(super) fn start_key_refresh(&self) -> KeyRefreshQueue {
        let queue = KeyRefreshQueue::default();
        xds::start_key_refresh(
            self.controllers.clone(),
            xds_workload(&self.config),
            &self.identity,
            queue.clone(),
            &self.tasks,
        );
        queue
    }

    /// Starts fetching the keys of the client certificates for external services.
    pub(super) fn start_client_keys(&self) -> ClientKeys {
        let keys = ClientKeys::default();
        let fetcher = xds::ClientKeyFetcher {
            controllers: self.controllers.clone(),
            workload: xds_workload(&self.config),
            identity: self.identity.clone(),
            directory: self.config.data_directory.clone(),
            storage: self
                .config
                .gateway
                .as_ref()
                .map(|it| it.key_storage)
                .unwrap_or_default(),
            keys: keys.clone(),
        };
        let snapshots = self.xds.snapshots().clone();
        self.tasks.spawn_until_stopped(fetcher.run(snapshots));
        keys
    }

    /// Returns the health of the ports. The first call starts their checks.
    fn health(&self, mesh: Mesh) -> &watch::Receiver<PortHealth> {
        let ports = &self.config.workload.ports;
        let grpc_server = (mesh == Mesh::Grpc).then_some(&self.identity);
        let start = || health::start(ports, &self.addresses, grpc_server, &self.tasks);
        self.health.get_or_init(start)
    }

    /// Detects the workload's address before the registration does, unless it is configured.
    pub(super) async fn detect_address(&self) {
        if self.config.workload.addresses.is_empty() {
            registration::detect_address(&self.controllers, &self.addresses).await;
        }
    }

    /// Returns the ports whose health check has no result yet.
    pub(super) fn unchecked_ports(&self) -> Vec<u16> {
        let health = self.health(Mesh::Native).borrow();
        let unchecked = health.iter().filter(|(_, it)| it.health == Health::Unknown);
        unchecked.map(|(port, _)| *port).collect()
    }

    /// Starts the registration. Returns `None` for a pod, whose address, readiness and termination
    /// the control plane learns from Kubernetes.
    pub(super) fn register(&self, mesh: Mesh, readiness: &Readiness) -> Option<Registration> {
        if self.config.pod.is_some() {
            return None;
        }
        let mut health = self.health(mesh).clone();
        if mesh == Mesh::Envoy {
            let listeners = self.config.listen.mesh.iter();
            let addresses = listeners.map(|bind| bind.address).collect();
            health = health::behind_envoy(addresses, health, &self.tasks);
        }
        let settings = registration::RegistrationSettings {
            controllers: self.controllers.clone(),
            config: Arc::clone(&self.config),
            addresses: self.addresses.clone(),
            mesh,
            inbound_status: (mesh == Mesh::Native).then(|| self.xds.inbound_status()),
            redirected_ports: self.host_rules.redirected_ports.clone(),
            readiness: readiness.clone(),
        };
        info!(workload = %self.node(), "registering");
        let identity = self.identity.clone();
        Some(registration::start(settings, identity, health, &self.tasks))
    }
}

/// Returns the digest of a host's registration. A gateway's labels select none of its policies.
pub(super) fn workload_digest(config: &Config) -> Option<WorkloadDigest> {
    let ports = config.workload.ports.iter();
    let ports = ports.map(|port| (port.name.as_str(), u32::from(port.port)));
    let is_host = config.pod.is_none() && config.gateway.is_none();
    is_host.then(|| WorkloadDigest::new(&config.workload.labels, ports))
}

/// Returns the workload identity that xDS streams present.
pub(super) fn xds_workload(config: &Config) -> xds::WorkloadInfo {
    xds::WorkloadInfo {
        namespace: config.workload.namespace.to_string(),
        name: config.workload.name.to_string(),
        locality: config.workload.locality.clone(),
    }
}

/// Applies the mesh's settings to a workload's metrics, until the xDS client stops.
async fn configure_metrics(metrics: Metrics, mut snapshots: watch::Receiver<Arc<Snapshot>>) {
    let mut applied = None;
    loop {
        let inbound = snapshots.borrow_and_update().inbound.clone();
        if let Some(inbound) = inbound.filter(|it| it.metrics != applied) {
            applied.clone_from(&inbound.metrics);
            metrics.configure(&applied.clone().unwrap_or_default());
        }
        if snapshots.changed().await.is_err() {
            return;
        }
    }
}
