//! Polls `maille-init watch` for the status of a host's redirection rules, which the proxy lacks
//! the privileges to read itself.

mod exposure;
mod saved_ports;
mod tracker;

use exposure::Exposure;
use proxy_core::config::{AgentKind, Config};
use proxy_core::util::net;
use proxy_core::util::supervise::Tasks;
use saved_ports::SavedPorts;
use std::net::IpAddr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracker::{PollError, StatusTracker};
use xds_api::envoy::config::core::v3::Node;
use xds_api::maille::v1::HostReport;
use xds_api::port_set::PortSet;
use xds_api::redirection::{RedirectionFault, RulesScope, STARTED_SOCKET, STATUS_SOCKET};

/// The poll interval, and the timeout of each poll. Without a watcher, a poll is one failed
/// connect.
const INTERVAL: Duration = Duration::from_secs(2);
/// Far longer than any status that the mesh can store.
const MAX_STATUS_BYTES: u64 = 16 * 1024;

/// What a host's proxy reports on its xDS stream.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct HostStatus {
    fault: Option<RedirectionFault>,
    report: HostReport,
}

impl HostStatus {
    /// Adds the status to a node.
    pub fn add_to(&self, node: &mut Node) {
        if let Some(fault) = self.fault {
            fault.add_to(node);
        }
        self.report.add_to(node);
    }
}

/// The status of a host's rules.
#[derive(Debug, Clone)]
pub struct HostRules {
    /// The status for the controllers.
    pub status: watch::Receiver<HostStatus>,
    /// The ports whose inbound connections all go to the proxy. `None` while unknown.
    pub redirected_ports: watch::Receiver<Option<PortSet>>,
    /// The ports that the options of `maille-init` redirect: none until the first poll, and all if
    /// there is no watcher.
    pub explicit_ports: watch::Receiver<PortSet>,
}

/// The task that polls, with the senders of [`HostRules`].
struct Poller {
    saved: SavedPorts,
    exposure: Exposure,
    /// An address of each virtual range.
    virtual_addresses: Vec<IpAddr>,
    status: watch::Sender<HostStatus>,
    redirected_ports: watch::Sender<Option<PortSet>>,
    explicit_ports: watch::Sender<PortSet>,
}

/// Starts polling, unless the workload is a pod or a gateway.
pub fn start(config: &Config, tasks: &Tasks) -> HostRules {
    let status = watch::Sender::default();
    let redirected_ports = watch::Sender::default();
    let explicit_ports = watch::Sender::default();
    let rules = HostRules {
        status: status.subscribe(),
        redirected_ports: redirected_ports.subscribe(),
        explicit_ports: explicit_ports.subscribe(),
    };
    if config.pod.is_none() && config.node.is_none() && config.gateway.is_none() {
        // A proxyless gRPC application enforces its policies itself.
        let proxied = match config.agent.kind {
            AgentKind::Envoy => &config.workload.ports[..],
            AgentKind::Grpc => &[],
        };
        let poller = Poller {
            saved: SavedPorts::load(&config.data_directory),
            exposure: Exposure::new(proxied.iter().map(|it| (it.port, it.application)).collect()),
            virtual_addresses: config.virtual_ranges.iter().map(|it| it.addr()).collect(),
            status,
            redirected_ports,
            explicit_ports,
        };
        tasks.spawn_until_stopped(poller.run());
    } else {
        explicit_ports.send_replace(PortSet::all());
    }
    rules
}

impl Poller {
    async fn run(mut self) {
        let mut tracker = StatusTracker::new(self.saved.ports().clone());
        let started = Instant::now();
        let mut is_announced = false;
        loop {
            is_announced = is_announced || announce_start().is_ok();
            let response = timeout(INTERVAL, read_status()).await;
            let response = response.unwrap_or(Err(PollError::NoStatus));
            if let Some(rules) =
                tracker.update(response, started.elapsed(), net::has_virtual_routes)
            {
                let explicit_ports = match &rules.scope {
                    Some(scope) => scope.explicit_ports.clone(),
                    None => PortSet::all(),
                };
                let status = HostStatus {
                    fault: rules.fault,
                    report: self.report(rules.scope),
                };
                publish(&self.status, status);
                publish(&self.explicit_ports, explicit_ports);
                publish(&self.redirected_ports, Some(rules.ports.clone()));
                self.saved.update(rules.ports).await;
            }
            sleep(INTERVAL).await;
        }
    }

    fn report(&mut self, scope: Option<RulesScope>) -> HostReport {
        if self.exposure.has_ports() {
            // A kernel that cannot list its listeners only makes the report shorter.
            let listeners = net::listen_addresses().unwrap_or_default();
            self.exposure.observe(&listeners, net::is_local);
        }
        let scope = scope.unwrap_or_else(|| self.unwatched_scope());
        let report = self.exposure.report(&scope);
        let ports = &report.loopback_ports;
        if !ports.is_empty() && *ports != self.status.borrow().report.loopback_ports {
            tracing::info!(
                ports,
                "the application listens only on loopback; to admit plaintext clients, set the port's `application`"
            );
        }
        report
    }

    /// Infers the scope of rules without a watcher from their routes, which do not show the ports.
    /// Only those of the pod mode have a loopback source.
    fn unwatched_scope(&self) -> RulesScope {
        if !net::has_virtual_routes() {
            return RulesScope::default();
        }
        let has_loopback_source = |address: &IpAddr| {
            address.is_ipv4() && net::source_address(*address).is_ok_and(|it| it.is_loopback())
        };
        RulesScope {
            covered_ports: PortSet::all(),
            explicit_ports: PortSet::all(),
            redirects_egress: self.virtual_addresses.iter().any(has_loopback_source),
        }
    }
}

/// Sends a value, but wakes the receivers only if it has changed.
fn publish<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|current| std::mem::replace(current, value) != *current);
}

/// Makes the watcher redirect the ports of the configuration that this process has accepted.
fn announce_start() -> std::io::Result<usize> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    let name = STARTED_SOCKET.trim_start_matches('\0');
    socket.send_to_addr(&[], &SocketAddr::from_abstract_name(name)?)
}

async fn read_status() -> Result<String, PollError> {
    let socket = UnixStream::connect(STATUS_SOCKET).await.ok();
    // Any user can bind an abstract name.
    let socket = socket.filter(|it| it.peer_cred().is_ok_and(|peer| peer.uid() == 0));
    let mut status = socket.ok_or(PollError::NoWatcher)?.take(MAX_STATUS_BYTES);
    let mut text = String::new();
    match status.read_to_string(&mut text).await {
        Ok(1..) => Ok(text),
        Ok(0) | Err(_) => Err(PollError::NoStatus),
    }
}
