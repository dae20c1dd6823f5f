//! The parts of a controller that stand on a running cluster: how each is made and started.

use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::sync::watch;
use xds_api::maille::v1::registration_server::RegistrationServer;

use super::clients::AllClients;
use super::consensus::Consensus;
use super::gauges::Troubles;
use super::reads::RaftReads;
use super::{Failure, partition, readiness};
use crate::admin::{
    self, AdminService, Callers, ClientStatusService, Cluster, Families, Listening, MeshObjects,
    Services,
};
use crate::audit::Audit;
use crate::config::Config;
use crate::consensus::Agreement;
use crate::health::Readiness;
use crate::identity::{Accounts, Authority, AuthoritySettings, Keyring, ServerTls};
use crate::k8s::{ClusterRules, Observer, ObserverMetrics, Reviewer};
use crate::peer_ca::{self, Kek, Rules};
use crate::registration::{Leases, RegistrationService};
use crate::supervise::Stage;
use crate::telemetry::Metrics;
use crate::xds::{LoadReports, Xds};

/// What all of them stand on.
pub(super) struct Ground {
    pub(super) config: Config,
    pub(super) metrics: Metrics,
    pub(super) ready: Readiness,
    pub(super) consensus: Consensus,
    /// The same cluster, as parts see it that know nothing of Raft.
    pub(super) agreement: Arc<dyn Agreement>,
    pub(super) kubernetes: Option<kube::Client>,
}

impl Ground {
    /// `tls` gets the mesh's roots and this controller's certificate from it.
    pub(super) fn authority(&self, stage: &Stage, kek: Kek, tls: &ServerTls) -> Authority {
        let authority = Authority::start(
            stage,
            authority_settings(&self.config, self.kubernetes.clone()),
            Keyring::new(kek),
            Arc::clone(&self.agreement),
            tls.clone(),
        );
        authority.count_in(&self.metrics);
        authority
    }

    /// Keeps what readiness says true. Answers whether this controller is cut off, as it changes.
    pub(super) fn watch(&self, stage: &Stage, authority: &Authority) -> watch::Receiver<bool> {
        let raft = &self.consensus.raft;
        let cut_off = partition::watch(stage, raft);
        readiness::watch(
            stage,
            &self.ready,
            raft,
            authority,
            &self.config.name,
            cut_off.clone(),
        );
        cut_off
    }

    pub(super) fn registration(
        &self,
        stage: &Stage,
    ) -> (Leases, RegistrationServer<RegistrationService>) {
        let leases = Leases::new(&self.metrics);
        leases.start(stage, Arc::clone(&self.agreement), &self.config.name);
        let service = RegistrationService::server(
            stage,
            Arc::clone(&self.agreement),
            self.config.is_pod(),
            &self.metrics,
        );
        (leases, service)
    }

    /// Other controllers may ask about its clients from then on, and about `leases`.
    pub(super) fn xds(
        &self,
        stage: &Stage,
        authority: &Authority,
        leases: Leases,
    ) -> (Xds, LoadReports) {
        let (config, metrics) = (&self.config, &self.metrics);
        let xds = Xds::start(stage, Arc::clone(&self.agreement), &config.name, metrics);
        let troubles = Troubles {
            authority: authority.clone(),
            xds: xds.clone(),
        };
        metrics.register(|registry| registry.register_collector(Box::new(troubles)));
        let loads = LoadReports::new(
            stage,
            self.agreement.state(),
            &config.name,
            Duration::from_secs(config.load_report_seconds),
            metrics,
        );
        let ready = self.ready.clone();
        self.consensus
            .answer_peers(leases, xds.clone(), loads.clone(), ready);
        (xds, loads)
    }

    /// The clients of all controllers.
    pub(super) fn clients(&self, xds: Xds, loads: LoadReports) -> Arc<AllClients> {
        Arc::new(AllClients::new(
            xds,
            loads,
            self.consensus.raft.clone(),
            Arc::clone(&self.agreement),
            &self.config.name,
        ))
    }

    /// What makes Kubernetes a source of the mesh.
    pub(super) fn observer(&self, client: &kube::Client, clients: Arc<AllClients>) -> Observer {
        let log = Arc::new(self.consensus.raft.clone());
        let metrics = ObserverMetrics::new(&self.metrics);
        Observer::new(client.clone(), log, clients, &self.config.name, metrics)
    }

    pub(super) async fn admin(
        &self,
        stage: &Stage,
        port: TcpListener,
        audit: &Audit,
        clients: Arc<AllClients>,
        authority: Authority,
    ) -> Result<(), Failure> {
        let (config, raft) = (&self.config, &self.consensus.raft);
        let rules = self.kubernetes.clone().map(ClusterRules::new);
        let rules = rules.map(|rules| Arc::new(rules) as Arc<dyn Rules>);
        let callers = Callers::new(&config.trust_domain, self.agreement.state(), rules);
        let families = Families {
            objects: Arc::new(MeshObjects::new(
                Arc::clone(&self.agreement),
                Arc::new(RaftReads(raft.clone())),
                config.name.clone(),
            )),
            cluster: Arc::new(Cluster::new(raft.clone(), &config.name)),
            clients: clients.clone(),
            authority,
        };
        let status = ClientStatusService::server(stage, callers.clone(), clients);
        let service = AdminService::server(stage, callers, families);
        let services = Services {
            admin: audit.watch("admin", service),
            client_status: audit.watch("admin", status),
        };
        let listening = Listening {
            port,
            tls: peer_ca::admin_server_config(&self.consensus.peer_tls),
            socket: config.admin_socket.clone(),
        };
        let served = admin::serve(stage, listening, services).await;
        served.map_err(|source| Failure::Refused {
            action: "use the local admin socket",
            source,
        })
    }
}

fn authority_settings(config: &Config, kubernetes: Option<kube::Client>) -> AuthoritySettings {
    let accounts = kubernetes.map(|client| Arc::new(Reviewer::new(client)) as Arc<dyn Accounts>);
    AuthoritySettings {
        controller: config.name.clone(),
        leaf_lifetime: Duration::from_secs(config.leaf_lifetime_seconds),
        renew_expired_for: Duration::from_secs(config.renew_expired_for_seconds),
        root: config.root.clone(),
        names: config
            .webhook
            .iter()
            .map(|one| one.service.clone())
            .collect(),
        accounts,
    }
}
