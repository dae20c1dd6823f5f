//! The performance baseline for a Rust HTTP proxy: hyper and rustls on one thread, without routing,
//! policy, load balancing or metrics. Only the benchmarks run it.
//!
//! Usage: `bare-relay client|server http1|grpc|tcp LISTEN UPSTREAM CERTIFICATES`. The client half
//! accepts plaintext and uses mTLS to `UPSTREAM`, and the server half does the reverse. As between
//! sidecars, all HTTP requests share one HTTP/2 connection between the halves. `CERTIFICATES` is a
//! directory with `ca.pem`, `cert.pem` and `key.pem`.

mod tls;

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::Path;

use anyhow::bail;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::header::HOST;
use hyper::http::uri::{Authority, Scheme};
use hyper::server::conn as server;
use hyper::service::service_fn;
use hyper::{Request, Response, Uri, Version};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::OnceCell;
use tokio::task::{LocalSet, spawn_local};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The proxy's allocator.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The name in the certificate, and the host of every request.
const NAME: &str = "bench.maille";
/// The buffer for each direction of a TCP connection, and the size of an HTTP/2 frame.
const CHUNK: u32 = 64 * 1024;
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

struct Relay {
    is_client: bool,
    protocol: String,
    upstream: SocketAddr,
    acceptor: TlsAcceptor,
    connector: TlsConnector,
    shared: OnceCell<http2::SendRequest<Incoming>>,
    /// The server half's HTTP/1 connections. Some may still be receiving a response.
    pool: RefCell<Vec<http1::SendRequest<Incoming>>>,
}

#[derive(Clone, Copy)]
struct LocalExecutor;

impl<F: Future + 'static> hyper::rt::Executor<F> for LocalExecutor {
    fn execute(&self, task: F) {
        spawn_local(task);
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [half, protocol, listen, upstream, certificates] = arguments.as_slice() else {
        bail!("usage: bare-relay client|server http1|grpc|tcp LISTEN UPSTREAM CERTIFICATES");
    };
    let (acceptor, connector) = tls::load(Path::new(certificates))?;
    let relay: &Relay = Box::leak(Box::new(Relay {
        is_client: half == "client",
        protocol: protocol.clone(),
        upstream: upstream.parse()?,
        acceptor,
        connector,
        shared: OnceCell::new(),
        pool: RefCell::default(),
    }));
    let listener = TcpListener::bind(listen.parse::<SocketAddr>()?).await?;
    let accepting = async {
        loop {
            // Connection errors are ignored, because the benchmark counts at the client.
            spawn_local(relay.accept(listener.accept().await?.0));
        }
    };
    LocalSet::new().run_until(accepting).await
}

impl Relay {
    async fn accept(&'static self, socket: TcpStream) -> anyhow::Result<()> {
        socket.set_nodelay(true)?;
        if self.is_client {
            self.serve(socket).await
        } else {
            self.serve(self.acceptor.accept(socket).await?).await
        }
    }

    async fn serve(&'static self, mut io: impl Stream) -> anyhow::Result<()> {
        let service = service_fn(|request| self.forward(request));
        match self.protocol.as_str() {
            "tcp" => {
                let (mut upstream, size) = (self.connect().await?, CHUNK as usize);
                tokio::io::copy_bidirectional_with_sizes(&mut io, &mut upstream, size, size)
                    .await?;
            }
            "http1" if self.is_client => {
                let builder = server::http1::Builder::new();
                builder.serve_connection(TokioIo::new(io), service).await?;
            }
            _ => {
                server::http2::Builder::new(LocalExecutor)
                    .initial_stream_window_size(STREAM_WINDOW)
                    .initial_connection_window_size(CONNECTION_WINDOW)
                    .max_frame_size(CHUNK)
                    .serve_connection(TokioIo::new(io), service)
                    .await?;
            }
        }
        Ok(())
    }

    async fn connect(&self) -> anyhow::Result<Box<dyn Stream>> {
        let socket = TcpStream::connect(self.upstream).await?;
        socket.set_nodelay(true)?;
        if !self.is_client {
            return Ok(Box::new(socket));
        }
        Ok(Box::new(
            self.connector.connect(NAME.try_into()?, socket).await?,
        ))
    }

    async fn forward(&self, request: Request<Incoming>) -> anyhow::Result<Response<Incoming>> {
        let version = request.version();
        let mut response = if self.is_client || self.protocol == "grpc" {
            self.send_http2(request).await?
        } else {
            self.send_http1(request).await?
        };
        *response.version_mut() = version;
        Ok(response)
    }

    async fn send_http2(
        &self,
        mut request: Request<Incoming>,
    ) -> anyhow::Result<Response<Incoming>> {
        if request.version() != Version::HTTP_2 {
            let mut uri = std::mem::take(request.uri_mut()).into_parts();
            (uri.scheme, uri.authority) = (Some(Scheme::HTTP), Some(Authority::from_static(NAME)));
            *request.uri_mut() = Uri::from_parts(uri)?;
            request.headers_mut().remove(HOST);
        }
        // Boxed, so that the future of every request stays small.
        let opening = self.shared.get_or_try_init(|| Box::pin(self.open_http2()));
        Ok(opening.await?.clone().send_request(request).await?)
    }

    async fn open_http2(&self) -> anyhow::Result<http2::SendRequest<Incoming>> {
        let (sender, connection) = http2::Builder::new(LocalExecutor)
            .initial_stream_window_size(STREAM_WINDOW)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_frame_size(CHUNK)
            .handshake(TokioIo::new(self.connect().await?))
            .await?;
        spawn_local(connection);
        Ok(sender)
    }

    async fn send_http1(
        &self,
        mut request: Request<Incoming>,
    ) -> anyhow::Result<Response<Incoming>> {
        let path = request.uri().path_and_query().cloned();
        *request.uri_mut() = path.map(Uri::from).unwrap_or_default();
        *request.version_mut() = Version::HTTP_11;
        request
            .headers_mut()
            .insert(HOST, hyper::header::HeaderValue::from_static(NAME));
        let idle = self
            .pool
            .borrow()
            .iter()
            .rposition(http1::SendRequest::is_ready);
        let mut sender = match idle {
            Some(index) => self.pool.borrow_mut().swap_remove(index),
            None => Box::pin(self.open_http1()).await?,
        };
        let response = sender.send_request(request).await?;
        self.pool.borrow_mut().push(sender);
        Ok(response)
    }

    async fn open_http1(&self) -> anyhow::Result<http1::SendRequest<Incoming>> {
        let (mut sender, connection) =
            http1::handshake(TokioIo::new(self.connect().await?)).await?;
        spawn_local(connection);
        sender.ready().await?;
        Ok(sender)
    }
}
