//! The performance baseline for a Rust HTTP proxy: hyper and rustls without routing, policy, load
//! balancing or metrics. Only the benchmarks run it.
//!
//! Usage: `bare-relay client|server http1|grpc|tcp LISTEN UPSTREAM CERTIFICATES`. The client half
//! accepts plaintext and uses mTLS to `UPSTREAM`, and the server half does the reverse.
//! `CERTIFICATES` is a directory with `ca.pem`, `cert.pem` and `key.pem`.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, bail};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::{Request, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, OnceCell};

/// The buffer for each direction of a TCP connection.
const TCP_BUFFER: usize = 64 * 1024;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}
type Io = TokioIo<Box<dyn Stream>>;

struct Relay {
    client_half: bool,
    protocol: String,
    upstream: SocketAddr,
    acceptor: tokio_rustls::TlsAcceptor,
    connector: tokio_rustls::TlsConnector,
    shared: OnceCell<http2::SendRequest<Incoming>>,
    /// The upstream connections of HTTP/1 clients that have left.
    idle: Mutex<Vec<http1::SendRequest<Incoming>>>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [half, protocol, listen, upstream, certificates] = arguments.as_slice() else {
        bail!("usage: bare-relay client|server http1|grpc|tcp LISTEN UPSTREAM CERTIFICATES");
    };
    let (acceptor, connector) = tls(Path::new(certificates), protocol == "grpc")?;
    let relay = Arc::new(Relay {
        client_half: half == "client",
        protocol: protocol.clone(),
        upstream: upstream.parse()?,
        acceptor,
        connector,
        shared: OnceCell::new(),
        idle: Mutex::default(),
    });
    let listener = TcpListener::bind(listen.parse::<SocketAddr>()?).await?;
    loop {
        let (socket, _) = listener.accept().await?;
        let relay = Arc::clone(&relay);
        tokio::spawn(async move {
            // Ignore connection errors: the benchmark counts at the client.
            serve(relay, socket).await.ok();
        });
    }
}

fn tls(
    directory: &Path,
    http2: bool,
) -> anyhow::Result<(tokio_rustls::TlsAcceptor, tokio_rustls::TlsConnector)> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(directory.join("ca.pem"))?)?;
    let roots = Arc::new(roots);
    let chain = vec![CertificateDer::from_pem_file(directory.join("cert.pem"))?];
    let key = PrivateKeyDer::from_pem_file(directory.join("key.pem"))?;
    let verifier = rustls::server::WebPkiClientVerifier::builder(Arc::clone(&roots)).build()?;
    let alpn = vec![if http2 {
        b"h2".to_vec()
    } else {
        b"http/1.1".to_vec()
    }];
    let mut server = rustls::ServerConfig::builder()
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain.clone(), key.clone_key())?;
    server.alpn_protocols.clone_from(&alpn);
    let mut client = rustls::ClientConfig::builder()
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)?;
    client.alpn_protocols = alpn;
    Ok((Arc::new(server).into(), Arc::new(client).into()))
}

async fn serve(relay: Arc<Relay>, socket: TcpStream) -> anyhow::Result<()> {
    socket.set_nodelay(true)?;
    let io: Io = if relay.client_half {
        TokioIo::new(Box::new(socket))
    } else {
        TokioIo::new(Box::new(relay.acceptor.accept(socket).await?))
    };
    match relay.protocol.as_str() {
        "http1" => serve_http1(relay, io).await,
        "grpc" => serve_http2(relay, io).await,
        _ => serve_tcp(relay, io).await,
    }
}

async fn serve_tcp(relay: Arc<Relay>, io: Io) -> anyhow::Result<()> {
    let (client, server) = (
        &mut io.into_inner(),
        &mut connect(&relay).await?.into_inner(),
    );
    tokio::io::copy_bidirectional_with_sizes(client, server, TCP_BUFFER, TCP_BUFFER).await?;
    Ok(())
}

async fn connect(relay: &Relay) -> anyhow::Result<Io> {
    let socket = TcpStream::connect(relay.upstream)
        .await
        .context("connecting upstream")?;
    socket.set_nodelay(true)?;
    if !relay.client_half {
        return Ok(TokioIo::new(Box::new(socket)));
    }
    let name = ServerName::try_from("bench.maille").context("a server name")?;
    Ok(TokioIo::new(Box::new(
        relay.connector.connect(name, socket).await?,
    )))
}

async fn serve_http1(relay: Arc<Relay>, io: Io) -> anyhow::Result<()> {
    let idle = relay.idle.lock().await.pop();
    let sender = match idle.filter(|sender| !sender.is_closed()) {
        Some(sender) => sender,
        None => {
            let (sender, connection) = http1::handshake(connect(&relay).await?).await?;
            tokio::spawn(connection);
            sender
        }
    };
    let sender = Mutex::new(sender);
    let service = hyper::service::service_fn(|request: Request<Incoming>| async {
        let mut sender = sender.lock().await;
        sender.ready().await?;
        sender.send_request(request).await
    });
    hyper::server::conn::http1::Builder::new()
        .serve_connection(io, service)
        .await?;
    relay.idle.lock().await.push(sender.into_inner());
    Ok(())
}

async fn serve_http2(relay: Arc<Relay>, io: Io) -> anyhow::Result<()> {
    let dial = || async {
        let io = connect(&relay).await?;
        let (sender, connection) = http2::handshake(TokioExecutor::new(), io).await?;
        tokio::spawn(connection);
        anyhow::Ok(sender)
    };
    let sender = relay.shared.get_or_try_init(dial).await?.clone();
    let service = hyper::service::service_fn(move |mut request: Request<Incoming>| {
        let mut sender = sender.clone();
        async move {
            if request.uri().scheme().is_none() {
                let mut parts = request.uri().clone().into_parts();
                parts.scheme = Some(http::uri::Scheme::HTTP);
                parts
                    .authority
                    .get_or_insert_with(|| http::uri::Authority::from_static("bench.maille"));
                if let Ok(uri) = Uri::from_parts(parts) {
                    *request.uri_mut() = uri;
                }
            }
            sender.send_request(request).await
        }
    });
    hyper::server::conn::http2::Builder::new(TokioExecutor::new())
        .serve_connection(io, service)
        .await?;
    Ok(())
}
