//! Calls out of a pod to a service, one after the other on one connection.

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

/// No server here takes its time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A new endpoint is called within this, or never.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Between two calls while one server is waited for: short against what is measured, and no load.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// What a server says of a call.
#[derive(Debug, Deserialize)]
pub(crate) struct ServerReply {
    /// Its name.
    pub(crate) server: String,
    /// Whom its sidecar has seen; empty where there is none on either side.
    pub(crate) xfcc: String,
}

/// The first answer of a server that was waited for.
#[derive(Debug)]
pub(crate) struct FirstResponse {
    pub(crate) at: Instant,
    /// How long that call took.
    pub(crate) latency: Duration,
    /// And the longest of those before, which others have answered.
    pub(crate) longest_before: Duration,
    /// When they did.
    pub(crate) others: Vec<Instant>,
}

#[derive(Debug)]
pub(crate) struct PodClient {
    /// A program of the pod.
    pid: Pid,
    service: SocketAddr,
    connection: SendRequest<Empty<Bytes>>,
}

impl PodClient {
    /// Connects as a program of the pod would that `inside` runs in.
    pub(crate) async fn open(pid: Pid, service: SocketAddr) -> anyhow::Result<PodClient> {
        Ok(PodClient {
            pid,
            service,
            connection: connect(pid, service).await?,
        })
    }

    /// One call.
    pub(crate) async fn call(&mut self) -> anyhow::Result<ServerReply> {
        let result = timeout(RESPONSE_TIMEOUT, self.exchange()).await;
        result.with_context(|| format!("no answer within {RESPONSE_TIMEOUT:?}"))?
    }

    /// Calls until this server answers.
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
                "{server} is not called within {DISCOVERY_TIMEOUT:?}, but {responder}"
            );
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn exchange(&mut self) -> anyhow::Result<ServerReply> {
        if self.connection.ready().await.is_err() {
            // It was closed while it was idle.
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
    // Its end is told by the next request.
    tokio::spawn(async move { connection.await.ok() });
    Ok(sender)
}
