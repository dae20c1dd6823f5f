//! A client's host and a server's host, which reach each other through sidecars or directly.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use anyhow::ensure;
use http_body_util::{BodyExt, Empty};
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::{Host, TIMEOUT};
use crate::clients::load::{Load, LoadProtocol, LoadReport};
use crate::cluster::Cluster;
use crate::mesh::{HOST, NAMESPACE, object};
use crate::servers::backend::{self, Backend, LARGE_BODY, LARGE_PATH};
use crate::sidecar::SidecarSpec;
use crate::wait;

/// The server's ports in the mesh. The client's sidecar listens on the same ports.
const PORTS: [(u16, &str); 3] = [(8080, "http"), (8081, "grpc"), (8082, "tcp")];
/// The application listens this far above those ports, where nothing is redirected.
const DIRECT_OFFSET: u16 = 1_000;

/// How the client reaches the server.
#[derive(Debug, Clone, Copy)]
pub enum Via {
    Mesh,
    Direct,
}

/// A kind of bulk transfer.
#[derive(Debug, Clone, Copy)]
pub enum Bulk {
    /// HTTP responses of this many MiB, one after the other.
    Downloads(usize),
    /// The same, without a `Content-Length`.
    Chunked(usize),
    /// An HTTP request of 1 GB.
    Upload,
    /// Opaque bytes to the server.
    Tcp,
}

/// A running transfer. Dropping it stops the transfer.
#[derive(Debug)]
pub struct Transfer {
    bytes: Arc<AtomicUsize>,
    task: JoinSet<anyhow::Result<()>>,
}

/// The two hosts. Dropping the pair stops them.
#[derive(Debug)]
pub struct HostPair {
    pub client: Host,
    pub server: Host,
    _backends: [Backend; 2],
}

impl HostPair {
    /// Starts the hosts `number` and `number + 1`, whose sidecars each have `workers`. They have no
    /// connection to each other yet.
    pub async fn start(cluster: &Cluster, number: u8, workers: usize) -> anyhow::Result<Self> {
        let (caller, name) = (format!("client{number}"), format!("server{number}"));
        let (mut client, mut server) = tokio::try_join!(
            Host::create(cluster, &caller, number, ""),
            Host::create(cluster, &name, number + 1, "--inbound-ports=8080-8082"),
        )?;
        let _backends = server.run(serve()).await?;
        let mut plan = SidecarSpec::client(NAMESPACE, &name);
        let (mut ports, mut upstreams) = (Vec::new(), Vec::new());
        for (port, protocol) in PORTS {
            let declared = protocol.replace("http", "http1");
            let application = loopback(port + DIRECT_OFFSET);
            plan.ports
                .push((protocol.into(), port, declared, application));
            ports.push(json!({"name": protocol, "port": port, "appProtocol": protocol}));
            let service = json!({"name": name, "port": port});
            upstreams.push(json!({"listen": loopback(port), "service": service}));
        }
        let service = json!({"selector": {"app": name}, "ports": ports});
        cluster.apply(&object("Service", &name, &service)).await?;
        let workload = json!({"serviceAccount": caller, "upstreams": upstreams});
        cluster
            .apply(&object("Workload", &caller, &workload))
            .await?;
        let customize = |config: &mut Value| config["workers"] = json!(workers);
        tokio::try_join!(
            server.start_sidecar(cluster, plan, customize),
            client.start_sidecar(cluster, SidecarSpec::client(NAMESPACE, &caller), customize),
        )?;
        Ok(Self {
            client,
            server,
            _backends,
        })
    }

    /// Waits until the mesh serves a protocol.
    pub async fn ready(&self, kind: LoadProtocol) -> anyhow::Result<()> {
        let request = async || self.send(self.load(Via::Mesh, kind)).await.map(drop);
        wait::until("the server responds", TIMEOUT, request).await
    }

    /// Describes a load of a single request.
    pub fn load(&self, via: Via, kind: LoadProtocol) -> Load {
        let (port, _) = match kind {
            LoadProtocol::Grpc => PORTS[1],
            LoadProtocol::TcpEcho | LoadProtocol::TcpBulk => PORTS[2],
            _ => PORTS[0],
        };
        Load {
            kind,
            workers: 1,
            rate: None,
            duration: Duration::ZERO,
            address: match via {
                Via::Mesh => loopback(port),
                Via::Direct => self.server.port(port + DIRECT_OFFSET),
            },
            authority: HOST.into(),
            token: None,
        }
    }

    /// Sends a load from the client. Fails if a request does.
    pub async fn send(&self, load: Load) -> anyhow::Result<LoadReport> {
        let report = self.client.run(async move { load.run().await }).await?;
        ensure!(report.failed == 0, "{} requests failed", report.failed);
        Ok(report)
    }

    /// Starts a transfer on a new connection of the client.
    pub async fn transfer(&self, via: Via, bulk: Bulk) -> anyhow::Result<Transfer> {
        let address = self.load(via, bulk.protocol()).address;
        let start = async move {
            let (bytes, mut task) = (Arc::<AtomicUsize>::default(), JoinSet::new());
            task.spawn(bulk.run(TcpStream::connect(address).await?, bytes.clone()));
            Ok(Transfer { bytes, task })
        };
        self.client.run(start).await
    }
}

impl Transfer {
    /// Returns the bytes that the client has read or written. Fails if the transfer has stopped.
    pub fn bytes(&mut self) -> anyhow::Result<usize> {
        let result = self.task.try_join_next();
        ensure!(!self.task.is_empty(), "the transfer stopped: {result:?}");
        Ok(self.bytes.load(Relaxed))
    }
}

impl Bulk {
    /// Returns the small requests that go to the same port.
    pub fn protocol(self) -> LoadProtocol {
        match self {
            Self::Tcp => LoadProtocol::TcpEcho,
            Self::Downloads(_) | Self::Chunked(_) | Self::Upload => LoadProtocol::Http1,
        }
    }

    async fn run(self, mut socket: TcpStream, bytes: Arc<AtomicUsize>) -> anyhow::Result<()> {
        socket.set_zero_linger()?;
        let head = match self {
            Self::Downloads(size) => return download(socket, size, "x-sized", &bytes).await,
            Self::Chunked(size) => return download(socket, size, "x-chunked", &bytes).await,
            Self::Upload => "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 1000000000\r\n\r\n",
            Self::Tcp => "",
        };
        socket.write_all(head.as_bytes()).await?;
        loop {
            bytes.fetch_add(socket.write(&LARGE_BODY).await?, Relaxed);
        }
    }
}

async fn download(
    socket: TcpStream,
    mebibytes: usize,
    header: &str,
    bytes: &AtomicUsize,
) -> anyhow::Result<()> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(socket)).await?;
    tokio::spawn(connection);
    let target = format!("{LARGE_PATH}?{}", (mebibytes << 20) / LARGE_BODY.len());
    loop {
        sender.ready().await?;
        let request = Request::get(&target)
            .header("host", HOST)
            .header(header, "1");
        let mut response = sender
            .send_request(request.body(Empty::<Bytes>::new())?)
            .await?;
        ensure!(response.status() == 200, "status {}", response.status());
        while let Some(frame) = response.body_mut().frame().await {
            bytes.fetch_add(frame?.data_ref().map_or(0, Bytes::len), Relaxed);
        }
    }
}

async fn serve() -> anyhow::Result<[Backend; 2]> {
    let [http, grpc, tcp] = PORTS.map(|(port, _)| SocketAddr::from(([0; 4], port + DIRECT_OFFSET)));
    let listener = TcpListener::bind(tcp).await?;
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            tokio::spawn(backend::echo_nonzero(socket));
        }
    });
    Ok([
        Backend::start("http", http).await?,
        Backend::start("grpc", grpc).await?,
    ])
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}
