//! What both directions of the data path hold.

use crate::access_log::AccessLog;
use crate::config::HttpLimits;
use crate::drain::Drain;
use crate::http::{self, Handler, SharedSlots};
use crate::metrics::Metrics;
use crate::snapshot::{DestinationResolver, Snapshot};
use crate::supervise::Tasks;
use crate::tcp::Stream;
use crate::tls::TlsContext;
use crate::transport;
use futures_util::FutureExt;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// Cheap to clone; one set a worker.
#[derive(Debug, Clone)]
pub struct WorkerContext {
    /// What is known of the mesh.
    pub resolver: Arc<dyn DestinationResolver>,
    /// This workload's certificate, once there is one.
    pub tls_context: watch::Receiver<Option<Arc<TlsContext>>>,
    /// What is counted.
    pub metrics: Metrics,
    /// What is written of whatever comes in.
    pub access_log: AccessLog,
    /// Where connections' tasks are started.
    pub tasks: Tasks,
    /// Waits for what is under way.
    pub drain: Drain,
    /// Limits on HTTP messages and streams.
    pub limits: HttpLimits,
    /// The slots for requests that the HTTP/2 clients of this direction share.
    pub slots: SharedSlots,
}

/// What the process has once, whichever workload a connection is for.
#[derive(Debug, Clone)]
pub struct ProcessContext {
    /// What is counted of connections that are no workload's.
    pub metrics: Metrics,
    /// Where connections' tasks are started.
    pub tasks: Tasks,
    /// Waits for what is under way.
    pub drain: Drain,
}

impl WorkerContext {
    /// Looks at the snapshot that holds now. Do not hold on to what it gives.
    pub fn snapshot<T>(&self, read: impl FnOnce(&Arc<Snapshot>) -> T) -> T {
        read(&self.resolver.snapshots().borrow())
    }

    /// Serves an HTTP/1 connection. After `ending` has completed, it takes no new request.
    pub fn serve_http1<E: Future<Output = ()>, H: Handler>(
        &self,
        stream: Stream,
        shutdown: E,
        handler: H,
    ) -> impl Future<Output = ()> + use<E, H> {
        http::serve_http1(stream, self.limits, self.drain.guard(), shutdown, handler)
    }

    /// Serves an HTTP/2 connection in the same way. The future is boxed, so that the tasks of other
    /// connections need no space for it.
    pub fn serve_http2<E: Future<Output = ()>, H: Handler>(
        &self,
        stream: Stream,
        client: transport::ClientKind,
        shutdown: E,
        handler: H,
    ) -> impl Future<Output = ()> + use<E, H> {
        let (capacity, work) = ((self.limits, self.slots.clone()), self.drain.guard());
        let io = stream.into_io();
        Box::pin(http::serve_http2(
            io, client, capacity, work, shutdown, handler,
        ))
    }
}

/// Spawns `serve` for each connection and the address of its client, for as long as it is polled.
/// After a reset, the socket no longer knows that address, but its bytes can still be read.
pub async fn accept_all<F>(
    tasks: Tasks,
    drain: Drain,
    listener: TcpListener,
    serve: impl Fn(TcpStream, SocketAddr) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    loop {
        let (stream, client) = crate::net::accept(&listener).await;
        let work = drain.guard();
        // Not an async block around it: that would take the room of the connection's whole life twice.
        tasks.spawn(serve(stream, client).map(move |()| drop(work)));
    }
}
