//! Constructs and starts the components that depend on a running Raft node.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;
use xds_api::maille::v1::registration_server::RegistrationServer;

use super::consensus::StartedRaft;
use crate::admin::{
    self, AdminBackends, AdminListeners, AdminService, AdminServices, Authenticator,
    ClientStatusService, MeshObjects, RaftClusterBackend, count_reported_changes,
};
use crate::app::gauges::AlertGauges;
use crate::app::{AppError, readiness};
use crate::fleet::{self, ClusterClients, LocalClients};
use crate::overload::OverloadGuard;
use crate::secrets::{LocalSecrets, SecretsCoordinator};
use controller_admission::Injector;
use controller_core::config::{Config, ExternalCaConfig, SignerConfig};
use controller_core::consensus::Consensus;
use controller_core::identity::{
    Authority, AuthoritySettings, ExternalCa, Keyring, ServerTls, TokenReviewer, VaultSigner,
    bundle_endpoint,
};
use controller_core::registration::{Leases, RegistrationService};
use controller_core::security::audit::Audit;
use controller_core::security::peer_ca;
use controller_core::security::peer_ca::{ClusterSecrets, K8sRbac};
use controller_core::traffic::Traffic;
use controller_core::util::health::Readiness;
use controller_core::util::supervise::Stage;
use controller_core::util::telemetry::Metrics;
use controller_k8s::{
    AccessReviewer, CertManagerSigner, Client, ExcludedNamespaces, GatewaySupport, K8sSyncMetrics,
    K8sSyncer, K8sTokenReviewer, NamespaceCache, ResourcePolicies,
};
use controller_xds::{LoadReportService, XdsServer};

/// The dependencies shared by all components.
pub(in crate::app) struct AppContext {
    pub(in crate::app) config: Config,
    pub(in crate::app) metrics: Metrics,
    pub(in crate::app) ready: Readiness,
    pub(in crate::app) node: StartedRaft,
    /// The same cluster, for components that do not depend on Raft.
    pub(in crate::app) consensus: Arc<dyn Consensus>,
    pub(in crate::app) kubernetes: Option<Client>,
    /// The status of the sync from Kubernetes, once that has been created.
    pub(in crate::app) sync_status: OnceLock<K8sSyncMetrics>,
}

impl AppContext {
    /// Starts the CA, which supplies `tls` with the mesh's roots and this controller's certificate.
    pub(in crate::app) fn authority(
        &self,
        stage: &Stage,
        secrets: ClusterSecrets,
        tls: &ServerTls,
    ) -> Authority {
        let authority = Authority::start(
            stage,
            authority_settings(&self.config, self.kubernetes.clone()),
            Keyring::from_secrets(&secrets),
            Arc::clone(&self.consensus),
            tls.clone(),
        );
        authority.register_metrics(&self.metrics);
        authority
    }

    /// Starts the SPIFFE bundle endpoint, if it is enabled.
    pub(in crate::app) fn bundle_endpoint(
        &self,
        stage: &Stage,
        listener: Option<TcpListener>,
        tls: &ServerTls,
    ) -> Result<(), AppError> {
        let Some((listener, config)) = listener.zip(self.config.bundle_endpoint.as_ref()) else {
            return Ok(());
        };
        let certificate = match &config.files {
            Some(files) => bundle_endpoint::follow_files(stage, files)?,
            None => tls.public_certificate(),
        };
        bundle_endpoint::serve(stage, listener, config, certificate, self.consensus.state());
        Ok(())
    }

    /// Starts the readiness checks. Returns a watch of whether this controller is partitioned.
    pub(in crate::app) fn watch_readiness(
        &self,
        stage: &Stage,
        authority: &Authority,
    ) -> watch::Receiver<bool> {
        let raft = &self.node.raft;
        let partitioned = fleet::start_partition_detection(stage, raft);
        let (ready, name) = (&self.ready, &self.config.name);
        readiness::watch(stage, ready, raft, authority, name, partitioned.clone());
        partitioned
    }

    pub(in crate::app) fn registration(
        &self,
        stage: &Stage,
        authority: &Authority,
    ) -> (Leases, RegistrationServer<RegistrationService>) {
        let leases = Leases::new(&self.metrics);
        let grace = authority.renew_expired_for();
        leases.start(stage, Arc::clone(&self.consensus), &self.config.name, grace);
        let (consensus, in_pod) = (Arc::clone(&self.consensus), self.config.is_pod());
        let refusals = Arc::clone(authority.refusals());
        let service =
            RegistrationService::server(stage, consensus, refusals, in_pod, &self.metrics);
        (leases, service)
    }

    /// Starts the xDS server, and lets peers query its clients and renew `leases`.
    pub(in crate::app) fn xds(
        &self,
        stage: &Stage,
        authority: &Authority,
        leases: Leases,
    ) -> Arc<ClusterClients> {
        let (config, metrics) = (&self.config, &self.metrics);
        let xds = XdsServer::start(stage, Arc::clone(&self.consensus), &config.name, metrics);
        let alerts = AlertGauges {
            authority: authority.clone(),
            xds: xds.clone(),
        };
        metrics.register(|registry| registry.register_collector(Box::new(alerts)));
        let states = self.consensus.state();
        let interval = Duration::from_secs(config.load_report_seconds);
        let traffic = Traffic::new(states, &config.name, interval, metrics);
        let loads = LoadReportService::new(stage, traffic.clone(), &config.name, metrics);
        let guard = OverloadGuard {
            xds: xds.clone(),
            loads: loads.clone(),
            traffic: traffic.clone(),
            leases: leases.clone(),
        };
        let ready = self.ready.clone();
        let local = LocalClients {
            xds,
            loads,
            traffic,
            ready,
        };
        let raft = &self.node.raft;
        raft.set_lease_sink(Arc::new(leases));
        raft.set_query_handler(Arc::new(local.clone()));
        let clients = Arc::new(ClusterClients {
            local,
            raft: raft.clone(),
            memory: guard.start(stage, metrics),
            controller: config.name.clone(),
        });
        stage.spawn_until_stopped("reported changes", count_reported_changes(clients.clone()));
        clients
    }

    /// Creates the sync from Kubernetes into the mesh.
    pub(in crate::app) fn observer(
        &self,
        client: &Client,
        clients: Arc<ClusterClients>,
    ) -> K8sSyncer {
        let log = Arc::new(self.node.raft.clone());
        let create = || K8sSyncMetrics::new(&self.metrics);
        let metrics = self.sync_status.get_or_init(create).clone();
        let injection = self.config.injection.as_ref();
        K8sSyncer::new(client.clone(), log, clients, &self.config.name, metrics)
            .with_linkerd_domain(injection.and_then(|it| it.linkerd_domain()))
            .with_excluded(ExcludedNamespaces::new(&self.config))
    }

    /// Returns the sync's dependencies for Gateways, or `None` unless they are enabled.
    pub(in crate::app) fn gateway_support(
        &self,
        (injector, resource_policies): &(Injector, ResourcePolicies),
        namespaces: impl FnOnce() -> NamespaceCache,
        authority: &Authority,
    ) -> Option<GatewaySupport> {
        Some(GatewaySupport {
            config: self.config.gateways()?.clone(),
            pods: Arc::new(injector.clone()),
            resource_policies: resource_policies.clone(),
            namespaces: namespaces(),
            sealer: authority.key_sealer(),
        })
    }

    /// Lets the other controllers and the admin API rotate this controller's secrets.
    fn secrets(&self, stage: &Stage, authority: &Authority) -> SecretsCoordinator {
        let local = LocalSecrets {
            directory: self.config.secrets.clone(),
            kubernetes: self.kubernetes.clone().filter(|_| self.config.is_pod()),
            raft: self.node.raft.clone(),
            peer_tls: self.node.peer_tls.clone(),
            sealer: authority.key_sealer(),
            last_good: Arc::default(),
        };
        self.node.raft.set_secrets_handler(Arc::new(local.clone()));
        let set = local.kubernetes.clone().and_then(|client| {
            controller_k8s::ControllerStatefulSet::for_controller(client, &self.config)
        });
        stage.spawn_until_stopped("cluster secrets", local.clone().keep_current(set));
        SecretsCoordinator {
            local,
            controller: self.config.name.clone(),
        }
    }

    pub(in crate::app) async fn admin(
        &self,
        stage: &Stage,
        port: TcpListener,
        audit: &Audit,
        clients: Arc<ClusterClients>,
        authority: Authority,
        tls: ServerTls,
    ) -> Result<(), AppError> {
        let (config, raft) = (&self.config, &self.node.raft);
        let reviewer = self.kubernetes.clone().map(AccessReviewer::new);
        let reviewer = reviewer.map(|reviewer| Arc::new(reviewer) as Arc<dyn K8sRbac>);
        let authenticator =
            Authenticator::new(&config.trust_domain, self.consensus.state(), reviewer);
        let objects = MeshObjects::new(
            Arc::clone(&self.consensus),
            Arc::new(raft.clone()),
            config.name.clone(),
        );
        let objects = objects.with_clients(clients.clone());
        let cluster =
            RaftClusterBackend::new(raft.clone(), &config.name, config.backup_max_age_seconds);
        let backends = AdminBackends {
            objects: Arc::new(objects.with_sealer(authority.key_sealer())),
            cluster: Arc::new(cluster.with_sync_status(self.sync_status.get().cloned())),
            clients: clients.clone(),
            traffic: clients.clone(),
            secrets: Arc::new(self.secrets(stage, &authority)),
            authority,
            tls,
            excluded: ExcludedNamespaces::new(config),
        };
        let status = ClientStatusService::server(stage, authenticator.clone(), clients);
        let service = AdminService::server(stage, authenticator, backends);
        let services = AdminServices {
            admin: audit.wrap("admin", service),
            client_status: audit.wrap("admin", status),
        };
        let listeners = AdminListeners {
            port,
            tls: peer_ca::admin_server_config(&self.node.peer_tls),
            trust: self.node.peer_tls.trust_watch(),
            socket: config.admin_socket.clone(),
        };
        let served = admin::serve(stage, listeners, services).await;
        served.map_err(|source| AppError::refused("use the local admin socket", source))
    }
}

/// A valid configuration has `kubernetes` if it has `certManager`.
fn external_ca(config: &ExternalCaConfig, kubernetes: Option<Client>) -> Option<ExternalCa> {
    Some(ExternalCa {
        signer: match config.signer.clone() {
            SignerConfig::Vault(vault) => Arc::new(VaultSigner::new(vault)),
            SignerConfig::CertManager(it) => Arc::new(CertManagerSigner::new(kubernetes?, it)),
        },
        lifetime: Duration::from_secs(config.lifetime_seconds),
        renew_before: config.renew_before_seconds.map(Duration::from_secs),
        subject: config.subject.clone().unwrap_or_default(),
    })
}

fn authority_settings(config: &Config, kubernetes: Option<Client>) -> AuthoritySettings {
    let external_ca = config.external_ca.as_ref();
    let external_ca = external_ca.and_then(|it| self::external_ca(it, kubernetes.clone()));
    let bundle_endpoint = config.bundle_endpoint.as_ref();
    let accounts =
        kubernetes.map(|client| Arc::new(K8sTokenReviewer::new(client)) as Arc<dyn TokenReviewer>);
    let webhook = config.webhook.iter();
    AuthoritySettings {
        controller: config.name.clone(),
        leaf_lifetime: Duration::from_secs(config.leaf_lifetime_seconds),
        renew_expired_for: Duration::from_secs(config.renew_expired_for_seconds),
        root: config.root.clone(),
        external_ca,
        bundle_refresh: bundle_endpoint.map(|it| Duration::from_secs(it.refresh_hint_seconds)),
        dns_names: webhook.map(|webhook| webhook.service.clone()).collect(),
        token_reviewer: accounts,
    }
}
