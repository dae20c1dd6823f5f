//! A client sidecar of the first release, which offers only `maille/1`.
#![allow(clippy::unwrap_used)]

use super::idle::next_head;
use super::interop::connect;
use crate::pair::ProxyPair;
use http::{HeaderMap, Request};
use proxy_core::testing::SERVER;
use proxy_core::testing::apps;
use proxy_rules::snapshot::Protocol;
use proxy_wire::tls::{Alpn, Revision};
use std::sync::Arc;
use tokio::io::AsyncWriteExt;

#[tokio::test]
async fn an_old_client_gets_none_of_the_new_fields() {
    let application = apps::raw(|mut stream| async move {
        let head = next_head(&mut stream).await.unwrap();
        let rest = match head.split(' ').nth(1).unwrap() {
            "/head" => "Content-Length: 500\r\n\r\n".to_owned(),
            "/large" => format!("X-Large: {}\r\n\r\n", "a".repeat(500_000)),
            _ => "Transfer-Encoding: chunked\r\n\r\n0\r\nX-Sum: 1\r\n\r\n".to_owned(),
        };
        let response = format!("HTTP/1.1 200 Fine\r\nConnection: close\r\n{rest}");
        stream.write_all(response.as_bytes()).await.unwrap();
    });
    let pair = ProxyPair::new(application, Protocol::Http1).await;
    let tls_context = pair.client.shared.tls_context.borrow().clone().unwrap();
    let mut config = Arc::unwrap_or_clone(
        tls_context
            .client_config(&SERVER.into(), Alpn::Native)
            .unwrap(),
    );
    config.alpn_protocols = vec![b"maille/1".to_vec()];
    let tls = connect(&pair, config.into(), application.port())
        .await
        .unwrap();
    assert_eq!(Revision::negotiated(tls.get_ref().1), Revision::Original);
    let (mut client, connection) = h2::client::handshake(tls).await.unwrap();
    tokio::spawn(connection);
    let mut send = async |request: http::request::Builder| {
        let request = request.header("maille-port", application.port());
        let sent = client.send_request(request.body(()).unwrap(), true);
        sent.unwrap().0.await.unwrap()
    };

    let mut response = send(Request::get("/trailers")).await;
    assert_eq!(response.headers(), &HeaderMap::new());
    let trailers = response.body_mut().trailers().await.unwrap().unwrap();
    assert_eq!(trailers.keys().collect::<Vec<_>>(), ["x-sum"]);

    assert_eq!(send(Request::get("/large")).await.status(), 502);

    let offer = Request::connect("/head").extension(h2::ext::Protocol::from("TLS/1.2"));
    let response = send(offer.header("maille-method", "HEAD")).await;
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers(), &HeaderMap::new());
}
