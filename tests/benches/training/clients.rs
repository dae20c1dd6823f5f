//! Clients that send random requests, on connections of random lifetimes.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use http_body_util::Full;
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, HOST};
use hyper::{Method, Request};
use maille_tests::gateway::{EdgeClient, EdgeConnection};
use maille_tests::{mesh, wait};
use rand::RngExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::application::{GRPC, MARKER};
use crate::messages::Field::{Constant, Random};
use crate::messages::{self, Head};

/// The first segment of each path. Routes match these.
pub(crate) const SECTIONS: [&str; 3] = ["accounts", "invoices", "static"];
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// The most requests that one HTTP/2 connection has in flight.
const MAX_STREAMS: usize = 8;

const HEADS: [Head; 3] = [
    &[("user-agent", Constant("curl/8.11.1"))],
    &[
        ("user-agent", Constant("Go-http-client/1.1")),
        ("content-type", Constant("application/json")),
        ("accept-encoding", Constant("gzip")),
        ("x-request-id", Random(36)),
        ("x-tenant", Random(8)),
    ],
    &[
        (
            "user-agent",
            Constant("Mozilla/5.0 (X11; Linux x86_64; rv:146.0) Gecko/20100101 Firefox/146.0"),
        ),
        ("accept", Constant("text/html,application/xml;q=0.9")),
        ("accept-language", Constant("de-DE,de;q=0.5")),
        ("accept-encoding", Constant("gzip, br")),
        ("origin", Constant("https://portal.example")),
        ("cache-control", Constant("no-cache")),
        ("connection", Constant("keep-alive")),
        ("dnt", Constant("1")),
        ("upgrade-insecure-requests", Constant("1")),
        ("x-forwarded-for", Constant("203.0.113.7")),
        ("referer", Random(90)),
        ("baggage", Random(120)),
        ("cookie", Random(500)),
        ("cookie", Random(60)),
        ("x-xsrf-token", Random(44)),
    ],
];
const GRPC_HEAD: Head = &[
    ("content-type", Constant(GRPC)),
    ("te", Constant("trailers")),
    ("user-agent", Constant("grpc-java-netty/1.76.0")),
    ("grpc-accept-encoding", Constant("gzip")),
    ("grpc-timeout", Constant("29999871u")),
    ("x-call-id", Random(16)),
];

/// A listener of a proxy, and the traffic that it gets.
#[derive(Debug, Clone)]
pub(crate) enum Target {
    Http(HttpTarget),
    /// The address of an echo server.
    Opaque(SocketAddr),
}

/// A listener for HTTP or gRPC.
#[derive(Debug, Clone)]
pub(crate) struct HttpTarget {
    pub(crate) client: EdgeClient,
    pub(crate) is_grpc: bool,
    /// Each request has one of these tokens, if there are any.
    pub(crate) tokens: Vec<String>,
}

/// Waits until the target serves traffic.
pub(crate) async fn await_ready(target: &Target) -> anyhow::Result<()> {
    wait::until("the target responds", READY_TIMEOUT, async || {
        send(target, 1, Duration::from_millis(100)).await
    })
    .await
}

/// Runs `count` clients, for at least one exchange. Fails if a response is not the application's.
pub(crate) async fn send(target: &Target, count: usize, duration: Duration) -> anyhow::Result<()> {
    let deadline = Instant::now() + duration;
    let mut clients = JoinSet::new();
    for _ in 0..count {
        let target = target.clone();
        clients.spawn(async move {
            loop {
                match &target {
                    Target::Http(target) => target.use_connection(deadline).await?,
                    Target::Opaque(address) => use_opaque_connection(*address, deadline).await?,
                }
                if Instant::now() >= deadline {
                    return anyhow::Ok(());
                }
            }
        });
    }
    clients.join_all().await.into_iter().collect()
}

/// Returns how many exchanges a client makes before it reconnects: a power of two up to 512.
fn lifetime() -> usize {
    1 << rand::random_range(0..10)
}

impl HttpTarget {
    async fn use_connection(&self, deadline: Instant) -> anyhow::Result<()> {
        let connection = self.client.connect().await?;
        let others = rand::random_range(0..MAX_STREAMS);
        let mut streams = Vec::from_iter((0..others).map_while(|_| connection.share()));
        streams.push(connection);
        // A connection belongs to one program, whose headers stay the same.
        let head = if self.is_grpc {
            GRPC_HEAD
        } else {
            HEADS[rand::random_range(0..HEADS.len())]
        };
        let sending = streams.into_iter();
        try_join_all(sending.map(|stream| self.send_requests(stream, head, deadline))).await?;
        Ok(())
    }

    async fn send_requests(
        &self,
        mut connection: EdgeConnection,
        head: Head,
        deadline: Instant,
    ) -> anyhow::Result<()> {
        for _ in 0..lifetime() {
            let request = self.request(head, &mut rand::rng())?;
            let response = connection.send(request).await?;
            ensure!(response.headers.contains_key(MARKER), "{response:?}");
            if Instant::now() >= deadline {
                break;
            }
        }
        Ok(())
    }

    fn request(
        &self,
        head: Head,
        random: &mut impl RngExt,
    ) -> anyhow::Result<Request<Full<Bytes>>> {
        let (method, body) = match random.random_range(0..20) {
            _ if self.is_grpc => (Method::POST, messages::body(random)),
            0..4 => (Method::POST, messages::body(random)),
            4 => (Method::PUT, messages::body(random)),
            5 => (Method::DELETE, Bytes::new()),
            _ => (Method::GET, Bytes::new()),
        };
        let section = SECTIONS[random.random_range(0..SECTIONS.len())];
        let path = match random.random_range(0..3) {
            _ if self.is_grpc => format!("/{section}/Update"),
            0 => format!("/{section}"),
            1 => format!("/{section}/v2/{}", messages::text(20, random)),
            _ => format!("/{section}/search?q={}&page=2", messages::text(40, random)),
        };
        let mut request = Request::builder().method(method).uri(path);
        let headers = request.headers_mut().context("the path is invalid")?;
        headers.insert(HOST, mesh::HOST.try_into()?);
        headers.extend(messages::headers(head, random)?);
        if !self.tokens.is_empty() {
            let token = &self.tokens[random.random_range(0..self.tokens.len())];
            headers.insert(AUTHORIZATION, format!("Bearer {token}").try_into()?);
        }
        Ok(request.body(Full::new(body))?)
    }
}

async fn use_opaque_connection(address: SocketAddr, deadline: Instant) -> anyhow::Result<()> {
    let mut socket = TcpStream::connect(address).await?;
    socket.set_nodelay(true)?;
    let (mut reader, mut writer) = socket.split();
    for _ in 0..lifetime() {
        let message = messages::body(&mut rand::rng());
        let mut echo = vec![0; message.len()];
        tokio::try_join!(writer.write_all(&message), reader.read_exact(&mut echo))?;
        if Instant::now() >= deadline {
            break;
        }
    }
    Ok(())
}
