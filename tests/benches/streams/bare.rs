//! Baseline xDS server on the same libraries: TLS, HTTP/2, gRPC, and one task per stream that sends
//! a fixed response. It has no mesh state, subscriptions, ACK tracking or client eviction.

use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;

use anyhow::Context;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::sync::{mpsc, watch};
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;
use tonic::body::Body;
use tonic::{Response, Status, Streaming};
use tower_service::Service;
use xds_api::envoy::service::discovery::v3 as discovery;
use xds_api::envoy::service::discovery::v3::aggregated_discovery_service_server::{
    AggregatedDiscoveryService, AggregatedDiscoveryServiceServer,
};
use xds_api::google::protobuf::Any;
use xds_api::type_url::TypeUrl;

/// Capacity of each stream's response queue.
const RESPONSE_QUEUE: usize = 4;
/// About the size of a small service's endpoints resource.
const RESOURCE_BYTES: usize = 200;

/// A handle to the baseline server's process.
pub(crate) struct BareServer {
    pub(crate) address: SocketAddr,
    child: Child,
}

impl BareServer {
    pub(crate) async fn start() -> anyhow::Result<BareServer> {
        let mut child = Command::new(std::env::current_exe()?)
            .arg("bare")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let stdout = child.stdout.take().context("stdout is piped")?;
        let line = BufReader::new(stdout).lines().next_line().await?;
        let address = line.context("the bare server has exited")?.parse()?;
        Ok(BareServer { address, child })
    }

    pub(crate) fn pid(&self) -> anyhow::Result<u32> {
        self.child.id().context("the bare server is not running")
    }

    /// Pushes a new version of the endpoints to all streams.
    pub(crate) async fn change(&mut self) -> anyhow::Result<()> {
        let stdin = self.child.stdin.as_mut().context("stdin is piped")?;
        Ok(stdin.write_all(b"\n").await?)
    }
}

/// Runs until killed. Prints its address, and treats each line on stdin as a change.
#[tokio::main]
pub(crate) async fn run() -> anyhow::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    crate::generator::print(&listener.local_addr()?.to_string());
    let acceptor = TlsAcceptor::from(Arc::new(tls()?));
    let versions = watch::Sender::new(1);
    let service = AggregatedDiscoveryServiceServer::new(BareAds(versions.subscribe()));
    std::thread::spawn(move || {
        for _ in std::io::stdin().lines() {
            versions.send_modify(|version| *version += 1);
        }
    });
    loop {
        let (socket, _) = listener.accept().await?;
        // Ignore connection errors: the benchmark counts at the generator.
        tokio::spawn(serve(acceptor.clone(), socket, service.clone()));
    }
}

fn tls() -> anyhow::Result<ServerConfig> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let parameters = rcgen::CertificateParams::new(["maille-controller".to_owned()])?;
    let certificate = parameters.self_signed(&key)?;
    let key = PrivateKeyDer::try_from(key.serialize_der());
    let key = key.map_err(anyhow::Error::msg)?;
    let versions = [&rustls::version::TLS13];
    let mut config = ServerConfig::builder_with_provider(maille_tests::tls_config::provider())
        .with_protocol_versions(&versions)?
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key)?;
    config.alpn_protocols = vec![b"h2".to_vec()];
    Ok(config)
}

async fn serve(
    acceptor: TlsAcceptor,
    socket: TcpStream,
    service: AggregatedDiscoveryServiceServer<BareAds>,
) -> anyhow::Result<()> {
    socket.set_nodelay(true)?;
    let io = TokioIo::new(acceptor.accept(socket).await?);
    let call = service_fn(move |request: Request<Incoming>| {
        let mut service = service.clone();
        service.call(request.map(Body::new))
    });
    let serving = http2::Builder::new(TokioExecutor::new()).serve_connection(io, call);
    Ok(serving.await?)
}

type ResponseResult = Result<discovery::DeltaDiscoveryResponse, Status>;

/// Serves one resource of each type. The channel holds the current version of the endpoints.
struct BareAds(watch::Receiver<u64>);

#[tonic::async_trait]
impl AggregatedDiscoveryService for BareAds {
    type DeltaAggregatedResourcesStream = ReceiverStream<ResponseResult>;

    async fn delta_aggregated_resources(
        &self,
        request: tonic::Request<Streaming<discovery::DeltaDiscoveryRequest>>,
    ) -> Result<Response<Self::DeltaAggregatedResourcesStream>, Status> {
        let (sender, responses) = mpsc::channel(RESPONSE_QUEUE);
        tokio::spawn(serve_stream(request.into_inner(), self.0.clone(), sender));
        Ok(Response::new(ReceiverStream::new(responses)))
    }
}

async fn serve_stream(
    mut requests: Streaming<discovery::DeltaDiscoveryRequest>,
    mut versions: watch::Receiver<u64>,
    sender: mpsc::Sender<ResponseResult>,
) {
    loop {
        let type_url = tokio::select! {
            request = requests.message() => match request {
                Ok(Some(request)) if request.response_nonce.is_empty() => request.type_url,
                Ok(Some(_)) => continue,
                _ => return,
            },
            changed = versions.changed() => match changed {
                Ok(()) => TypeUrl::Endpoints.to_string(),
                Err(_) => return,
            },
        };
        let version = *versions.borrow_and_update();
        if sender.send(Ok(response(type_url, version))).await.is_err() {
            return;
        }
    }
}

fn response(type_url: String, version: u64) -> discovery::DeltaDiscoveryResponse {
    let resource = discovery::Resource {
        name: "bench/app:80".to_owned(),
        version: version.to_string(),
        resource: Some(Any {
            type_url: type_url.clone(),
            value: vec![0; RESOURCE_BYTES].into(),
        }),
        ..Default::default()
    };
    discovery::DeltaDiscoveryResponse {
        type_url,
        nonce: version.to_string(),
        resources: vec![resource],
        ..Default::default()
    }
}
