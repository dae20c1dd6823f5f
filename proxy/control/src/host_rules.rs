//! Polls `maille-init watch` for the status of a host's redirection rules, which the proxy lacks
//! the privileges to read itself.

use proxy_core::config::Config;
use proxy_core::util::supervise::Tasks;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use xds_api::redirection::{RedirectionFault, STATUS_SOCKET};

/// The poll interval, and the timeout of each poll. Without a watcher, a poll is one failed
/// connect.
const INTERVAL: Duration = Duration::from_secs(2);
/// The failed polls after which a watcher counts as stopped. Its restart takes a second or two.
const MAX_FAILED_POLLS: u32 = 3;
/// Longer than the name of any fault.
const MAX_STATUS_BYTES: u64 = 64;

/// Starts polling, unless the workload is a pod or a gateway. Returns the current fault.
pub fn start(config: &Config, tasks: &Tasks) -> watch::Receiver<Option<RedirectionFault>> {
    let (sender, receiver) = watch::channel(None);
    if config.pod.is_none() && config.node.is_none() && config.gateway.is_none() {
        tasks.spawn_until_stopped(poll(sender));
    }
    receiver
}

async fn poll(sender: watch::Sender<Option<RedirectionFault>>) {
    let publish = |fault| sender.send_if_modified(|it| std::mem::replace(it, fault) != fault);
    // `None` until a watcher has responded: a host need not have one.
    let mut failed_polls: Option<u32> = None;
    loop {
        if let Ok(Some(name)) = timeout(INTERVAL, read_status()).await {
            failed_polls = Some(0);
            publish(RedirectionFault::from_name(&name));
        } else if let Some(count) = &mut failed_polls {
            *count = count.saturating_add(1);
            if *count == MAX_FAILED_POLLS {
                publish(Some(RedirectionFault::Stopped));
            }
        }
        sleep(INTERVAL).await;
    }
}

async fn read_status() -> Option<String> {
    let socket = UnixStream::connect(STATUS_SOCKET).await.ok()?;
    // Any user can bind an abstract name.
    socket.peer_cred().ok().filter(|peer| peer.uid() == 0)?;
    let mut name = String::new();
    let mut status = socket.take(MAX_STATUS_BYTES);
    status.read_to_string(&mut name).await.ok()?;
    Some(name)
}
