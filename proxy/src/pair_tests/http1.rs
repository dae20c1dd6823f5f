//! HTTP/1 through a pair: carried over `maille/1`, restored at the far side.
#![allow(clippy::unwrap_used)]

use crate::snapshot::{Listener, Protocol, RouteAction, Snapshot};
use crate::testing::apps::{self, LIMIT, ask, eventually, get, mirror};
use crate::testing::pair::{CLIENT, OUT, Pair, SERVER, forward, route};
use bytes::Bytes;
use http::Response;
use http_body_util::Full;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Notify;

/// What the application saw of a raw request.
async fn seen(pair: &Pair, request: &str) -> String {
    let answer = ask(pair.listen, request).await;
    let (head, body) = answer
        .split_once("\r\n\r\n")
        .unwrap_or_else(|| panic!("no answer: {answer}"));
    assert!(head.starts_with("HTTP/1."), "{head}");
    body.to_owned()
}

#[tokio::test]
async fn the_application_sees_the_request_and_who_sent_it() {
    let pair = Pair::new(mirror(), Protocol::Http1).await;
    let request = "PUT /a/b?c=d HTTP/1.1\r\nHost: api.demo.mesh:80\r\nX-One: 1\r\nConnection: close, X-Hop\r\nX-Hop: gone\r\n\
                   x-forwarded-client-cert: By=forged;URI=forged\r\nContent-Length: 4\r\n\r\nbody";
    let expected = format!(
        "PUT /a/b?c=d HTTP/1.1\ncontent-length: 4\nhost: api.demo.mesh:80\nx-forwarded-client-cert: By={SERVER};URI={CLIENT}\nx-forwarded-for: 127.0.0.1\nx-one: 1\nbody"
    );
    assert_eq!(seen(&pair, request).await, expected);
    assert_eq!(
        pair.server
            .count("maille_tls_handshakes_total", &["server", "full"]),
        1.0
    );
    assert_eq!(
        pair.client
            .count("maille_requests_total", &["outbound", "demo/api:80", "2xx"]),
        1.0
    );
    assert_eq!(
        pair.server
            .count("maille_requests_total", &["inbound", CLIENT, "2xx"]),
        1.0
    );
}

#[tokio::test]
async fn whoever_gives_up_before_there_is_an_answer_is_counted() {
    let hanging = apps::raw(|mut stream| async move {
        stream.read_to_end(&mut Vec::new()).await.ok();
    });
    let pair = Pair::new(hanging, Protocol::Http1).await;
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    let request = b"POST / HTTP/1.1\r\nhost: a\r\ncontent-type: application/grpc\r\ncontent-length: 0\r\n\r\n";
    client.write_all(request).await.unwrap();
    eventually("the request is under way", || {
        pair.server.count("maille_authorizations_total", &["allow"]) == 1.0
    })
    .await;
    drop(client);
    for (proxy, direction) in [(&pair.client, "outbound"), (&pair.server, "inbound")] {
        for (metric, label) in [
            ("maille_requests_total", "status=\"none\""),
            ("maille_grpc_responses_total", "grpc_status=\"1\""),
            ("maille_request_duration_seconds_count", ""),
        ] {
            eventually(metric, || proxy.count(metric, &[direction, label]) == 1.0).await;
        }
    }
}

#[tokio::test]
async fn whoever_has_said_all_and_waits_gets_an_answer() {
    let noticed = Arc::new(Notify::new());
    let told = noticed.clone();
    let app = apps::http(move |request| {
        let told = told.clone();
        async move {
            let body = http_body_util::BodyExt::collect(request.into_body()).await;
            told.notified().await;
            Response::new(Full::new(body.unwrap().to_bytes()))
        }
    });
    let pair = Pair::new(app, Protocol::Http1).await;
    for request in [
        "GET / HTTP/1.1\r\nhost: a\r\n\r\n",
        "POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 4\r\n\r\nbody",
    ] {
        let mut client = TcpStream::connect(pair.listen).await.unwrap();
        client.write_all(request.as_bytes()).await.unwrap();
        client.shutdown().await.unwrap();
        let mut answer = String::new();
        let reading = async {
            // The application answers only once the sidecar has seen that no more comes.
            let first = client.read_u8().await.unwrap();
            answer.push(char::from(first));
            noticed.notify_one();
            client.read_to_string(&mut answer).await.unwrap();
        };
        tokio::time::timeout(LIMIT, reading).await.unwrap();
        assert!(answer.starts_with("HTTP/1.1 200 OK\r\n"), "{answer}");
        let body = request.split_once("\r\n\r\n").unwrap().1;
        assert!(answer.ends_with(&format!("\r\n\r\n{body}")), "{answer}");
    }
}

#[tokio::test]
async fn an_application_hears_that_nobody_listens_to_its_events() {
    let left = Arc::new(Notify::new());
    let leaving = left.clone();
    let app = apps::raw(move |mut stream| {
        let leaving = leaving.clone();
        async move {
            stream.read_u8().await.unwrap();
            let begun = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\n!\r\n";
            stream.write_all(begun).await.unwrap();
            stream.read_to_end(&mut Vec::new()).await.ok();
            leaving.notify_one();
        }
    });
    let pair = Pair::new(app, Protocol::Http1).await;
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    let request = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n";
    client.write_all(request).await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"!\r\n") {
        assert!(client.read_buf(&mut answer).await.unwrap() > 0);
    }
    drop(client);
    let heard = tokio::time::timeout(LIMIT, left.notified()).await;
    heard.expect("the application still answers");
}

/// A kept connection hears once that there is no such destination any more, and ends.
async fn ends_after(change: impl FnOnce(&mut Snapshot)) {
    let pair = Pair::new(mirror(), Protocol::Http1).await;
    let mut stream = TcpStream::connect(pair.listen).await.unwrap();
    let request = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n";
    stream.write_all(request).await.unwrap();
    stream.read_u8().await.unwrap();
    pair.client.change(change);
    stream.write_all(request).await.unwrap();
    let mut answers = String::new();
    let ended = tokio::time::timeout(LIMIT, stream.read_to_string(&mut answers));
    ended.await.unwrap().unwrap();
    assert!(answers.contains("no_destination"), "{answers}");
    assert!(answers.contains("connection: close"), "{answers}");
    let counted = pair
        .client
        .count("maille_errors_total", &["no_destination"]);
    assert_eq!(counted, 1.0);
}

#[tokio::test]
async fn a_kept_connection_ends_after_its_destination() {
    ends_after(|snapshot| drop(snapshot.listeners.remove(OUT))).await;
}

#[tokio::test]
async fn a_kept_connection_does_not_lead_to_who_has_the_address_next() {
    ends_after(|snapshot| {
        let mut next = Listener::clone(&snapshot.listeners[OUT]);
        next.namespace = "another".into();
        snapshot.listeners.insert(OUT.into(), Arc::new(next));
    })
    .await;
}

#[tokio::test]
async fn what_a_request_stands_for_is_not_for_its_sender_to_say() {
    let pair = Pair::new(mirror(), Protocol::Http1).await;
    let inner = "GET /inner HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let length = inner.len();
    let request = format!(
        "POST /outer HTTP/1.1\r\nhost: a\r\nmaille-form: tcp\r\nmaille-method: PUT\r\nmaille-port: 1\r\nmaille-upgrade: echo/1\r\nmaille-later: x\r\n\
         connection: close\r\ncontent-length: {length}\r\n\r\n{inner}"
    );
    let expected = format!(
        "POST /outer HTTP/1.1\ncontent-length: {length}\nhost: a\nx-forwarded-client-cert: By={SERVER};URI={CLIENT}\nx-forwarded-for: 127.0.0.1\n{inner}"
    );
    assert_eq!(seen(&pair, &request).await, expected);
}

#[tokio::test]
async fn http_1_0_and_other_forms_of_the_target_are_restored() {
    let pair = Pair::new(mirror(), Protocol::Detect).await;
    let xfcc =
        format!("x-forwarded-client-cert: By={SERVER};URI={CLIENT}\nx-forwarded-for: 127.0.0.1");
    assert_eq!(
        seen(&pair, "GET /old HTTP/1.0\r\n\r\n").await,
        format!("GET /old HTTP/1.0\n{xfcc}\n")
    );
    let close = "Connection: close\r\n\r\n";
    let asterisk = seen(&pair, &format!("OPTIONS * HTTP/1.1\r\nHost: a\r\n{close}")).await;
    assert_eq!(asterisk, format!("OPTIONS * HTTP/1.1\nhost: a\n{xfcc}\n"));
    let absolute = seen(
        &pair,
        &format!("GET http://a.example/x HTTP/1.1\r\nHost: a.example\r\n{close}"),
    )
    .await;
    assert_eq!(
        absolute,
        format!("GET http://a.example/x HTTP/1.1\nhost: a.example\n{xfcc}\n")
    );
}

#[tokio::test]
async fn an_http_1_0_client_keeps_its_connection_until_an_answer_has_no_length() {
    let app = apps::raw(|mut stream| async move {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            assert!(stream.read_buf(&mut head).await.unwrap() > 0);
        }
        let length = match head.starts_with(b"GET /unknown ") {
            true => "",
            false => "content-length: 2\r\n",
        };
        let answer = format!("HTTP/1.1 200 OK\r\nconnection: close\r\n{length}\r\nok");
        stream.write_all(answer.as_bytes()).await.unwrap();
    });
    let pair = Pair::new(app, Protocol::Http1).await;
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    for (path, kept) in [("/", true), ("/", true), ("/unknown", false)] {
        let request = format!("GET {path} HTTP/1.0\r\nconnection: Keep-Alive\r\n\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        while !answer.ends_with(b"\r\n\r\nok") {
            assert!(client.read_buf(&mut answer).await.unwrap() > 0);
        }
        let answer = String::from_utf8(answer).unwrap();
        let told = answer.contains("\r\nconnection: keep-alive\r\n");
        assert_eq!(told, kept, "{answer}");
    }
    let ended = tokio::time::timeout(LIMIT, client.read_u8()).await;
    assert!(ended.expect("it is still open").is_err());
}

#[tokio::test]
async fn a_target_that_no_hop_can_carry_is_its_clients_mistake() {
    let pair = Pair::new(mirror(), Protocol::Http1).await;
    for target in ["GET admin", "CONNECT /metrics", "CONNECT http://a.example/"] {
        let request = format!("{target} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n");
        let answer = ask(pair.listen, &request).await;
        assert!(answer.starts_with("HTTP/1.1 400 "), "{target}: {answer}");
    }
}

#[tokio::test]
async fn chunked_bodies_and_their_trailers_arrive() {
    let pair = Pair::new(mirror(), Protocol::Http1).await;
    let request = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTrailer: x-sum\r\nConnection: close\r\n\r\n\
                   3\r\nabc\r\n2\r\nde\r\n0\r\nx-sum: 5\r\n\r\n";
    let seen = seen(&pair, request).await;
    assert!(seen.contains("transfer-encoding: chunked\n"), "{seen}");
    assert!(seen.ends_with("abcde\ntrailer x-sum: 5"), "{seen}");
}

#[tokio::test]
async fn nobody_says_behind_a_body_who_he_is() {
    let pair = Pair::new(mirror(), Protocol::Http1).await;
    let request = "POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTrailer: X-Forwarded-Client-Cert\r\nConnection: close\r\n\r\n\
                   3\r\nabc\r\n0\r\nx-forwarded-client-cert: URI=forged\r\n\r\n";
    let seen = seen(&pair, request).await;
    assert!(seen.ends_with("\nabc"), "{seen}");
}

#[tokio::test]
async fn a_search_keeps_its_body_whose_length_nobody_knows() {
    let pair = Pair::new(mirror(), Protocol::Http1).await;
    let request = "GET /_search HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nConnection: close\r\n\r\n3\r\nabc\r\n0\r\n\r\n";
    let seen = seen(&pair, request).await;
    assert!(seen.ends_with("\nabc"), "{seen}");
}

#[tokio::test]
async fn one_connection_carries_many_requests_and_so_does_the_one_behind() {
    let pair = Pair::new(mirror(), Protocol::Http1).await;
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    for number in 0..20 {
        let request = format!("GET /{number} HTTP/1.1\r\nhost: a\r\n\r\n");
        client.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        while !answer.windows(4).any(|window| window == b"URI=") {
            assert!(client.read_buf(&mut answer).await.unwrap() > 0);
        }
        let mut rest = [0; 512];
        let answered = String::from_utf8_lossy(&answer).into_owned();
        assert!(answered.contains(&format!("GET /{number} ")), "{answered}");
        let length = answered
            .split("content-length: ")
            .nth(1)
            .unwrap()
            .split("\r\n")
            .next()
            .unwrap()
            .parse::<usize>()
            .unwrap();
        let head = answered.find("\r\n\r\n").unwrap() + 4;
        let missing = (head + length).saturating_sub(answer.len());
        client.read_exact(&mut rest[..missing]).await.unwrap();
    }
    assert_eq!(pair.server.count("maille_tls_handshakes_total", &[]), 1.0);
}

#[tokio::test]
async fn nobody_waits_for_the_upload_of_another() {
    let opened = Arc::new(AtomicUsize::new(0));
    let counter = opened.clone();
    let app = apps::raw(move |mut stream| {
        counter.fetch_add(1, Ordering::SeqCst);
        async move {
            let mut said = Vec::new();
            while stream.read_buf(&mut said).await.unwrap_or(0) > 0 {
                let early = said.starts_with(b"POST /early ") && said.ends_with(b"\r\n\r\n");
                if early || said.ends_with(b"end") {
                    let answer = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
                    stream.write_all(answer).await.unwrap();
                    said.clear();
                }
            }
        }
    });
    let pair = Pair::new(app, Protocol::Http1).await;
    let mut uploading = TcpStream::connect(pair.listen).await.unwrap();
    let head = b"POST /early HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\n";
    uploading.write_all(head).await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"ok") {
        assert!(uploading.read_buf(&mut answer).await.unwrap() > 0);
    }
    for _ in 0..5 {
        let request =
            "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: 3\r\n\r\nend";
        assert_eq!(seen(&pair, request).await, "ok");
    }
    let opened = opened.load(Ordering::SeqCst);
    assert_eq!(opened, 2, "one for the upload, and one for all others");
}

#[tokio::test]
async fn heads_and_empty_answers_keep_their_lengths() {
    let app = apps::http(|request| async move {
        let status = request.uri().path()[1..].parse::<u16>().unwrap();
        let body = if status == 200 { "hello" } else { "" };
        Response::builder()
            .status(status)
            .body(Full::new(Bytes::from(body)))
            .unwrap()
    });
    let pair = Pair::new(app, Protocol::Http1).await;
    let head = ask(
        pair.listen,
        "HEAD /200 HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n",
    )
    .await;
    assert!(
        head.contains("content-length: 5\r\n") && head.ends_with("\r\n\r\n"),
        "{head}"
    );
    for status in [204, 304, 404] {
        let (got, body) = get(pair.listen, &format!("/{status}")).await;
        assert_eq!((got, body.as_str()), (status, ""));
    }
}

#[tokio::test]
async fn chunks_count_more_than_a_length_beside_them() {
    let app = apps::raw(|mut stream| async move {
        stream.read_u8().await.unwrap();
        let head = "HTTP/1.1 200 OK\r\ncontent-length: 9\r\ntransfer-encoding: chunked\r\n\r\n";
        let answer = format!("{head}2\r\nok\r\n0\r\n\r\n");
        stream.write_all(answer.as_bytes()).await.unwrap();
        stream.read_to_end(&mut Vec::new()).await.ok();
    });
    let pair = Pair::new(app, Protocol::Http1).await;
    let request = "GET / HTTP/1.0\r\n\r\n";
    assert_eq!(seen(&pair, request).await, "ok");
}

#[tokio::test]
async fn headers_of_old_servers_are_mended() {
    let app = apps::raw(|mut stream| async move {
        stream.read_u8().await.unwrap();
        let answer = b"HTTP/1.1 200 OK\r\ncontent-length : 2\r\nmade by hand\r\nx-long: one,\r\n two\r\n\r\nok";
        stream.write_all(answer).await.unwrap();
        stream.read_to_end(&mut Vec::new()).await.ok();
    });
    let pair = Pair::new(app, Protocol::Http1).await;
    let request = "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let answer = ask(pair.listen, request).await;
    assert!(answer.contains("\r\nx-long: one, two\r\n"), "{answer}");
    assert!(answer.ends_with("\r\n\r\nok"), "{answer}");
}

#[tokio::test]
async fn large_bodies_pass_both_ways_under_backpressure() {
    let app = apps::http(|request| async move {
        let body = http_body_util::BodyExt::collect(request.into_body())
            .await
            .unwrap()
            .to_bytes();
        Response::new(Full::new(body))
    });
    let pair = Pair::new(app, Protocol::Http1).await;
    let body: Vec<u8> = (0..8_000_000_u32)
        .map(|number| (number / 7) as u8)
        .collect();
    let stream = TcpStream::connect(pair.listen).await.unwrap();
    let (mut read, mut write) = stream.into_split();
    let head = format!(
        "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    let sent = body.clone();
    let writing = tokio::spawn(async move {
        write.write_all(head.as_bytes()).await.unwrap();
        write.write_all(&sent).await.unwrap();
        write
    });
    let mut answer = Vec::new();
    read.read_to_end(&mut answer).await.unwrap();
    writing.await.unwrap();
    assert!(answer.ends_with(&body), "{} bytes came back", answer.len());
}

/// Agrees to `echo/1`, and gives back what comes then.
pub(super) fn switching() -> SocketAddr {
    apps::raw(|mut stream| async move {
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            if stream.read_buf(&mut head).await.unwrap_or(0) == 0 {
                return;
            }
        }
        let head = String::from_utf8(head).unwrap().to_lowercase();
        let answer = if head.starts_with("connect b.example:9 ") {
            "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"
        } else if head.contains("upgrade: echo/1\r\n")
            && head.contains("connection: upgrade\r\n")
            && head.starts_with("get /chat ")
        {
            "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: echo/1\r\nsec-websocket-accept: x\r\n\r\nhello"
        } else {
            "HTTP/1.1 426 Upgrade Required\r\ncontent-length: 2\r\nconnection: close\r\n\r\nno"
        };
        stream.write_all(answer.as_bytes()).await.unwrap();
        let (mut read, mut write) = stream.split();
        tokio::io::copy(&mut read, &mut write).await.ok();
    })
}

/// A connection on which `echo/1` is spoken.
pub(super) async fn chat(pair: &Pair) -> TcpStream {
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    let request =
        b"GET /chat HTTP/1.1\r\nhost: a\r\nconnection: Upgrade\r\nupgrade: echo/1\r\n\r\n";
    client.write_all(request).await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\nhello") {
        assert!(client.read_buf(&mut answer).await.unwrap() > 0);
    }
    client
}

/// Whether what is said comes back.
pub(super) async fn echoes(client: &mut TcpStream) {
    client.write_all(b"ping").await.unwrap();
    let mut echo = [0; 4];
    let reading = tokio::time::timeout(LIMIT, client.read_exact(&mut echo));
    reading.await.expect("nothing comes back").unwrap();
    assert_eq!(&echo, b"ping");
}

#[tokio::test]
async fn a_websocket_outlives_the_time_that_a_request_has() {
    let pair = Pair::new(switching(), Protocol::Http1).await;
    // The way is open, so that the next needs no time for it.
    echoes(&mut chat(&pair).await).await;
    let mut timed = forward();
    timed.timeout = Some(Duration::from_millis(500));
    pair.route(vec![route(RouteAction::Forward(timed))]);
    let mut client = chat(&pair).await;
    let ended = tokio::time::timeout(Duration::from_millis(700), client.readable()).await;
    assert!(ended.is_err(), "it was cut");
    echoes(&mut client).await;
}

#[tokio::test]
async fn a_websocket_and_a_connect_become_byte_streams() {
    let pair = Pair::new(switching(), Protocol::Http1).await;
    let cases = [
        (
            "GET /chat HTTP/1.1\r\nhost: a\r\nconnection: Upgrade\r\nupgrade: echo/1\r\n\r\n",
            "HTTP/1.1 101 ",
            "hello",
        ),
        (
            "GET /chat HTTP/1.1\r\nhost: a\r\nconnection: Upgrade\r\nupgrade: echo/1\r\ncontent-length: 0\r\n\r\n",
            "HTTP/1.1 101 ",
            "hello",
        ),
        (
            "CONNECT b.example:9 HTTP/1.1\r\nhost: b.example:9\r\n\r\n",
            "HTTP/1.1 200 ",
            "",
        ),
    ];
    for (request, status, greeting) in cases {
        let mut client = TcpStream::connect(pair.listen).await.unwrap();
        client.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        while !String::from_utf8_lossy(&answer).contains(&format!("\r\n\r\n{greeting}")) {
            assert!(
                client.read_buf(&mut answer).await.unwrap() > 0,
                "{}",
                answer.escape_ascii()
            );
        }
        let answer = String::from_utf8(answer).unwrap();
        assert!(answer.starts_with(status), "{answer}");
        assert_eq!(
            answer.contains("upgrade: echo/1\r\n"),
            status.contains("101"),
            "{answer}"
        );
        echoes(&mut client).await;
        client.shutdown().await.unwrap();
        assert_eq!(
            client.read_buf(&mut Vec::new()).await.unwrap(),
            0,
            "the end passes through"
        );
    }
    let refused = ask(
        pair.listen,
        "GET /other HTTP/1.1\r\nhost: a\r\nconnection: upgrade, close\r\nupgrade: echo/1\r\n\r\n",
    )
    .await;
    assert!(
        refused.starts_with("HTTP/1.1 426 ") && refused.ends_with("no"),
        "{refused}"
    );
}

/// Tells what it was offered, and stays with HTTP/1.
pub(super) fn declining() -> SocketAddr {
    apps::http(|request| async move {
        let offered = request.headers().get("upgrade");
        let offered = offered.map_or("nothing", |offered| offered.to_str().unwrap());
        let body = Full::new(Bytes::from(format!("offered {offered}!")));
        // What only a sidecar says, to another one.
        let response = Response::builder().header("maille-upgrade", "echo/1");
        response.body(body).unwrap()
    })
}

/// Offers it other protocols, one request after the other on one connection.
pub(super) async fn is_declined(pair: &Pair) {
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    for (offered, seen) in [
        ("h2c", "nothing"),
        ("echo/1", "echo/1"),
        ("h2c, echo/1", "echo/1"),
    ] {
        let request = format!(
            "GET / HTTP/1.1\r\nhost: a\r\nconnection: Upgrade, HTTP2-Settings\r\nhttp2-settings: AAMAAABk\r\nupgrade: {offered}\r\n\r\n"
        );
        client.write_all(request.as_bytes()).await.unwrap();
        let mut answer = Vec::new();
        let reading = async {
            while !answer.ends_with(b"!") {
                assert!(client.read_buf(&mut answer).await.unwrap() > 0);
            }
        };
        let whole = tokio::time::timeout(LIMIT, reading).await;
        let answer = String::from_utf8_lossy(&answer).into_owned();
        assert!(whole.is_ok(), "no more than this: {answer}");
        assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
        assert!(answer.ends_with(&format!("offered {seen}!")), "{answer}");
    }
}

#[tokio::test]
async fn who_declines_an_upgrade_is_heard_all_the_same() {
    let pair = Pair::new(declining(), Protocol::Http1).await;
    is_declined(&pair).await;
}

#[tokio::test]
async fn a_request_reaches_the_application_though_its_client_closes_at_once() {
    let (sender, mut seen) = tokio::sync::mpsc::unbounded_channel();
    let app = apps::http(move |request| {
        sender.send(request.uri().to_string()).unwrap();
        std::future::pending::<Response<Full<Bytes>>>()
    });
    for resets in [false, true] {
        let pair = Pair::new(app, Protocol::Http1).await;
        let mut client = TcpStream::connect(pair.listen).await.unwrap();
        let request = b"POST /event HTTP/1.1\r\nhost: a\r\ncontent-length: 1\r\n\r\n!";
        client.write_all(request).await.unwrap();
        if resets {
            crate::net::reset_on_close(&client);
        }
        drop(client);
        let target = tokio::time::timeout(LIMIT, seen.recv()).await;
        assert_eq!(target.unwrap().unwrap(), "/event");
    }
}

#[tokio::test]
async fn pipelined_requests_are_answered_in_order() {
    let pair = Pair::new(mirror(), Protocol::Http1).await;
    let requests = "POST /1 HTTP/1.1\r\ncontent-length: 1\r\n\r\n!\r\n\
                    POST /2 HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n1\r\n!\r\n0\r\n\r\n\
                    GET /3 HTTP/1.1\r\nconnection: close\r\n\r\n";
    let responses = ask(pair.listen, requests).await;
    let lines: Vec<_> = responses
        .lines()
        .filter(|it| it.ends_with(" HTTP/1.1"))
        .collect();
    assert_eq!(
        lines,
        ["POST /1 HTTP/1.1", "POST /2 HTTP/1.1", "GET /3 HTTP/1.1"]
    );
}
