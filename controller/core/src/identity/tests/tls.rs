//! Tests of client authentication on the xDS and identity port.

use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;
use crate::security::tls::RotatingCertificate;

/// Runs a handshake from a client that trusts `roots`. Returns the client certificate that the
/// server sees.
pub(super) async fn handshake(
    ca: &TestCa,
    roots: rustls::RootCertStore,
    certificate: Arc<RotatingCertificate>,
) -> Result<Option<CertificateInfo>, String> {
    let client = rustls::ClientConfig::builder_with_provider(crate::security::tls::provider())
        .with_protocol_versions(crate::security::tls::VERSIONS)
        .unwrap()
        .with_root_certificates(roots)
        .with_client_cert_resolver(certificate);
    let (client_io, server_io) = tokio::io::duplex(1 << 16);
    let accept = async {
        let mut io = TlsAcceptor::from(ca.server_tls.config())
            .accept(server_io)
            .await
            .map_err(|e| e.to_string())?;
        io.write_all(b"!").await.map_err(|e| e.to_string())?;
        Ok(io
            .get_ref()
            .1
            .peer_certificates()
            .map(|chain| pki::parse(&chain[0]).unwrap()))
    };
    let connect = async {
        let name = ServerName::try_from(crate::security::peer_ca::SERVER_NAME).unwrap();
        let mut io = TlsConnector::from(Arc::new(client))
            .connect(name, client_io)
            .await
            .map_err(|e| e.to_string())?;
        let server = pki::parse(&io.get_ref().1.peer_certificates().unwrap()[0]).unwrap();
        assert_eq!(
            Some(controller_identity("mesh.local").as_str()),
            server.spiffe_id()
        );
        io.read_u8().await.map_err(|e| e.to_string())
    };
    let (accepted, connected) = tokio::join!(accept, connect);
    connected?;
    accepted
}

#[tokio::test]
async fn only_anonymous_and_mesh_clients_are_accepted() {
    let ca = TestCa::ready().await;
    assert_eq!(
        None,
        handshake(&ca, roots(&ca), RotatingCertificate::empty())
            .await
            .unwrap()
    );

    let key = P256Key::generate().unwrap();
    let token = ca.token(|_| {}).to_string();
    let request = csr(&key);
    let input = CertifyInput {
        csr: &request,
        token: &token,
        account_token: "",
        leaf: None,
        expired: None,
        workload: "",
        jwt: "",
        source: None,
    };
    let issued = ca.authority.certify(input).await.unwrap();
    let mesh_cert = RotatingCertificate::empty();
    mesh_cert.set(issued.chain, key);
    let peer = handshake(&ca, roots(&ca), mesh_cert)
        .await
        .unwrap()
        .unwrap();
    assert_eq!(Some("spiffe://mesh.local/ns/shop/sa/web"), peer.spiffe_id());

    let key = P256Key::generate().unwrap();
    let names = pki::SubjectNames {
        uris: vec!["spiffe://mesh.local/ns/shop/sa/web".to_owned()],
        ..pki::SubjectNames::default()
    };
    let validity = pki::Validity {
        not_before: now() - 10,
        not_after: now() + 1000,
    };
    let forged = RotatingCertificate::empty();
    forged.set(vec![pki::self_signed(&names, validity, &key).unwrap()], key);
    handshake(&ca, roots(&ca), forged).await.unwrap_err();
    ca.supervisor.stop().await;
}
