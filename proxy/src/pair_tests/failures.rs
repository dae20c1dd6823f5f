//! When the way to the service breaks: dead endpoints, wrong identities, limits, drains, interim answers.
#![allow(clippy::unwrap_used)]

use super::http1::{chat, echoes, switching};
use crate::snapshot::{Balancing, Inbound, Listener, MeshAddress, MeshForm, Protocol};
use crate::testing::apps::{self, LIMIT, ask, eventually, get, mirror};
use crate::testing::pair::{OUT, Pair, endpoint, free};
use bytes::Bytes;
use http::Response;
use http_body_util::Full;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

#[tokio::test]
async fn a_dead_endpoint_costs_no_request() {
    let app = mirror();
    let pair = Pair::new(app, Protocol::Http1).await;
    let dead = endpoint(app, Some(free().port()));
    let mut other = endpoint(free(), None);
    other.workload = "api-2".into();
    pair.endpoints(vec![dead, other, endpoint(app, Some(pair.mesh.port()))]);
    for _ in 0..50 {
        assert_eq!(get(pair.listen, "/").await.0, 200);
    }
}

#[tokio::test]
async fn a_websocket_goes_on_to_another_endpoint_where_an_application_is_not_there() {
    let app = switching();
    let pair = Pair::new(app, Protocol::Http1).await;
    pair.cluster(|cluster| cluster.balancing = Balancing::RoundRobin);
    let port = Some(pair.mesh.port());
    // Nobody listens behind the first: its sidecar refuses the stream.
    pair.endpoints(vec![endpoint(free(), port), endpoint(app, port)]);
    for _ in 0..4 {
        let begun = tokio::time::timeout(LIMIT, chat(&pair)).await;
        echoes(&mut begun.expect("no conversation")).await;
    }
}

#[tokio::test]
async fn an_endpoint_that_the_proxy_has_not_heard_of_yet_takes_what_the_dead_ones_cannot() {
    let app = mirror();
    let pair = Pair::new(app, Protocol::Http1).await;
    let alive = endpoint(app, Some(pair.mesh.port()));
    pair.endpoints(vec![endpoint(app, Some(free().port()))]);
    pair.endpoints_unheard(vec![alive]);
    assert_eq!(get(pair.listen, "/").await.0, 200);
    pair.endpoints(vec![endpoint(app, Some(free().port()))]);
    assert_eq!(get(pair.listen, "/").await.0, 503, "there is none");
}

#[tokio::test]
async fn a_request_that_finds_no_endpoint_is_reported() {
    let pair = Pair::new(mirror(), Protocol::Http1).await;
    pair.endpoints(vec![]);
    assert_eq!(get(pair.listen, "/").await.0, 503);
    let reported = pair.client.metrics.loads().take();
    let dropped: u64 = reported.iter().map(|cluster| cluster.dropped).sum();
    assert_eq!(dropped, 1);
}

#[tokio::test]
async fn an_explicit_listener_gets_another_target_and_refuses_nobody() {
    let pair = Pair::new(mirror(), Protocol::Http1).await;
    let other = "out/other.demo:80";
    pair.client.change(|snapshot| {
        let mut listener = Listener::clone(&snapshot.listeners[OUT]);
        listener.name = other.into();
        listener.service = "other".into();
        snapshot.listeners.insert(other.into(), Arc::new(listener));
        let mut inbound = Inbound::clone(snapshot.inbound.as_ref().unwrap());
        inbound.upstreams[0].target = other.into();
        snapshot.inbound = Some(Arc::new(inbound));
    });
    let reached = || {
        pair.client
            .count("maille_requests_total", &["demo/other:80"])
            > 0.0
    };
    let calling = async {
        while !reached() {
            assert_eq!(get(pair.listen, "/").await.0, 200);
        }
    };
    let calling = tokio::time::timeout(LIMIT, calling).await;
    calling.expect("it leads where it did");
}

#[tokio::test]
async fn another_identity_at_the_endpoint_is_refused_and_never_spoken_to_in_plain_text() {
    let app = mirror();
    let pair = Pair::new(app, Protocol::Http1).await;
    let mut wrong = endpoint(app, None);
    wrong.mesh = Some(MeshAddress {
        port: pair.mesh.port(),
        form: MeshForm::Native,
        identity: "spiffe://mesh.test/ns/demo/sa/other".into(),
    });
    pair.endpoints(vec![wrong]);
    let answer = ask(
        pair.listen,
        "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n",
    )
    .await;
    assert!(
        answer.starts_with("HTTP/1.1 503 ") && answer.contains("maille-error: tls\r\n"),
        "{answer}"
    );
    assert_eq!(
        pair.client
            .count("maille_tls_handshakes_total", &["client", "failed"]),
        1.0
    );
    let (sender, mut called) = mpsc::unbounded_channel();
    let plain = apps::raw(move |_| {
        sender.send(()).unwrap();
        std::future::ready(())
    });
    // Something that speaks no TLS stands where the mesh port should be.
    pair.endpoints(vec![endpoint(app, Some(plain.port()))]);
    assert_eq!(get(pair.listen, "/").await.0, 503);
    assert!(
        called.try_recv().is_ok(),
        "it was called, and got a ClientHello at most"
    );
}

#[tokio::test]
async fn too_much_is_answered_at_once() {
    let (sender, mut started) = mpsc::unbounded_channel();
    let app = apps::http(move |_| {
        sender.send(()).unwrap();
        std::future::pending::<Response<Full<Bytes>>>()
    });
    let pair = Pair::new(app, Protocol::Http1).await;
    pair.cluster(|cluster| cluster.limits.max_requests = Some(1));
    let mut first = TcpStream::connect(pair.listen).await.unwrap();
    first
        .write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
        .await
        .unwrap();
    started.recv().await.unwrap();
    let second = ask(
        pair.listen,
        "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n",
    )
    .await;
    assert!(
        second.starts_with("HTTP/1.1 503 ") && second.contains("maille-error: overloaded\r\n"),
        "{second}"
    );
}

#[tokio::test]
async fn endpoints_are_replaced_under_load_without_a_failure() {
    let (first, second) = (mirror(), mirror());
    let pair = Pair::new(first, Protocol::Http1).await;
    for number in 0..40 {
        let address = if number % 2 == 0 { first } else { second };
        pair.endpoints(vec![endpoint(address, Some(pair.mesh.port()))]);
        assert_eq!(get(pair.listen, "/").await.0, 200, "after change {number}");
    }
}

#[tokio::test]
async fn a_drain_finishes_what_is_under_way_and_takes_nothing_new() {
    let (sender, mut started) = mpsc::unbounded_channel();
    let app = apps::http(move |_| {
        let (release, released) = tokio::sync::oneshot::channel::<()>();
        sender.send(release).unwrap();
        async move {
            released.await.unwrap();
            Response::new(Full::new(Bytes::from_static(b"done")))
        }
    });
    let pair = Pair::new(app, Protocol::Http1).await;
    let asking = tokio::spawn(get(pair.listen, "/"));
    let release = started.recv().await.unwrap();
    let (client, server) = (pair.client.drain.clone(), pair.server.drain.clone());
    let draining =
        tokio::spawn(async move { tokio::join!(client.drain(LIMIT), server.drain(LIMIT)) });
    eventually("the service's listener is closed", || {
        std::net::TcpStream::connect_timeout(&pair.mesh, Duration::from_secs(1)).is_err()
    })
    .await;
    assert!(!draining.is_finished());
    release.send(()).unwrap();
    assert_eq!(asking.await.unwrap(), (200, "done".to_owned()));
    assert_eq!(draining.await.unwrap(), (0, 0));
}

#[tokio::test]
async fn while_its_sidecar_drains_a_workload_calls_others() {
    let pair = Pair::new(switching(), Protocol::Http1).await;
    let mut client = chat(&pair).await;
    let drain = pair.client.drain.clone();
    let draining = tokio::spawn(async move { drain.drain(LIMIT).await });
    pair.client.drain.begun().await;
    for _ in 0..3 {
        let answer = ask(pair.listen, "GET / HTTP/1.1\r\nhost: a\r\n\r\n").await;
        assert!(answer.starts_with("HTTP/1.1 426 "), "{answer}");
    }
    assert!(!draining.is_finished());
    echoes(&mut client).await;
    drop(client);
    assert_eq!(draining.await.unwrap(), 0);
}

#[tokio::test]
async fn a_drain_waits_for_a_websocket() {
    let pair = Pair::new(switching(), Protocol::Http1).await;
    let mut client = chat(&pair).await;
    let drain = pair.client.drain.clone();
    let mut draining = tokio::spawn(async move { drain.drain(LIMIT).await });
    let drained = tokio::time::timeout(Duration::from_millis(300), &mut draining).await;
    assert!(drained.is_err(), "it did not wait");
    echoes(&mut client).await;
    drop(client);
    assert_eq!(draining.await.unwrap(), 0);
}

#[tokio::test]
async fn a_body_waits_until_the_application_wants_it() {
    let app = apps::raw(|mut stream| async move {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            if stream.read_buf(&mut head).await.unwrap_or(0) == 0 {
                return;
            }
        }
        if head.starts_with(b"POST /no ") {
            stream
                .write_all(b"HTTP/1.1 417 No\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
                .await
                .unwrap();
            return;
        }
        stream
            .write_all(b"HTTP/1.1 100 Continue\r\n\r\n")
            .await
            .unwrap();
        let mut body = [0; 4];
        stream.read_exact(&mut body).await.unwrap();
        stream
            .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\nconnection: close\r\n\r\n")
            .await
            .unwrap();
        stream.write_all(&body).await.unwrap();
    });
    let pair = Pair::new(app, Protocol::Http1).await;
    let request = |path: &str| {
        format!(
            "POST {path} HTTP/1.1\r\nhost: a\r\nexpect: 100-continue\r\nconnection: close\r\ncontent-length: 4\r\n\r\n"
        )
    };
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    client.write_all(request("/yes").as_bytes()).await.unwrap();
    let mut interim = [0; 25];
    client.read_exact(&mut interim).await.unwrap();
    assert_eq!(&interim, b"HTTP/1.1 100 Continue\r\n\r\n");
    client.write_all(b"body").await.unwrap();
    let mut answer = String::new();
    client.read_to_string(&mut answer).await.unwrap();
    assert!(
        answer.starts_with("HTTP/1.1 200 OK\r\n") && answer.ends_with("body"),
        "{answer}"
    );
    let refused = ask(pair.listen, &request("/no")).await;
    assert!(refused.starts_with("HTTP/1.1 417 "), "{refused}");
}

#[tokio::test]
async fn an_upload_that_is_refused_early_hears_why() {
    // It closes the connection with nearly all of the upload unread.
    let app = apps::raw(|mut stream| async move {
        stream.read_exact(&mut [0; 1024]).await.unwrap();
        let answer = b"HTTP/1.1 413 Content Too Large\r\ncontent-length: 2\r\n\r\nno";
        stream.write_all(answer).await.unwrap();
    });
    let pair = Pair::new(app, Protocol::Http1).await;
    let upload = "x".repeat(4 * 1024 * 1024);
    let request = format!(
        "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{upload}",
        upload.len()
    );
    // Behind its sidecar, and outside the mesh.
    for mesh in [Some(pair.mesh.port()), None] {
        pair.endpoints(vec![endpoint(app, mesh)]);
        for number in 0..30 {
            let answer = ask(pair.listen, &request).await;
            let heard = answer.starts_with("HTTP/1.1 413 ") && answer.ends_with("\r\n\r\nno");
            assert!(heard, "{mesh:?}, {number}: {answer}");
        }
    }
}

#[tokio::test]
async fn the_application_notices_a_client_that_leaves_during_a_duplex_exchange() {
    for fills_buffers in [true, false] {
        let (sender, mut closed) = mpsc::unbounded_channel();
        let app = apps::raw(move |mut stream| {
            let sender = sender.clone();
            async move {
                stream.read_u8().await.unwrap();
                stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
                let (mut read, mut write) = stream.split();
                tokio::io::copy(&mut read, &mut write).await.ok();
                sender.send(()).unwrap();
            }
        });
        let pair = Pair::new(app, Protocol::Http1).await;
        for mesh in [Some(pair.mesh.port()), None] {
            pair.endpoints(vec![endpoint(app, mesh)]);
            let mut client = TcpStream::connect(pair.listen).await.unwrap();
            let head = b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 1000000000\r\n\r\n";
            client.write_all(head).await.unwrap();
            client.read_u8().await.unwrap();
            let (part, stuck) = (vec![0; 64 * 1024], Duration::from_millis(300));
            while fills_buffers
                && tokio::time::timeout(stuck, client.write(&part))
                    .await
                    .is_ok()
            {}
            drop(client);
            let noticed = tokio::time::timeout(LIMIT, closed.recv()).await;
            assert!(noticed.is_ok(), "{fills_buffers}, {mesh:?}");
        }
    }
}
