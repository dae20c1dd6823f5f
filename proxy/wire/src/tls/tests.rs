//! Tests of handshakes over loopback, with generated certificates.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::testing::Authority;
use proxy_core::util::net;

async fn handshake(
    server: &TlsContext,
    client: Arc<ClientConfig>,
) -> (Result<PeerIdentity, TlsError>, Result<bool, TlsError>) {
    let listener = net::listen("127.0.0.1:0".parse().unwrap(), false).unwrap();
    let address = listener.local_addr().unwrap();
    let timeout = Duration::from_secs(5);
    let accepting = async {
        let (stream, _) = net::accept(&listener).await;
        let AcceptedTls {
            mut tls,
            peer,
            alpn: form,
            port,
        } = server.accept(stream).await?;
        assert_eq!((form, port), (Alpn::Native, Some(8080)));
        let suite = tls.get_ref().1.negotiated_cipher_suite().unwrap();
        assert_eq!(suite.suite(), CipherSuite::TLS13_AES_128_GCM_SHA256);
        tokio::io::AsyncWriteExt::write_all(&mut tls, b"x")
            .await
            .unwrap();
        tokio::io::AsyncWriteExt::shutdown(&mut tls).await.unwrap();
        Ok(peer)
    };
    let connecting = async {
        let stream = net::connect(address, timeout).await.unwrap();
        let mut tls = connect(
            &DenyList::default(),
            client,
            ("a.b.", 8080),
            stream,
            timeout,
        )
        .await?;
        let mut rest = Vec::new();
        // Also receives the session tickets, and surfaces a rejection that follows the handshake.
        tokio::io::AsyncReadExt::read_to_end(&mut tls, &mut rest)
            .await
            .map_err(|error| TlsError::Handshake(error.to_string()))?;
        Ok(resumed(tls.get_ref().1))
    };
    tokio::join!(accepting, connecting)
}

#[tokio::test]
async fn peers_authenticate_each_other_and_resume_the_second_session() {
    let authority = Authority::new();
    let (server, client) = (
        authority.tls_context("demo", "api"),
        authority.tls_context("demo", "web"),
    );
    let config = client
        .client_config(&server.identity().id, Alpn::Native)
        .unwrap();
    let (peer, resumed) = handshake(&server, config.clone()).await;
    assert_eq!(&*peer.unwrap().id, "spiffe://mesh.test/ns/demo/sa/web");
    assert!(!resumed.unwrap());
    let (peer, resumed) = handshake(&server, config).await;
    assert_eq!(&*peer.unwrap().namespace, "demo");
    assert!(resumed.unwrap());
}

#[tokio::test]
async fn an_endpoint_with_an_unexpected_identity_is_rejected() {
    let authority = Authority::new();
    let (server, client) = (
        authority.tls_context("demo", "api"),
        authority.tls_context("demo", "web"),
    );
    let config = client
        .client_config(&"spiffe://mesh.test/ns/demo/sa/db".into(), Alpn::Native)
        .unwrap();
    let (_, result) = handshake(&server, config).await;
    let text = result.unwrap_err().to_string();
    assert!(text.contains("sa/api") && text.contains("sa/db"), "{text}");
}

#[tokio::test]
async fn both_sides_reject_a_certificate_from_another_ca() {
    let (ours, theirs) = (Authority::new(), Authority::new());
    let server = ours.tls_context("demo", "api");
    let foreign = theirs.tls_context("demo", "web");
    let (accepted, connected) = handshake(
        &server,
        foreign
            .client_config(&server.identity().id, Alpn::Native)
            .unwrap(),
    )
    .await;
    assert!(accepted.is_err() && connected.is_err());
    let lenient = theirs.tls_context_trusting("demo", "web", &[&ours, &theirs]);
    let (accepted, connected) = handshake(
        &server,
        lenient
            .client_config(&server.identity().id, Alpn::Native)
            .unwrap(),
    )
    .await;
    assert!(
        accepted.is_err() && connected.is_err(),
        "{accepted:?} {connected:?}"
    );
}

#[tokio::test]
async fn a_peered_mesh_vouches_only_for_its_own_trust_domain() {
    let (west, east) = (Authority::new(), Authority::new());
    let server = west.peered_context("west", &[("east", &east), ("north", &west)]);
    for (domain, is_accepted) in [
        ("east", true),
        ("west", false),
        ("north", false),
        ("south", false),
    ] {
        // This client trusts the server, whichever domain it claims.
        let client = east.peered_context_trusting(domain, &west, &[("west", &west)]);
        let config = client.client_config(&server.identity().id, Alpn::Native);
        let (accepted, _) = handshake(&server, config.unwrap()).await;
        let is_foreign = accepted.ok().map(|peer| peer.is_foreign);
        assert_eq!(is_foreign, is_accepted.then_some(true), "{domain}");
    }

    let client = west.peered_context("west", &[("east", &east)]);
    let impostor = east.peered_context_trusting("west", &west, &[]);
    let config = client.client_config(&impostor.identity().id, Alpn::Native);
    assert!(handshake(&impostor, config.unwrap()).await.1.is_err());
    let unknown = "spiffe://south/ns/demo/sa/api".into();
    assert!(client.client_config(&unknown, Alpn::Native).is_err());
}

#[test]
fn sni_carries_the_target_port() {
    for (name, port) in [
        ("8080.maille", Some(8080)),
        ("65535.maille", Some(65_535)),
        ("0.maille", None),
        ("65536.maille", None),
        ("a.8080.maille", None),
        ("a.b.8080.maille", Some(8080)),
        ("8080.maille.org", None),
        (".maille", None),
    ] {
        assert_eq!(sni_port(name), port, "{name}");
    }
}
