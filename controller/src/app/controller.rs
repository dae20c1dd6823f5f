//! A controller's lifecycle: starts ports, storage, Raft, the CA and services, and stops them in
//! reverse.

use controller_k8s::start_import_reconciler;
use std::sync::Arc;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tonic::service::Routes;
use tracing::{error, info, warn};

use super::gauges::{BackupGauges, StateGauges};
use super::heap::HeapGauge;
use super::shutdown::GracefulShutdown;
use super::signals::Signals;
use super::start::components::AppContext;
use super::start::consensus;
use super::start::ports::Ports;
use super::start::{hardening, mesh_port, rejoin, secrets, webhook};
use super::{AppError, RaftOptions, signals};
use crate::acme::AcmeManager;
use crate::fleet::{self, LocalClients};
use crate::peering::{LinkManager, LinkService};
use controller_core::config::Config;
use controller_core::identity::{IdentityService, ServerTls};
use controller_core::jwks::KeyRefresher;
use controller_core::security::audit::Audit;
use controller_core::security::peer_ca::ClusterSecrets;
use controller_core::util::health;
use controller_core::util::health::Readiness;
use controller_core::util::supervise::Supervisor;
use controller_core::util::telemetry;
use controller_core::util::telemetry::Metrics;
use controller_k8s as k8s;
use controller_k8s::ResourcePolicies;
use controller_xds::{GatewayKeyService, KeyRefreshService, ShareService, TrafficReportService};

/// Runs a controller until it receives a stop signal.
pub(super) fn run(config: Config, options: RaftOptions) -> Result<(), AppError> {
    telemetry::init_logging(&config.log.level, config.log.format)?;
    hardening::apply();
    raise_open_files();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .thread_name("controller")
        .enable_all()
        .build()
        .map_err(AppError::Runtime)?;
    runtime.block_on(rejoin::prepare(&config))?;
    let secrets = runtime.block_on(secrets::load_or_fetch(&config))?;
    check_trust_domain(&config, &secrets)?;
    runtime.block_on(serve(config, options, secrets))
}

/// Raises the open file limit. Each xDS stream needs a descriptor, and container runtimes default
/// to 1,024.
fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        maximum: limit.maximum,
    };
    if let Err(failure) = setrlimit(Resource::Nofile, raised) {
        warn!(%failure, limit = ?limit.current, "cannot raise the open file limit");
    }
}

pub(super) fn check_trust_domain(
    config: &Config,
    secrets: &ClusterSecrets,
) -> Result<(), AppError> {
    if config.trust_domain == secrets.trust_domain() {
        return Ok(());
    }
    Err(AppError::TrustDomain {
        configured: config.trust_domain.clone(),
        actual: secrets.trust_domain().to_owned(),
        secrets: config.secrets.clone(),
    })
}

async fn serve(
    config: Config,
    options: RaftOptions,
    secrets: ClusterSecrets,
) -> Result<(), AppError> {
    let mut signals = Signals::listen()?;
    let mut supervisor = Supervisor::new();
    let started = tokio::select! {
        started = start(&mut supervisor, config, options, secrets) => started.map(Some),
        () = signals.recv() => Ok(None),
    };
    let result = match &started {
        Ok(Some(_)) => signals.wait(&mut supervisor).await,
        Ok(None) | Err(_) => Ok(()),
    };
    if let Err(failure) = &result {
        error!(%failure, "stopping");
    }
    let shutdown = started.as_ref().ok().and_then(Option::as_ref);
    let stopping = stop(supervisor, shutdown);
    tokio::select! {
        () = stopping => info!("stopped"),
        () = signals::second_signal() => info!("received a second signal; exiting immediately"),
    }
    started.map(drop).and(result)
}

/// Hands off to the peers first, so that no write waits for an election. Then stops the stages in
/// reverse order, and Raft last.
async fn stop(supervisor: Supervisor, shutdown: Option<&GracefulShutdown>) {
    if let Some(shutdown) = shutdown {
        shutdown.prepare().await;
    }
    supervisor.stop().await;
    if let Some(shutdown) = shutdown {
        shutdown.raft.stop().await;
    }
}

/// Starts each component in its stage, after its dependencies.
async fn start(
    supervisor: &mut Supervisor,
    config: Config,
    options: RaftOptions,
    secrets: ClusterSecrets,
) -> Result<GracefulShutdown, AppError> {
    let ports = Ports::bind_all(&config)?;
    let injector = webhook::injector(&config)?;
    let (metrics, ready) = (Metrics::new(), Readiness::default());
    let starting = ready.wait_for("the controller is starting");
    let stage = supervisor.stage("health");
    health::serve(&stage, ports.health, ready.clone(), metrics.clone());

    let kubernetes = match &config.kubernetes {
        Some(settings) => Some(k8s::connect(settings.kubeconfig.as_deref()).await?),
        None => None,
    };
    let stateful_set = kubernetes
        .clone()
        .and_then(|client| k8s::ControllerStatefulSet::for_controller(client, &config));
    let marker = stateful_set
        .as_ref()
        .and(kubernetes.as_ref())
        .map(k8s::StateMarker::new);
    let node =
        consensus::start(supervisor, &config, options, &secrets, ports.peers, marker).await?;
    let raft = node.raft.clone();
    let gauges = BackupGauges {
        raft: raft.clone(),
        max_age_seconds: config.backup_max_age_seconds,
    };
    metrics.register(|registry| registry.register_collector(Box::new(gauges)));
    let gauges = StateGauges(raft.clone());
    metrics.register(|registry| registry.register_collector(Box::new(gauges)));
    metrics.register(|registry| registry.register_collector(Box::new(HeapGauge)));
    if let Some(set) = stateful_set.clone() {
        let stage = supervisor.stage("rolling update");
        k8s::start_update_repair(&stage, set, ready.clone());
    }
    let shutdown = GracefulShutdown::new(raft.clone(), &config.name, stateful_set);
    let context = AppContext {
        sync_status: std::sync::OnceLock::new(),
        config,
        metrics,
        ready,
        node,
        consensus: Arc::new(raft.clone()),
        kubernetes,
    };
    let config = &context.config;

    let stage = supervisor.stage("identity");
    let tls = ServerTls::new();
    let authority = context.authority(&stage, secrets, &tls);
    let partitioned = context.watch_readiness(&stage, &authority);
    context.bundle_endpoint(&stage, ports.bundle, &tls)?;

    let (leases, registration) =
        context.registration(&supervisor.stage("registration"), &authority);

    let stage = supervisor.stage("jwks");
    let keys = KeyRefresher::start(
        &stage,
        Arc::new(raft.clone()),
        &config.name,
        &context.metrics,
    );

    let audit = Audit::new(&context.metrics);
    let stage = supervisor.stage("xds");
    let clients = context.xds(&stage, &authority, leases);
    let LocalClients {
        xds,
        loads,
        traffic,
        ..
    } = &clients.local;
    let slack = config.move_streams_above;
    fleet::start_rebalancing(&stage, xds.clone(), raft, slack, partitioned);
    let identity = IdentityService::server(authority.clone(), config.secrets.clone());
    let traffic = TrafficReportService::server(&stage, traffic.clone(), &context.metrics);
    let (states, sealer) = (context.consensus.state(), authority.key_sealer());
    let links = LinkService::server(&stage, context.consensus.clone(), clients.clone());
    let others = Routes::new(loads.server())
        .add_service(GatewayKeyService::server(states, sealer, &context.metrics))
        .add_service(KeyRefreshService::server(keys))
        .add_service(traffic)
        .add_service(ShareService::server(
            Arc::new(context.node.raft.clone()),
            &context.metrics,
        ))
        .add_service(links)
        .add_service(identity);
    let webhook_client = context
        .kubernetes
        .clone()
        .filter(|_| ports.webhook.is_some());
    let caches = webhook_client.map(|client| webhook::PodCaches::start(&stage, client));
    let injection = (injector.as_ref(), caches.as_ref());
    let (sealer, proxies) = (authority.key_sealer(), Arc::clone(&clients));
    let others = context.with_node_service(others, &stage, injection, sealer, proxies);
    let services = xds.service(others.add_service(registration));
    let services = fleet::RefusalGuard::new(authority.clone(), services);
    let memory = clients.memory.clone();
    mesh_port::serve(&stage, ports.xds, &tls, &context, &audit, services, memory);
    authority.start_rotation(&stage, Arc::clone(&clients) as _);
    fleet::start_handovers(&stage, Arc::clone(&clients));

    LinkManager::start(
        &supervisor.stage("peering"),
        Arc::new(context.node.raft.clone()),
        Arc::clone(&clients) as _,
        tls.clone(),
        &config.name,
        &context.metrics,
    );
    AcmeManager::start(
        &supervisor.stage("acme"),
        Arc::new(context.node.raft.clone()),
        Arc::clone(&clients) as _,
        authority.key_sealer(),
        &config.name,
        &context.metrics,
    );

    if let Some(client) = &context.kubernetes {
        let stage = supervisor.stage("kubernetes");
        let injection = injector.map(|it| (it, ResourcePolicies::start(&stage, client)));
        let namespaces = || match &caches {
            Some(caches) => caches.namespaces.clone(),
            None => k8s::NamespaceCache::start(&stage, client.clone()),
        };
        let gateways = injection
            .as_ref()
            .and_then(|it| context.gateway_support(it, namespaces, &authority));
        let observer = context.observer(client, Arc::clone(&clients));
        observer.with_gateways(gateways).start(&stage);
        start_import_reconciler(&stage, client, &context.consensus);
        if let (Some(listener), Some(injection), Some(caches)) = (ports.webhook, injection, caches)
        {
            context.webhook(
                &stage,
                (client, caches),
                listener,
                injection,
                &tls,
                Arc::clone(&clients) as _,
            );
        }
    }

    let stage = supervisor.stage("admin");
    let admin = context.admin(&stage, ports.admin, &audit, clients, authority, tls);
    admin.await?;
    info!(
        name = config.name,
        version = env!("CARGO_PKG_VERSION"),
        "started"
    );
    starting.clear();
    Ok(shutdown)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn open_file_limit_is_raised_to_the_maximum() {
        let maximum = getrlimit(Resource::Nofile).maximum;
        let lower = Rlimit {
            current: maximum.map(|max| max - 1),
            maximum,
        };
        setrlimit(Resource::Nofile, lower).unwrap();
        raise_open_files();
        assert_eq!(getrlimit(Resource::Nofile).current, maximum);
    }
}
