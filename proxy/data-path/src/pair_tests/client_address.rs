//! Tests of forwarding the client's address: `X-Forwarded-For`, the PROXY protocol and source
//! preservation.
#![allow(clippy::unwrap_used)]

use super::policy::redirected;
use crate::pair::ProxyPair;
use proxy_core::config::{ClientAddress, HttpLimits};
use proxy_core::testing::apps::{self, TEST_TIMEOUT, echo_server};
use proxy_core::testing::skip_unless_root;
use proxy_rules::filter::ForwardedFor;
use proxy_rules::snapshot::{MtlsMode, Protocol};
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;

/// Returns the addresses for a client with a sidecar and for one without, and their sidecars.
async fn paths(
    application: SocketAddr,
    protocol: Protocol,
    settings: ClientAddress,
) -> (SocketAddr, SocketAddr, ProxyPair) {
    let pair = ProxyPair::configured(application, protocol, HttpLimits::default(), settings).await;
    pair.policy(|port| port.mtls = MtlsMode::Permissive);
    (pair.listen, redirected(&pair, application).await, pair)
}

/// Sends a request from `127.0.0.<host>`. Returns the client's address and the response.
async fn get_from(host: u8, address: SocketAddr, fields: &str) -> (SocketAddr, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, host], 0).into()).unwrap();
    let mut stream = socket.connect(address).await.unwrap();
    let request = format!("GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n{fields}\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    let reading = tokio::time::timeout(TEST_TIMEOUT, stream.read_to_string(&mut response));
    reading.await.unwrap().unwrap();
    (stream.local_addr().unwrap(), response)
}

#[tokio::test]
async fn linkerd_client_id_is_stripped_and_set_only_for_a_verified_client() {
    let (meshed, plain, pair) = paths(echo_server(), Protocol::Detect, Default::default()).await;
    let forged = "l5d-client-id: forged\r\nL5d_Client_Id: forged\r\nconnection: l5d-client-id\r\n";
    let check = async |address: SocketAddr, expected: &[&str]| {
        for fields in [forged, &forged[..forged.find("connection").unwrap()]] {
            let (_, response) = get_from(1, address, fields).await;
            assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
            let lines = response
                .lines()
                .filter(|it| it.to_lowercase().starts_with("l5d"));
            assert_eq!(lines.collect::<Vec<_>>(), expected);
        }
    };
    check(meshed, &[]).await;
    check(plain, &[]).await;
    pair.server.change(|snapshot| {
        let inbound = std::sync::Arc::make_mut(snapshot.inbound.as_mut().unwrap());
        inbound.linkerd_identity_domain = Some("linkerd.test".into());
    });
    check(
        meshed,
        &["l5d-client-id: web.demo.serviceaccount.identity.linkerd.test"],
    )
    .await;
    check(plain, &[]).await;
}

#[tokio::test]
async fn x_forwarded_for_follows_the_setting() {
    let existing = "X-Forwarded-For: 192.0.2.1\r\nX-Forwarded-For: 192.0.2.2\r\n";
    let (both, client_ip) = (&["192.0.2.1", "192.0.2.2"][..], &["127.0.0.77"][..]);
    for (forwarded_for, fields, with_sidecar, without) in [
        (ForwardedFor::Add, "", client_ip, client_ip),
        (
            ForwardedFor::Add,
            "maille-client: 192.0.2.9\r\n",
            client_ip,
            client_ip,
        ),
        (ForwardedFor::Add, existing, both, both),
        (ForwardedFor::Off, "", &[], &[]),
        (
            ForwardedFor::Append,
            existing,
            &["192.0.2.1, 192.0.2.2, 127.0.0.1"],
            &["192.0.2.1, 192.0.2.2, 127.0.0.77"],
        ),
    ] {
        let settings = ClientAddress {
            forwarded_for,
            ..ClientAddress::default()
        };
        let (meshed, plain, _pair) = paths(echo_server(), Protocol::Http1, settings).await;
        for (address, expected) in [(meshed, with_sidecar), (plain, without)] {
            let (_, body) = get_from(77, address, fields).await;
            let values = body
                .lines()
                .filter_map(|it| it.strip_prefix("x-forwarded-for: "));
            assert_eq!(values.collect::<Vec<_>>(), expected, "{forwarded_for:?}");
        }
    }
}

/// Responds to each request with the first line of its connection, and the address of its peer.
fn address_reporter() -> SocketAddr {
    apps::raw(|mut stream| async move {
        let mut first = None;
        while let Some(head) = super::idle::next_head(&mut stream).await {
            let line = first.get_or_insert_with(|| head.lines().next().unwrap().to_owned());
            let body = format!("{line} from {}", stream.peer_addr().unwrap().ip());
            let response = format!(
                "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}",
                body.len()
            );
            stream.write_all(response.as_bytes()).await.unwrap();
            if head.contains("connection: close") {
                return;
            }
        }
    })
}

#[tokio::test]
async fn each_client_is_announced_by_the_proxy_protocol() {
    for protocol in [Protocol::Http1, Protocol::Tcp] {
        let application = address_reporter();
        let settings = ClientAddress {
            proxy_protocol_ports: [application.port()].into(),
            ..ClientAddress::default()
        };
        let (meshed, plain, _pair) = paths(application, protocol, settings).await;
        for host in [77, 78] {
            let (client, body) = get_from(host, plain, "").await;
            let ports = format!("{} {}", client.port(), application.port());
            let header = format!("\r\nPROXY TCP4 127.0.0.{host} 127.0.0.1 {ports} from ");
            assert!(body.contains(&header), "{body}");
        }
        let (_, body) = get_from(77, meshed, "").await;
        assert!(
            body.contains("\r\nPROXY TCP4 127.0.0.1 127.0.0.1 "),
            "{body}"
        );
    }
}

#[tokio::test]
async fn each_client_keeps_its_source_address() {
    if skip_unless_root() {
        return;
    }
    for protocol in [Protocol::Http1, Protocol::Tcp] {
        let application = address_reporter();
        let settings = ClientAddress {
            preserve_ports: [application.port()].into(),
            ..ClientAddress::default()
        };
        let (_, plain, _pair) = paths(application, protocol, settings).await;
        for host in [77, 78] {
            let (_, body) = get_from(host, plain, "").await;
            assert!(body.ends_with(&format!(" from 127.0.0.{host}")), "{body}");
        }
    }
}
