//! Shared test fakes: a CA that issues immediately, and controllers that serve what a test
//! supplies.
#![allow(
    clippy::new_without_default,
    clippy::unwrap_used,
    missing_debug_implementations
)]

use crate::identity::Credentials;
use bytes::Bytes;
use proxy_core::config::HostPort;
use proxy_core::testing::reserve_address;
use proxy_rules::testing::TRUST_DOMAIN;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyPair, SanType,
};
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tonic::service::Routes;
use tonic::transport::server::{Connected, Server};

/// A root CA that signs leaf certificates directly.
pub struct TestCa {
    issuer: Issuer<'static, KeyPair>,
    pub(crate) root: CertificateDer<'static>,
}

impl TestCa {
    pub fn new() -> Self {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let root = params.self_signed(&key).unwrap().der().clone();
        let issuer = Issuer::new(params, key);
        Self { issuer, root }
    }

    fn leaf(mut params: CertificateParams, id: &str, lifetime: Duration) -> CertificateParams {
        params.subject_alt_names = vec![SanType::URI(id.try_into().unwrap())];
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let now = SystemTime::now();
        params.not_before = (now - Duration::from_secs(300)).into();
        params.not_after = (now + lifetime).into();
        params
    }

    /// Signs a CSR for `id`, ignoring the names in it.
    pub fn sign(&self, request: &[u8], id: &str, lifetime: Duration) -> Bytes {
        let mut request = CertificateSigningRequestParams::from_der(&request.into()).unwrap();
        request.params = Self::leaf(request.params, id, lifetime);
        let leaf = request.signed_by(&self.issuer).unwrap();
        Bytes::copy_from_slice(leaf.der())
    }

    /// Issues a leaf certificate with a new key.
    pub fn issue(&self, id: &str) -> (CertificateDer<'static>, PrivateKeyDer<'static>) {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let params = Self::leaf(CertificateParams::default(), id, Duration::from_secs(3600));
        let leaf = params.signed_by(&key, &self.issuer).unwrap();
        (
            leaf.der().clone(),
            PrivateKeyDer::Pkcs8(key.serialize_der().into()),
        )
    }

    /// Issues the credentials of a workload.
    pub fn credentials(&self, id: &str) -> Arc<Credentials> {
        let key = crate::identity::PrivateKey::generate().unwrap();
        let leaf = self.sign(&key.csr().unwrap(), id, Duration::from_secs(3600));
        Arc::new(Credentials::for_test(
            id,
            TRUST_DOMAIN,
            key,
            &leaf,
            &self.root,
        ))
    }

    /// Returns a controller's TLS config, with its identity and optional client certificates.
    pub fn controller(&self) -> Arc<ServerConfig> {
        let (leaf, key) = self.issue(&crate::identity::controller_id(TRUST_DOMAIN));
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.root.clone()).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone())
            .allow_unauthenticated()
            .build()
            .unwrap();
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_client_cert_verifier(clients)
            .with_single_cert(vec![leaf], key)
            .unwrap();
        config.alpn_protocols = vec![b"h2".to_vec()];
        Arc::new(config)
    }
}

/// A controller on loopback. Dropping it closes its listener and connections.
pub struct FakeController {
    pub address: SocketAddr,
    task: JoinHandle<()>,
    stalled: Arc<Notify>,
}

impl Drop for FakeController {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl FakeController {
    /// Stops the controller and returns its address, free again and reserved for this test.
    pub async fn stop(mut self) -> SocketAddr {
        self.task.abort();
        // The error reports the abort.
        (&mut self.task).await.unwrap_err();
        reserve_address(self.address)
    }

    /// Stops forwarding on a TLS front's current connections, but leaves them open.
    pub fn stall(&self) {
        self.stalled.notify_waiters();
    }

    pub fn host_port(&self) -> HostPort {
        self.address.to_string().parse().unwrap()
    }
}

/// Serves `routes` on a free loopback port.
pub async fn serve(tls: Arc<ServerConfig>, routes: Routes) -> FakeController {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let incoming = incoming_tls(listener, TlsAcceptor::from(tls));
    let task = tokio::spawn(async move {
        let server = Server::builder()
            .max_concurrent_streams(1_024)
            .add_routes(routes);
        server.serve_with_incoming(incoming).await.unwrap();
    });
    FakeController {
        address,
        task,
        stalled: Arc::default(),
    }
}

fn incoming_tls(
    listener: TcpListener,
    tls: TlsAcceptor,
) -> impl futures_util::Stream<Item = std::io::Result<AcceptedStream>> {
    futures_util::stream::unfold((listener, tls), |(listener, tls)| async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            // Ignore failed handshakes.
            if let Ok(stream) = tls.accept(stream).await {
                return Some((Ok(AcceptedStream(stream)), (listener, tls)));
            }
        }
    })
}

/// The client's identity, stored in the request's extensions.
#[derive(Debug, Clone)]
pub struct CallerIdentity(pub Option<String>);

pub(crate) struct AcceptedStream(TlsStream<TcpStream>);

impl Connected for AcceptedStream {
    type ConnectInfo = CallerIdentity;

    fn connect_info(&self) -> CallerIdentity {
        let chain = self.0.get_ref().1.peer_certificates();
        let leaf = chain.and_then(|chain| chain.first());
        let identity = leaf.and_then(|leaf| crate::identity::spiffe_id_of(leaf).ok());
        CallerIdentity(identity.map(str::to_owned))
    }
}

impl AsyncRead for AcceptedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for AcceptedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<std::io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}

/// Simulates a stalled disk: writing the file blocks until the returned closure is called, or for
/// ten seconds. The closure returns whether it was called in time. The written data is lost.
pub fn stall_disk(file: PathBuf) -> impl FnOnce() -> bool {
    // Opening a FIFO for writing blocks until it has a reader.
    let mode = rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR;
    rustix::fs::mkfifoat(rustix::fs::CWD, file.as_path(), mode).unwrap();
    let (resume, resumed) = std::sync::mpsc::channel();
    // Use a separate thread, because the test's own may be the one that blocks.
    let disk = std::thread::spawn(move || {
        let in_time = resumed.recv_timeout(Duration::from_secs(10)).is_ok();
        let mut reader = std::fs::File::options();
        let _reader = reader.read(true).write(true).open(&file).unwrap();
        // The writer may have removed it as a leftover.
        std::fs::remove_file(&file).ok();
        in_time
    });
    move || {
        // An error means that the thread has already timed out.
        resume.send(()).ok();
        disk.join().unwrap()
    }
}

/// Starts a TLS-terminating front for the plaintext server `backend`, which need not be running.
pub async fn tls_front(tls: Arc<ServerConfig>, backend: SocketAddr) -> FakeController {
    tls_front_on("127.0.0.1:0".parse().unwrap(), tls, backend).await
}

/// Like [`tls_front`], on the address of an earlier front that has stopped and closed its
/// connections.
pub async fn tls_front_on(
    address: SocketAddr,
    tls: Arc<ServerConfig>,
    backend: SocketAddr,
) -> FakeController {
    let listener = TcpListener::bind(address).await.unwrap();
    let address = listener.local_addr().unwrap();
    let acceptor = TlsAcceptor::from(tls);
    let stalled = Arc::<Notify>::default();
    let stall = stalled.clone();
    let task = tokio::spawn(async move {
        let mut connections = tokio::task::JoinSet::new();
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let (acceptor, stall) = (acceptor.clone(), stall.clone());
            connections.spawn(async move {
                let mut stream = acceptor.accept(stream).await?;
                let mut backend = TcpStream::connect(backend).await?;
                tokio::select! {
                    result = tokio::io::copy_bidirectional(&mut stream, &mut backend) => result,
                    () = stall.notified() => std::future::pending().await,
                }
            });
        }
    });
    FakeController {
        address,
        task,
        stalled,
    }
}
