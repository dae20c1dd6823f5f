//! Starts the agent's components in dependency order and runs until shutdown.

use super::common::Components;
use super::shutdown::Signals;
use super::workload::{workload_digest, xds_workload};
use crate::servers::agent;
use crate::servers::agent::{CertificateFiles, LoopbackListener, Relay, SharedCopy, StandIn};
use crate::servers::local_socket::LocalSocket;
use anyhow::Context;
use maille_process::logging::LogLevel;
use proxy_control::health::probe_addresses;
use proxy_control::registration::RegistrationState;
use proxy_core::config::{AgentKind, Config, ProxyConfig};
use proxy_core::util::drain::Drain;
use proxy_core::util::handover::Handover;
use proxy_core::util::supervise::Readiness;
use std::net::SocketAddr;
use tokio::sync::watch;
use xds_api::maille::v1::Mesh;

/// Runs the agent. The application handles its own connections, so only the registration is
/// drained. `envoy_admin` is where an Envoy serves its statistics.
pub(super) async fn serve(
    config: Config,
    envoy_admin: SocketAddr,
    log: LogLevel,
) -> anyhow::Result<()> {
    let signals = Signals::new().context("cannot install signal handlers")?;
    let readiness = Readiness::default();
    let certificate = readiness.wait_for("a certificate");
    let listening = readiness.wait_for("the socket");
    let files_written = readiness.wait_for("the certificate's files");
    let envoy = (config.agent.kind == AgentKind::Envoy).then_some(envoy_admin);
    let configs = ProxyConfig::Single(Box::new(config));
    let common = Components::start(configs, envoy, Handover::default(), log, readiness)?;

    let settings = common.config.agent.clone();
    let workload = common.workloads.first().cloned();
    let workload = workload.context("no workload is configured")?;
    let socket = match settings.abstract_socket() {
        Some(name) => LocalSocket::bind_abstract(name),
        None => LocalSocket::bind(&settings.socket),
    };
    let socket = socket.context("agent.socket")?;
    let loopback = settings.port.map(LoopbackListener::bind).transpose()?;
    common.start_dns(&Drain::default())?;
    let awaiting = workload.clone().await_certificate(certificate);
    common.tasks.spawn(awaiting);
    let mesh = match settings.kind {
        AgentKind::Envoy => Mesh::Envoy,
        AgentKind::Grpc => Mesh::Grpc,
    };
    let metrics = common.metrics.clone();
    let running = common.register(mesh, Drain::default());

    let registration_state = match running.registrations.first() {
        Some(registration) => registration.state(),
        // Kubernetes registers pods.
        None => watch::channel(RegistrationState::Registered).1,
    };
    let config = &workload.config;
    let copy = SharedCopy::start(&config.data_directory, copy_owner(config), &running.tasks);
    let stand_in = StandIn {
        copy: copy.clone(),
        kind: settings.kind,
        workload: xds_workload(config),
        listeners: client_listeners(config),
        controllers: workload.controllers.clone(),
        identity: workload.identity.clone(),
        registration: registration_state.clone(),
    };
    let identity = workload.identity;
    let relay = Relay::new(
        workload.controllers,
        identity.clone(),
        registration_state,
        copy,
        workload.xds.status(),
        &metrics,
        &running.tasks,
    );
    let agent = agent::AgentSettings {
        socket,
        loopback,
        identity,
        relay,
        stand_in,
        files: settings.files.map(CertificateFiles::new),
    };
    agent::start(agent, listening, files_written, &running.tasks);
    running.run(signals).await
}

/// Describes whatever selects the configuration of the Envoy or the gRPC app.
fn copy_owner(config: &Config) -> String {
    let digest = workload_digest(config).map(|digest| hex::encode(digest.as_bytes()));
    let kind = match config.agent.kind {
        AgentKind::Envoy => "envoy",
        AgentKind::Grpc => "grpc",
    };
    format!(
        "{} {kind} {}",
        config.workload.node(),
        digest.unwrap_or_default()
    )
}

/// Returns the addresses at which the Envoy or the gRPC app listens while it runs.
fn client_listeners(config: &Config) -> Vec<SocketAddr> {
    let workload = &config.workload;
    match config.agent.kind {
        AgentKind::Envoy => config.listen.mesh.iter().map(|bind| bind.address).collect(),
        AgentKind::Grpc => {
            let ports = workload.ports.iter();
            ports
                .flat_map(|port| probe_addresses(port, &workload.addresses))
                .collect()
        }
    }
}
