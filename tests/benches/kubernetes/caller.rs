//! A client inside a pod that calls a service sequentially on one connection.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use http_body_util::{BodyExt, Empty};
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use maille_tests::kubernetes::connect_from;
use rustix::process::Pid;
use serde::Deserialize;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

/// The servers respond immediately.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A new endpoint that gets no call within this time never will.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Short compared with the measured times, but long enough to cause no load.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A server's reply.
#[derive(Debug, Deserialize)]
pub(crate) struct ServerReply {
    /// The server's name.
    pub(crate) server: String,
    /// The client identity that its sidecar saw. Empty if either side has no sidecar.
    pub(crate) xfcc: String,
}

/// The first response from an awaited server.
#[derive(Debug)]
pub(crate) struct FirstResponse {
    pub(crate) at: Instant,
    pub(crate) latency: Duration,
    /// The longest latency of the earlier calls, which other servers handled.
    pub(crate) longest_before: Duration,
    /// The times of those responses.
    pub(crate) others: Vec<Instant>,
}

#[derive(Debug)]
pub(crate) struct PodClient {
    /// A process in the pod.
    pid: Pid,
    service: SocketAddr,
    connection: SendRequest<Empty<Bytes>>,
}

impl PodClient {
    /// Connects from the network namespace of the process `pid`.
    pub(crate) async fn open(pid: Pid, service: SocketAddr) -> anyhow::Result<PodClient> {
        Ok(PodClient {
            pid,
            service,
            connection: connect(pid, service).await?,
        })
    }

    pub(crate) async fn call(&mut self) -> anyhow::Result<ServerReply> {
        let result = timeout(RESPONSE_TIMEOUT, self.exchange()).await;
        result.with_context(|| format!("no response within {RESPONSE_TIMEOUT:?}"))?
    }

    /// Calls until `server` responds.
    pub(crate) async fn call_until(&mut self, server: &str) -> anyhow::Result<FirstResponse> {
        let started = Instant::now();
        let mut longest_before = Duration::ZERO;
        let mut others = Vec::new();
        loop {
            let sent = Instant::now();
            let responder = self.call().await?.server;
            let at = Instant::now();
            let latency = at - sent;
            if responder == server {
                return Ok(FirstResponse {
                    at,
                    latency,
                    longest_before,
                    others,
                });
            }
            others.push(at);
            longest_before = longest_before.max(latency);
            ensure!(
                at - started < DISCOVERY_TIMEOUT,
                "{server} got no call within {DISCOVERY_TIMEOUT:?}; the last response came from {responder}"
            );
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn exchange(&mut self) -> anyhow::Result<ServerReply> {
        if self.connection.ready().await.is_err() {
            // The connection was closed while idle.
            self.connection = connect(self.pid, self.service).await?;
        }
        let request = Request::get("/")
            .header("host", "live")
            .body(Empty::new())?;
        let response = self.connection.send_request(request).await?;
        let status = response.status();
        let body = response.into_body().collect().await?.to_bytes();
        let reply = serde_json::from_slice(&body);
        reply.with_context(|| format!("{status}: {}", String::from_utf8_lossy(&body)))
    }
}

async fn connect(pid: Pid, to: SocketAddr) -> anyhow::Result<SendRequest<Empty<Bytes>>> {
    let stream = TcpStream::from_std(connect_from(pid, to)?)?;
    let (sender, connection) = handshake(TokioIo::new(stream)).await?;
    // The next request reports a connection error.
    tokio::spawn(async move { connection.await.ok() });
    Ok(sender)
}
