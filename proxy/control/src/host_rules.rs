//! Polls `maille-init watch` for the status of a host's redirection rules, which the proxy lacks
//! the privileges to read itself.

use proxy_core::config::Config;
use proxy_core::util::net;
use proxy_core::util::supervise::Tasks;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use xds_api::port_set::PortSet;
use xds_api::redirection::{RedirectionFault, STATUS_SOCKET};

/// The poll interval, and the timeout of each poll. Without a watcher, a poll is one failed
/// connect.
const INTERVAL: Duration = Duration::from_secs(2);
/// The failed polls after which a watcher counts as stopped. Its restart takes a second or two.
const MAX_FAILED_POLLS: u32 = 3;
/// How long a watcher may take for its first status. A registration without it opens the mesh
/// port, but must not wait until a predecessor's lease expires.
const FIRST_STATUS_WAIT: Duration = Duration::from_secs(6);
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
        tasks.spawn_until_stopped(poll(read_status, faults, ports));
    }
    HostRules {
        fault,
        redirected_ports,
    }
}

/// Why a poll has returned no status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PollError {
    NoWatcher,
    /// The watcher is starting or slow.
    NoStatus,
}

async fn poll<F: Future<Output = Result<String, PollError>>>(
    mut read_status: impl FnMut() -> F,
    faults: watch::Sender<Option<RedirectionFault>>,
    ports: watch::Sender<Option<PortSet>>,
) {
    let publish = |(fault, redirected)| {
        faults.send_if_modified(|it| std::mem::replace(it, fault) != fault);
        ports.send_if_modified(|it| it.replace(redirected) != *it);
    };
    // `None` until a watcher has responded: a host need not have one.
    let mut failed_polls: Option<u32> = None;
    let started = Instant::now();
    loop {
        let status = timeout(INTERVAL, read_status()).await;
        let status = status.unwrap_or(Err(PollError::NoStatus));
        if let Ok(status) = status {
            failed_polls = Some(0);
            publish(parse_status(&status));
        } else if let Some(count) = &mut failed_polls {
            *count = count.saturating_add(1);
            if *count == MAX_FAILED_POLLS {
                // The rules outlast their watcher, and the mesh port must not open meanwhile.
                let last = ports.borrow().clone().filter(|_| net::has_virtual_routes());
                publish((Some(RedirectionFault::Stopped), last.unwrap_or_default()));
            }
        } else if status == Err(PollError::NoWatcher) || started.elapsed() >= FIRST_STATUS_WAIT {
            publish((None, PortSet::default()));
        }
        sleep(INTERVAL).await;
    }
}

fn parse_status(status: &str) -> (Option<RedirectionFault>, PortSet) {
    let mut lines = status.lines();
    let fault = lines.next().and_then(RedirectionFault::from_name);
    let mut ports = || lines.next()?.parse::<PortSet>().ok();
    let redirected = ports().zip(ports());
    let redirected = redirected.map(|(ports, skipped)| ports.without(&skipped));
    (fault, redirected.unwrap_or_default())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_ports_wait_only_for_a_watcher_that_exists() {
        for (error, failures, expected) in [
            (PollError::NoWatcher, 1, ""),
            (PollError::NoStatus, 1, "8080"),
            (PollError::NoStatus, 10, ""),
        ] {
            let mut errors = std::iter::repeat_n(error, failures);
            let read =
                move || std::future::ready(errors.next().map_or(Ok("\n8080\n22".into()), Err));
            let (ports, mut published) = watch::channel(None);
            tokio::spawn(poll(read, watch::Sender::new(None), ports));
            let first = published.wait_for(Option::is_some).await;
            let first = first
                .ok()
                .and_then(|it| it.as_ref().map(PortSet::to_string));
            assert_eq!(first.as_deref(), Some(expected), "{error:?}");
        }
    }
}
