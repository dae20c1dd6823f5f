//! The Envoy before the application: where it is gone nobody reaches a port, however well the application does.

use super::{Health, PortHealth};
use crate::supervise::Tasks;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

/// From one look to the next, and for one. Who is asked on the own host answers at once, or is busy.
const LOOK: Duration = Duration::from_secs(1);

/// The ports' health as callers find it: none serves once the Envoy that has listened at these places does not any more. One that was never seen is not judged.
pub fn behind_envoy(
    places: Vec<SocketAddr>,
    mut application: watch::Receiver<PortHealth>,
    tasks: &Tasks,
) -> watch::Receiver<PortHealth> {
    let initial = application.borrow_and_update().clone();
    let (health, receiver) = watch::channel(initial);
    let stopping = tasks.stopping();
    tasks.vital("Envoy health check", async move {
        tokio::select! {
            () = stopping.cancelled() => {}
            () = keep(places, application, health) => {}
        }
    });
    receiver
}

async fn keep(
    places: Vec<SocketAddr>,
    mut application: watch::Receiver<PortHealth>,
    health: watch::Sender<PortHealth>,
) {
    let (mut was_there, mut is_gone) = (false, false);
    loop {
        let listens = listens(&places).await;
        was_there |= listens;
        let was_gone = std::mem::replace(&mut is_gone, was_there && !listens);
        match (was_gone, is_gone) {
            (false, true) => warn!(
                ?places,
                "Envoy stopped listening; marking the workload unhealthy"
            ),
            (true, false) => info!(?places, "Envoy is listening again"),
            _ => {}
        }
        let mut now = application.borrow_and_update().clone();
        if is_gone {
            now.values_mut().for_each(|one| *one = Health::Unhealthy);
        }
        health.send_if_modified(|told| {
            let is_new = *told != now;
            *told = now;
            is_new
        });
        tokio::select! {
            () = sleep(LOOK) => {}
            Ok(()) = application.changed() => {}
        }
    }
}

/// Whether anybody does at one of these. Who is slow to answer is there.
async fn listens(places: &[SocketAddr]) -> bool {
    for place in places {
        let asked = timeout(LOOK, TcpStream::connect(place)).await;
        if !matches!(asked, Ok(Err(_))) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::supervise::tasks;
    use crate::testing::pair::free;
    use tokio::net::TcpListener;

    /// Waits until this is said of the one port.
    async fn until(seen: &mut watch::Receiver<PortHealth>, expected: Health) {
        let told = seen.wait_for(|all| all[&80] == expected);
        let told = timeout(Duration::from_secs(20), told).await;
        assert!(told.is_ok(), "never {expected:?}");
    }

    #[tokio::test]
    async fn no_port_serves_while_its_envoy_is_gone() {
        let envoy = free();
        let (application, told) = watch::channel(PortHealth::from([(80, Health::Unknown)]));
        let (tasks, _endings) = tasks();
        let mut seen = behind_envoy(vec![envoy], told, &tasks);
        application.send_replace(PortHealth::from([(80, Health::Healthy)]));
        until(&mut seen, Health::Healthy).await;
        let listener = TcpListener::bind(envoy).await.unwrap();
        listener.accept().await.unwrap();
        drop(listener);
        until(&mut seen, Health::Unhealthy).await;
        let _listener = TcpListener::bind(envoy).await.unwrap();
        until(&mut seen, Health::Healthy).await;
        tasks.stop().await;
    }
}
