//! The DNS server: UDP and TCP listeners, concurrency limits, mesh lookups and forwarding.

use super::instances::{self, Addressing};
use super::message::{DnsLookup, DnsQuery, InstanceQuery, QueryTarget, parse_query};
use super::{DnsMetrics, QueryOutcome};
use crate::xds::{XdsHandle, XdsLookup};
use futures_util::StreamExt;
use futures_util::stream::{self, FuturesUnordered};
use ipnet::IpNet;
use proxy_core::config::{BindAddress, DnsServerConfig};
use proxy_core::util::dns_client::{DnsUpstreams, QuerySlots};
use proxy_core::util::drain::{Drain, DrainGuard};
use proxy_core::util::handover::{Handover, PortScope};
use proxy_core::util::net;
use proxy_core::util::supervise::Tasks;
use proxy_data_path::shared::ProcessContext;
use proxy_rules::snapshot::{DestinationResolver, Host};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};

/// Limit on concurrent queries over both transports. A host sends few; more indicates a loop or
/// flood.
const MAX_QUERIES: usize = 1_024;
/// Limit on forwarded queries, so that unresponsive upstreams cannot starve mesh names.
const MAX_FORWARDED: usize = 768;
/// Limit on concurrent TCP connections.
const MAX_CONNECTIONS: usize = 128;
/// Limit on concurrent queries per connection. A resolver may send all its queries over one.
const MAX_PIPELINED: usize = 32;
/// A TCP connection without a query for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the control plane to resolve a name. The C library retries after 5 s.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a query delays a drain. By then, the C library has repeated it or given up.
const MAX_DRAIN_DELAY: Duration = Duration::from_secs(5);
/// Packet size limit, as thousands may be buffered at once. It fits 100-record updates and Kerberos
/// tickets. A larger packet is truncated over UDP, and closes a TCP connection.
const MAX_PACKET_LEN: usize = 8_192;

/// A failure to listen on a DNS address.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen on {address} for DNS ({transport}); check that this host has the address and that no other process uses it, or set listen.dns or dnsServer.listen to a free one; listen.dns: [] disables DNS"
)]
pub(crate) struct DnsBindError {
    address: SocketAddr,
    transport: &'static str,
    source: io::Error,
}

/// Binds every address and serves names from the config of any of the host's workloads. A default
/// IPv6 address that cannot be bound is skipped.
///
/// Addresses of an IP family without `virtual_ranges` are omitted. That family is not redirected,
/// so an application that tried it first would hang.
pub(crate) fn start(
    binds: &[BindAddress],
    outside: Option<&DnsServerConfig>,
    handover: &Handover,
    clients: Vec<XdsHandle>,
    resolvers: DnsUpstreams,
    virtual_ranges: &[IpNet],
    process: ProcessContext,
) -> Result<(), DnsBindError> {
    let ProcessContext {
        metrics,
        tasks,
        drain,
        ..
    } = &process;
    let server = DnsServer {
        audience: Audience::Host,
        clients: clients.into(),
        resolvers,
        virtual_ranges: virtual_ranges.into(),
        counters: DnsMetrics::new(metrics),
        queries: Arc::new(Semaphore::new(MAX_QUERIES)),
        forwarded: Arc::new(QuerySlots::new(MAX_FORWARDED)),
        connections: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
        drain: drain.clone(),
        tasks: tasks.clone(),
    };
    server.listen(binds, handover)?;
    let Some(outside) = outside else {
        return Ok(());
    };
    // Limits of its own keep other hosts from starving this one.
    let server = DnsServer {
        audience: Audience::Networks(outside.networks.as_slice().into()),
        queries: Arc::new(Semaphore::new(MAX_QUERIES)),
        connections: Arc::new(Semaphore::new(MAX_CONNECTIONS)),
        ..server
    };
    let binds = outside.listen.iter().map(|address| BindAddress {
        address: *address,
        required: true,
    });
    server.listen(&Vec::from_iter(binds), handover)
}

fn bind_sockets(
    address: SocketAddr,
    handover: &Handover,
) -> Result<(UdpSocket, Vec<TcpListener>), DnsBindError> {
    let bind_error = |transport| {
        move |source| DnsBindError {
            address,
            transport,
            source,
        }
    };
    let udp = handover.bind_udp(address).map_err(bind_error("UDP"))?;
    let tcp = handover.listen(address, 1, PortScope::Public);
    Ok((udp, tcp.map_err(bind_error("TCP"))?))
}

/// The clients of a listener.
#[derive(Clone)]
enum Audience {
    /// This host's applications, which are meshed.
    Host,
    /// Software outside the mesh. It gets real addresses, and nothing is forwarded for it.
    Networks(Arc<[IpNet]>),
}

impl Audience {
    fn includes(&self, client: SocketAddr) -> bool {
        match self {
            Self::Host => true,
            Self::Networks(networks) => networks
                .iter()
                .any(|it| it.contains(&client.ip().to_canonical())),
        }
    }
}

#[derive(Clone)]
struct DnsServer {
    audience: Audience,
    clients: Arc<[XdsHandle]>,
    resolvers: DnsUpstreams,
    virtual_ranges: Arc<[IpNet]>,
    counters: DnsMetrics,
    queries: Arc<Semaphore>,
    forwarded: Arc<QuerySlots>,
    connections: Arc<Semaphore>,
    drain: Drain,
    tasks: Tasks,
}

impl DnsServer {
    fn listen(&self, binds: &[BindAddress], handover: &Handover) -> Result<(), DnsBindError> {
        let tasks = &self.tasks;
        for bind in binds {
            match bind_sockets(bind.address, handover) {
                Ok((udp, listeners)) => {
                    info!(address = %bind.address, "listening for DNS queries");
                    handover.spawn_while_active(tasks, "dns over udp", self.clone().serve_udp(udp));
                    for tcp in listeners {
                        let serving = self.clone().serve_tcp(tcp);
                        handover.spawn_while_active(tasks, "dns over tcp", serving);
                    }
                }
                Err(error) if !bind.required => {
                    warn!(address = %bind.address, error = %error.source, "cannot listen on an optional DNS address; skipping it");
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn serve_udp(self, socket: UdpSocket) {
        let socket = Arc::new(socket);
        let mut buffer = vec![0; MAX_PACKET_LEN];
        loop {
            let received = socket.recv_from(&mut buffer).await;
            // An error is an ICMP message about an earlier response, unrelated to any new query.
            let Ok((length, client)) = received else {
                continue;
            };
            if !self.audience.includes(client) {
                self.counters.count(QueryOutcome::Refused);
                let query = parse_query(&buffer[..length]).ok();
                let refusal = query.and_then(|it| it.encode_response(DnsLookup::Refused, true));
                // The refusal is no longer than the query, and may be lost.
                refusal.and_then(|refusal| socket.try_send_to(&refusal, client).ok());
                continue;
            }
            let Ok(permit) = Arc::clone(&self.queries).try_acquire_owned() else {
                self.counters.count(QueryOutcome::Dropped);
                continue;
            };
            let packet = buffer[..length].to_vec();
            let (server, socket) = (self.clone(), Arc::clone(&socket));
            let work = self.drain.guard();
            self.tasks.spawn(delay_drain(work, async move {
                if let Some(response) = server.respond(&packet, true).await {
                    // A client that has gone needs no response.
                    socket.send_to(&response, client).await.ok();
                }
                drop(permit);
            }));
        }
    }

    async fn serve_tcp(self, listener: TcpListener) {
        loop {
            let (stream, client) = net::accept(&listener).await;
            if !self.audience.includes(client) {
                self.counters.count(QueryOutcome::Refused);
                continue;
            }
            let Ok(permit) = Arc::clone(&self.connections).try_acquire_owned() else {
                self.counters.count(QueryOutcome::Dropped);
                continue;
            };
            let server = self.clone();
            self.tasks.spawn_until_stopped(async move {
                // Ignore errors: any disconnect just ends the task.
                server.serve_connection(stream).await.ok();
                drop(permit);
            });
        }
    }

    /// Serves a TCP connection. Responses go out as they are ready, to avoid head-of-line blocking
    /// (RFC 7766 §6.2.1.1).
    async fn serve_connection(self, connection: TcpStream) -> io::Result<()> {
        let (reader, mut writer) = connection.into_split();
        let packets = stream::unfold(reader, |mut reader| async move {
            let packet = read_framed(&mut reader).await.ok()?;
            Some((packet, reader))
        });
        let responses = packets.map(move |packet| self.clone().respond_framed(packet));
        let mut responses = pin!(responses.buffer_unordered(MAX_PIPELINED));
        while let Some(Some(response)) = responses.next().await {
            let length = u16::try_from(response.len()).map_err(io::Error::other)?;
            let framed = [&length.to_be_bytes()[..], &response].concat();
            timeout(IDLE_TIMEOUT, writer.write_all(&framed)).await??;
        }
        Ok(())
    }

    async fn respond_framed(self, packet: Vec<u8>) -> Option<Vec<u8>> {
        let responding = async {
            let _permit = self.queries.acquire().await.ok()?;
            self.respond(&packet, false).await
        };
        delay_drain(self.drain.guard(), responding).await
    }

    /// Returns the response to a packet, or `None` if none should be sent.
    async fn respond(&self, packet: &[u8], udp: bool) -> Option<Vec<u8>> {
        let query = match parse_query(packet) {
            Ok(query) => query,
            Err(response) => {
                self.counters.count(QueryOutcome::Refused);
                return response;
            }
        };
        let is_outside = matches!(self.audience, Audience::Networks(_));
        let (outcome, response) = match query.target() {
            QueryTarget::Service(name) if is_outside => {
                self.resolve_instances(&query, &name, &InstanceQuery::Healthy, udp)
                    .await
            }
            QueryTarget::Import(_) | QueryTarget::Reverse(_) | QueryTarget::Upstream
                if is_outside =>
            {
                answer(&query, DnsLookup::Refused, udp)
            }
            QueryTarget::Instances(name, wanted) => {
                self.resolve_instances(&query, &name, &wanted, udp).await
            }
            QueryTarget::Service(name) => self.resolve_service(&query, &name, udp).await,
            // Another implementation of that API may know the name.
            QueryTarget::Import(name) => match self.lookup_host(&name).await {
                XdsLookup::Found(host) => {
                    answer(&query, DnsLookup::Host(&self.filter_redirected(host)), udp)
                }
                _ => self.forward(&query, packet, udp).await,
            },
            QueryTarget::EmptyNode => answer(&query, DnsLookup::NoData, udp),
            QueryTarget::Nonexistent => answer(&query, DnsLookup::NxDomain, udp),
            QueryTarget::Reverse(address) => match self.reverse_lookup(address) {
                Some(host) => answer(&query, DnsLookup::Pointer(&host), udp),
                None => self.forward(&query, packet, udp).await,
            },
            QueryTarget::Upstream => self.forward(&query, packet, udp).await,
        };
        self.counters.count(outcome);
        response
    }

    async fn forward(&self, query: &DnsQuery, packet: &[u8], udp: bool) -> Answer {
        let forwarding = self.resolvers.forward(packet, udp);
        match self.forwarded.run(forwarding).await {
            Some(Some(response)) => (QueryOutcome::Forwarded, Some(response)),
            // A client repeats an evicted query. Over TCP, dropping it closes the connection.
            None if udp => (QueryOutcome::Dropped, None),
            Some(None) | None => answer(query, DnsLookup::Unavailable, udp),
        }
    }

    async fn resolve_service(&self, query: &DnsQuery, name: &str, udp: bool) -> Answer {
        match self.lookup_host(name).await {
            XdsLookup::Found(host) => {
                let host = self.filter_redirected(host);
                answer(query, DnsLookup::Host(&host), udp)
            }
            XdsLookup::Missing => answer(query, DnsLookup::NxDomain, udp),
            XdsLookup::Unavailable => answer(query, DnsLookup::Unavailable, udp),
        }
    }

    async fn resolve_instances(
        &self,
        query: &DnsQuery,
        name: &str,
        wanted: &InstanceQuery,
        udp: bool,
    ) -> Answer {
        // All workloads see the same instances, so one subscription is enough.
        let connected = self.clients.iter().find(|xds| !xds.is_disconnected());
        let Some(xds) = connected.or(self.clients.first()) else {
            return answer(query, DnsLookup::Unavailable, udp);
        };
        let addressing = match self.audience {
            Audience::Host => Addressing::Virtual,
            Audience::Networks(_) => Addressing::Real,
        };
        let lookup = match xds.instances(name, Instant::now() + RESOLVE_TIMEOUT).await {
            XdsLookup::Found(found) => instances::answer(query, name, wanted, &found, addressing),
            XdsLookup::Missing => DnsLookup::NxDomain,
            XdsLookup::Unavailable => DnsLookup::Unavailable,
        };
        // The name may have been created since, and resolvers would cache its absence.
        let is_outage = xds.status().borrow().controller.is_none();
        match lookup {
            DnsLookup::NxDomain if is_outage => answer(query, DnsLookup::Unavailable, udp),
            lookup => answer(query, lookup, udp),
        }
    }

    /// Removes a service's addresses of IP families that are not redirected.
    fn filter_redirected(&self, mut host: Arc<Host>) -> Arc<Host> {
        let is_redirected = |address: &IpAddr| {
            let mut ranges = self.virtual_ranges.iter();
            ranges.any(|range| range.addr().is_ipv4() == address.is_ipv4())
        };
        if !host.addresses.iter().all(is_redirected) {
            Arc::make_mut(&mut host).addresses.retain(is_redirected);
        }
        host
    }

    /// Finds the service with a virtual IP, among the names already resolved here. Java and
    /// Kerberos use reverse lookups to get a server's full name.
    fn reverse_lookup(&self, address: IpAddr) -> Option<Arc<Host>> {
        self.clients.iter().find_map(|xds| {
            let snapshot = xds.current();
            let mut hosts = snapshot.hosts.values();
            let found = hosts.find(|host| host.addresses.contains(&address));
            found.cloned()
        })
    }

    /// Resolves a name through the workloads' xDS clients. A client that lost its controllers long
    /// ago, for example after a revocation, has stale data and is used only as a fallback.
    async fn lookup_host(&self, name: &str) -> XdsLookup<Arc<Host>> {
        // Skip clients without any config, such as those with no certificate, which would delay the
        // lookup.
        let clients = |xds: &&XdsHandle| xds.snapshots().borrow().inbound.is_some();
        let clients = self.clients.iter().filter(clients);
        let (stale, current): (Vec<_>, Vec<_>) = clients.partition(|xds| xds.is_disconnected());
        if current.is_empty() {
            let all = self.clients.iter().collect();
            return resolve_any(if stale.is_empty() { all } else { stale }, name).await;
        }
        let response = resolve_any(current, name).await;
        if matches!(response, XdsLookup::Found(_)) {
            return response;
        }
        let name = format!("host/{name}");
        let mut cached = stale.into_iter().map(XdsHandle::current);
        let cached = cached.find_map(|clients| clients.hosts.get(name.as_str()).cloned());
        cached.map_or(response, XdsLookup::Found)
    }
}

/// The outcome to count, and the response to send, if any.
type Answer = (QueryOutcome, Option<Vec<u8>>);

fn answer(query: &DnsQuery, lookup: DnsLookup<'_>, udp: bool) -> Answer {
    let outcome = match lookup {
        DnsLookup::Host(_)
        | DnsLookup::Pointer(_)
        | DnsLookup::Records { .. }
        | DnsLookup::NoData => QueryOutcome::Answered,
        DnsLookup::Refused => QueryOutcome::Refused,
        DnsLookup::NxDomain => QueryOutcome::Missing,
        DnsLookup::Unavailable => QueryOutcome::Unavailable,
    };
    (outcome, query.encode_response(lookup, udp))
}

/// Runs `query` to its end, but releases the drain after [`MAX_DRAIN_DELAY`].
async fn delay_drain<T>(work: DrainGuard, query: impl Future<Output = T>) -> T {
    // Boxed, because the task would otherwise hold two copies of this large future.
    let mut query = Box::pin(query);
    if let Ok(output) = timeout(MAX_DRAIN_DELAY, &mut query).await {
        return output;
    }
    drop(work);
    query.await
}

/// Reads a length-prefixed packet from a TCP connection.
async fn read_framed(reader: &mut OwnedReadHalf) -> io::Result<Vec<u8>> {
    let length = usize::from(timeout(IDLE_TIMEOUT, reader.read_u16()).await??);
    if length > MAX_PACKET_LEN {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut packet = vec![0; length];
    timeout(IDLE_TIMEOUT, reader.read_exact(&mut packet)).await??;
    Ok(packet)
}

/// Returns the first result that finds the name, as all clients see the same addresses. The name is
/// missing only if all report so.
async fn resolve_any(clients: Vec<&XdsHandle>, name: &str) -> XdsLookup<Arc<Host>> {
    let deadline = Instant::now() + RESOLVE_TIMEOUT;
    let lookups = clients.into_iter().map(|xds| xds.host(name, deadline));
    let mut responses: FuturesUnordered<_> = lookups.collect();
    let mut all_missing = true;
    while let Some(response) = responses.next().await {
        match response {
            XdsLookup::Found(host) => return XdsLookup::Found(host),
            XdsLookup::Missing => {}
            XdsLookup::Unavailable => all_missing = false,
        }
    }
    if all_missing {
        XdsLookup::Missing
    } else {
        XdsLookup::Unavailable
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::DnsLabels;
    use super::*;
    use futures_util::future::BoxFuture;
    use proxy_core::testing::eventually;
    use proxy_core::util::supervise::tasks;

    /// An A query for `a`.
    const EXTERNAL_QUERY: &[u8] = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x01a\0\0\x01\0\x01";
    /// An A query for `b`.
    const OTHER_QUERY: &[u8] = b"\0\x03\x01\0\0\x01\0\0\0\0\0\0\x01b\0\0\x01\0\x01";
    /// An A query for `mesh`.
    const MESH_QUERY: &[u8] = b"\0\x02\x01\0\0\x01\0\0\0\0\0\0\x04mesh\0\0\x01\0\x01";

    async fn socket() -> (UdpSocket, SocketAddr) {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let address = socket.local_addr().expect("an address");
        (socket, address)
    }

    /// A server with one slot for forwarded queries, its client and its upstream resolver.
    struct Fixture {
        server: DnsServer,
        client: UdpSocket,
        upstream: UdpSocket,
    }

    impl Fixture {
        async fn start() -> Self {
            let (upstream, resolver) = socket().await;
            let (listener, address) = socket().await;
            let server = DnsServer {
                audience: Audience::Host,
                clients: Arc::new([]),
                resolvers: DnsUpstreams::from_addresses(vec![resolver]),
                virtual_ranges: Arc::new([]),
                counters: DnsMetrics::default(),
                queries: Arc::new(Semaphore::new(2)),
                forwarded: Arc::new(QuerySlots::new(1)),
                connections: Arc::new(Semaphore::new(0)),
                drain: Drain::default(),
                tasks: tasks().0,
            };
            server.tasks.spawn(server.clone().serve_udp(listener));
            let (client, _) = socket().await;
            client.connect(address).await.unwrap();
            Self {
                server,
                client,
                upstream,
            }
        }

        /// Sends a query, and waits until it is forwarded. Returns a future that responds to it.
        async fn forward(&self, query: &[u8]) -> BoxFuture<'_, ()> {
            self.client.send(query).await.unwrap();
            let (mut packet, proxy) = receive(&self.upstream).await;
            packet[2] |= 0x80;
            Box::pin(async move {
                self.upstream.send_to(&packet, proxy).await.unwrap();
            })
        }

        /// Asserts that the client's next response is a successful one to `query`.
        async fn assert_answered(&self, query: &[u8]) {
            let (response, _) = receive(&self.client).await;
            assert_eq!(response[..2], query[..2]);
            assert_eq!(response[3] & 0x0f, 0, "the RCODE");
        }
    }

    async fn receive(socket: &UdpSocket) -> (Vec<u8>, SocketAddr) {
        let mut packet = Vec::with_capacity(512);
        let received = timeout(Duration::from_secs(10), socket.recv_buf_from(&mut packet));
        let (_, sender) = received.await.expect("a packet arrives in time").unwrap();
        (packet, sender)
    }

    #[tokio::test]
    async fn unanswered_queries_starve_neither_mesh_names_nor_other_zones() {
        let fixture = Fixture::start().await;
        let _unanswered = fixture.forward(EXTERNAL_QUERY).await;
        fixture.client.send(MESH_QUERY).await.unwrap();
        fixture.assert_answered(MESH_QUERY).await;

        let response = fixture.forward(OTHER_QUERY).await;
        response.await;
        fixture.assert_answered(OTHER_QUERY).await;
        let outcome = QueryOutcome::Dropped;
        let queries = &fixture.server.counters.queries;
        let dropped = || queries.get(&DnsLabels { outcome }).map(|_| ());
        eventually("a dropped query", dropped).await;
    }

    #[tokio::test]
    async fn a_late_response_arrives_without_more_queries_or_a_longer_drain() {
        let fixture = Fixture::start().await;
        let response = fixture.forward(EXTERNAL_QUERY).await;
        tokio::time::sleep(Duration::from_secs(6)).await;
        assert_eq!(fixture.server.drain.drain(Duration::from_secs(5)).await, 0);
        response.await;
        fixture.assert_answered(EXTERNAL_QUERY).await;
        let repeated = fixture.upstream.try_recv(&mut [0; 512]);
        assert!(repeated.is_err(), "the query was repeated");
    }
}
