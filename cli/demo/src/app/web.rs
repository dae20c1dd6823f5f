//! The demo web frontend. A page makes one call to each backend, and fails if any of them does.

use std::cell::RefCell;
use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use cli_core::failure::Outcome;
use http::{Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde::Serialize;
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::args::{Protocol, Web};

use super::connection::{CallError, CallSpec, DemoConnection};
use super::reply::EchoReply;
use super::serve;
use super::server::{json, read_request, text};
use super::tally::{CallCounter, CallResult};

const BACKEND_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the counts of backend calls are printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of idle connections per backend.
const MAX_IDLE: usize = 8;

pub(super) async fn run(args: &Web) -> Outcome {
    let start = Instant::now();
    let backends = [
        PageBackend::new(Protocol::Http1, &args.api, start),
        PageBackend::new(Protocol::GrpcStream, &args.greeter, start),
        PageBackend::new(Protocol::Banner, &args.banner, start),
    ];
    let name = args.server.name.clone();
    let serving = serve(&args.server, async |stream: TcpStream| {
        let service = service_fn(|request| page(&name, &backends, request));
        // Client disconnects are not errors of the server.
        let _ignored = hyper::server::conn::http1::Builder::new()
            .serve_connection(TokioIo::new(stream), service)
            .await;
    });
    tokio::select! {
        result = serving => result,
        result = print(&backends) => result,
    }
}

async fn print(backends: &[PageBackend]) -> Outcome {
    let mut ticker = tokio::time::interval(REPORT_INTERVAL);
    loop {
        ticker.tick().await;
        for backend in backends {
            backend.counter.borrow_mut().print(&backend.call.target)?;
        }
    }
}

#[derive(Serialize)]
struct Page {
    #[serde(flatten)]
    reply: EchoReply,
    parts: Vec<String>,
}

async fn page(
    name: &str,
    parts: &[PageBackend],
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let reply = match read_request(name, request).await {
        Ok(reply) => reply,
        Err(error) => return Ok(text(StatusCode::BAD_REQUEST, error)),
    };
    let results = futures_util::future::join_all(parts.iter().map(PageBackend::call)).await;
    let (mut parts, mut failed) = (Vec::new(), Vec::new());
    for result in results {
        match result {
            CallResult::Ok { server, .. } => parts.push(server),
            other => failed.push(other),
        }
    }
    if !failed.is_empty() {
        return Ok(text(StatusCode::BAD_GATEWAY, format!("{failed:?}")));
    }
    Ok(json(&Page { reply, parts }))
}

/// One service that a page calls.
struct PageBackend {
    call: CallSpec,
    idle: RefCell<Vec<DemoConnection>>,
    counter: RefCell<CallCounter>,
    start: Instant,
}

impl PageBackend {
    fn new(protocol: Protocol, target: &str, start: Instant) -> PageBackend {
        let call = CallSpec {
            protocol,
            target: target.to_string(),
            family: None,
            trust: None,
            path: "/".into(),
            headers: Vec::new(),
            body: "page".into(),
        };
        PageBackend {
            call,
            idle: RefCell::default(),
            counter: RefCell::default(),
            start,
        }
    }

    async fn call(&self) -> CallResult {
        let started = Instant::now();
        let result = match tokio::time::timeout(BACKEND_TIMEOUT, self.call_with_retry()).await {
            Ok(Ok(result)) => result,
            Ok(Err(error)) => CallResult::Failed(error.to_string()),
            Err(_) => CallResult::Failed(format!(
                "no response within {} s",
                BACKEND_TIMEOUT.as_secs()
            )),
        };
        self.counter
            .borrow_mut()
            .count(result.clone(), self.start.elapsed(), started.elapsed());
        result
    }

    /// Skips idle connections that have been closed. The last attempt opens a new one.
    async fn call_with_retry(&self) -> Result<CallResult, CallError> {
        loop {
            let idle = self.idle.borrow_mut().pop();
            let reused = idle.is_some();
            match self.attempt(idle).await {
                Err(CallError::Unsent) if reused => {}
                result => return result,
            }
        }
    }

    async fn attempt(&self, idle: Option<DemoConnection>) -> Result<CallResult, CallError> {
        let mut connection = match idle {
            Some(connection) => connection,
            None => {
                self.counter.borrow_mut().connected();
                self.call.connect().await?
            }
        };
        let result = self.call.call(&mut connection).await?;
        if self.call.protocol != Protocol::Banner && self.idle.borrow().len() < MAX_IDLE {
            self.idle.borrow_mut().push(connection);
        }
        Ok(result)
    }
}
