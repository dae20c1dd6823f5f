//! Tests of stream isolation: exchanges that share a connection between two proxies do not affect
//! each other.
#![allow(clippy::unwrap_used)]

use super::http2::client;
use super::interop::connect;
use crate::pair::ProxyPair;
use bytes::Bytes;
use h2::Reason;
use http::{Request, Response};
use http_body_util::Full;
use proxy_core::testing::SERVER;
use proxy_core::testing::apps::{self, TEST_TIMEOUT, get, send_raw};
use proxy_rules::snapshot::Protocol;
use proxy_wire::testing::frames::{
    self, END_STREAM_AND_HEADERS, GOAWAY, HEADERS, PING, PREFACE, RST_STREAM, SETTINGS, frame,
};
use proxy_wire::tls::Alpn;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

/// A write that blocks for this long has a stalled reader.
const STALL_TIMEOUT: Duration = Duration::from_millis(200);
/// More stalled readers than fit into the connection's flow-control window.
const STALLED_READERS: usize = 6;

/// Returns twenty headers with a total of 2 MB, more than any hop accepts.
fn large_head() -> impl Iterator<Item = (String, String)> {
    (0..20).map(|number| (format!("x-{number}"), "x".repeat(100_000)))
}

/// Starts a server that responds to `/patient` once released, and to `/large` with oversized
/// headers.
fn slow_server() -> (SocketAddr, mpsc::UnboundedReceiver<oneshot::Sender<()>>) {
    let (sender, started) = mpsc::unbounded_channel();
    let app = apps::http(move |request| {
        let sender = sender.clone();
        let path = request.uri().path().to_owned();
        async move {
            let mut response = Response::builder();
            match &*path {
                "/patient" => {
                    let (release, released) = oneshot::channel();
                    sender.send(release).unwrap();
                    released.await.unwrap();
                }
                "/large" => {
                    for (name, value) in large_head() {
                        response = response.header(name, value);
                    }
                }
                _ => {}
            }
            response
                .body(Full::new(Bytes::from_static(b"done")))
                .unwrap()
        }
    });
    (app, started)
}

/// Sends a slow request that is never retried.
async fn slow_request(address: SocketAddr) -> String {
    let head =
        "POST /patient HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
    send_raw(address, head).await
}

#[tokio::test]
async fn oversized_head_is_rejected_without_affecting_other_streams() {
    let (app, mut started) = slow_server();
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    let waiting = tokio::spawn(slow_request(pair.listen));
    let release = started.recv().await.unwrap();

    let mut request = "GET / HTTP/1.1\r\nhost: a\r\n".to_owned();
    for (name, value) in large_head() {
        request.push_str(&format!("{name}: {value}\r\n"));
    }
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    // The proxy may reject the head before it has read all of it.
    client.write_all(request.as_bytes()).await.ok();
    client.write_all(b"\r\n").await.ok();
    let mut response = Vec::new();
    let reading = tokio::time::timeout(TEST_TIMEOUT, client.read_to_end(&mut response));
    reading
        .await
        .expect("the response did not end in time")
        .ok();
    let response = String::from_utf8_lossy(&response).into_owned();
    assert!(!response.contains(" 200 OK"), "{response}");
    assert_eq!(get(pair.listen, "/large").await.0, 502);

    release.send(()).unwrap();
    let response = waiting.await.unwrap();
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
}

/// Cancels a burst of requests on a connection to a proxy, and checks that a slow one survives.
async fn cancel_burst(
    mut io: impl AsyncRead + AsyncWrite + Unpin,
    port: u16,
    started: &mut mpsc::UnboundedReceiver<oneshot::Sender<()>>,
) {
    io.write_all(PREFACE).await.unwrap();
    let slow = frames::get(1, "/patient", port);
    io.write_all(&slow).await.unwrap();
    io.flush().await.unwrap();
    let release = started.recv().await.unwrap();

    // As after a stall, the requests and their cancellations arrive together.
    let mut burst = Vec::new();
    for number in 1..=50 {
        let stream = 2 * number + 1;
        burst.extend(frames::get(stream, "/", port));
        burst.extend(frame(RST_STREAM, 0, stream, &8_u32.to_be_bytes()));
    }
    burst.extend(frame(PING, 0, 0, &[0; 8]));
    io.write_all(&burst).await.unwrap();
    io.flush().await.unwrap();
    let mut release = Some(release);
    loop {
        let next = tokio::time::timeout(TEST_TIMEOUT, frames::next(&mut io)).await;
        match next.unwrap().expect("the connection closed") {
            // All earlier frames have been processed.
            (PING, _) => release.take().unwrap().send(()).unwrap(),
            (HEADERS, 1) => break,
            (kind, _) => assert_ne!(kind, GOAWAY),
        }
    }
}

#[tokio::test]
async fn burst_of_cancellations_does_not_affect_other_streams() {
    let (app, mut started) = slow_server();
    let pair = ProxyPair::new(app, Protocol::Http1).await;
    let tls_context = pair.client.shared.tls_context.borrow().clone().unwrap();
    let client = tls_context
        .client_config(&SERVER.into(), Alpn::Native)
        .unwrap();
    let tls = connect(&pair, client, app.port()).await.unwrap();
    cancel_burst(tls, app.port(), &mut started).await;
    let direct = TcpStream::connect(pair.listen).await.unwrap();
    cancel_burst(direct, app.port(), &mut started).await;
}

/// Writes forever, and reports when the reader stalls.
async fn write_forever(mut stream: TcpStream, stalled: mpsc::UnboundedSender<()>) {
    let bytes = vec![0; 64 * 1024];
    while let Ok(written) = tokio::time::timeout(STALL_TIMEOUT, stream.write(&bytes)).await {
        if written.is_err() {
            return;
        }
    }
    stalled.send(()).ok();
    while stream.write(&bytes).await.is_ok() {}
}

/// Reads ten megabytes.
async fn read_bulk(stream: &mut TcpStream) {
    let mut buffer = vec![0; 10_000_000];
    let reading = tokio::time::timeout(TEST_TIMEOUT, stream.read_exact(&mut buffer));
    reading
        .await
        .expect("blocked by the stalled streams")
        .unwrap();
}

#[tokio::test]
async fn stalled_readers_do_not_block_another_reader() {
    let (sender, mut stalled) = mpsc::unbounded_channel();
    let app = apps::raw(move |stream| write_forever(stream, sender.clone()));
    let pair = ProxyPair::new(app, Protocol::Tcp).await;
    let mut idle_readers = Vec::new();
    for _ in 0..STALLED_READERS {
        idle_readers.push(TcpStream::connect(pair.listen).await.unwrap());
        stalled.recv().await.unwrap();
    }
    read_bulk(&mut TcpStream::connect(pair.listen).await.unwrap()).await;
    assert_eq!(pair.server.count("maille_tls_handshakes_total", &[]), 1.0);
    // The stalled readers get their data once they resume.
    for stream in &mut idle_readers {
        read_bulk(stream).await;
    }
}

#[tokio::test]
async fn stalled_uploads_do_not_block_another_upload() {
    let app = apps::raw(|mut stream| async move {
        if stream.read_u8().await.unwrap() == b'-' {
            std::future::pending::<()>().await;
        }
        read_bulk(&mut stream).await;
        stream.write_all(b"thanks").await.unwrap();
    });
    let pair = ProxyPair::new(app, Protocol::Tcp).await;
    let (sender, mut stalled) = mpsc::unbounded_channel();
    for _ in 0..STALLED_READERS {
        let mut stream = TcpStream::connect(pair.listen).await.unwrap();
        stream.write_all(b"-").await.unwrap();
        tokio::spawn(write_forever(stream, sender.clone()));
        stalled.recv().await.unwrap();
    }
    let mut stream = TcpStream::connect(pair.listen).await.unwrap();
    stream.write_all(b"+").await.unwrap();
    let (mut read, mut write) = stream.into_split();
    let writing = tokio::spawn(async move { write.write_all(&vec![0; 10_000_000]).await });
    let mut thanks = [0; 6];
    let reading = tokio::time::timeout(TEST_TIMEOUT, read.read_exact(&mut thanks));
    reading
        .await
        .expect("blocked by the stalled streams")
        .unwrap();
    writing.await.unwrap().unwrap();
}

/// On the first connection, responds to one of three requests, and sends a GOAWAY that marks the
/// others unprocessed. On later connections, responds to all.
async fn go_away_early(mut stream: TcpStream, first: bool) {
    stream.read_exact(&mut [0; 24]).await.unwrap();
    stream.write_all(&frame(SETTINGS, 0, 0, &[])).await.unwrap();
    let mut requests = 0;
    while let Some((kind, number)) = frames::next(&mut stream).await {
        if kind != HEADERS {
            continue;
        }
        requests += 1;
        // 200, from HPACK's static table.
        let response = |stream| frame(HEADERS, END_STREAM_AND_HEADERS, stream, &[0x88]);
        if !first {
            stream.write_all(&response(number)).await.unwrap();
        } else if requests == 3 {
            let last = frame(GOAWAY, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 0]);
            stream
                .write_all(&[response(1), last].concat())
                .await
                .unwrap();
        }
    }
}

#[tokio::test]
async fn unprocessed_request_is_resent_to_the_same_server() {
    let connections = AtomicUsize::new(0);
    let app = apps::raw(move |stream| {
        let number = connections.fetch_add(1, Ordering::SeqCst);
        go_away_early(stream, number == 0)
    });
    let pair = ProxyPair::new(app, Protocol::Http2).await;
    let client = client(pair.listen).await;
    let calls = (0..3).map(|_| {
        let mut client = client.clone();
        async move {
            let request = Request::post("http://api.demo.mesh/").body(()).unwrap();
            let (response, mut send) = client.send_request(request, false).unwrap();
            send.send_data(Bytes::from_static(b"x"), true).unwrap();
            response.await.unwrap().status()
        }
    });
    let statuses = futures_util::future::join_all(calls).await;
    assert_eq!(statuses, [200, 200, 200]);
}

#[tokio::test]
async fn refused_stream_is_not_resent_to_the_same_server() {
    let app = apps::raw(|stream| async move {
        let mut connection = h2::server::handshake(stream).await.unwrap();
        let mut refused = false;
        while let Some(Ok((_, mut respond))) = connection.accept().await {
            if std::mem::replace(&mut refused, true) {
                respond.send_response(Response::new(()), true).unwrap();
            } else {
                respond.send_reset(Reason::REFUSED_STREAM);
            }
        }
    });
    let pair = ProxyPair::new(app, Protocol::Http2).await;
    let mut client = client(pair.listen).await;
    for status in [503, 200] {
        let request = Request::post("http://api.demo.mesh/").body(()).unwrap();
        let (response, _) = client.send_request(request, true).unwrap();
        assert_eq!(response.await.unwrap().status(), status);
    }
}
