//! A closed-loop load generator that counts results at the client.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use http_body_util::{BodyExt, Full};
use hyper::body::Bytes;
use hyper::http::request::Builder;
use hyper::{Method, Request};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// The protocol of a load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LoadProtocol {
    /// One connection per worker, with one request at a time.
    Http1,
    /// Unary calls with trailers. Each worker is a stream of one shared HTTP/2 connection.
    Grpc,
}

/// A closed-loop load: for `duration`, each of `workers` sends a request as soon as its last
/// completes.
#[derive(Debug, Clone)]
pub struct Load {
    pub kind: LoadProtocol,
    /// Connections (HTTP/1) or streams (gRPC).
    pub workers: usize,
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

impl Load {
    /// Sends the load. Fails if the initial connections do. Later failures are counted.
    pub async fn run(&self) -> anyhow::Result<LoadReport> {
        let started = Instant::now();
        let deadline = started + self.duration;
        let mut workers = JoinSet::new();
        match self.kind {
            LoadProtocol::Http1 => {
                for _ in 0..self.workers {
                    let sender = self.http1().await?;
                    workers.spawn(http1_worker(sender, self.clone(), deadline));
                }
            }
            LoadProtocol::Grpc => {
                let sender = self.http2().await?;
                for _ in 0..self.workers {
                    workers.spawn(grpc_worker(sender.clone(), self.clone(), deadline));
                }
            }
        }
        let mut report = LoadReport::default();
        while let Some(worker) = workers.join_next().await {
            let worker = worker.context("a load worker panicked")?;
            report.succeeded += worker.succeeded;
            report.failed += worker.failed;
            report.latencies.extend(worker.latencies);
        }
        report.elapsed = started.elapsed();
        report.latencies.sort_unstable();
        Ok(report)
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

    async fn http1(&self) -> anyhow::Result<hyper::client::conn::http1::SendRequest<Full<Bytes>>> {
        let io = TokioIo::new(self.connect().await?);
        let (sender, connection) = hyper::client::conn::http1::handshake(io).await?;
        tokio::spawn(connection);
        Ok(sender)
    }

    async fn http2(&self) -> anyhow::Result<hyper::client::conn::http2::SendRequest<Full<Bytes>>> {
        let io = TokioIo::new(self.connect().await?);
        let (sender, connection) =
            hyper::client::conn::http2::handshake(TokioExecutor::new(), io).await?;
        tokio::spawn(connection);
        Ok(sender)
    }
}

#[derive(Default)]
struct WorkerCounts {
    succeeded: u64,
    failed: u64,
    latencies: Vec<u32>,
}

impl WorkerCounts {
    /// Counts the result of one request.
    fn add(&mut self, started: Instant, result: anyhow::Result<()>) {
        match result {
            Ok(()) => {
                self.succeeded += 1;
                let micros = started.elapsed().as_micros().try_into().unwrap_or(u32::MAX);
                self.latencies.push(micros);
            }
            Err(_) => self.failed += 1,
        }
    }
}

async fn http1_worker(
    mut sender: hyper::client::conn::http1::SendRequest<Full<Bytes>>,
    load: Load,
    deadline: Instant,
) -> WorkerCounts {
    let mut counts = WorkerCounts::default();
    while Instant::now() < deadline && sender.ready().await.is_ok() {
        let started = Instant::now();
        let result = async {
            let request = load
                .request(Method::GET, "/bench")
                .header("host", &load.authority)
                .body(Full::default())?;
            let response = sender.send_request(request).await?;
            if !response.status().is_success() {
                bail!("status {}", response.status());
            }
            response.into_body().collect().await?;
            Ok(())
        };
        let result = result.await;
        counts.add(started, result);
    }
    counts
}

async fn grpc_worker(
    mut sender: hyper::client::conn::http2::SendRequest<Full<Bytes>>,
    load: Load,
    deadline: Instant,
) -> WorkerCounts {
    // An uncompressed gRPC frame with a five-byte message.
    const MESSAGE: &[u8] = b"\0\0\0\0\x05hello";
    let mut counts = WorkerCounts::default();
    while Instant::now() < deadline && sender.ready().await.is_ok() {
        let started = Instant::now();
        let result = async {
            let uri = format!("http://{}/bench.Echo/Unary", load.authority);
            let request = load
                .request(Method::POST, &uri)
                .header("content-type", "application/grpc")
                .header("te", "trailers")
                .body(Full::new(Bytes::from_static(MESSAGE)))?;
            let response = sender.send_request(request).await?;
            let trailers = response.into_body().collect().await?.trailers().cloned();
            match trailers
                .as_ref()
                .and_then(|trailers| trailers.get("grpc-status"))
            {
                Some(status) if status == "0" => Ok(()),
                other => bail!("grpc-status {other:?}"),
            }
        };
        let result = result.await;
        counts.add(started, result);
    }
    counts
}
