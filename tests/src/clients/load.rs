//! A closed-loop load generator that counts results at the client.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::client::conn::{http1, http2};
use hyper::http::request::Builder;
use hyper::{Method, Request};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::servers::backend::{LARGE_BODY, LARGE_PATH};

/// How long the last requests may take after the end of a load.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

/// The protocol of a load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoadProtocol {
    /// One connection per worker, with one request at a time.
    Http1,
    /// Like `Http1`, with responses of 64 KiB.
    Http1LargeResponse,
    /// A new connection for each request.
    Http1NewConnection,
    /// Unary calls with trailers. Each worker is a stream of one shared HTTP/2 connection.
    Grpc,
    /// One connection per worker. A request is a small message and its echo.
    TcpEcho,
    /// One connection per worker. A request is a write of 64 KiB, without a response.
    TcpBulk,
}

/// A closed-loop load: for `duration`, each of `workers` sends a request as soon as its last
/// completes.
#[derive(Debug, Clone)]
pub struct Load {
    pub kind: LoadProtocol,
    /// Connections (HTTP/1) or streams (gRPC).
    pub workers: usize,
    /// A limit on the requests a second, which are then evenly spaced.
    pub rate: Option<u32>,
    pub duration: Duration,
    pub address: SocketAddr,
    /// The `Host` or `:authority`.
    pub authority: String,
    /// The bearer token of every request.
    pub token: Option<String>,
}

/// The results of a load.
#[derive(Debug, Clone, Default)]
pub struct LoadReport {
    /// Requests with the expected response.
    pub succeeded: u64,
    /// Requests with another status, or no response.
    pub failed: u64,
    /// Time from the first request to the last response.
    pub elapsed: Duration,
    /// Microseconds, sorted.
    pub latencies: Vec<u32>,
}

impl LoadReport {
    /// Returns the `q` quantile (0 to 1) of the latencies, in microseconds.
    #[must_use]
    pub fn quantile(&self, q: f64) -> u32 {
        let last = self.latencies.len().saturating_sub(1);
        let index = (last as f64 * q).round() as usize;
        self.latencies.get(index).copied().unwrap_or(0)
    }

    /// Returns the successful requests a second.
    #[must_use]
    pub fn rate(&self) -> f64 {
        self.succeeded as f64 / self.elapsed.as_secs_f64()
    }
}

type Http1Sender = http1::SendRequest<Full<Bytes>>;
type Http2Sender = http2::SendRequest<Full<Bytes>>;

/// The connection of one worker.
enum LoadConnection {
    Http1(Http1Sender),
    PerRequest,
    Grpc(Http2Sender),
    Tcp(TcpStream),
}

impl Load {
    /// Sends the load. Fails if the initial connections do. A later failure is counted, and stops
    /// its worker.
    pub async fn run(&self) -> anyhow::Result<LoadReport> {
        let started = Instant::now();
        let mut connections = Vec::new();
        for _ in 0..self.workers {
            connections.push(match connections.first() {
                Some(LoadConnection::Grpc(shared)) => LoadConnection::Grpc(shared.clone()),
                _ => self.open().await?,
            });
        }
        let mut workers = JoinSet::new();
        for (index, connection) in (0..).zip(connections) {
            let working = self.clone().work(connection, index, started);
            let limit = self.duration + FINISH_TIMEOUT;
            workers.spawn(tokio::time::timeout(limit, working));
        }
        let mut report = LoadReport::default();
        while let Some(worker) = workers.join_next().await {
            let worker = worker.context("a load worker panicked")?;
            let worker = worker.context("a request did not finish")?;
            report.succeeded += worker.succeeded;
            report.failed += worker.failed;
            report.latencies.extend(worker.latencies);
        }
        report.elapsed = started.elapsed();
        report.latencies.sort_unstable();
        Ok(report)
    }

    /// Sends requests until the load ends or one fails.
    async fn work(self, mut connection: LoadConnection, index: u32, start: Instant) -> LoadReport {
        let mut report = LoadReport::default();
        for slot in (index..).step_by(self.workers) {
            if let Some(rate) = self.rate {
                let due = start + Duration::from_secs(1) * slot / rate;
                tokio::time::sleep_until(due.into()).await;
            }
            let (started, is_last) = (Instant::now(), start.elapsed() >= self.duration);
            if self.send(&mut connection, is_last).await.is_err() {
                report.failed += 1;
                break;
            }
            report.succeeded += 1;
            let micros = started.elapsed().as_micros().try_into().unwrap_or(u32::MAX);
            report.latencies.push(micros);
            if is_last {
                break;
            }
        }
        report
    }

    async fn send(&self, connection: &mut LoadConnection, is_last: bool) -> anyhow::Result<()> {
        match connection {
            LoadConnection::Http1(sender) => self.get(sender).await,
            LoadConnection::PerRequest => self.get(&mut self.http1().await?).await,
            LoadConnection::Grpc(sender) => self.call(sender).await,
            LoadConnection::Tcp(socket) => {
                if self.kind == LoadProtocol::TcpBulk {
                    socket.write_all(&LARGE_BODY).await?;
                }
                // The echo also confirms that a bulk transfer has arrived.
                if self.kind == LoadProtocol::TcpEcho || is_last {
                    let mut message = [1; 64];
                    socket.write_all(&message).await?;
                    socket.read_exact(&mut message).await?;
                }
                Ok(())
            }
        }
    }

    async fn get(&self, sender: &mut Http1Sender) -> anyhow::Result<()> {
        let is_large = self.kind == LoadProtocol::Http1LargeResponse;
        let request = self
            .request(Method::GET, if is_large { LARGE_PATH } else { "/bench" })
            .header("host", &self.authority)
            .body(Full::default())?;
        sender.ready().await?;
        let response = sender.send_request(request).await?;
        if !response.status().is_success() {
            bail!("status {}", response.status());
        }
        response.into_body().collect().await?;
        Ok(())
    }

    async fn call(&self, sender: &mut Http2Sender) -> anyhow::Result<()> {
        // An uncompressed gRPC frame with a five-byte message.
        const MESSAGE: &[u8] = b"\0\0\0\0\x05hello";
        let uri = format!("http://{}/bench.Echo/Unary", self.authority);
        let request = self
            .request(Method::POST, &uri)
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(Full::new(Bytes::from_static(MESSAGE)))?;
        sender.ready().await?;
        let response = sender.send_request(request).await?;
        let body = response.into_body().collect().await?;
        match body.trailers().and_then(|it| it.get("grpc-status")) {
            Some(status) if status == "0" => Ok(()),
            other => bail!("grpc-status {other:?}"),
        }
    }

    async fn open(&self) -> anyhow::Result<LoadConnection> {
        use LoadProtocol::*;
        Ok(match self.kind {
            Http1 | Http1LargeResponse => LoadConnection::Http1(self.http1().await?),
            Http1NewConnection => LoadConnection::PerRequest,
            Grpc => LoadConnection::Grpc(self.http2().await?),
            TcpEcho | TcpBulk => LoadConnection::Tcp(self.connect().await?),
        })
    }

    fn request(&self, method: Method, uri: &str) -> Builder {
        let request = Request::builder().method(method).uri(uri);
        match &self.token {
            Some(token) => request.header("authorization", format!("Bearer {token}")),
            None => request,
        }
    }

    async fn connect(&self) -> anyhow::Result<TcpStream> {
        let socket = TcpStream::connect(self.address)
            .await
            .with_context(|| format!("connecting to {}", self.address))?;
        socket.set_nodelay(true)?;
        Ok(socket)
    }

    async fn http1(&self) -> anyhow::Result<Http1Sender> {
        let io = TokioIo::new(self.connect().await?);
        let (sender, connection) = http1::handshake(io).await?;
        tokio::spawn(connection);
        Ok(sender)
    }

    async fn http2(&self) -> anyhow::Result<Http2Sender> {
        let io = TokioIo::new(self.connect().await?);
        let (sender, connection) = http2::handshake(TokioExecutor::new(), io).await?;
        tokio::spawn(connection);
        Ok(sender)
    }
}
