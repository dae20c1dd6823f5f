//! A controller's life: ports, disk, cluster, authority, services; and back in reverse.

use std::sync::Arc;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tonic::service::Routes;
use tracing::{error, info, warn};

use super::components::Ground;
use super::consensus;
use super::gauges::Gauges;
use super::ports::Ports;
use super::shutdown::Departure;
use super::signals::Signals;
use super::{Engine, Failure, hardening, mesh_port, rebalance, secrets, signals, webhook};
use crate::audit::Audit;
use crate::config::Config;
use crate::health::{self, Readiness};
use crate::identity::{IdentityService, ServerTls};
use crate::k8s;
use crate::peer_ca::Secrets;
use crate::supervise::Supervisor;
use crate::telemetry::{self, Metrics};

/// Runs a controller until it is told to stop.
pub(super) fn run(config: Config, engine: Engine) -> Result<(), Failure> {
    telemetry::start_log(&config.log.level, config.log.format)?;
    hardening::apply();
    raise_open_files();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .thread_name("controller")
        .enable_all()
        .build()
        .map_err(Failure::Runtime)?;
    let secrets = runtime.block_on(secrets::secrets(&config))?;
    check_trust_domain(&config, &secrets)?;
    runtime.block_on(live(config, engine, secrets))
}

/// Each sidecar's stream takes a descriptor, and container runtimes leave a process at 1,024 until it asks for more.
fn raise_open_files() {
    let now = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: now.maximum,
        maximum: now.maximum,
    };
    if let Err(failure) = setrlimit(Resource::Nofile, raised) {
        warn!(%failure, limit = ?now.current, "cannot raise the open file limit");
    }
}

pub(super) fn check_trust_domain(config: &Config, secrets: &Secrets) -> Result<(), Failure> {
    if config.trust_domain == secrets.trust_domain() {
        return Ok(());
    }
    Err(Failure::TrustDomain {
        configured: config.trust_domain.clone(),
        made: secrets.trust_domain().to_owned(),
        secrets: config.secrets.clone(),
    })
}

async fn live(config: Config, engine: Engine, secrets: Secrets) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    let mut supervisor = Supervisor::new();
    let started = tokio::select! {
        started = start(&mut supervisor, config, engine, secrets) => started.map(Some),
        () = signals.told() => Ok(None),
    };
    let ended = match &started {
        Ok(Some(_)) => signals.wait(&mut supervisor).await,
        Ok(None) | Err(_) => Ok(()),
    };
    if let Err(failure) = &ended {
        error!(%failure, "stopping");
    }
    let departure = started.as_ref().ok().and_then(Option::as_ref);
    let stopping = stop(supervisor, departure);
    tokio::select! {
        () = stopping => info!("stopped"),
        () = signals::again() => info!("received a second signal; exiting immediately"),
    }
    started.map(drop).and(ended)
}

/// First the others, so that no write waits for an election; then every stage, the latest first; then the log.
async fn stop(supervisor: Supervisor, departure: Option<&Departure>) {
    if let Some(departure) = departure {
        departure.prepare().await;
    }
    supervisor.stop().await;
    if let Some(departure) = departure {
        departure.raft.stop(true).await;
    }
}

/// Each part in its stage, after all that it needs.
async fn start(
    supervisor: &mut Supervisor,
    config: Config,
    engine: Engine,
    secrets: Secrets,
) -> Result<Departure, Failure> {
    let ports = Ports::take(&config)?;
    let injector = webhook::injector(&config)?;
    let (metrics, ready) = (Metrics::new(), Readiness::default());
    let starting = ready.wait_for("the controller is starting");
    let stage = supervisor.stage("health");
    health::serve(&stage, ports.health, ready.clone(), metrics.clone());

    let consensus = consensus::start(supervisor, &config, engine, &secrets, ports.peers).await?;
    let raft = consensus.raft.clone();
    let gauges = Gauges(raft.clone());
    metrics.register(|registry| registry.register_collector(Box::new(gauges)));
    let kubernetes = match &config.kubernetes {
        Some(settings) => Some(k8s::connect(settings.kubeconfig.as_deref()).await?),
        None => None,
    };
    let departure = Departure::new(raft.clone(), &config, kubernetes.clone());
    let ground = Ground {
        config,
        metrics,
        ready,
        consensus,
        agreement: Arc::new(raft.clone()),
        kubernetes,
    };
    let config = &ground.config;

    let stage = supervisor.stage("identity");
    let tls = ServerTls::new();
    let authority = ground.authority(&stage, secrets.into_kek(), &tls);
    let cut_off = ground.watch(&stage, &authority);

    let (leases, registration) = ground.registration(&supervisor.stage("registration"));

    let audit = Audit::new(&ground.metrics);
    let stage = supervisor.stage("xds");
    let (xds, loads) = ground.xds(&stage, &authority, leases);
    let few = config.move_streams_above;
    rebalance::watch(&stage, xds.clone(), raft, few, cut_off);
    let identity = IdentityService::server(authority.clone(), config.secrets.clone());
    let others = Routes::new(loads.server()).add_service(identity);
    let services = xds.before(others.add_service(registration));
    let metrics = &ground.metrics;
    mesh_port::serve(
        &stage,
        ports.xds,
        tls.config(),
        config,
        &audit,
        metrics,
        services,
    );
    let clients = ground.clients(xds, loads);
    authority.keep_roots(&stage, Arc::clone(&clients) as _);

    if let Some(client) = &ground.kubernetes {
        let stage = supervisor.stage("kubernetes");
        ground.observer(client, Arc::clone(&clients)).start(&stage);
        if let (Some(listener), Some(injector)) = (ports.webhook, injector) {
            ground.webhook(&stage, client, listener, injector, &tls);
        }
    }

    let stage = supervisor.stage("admin");
    let admin = ground.admin(&stage, ports.admin, &audit, clients, authority);
    admin.await?;
    info!(
        name = config.name,
        version = env!("CARGO_PKG_VERSION"),
        "started"
    );
    drop(starting);
    Ok(departure)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_controller_opens_as_many_files_as_it_may() {
        let maximum = getrlimit(Resource::Nofile).maximum;
        let lower = Rlimit {
            current: maximum.map(|most| most - 1),
            maximum,
        };
        setrlimit(Resource::Nofile, lower).unwrap();
        raise_open_files();
        assert_eq!(getrlimit(Resource::Nofile).current, maximum);
    }
}
