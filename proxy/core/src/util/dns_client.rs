//! Upstream DNS client. Forwards raw queries to the host's resolvers, or to the configured ones.

mod hosts;
mod slots;

pub use hosts::{DialledAddress, HostResolver};
pub use slots::QuerySlots;

use super::net::ephemeral_ports;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use rand::RngExt;
use rustix::net::netdevice::name_to_index;
use std::future::ready;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, timeout, timeout_at};
use xds_api::runtime::resolv_conf::{NameServer, name_servers};

/// Time before the next resolver is queried too. c-ares abandons a query after 2 s.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Attempts across all resolvers for the proxy's own queries, because packets may be lost.
const MIN_ATTEMPTS: usize = 3;
/// How long a response is awaited. By default, the C library waits this long for a name server.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for a forwarded UDP query, whose client decides when to give up. This is the longest
/// `timeout` of resolv.conf(5). Over TCP, waiting queries hold up their connection.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a failure is held back for another resolver's answer. The C library would take it for
/// a timeout after 5 s, and then abandon its search list.
const FAILURE_DELAY: Duration = Duration::from_secs(4);
/// The largest possible UDP response.
const MAX_UDP_SIZE: usize = 65_535;
/// The C library's limit on name servers.
const MAX_RESOLVERS: usize = 3;
/// Lower ports require privileges.
const FIRST_UNPRIVILEGED: u16 = 1_024;
/// Minimum size of the source port range, which an attacker must guess from to forge a response.
const MIN_SOURCE_PORTS: usize = 1_024;
/// Source ports to try for one query. Few ports of such a large range are in use.
const BIND_ATTEMPTS: usize = 8;
/// The size of the DNS header, which starts with a two-byte ID and precedes the questions.
const HEADER_LEN: usize = 12;

/// The upstream resolvers: a fixed list, or those of `resolv.conf`, which is reloaded when it
/// changes.
#[derive(Debug, Clone)]
pub struct DnsUpstreams(Arc<ResolverSource>);

#[derive(Debug)]
enum ResolverSource {
    Static(Vec<SocketAddr>),
    File(ResolvConf),
}

#[derive(Debug)]
struct ResolvConf {
    path: PathBuf,
    /// The proxy's own addresses, which are excluded to prevent loops.
    own_addresses: Vec<SocketAddr>,
    cache: Mutex<CachedResolvers>,
}

#[derive(Debug, Default)]
struct CachedResolvers {
    modified: Option<SystemTime>,
    resolvers: Vec<SocketAddr>,
}

impl DnsUpstreams {
    /// Uses a fixed list of resolvers.
    pub fn from_addresses(resolvers: Vec<SocketAddr>) -> Self {
        Self(Arc::new(ResolverSource::Static(resolvers)))
    }

    /// Uses the resolvers of a `resolv.conf`, except `own_addresses`.
    pub fn from_resolv_conf(path: PathBuf, own_addresses: Vec<SocketAddr>) -> Self {
        Self(Arc::new(ResolverSource::File(ResolvConf {
            path,
            own_addresses,
            cache: Mutex::default(),
        })))
    }

    fn current(&self) -> Vec<SocketAddr> {
        let file = match &*self.0 {
            ResolverSource::Static(resolvers) => return resolvers.clone(),
            ResolverSource::File(file) => file,
        };
        let modified = std::fs::metadata(&file.path).and_then(|found| found.modified());
        let mut cache = file.cache.lock();
        let modified = modified.ok();
        if modified.is_some() && modified == cache.modified {
            return cache.resolvers.clone();
        }
        if let Ok(text) = std::fs::read_to_string(&file.path) {
            cache.resolvers = parse(&text, &file.own_addresses);
            cache.modified = modified;
        }
        cache.resolvers.clone()
    }

    /// Sends one of the proxy's own queries, and repeats it while there is no response. Returns
    /// `None` if no resolver responded.
    pub async fn query(&self, packet: &[u8], udp: bool) -> Option<Vec<u8>> {
        self.exchange(packet, udp, MIN_ATTEMPTS, RESPONSE_TIMEOUT)
            .await
    }

    /// Like [`Self::query`], for an application's query. That is sent at most once to each
    /// resolver: the application repeats it, and more copies would burden a slow name server.
    pub async fn forward(&self, packet: &[u8], udp: bool) -> Option<Vec<u8>> {
        let limit = if udp {
            FORWARD_TIMEOUT
        } else {
            RESPONSE_TIMEOUT
        };
        self.exchange(packet, udp, 1, limit).await
    }

    /// Sends the query unchanged to each resolver in turn, and accepts the response to any attempt
    /// within `limit`. After a failure response it tries the next resolver, as the C library would
    /// if it saw them.
    async fn exchange(
        &self,
        packet: &[u8],
        udp: bool,
        min_attempts: usize,
        limit: Duration,
    ) -> Option<Vec<u8>> {
        let start = Instant::now();
        let resolvers = self.current();
        let attempts = resolvers.len().max(min_attempts);
        let mut pending = FuturesUnordered::new();
        let mut failure = None;
        for (attempt, &resolver) in resolvers.iter().cycle().take(attempts).enumerate() {
            pending.push(async move {
                if udp {
                    query_udp(resolver, packet).await
                } else {
                    query_tcp(resolver, packet).await
                }
            });
            match timeout(ATTEMPT_TIMEOUT, first_answer(&mut pending, &mut failure)).await {
                Ok(Some(response)) => return Some(response),
                Ok(None) if attempt + 1 >= resolvers.len() => break,
                Ok(None) | Err(_) => {}
            }
        }
        let waiting = first_answer(&mut pending, &mut failure);
        let answer = timeout_at(start + FAILURE_DELAY, waiting).await;
        if let Some(response) = answer.ok().flatten().or(failure) {
            return Some(response);
        }
        let mut responses = pending.filter_map(|response| ready(response.ok()));
        timeout_at(start + limit, responses.next()).await.ok()?
    }
}

/// Returns the first conclusive response, or `None` if all pending queries fail.
async fn first_answer(
    pending: &mut FuturesUnordered<impl Future<Output = io::Result<Vec<u8>>>>,
    failure: &mut Option<Vec<u8>>,
) -> Option<Vec<u8>> {
    while let Some(response) = pending.next().await {
        match response {
            Ok(response) if is_server_failure(&response) => {
                *failure = failure.take().or(Some(response))
            }
            Ok(response) => return Some(response),
            Err(_) => {}
        }
    }
    None
}

fn parse(text: &str, own_addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let resolvers = name_servers(text).filter_map(socket_address);
    let others = resolvers.filter(|it| !own_addresses.contains(it));
    others.take(MAX_RESOLVERS).collect()
}

/// Returns a name server's socket address. A link-local one, as home routers announce, includes
/// its interface.
fn socket_address(server: NameServer<'_>) -> Option<SocketAddr> {
    let (IpAddr::V6(ip), Some(zone)) = (server.address, server.zone) else {
        return Some(SocketAddr::new(server.address, 53));
    };
    let index = zone.parse::<u32>().or_else(|_| interface_index(zone));
    Some(SocketAddrV6::new(ip, 53, 0, index.ok()?).into())
}

/// Returns the index of an interface. Any socket works for the lookup.
fn interface_index(interface: &str) -> io::Result<u32> {
    let socket = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    Ok(name_to_index(&socket, interface)?)
}

/// Queries over UDP with a fresh socket and a random ID, so that a spoofer must guess both.
async fn query_udp(resolver: SocketAddr, packet: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr = match resolver {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = bind_source_port(any).await?;
    socket.connect(resolver).await?;
    let query = with_id(packet, rand::rng().random());
    socket.send(&query).await?;
    // Not zeroed, because each of hundreds of pending queries would then occupy all these pages.
    let mut response = Vec::<u8>::with_capacity(MAX_UDP_SIZE);
    loop {
        response.clear();
        socket.recv_buf(&mut response).await?;
        if is_response_to(&query, &response) {
            return Ok(with_id(&response, id(packet)));
        }
    }
}

/// Binds a port outside the ephemeral range. Conntrack remembers for a while whether traffic from a
/// port to a name server is redirected. A workload's query from a port that the proxy just used
/// would bypass the proxy, and fail to resolve mesh names. In the reverse case, the proxy would
/// query itself.
async fn bind_source_port(any: IpAddr) -> io::Result<UdpSocket> {
    static SOURCE_PORTS: LazyLock<Option<RangeInclusive<u16>>> =
        LazyLock::new(|| non_ephemeral_ports(ephemeral_ports()?));
    if let Some(ports) = &*SOURCE_PORTS {
        for _ in 0..BIND_ATTEMPTS {
            let port = rand::random_range(ports.clone());
            if let Ok(socket) = UdpSocket::bind((any, port)).await {
                return Ok(socket);
            }
        }
    }
    UdpSocket::bind((any, 0)).await
}

/// Returns the ports above the ephemeral range, or else below it. `None` if too few are left.
fn non_ephemeral_ports(ephemeral: RangeInclusive<u16>) -> Option<RangeInclusive<u16>> {
    let above = ephemeral.end().saturating_add(1)..=u16::MAX;
    let below = FIRST_UNPRIVILEGED..=ephemeral.start().saturating_sub(1);
    [above, below]
        .into_iter()
        .find(|ports| ports.len() >= MIN_SOURCE_PORTS)
}

async fn query_tcp(resolver: SocketAddr, packet: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(resolver).await?;
    let query = with_id(packet, rand::rng().random());
    let length = u16::try_from(query.len()).map_err(io::Error::other)?;
    let framed = [&length.to_be_bytes()[..], &query].concat();
    stream.write_all(&framed).await?;
    let length = stream.read_u16().await?;
    let mut response = vec![0; usize::from(length)];
    stream.read_exact(&mut response).await?;
    if is_response_to(&query, &response) {
        Ok(with_id(&response, id(packet)))
    } else {
        Err(io::ErrorKind::InvalidData.into())
    }
}

fn id(packet: &[u8]) -> u16 {
    u16::from_be_bytes([packet[0], packet[1]])
}

fn with_id(packet: &[u8], id: u16) -> Vec<u8> {
    let mut changed = packet.to_vec();
    changed[..2].copy_from_slice(&id.to_be_bytes());
    changed
}

/// Returns whether a packet responds to the query: same ID, QR bit set, and same question.
pub fn is_response_to(query: &[u8], response: &[u8]) -> bool {
    let Some(end) = question_end(query) else {
        return false;
    };
    let is_response = response.len() >= HEADER_LEN && response[2] & 0x80 != 0;
    if !is_response || response[..2] != query[..2] {
        return false;
    }
    // A resolver that refuses the query may omit the question.
    let questions = u16::from_be_bytes([response[4], response[5]]);
    let question = response.get(HEADER_LEN..end);
    questions == 0 || question.is_some_and(|it| it.eq_ignore_ascii_case(&query[HEADER_LEN..end]))
}

/// Returns whether a response is inconclusive: SERVFAIL, NOTIMP or REFUSED (RFC 1035 §4.1.1).
fn is_server_failure(response: &[u8]) -> bool {
    matches!(response[3] & 0x0f, 2 | 4 | 5)
}

/// Returns the offset after the first question's name, type and class.
fn question_end(packet: &[u8]) -> Option<usize> {
    let mut at = HEADER_LEN;
    loop {
        let length = usize::from(*packet.get(at)?);
        at += 1 + length;
        match length {
            0 => return (at + 4 <= packet.len()).then_some(at + 4),
            1..=63 => {}
            // The first question has no earlier name that a compression pointer could refer to.
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An A query for `a`.
    const QUERY: &[u8] = b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x01a\0\0\x01\0\x01";

    #[test]
    fn resolv_conf_is_parsed_like_libc_without_own_addresses() {
        let text = "# made by hand\nsearch example.org\nnameserver 127.0.0.1\nnameserver 10.0.0.2\n nameserver fd00::1\nnameserver x\noptions ndots:5\nnameserver 10.0.0.3\nnameserver 10.0.0.4\n";
        let own_addresses = ["127.0.0.1:53".parse().expect("an address")];
        let found: Vec<_> = parse(text, &own_addresses)
            .iter()
            .map(ToString::to_string)
            .collect();
        assert_eq!(found, ["10.0.0.2:53", "[fd00::1]:53", "10.0.0.3:53"]);
    }

    #[test]
    fn link_local_name_server_keeps_its_interface() {
        let text = "nameserver fe80::1%lo\nnameserver fe80::2%7\nnameserver fe80::3%none\n";
        let found: Vec<_> = parse(text, &[]).iter().map(ToString::to_string).collect();
        assert_eq!(found, ["[fe80::1%1]:53", "[fe80::2%7]:53"]);
    }

    #[test]
    fn source_ports_are_outside_the_ephemeral_range() {
        assert_eq!(non_ephemeral_ports(32_768..=60_999), Some(61_000..=65_535));
        assert_eq!(non_ephemeral_ports(20_000..=65_535), Some(1_024..=19_999));
        assert_eq!(non_ephemeral_ports(1_024..=65_535), None);
    }

    #[tokio::test]
    async fn query_is_sent_from_a_non_ephemeral_port() {
        let ephemeral = ephemeral_ports().expect("Linux provides the range");
        let server = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let address = server.local_addr().expect("an address");
        let task = tokio::spawn(async move {
            DnsUpstreams::from_addresses(vec![address])
                .query(QUERY, true)
                .await
        });
        let (_, client) = server.recv_from(&mut [0; 512]).await.expect("a query");
        task.abort();
        let port = client.port();
        assert!(
            non_ephemeral_ports(ephemeral).is_none_or(|ports| ports.contains(&port)),
            "{port}"
        );
    }

    /// Starts a name server that responds to every query with this RCODE.
    async fn server_with_rcode(code: u8) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let address = socket.local_addr().expect("an address");
        tokio::spawn(async move {
            let mut packet = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut packet).await {
                packet[2] |= 0x80;
                packet[3] = code;
                // The test may end without reading the response.
                socket.send_to(&packet[..length], client).await.ok();
            }
        });
        address
    }

    /// Receives a query, and returns its response and the client's address.
    async fn recv_query(server: &UdpSocket) -> (Vec<u8>, SocketAddr) {
        let mut packet = vec![0; 512];
        let (length, client) = server.recv_from(&mut packet).await.expect("a query");
        packet.truncate(length);
        packet[2] |= 0x80;
        (packet, client)
    }

    /// Asserts that a query succeeds while the name servers run `script`.
    async fn check(servers: &[&UdpSocket], script: impl Future<Output = ()>) {
        let address = |server: &&UdpSocket| server.local_addr().expect("an address");
        let resolvers = DnsUpstreams::from_addresses(servers.iter().map(address).collect());
        let both = async { tokio::join!(resolvers.query(QUERY, true), script) };
        let limit = Duration::from_secs(30);
        let (response, ()) = timeout(limit, both).await.expect("all queries");
        assert!(response.is_some());
    }

    #[tokio::test]
    async fn failure_does_not_wait_for_a_silent_server() {
        let silent = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let address = silent.local_addr().expect("an address");
        let resolvers = DnsUpstreams::from_addresses(vec![server_with_rcode(2).await, address]);
        let response = timeout(FORWARD_TIMEOUT / 2, resolvers.forward(QUERY, true)).await;
        assert_eq!(response.expect("no timeout").expect("a response")[3], 2);
    }

    #[tokio::test]
    async fn slow_response_is_accepted_after_the_next_server_was_queried() {
        let slow = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let silent = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let script = async {
            let (response, client) = recv_query(&slow).await;
            recv_query(&silent).await;
            slow.send_to(&response, client)
                .await
                .expect("the response is sent");
        };
        check(&[&slow, &silent], script).await;
    }

    #[tokio::test]
    async fn response_after_six_seconds_is_accepted() {
        let server = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let script = async {
            let (response, client) = recv_query(&server).await;
            tokio::time::sleep(Duration::from_secs(6)).await;
            let sent = server.send_to(&response, client).await;
            sent.expect("the response is sent");
        };
        check(&[&server], script).await;
    }

    #[tokio::test]
    async fn lost_query_is_retried() {
        let server = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let script = async {
            recv_query(&server).await;
            let (response, client) = recv_query(&server).await;
            server
                .send_to(&response, client)
                .await
                .expect("the response is sent");
        };
        check(&[&server], script).await;
    }

    #[tokio::test]
    async fn refused_query_goes_to_the_next_server() {
        for (codes, expected) in [([5, 0], 0), ([2, 3], 3), ([3, 0], 3), ([5, 2], 5)] {
            let [first, second] = codes.map(server_with_rcode);
            let resolvers = DnsUpstreams::from_addresses(vec![first.await, second.await]);
            let response = resolvers.query(QUERY, true).await.expect("a response");
            assert_eq!(response[3], expected, "{codes:?}");
        }
    }
}
