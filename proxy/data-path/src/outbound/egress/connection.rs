//! Serves one connection under an egress policy: learns its host, and routes, passes through or
//! denies it.

use super::EGRESS_CONNECT_TIMEOUT;
use crate::outbound::Outbound;
use crate::outbound::listeners::Binding;
use crate::router::ClientInfo;
use futures_util::stream::{FuturesOrdered, StreamExt};
use proxy_core::telemetry::metrics::Direction;
use proxy_core::telemetry::record::{Party, Record};
use proxy_core::telemetry::recorder::Recorder;
use proxy_core::util::dns_client::DialledAddress;
use proxy_core::util::net;
use proxy_rules::snapshot::{EgressMode, EgressPolicy, HostSource, normalize_host};
use proxy_wire::detect::sni::{SniResult, parse_sni};
use proxy_wire::detect::{DetectedProtocol, detect_protocol, read_client_hello};
use proxy_wire::http::{Failure, HttpClient, authority_host};
use proxy_wire::tcp::Stream;
use proxy_wire::transport::ClientKind;
use std::future::{pending, poll_fn};
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::Instant;

/// How long an audited client may take to name its host. A server-first protocol pays this delay.
const AUDIT_WAIT: Duration = Duration::from_millis(100);
/// How long a denied client may take to name its host. It only waits longer for its reset.
const DENY_WAIT: Duration = Duration::from_secs(1);
/// The `audit` of the traffic that `Deny` would reject.
const AUDITED_BY: &str = "MeshSettings";

/// A connection to a destination that the mesh does not know.
#[derive(Debug)]
pub(super) struct EgressConnection {
    pub(super) outbound: Arc<Outbound>,
    pub(super) client: ClientInfo,
    /// The address that the application chose.
    pub(super) destination: SocketAddr,
    /// False if the address may be in the mesh, and so must not be dialled in plaintext.
    is_outside: bool,
    /// The client for requests to unlisted hosts.
    pub(super) passthrough: OnceLock<Arc<HttpClient>>,
}

pub(super) async fn serve(
    outbound: Arc<Outbound>,
    policy: Arc<EgressPolicy>,
    stream: TcpStream,
    destination: SocketAddr,
    is_outside: bool,
) {
    let party = Party {
        address: stream.peer_addr().ok(),
        identity: outbound.shared.identity(),
    };
    let dialled = DialledAddress {
        address: destination.ip().to_canonical(),
        at: Instant::now(),
        may_fail_over: true,
    };
    let mut connection = EgressConnection {
        outbound: outbound.clone(),
        client: ClientInfo {
            party,
            hash: 0,
            dialled: Some(Box::new(dialled)),
        },
        destination,
        is_outside,
        passthrough: OnceLock::new(),
    };
    let (mut stream, port) = (Stream::new(stream), destination.port());
    if let Some((listener, host)) = connection.find_by_address(&policy, dialled).await {
        connection.client.dialled = Some(Box::new(DialledAddress {
            may_fail_over: false,
            ..dialled
        }));
        return connection.relay_listed(stream, &listener, host).await;
    }
    let is_routed = policy.has_source(port, HostSource::Authority);
    let wait = match connection.mode() {
        // A timeout would pass a slow client through without its routes and its TLS.
        _ if is_routed || policy.has_source(port, HostSource::Sni) => None,
        EgressMode::Allow => return connection.relay_unlisted(stream, None).await,
        EgressMode::Audit => Some(AUDIT_WAIT),
        EgressMode::Deny => Some(DENY_WAIT),
    };
    let Ok(protocol) = detect(&mut stream, wait).await else {
        return tracing::debug!("client disconnected before sending data");
    };
    // The client may have been silent for long.
    let policy = outbound.egress_policy().unwrap_or(policy);
    let serves_http = is_routed || connection.mode() == EgressMode::Deny;
    match protocol {
        DetectedProtocol::Http1 if serves_http => {
            let shared = &outbound.shared;
            shared.serve_http1(stream, pending(), connection).await;
        }
        DetectedProtocol::Http2 if serves_http => {
            let (shared, kind) = (&outbound.shared, ClientKind::Workload);
            shared
                .serve_http2(stream, kind, pending(), connection)
                .await;
        }
        DetectedProtocol::Http1 => {
            let host = peek_host(stream.buffered());
            connection.relay_unlisted(stream, host).await;
        }
        DetectedProtocol::Tls => connection.relay_tls(&policy, stream).await,
        DetectedProtocol::Http2 | DetectedProtocol::Opaque => {
            connection.relay_unlisted(stream, None).await;
        }
    }
}

/// Detects the protocol, and buffers a whole ClientHello. A client that is silent for `wait` counts
/// as opaque.
async fn detect(stream: &mut Stream, wait: Option<Duration>) -> io::Result<DetectedProtocol> {
    let readable = poll_fn(|context| stream.poll_readable(context));
    let has_data = match wait {
        None => readable.await?,
        Some(wait) => tokio::time::timeout(wait, readable)
            .await
            .unwrap_or(Ok(false))?,
    };
    if !has_data {
        return Ok(DetectedProtocol::Opaque);
    }
    let never_connect = async || pending::<io::Result<Stream>>().await;
    let detected = detect_protocol(stream, None, never_connect).await?.detected;
    if detected == DetectedProtocol::Tls {
        read_client_hello::<io::Error>(stream).await?;
    }
    Ok(detected)
}

/// Finds the `Host` in the start of an HTTP/1 request. It only names the record.
fn peek_host(bytes: &[u8]) -> Option<Arc<str>> {
    let lines = bytes.split(|byte| *byte == b'\n');
    let mut head = lines.take_while(|line| !line.trim_ascii().is_empty());
    head.find_map(|line| {
        let (name, value) = line.split_at_checked("host:".len())?;
        let value = name.eq_ignore_ascii_case(b"host:").then_some(value)?;
        authority_host(value.trim_ascii())
    })
}

impl EgressConnection {
    /// Returns the current action for an unlisted host at this connection's destination.
    fn mode(&self) -> EgressMode {
        let policy = self.outbound.egress_policy();
        if !self.is_outside {
            EgressMode::Deny
        } else if policy.is_some_and(|policy| policy.lists_network(self.destination)) {
            EgressMode::Allow
        } else {
            self.outbound.egress_mode()
        }
    }

    /// Authorizes the traffic to an unlisted host, and records the decision.
    pub(super) fn authorize(&self, record: &mut Record) -> Result<(), Failure> {
        let (failure, text) = match self.mode() {
            EgressMode::Allow => return Ok(()),
            EgressMode::Audit => {
                record.audit = Some(AUDITED_BY.into());
                (None, "allowed egress that `Deny` would reject")
            }
            EgressMode::Deny if self.is_outside => (Some(Failure::EgressDenied), "denied egress"),
            EgressMode::Deny => (
                Some(Failure::NoDestination),
                "cannot tell whether a destination is in the mesh",
            ),
        };
        let destination = self.destination.to_string();
        if self.outbound.should_log(&destination) {
            let (host, reason) = (record.host.as_deref(), failure.map(Failure::name));
            tracing::info!(destination, host, reason, "{text}");
        }
        failure.map_or(Ok(()), Err)
    }

    /// Fills in both ends of a record.
    pub(super) fn describe(&self, record: &mut Record, host: Option<Arc<str>>) {
        record.client = self.client.party.clone();
        record.server.address = Some(self.destination);
        record.host = host;
    }

    /// Returns the listener of an external service. The xDS client subscribes to it in advance.
    pub(super) async fn binding(&self, listener: &Arc<str>) -> Option<Arc<Binding>> {
        if let Some(binding) = self.outbound.binding(listener, None) {
            return Some(binding);
        }
        self.outbound.resolve(listener).await;
        self.outbound.binding(listener, None)
    }

    /// Returns the listener and the host of a `tcp` port whose host resolves to the destination.
    async fn find_by_address(
        &self,
        policy: &EgressPolicy,
        dialled: DialledAddress,
    ) -> Option<(Arc<str>, Arc<str>)> {
        let mut candidates = Vec::new();
        for entry in &policy.ports {
            if entry.port == self.destination.port() && entry.host_source == HostSource::Address {
                let hosts = entry.hosts.exact();
                candidates.extend(hosts.map(|host| (entry.listener.clone(), host.clone())));
            }
        }
        let (dns, tasks) = (&self.outbound.settings.dns, &self.outbound.shared.tasks);
        // The cached answers come first, so that a known address costs no lookup of other hosts.
        for freshness in [None, Some(dialled)] {
            let lookups = candidates.iter();
            let lookups = lookups.map(|(_, host)| dns.resolve(host, freshness, tasks));
            let mut answers = lookups.collect::<FuturesOrdered<_>>().enumerate();
            while let Some((index, addresses)) = answers.next().await {
                if addresses.contains(&dialled.address) {
                    return Some(candidates[index].clone());
                }
            }
        }
        None
    }

    fn start_record(&self, service: &str, host: Option<Arc<str>>) -> Box<Recorder> {
        let shared = &self.outbound.shared;
        let mut recorder = shared.record_connection(Direction::Outbound, service);
        self.describe(&mut recorder.record, host);
        recorder
    }

    async fn relay_tls(&self, policy: &EgressPolicy, stream: Stream) {
        let host = match parse_sni(stream.buffered()) {
            SniResult::Found(name) => normalize_host(&name),
            SniResult::Incomplete | SniResult::Absent => None,
        };
        let (port, name) = (self.destination.port(), host.as_deref());
        let listener = name.and_then(|name| policy.listener(port, HostSource::Sni, name));
        match (listener, host) {
            (Some(listener), Some(host)) => self.relay_listed(stream, &listener, host).await,
            (_, host) => self.relay_unlisted(stream, host).await,
        }
    }

    /// Relays the connection to what `host` resolves to.
    async fn relay_listed(&self, mut stream: Stream, listener: &Arc<str>, host: Arc<str>) {
        let Some(binding) = self.binding(listener).await else {
            let recorder = self.start_record("", Some(host));
            recorder.fail(Failure::NoDestination.name());
            return stream.reset();
        };
        let listener = &binding.listener;
        let recorder = self.start_record(&listener.destination.name, Some(host));
        self.outbound
            .serve_opaque(listener, &self.client, stream, None, recorder)
            .await;
    }

    /// Relays the connection to its original destination, unless that is denied.
    async fn relay_unlisted(&self, mut stream: Stream, host: Option<Arc<str>>) {
        let mut recorder = self.start_record("", host);
        let failure = match self.authorize(&mut recorder.record) {
            Ok(()) => match net::connect(self.destination, EGRESS_CONNECT_TIMEOUT).await {
                Ok(upstream) => {
                    let upstream = Stream::new(upstream);
                    return self
                        .outbound
                        .relay(stream, upstream, recorder, pending())
                        .await;
                }
                Err(_) => Failure::Connect,
            },
            Err(failure) => failure,
        };
        recorder.fail(failure.name());
        stream.reset();
    }
}
