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

pub use container::{ContainerProbes, ProbeFailure};
pub use envoy::behind_envoy;

use damping::HealthThresholds;
use probe::HealthCheckError;
use proxy_core::config::{HealthProbe, PortConfig};
use proxy_core::util::supervise::Tasks;
use std::collections::BTreeMap;
use std::iter;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::sync::watch;
use tracing::{info, warn};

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

/// The health of each port, by port number.
pub type PortHealth = BTreeMap<u16, Health>;

/// Starts each port's health check. Ports without one count as healthy. `addresses` holds the
/// workload's addresses.
pub fn start(
    ports: &[PortConfig],
    addresses: &watch::Sender<Vec<IpAddr>>,
    tasks: &Tasks,
) -> watch::Receiver<PortHealth> {
    let initial = |port: &PortConfig| match &port.health {
        Some(_) => (port.port, Health::Unknown),
        None => (port.port, Health::Healthy),
    };
    let (health, receiver) = watch::channel(ports.iter().map(initial).collect());
    for port in ports.iter().filter(|port| port.health.is_some()) {
        let monitoring = monitor(port.clone(), addresses.subscribe(), health.clone());
        tasks.spawn_vital_until_stopped("health", monitoring);
    }
    receiver
}

/// Returns the addresses at which a port's application may listen, the same that inbound traffic
/// uses.
fn probe_addresses(port: &PortConfig, addresses: &[IpAddr]) -> Vec<SocketAddr> {
    if let Some(configured) = port.application {
        return vec![configured];
    }
    let first = iter::once(Ipv4Addr::LOCALHOST.into());
    // An address that is only advertised, as behind NAT, would lead to the sidecar itself.
    let is_local = |ip: &IpAddr| std::net::UdpSocket::bind((*ip, 0)).is_ok();
    let ips = first.chain(addresses.iter().copied().filter(is_local));
    let ips = ips.chain([Ipv6Addr::LOCALHOST.into()]);
    ips.map(|ip| SocketAddr::new(ip, port.port)).collect()
}

/// Probes the first address that accepts a connection.
async fn run_probe(probe: &HealthProbe, targets: &[SocketAddr]) -> Result<(), HealthCheckError> {
    let [others @ .., last] = targets else {
        return Ok(());
    };
    for target in others {
        let result = probe_address(probe, *target).await;
        let Err(HealthCheckError::Io(_) | HealthCheckError::Connect(_)) = result else {
            return result;
        };
    }
    probe_address(probe, *last).await
}

async fn probe_address(probe: &HealthProbe, address: SocketAddr) -> Result<(), HealthCheckError> {
    match probe {
        HealthProbe::Tcp {} => probe::tcp(address).await,
        HealthProbe::Http { path } => probe::http(address, path).await,
        HealthProbe::Grpc { service } => grpc::check(address, service).await,
        HealthProbe::Exec { command } => exec::run(command).await,
    }
}

async fn monitor(
    port: PortConfig,
    addresses: watch::Receiver<Vec<IpAddr>>,
    health: watch::Sender<PortHealth>,
) {
    let Some(settings) = &port.health else { return };
    let mut damping = HealthThresholds::new(settings.healthy_after, settings.unhealthy_after);
    loop {
        // The host may get its address after the sidecar starts.
        let targets = probe_addresses(&port, &addresses.borrow());
        let probing = run_probe(&settings.probe, &targets);
        let outcome = tokio::time::timeout(settings.timeout, probing).await;
        let result = outcome.unwrap_or(Err(HealthCheckError::Timeout(settings.timeout)));
        let delay = match result {
            Ok(()) => settings.interval,
            Err(_) => settings.interval.min(MAX_UNHEALTHY_INTERVAL),
        };
        if let Some(state) = damping.record(result.is_ok()) {
            match result {
                Ok(()) => info!(port = port.port, "application is healthy"),
                Err(error) => {
                    warn!(port = port.port, places = ?targets, %error, "application is unhealthy");
                }
            }
            health.send_modify(|ports| {
                ports.insert(port.port, state);
            });
        }
        tokio::time::sleep(delay).await;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proxy_core::config::HealthCheck;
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
            }),
        }
    }

    /// Waits until the port has the expected health.
    async fn wait_for_health(receiver: &mut watch::Receiver<PortHealth>, expected: Health) {
        let limit = Duration::from_secs(20);
        let reached = receiver.wait_for(|ports| ports[&80] == expected);
        let reached = tokio::time::timeout(limit, reached).await;
        assert!(reached.is_ok(), "the port never became {expected:?}");
    }

    #[tokio::test]
    async fn exec_probe_runs_periodically() {
        let directory = tempfile::tempdir().unwrap();
        let marker = directory.path().join("up");
        let command = ["test", "-e", marker.to_str().unwrap()].map(str::to_owned);
        let port = port(&command, Duration::from_secs(5));
        let (tasks, _exits) = tasks();
        let mut receiver = start(&[port], &watch::Sender::default(), &tasks);
        assert_eq!(receiver.borrow()[&80], Health::Unknown);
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
        let result = run_probe(&HealthProbe::Tcp {}, &probe_addresses(&port, &[addresses])).await;
        assert!(result.is_ok(), "{result:?}");
        assert!(
            run_probe(&HealthProbe::Tcp {}, &probe_addresses(&port, &[]))
                .await
                .is_err()
        );
    }

    #[tokio::test]
    async fn hanging_command_is_unhealthy() {
        let command = ["sleep", "1000"].map(str::to_owned);
        let port = port(&command, Duration::from_millis(50));
        let (tasks, _exits) = tasks();
        wait_for_health(
            &mut start(&[port], &watch::Sender::default(), &tasks),
            Health::Unhealthy,
        )
        .await;
        tasks.stop().await;
    }
}
