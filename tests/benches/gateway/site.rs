//! The HTTPS site that every gateway serves, and its clients.

use std::any::Any;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use maille_tests::gateway::{EdgeClient, HttpVersion, TestAuthority, TestCertificate};
use maille_tests::mesh::HOST;
use maille_tests::process::Process;
use maille_tests::{ports, wait};
use rustls::client::Resumption;
use rustls::crypto::aws_lc_rs::{cipher_suite, default_provider, kx_group};
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use tempfile::TempDir;

use crate::comparison::contender::Contender;
use crate::comparison::policy::RoutePolicy;
use crate::comparison::settings::{Build, is_selected};
use crate::maille::Maille;
use crate::peers;

/// Envoy takes a few seconds to start on a busy machine.
const START_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct Site {
    pub(crate) directory: TempDir,
    pub(crate) certificate: TestCertificate,
    tls: Arc<ClientConfig>,
}

impl Site {
    pub(crate) fn new() -> anyhow::Result<Site> {
        let directory = tempfile::tempdir()?;
        let authority = TestAuthority::new("bench root")?;
        let certificate = authority.issue(HOST)?;
        std::fs::write(directory.path().join("tls.crt"), certificate.pem())?;
        std::fs::write(directory.path().join("tls.key"), certificate.key_pem())?;
        Ok(Site {
            directory,
            certificate,
            tls: client_config(&authority)?,
        })
    }

    /// Starts the selected gateways in front of `endpoints`.
    pub(crate) async fn start_contenders(
        &self,
        endpoints: &[SocketAddr],
        policy: Option<&RoutePolicy>,
    ) -> anyhow::Result<Vec<Contender>> {
        let mut contenders = Vec::new();
        for build in Build::selected() {
            let maille = Maille::start(&build, &self.certificate, endpoints, policy).await?;
            contenders.push(self.contender(build.name, maille.https, maille.proxy.pid()?, maille));
        }
        if is_selected("PEERS", "nginx") {
            let address = ports::free();
            let nginx = peers::start_nginx(self.directory.path(), address, endpoints, policy)?;
            let pid = await_listener(&nginx, address).await?;
            // Under another name, nginx is no candidate for the best peer.
            let name = if policy.is_some() {
                "nginx-nojwt"
            } else {
                "nginx"
            };
            contenders.push(Contender {
                supports_jwt: false,
                ..self.contender(name, address, pid, nginx)
            });
        }
        if is_selected("PEERS", "envoy") {
            let address = ports::free();
            let envoy = peers::start_envoy(self.directory.path(), address, endpoints, policy)?;
            let pid = await_listener(&envoy, address).await?;
            contenders.push(self.contender("envoy", address, pid, envoy));
        }
        Ok(contenders)
    }

    fn contender(
        &self,
        name: &'static str,
        address: SocketAddr,
        pid: u32,
        processes: impl Any,
    ) -> Contender {
        let client = EdgeClient::https(address, Arc::clone(&self.tls));
        Contender {
            name,
            http2: client.with_version(HttpVersion::Http2),
            http1: client,
            pids: vec![pid],
            supports_jwt: true,
            _processes: Box::new(processes),
        }
    }
}

/// Waits until a peer listens, and returns its PID.
async fn await_listener(process: &Process, address: SocketAddr) -> anyhow::Result<u32> {
    let connect = async || tokio::net::TcpStream::connect(address).await;
    let result = wait::until("the peer listens", START_TIMEOUT, connect).await;
    result.with_context(|| process.tail())?;
    process.pid().with_context(|| process.tail())
}

/// Offers one key exchange, one cipher and no resumption, so that all gateways do the same work.
fn client_config(authority: &TestAuthority) -> anyhow::Result<Arc<ClientConfig>> {
    let mut provider = default_provider();
    provider.kx_groups = vec![kx_group::X25519];
    provider.cipher_suites = vec![cipher_suite::TLS13_AES_128_GCM_SHA256];
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.pem().as_bytes())?)?;
    let mut config = ClientConfig::builder_with_provider(Arc::new(provider))
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}
