//! Asks name servers, packet by packet: the host's own, or those that the configuration names.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use rand::RngExt;
use rustix::net::netdevice::name_to_index;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// Until the next resolver is asked, too: c-ares gives up a question after 2 s.
const TURN: Duration = Duration::from_millis(1_500);
/// Questions, over all resolvers: the last turn ends before the C library's 5 s do.
const TURNS: usize = 3;
/// The largest UDP answer there can be.
const LARGEST: usize = 65_535;
/// As many as the C library takes.
const RESOLVERS: usize = 3;
/// Which ports the kernel gives to programs that name none, of UDP and TCP, v4 and v6.
const GIVEN: &str = "/proc/sys/net/ipv4/ip_local_port_range";
/// Below these a port takes rights.
const UNPRIVILEGED: u16 = 1_024;
/// As many ports as have to be there to ask from: who would forge an answer has to guess one.
const ENOUGH: usize = 1_024;
/// Ports that are tried for one question: of so many hardly one is in use.
const PORTS_TRIED: usize = 8;
/// The two bytes of the id, and where the questions begin.
const HEADER: usize = 12;

/// The host's resolvers: given, or those of `resolv.conf`, read again when it changes.
#[derive(Debug, Clone)]
pub struct Resolvers {
    source: Arc<Source>,
}

#[derive(Debug)]
enum Source {
    Given(Vec<SocketAddr>),
    File {
        path: PathBuf,
        /// Our own addresses, lest we ask ourselves.
        own: Vec<SocketAddr>,
        read: Mutex<Read>,
    },
}

#[derive(Debug, Default)]
struct Read {
    modified: Option<SystemTime>,
    resolvers: Vec<SocketAddr>,
}

impl Resolvers {
    /// Always these.
    pub fn given(resolvers: Vec<SocketAddr>) -> Self {
        Self {
            source: Arc::new(Source::Given(resolvers)),
        }
    }

    /// Those of a `resolv.conf`, without `own`.
    pub fn file(path: PathBuf, own: Vec<SocketAddr>) -> Self {
        let read = Mutex::default();
        Self {
            source: Arc::new(Source::File { path, own, read }),
        }
    }

    fn now(&self) -> Vec<SocketAddr> {
        let (path, own, read) = match &*self.source {
            Source::Given(resolvers) => return resolvers.clone(),
            Source::File { path, own, read } => (path, own, read),
        };
        let modified = std::fs::metadata(path).and_then(|found| found.modified());
        let mut read = read.lock().expect("no code panics while it holds the list");
        let modified = modified.ok();
        if modified.is_some() && modified == read.modified {
            return read.resolvers.clone();
        }
        if let Ok(text) = std::fs::read_to_string(path) {
            read.resolvers = parse(&text, own);
            read.modified = modified;
        }
        read.resolvers.clone()
    }

    /// Asks one after the other, with a question as it stands, and hears those that are late all the same. Where none is left it begins anew: a
    /// packet may be lost. Where one refuses, the next may know: so does the C library, which sees only us. `None`: none of them answered.
    pub(crate) async fn ask(&self, packet: &[u8], udp: bool) -> Option<Vec<u8>> {
        let resolvers = self.now();
        let turns = resolvers.len().max(TURNS);
        let mut asked = FuturesUnordered::new();
        let mut refusal = None;
        for (turn, &resolver) in resolvers.iter().cycle().take(turns).enumerate() {
            asked.push(async move {
                match udp {
                    true => over_udp(resolver, packet).await,
                    false => over_tcp(resolver, packet).await,
                }
            });
            match timeout(TURN, heard(&mut asked, &mut refusal)).await {
                Ok(Some(answer)) => return Some(answer),
                Ok(None) if turn + 1 >= resolvers.len() => break,
                Ok(None) | Err(_) => {}
            }
        }
        refusal
    }
}

/// The first answer that says something of the name. `None`: all that were asked refuse, or cannot be asked.
async fn heard(
    asked: &mut FuturesUnordered<impl Future<Output = io::Result<Vec<u8>>>>,
    refusal: &mut Option<Vec<u8>>,
) -> Option<Vec<u8>> {
    while let Some(answer) = asked.next().await {
        match answer {
            Ok(answer) if refuses(&answer) => *refusal = refusal.take().or(Some(answer)),
            Ok(answer) => return Some(answer),
            Err(_) => {}
        }
    }
    None
}

fn parse(text: &str, own: &[SocketAddr]) -> Vec<SocketAddr> {
    let resolver = |line: &str| -> Option<SocketAddr> {
        let mut words = line.split_whitespace();
        if words.next()? != "nameserver" {
            return None;
        }
        address(words.next()?)
    };
    let all = text.lines().filter_map(resolver);
    all.filter(|one| !own.contains(one))
        .take(RESOLVERS)
        .collect()
}

/// A name server's address. One that is good on one link alone, as home routers tell it, comes with its interface: `fe80::1%eth0`.
fn address(text: &str) -> Option<SocketAddr> {
    let Some((ip, interface)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, 53));
    };
    let index = interface.parse::<u32>().or_else(|_| index(interface));
    Some(SocketAddrV6::new(ip.parse().ok()?, 53, 0, index.ok()?).into())
}

/// The number of an interface. Any socket will do to ask for it.
fn index(interface: &str) -> io::Result<u32> {
    let socket = std::net::UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
    Ok(name_to_index(&socket, interface)?)
}

/// From a socket of its own, with an id of its own: whoever wants to slip in an answer has to guess both.
async fn over_udp(resolver: SocketAddr, packet: &[u8]) -> io::Result<Vec<u8>> {
    let any: IpAddr = match resolver {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = bind(any).await?;
    socket.connect(resolver).await?;
    let asked = with_id(packet, rand::rng().random());
    socket.send(&asked).await?;
    // Not filled with zeros: of hundreds that wait, each would hold as many pages as the largest answer has.
    let mut answer = Vec::<u8>::with_capacity(LARGEST);
    loop {
        answer.clear();
        socket.recv_buf(&mut answer).await?;
        if answers(&asked, &answer) {
            return Ok(with_id(&answer, id(packet)));
        }
    }
}

/// Binds a port that no program gets by itself. The kernel remembers for a while whether what goes from one port to a name server is redirected. So a question of
/// the workload from a port that we have just used would pass us by, and a name of the mesh be unknown; and from a port that it has just used we would ask ourselves.
async fn bind(any: IpAddr) -> io::Result<UdpSocket> {
    static OWN: LazyLock<Option<RangeInclusive<u16>>> =
        LazyLock::new(|| not_given(&std::fs::read_to_string(GIVEN).ok()?));
    if let Some(ports) = &*OWN {
        for _ in 0..PORTS_TRIED {
            let port = rand::random_range(ports.clone());
            if let Ok(socket) = UdpSocket::bind((any, port)).await {
                return Ok(socket);
            }
        }
    }
    UdpSocket::bind((any, 0)).await
}

/// Ports above those that the kernel gives, or else below them. None: it gives nearly all.
fn not_given(given: &str) -> Option<RangeInclusive<u16>> {
    let mut ends = given.split_whitespace().map(str::parse::<u16>);
    let (first, last) = (ends.next()?.ok()?, ends.next()?.ok()?);
    let above = last.saturating_add(1)..=u16::MAX;
    let below = UNPRIVILEGED..=first.saturating_sub(1);
    [above, below]
        .into_iter()
        .find(|ports| ports.len() >= ENOUGH)
}

async fn over_tcp(resolver: SocketAddr, packet: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(resolver).await?;
    let asked = with_id(packet, rand::rng().random());
    let length = u16::try_from(asked.len()).map_err(io::Error::other)?;
    stream
        .write_all(&[&length.to_be_bytes()[..], &asked].concat())
        .await?;
    let length = stream.read_u16().await?;
    let mut answer = vec![0; usize::from(length)];
    stream.read_exact(&mut answer).await?;
    match answers(&asked, &answer) {
        true => Ok(with_id(&answer, id(packet))),
        false => Err(io::ErrorKind::InvalidData.into()),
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

/// Whether a packet is the answer to what was asked: the id, the answer bit, and the same question.
pub(crate) fn answers(asked: &[u8], answer: &[u8]) -> bool {
    let Some(end) = question_end(asked) else {
        return false;
    };
    let shape = answer.len() >= HEADER && answer[2] & 0x80 != 0;
    if !shape || answer[..2] != asked[..2] {
        return false;
    }
    // A resolver that refuses may leave the question out.
    let questions = u16::from_be_bytes([answer[4], answer[5]]);
    let same = || {
        answer
            .get(HEADER..end)
            .is_some_and(|found| found.eq_ignore_ascii_case(&asked[HEADER..end]))
    };
    questions == 0 || same()
}

/// Whether an answer says nothing of the name: SERVFAIL, NOTIMP or REFUSED (RFC 1035 §4.1.1).
fn refuses(answer: &[u8]) -> bool {
    matches!(answer[3] & 0x0f, 2 | 4 | 5)
}

/// Where the first question ends: its labels, its type and its class.
fn question_end(packet: &[u8]) -> Option<usize> {
    let mut at = HEADER;
    loop {
        let length = usize::from(*packet.get(at)?);
        at += 1 + length;
        match length {
            0 => return (at + 4 <= packet.len()).then_some(at + 4),
            1..=63 => {}
            // A question has nothing before it that a pointer could lead to.
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For the address of `a`.
    const QUESTION: &[u8] = b"\x12\x34\x01\0\0\x01\0\0\0\0\0\0\x01a\0\0\x01\0\x01";

    #[test]
    fn resolv_conf_is_read_as_the_c_library_reads_it_without_ourselves() {
        let text = "# made by hand\nsearch example.org\nnameserver 127.0.0.1\nnameserver 10.0.0.2\n nameserver fd00::1\nnameserver x\noptions ndots:5\nnameserver 10.0.0.3\nnameserver 10.0.0.4\n";
        let own = ["127.0.0.1:53".parse().expect("an address")];
        let found: Vec<_> = parse(text, &own).iter().map(ToString::to_string).collect();
        assert_eq!(found, ["10.0.0.2:53", "[fd00::1]:53", "10.0.0.3:53"]);
    }

    #[test]
    fn a_name_server_of_one_link_keeps_its_interface() {
        let text = "nameserver fe80::1%lo\nnameserver fe80::2%7\nnameserver fe80::3%none\n";
        let found: Vec<_> = parse(text, &[]).iter().map(ToString::to_string).collect();
        assert_eq!(found, ["[fe80::1%1]:53", "[fe80::2%7]:53"]);
    }

    #[test]
    fn questions_have_ports_that_programs_do_not_get_by_themselves() {
        assert_eq!(not_given("32768\t60999\n"), Some(61_000..=65_535));
        assert_eq!(not_given("20000\t65535\n"), Some(1_024..=19_999));
        assert_eq!(not_given("1024\t65535\n"), None);
    }

    #[tokio::test]
    async fn a_name_server_is_asked_from_such_a_port() {
        let given = std::fs::read_to_string(GIVEN).expect("Linux says it");
        let server = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let address = server.local_addr().expect("an address");
        let asking =
            tokio::spawn(async move { Resolvers::given(vec![address]).ask(QUESTION, true).await });
        let (_, asker) = server.recv_from(&mut [0; 512]).await.expect("a question");
        asking.abort();
        let port = asker.port();
        assert!(
            not_given(&given).is_none_or(|own| own.contains(&port)),
            "{port}"
        );
    }

    /// A name server that answers everything with this code.
    async fn answering(code: u8) -> SocketAddr {
        let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let address = socket.local_addr().expect("an address");
        tokio::spawn(async move {
            let mut packet = [0; 512];
            while let Ok((length, asker)) = socket.recv_from(&mut packet).await {
                packet[2] |= 0x80;
                packet[3] = code;
                // A test that ends does not wait for it.
                socket.send_to(&packet[..length], asker).await.ok();
            }
        });
        address
    }

    /// What a name server sends back, and to whom.
    async fn asked(server: &UdpSocket) -> (Vec<u8>, SocketAddr) {
        let mut packet = vec![0; 512];
        let (length, asker) = server.recv_from(&mut packet).await.expect("a question");
        packet.truncate(length);
        packet[2] |= 0x80;
        (packet, asker)
    }

    /// There is an answer where the name servers do this.
    async fn check(servers: &[&UdpSocket], doing: impl Future<Output = ()>) {
        let address = |server: &&UdpSocket| server.local_addr().expect("an address");
        let resolvers = Resolvers::given(servers.iter().map(address).collect());
        let both = async { tokio::join!(resolvers.ask(QUESTION, true), doing) };
        let limit = Duration::from_secs(30);
        let (answer, ()) = timeout(limit, both).await.expect("all questions");
        assert!(answer.is_some());
    }

    #[tokio::test]
    async fn a_slow_name_server_is_heard_after_the_next_was_asked() {
        let slow = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let silent = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let doing = async {
            let (answer, asker) = asked(&slow).await;
            asked(&silent).await;
            slow.send_to(&answer, asker).await.expect("it is sent");
        };
        check(&[&slow, &silent], doing).await;
    }

    #[tokio::test]
    async fn a_question_that_was_lost_is_asked_again() {
        let server = UdpSocket::bind("127.0.0.1:0").await.expect("a free port");
        let doing = async {
            asked(&server).await;
            let (answer, asker) = asked(&server).await;
            server.send_to(&answer, asker).await.expect("it is sent");
        };
        check(&[&server], doing).await;
    }

    #[tokio::test]
    async fn what_one_name_server_refuses_is_asked_of_the_next() {
        for (codes, expected) in [([5, 0], 0), ([2, 3], 3), ([3, 0], 3), ([5, 2], 5)] {
            let [first, second] = codes.map(answering);
            let resolvers = Resolvers::given(vec![first.await, second.await]);
            let answer = resolvers.ask(QUESTION, true).await.expect("an answer");
            assert_eq!(answer[3], expected, "{codes:?}");
        }
    }
}
