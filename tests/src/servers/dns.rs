//! A DNS client that queries a sidecar's DNS listener, and a DNS server for hosts outside the mesh.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use tokio::net::UdpSocket;
use tokio::sync::watch;

/// A response may have to wait for the sidecar's request to its controller.
const TIMEOUT: Duration = Duration::from_secs(5);
/// `A` and `AAAA` (RFC 1035 §3.2.2, RFC 3596 §2.1).
const TYPES: [u16; 2] = [1, 28];
/// The size of a message's header (RFC 1035 §4.1.1).
const HEADER_LEN: usize = 12;

/// A client with its own UDP socket.
#[derive(Debug)]
pub struct DnsClient {
    socket: UdpSocket,
}

impl DnsClient {
    /// Creates a client of the listener at `server`. Fails if no socket can be opened.
    pub async fn new(server: SocketAddr) -> std::io::Result<DnsClient> {
        let socket = UdpSocket::bind("127.0.0.1:0").await?;
        socket.connect(server).await?;
        Ok(DnsClient { socket })
    }

    /// Returns a name's first IPv4 address and its TTL in seconds. Fails if there is none.
    pub async fn v4(&self, name: &str) -> anyhow::Result<(IpAddr, u32)> {
        self.query(name, TYPES[0]).await
    }

    /// Returns a name's first IPv6 address and its TTL in seconds. Fails if there is none.
    pub async fn v6(&self, name: &str) -> anyhow::Result<(IpAddr, u32)> {
        self.query(name, TYPES[1]).await
    }

    async fn query(&self, name: &str, kind: u16) -> anyhow::Result<(IpAddr, u32)> {
        let id = rand::random::<u16>();
        let packet = encode_query(id, name, kind)?;
        self.socket.send(&packet).await?;
        let mut response = [0; 512];
        let length = loop {
            let receive = self.socket.recv(&mut response);
            let length = tokio::time::timeout(TIMEOUT, receive)
                .await
                .with_context(|| format!("no response for {name}"))??;
            // Skip late responses to earlier, abandoned queries.
            if response[..2] == id.to_be_bytes() {
                break length;
            }
        };
        let code = response[3] & 15;
        ensure!(
            code == 0 && response[6..8] != [0, 0],
            "{name}: no address, code {code}"
        );
        parse_record(&response[packet.len()..length])
            .with_context(|| format!("{name}: malformed response"))
    }
}

/// A host name and one of its addresses.
pub type HostRecord = (&'static str, Ipv4Addr);

/// Serves `A` records over UDP until the runtime stops, and returns a handle that replaces them.
/// Other queries get an empty response. Fails if `address` cannot be bound.
pub async fn serve(
    address: SocketAddr,
    records: &[HostRecord],
) -> anyhow::Result<watch::Sender<Vec<HostRecord>>> {
    let (handle, records) = watch::channel(records.to_vec());
    let socket = UdpSocket::bind(address).await?;
    tokio::spawn(async move {
        let mut query = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut query).await {
            let response = respond(&query[..length], &records.borrow());
            if let Some(response) = response {
                socket.send_to(&response, client).await.ok();
            }
        }
    });
    Ok(handle)
}

fn respond(query: &[u8], records: &[HostRecord]) -> Option<Vec<u8>> {
    let rest = query.get(HEADER_LEN..)?;
    // The name's empty last label is followed by the type and the class.
    let question = rest.get(..rest.iter().position(|byte| *byte == 0)? + 5)?;
    let is_queried = |name: &str| {
        let query = encode_query(0, name, TYPES[0]);
        query.is_ok_and(|query| query[HEADER_LEN..].eq_ignore_ascii_case(question))
    };
    let found: Vec<_> = records
        .iter()
        .filter(|(name, _)| is_queried(name))
        .collect();
    let mut response = query[..2].to_vec();
    response.extend([
        0x81,
        0x80,
        0,
        1,
        0,
        u8::try_from(found.len()).ok()?,
        0,
        0,
        0,
        0,
    ]);
    response.extend(question);
    for (_, ip) in found {
        // A pointer to the question's name, `A`, `IN`, a TTL of 60 s and the length.
        response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4]);
        response.extend(ip.octets());
    }
    Some(response)
}

fn encode_query(id: u16, name: &str, kind: u16) -> anyhow::Result<Vec<u8>> {
    let mut packet = id.to_be_bytes().to_vec();
    packet.extend([1, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
    for label in name.split('.') {
        packet.push(u8::try_from(label.len()).context("a label is too long")?);
        packet.extend(label.as_bytes());
    }
    packet.push(0);
    packet.extend(kind.to_be_bytes());
    packet.extend([0, 1]);
    Ok(packet)
}

/// Parses the first record after the question section.
fn parse_record(mut bytes: &[u8]) -> Option<(IpAddr, u32)> {
    // Skip the name: labels up to an empty one, or a compression pointer.
    loop {
        match *bytes.first()? {
            0 => break bytes = &bytes[1..],
            pointer if pointer >= 0xc0 => break bytes = bytes.get(2..)?,
            length => bytes = bytes.get(usize::from(length) + 1..)?,
        }
    }
    let ttl = u32::from_be_bytes(bytes.get(4..8)?.try_into().ok()?);
    let data = bytes.get(10..)?;
    let address = match u16::from_be_bytes(bytes.get(8..10)?.try_into().ok()?) {
        4 => IpAddr::from(<[u8; 4]>::try_from(data.get(..4)?).ok()?),
        16 => IpAddr::from(<[u8; 16]>::try_from(data.get(..16)?).ok()?),
        _ => return None,
    };
    Some((address, ttl))
}
