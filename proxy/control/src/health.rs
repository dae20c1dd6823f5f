//! Active health checks: each application port is probed periodically, and consecutive results
//! decide its health. In a pod the kubelet decides, and probes through `container`.

mod container;
mod damping;
mod envoy;
mod exec;
mod grpc;
mod kubelet;
mod probe;
mod targets;
mod transport;

pub use container::{ContainerProbes, ProbeFailure};
pub use envoy::{behind_envoy, is_listening};

use crate::identity::Identity;
use damping::HealthThresholds;
use probe::HealthCheckError;
use proxy_core::config::{HealthCheck, HealthProbe, PortConfig};
use proxy_core::util::supervise::Tasks;
use std::collections::{BTreeMap, HashSet};
use std::iter;
use std::mem::discriminant;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::sync::watch;
use tracing::{info, warn};
use transport::Transport;

/// The maximum interval after a failed check. Probes are cheap, and recovery should be noticed
/// fast.
const MAX_UNHEALTHY_INTERVAL: Duration = Duration::from_secs(1);

/// A port's health, as reported to the control plane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// Not checked yet. The port gets no traffic.
    Unknown,
    Healthy,
    Unhealthy,
}

/// A port's health, with the reason why it was last unhealthy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PortStatus {
    pub health: Health,
    /// Empty if the port has never been unhealthy.
    pub last_failure: String,
}

impl From<Health> for PortStatus {
    fn from(health: Health) -> Self {
        Self {
            health,
            last_failure: String::new(),
        }
    }
}

/// The health of each port, by port number.
pub type PortHealth = BTreeMap<u16, PortStatus>;

/// Starts each port's health check. Ports without one count as healthy. `addresses` holds the
/// workload's addresses, and `grpc_server` its identity if it is a proxyless gRPC app.
pub fn start(
    ports: &[PortConfig],
    addresses: &watch::Sender<Vec<IpAddr>>,
    grpc_server: Option<&Identity>,
    tasks: &Tasks,
) -> watch::Receiver<PortHealth> {
    let initial = |port: &PortConfig| match &port.health {
        Some(_) => (port.port, Health::Unknown.into()),
        None => (port.port, Health::Healthy.into()),
    };
    let (health, receiver) = watch::channel(ports.iter().map(initial).collect());
    for port in ports {
        let Some(settings) = port.health.clone() else {
            continue;
        };
        let monitor = Monitor {
            transport: transport(port.port, &settings, grpc_server),
            port: port.clone(),
            settings,
            addresses: addresses.subscribe(),
            health: health.clone(),
        };
        tasks.spawn_vital_until_stopped("health", monitor.run());
    }
    receiver
}

/// Returns the addresses at which a port's application may listen, the same that inbound traffic
/// uses.
pub fn probe_addresses(port: &PortConfig, addresses: &[IpAddr]) -> Vec<SocketAddr> {
    let other = port.health.as_ref().and_then(|check| check.port);
    if let Some(configured) = port.application {
        return vec![SocketAddr::new(
            configured.ip(),
            other.unwrap_or(configured.port()),
        )];
    }
    let first = iter::once(Ipv4Addr::LOCALHOST.into());
    // An address that is only advertised, as behind NAT, would lead to the sidecar itself.
    let is_local = |ip: &IpAddr| std::net::UdpSocket::bind((*ip, 0)).is_ok();
    let ips = first.chain(addresses.iter().copied().filter(is_local));
    let ips = ips.chain([Ipv6Addr::LOCALHOST.into()]);
    ips.map(|ip| SocketAddr::new(ip, other.unwrap_or(port.port)))
        .collect()
}

/// The task that checks one port.
struct Monitor {
    port: PortConfig,
    settings: HealthCheck,
    transport: Transport,
    addresses: watch::Receiver<Vec<IpAddr>>,
    health: watch::Sender<PortHealth>,
}

impl Monitor {
    async fn run(self) {
        let (settings, port) = (&self.settings, self.port.port);
        let mut damping = HealthThresholds::new(settings.healthy_after, settings.unhealthy_after);
        let mut health = Health::Unknown;
        // The kinds of failure since the last change. Each report is a write to the Raft log, so
        // a failure is reported once for its kind, whatever its text.
        let mut reported = HashSet::new();
        loop {
            // The host may get its address after the sidecar starts.
            let targets = probe_addresses(&self.port, &self.addresses.borrow());
            let outcome = tokio::time::timeout(settings.timeout, self.probe(&targets)).await;
            let result = outcome.unwrap_or(Err(HealthCheckError::Timeout(settings.timeout)));
            let changed = damping.record(result.is_ok());
            if let Some(new) = changed {
                health = new;
                reported.clear();
            }
            match &result {
                Ok(()) if changed.is_some() => {
                    info!(port, "application is healthy");
                    self.publish(health, None);
                }
                Err(error)
                    if health == Health::Unhealthy && reported.insert(discriminant(error)) =>
                {
                    warn!(port, places = ?targets, %error, "application is unhealthy");
                    self.publish(health, Some(error));
                }
                Ok(()) | Err(_) => {}
            }
            let delay = match result {
                Ok(()) => settings.interval,
                Err(_) => settings.interval.min(MAX_UNHEALTHY_INTERVAL),
            };
            tokio::time::sleep(delay).await;
        }
    }

    fn publish(&self, health: Health, failure: Option<&HealthCheckError>) {
        self.health.send_modify(|ports| {
            let status = ports.entry(self.port.port).or_insert(health.into());
            status.health = health;
            if let Some(failure) = failure {
                status.last_failure = failure.to_string();
            }
        });
    }

    /// Probes the first address that accepts a connection.
    async fn probe(&self, targets: &[SocketAddr]) -> Result<(), HealthCheckError> {
        let [others @ .., last] = targets else {
            return Ok(());
        };
        for target in others {
            let result = self.probe_address(*target).await;
            let Err(HealthCheckError::Io(_) | HealthCheckError::Connect(_)) = result else {
                return result;
            };
        }
        self.probe_address(*last).await
    }

    async fn probe_address(&self, address: SocketAddr) -> Result<(), HealthCheckError> {
        match &self.settings.probe {
            HealthProbe::Tcp {} => self.transport.connect(address, b"").await.map(drop),
            HealthProbe::Http { path, host } => {
                let stream = self.transport.connect(address, b"http/1.1").await?;
                let host = host.clone().unwrap_or_else(|| address.to_string());
                probe::http(stream, &host, path).await
            }
            HealthProbe::Grpc { service } => grpc::check(address, &self.transport, service).await,
            HealthProbe::Exec { command } => exec::run(command).await,
        }
    }
}

/// `grpc_server` is the workload's identity if the application is a proxyless gRPC server.
fn transport(port: u16, check: &HealthCheck, grpc_server: Option<&Identity>) -> Transport {
    let is_on_mesh_port = check.port.is_none_or(|other| other == port);
    match (&check.probe, grpc_server) {
        (HealthProbe::Grpc { .. }, Some(identity)) if is_on_mesh_port => {
            Transport::Mesh(identity.clone())
        }
        _ if !check.tls => Transport::Plaintext,
        (
            HealthProbe::Http {
                host: Some(host), ..
            },
            _,
        ) => {
            let authority = host.parse::<http::uri::Authority>().ok();
            Transport::Tls(authority.map(|it| it.host().trim_matches(['[', ']']).to_owned()))
        }
        _ => Transport::Tls(None),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proxy_core::testing::free_address;
    use proxy_core::util::supervise::tasks;

    /// Returns a port with an exec health check.
    fn port(command: &[String], timeout: Duration) -> PortConfig {
        PortConfig {
            name: String::new(),
            port: 80,
            protocol: proxy_core::config::ProtocolSetting::Detect,
            application: None,
            health: Some(HealthCheck {
                probe: HealthProbe::Exec {
                    command: command.to_vec(),
                },
                interval: Duration::from_millis(20),
                timeout,
                healthy_after: 1,
                unhealthy_after: 2,
                port: None,
                tls: false,
            }),
        }
    }

    /// Waits until the port has the expected health.
    async fn wait_for_health(receiver: &mut watch::Receiver<PortHealth>, expected: Health) {
        let limit = Duration::from_secs(20);
        let reached = receiver.wait_for(|ports| ports[&80].health == expected);
        let reached = tokio::time::timeout(limit, reached).await;
        assert!(reached.is_ok(), "the port never became {expected:?}");
    }

    async fn first_result(port: &PortConfig, addresses: &[IpAddr]) -> PortStatus {
        let (tasks, _exits) = tasks();
        let addresses = watch::Sender::new(addresses.to_vec());
        let mut receiver = start(std::slice::from_ref(port), &addresses, None, &tasks);
        let checked = receiver.wait_for(|ports| ports[&port.port].health != Health::Unknown);
        let status = checked.await.unwrap()[&port.port].clone();
        tasks.stop().await;
        status
    }

    #[tokio::test]
    async fn exec_probe_runs_periodically() {
        let directory = tempfile::tempdir().unwrap();
        let marker = directory.path().join("up");
        let command = ["test", "-e", marker.to_str().unwrap()].map(str::to_owned);
        let port = port(&command, Duration::from_secs(5));
        let (tasks, _exits) = tasks();
        let mut receiver = start(&[port], &watch::Sender::default(), None, &tasks);
        assert_eq!(receiver.borrow()[&80].health, Health::Unknown);
        wait_for_health(&mut receiver, Health::Unhealthy).await;
        std::fs::write(&marker, "").unwrap();
        wait_for_health(&mut receiver, Health::Healthy).await;
        std::fs::remove_file(&marker).unwrap();
        wait_for_health(&mut receiver, Health::Unhealthy).await;
        tasks.stop().await;
    }

    #[tokio::test]
    async fn application_may_listen_only_on_the_host_address() {
        let addresses = Ipv4Addr::new(127, 0, 0, 2).into();
        let mut port = port(&[], Duration::from_secs(5));
        port.port = free_address().port();
        let _listener = std::net::TcpListener::bind((addresses, port.port)).unwrap();
        port.health.as_mut().unwrap().probe = HealthProbe::Tcp {};
        assert_eq!(
            first_result(&port, &[addresses]).await,
            Health::Healthy.into()
        );
        assert_eq!(first_result(&port, &[]).await.health, Health::Unhealthy);
    }

    #[tokio::test]
    async fn hanging_command_is_unhealthy() {
        let command = ["sleep", "1000"].map(str::to_owned);
        let port = port(&command, Duration::from_millis(50));
        let (tasks, _exits) = tasks();
        wait_for_health(
            &mut start(&[port], &watch::Sender::default(), None, &tasks),
            Health::Unhealthy,
        )
        .await;
        tasks.stop().await;
    }
}
