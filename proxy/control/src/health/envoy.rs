//! Health check of the workload's Envoy. If it is down, no port is reachable, however healthy the
//! application is.

use super::{Health, PortHealth};
use proxy_core::util::supervise::Tasks;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

/// The interval between checks, and the timeout of one. A local Envoy responds immediately unless
/// busy.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the ports' health as clients see it: all are unhealthy once Envoy stops listening at
/// `addresses`. An Envoy that has never listened does not count as down.
pub fn behind_envoy(
    addresses: Vec<SocketAddr>,
    mut application: watch::Receiver<PortHealth>,
    tasks: &Tasks,
) -> watch::Receiver<PortHealth> {
    let initial = application.borrow_and_update().clone();
    let (health, receiver) = watch::channel(initial);
    let monitoring = monitor(addresses, application, health);
    tasks.spawn_vital_until_stopped("Envoy health check", monitoring);
    receiver
}

async fn monitor(
    addresses: Vec<SocketAddr>,
    mut application: watch::Receiver<PortHealth>,
    health: watch::Sender<PortHealth>,
) {
    let (mut was_seen, mut is_gone) = (false, false);
    loop {
        let listening = is_listening(&addresses).await;
        was_seen |= listening;
        let was_gone = std::mem::replace(&mut is_gone, was_seen && !listening);
        match (was_gone, is_gone) {
            (false, true) => warn!(
                places = ?addresses,
                "Envoy stopped listening; marking the workload unhealthy"
            ),
            (true, false) => info!(places = ?addresses, "Envoy is listening again"),
            _ => {}
        }
        let mut current = application.borrow_and_update().clone();
        if is_gone {
            for port in current.values_mut() {
                port.health = Health::Unhealthy;
                port.last_failure = "Envoy has stopped listening".to_owned();
            }
        }
        health.send_if_modified(|published| {
            let is_new = *published != current;
            *published = current;
            is_new
        });
        tokio::select! {
            () = sleep(CHECK_INTERVAL) => {}
            Ok(()) = application.changed() => {}
        }
    }
}

/// Returns whether any address has a listener. A slow connect counts as listening.
pub async fn is_listening(addresses: &[SocketAddr]) -> bool {
    for address in addresses {
        let result = timeout(CHECK_INTERVAL, TcpStream::connect(address)).await;
        if !matches!(result, Ok(Err(_))) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proxy_core::testing::free_address;
    use proxy_core::util::supervise::tasks;
    use tokio::net::TcpListener;

    /// Waits until the only port has the expected health.
    async fn wait_for_health(receiver: &mut watch::Receiver<PortHealth>, expected: Health) {
        let reached = receiver.wait_for(|ports| ports[&80].health == expected);
        let reached = timeout(Duration::from_secs(20), reached).await;
        assert!(reached.is_ok(), "the port never became {expected:?}");
    }

    #[tokio::test]
    async fn all_ports_are_unhealthy_while_envoy_is_down() {
        let envoy = free_address();
        let (application, application_health) =
            watch::channel(PortHealth::from([(80, Health::Unknown.into())]));
        let (tasks, _exits) = tasks();
        let mut receiver = behind_envoy(vec![envoy], application_health, &tasks);
        application.send_replace(PortHealth::from([(80, Health::Healthy.into())]));
        wait_for_health(&mut receiver, Health::Healthy).await;
        let listener = TcpListener::bind(envoy).await.unwrap();
        listener.accept().await.unwrap();
        drop(listener);
        wait_for_health(&mut receiver, Health::Unhealthy).await;
        let _listener = TcpListener::bind(envoy).await.unwrap();
        wait_for_health(&mut receiver, Health::Healthy).await;
        tasks.stop().await;
    }
}
