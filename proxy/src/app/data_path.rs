//! The inbound and outbound accept loops, on one or more workers.

use super::common::{Components, dns_upstreams};
use super::gateway::GatewayWorkers;
use super::workload::RunningWorkload;
use anyhow::Context;
use parking_lot::Mutex;
use proxy_core::config::{BindAddress, Config, Egress};
use proxy_core::telemetry::access_log::AccessLog;
use proxy_core::telemetry::metrics::Metrics;
use proxy_core::telemetry::trace::SpanQueue;
use proxy_core::telemetry::traffic::TrafficMonitor;
use proxy_core::util::dns_client::HostResolver;
use proxy_core::util::drain::Drain;
use proxy_core::util::handover::{Handover, PortScope};
use proxy_core::util::log_throttle::LogThrottle;
use proxy_core::util::supervise::{ReadinessGuard, Tasks};
use proxy_data_path::accept::Acceptors;
use proxy_data_path::auth::subscribe_to_authorizers;
use proxy_data_path::balance::Affinities;
use proxy_data_path::inbound;
use proxy_data_path::inbound::KubeletProbes;
use proxy_data_path::inbound::{Inbound, InboundDemux};
use proxy_data_path::outbound;
use proxy_data_path::outbound::{Outbound, OutboundDemux, SourceResolver, UidMap};
use proxy_data_path::rate_limit::RateLimiter;
use proxy_data_path::shared::{ProcessContext, WorkerContext};
use proxy_data_path::span_export::SpanExporter;
use proxy_rules::jwt::KeyRefreshQueue;
use proxy_rules::snapshot::{DestinationResolver, Locality};
use proxy_wire::http::SharedSlots;
use proxy_wire::tls::{ClientKeys, TlsContext};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot, watch};
use tracing::{info, warn};
use xds_api::opentelemetry::proto::trace::v1::Span;
use xds_api::port_set::PortSet;

/// The components of the data path.
#[derive(Clone)]
pub(super) struct DataPath {
    config: Arc<Config>,
    workloads: Arc<ServedWorkloads>,
    metrics: Metrics,
    access_log: AccessLog,
    tasks: Tasks,
    handover: Handover,
    acceptors: Acceptors,
}

/// The workloads whose connections the sidecar handles.
enum ServedWorkloads {
    /// All connections belong to one workload.
    Single(Box<ServedWorkload>),
    /// Connections must be demultiplexed.
    Multiple(Arc<SourceResolver>, Vec<ServedWorkload>),
}

/// The data path state of one workload.
struct ServedWorkload {
    config: Arc<Config>,
    addresses: watch::Sender<Vec<IpAddr>>,
    explicit_ports: watch::Receiver<PortSet>,
    resolver: Arc<dyn DestinationResolver>,
    tls: watch::Receiver<Option<Arc<TlsContext>>>,
    metrics: Metrics,
    traffic: TrafficMonitor,
    limiter: RateLimiter,
    affinities: Affinities,
    client_keys: ClientKeys,
    tasks: Tasks,
    rejection_log: Arc<LogThrottle<String>>,
    key_refresh: KeyRefreshQueue,
    spans: SpanQueue,
    /// The receiving end of `spans`, until the exporter starts.
    span_receiver: Mutex<Option<mpsc::Receiver<Span>>>,
    gateway: Option<GatewayWorkers>,
}

impl From<&RunningWorkload> for ServedWorkload {
    fn from(state: &RunningWorkload) -> Self {
        let (spans, span_receiver) = SpanQueue::new(&state.metrics);
        let mut workload = Self {
            config: state.config.clone(),
            addresses: state.addresses.clone(),
            explicit_ports: state.host_rules.explicit_ports.clone(),
            resolver: Arc::new(state.xds.clone()),
            tls: super::trust::watch_tls_context(&state.identity, &state.xds, &state.tasks),
            metrics: state.metrics.clone(),
            traffic: state.traffic.clone(),
            limiter: state.limiter.clone(),
            affinities: Affinities::default(),
            client_keys: state.start_client_keys(),
            tasks: state.tasks.clone(),
            rejection_log: Arc::default(),
            key_refresh: state.start_key_refresh(),
            spans,
            span_receiver: Mutex::new(Some(span_receiver)),
            gateway: None,
        };
        let key_refresh = workload.key_refresh.clone();
        workload.gateway = GatewayWorkers::new(state, workload.locality(), key_refresh);
        workload
    }
}

impl ServedWorkload {
    fn locality(&self) -> Locality {
        let locality = &self.config.workload.locality;
        let (region, zone) = locality.split_once('/').unwrap_or((locality, ""));
        Locality {
            region: region.into(),
            zone: zone.into(),
        }
    }
}

/// One worker's sockets, bound before it starts serving.
struct WorkerListeners {
    mesh: Vec<TcpListener>,
    outbound: Vec<TcpListener>,
}

impl DataPath {
    /// Creates the data path without opening any socket.
    pub(super) fn new(components: &Components, multiple: bool) -> anyhow::Result<Self> {
        let workloads = match &components.workloads[..] {
            [state] if !multiple => ServedWorkloads::Single(Box::new(state.into())),
            states => {
                let workloads = states.iter().map(ServedWorkload::from).collect();
                ServedWorkloads::Multiple(source_resolver(states, &components.metrics)?, workloads)
            }
        };
        let configs = components.workloads.iter().map(|it| &it.config);
        let node_workload = configs
            .filter(|it| it.node.is_some())
            .map(|it| it.workload.node())
            .next();
        Ok(Self {
            config: components.config.clone(),
            workloads: Arc::new(workloads),
            metrics: components.metrics.clone(),
            access_log: AccessLog::new(&components.metrics, &components.tasks, node_workload),
            tasks: components.tasks.clone(),
            handover: components.handover.clone(),
            acceptors: Acceptors::default(),
        })
    }

    /// Binds every listener and starts the workers. Drops each workload's entry in `listeners` once
    /// all its listeners are open.
    pub(super) fn start(self, drain: &Drain, listeners: Vec<ReadinessGuard>) -> anyhow::Result<()> {
        let listeners: Vec<_> = listeners.into_iter().map(Arc::new).collect();
        for worker in 1..self.config.workers {
            let (path, drain, pending) = (self.clone(), drain.clone(), listeners.clone());
            self.start_thread(worker, move || path.start_worker(&drain, pending))?;
        }
        self.start_exporters(drain);
        self.start_worker(drain, listeners)
    }

    /// Starts each workload's span exporter, and its subscriptions to authorizers. They run on the
    /// main thread, whose runtime outlives shutdown.
    fn start_exporters(&self, drain: &Drain) {
        let workloads = match &*self.workloads {
            ServedWorkloads::Single(workload) => std::slice::from_ref(&**workload),
            ServedWorkloads::Multiple(_, workloads) => workloads.as_slice(),
        };
        for workload in workloads {
            let Some(receiver) = workload.span_receiver.lock().take() else {
                continue;
            };
            let shared = self.worker_context(workload, drain);
            let dns = Arc::new(HostResolver::new(dns_upstreams(&self.config)));
            let exporting = SpanExporter::new(shared, workload.locality(), dns).run(receiver);
            workload.tasks.spawn_vital("span export", exporting);
            let subscribing = subscribe_to_authorizers(workload.resolver.clone());
            workload.tasks.spawn_until_stopped(subscribing);
        }
    }

    /// Starts an additional worker: a thread with its own runtime, sockets and pools.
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

    fn start_worker(
        &self,
        drain: &Drain,
        mut pending: Vec<Arc<ReadinessGuard>>,
    ) -> anyhow::Result<()> {
        let listeners = self.bind()?;
        let handover = self.handover.clone();
        let is_inherited = move || handover.is_stored();
        match &*self.workloads {
            ServedWorkloads::Single(workload) => {
                let (inbound, outbound) = self.build_directions(workload, drain, None);
                self.accept_all("inbound", listeners.mesh, |listener| {
                    inbound.clone().run(listener)
                });
                self.accept_all("outbound", listeners.outbound, |listener| {
                    let accepting = outbound.clone().run(listener);
                    accept_until_handover(accepting, drain.clone(), is_inherited.clone())
                });
                self.follow_upstreams(outbound, pending.pop());
                if let Some(gateway) = &workload.gateway {
                    gateway.start_worker(self.worker_context(workload, drain));
                }
            }
            ServedWorkloads::Multiple(source, workloads) => {
                let build = |(index, workload)| {
                    let source = Some((source.clone(), index));
                    self.build_directions(workload, drain, source)
                };
                let directions = workloads.iter().enumerate().map(build);
                let (inbounds, outbounds): (Vec<_>, Vec<_>) = directions.unzip();
                for (outbound, pending) in outbounds.iter().zip(pending) {
                    self.follow_upstreams(outbound.clone(), Some(pending));
                }
                let process = ProcessContext {
                    acceptors: self.acceptors.clone(),
                    metrics: self.metrics.clone(),
                    tasks: self.tasks.clone(),
                    drain: drain.clone(),
                };
                let inbound_demux =
                    InboundDemux::new(process.clone(), self.own_addresses(), &inbounds);
                self.accept_all("inbound", listeners.mesh, |listener| {
                    inbound_demux.clone().run(listener)
                });
                let outbound_demux = OutboundDemux::new(process, source.clone(), outbounds);
                self.accept_all("outbound", listeners.outbound, |listener| {
                    let accepting = outbound_demux.clone().run(listener);
                    accept_until_handover(accepting, drain.clone(), is_inherited.clone())
                });
            }
        }
        Ok(())
    }

    /// Builds the state of one direction of a workload on one worker.
    fn worker_context(&self, workload: &ServedWorkload, drain: &Drain) -> WorkerContext {
        let limits = self.config.http;
        WorkerContext {
            resolver: workload.resolver.clone(),
            tls_context: workload.tls.clone(),
            metrics: workload.metrics.clone(),
            traffic: workload.traffic.clone(),
            limiter: workload.limiter.clone(),
            affinities: workload.affinities.clone(),
            client_keys: workload.client_keys.clone(),
            access_log: self.access_log.clone(),
            tasks: workload.tasks.clone(),
            drain: drain.clone(),
            acceptors: self.acceptors.clone(),
            spans: workload.spans.clone(),
            limits,
            // Not shared between the directions: inbound requests wait for outbound ones.
            slots: SharedSlots::new(&limits),
        }
    }

    /// Builds a workload's inbound and outbound proxies. `source` identifies it among several.
    fn build_directions(
        &self,
        workload: &ServedWorkload,
        drain: &Drain,
        source: Option<(Arc<SourceResolver>, usize)>,
    ) -> (Arc<Inbound>, Arc<Outbound>) {
        let shared = || self.worker_context(workload, drain);
        let dns = Arc::new(HostResolver::new(dns_upstreams(&self.config)));
        let ports = workload.config.workload.ports.iter();
        let inbound = inbound::InboundSettings {
            applications: ports.map(|port| (port.port, port.application)).collect(),
            explicit_ports: Some(workload.explicit_ports.clone()),
            addresses: workload.config.workload.addresses.clone(),
            listen_addresses: self.own_addresses(),
            multi_workload: source.is_some(),
            key_refresh: workload.key_refresh.clone(),
            locality: workload.locality(),
            dns: dns.clone(),
            client_address: self.config.client_address.clone(),
            kubelet: KubeletProbes::new(&workload.config).map(Arc::new),
            log_throttle: workload.rejection_log.clone(),
        };
        let metrics = self.config.listen.metrics.iter();
        let outbound = outbound::OutboundSettings {
            egress: self.config.egress == Egress::Allow,
            dns,
            virtual_ranges: self.config.virtual_ranges.clone(),
            metrics_ports: metrics.map(|bind| bind.address.port()).collect(),
            locality: workload.locality(),
            addresses: workload.addresses.clone(),
            source_resolver: source,
            log_throttle: workload.rejection_log.clone(),
        };
        let inbound = Inbound::new(shared(), inbound);
        (inbound, Outbound::new(shared(), outbound))
    }

    /// Maintains a workload's explicit listeners. Drops `pending` once the initial ones are open.
    fn follow_upstreams(&self, outbound: Arc<Outbound>, pending: Option<Arc<ReadinessGuard>>) {
        let (open, opened) = oneshot::channel();
        let (handover, workers) = (self.handover.clone(), self.config.workers);
        self.tasks
            .spawn(outbound.reconcile_listeners(handover, workers, open));
        self.tasks.spawn(async move {
            // An error means that the drain started first, so readiness is irrelevant.
            opened.await.ok();
            drop(pending);
        });
    }

    /// Spawns each listener's accept loop as a vital task. An inbound loop returns when the drain
    /// starts, which must not stop the process.
    fn accept_all<F: Future<Output = ()> + Send + 'static>(
        &self,
        name: &'static str,
        listeners: Vec<TcpListener>,
        run: impl Fn(TcpListener) -> F,
    ) {
        for listener in listeners {
            self.handover
                .spawn_while_active(&self.tasks, name, run(listener));
        }
    }

    fn bind(&self) -> anyhow::Result<WorkerListeners> {
        let (listen, workers) = (&self.config.listen, self.config.workers);
        let open = |scope| move |address| self.handover.listen(address, workers, scope);
        Ok(WorkerListeners {
            mesh: bind("listen.mesh", &listen.mesh, open(PortScope::Internal))?,
            outbound: bind("listen.outbound", &listen.outbound, open(PortScope::Public))?,
        })
    }

    /// Returns the proxy's own listen addresses.
    fn own_addresses(&self) -> Vec<SocketAddr> {
        let listen = &self.config.listen;
        let lists = [&listen.outbound, &listen.mesh, &listen.dns, &listen.metrics];
        let all = lists.into_iter().flatten().map(|bind| bind.address);
        all.chain([listen.admin]).collect()
    }
}

/// Runs an accept loop. If the next process inherits the socket (`is_inherited`), stops accepting
/// after the drain, so that new clients wait for that process instead of being disconnected.
async fn accept_until_handover(
    accepting: impl Future<Output = ()>,
    drain: Drain,
    is_inherited: impl Fn() -> bool,
) {
    // The future owns the socket, so keep it alive even when it is not polled.
    let mut accepting = pin!(accepting);
    tokio::select! {
        biased;
        () = drain.closing() => {}
        () = accepting.as_mut() => return,
    }
    if is_inherited() {
        std::future::pending::<()>().await;
    }
    accepting.await;
}

/// Builds the lookup that maps an outbound connection to its workload.
fn source_resolver(
    states: &[RunningWorkload],
    metrics: &Metrics,
) -> anyhow::Result<Arc<SourceResolver>> {
    let names = states.iter().map(RunningWorkload::node).collect();
    let users = states.iter().map(|it| it.config.workload.users.ranges());
    let source = SourceResolver::new(names, UidMap::new(users), metrics.clone());
    source.context("several workloads cannot share this sidecar: the kernel does not report socket owners (SOCK_DIAG for TCP, modules inet_diag and tcp_diag); load the modules or run one sidecar per workload")
}

fn bind(
    field: &str,
    binds: &[BindAddress],
    listen: impl Fn(SocketAddr) -> io::Result<Vec<TcpListener>>,
) -> anyhow::Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    for bind in binds {
        let address = bind.address;
        match listen(address) {
            Ok(opened) => {
                info!(%address, "listening on {field}");
                listeners.extend(opened);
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
    use proxy_core::util::net;
    use std::time::Duration;
    use tokio::net::TcpStream;

    /// Checks how many of two clients are accepted in time. One connects before the drain ends, and
    /// one after.
    async fn check(is_inherited: bool, accepted: usize, within: Duration) {
        let listener = net::listen("127.0.0.1:0".parse().unwrap(), false).unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let accepting = async move { while sender.send(net::accept(&listener).await).is_ok() {} };
        let drain = Drain::default();
        tokio::spawn(accept_until_handover(accepting, drain.clone(), move || {
            is_inherited
        }));
        let _early = TcpStream::connect(address).await.unwrap();
        let mut count = usize::from(receiver.recv().await.is_some());
        drain.drain(Duration::from_secs(5)).await;
        let _late = TcpStream::connect(address).await.unwrap();
        let next = tokio::time::timeout(within, receiver.recv()).await;
        count += usize::from(next.is_ok_and(|next| next.is_some()));
        assert_eq!(count, accepted, "inherited: {is_inherited}");
    }

    #[tokio::test]
    async fn client_after_drain_waits_for_the_process_that_inherits_the_socket() {
        check(true, 1, Duration::from_millis(200)).await;
        check(false, 2, Duration::from_secs(20)).await;
    }
}
