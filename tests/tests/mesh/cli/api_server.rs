//! A fake Kubernetes API server that records its requests.

use std::sync::{Arc, Mutex};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::aws_lc_rs;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme};
use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer, UnixTime};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

/// A request as the server received it.
#[derive(Clone, Debug)]
pub(super) struct RecordedRequest {
    pub(super) target: String,
    pub(super) authorization: Option<String>,
    pub(super) certificate: Option<CertificateDer<'static>>,
}

pub(super) struct ApiServer {
    /// The `cluster` of a kubeconfig.
    pub(super) cluster: Value,
    requests: Arc<Mutex<Vec<RecordedRequest>>>,
    _task: JoinSet<()>,
}

impl ApiServer {
    /// Serves `objects`, a map from paths to responses. Other paths give 404.
    pub(super) async fn start(objects: Value) -> anyhow::Result<ApiServer> {
        let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
        let key = PrivatePkcs8KeyDer::from(issued.signing_key.serialize_der());
        let tls = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(Arc::new(AnyClient))
            .with_single_cert(vec![issued.cert.der().clone()], key.into())?;
        let acceptor = TlsAcceptor::from(Arc::new(tls));
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let cluster = json!({
            "server": format!("https://{}", listener.local_addr()?),
            "certificate-authority-data": STANDARD.encode(issued.cert.pem()),
        });
        let requests = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&requests);
        let mut task = JoinSet::new();
        task.spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // A failed connection shows as a missing request.
                drop(serve(&acceptor, stream, &objects, &log).await);
            }
        });
        Ok(ApiServer {
            cluster,
            requests,
            _task: task,
        })
    }

    /// Returns the requests since the last call.
    pub(super) fn take_requests(&self) -> Vec<RecordedRequest> {
        std::mem::take(&mut self.requests.lock().unwrap())
    }
}

async fn serve(
    acceptor: &TlsAcceptor,
    stream: TcpStream,
    objects: &Value,
    log: &Mutex<Vec<RecordedRequest>>,
) -> std::io::Result<()> {
    let mut stream = acceptor.accept(stream).await?;
    let chain = stream.get_ref().1.peer_certificates();
    let certificate = chain.map(|chain| chain[0].clone());
    let mut head = Vec::new();
    let mut lines = BufReader::new(&mut stream).lines();
    while let Some(line) = lines.next_line().await?.filter(|line| !line.is_empty()) {
        head.push(line);
    }
    let target = head[0].split(' ').nth(1).unwrap().to_owned();
    let authorization = head
        .iter()
        .find_map(|line| line.strip_prefix("authorization: "));
    let (status, body) = match objects.get(target.split('?').next().unwrap()) {
        Some(object) if object["code"] == 403 => ("403 Forbidden", object.clone()),
        Some(object) if object["code"] == 503 => ("503 Service Unavailable", object.clone()),
        Some(object) => ("200 OK", object.clone()),
        None => ("404 Not Found", json!({"status": "Failure", "code": 404})),
    };
    log.lock().unwrap().push(RecordedRequest {
        target,
        authorization: authorization.map(str::to_owned),
        certificate,
    });
    let response = format!("HTTP/1.1 {status}\r\nconnection: close\r\n\r\n{body}");
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await
}

/// Requests a client certificate and accepts any. rustls cannot verify one of version 1.
#[derive(Debug)]
struct AnyClient;

impl ClientCertVerifier for AnyClient {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}
