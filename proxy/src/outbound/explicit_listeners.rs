//! Explicit listeners: opened and closed as the control plane says.

use super::Outbound;
use crate::net;
use crate::snapshot::Upstream;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::{CancellationToken, DropGuard};

/// How soon an address that is in use is tried again.
const RETRY: Duration = Duration::from_secs(1);

/// An open one: it closes when this is dropped.
struct Open {
    target: watch::Sender<Arc<str>>,
    _closing: DropGuard,
}

impl Outbound {
    /// Keeps explicit listeners as the snapshot has them. With `shared` each worker has its own
    /// socket on the same address. `ready` hears when those of the first snapshot are open.
    pub async fn follow_upstreams(self: Arc<Self>, shared: bool, ready: oneshot::Sender<()>) {
        let mut ready = Some(ready);
        let mut snapshots = self.shared.directory.snapshots().clone();
        let worker = self.shared.directory.upstreams().worker();
        let mut open: HashMap<SocketAddr, Open> = HashMap::new();
        loop {
            let inbound = snapshots.borrow_and_update().inbound.clone();
            let wanted = inbound
                .as_ref()
                .map(|inbound| inbound.upstreams.as_slice())
                .unwrap_or_default();
            open.retain(|listen, _| wanted.iter().any(|upstream| upstream.listen == *listen));
            let mut shut = Vec::new();
            for upstream in wanted {
                if let Some(one) = open.get(&upstream.listen) {
                    // It stays open: whoever connects between two listeners is refused.
                    one.target.send_replace(upstream.target.clone());
                    continue;
                }
                match self.clone().listen(upstream, shared) {
                    Ok(one) => drop(open.insert(upstream.listen, one)),
                    Err(error) => {
                        shut.push(format!("cannot listen on {}: {error}", upstream.listen));
                        let target = &*upstream.target;
                        tracing::warn!(%error, listen = %upstream.listen, target, "cannot open an explicit listener; retrying");
                    }
                }
            }
            worker.tell(inbound.as_ref(), &shut);
            if inbound.is_some()
                && shut.is_empty()
                && let Some(ready) = ready.take()
            {
                // Nobody waits any more where the process is ending.
                ready.send(()).ok();
            }
            tokio::select! {
                changed = snapshots.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(RETRY), if !shut.is_empty() => {}
            }
        }
    }

    /// Opens one. Connections that it has accepted go on after its end.
    fn listen(self: Arc<Self>, upstream: &Upstream, shared: bool) -> std::io::Result<Open> {
        // Workers share addresses, and the kernel would spread one workload's connections over another's listener.
        let held = match &self.settings.gate {
            Some((gate, own)) => Some(gate.hold(*own, upstream.listen)?),
            None => None,
        };
        let listener = net::listen(upstream.listen, shared)?;
        let closing = CancellationToken::new();
        let (target, now) = watch::channel(upstream.target.clone());
        let (outbound, closed) = (self.clone(), closing.clone());
        self.shared.tasks.spawn(async move {
            let serve = |stream, _| {
                outbound
                    .clone()
                    .serve_explicit(stream, now.borrow().clone())
            };
            let (tasks, drain) = (outbound.shared.tasks.clone(), outbound.shared.drain.clone());
            let accepting = crate::shared::accept_all(tasks, drain, listener, serve);
            tokio::select! {
                () = accepting => {}
                () = closed.cancelled() => {}
            }
            drop(held);
        });
        Ok(Open {
            target,
            _closing: closing.drop_guard(),
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::fakes::eventually;
    use crate::outbound::Settings;
    use crate::snapshot::Protocol;
    use crate::testing::Authority;
    use crate::testing::pair::{Proxy, called, free};
    use futures_util::FutureExt;
    use tokio::time::{Instant, timeout};

    #[tokio::test]
    async fn an_address_that_is_in_use_is_told_until_it_is_open() {
        let listen = free();
        let taken = net::listen(listen, false).unwrap();
        let snapshot = called(listen, Protocol::Tcp, Vec::new());
        let proxy = Proxy::new(&Authority::new(), "web", snapshot);
        let outbound = Outbound::new(proxy.shared.clone(), Settings::default());
        let (ready, _opened) = oneshot::channel();
        proxy.tasks.spawn(outbound.follow_upstreams(false, ready));
        let directory = &proxy.shared.directory;
        let inbound = directory.current().inbound.clone();
        let open = || directory.upstreams().open(inbound.as_ref());
        let is_shut = || open().now_or_never().is_none().then_some(());
        eventually("the worker's word", is_shut).await;
        let shut = directory.upstreams().shut(inbound.as_ref(), Instant::now());
        let shut = shut.await.unwrap();
        assert!(shut.contains(&listen.to_string()), "{shut}");
        drop(taken);
        timeout(Duration::from_secs(10), open()).await.unwrap();
    }
}
