//! Authorization through real connections: denied, cut, forged, not told yet.
#![allow(clippy::unwrap_used)]

use crate::shared::accept_all;
use crate::snapshot::{Action, Mtls, Outlier, Pattern, Protocol, Rule};
use crate::testing::Log;
use crate::testing::apps::{self, LIMIT, ask, eventually, get, mirror};
use crate::testing::pair::{CLIENT, Pair, SERVER, endpoint, free, listener};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tracing::Level;

fn deny(path: &str) -> Rule {
    Rule {
        action: Action::Deny,
        policy: "demo/guard".into(),
        identities: vec![Pattern::new(CLIENT)],
        namespaces: Vec::new(),
        methods: Vec::new(),
        paths: if path.is_empty() {
            Vec::new()
        } else {
            vec![Pattern::new(path)]
        },
    }
}

/// As if redirected from the application's own port.
pub(super) async fn redirected(pair: &Pair, application: SocketAddr) -> SocketAddr {
    let listener = listener();
    let address = listener.local_addr().unwrap();
    let inbound = pair.inbound.clone();
    let (tasks, drain) = (pair.server.tasks.clone(), pair.server.drain.clone());
    tokio::spawn(accept_all(tasks, drain, listener, move |stream, client| {
        inbound
            .clone()
            .serve_redirected(stream, client, application)
    }));
    address
}

#[tokio::test]
async fn who_sends_much_before_he_listens_hears_that_he_is_denied() {
    let pair = Pair::new(mirror(), Protocol::Http1).await;
    pair.policy(|port| port.rules = vec![deny("")]);
    // More than there is room for on the way.
    let body = vec![0_u8; 16 * 1024 * 1024];
    let length = body.len();
    let head = format!(
        "POST / HTTP/1.1\r\nhost: a\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n"
    );
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    client.write_all(head.as_bytes()).await.unwrap();
    let sending = tokio::time::timeout(LIMIT, client.write_all(&body)).await;
    sending.expect("nobody reads it").expect("it was cut off");
    let mut answer = String::new();
    client.read_to_string(&mut answer).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 403 "), "{answer}");
}

#[tokio::test]
async fn a_denied_identity_gets_403_and_is_counted_and_spellings_do_not_help() {
    let pair = Pair::new(mirror(), Protocol::Http1).await;
    pair.policy(|port| port.rules = vec![deny("/admin*")]);
    assert_eq!(get(pair.listen, "/public").await.0, 200);
    for path in [
        "/admin",
        "/admin/x?y",
        "//admin",
        "/%61dmin",
        "/public/../admin",
    ] {
        let answer = ask(
            pair.listen,
            &format!("GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n"),
        )
        .await;
        assert!(
            answer.starts_with("HTTP/1.1 403 ") && answer.contains("maille-error: denied\r\n"),
            "{path}: {answer}"
        );
    }
    assert_eq!(
        pair.server.count(
            "maille_authorizations_total",
            &["deny", "demo/guard", CLIENT]
        ),
        5.0
    );
    assert_eq!(
        pair.server.count("maille_requests_total", &["4xx", CLIENT]),
        5.0
    );
}

#[tokio::test]
async fn where_some_paths_are_allowed_an_application_reads_the_one_that_was_judged() {
    let pair = Pair::new(mirror(), Protocol::Http1).await;
    let request = "GET //public/admin?x HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    let answer = ask(pair.listen, request).await;
    assert!(answer.contains("GET //public/admin?x HTTP"), "{answer}");
    let allowed = Rule {
        action: Action::Allow,
        ..deny("/public/*")
    };
    pair.policy(|port| port.rules = vec![allowed]);
    let answer = ask(pair.listen, request).await;
    assert!(answer.contains("GET /public/admin?x HTTP"), "{answer}");
}

#[tokio::test]
async fn a_rehearsed_denial_lets_through_and_is_counted() {
    let pair = Pair::new(mirror(), Protocol::Http1).await;
    let rehearsed = Rule {
        action: Action::WouldDeny,
        ..deny("/admin*")
    };
    pair.policy(|port| port.rules = vec![rehearsed]);
    for path in ["/admin", "/public"] {
        assert_eq!(get(pair.listen, path).await.0, 200);
    }
    let counted = |labels: &[&str]| pair.server.count("maille_authorizations_total", labels);
    assert_eq!(counted(&["audit", "demo/guard", CLIENT]), 1.0);
    assert_eq!((counted(&["allow"]), counted(&["deny"])), (2.0, 0.0));
}

#[tokio::test]
async fn a_live_connection_is_judged_by_the_rules_that_hold_now() {
    let pair = Pair::new(mirror(), Protocol::Http1).await;
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    let mut ask = async || {
        client
            .write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
            .await
            .unwrap();
        let mut answer = Vec::new();
        while !answer.ends_with(b"x-forwarded-for: 127.0.0.1\n")
            && !answer.ends_with(b"denied by the destination's policy\n")
        {
            assert!(client.read_buf(&mut answer).await.unwrap() > 0);
        }
        String::from_utf8(answer).unwrap()
    };
    assert!(ask().await.starts_with("HTTP/1.1 200 "));
    pair.policy(|port| port.rules = vec![deny("")]);
    assert!(ask().await.starts_with("HTTP/1.1 403 "));
    pair.policy(|port| port.rules.clear());
    assert!(ask().await.starts_with("HTTP/1.1 200 "));
}

#[tokio::test]
async fn opaque_connections_are_refused_and_cut() {
    let echo = apps::raw(|mut stream| async move {
        let (mut read, mut write) = stream.split();
        tokio::io::copy(&mut read, &mut write).await.ok();
    });
    let pair = Pair::new(echo, Protocol::Tcp).await;
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    client.write_all(b"x").await.unwrap();
    client.read_exact(&mut [0; 1]).await.unwrap();
    pair.policy(|port| port.rules = vec![deny("")]);
    let cut = client.read(&mut [0; 1]).await.unwrap_err();
    assert_eq!(cut.kind(), ErrorKind::ConnectionReset);
    let mut refused = TcpStream::connect(pair.listen).await.unwrap();
    assert_eq!(
        refused.read(&mut [0; 1]).await.unwrap_err().kind(),
        ErrorKind::ConnectionReset
    );
}

#[tokio::test]
async fn an_endpoint_that_refuses_opaque_connections_is_not_taken_for_broken() {
    let pair = Pair::new(apps::raw(|_| async {}), Protocol::Tcp).await;
    pair.cluster(|cluster| {
        cluster.outlier = Some(Outlier {
            consecutive_5xx: 1,
            consecutive_gateway_failure: 1,
            interval: LIMIT,
            base_ejection_time: LIMIT,
            max_ejection_time: LIMIT,
            max_ejection_percent: 100,
        });
    });
    let ejections_after_reset = async || {
        let mut client = TcpStream::connect(pair.listen).await.unwrap();
        let refused = client.read(&mut [0; 1]).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionReset);
        pair.client.count("maille_ejections_total", &[])
    };
    pair.policy(|port| port.rules = vec![deny("")]);
    assert_eq!(ejections_after_reset().await, 0.0);
    // One whose application is gone is.
    pair.policy(|port| port.rules.clear());
    pair.endpoints(vec![endpoint(free(), Some(pair.mesh.port()))]);
    assert_eq!(ejections_after_reset().await, 1.0);
}

#[tokio::test]
async fn plaintext_is_refused_in_strict_mode_and_nobody_in_permissive() {
    let app = mirror();
    let pair = Pair::new(app, Protocol::Detect).await;
    let plain = redirected(&pair, app).await;
    let mut client = TcpStream::connect(plain).await.unwrap();
    let refused = client.read(&mut [0; 1]).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionReset);
    assert_eq!(
        pair.server
            .count("maille_authorizations_total", &["deny", "(plaintext)"]),
        1.0
    );
    pair.policy(|port| port.mtls = Mtls::Permissive);
    let forged = "GET / HTTP/1.1\r\nhost: a\r\nx-forwarded-client-cert: URI=spiffe://mesh.test/ns/demo/sa/web\r\nconnection: close\r\n\r\n";
    let answer = ask(plain, forged).await;
    assert!(
        answer.ends_with("GET / HTTP/1.1\nhost: a\nx-forwarded-for: 127.0.0.1\n"),
        "{answer}"
    );
    let mut allow = deny("");
    allow.action = Action::Allow;
    pair.policy(|port| port.rules = vec![allow]);
    assert!(ask(plain, forged).await.starts_with("HTTP/1.1 403 "));
    assert_eq!(get(pair.listen, "/").await.0, 200);
}

#[tokio::test]
async fn the_log_says_once_why_who_has_no_sidecar_is_refused() {
    let app = mirror();
    let pair = Pair::new(app, Protocol::Detect).await;
    let log = Log::new(Level::INFO);
    let ports = [app, free(), free()];
    for port in ports.into_iter().chain(ports) {
        let plain = redirected(&pair, port).await;
        let mut client = TcpStream::connect(plain).await.unwrap();
        client.read(&mut [0; 1]).await.unwrap_err();
    }
    let text = log.text();
    assert_eq!(text.matches("`mtls` is strict").count(), 1, "{text}");
}

#[tokio::test]
async fn a_drain_does_not_wait_for_a_client_that_has_said_nothing() {
    let app = mirror();
    let pair = Pair::new(app, Protocol::Http1).await;
    pair.policy(|port| port.mtls = Mtls::Permissive);
    let plain = redirected(&pair, app).await;
    // Once this is answered, what had connected before has been accepted.
    let mut client = TcpStream::connect(plain).await.unwrap();
    assert_eq!(get(plain, "/").await.0, 200);
    assert_eq!(pair.server.drain.drain(LIMIT).await, 0);
    let ended = tokio::time::timeout(LIMIT, client.read(&mut [0; 1])).await;
    assert_eq!(ended.expect("it is still open").unwrap(), 0);
}

#[tokio::test]
async fn nothing_is_accepted_before_the_policy_has_come() {
    let app = mirror();
    let pair = Pair::new(app, Protocol::Http1).await;
    let plain = redirected(&pair, app).await;
    pair.server.change(|snapshot| snapshot.inbound = None);
    // Refused before anybody has looked at it, so that the caller's sidecar may ask another endpoint; here is none.
    assert_eq!(get(pair.listen, "/").await.0, 503);
    let mut client = TcpStream::connect(plain).await.unwrap();
    assert_eq!(
        client.read(&mut [0; 1]).await.unwrap_err().kind(),
        ErrorKind::ConnectionReset
    );
}

#[tokio::test]
async fn a_late_client_is_heard_where_only_some_requests_are_refused() {
    let pair = Pair::new(mirror(), Protocol::Detect).await;
    pair.policy(|port| port.rules = vec![deny("/admin")]);
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    let ended = tokio::time::timeout(Duration::from_millis(300), client.readable()).await;
    assert!(ended.is_err(), "it was cut");
    let request = b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    client.write_all(request).await.unwrap();
    let mut answer = String::new();
    client.read_to_string(&mut answer).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 200 "), "{answer}");
}

#[tokio::test]
async fn http_that_is_called_opaque_is_judged_and_cleaned_as_http() {
    let pair = Pair::new(mirror(), Protocol::Tcp).await;
    pair.policy(|port| {
        port.protocol = Protocol::Detect;
        port.rules = vec![deny("/admin")];
    });
    let head =
        "HTTP/1.1\r\nhost: a\r\nx-forwarded-client-cert: URI=forged\r\nconnection: close\r\n\r\n";
    let answer = ask(pair.listen, &format!("GET / {head}")).await;
    assert!(
        answer.contains(&format!(
            "x-forwarded-client-cert: By={SERVER};URI={CLIENT}\n"
        )),
        "{answer}"
    );
    assert!(!answer.contains("forged"), "{answer}");
    let answer = ask(pair.listen, &format!("GET /admin {head}")).await;
    assert!(answer.starts_with("HTTP/1.1 403 "), "{answer}");
}

/// A connection that the client's proxy passes on as it is, to a port of this protocol.
async fn as_opaque(application: SocketAddr, protocol: Protocol) -> Pair {
    let pair = Pair::new(application, Protocol::Tcp).await;
    pair.policy(|port| port.protocol = protocol);
    pair
}

#[tokio::test]
async fn nobody_forges_who_he_is_by_an_odd_beginning() {
    let rest = "ET / HTTP/1.1\r\nhost: a\r\nx-forwarded-client-cert: URI=forged\r\nconnection: close\r\n\r\n";
    let own = format!("x-forwarded-client-cert: By={SERVER};URI={CLIENT}\n");
    for protocol in [Protocol::Detect, Protocol::Http1] {
        let pair = as_opaque(mirror(), protocol).await;
        let answer = ask(pair.listen, &format!("\r\nG{rest}")).await;
        assert!(
            answer.contains(&own) && !answer.contains("forged"),
            "{answer}"
        );

        let pair = as_opaque(mirror(), protocol).await;
        let mut client = TcpStream::connect(pair.listen).await.unwrap();
        client.write_all(b"G").await.unwrap();
        // It connects tentatively on an undeclared port, and assumes HTTP on a declared one.
        eventually("the proxy waits no longer", || {
            let count = |metric| pair.server.count(metric, &[]);
            count("maille_authorizations_total") + count("maille_detected_total") > 0.0
        })
        .await;
        client.write_all(rest.as_bytes()).await.unwrap();
        let mut answer = String::new();
        let reading = tokio::time::timeout(LIMIT, client.read_to_string(&mut answer));
        reading.await.unwrap().unwrap();
        assert!(
            answer.contains(&own) && !answer.contains("forged"),
            "{answer}"
        );
    }
}

#[tokio::test]
async fn a_port_that_declares_http_gets_nothing_else() {
    let app = apps::raw(|mut stream| async move {
        stream.write_all(b"reached").await.unwrap();
    });
    let pair = as_opaque(app, Protocol::Http1).await;
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    client.write_all(b"hello\r\n").await.unwrap();
    let refused = client.read(&mut [0; 1]).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::ConnectionReset);
    let errors = pair.server.count("maille_errors_total", &["not_http"]);
    assert_eq!(errors, 1.0);
}

#[tokio::test]
async fn a_long_method_brings_no_forged_caller_to_a_port_that_only_takes_http() {
    let app = mirror();
    let pair = as_opaque(app, Protocol::Http).await;
    pair.policy(|port| port.mtls = Mtls::Permissive);
    let plain = redirected(&pair, app).await;
    let method = "A".repeat(25);
    let request =
        format!("{method} / HTTP/1.1\r\nhost: a\r\nx-forwarded-client-cert: URI=forged\r\n\r\n");
    for way in [pair.listen, plain] {
        let mut client = TcpStream::connect(way).await.unwrap();
        client.write_all(request.as_bytes()).await.unwrap();
        let refused = client.read(&mut [0; 1]).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionReset);
    }
    let errors = pair.server.count("maille_errors_total", &["not_http"]);
    assert_eq!(errors, 2.0);
}

#[tokio::test]
async fn a_request_that_is_known_too_late_is_cut_off() {
    let app = mirror();
    let pair = as_opaque(app, Protocol::Detect).await;
    pair.policy(|port| port.mtls = Mtls::Permissive);
    let plain = redirected(&pair, app).await;
    let mut passed = 0.0;
    for way in [pair.listen, plain] {
        let mut client = TcpStream::connect(way).await.unwrap();
        client.write_all(&[b'A'; 25]).await.unwrap();
        passed += 1.0;
        eventually("it is taken for opaque bytes", || {
            pair.server.count("maille_detected_total", &["opaque"]) == passed
        })
        .await;
        let rest = b" / HTTP/1.1\r\nhost: a\r\nx-forwarded-client-cert: URI=forged\r\n\r\n";
        client.write_all(rest).await.unwrap();
        let mut answer = [0; 1];
        let reading = tokio::time::timeout(LIMIT, client.read(&mut answer));
        let refused = reading.await.expect("it waits").unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::ConnectionReset);
    }
    eventually("both are counted", || {
        pair.server.count("maille_errors_total", &["not_http"]) == passed
    })
    .await;
}

#[tokio::test]
async fn a_port_with_rules_gets_the_path_that_was_authorized() {
    let app = apps::raw(|mut stream| async move {
        let head = super::idle::next_head(&mut stream).await.unwrap();
        let response = format!("HTTP/1.1 200 OK\r\n\r\n{}", head.split(' ').nth(1).unwrap());
        stream.write_all(response.as_bytes()).await.unwrap();
    });
    let pair = Pair::new(app, Protocol::Http1).await;
    pair.policy(|port| port.rules = vec![deny("/admin")]);
    for (target, seen) in [
        ("/public#/../admin", "/public"),
        ("/a`b", "/a%60b"),
        ("/find?q={\"a\":1}", "/find?q={\"a\":1}"),
    ] {
        assert_eq!(get(pair.listen, target).await, (200, seen.to_owned()));
    }
}
