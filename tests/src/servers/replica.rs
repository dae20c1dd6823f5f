//! A replica of an HTTP and gRPC service, for load balancing tests. It has a latency, a capacity
//! and a fault, which do not depend on the request.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use http_body_util::{BodyExt, Full, combinators::BoxBody};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response, StatusCode};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;
use tonic::Code;

const GRPC: &str = "application/grpc";

/// The way in which a replica misbehaves.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum ReplicaFault {
    /// Responds at once with this status. A gRPC call gets a message, and then `UNAVAILABLE` in
    /// the trailers.
    Responds(StatusCode),
    /// Responds at once with 500 to this fraction of the requests.
    FailsPartly(f64),
    /// Takes this many times as long.
    Slow(u32),
    /// Never responds.
    Hangs,
    /// Finishes the requests in flight, and refuses connections.
    Stopped,
}

/// The load that a replica can bear. Further requests get 503.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaCapacity {
    /// The requests that it processes at a time.
    pub workers: usize,
    /// The requests that can wait for a worker.
    pub backlog: usize,
}

impl ReplicaCapacity {
    pub const UNLIMITED: Self = Self {
        workers: Semaphore::MAX_PERMITS,
        backlog: 0,
    };
}

/// A running replica. Dropping it stops the replica.
#[derive(Debug)]
pub struct Replica {
    state: Arc<ReplicaState>,
    _task: AbortOnDropHandle<()>,
}

impl Replica {
    /// Listens on `address`, or fails. A request occupies a worker for `latency`.
    pub async fn start(
        address: SocketAddr,
        latency: Duration,
        capacity: ReplicaCapacity,
    ) -> io::Result<Replica> {
        let listener = TcpListener::bind(address).await?;
        let state = Arc::new(ReplicaState {
            latency,
            admitted: Semaphore::new(capacity.workers + capacity.backlog),
            workers: Semaphore::new(capacity.workers),
            fault: watch::Sender::default(),
            requests: Mutex::default(),
        });
        let task = tokio::spawn(Arc::clone(&state).accept(listener, address));
        Ok(Replica {
            state,
            _task: AbortOnDropHandle::new(task),
        })
    }

    /// Sets the fault for the requests that arrive from now on.
    pub fn set_fault(&self, fault: Option<ReplicaFault>) {
        self.state.fault.send_replace(fault);
    }

    /// Returns the number of requests received for a path.
    pub fn requests(&self, path: &str) -> u32 {
        self.state.requests().get(path).copied().unwrap_or_default()
    }
}

#[derive(Debug)]
struct ReplicaState {
    latency: Duration,
    admitted: Semaphore,
    workers: Semaphore,
    fault: watch::Sender<Option<ReplicaFault>>,
    requests: Mutex<BTreeMap<String, u32>>,
}

impl ReplicaState {
    fn requests(&self) -> MutexGuard<'_, BTreeMap<String, u32>> {
        self.requests.lock().expect("the lock is not poisoned")
    }

    async fn wait_for_stopped(&self, expected: bool) {
        let matches = |fault: &_| (*fault == Some(ReplicaFault::Stopped)) == expected;
        self.fault.subscribe().wait_for(matches).await.ok();
    }

    async fn accept(self: Arc<Self>, mut listener: TcpListener, address: SocketAddr) {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                biased;
                Ok((socket, _)) = listener.accept() => {
                    while connections.try_join_next().is_some() {}
                    connections.spawn(Arc::clone(&self).serve(socket));
                }
                () = self.wait_for_stopped(true) => {
                    drop(listener);
                    self.wait_for_stopped(false).await;
                    listener = TcpListener::bind(address).await.expect("the port is still free");
                }
            }
        }
    }

    async fn serve(self: Arc<Self>, socket: TcpStream) {
        socket.set_nodelay(true).ok();
        let service = service_fn(|request| Arc::clone(&self).respond(request));
        let server = auto::Builder::new(TokioExecutor::new());
        let mut connection = pin!(server.serve_connection(TokioIo::new(socket), service));
        // A client disconnect is not an error of the server.
        tokio::select! {
            biased;
            _ = &mut connection => return,
            () = self.wait_for_stopped(true) => connection.as_mut().graceful_shutdown(),
        }
        connection.await.ok();
    }

    async fn respond(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> hyper::Result<Response<BoxBody<Bytes, Infallible>>> {
        let (head, body) = request.into_parts();
        *self.requests().entry(head.uri.path().into()).or_default() += 1;
        let echo = Full::new(body.collect().await?.to_bytes());
        let status = self.process().await;
        if head
            .headers
            .get(CONTENT_TYPE)
            .is_none_or(|kind| kind != GRPC)
        {
            let mut response = Response::new(echo.boxed());
            *response.status_mut() = status;
            return Ok(response);
        }
        let code = if status.is_success() {
            Code::Ok
        } else {
            Code::Unavailable
        };
        let mut trailers = HeaderMap::new();
        trailers.insert("grpc-status", i32::from(code).into());
        let mut response = Response::new(echo.with_trailers(async { Some(Ok(trailers)) }).boxed());
        response
            .headers_mut()
            .insert(CONTENT_TYPE, HeaderValue::from_static(GRPC));
        Ok(response)
    }

    async fn process(&self) -> StatusCode {
        let fault = *self.fault.borrow();
        let latency = match fault {
            Some(ReplicaFault::Responds(status)) => return status,
            Some(ReplicaFault::FailsPartly(fraction)) if rand::random_bool(fraction) => {
                return StatusCode::INTERNAL_SERVER_ERROR;
            }
            Some(ReplicaFault::Slow(factor)) => self.latency * factor,
            Some(ReplicaFault::Hangs) => Duration::MAX,
            _ => self.latency,
        };
        let Ok(_admitted) = self.admitted.try_acquire() else {
            return StatusCode::SERVICE_UNAVAILABLE;
        };
        let _worker = self.workers.acquire().await;
        sleep(latency).await;
        StatusCode::OK
    }
}
