//! Starts the agent's parts, leaves first, and waits for the end.

use super::common::Common;
use super::shutdown::Signals;
use crate::agent::{self, Files, Loopback, Relay, Socket};
use crate::config::{AgentKind, Config};
use crate::drain::Drain;
use crate::net::Kept;
use crate::registration::Standing;
use crate::supervise::Readiness;
use crate::telemetry::LogLevel;
use anyhow::Context;
use std::net::SocketAddr;
use tokio::sync::watch;
use xds_api::maille::v1::Mesh;

/// From the first part to the last, and back. The program beside it keeps its own connections; nothing is drained here but
/// the registration. `envoy_admin`: where an Envoy says what it has counted.
pub(super) async fn serve(
    config: Config,
    envoy_admin: SocketAddr,
    log: LogLevel,
) -> anyhow::Result<()> {
    let signals = Signals::new().context("cannot install signal handlers")?;
    let readiness = Readiness::default();
    let certificate = readiness.wait_for("a certificate");
    let served = readiness.wait_for("the socket");
    let written = readiness.wait_for("the certificate's files");
    let envoy = (config.agent.kind == AgentKind::Envoy).then_some(envoy_admin);
    let common = Common::start_one(config, envoy, log, readiness)?;

    let settings = common.config.agent.clone();
    let member = common.members.first().cloned();
    let member = member.context("no workload is configured")?;
    let socket = match settings.abstract_socket() {
        Some(name) => Socket::bind_abstract(name),
        None => Socket::bind(&settings.socket),
    };
    let socket = socket?;
    let loopback = settings.port.map(Loopback::bind).transpose()?;
    common.start_dns(&Kept::default()).await?;
    common.tasks.spawn(member.clone().certified(certificate));
    let mesh = match settings.kind {
        AgentKind::Envoy => Mesh::Envoy,
        AgentKind::Grpc => Mesh::Grpc,
    };
    let metrics = common.metrics.clone();
    let parts = common.register(mesh, Drain::default());

    let standing = match parts.registrations.first() {
        Some(registration) => registration.standing(),
        // Of a pod Kubernetes says that it is there.
        None => watch::channel(Standing::Registered).1,
    };
    let identity = member.identity;
    let relay = Relay::new(
        member.controllers,
        identity.clone(),
        standing,
        &metrics,
        &parts.tasks,
    );
    let agent = agent::Settings {
        socket,
        loopback,
        identity,
        relay,
        files: settings.files.map(Files::new),
    };
    agent::start(agent, served, written, &parts.tasks);
    parts.run(signals).await
}
