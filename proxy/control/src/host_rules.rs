//! Polls `maille-init watch` for the status of a host's redirection rules, which the proxy lacks
//! the privileges to read itself.

mod saved_ports;
mod tracker;

use proxy_core::config::Config;
use proxy_core::util::net;
use proxy_core::util::supervise::Tasks;
use saved_ports::SavedPorts;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracker::{PollError, RulesStatus, StatusTracker};
use xds_api::port_set::PortSet;
use xds_api::redirection::{RedirectionFault, STATUS_SOCKET};

/// The poll interval, and the timeout of each poll. Without a watcher, a poll is one failed
/// connect.
const INTERVAL: Duration = Duration::from_secs(2);
/// Far longer than any status that the mesh can store.
const MAX_STATUS_BYTES: u64 = 16 * 1024;

/// The status of a host's rules.
#[derive(Debug, Clone)]
pub struct HostRules {
    /// The current fault.
    pub fault: watch::Receiver<Option<RedirectionFault>>,
    /// The ports whose inbound connections all go to the proxy. `None` while unknown.
    pub redirected_ports: watch::Receiver<Option<PortSet>>,
}

/// Starts polling, unless the workload is a pod or a gateway.
pub fn start(config: &Config, tasks: &Tasks) -> HostRules {
    let (faults, fault) = watch::channel(None);
    let (ports, redirected_ports) = watch::channel(None);
    if config.pod.is_none() && config.node.is_none() && config.gateway.is_none() {
        let saved = SavedPorts::load(&config.data_directory);
        tasks.spawn_until_stopped(poll(saved, faults, ports));
    }
    HostRules {
        fault,
        redirected_ports,
    }
}

async fn poll(
    mut saved: SavedPorts,
    faults: watch::Sender<Option<RedirectionFault>>,
    published: watch::Sender<Option<PortSet>>,
) {
    let mut tracker = StatusTracker::new(saved.ports().clone());
    let started = Instant::now();
    loop {
        let response = timeout(INTERVAL, read_status()).await;
        let response = response.unwrap_or(Err(PollError::NoStatus));
        let status = tracker.update(response, started.elapsed(), net::has_virtual_routes);
        if let Some(RulesStatus { fault, ports }) = status {
            faults.send_if_modified(|it| std::mem::replace(it, fault) != fault);
            published.send_if_modified(|it| it.replace(ports.clone()) != *it);
            saved.update(ports).await;
        }
        sleep(INTERVAL).await;
    }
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
