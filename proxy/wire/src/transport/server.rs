//! The server side of one HTTP/2 connection. Streams run inside the connection's task, so their
//! writes share one flush and they stop when the connection fails.

mod closing;
mod heads;
mod repaired_io;

pub(super) use heads::{QueuedHead, QueuedHeads};

use super::batch::{BatchFlusher, BatchedIo, batch_writes};
use super::flow_control::{EDGE_BUDGET, Inboxes, InputMeter, MESH_BUDGET, WindowTuner};
use super::keepalive::ClientPings;
use super::peer::TcpPath;
use super::receive::RecvBody;
use super::{
    EDGE_SEND_BUFFER, EDGE_STREAMS, MAX_PEER_STREAMS, MAX_PENDING_RESETS, MAX_STREAMS,
    SMALL_FRAME_BUDGET, max_header_list_size,
};
use bytes::Bytes;
use closing::ClosingWatch;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use h2::server::SendResponse;
use http::Request;
use proxy_core::config::HttpLimits;
use proxy_core::util::drain::DrainGuard;
use proxy_core::util::memory;
use repaired_io::RepairedIo;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

/// The time that a client gets to send its first request before a graceful shutdown.
const FIRST_REQUEST_GRACE: Duration = Duration::from_secs(1);
/// The reset streams that a connection from outside the mesh remembers, to ignore their late
/// frames. An idle connection keeps their memory.
const OUTSIDE_REMEMBERED_RESETS: usize = 50;

/// An accepted stream.
#[derive(Debug)]
pub struct ServerStream {
    /// The request.
    pub request: Request<RecvBody>,
    /// The handle for sending the response.
    pub respond: Responder,
    /// The keepalive pings on its connection.
    pub pings: ClientPings,
}

/// The sending half of an accepted stream, before its response.
#[derive(Debug)]
pub struct Responder {
    /// The stream.
    pub stream: SendResponse<Bytes>,
    pub(crate) heads: QueuedHeads,
}

/// The kind of client on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClientKind {
    /// A sidecar.
    Proxy,
    /// The local application, or a verified Envoy or gRPC application. Like a sidecar, it sends
    /// the requests of many callers, so a burst of resets is not an attack.
    Workload,
    /// A client outside the mesh.
    Unknown,
    /// A client of a gateway, of which there may be tens of thousands.
    Edge,
}

/// Returns the settings for a connection with this kind of client.
fn builder(client: ClientKind, path: Option<TcpPath>, limits: &HttpLimits) -> h2::server::Builder {
    let mut builder = h2::server::Builder::new();
    let is_sidecar = client == ClientKind::Proxy;
    builder
        .max_header_list_size(max_header_list_size(limits, is_sidecar))
        .data_frame_budget(SMALL_FRAME_BUDGET)
        .enable_connect_protocol();
    match client {
        ClientKind::Proxy => builder
            .max_concurrent_streams(MAX_PEER_STREAMS)
            .max_frame_size(TcpPath::frame_size(path)),
        ClientKind::Workload => builder.max_concurrent_streams(limits.max_concurrent_streams),
        ClientKind::Unknown => {
            builder.max_concurrent_streams(limits.max_concurrent_streams.min(MAX_STREAMS))
        }
        ClientKind::Edge => builder
            .max_concurrent_streams(limits.max_concurrent_streams.min(EDGE_STREAMS))
            // A browser that leaves a page cancels all its requests at once.
            .max_pending_accept_reset_streams(EDGE_STREAMS as usize)
            .max_send_buffer_size(EDGE_SEND_BUFFER),
    };
    if matches!(client, ClientKind::Proxy | ClientKind::Workload) {
        builder
            .max_pending_accept_reset_streams(MAX_PENDING_RESETS)
            .max_local_error_reset_streams(None);
    } else {
        builder.max_concurrent_reset_streams(OUTSIDE_REMEMBERED_RESETS);
    }
    builder
}

fn window_tuner(client: ClientKind, path: Option<TcpPath>, inboxes: Arc<Inboxes>) -> WindowTuner {
    match client {
        ClientKind::Proxy => WindowTuner::for_sidecar(inboxes),
        ClientKind::Workload | ClientKind::Unknown => {
            WindowTuner::for_foreign(inboxes, &MESH_BUDGET, memory::stream_window(), path)
        }
        // These are not trusted, and may open many streams before any of them stalls.
        ClientKind::Edge => {
            WindowTuner::for_foreign(inboxes, &EDGE_BUDGET, memory::MIN_STREAM_WINDOW, path)
        }
    }
}

/// Serves a connection until the peer closes it. A drain or `closing` starts a graceful shutdown,
/// which accepts no new streams and finishes those in flight, unless a sidecar's `path` breaks.
pub async fn serve<I, H, F>(
    io: I,
    path: Option<TcpPath>,
    client: ClientKind,
    limits: HttpLimits,
    work: DrainGuard,
    closing: impl Future<Output = ()>,
    handler: H,
) -> Result<(), h2::Error>
where
    I: AsyncRead + AsyncWrite + Unpin,
    H: Fn(ServerStream) -> F,
    F: Future<Output = ()>,
{
    let (io, flusher) = batch_writes(io, InputMeter::of_client());
    {
        let mut serving = pin!(serve_streams(
            (io, &flusher),
            path,
            client,
            limits,
            work,
            closing,
            handler
        ));
        poll_fn(|context| {
            let result = serving.as_mut().poll(context);
            flusher.flush(context);
            result
        })
        .await?;
    }
    if let Some(lingering) = flusher.close() {
        lingering.await;
    }
    Ok(())
}

async fn serve_streams<I, H, F>(
    (io, flusher): (BatchedIo<I>, &BatchFlusher<I>),
    path: Option<TcpPath>,
    client: ClientKind,
    limits: HttpLimits,
    mut work: DrainGuard,
    closing: impl Future<Output = ()>,
    handler: H,
) -> Result<(), h2::Error>
where
    I: AsyncRead + AsyncWrite + Unpin,
    H: Fn(ServerStream) -> F,
    F: Future<Output = ()>,
{
    let inboxes = Arc::new(Inboxes::default());
    let mut windows = window_tuner(client, path, inboxes.clone());
    let pings = ClientPings::default();
    let heads = QueuedHeads::default();
    let io = heads.observe(pings.observe(io, client));
    // Only a gateway may change a target. A sidecar must forward it as it is.
    let io = RepairedIo::new(io, client == ClientKind::Edge);
    let mut connection = builder(client, path, &limits)
        .initial_window_size(windows.stream_window())
        .initial_connection_window_size(windows.connection_window())
        .handshake::<_, Bytes>(io)
        .await?;
    let mut streams = FuturesUnordered::new();
    let opened = Instant::now();
    let mut shutdown = pin!(async move {
        let is_drain = tokio::select! {
            () = work.signalled() => true,
            () = closing => false,
        };
        // A client that waits for SETTINGS must still be able to send its request.
        tokio::time::sleep_until(opened + FIRST_REQUEST_GRACE).await;
        is_drain
    });
    let mut is_closing = false;
    let mut is_retired = false;
    let mut watch = None::<Box<ClosingWatch>>;
    loop {
        let accepting = poll_fn(|context| {
            let accepted = connection.poll_accept(context);
            // The data of a stream is measured only once the stream is accepted.
            if accepted.is_pending() {
                windows.adjust(&mut connection, &mut flusher.input(), context);
                if !is_retired && windows.is_retired() {
                    is_retired = true;
                    connection.graceful_shutdown();
                    context.waker().wake_by_ref();
                }
            }
            if let Some(watch) = watch.as_mut().filter(|_| accepted.is_pending())
                && watch
                    .poll_abandoned(context, connection.has_streams())
                    .is_ready()
            {
                tracing::debug!("closing the HTTP/2 connection of an unreachable client");
                return Poll::Ready(None);
            }
            accepted
        });
        tokio::select! {
            biased;
            Some(()) = streams.next() => {}
            accepted = accepting => match accepted {
                Some(Ok((request, stream))) => {
                    let respond = Responder { stream, heads: heads.clone() };
                    let request = request.map(|stream| RecvBody::new(stream, &inboxes));
                    streams.push(handler(ServerStream { request, respond, pings: pings.clone() }));
                }
                Some(Err(error)) => return Err(error),
                None => break,
            },
            is_drain = &mut shutdown, if !is_closing => {
                is_closing = true;
                if client == ClientKind::Proxy {
                    watch = path.map(|path| Box::new(ClosingWatch::new(path, is_drain)));
                }
                connection.graceful_shutdown();
            }
        }
    }
    // This resets the open streams. A closed one may still have data for a slow application.
    drop(connection);
    while streams.next().await.is_some() {}
    Ok(())
}
