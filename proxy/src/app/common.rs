//! The components that sidecar and agent share: identity, xDS, DNS, registration and admin.

use super::shutdown::RunningProxy;
use super::workload::RunningWorkload;
use crate::servers::admin;
use crate::servers::admin::{Admin, AdminScope, AdminWorkloads, EnvoyConfigReader, EnvoyScraper};
use crate::servers::dns;
use anyhow::Context;
use maille_process::logging::LogLevel;
use proxy_control::health::ContainerProbes;
use proxy_core::config::{BindAddress, Config, ProxyConfig};
use proxy_core::telemetry::metrics::Metrics;
use proxy_core::util::dns_client::DnsUpstreams;
use proxy_core::util::drain::{Drain, DrainRequest};
use proxy_core::util::handover::Handover;
use proxy_core::util::net;
use proxy_core::util::supervise::{Readiness, TaskExits, Tasks, tasks};
use proxy_data_path::shared::ProcessContext;
use std::net::SocketAddr;
use std::sync::Arc;
use tracing::info;
use xds_api::envoy_admin;
use xds_api::maille::v1::Mesh;

/// The system's resolver configuration.
const RESOLV_CONF: &str = "/etc/resolv.conf";

/// The running shared components.
pub(super) struct Components {
    /// The process-wide settings, which are the same for all workloads.
    pub(super) config: Arc<Config>,
    /// Never empty.
    pub(super) workloads: Vec<RunningWorkload>,
    pub(super) metrics: Metrics,
    pub(super) tasks: Tasks,
    pub(super) handover: Handover,
    pub(super) readiness: Readiness,
    /// The state behind `/registered`.
    pub(super) registration: Readiness,
    drain_request: DrainRequest,
    pub(super) task_exits: TaskExits,
}

impl Components {
    /// Starts identity, xDS and the admin server, in that order, for each workload. Failure to
    /// obtain an identity is fatal only for a single workload. `envoy` is the admin address of the
    /// Envoy that handles the traffic.
    pub(super) fn start(
        configs: ProxyConfig,
        envoy: Option<SocketAddr>,
        handover: Handover,
        log: LogLevel,
        readiness: Readiness,
    ) -> anyhow::Result<Self> {
        let (mut tasks, task_exits) = tasks();
        // The node daemon's proxies share one log.
        if let Some(config) = configs.workloads().iter().find(|it| it.node.is_some()) {
            tasks = tasks.for_workload(&config.workload.node());
        }
        let metrics = Metrics::new();
        let configuration = configs.to_public_yaml();
        let (workloads, admin_workloads) = match configs {
            ProxyConfig::Single(config) => {
                let workload =
                    RunningWorkload::start(config.into(), handover.clone(), &metrics, &tasks)?;
                let view = AdminWorkloads::Single(workload.admin_view());
                (vec![workload], view)
            }
            ProxyConfig::Multiple(_, configs) => {
                let start = |config| {
                    let handover = handover.clone();
                    RunningWorkload::start_shared(Arc::new(config), handover, &metrics, &tasks)
                };
                let started = configs.into_iter().map(start);
                let workloads = started.collect::<anyhow::Result<Vec<_>>>()?;
                let view = |workload: &RunningWorkload| (workload.node(), workload.admin_view());
                let views = AdminWorkloads::Multiple(workloads.iter().map(view).collect());
                (workloads, views)
            }
        };
        let first = workloads.first().context("no workload is configured")?;
        let components = Self {
            config: first.config.clone(),
            workloads,
            metrics,
            tasks,
            handover,
            readiness,
            registration: Readiness::default(),
            drain_request: DrainRequest::default(),
            task_exits,
        };
        components.start_admin(admin_workloads, envoy, configuration, log)?;
        Ok(components)
    }

    fn start_admin(
        &self,
        workloads: AdminWorkloads,
        envoy: Option<SocketAddr>,
        configuration: String,
        log: LogLevel,
    ) -> anyhow::Result<()> {
        let status_metrics = Box::new(workloads.clone());
        self.metrics
            .register(|registry| registry.register_collector(status_metrics));
        let (config, handover, tasks) = (&self.config, &self.handover, &self.tasks);
        // In the node mode, the kubelet calls the application's ports, so no path has a secret.
        let probes = match config.node {
            Some(_) => ContainerProbes::default(),
            None => ContainerProbes::new(&config.workload, envoy.is_some(), &config.probes),
        };
        let envoy_socket = envoy.map(|_| envoy_admin::socket_path(&config.agent.socket));
        let admin = Arc::new(Admin {
            readiness: self.readiness.clone(),
            registration: self.registration.clone(),
            metrics: self.metrics.clone(),
            envoy: envoy.map(|address| EnvoyScraper::new(address, &self.metrics)),
            envoy_config: envoy_socket.map(EnvoyConfigReader::new),
            log,
            workloads,
            configuration,
            drain: self.drain_request.clone(),
            probes,
        });
        let listen = &config.listen;
        let loopback = [BindAddress {
            address: listen.admin,
            required: true,
        }];
        let scope = match config.pod {
            // A Job ends only if one of its containers stops this sidecar, as whichever user.
            Some(_) if config.is_non_native_sidecar() => AdminScope::Loopback,
            Some(_) => AdminScope::Pod,
            None => AdminScope::Host,
        };
        admin::bind("listen.admin", &loopback, scope, &admin, handover, tasks)?;
        // The host of a gateway often has a public address.
        let public = if config.gateway.is_some() && config.pod.is_none() {
            AdminScope::Edge
        } else {
            AdminScope::Public
        };
        admin::bind(
            "listen.metrics",
            &listen.metrics,
            public,
            &admin,
            handover,
            tasks,
        )?;
        Ok(())
    }

    /// Starts the DNS server for mesh names.
    pub(super) fn start_dns(&self, drain: &Drain) -> anyhow::Result<()> {
        let resolvers = dns_upstreams(&self.config);
        let clients = self.workloads.iter().map(|workload| workload.xds.clone());
        dns::start(
            &self.config.listen.dns,
            self.config.dns_server.as_ref(),
            &self.handover,
            clients.collect(),
            resolvers,
            &self.config.virtual_ranges,
            ProcessContext {
                acceptors: Default::default(),
                metrics: self.metrics.clone(),
                tasks: self.tasks.clone(),
                drain: drain.clone(),
            },
        )?;
        net::notify_ready();
        Ok(())
    }

    /// Registers the workloads, as the last startup step. A client without ports registers too, so
    /// that the control plane knows which workload's policy it requests.
    pub(super) fn register(self, mesh: Mesh, drain: Drain) -> RunningProxy {
        let workloads = self.workloads.iter();
        let registrations =
            workloads.filter_map(|workload| workload.register(mesh, &self.readiness));
        let registrations = registrations.collect();
        info!(version = env!("CARGO_PKG_VERSION"), "started");
        RunningProxy {
            config: self.config,
            drain,
            drain_request: self.drain_request,
            registrations,
            handover: self.handover,
            readiness: self.readiness,
            tasks: self.tasks,
            task_exits: self.task_exits,
        }
    }
}

/// Returns the resolvers for names outside the mesh.
pub(super) fn dns_upstreams(config: &Config) -> DnsUpstreams {
    if config.resolvers.is_empty() {
        let own_addresses = config.listen.dns.iter().map(|bind| bind.address).collect();
        DnsUpstreams::from_resolv_conf(RESOLV_CONF.into(), own_addresses)
    } else {
        DnsUpstreams::from_addresses(config.resolvers.clone())
    }
}
