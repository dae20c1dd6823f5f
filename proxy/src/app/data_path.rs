//! The accept loops of both directions, on one worker or several.

use super::common::Common;
use super::workload::Member;
use crate::access_log::AccessLog;
use crate::config::{Bind, Config, Egress};
use crate::drain::Drain;
use crate::http::SharedSlots;
use crate::identity::{Credentials, Identity};
use crate::inbound::{self, Arrivals, Inbound};
use crate::metrics::Metrics;
use crate::net::{self, Kept};
use crate::outbound::{self, Claims, Departures, Gate, Outbound};
use crate::shared::{Process, Shared};
use crate::snapshot::{Directory, Locality};
use crate::supervise::{Pending, Tasks};
use crate::telemetry::Pace;
use crate::tls::{DenyList, Mesh};
use anyhow::Context;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tracing::{info, warn};

/// What the data path is made of.
#[derive(Clone)]
pub(super) struct DataPath {
    config: Arc<Config>,
    workloads: Arc<Workloads>,
    metrics: Metrics,
    access_log: AccessLog,
    tasks: Tasks,
    kept: Arc<Kept>,
}

/// Whose connections it takes.
enum Workloads {
    /// Everything is one workload's.
    One(Workload),
    /// Connections have to be told apart.
    Several(Arc<Gate>, Vec<Workload>),
}

/// A workload whose connections it takes.
struct Workload {
    config: Arc<Config>,
    addresses: watch::Sender<Vec<IpAddr>>,
    directory: Arc<dyn Directory>,
    mesh: watch::Receiver<Option<Arc<Mesh>>>,
    metrics: Metrics,
    tasks: Tasks,
    refused: Arc<Pace<String>>,
}

impl From<&Member> for Workload {
    fn from(member: &Member) -> Self {
        Self {
            config: member.config.clone(),
            addresses: member.addresses.clone(),
            directory: Arc::new(member.xds.clone()),
            mesh: mesh(
                &member.identity,
                deny_list(&member.xds, &member.tasks),
                &member.tasks,
            ),
            metrics: member.metrics.clone(),
            tasks: member.tasks.clone(),
            refused: Arc::default(),
        }
    }
}

/// Whom the control plane says to refuse, as that changes.
fn deny_list(directory: &impl Directory, tasks: &Tasks) -> Arc<DenyList> {
    let deny = Arc::new(DenyList::default());
    let mut snapshots = directory.snapshots().clone();
    let (stopping, kept) = (tasks.stopping(), deny.clone());
    tasks.vital("deny list", async move {
        loop {
            let roots = snapshots.borrow_and_update().roots.clone();
            let ended = deny.replace(roots.values().map(|one| one.revoked.clone()).collect());
            if ended > 0 {
                info!(
                    connections = ended,
                    "closed connections that use revoked certificates"
                );
            }
            tokio::select! {
                () = stopping.cancelled() => return,
                changed = snapshots.changed() => if changed.is_err() { return },
            }
        }
    });
    kept
}

/// The certificate in force, ready for handshakes.
fn mesh(
    identity: &Identity,
    deny: Arc<DenyList>,
    tasks: &Tasks,
) -> watch::Receiver<Option<Arc<Mesh>>> {
    let mut credentials = identity.credentials();
    let (publish, receiver) = watch::channel(None);
    let stopping = tasks.stopping();
    tasks.vital("mesh tls", async move {
        loop {
            let current = credentials.borrow_and_update().clone();
            match current.as_deref().map(|one| ready(one, &deny)).transpose() {
                Ok(mesh) => {
                    publish.send_replace(mesh.map(Arc::new));
                }
                Err(error) => {
                    let error = &error as &dyn std::error::Error;
                    warn!(
                        error,
                        "cannot use the new certificate for mTLS; keeping the previous one"
                    );
                }
            }
            tokio::select! {
                () = stopping.cancelled() => return,
                changed = credentials.changed() => if changed.is_err() { return },
            }
        }
    });
    receiver
}

fn ready(credentials: &Credentials, deny: &Arc<DenyList>) -> Result<Mesh, crate::tls::TlsError> {
    let roots = (**credentials.trust()).clone();
    Mesh::new(
        credentials.chain.clone(),
        &credentials.key(),
        roots,
        deny.clone(),
    )
}

/// One worker's sockets, bound before anything is served.
struct Listeners {
    mesh: Vec<TcpListener>,
    outbound: Vec<TcpListener>,
}

impl DataPath {
    /// Opens nothing yet.
    pub(super) fn new(common: &Common, several: bool, kept: Arc<Kept>) -> anyhow::Result<Self> {
        let workloads = match &common.members[..] {
            [member] if !several => Workloads::One(Workload::from(member)),
            members => {
                let workloads = members.iter().map(Workload::from).collect();
                Workloads::Several(gate(members, &common.metrics)?, workloads)
            }
        };
        Ok(Self {
            config: common.config.clone(),
            workloads: Arc::new(workloads),
            metrics: common.metrics.clone(),
            access_log: AccessLog::new(&common.metrics, &common.tasks),
            tasks: common.tasks.clone(),
            kept,
        })
    }

    /// Binds every listener and starts the workers. Each workload's place in `listeners` is dropped once all of its own are
    /// open.
    pub(super) fn start(self, drain: &Drain, listeners: Vec<Pending>) -> anyhow::Result<()> {
        let listeners: Vec<_> = listeners.into_iter().map(Arc::new).collect();
        for worker in 1..self.config.workers {
            let (path, drain, pending) = (self.clone(), drain.clone(), listeners.clone());
            self.start_thread(worker, move || path.start_worker(&drain, pending))?;
        }
        self.start_worker(drain, listeners)
    }

    /// A further worker: a thread with a runtime, sockets and pools of its own.
    fn start_thread(
        &self,
        worker: usize,
        start: impl FnOnce() -> anyhow::Result<()> + Send + 'static,
    ) -> anyhow::Result<()> {
        let stopping = self.tasks.stopping();
        let (started, outcome) = std::sync::mpsc::sync_channel(1);
        let body = move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            let runtime = match runtime {
                Ok(runtime) => runtime,
                Err(error) => return started.send(Err(error.into())).unwrap_or_default(),
            };
            runtime.block_on(async {
                started.send(start()).unwrap_or_default();
                stopping.cancelled().await;
            });
        };
        std::thread::Builder::new()
            .name(format!("worker-{worker}"))
            .spawn(body)
            .context("cannot start a worker thread")?;
        outcome
            .recv()
            .context("a worker thread exited during startup")?
    }

    fn start_worker(&self, drain: &Drain, mut pending: Vec<Arc<Pending>>) -> anyhow::Result<()> {
        let listeners = self.bind()?;
        let is_passed_on = self.kept.is_passed_on();
        match &*self.workloads {
            Workloads::One(workload) => {
                let (inbound, outbound) = self.sides(workload, drain, None);
                self.accept_all("inbound", listeners.mesh, |one| inbound.clone().run(one));
                self.accept_all("outbound", listeners.outbound, |one| {
                    hand_over(outbound.clone().run(one), drain.clone(), is_passed_on)
                });
                self.follow_upstreams(outbound, pending.pop());
            }
            Workloads::Several(gate, workloads) => {
                let side = |(place, workload)| {
                    let gate = Some((gate.clone(), place));
                    self.sides(workload, drain, gate)
                };
                let sides = workloads.iter().enumerate().map(side);
                let (inbounds, outbounds): (Vec<_>, Vec<_>) = sides.unzip();
                for (outbound, pending) in outbounds.iter().zip(pending) {
                    self.follow_upstreams(outbound.clone(), Some(pending));
                }
                let process = Process {
                    metrics: self.metrics.clone(),
                    tasks: self.tasks.clone(),
                    drain: drain.clone(),
                };
                let arrivals = Arrivals::new(process.clone(), self.own(), &inbounds);
                self.accept_all("inbound", listeners.mesh, |one| arrivals.clone().run(one));
                let departures = Departures::new(process, gate.clone(), outbounds);
                self.accept_all("outbound", listeners.outbound, |one| {
                    hand_over(departures.clone().run(one), drain.clone(), is_passed_on)
                });
            }
        }
        Ok(())
    }

    /// A workload's two sides. `gate`: its place among several.
    fn sides(
        &self,
        workload: &Workload,
        drain: &Drain,
        gate: Option<(Arc<Gate>, usize)>,
    ) -> (Arc<Inbound>, Arc<Outbound>) {
        let limits = self.config.http;
        let shared = || Shared {
            directory: workload.directory.clone(),
            mesh: workload.mesh.clone(),
            metrics: workload.metrics.clone(),
            access_log: self.access_log.clone(),
            tasks: workload.tasks.clone(),
            drain: drain.clone(),
            limits,
            // Not shared between the directions: inbound requests wait for outbound ones.
            slots: SharedSlots::new(&limits),
        };
        let ports = workload.config.workload.ports.iter();
        let inbound = inbound::Settings {
            applications: ports.map(|port| (port.port, port.application)).collect(),
            addresses: workload.config.workload.addresses.clone(),
            own: self.own(),
            several: gate.is_some(),
            client_address: self.config.client_address.clone(),
            refused: workload.refused.clone(),
        };
        let locality = &workload.config.workload.locality;
        let (region, zone) = locality.split_once('/').unwrap_or((locality, ""));
        let metrics = self.config.listen.metrics.iter();
        let outbound = outbound::Settings {
            egress: self.config.egress == Egress::Allow,
            virtual_ranges: self.config.virtual_ranges.clone(),
            metrics: metrics.map(|bind| bind.address.port()).collect(),
            locality: Locality {
                region: region.into(),
                zone: zone.into(),
            },
            addresses: workload.addresses.clone(),
            gate,
            refused: workload.refused.clone(),
        };
        (
            Inbound::new(shared(), inbound),
            Outbound::new(shared(), outbound),
        )
    }

    /// Keeps a workload's explicit listeners; `pending` is dropped once those that it is told first are open.
    fn follow_upstreams(&self, outbound: Arc<Outbound>, pending: Option<Arc<Pending>>) {
        let (open, opened) = oneshot::channel();
        let several = self.config.workers > 1;
        self.tasks.spawn(outbound.follow_upstreams(several, open));
        self.tasks.spawn(async move {
            // An error means that the drain came first; then nobody asks whether the process is ready.
            opened.await.ok();
            drop(pending);
        });
    }

    fn accept_all<F>(
        &self,
        name: &'static str,
        listeners: Vec<TcpListener>,
        run: impl Fn(TcpListener) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        for listener in listeners {
            self.accept(name, run(listener));
        }
    }

    /// An inbound accept loop ends by itself when the drain begins; before that its end is the process's.
    fn accept(&self, name: &'static str, accepting: impl Future<Output = ()> + Send + 'static) {
        let stopping = self.tasks.stopping();
        self.tasks.vital(name, async move {
            tokio::select! {
                () = stopping.cancelled() => return,
                () = accepting => {}
            }
            stopping.cancelled().await;
        });
    }

    fn bind(&self) -> anyhow::Result<Listeners> {
        let several = self.config.workers > 1;
        let listen = &self.config.listen;
        Ok(Listeners {
            // Not kept for the next process: a drain closes it early, and peers that are refused go to another endpoint at once.
            mesh: bind("listen.mesh", &listen.mesh, |address| {
                net::listen(address, several)
            })?,
            // The workload has nowhere else to go.
            outbound: bind("listen.outbound", &listen.outbound, |address| {
                self.kept.listen(address, several)
            })?,
        })
    }

    /// Where the proxy itself listens.
    fn own(&self) -> Vec<SocketAddr> {
        let listen = &self.config.listen;
        let lists = [&listen.outbound, &listen.mesh, &listen.dns, &listen.metrics];
        let all = lists.into_iter().flatten().map(|bind| bind.address);
        all.chain([listen.admin]).collect()
    }
}

/// Accepts; where the socket `is_passed_on`, until the drain is over. Whoever comes then would be cut off here, and waits for the next process.
async fn hand_over(accepting: impl Future<Output = ()>, drain: Drain, is_passed_on: bool) {
    // It holds the socket, also when it does not go on.
    let mut accepting = pin!(accepting);
    tokio::select! {
        biased;
        () = drain.over(), if is_passed_on => std::future::pending::<()>().await,
        () = accepting.as_mut() => {}
    }
}

/// What tells the callers of several workloads apart.
fn gate(members: &[Member], metrics: &Metrics) -> anyhow::Result<Arc<Gate>> {
    let names = members.iter().map(Member::node).collect();
    let users = members
        .iter()
        .map(|member| member.config.workload.users.ranges());
    let gate = Gate::new(names, Claims::new(users), metrics.clone());
    gate.context("several workloads cannot share this sidecar: the kernel does not report socket owners (SOCK_DIAG for TCP, modules inet_diag and tcp_diag); load the modules or run one sidecar per workload")
}

fn bind(
    field: &str,
    binds: &[Bind],
    listen: impl Fn(SocketAddr) -> io::Result<TcpListener>,
) -> anyhow::Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    for bind in binds {
        let address = bind.address;
        match listen(address) {
            Ok(listener) => {
                info!(%address, "listening on {field}");
                listeners.push(listener);
            }
            Err(error) if !bind.required => {
                warn!(%address, %error, "cannot listen on an optional address of {field}; skipping it");
            }
            Err(error) => {
                return Err(error).with_context(|| {
                    format!("cannot listen on {address} ({field}); check whether another process uses the address, or set {field} to a free one")
                });
            }
        }
    }
    Ok(listeners)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::time::Duration;
    use tokio::net::TcpStream;
    use tokio::sync::mpsc;

    /// How many of two clients are accepted within this time: one comes before the end of a drain, and one after it.
    async fn check(is_passed_on: bool, accepted: usize, within: Duration) {
        let listener = net::listen("127.0.0.1:0".parse().unwrap(), false).unwrap();
        let address = listener.local_addr().unwrap();
        let (take, mut taken) = mpsc::unbounded_channel();
        let accepting = async move { while take.send(net::accept(&listener).await).is_ok() {} };
        let drain = Drain::default();
        tokio::spawn(hand_over(accepting, drain.clone(), is_passed_on));
        let _early = TcpStream::connect(address).await.unwrap();
        let mut count = usize::from(taken.recv().await.is_some());
        drain.drain(Duration::from_secs(5)).await;
        let _late = TcpStream::connect(address).await.unwrap();
        let next = tokio::time::timeout(within, taken.recv()).await;
        count += usize::from(next.is_ok_and(|next| next.is_some()));
        assert_eq!(count, accepted, "passed on: {is_passed_on}");
    }

    #[tokio::test]
    async fn who_comes_after_a_drain_waits_for_the_process_that_gets_the_socket() {
        check(true, 1, Duration::from_millis(200)).await;
        check(false, 2, Duration::from_secs(20)).await;
    }
}
