//! Tests of the server proxy's access log.
#![allow(clippy::unwrap_used)]

use crate::pair::ProxyPair;
use proxy_core::testing::CLIENT;
use proxy_core::testing::apps::{self, TEST_TIMEOUT, echo_server, eventually, send_raw};
use proxy_rules::snapshot::{AccessLogFormat, Protocol, Rule, RuleAction};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// Waits until the log has `count` lines, and returns them.
async fn wait_for_lines(pair: &ProxyPair, count: usize) -> Vec<String> {
    let written = async {
        loop {
            let lines = pair.server.access_log().await;
            if lines.len() >= count {
                return lines;
            }
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(TEST_TIMEOUT, written).await.unwrap()
}

/// Parses a line, and removes the fields that vary between runs.
fn stable_fields(line: &str) -> Value {
    let mut line: Value = serde_json::from_str(line).unwrap();
    let fields = line.as_object_mut().unwrap();
    let time: jiff::Timestamp = fields["time"].as_str().unwrap().parse().unwrap();
    assert!(time.duration_until(jiff::Timestamp::now()).as_secs() < 60);
    assert!(fields["client"].as_str().unwrap().starts_with("127.0.0.1:"));
    for varying in ["time", "client", "duration_ms", "first_byte_ms", "service"] {
        fields.remove(varying);
    }
    line
}

fn deny_secret() -> Rule {
    Rule {
        action: RuleAction::Deny,
        policy: "demo/secret".into(),
        identities: Vec::new(),
        namespaces: Vec::new(),
        methods: Vec::new(),
        conditions: Default::default(),
        paths: vec![proxy_rules::snapshot::Pattern::new("/secret*")],
    }
}

#[tokio::test]
async fn json_format_escapes_client_input() {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    let audited = Rule {
        action: RuleAction::WouldDeny,
        policy: "demo/later".into(),
        paths: vec![proxy_rules::snapshot::Pattern::new("/a*")],
        ..deny_secret()
    };
    pair.policy(|port| port.rules = vec![deny_secret(), audited]);
    send_raw(
        pair.listen,
        "GET /unseen HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n",
    )
    .await;
    pair.enable_access_log(AccessLogFormat::Json);
    let forged = "POST /a%0a%22?b=\\n&code=secret HTTP/1.1\r\nhost: api\r\nuser-agent: x\",\"status\":200,\"y\":\"\\\r\nx-request-id: 7\r\ncontent-length: 5\r\nconnection: close\r\n\r\nhello";
    let response = send_raw(pair.listen, forged).await;
    let body = response.split_once("\r\n\r\n").unwrap().1;
    send_raw(
        pair.listen,
        "GET /secret/1 HTTP/1.1\r\nhost: api\r\nconnection: close\r\n\r\n",
    )
    .await;
    let lines = wait_for_lines(&pair, 2).await;
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert_eq!(
        stable_fields(&lines[0]),
        json!({
            "protocol": "HTTP/1.1", "method": "POST", "path": "/a%0a%22?b=\\n&code=*", "host": "api", "status": 200, "peer": CLIENT, "tls": "mesh",
            "bytes_in": 5, "bytes_out": body.len(), "user_agent": "x\",\"status\":200,\"y\":\"\\", "request_id": "7",
            "audit": "demo/later",
        })
    );
    let denied = stable_fields(&lines[1]);
    let actual = ["status", "reason", "policy"].map(|name| &denied[name]);
    assert_eq!(
        actual,
        [&json!(403), &json!("denied"), &json!("demo/secret")]
    );
}

#[tokio::test]
async fn apache_format_escapes_client_input() {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    pair.enable_access_log(AccessLogFormat::Apache);
    let request = "HEAD /a?b&code=secret HTTP/1.1\r\nhost: api\r\nuser-agent: x\" 200 \"\\\r\nreferer: http://r/?key=secret&b=1\r\nconnection: close\r\n\r\n";
    send_raw(pair.listen, request).await;
    let lines = wait_for_lines(&pair, 1).await;
    let (start, rest) = lines[0].split_once('[').unwrap();
    assert_eq!(start, format!("127.0.0.1 - {CLIENT} "));
    let (time, rest) = rest.split_once("] ").unwrap();
    assert!(time.ends_with(" +0000") && time.len() == 26, "{time}");
    let expected = r#""HEAD /a?b&code=* HTTP/1.1" 200 0 "http://r/?key=*&b=1" "x\" 200 \"\\""#;
    assert_eq!(rest, expected);
}

#[tokio::test]
async fn closed_and_denied_opaque_connections_are_logged() {
    let pair = ProxyPair::new(
        apps::raw(|mut stream| async move {
            let mut received = Vec::new();
            stream.read_to_end(&mut received).await.ok();
            stream.write_all(b"twice ").await.ok();
            stream.write_all(&received).await.ok();
        }),
        Protocol::Tcp,
    )
    .await;
    pair.enable_access_log(AccessLogFormat::Json);
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    client.write_all(b"four").await.unwrap();
    client.shutdown().await.unwrap();
    let mut response = String::new();
    client.read_to_string(&mut response).await.unwrap();
    assert_eq!(response, "twice four");
    let expected =
        json!({"protocol": "tcp", "peer": CLIENT, "tls": "mesh", "bytes_in": 4, "bytes_out": 10});
    assert_eq!(stable_fields(&wait_for_lines(&pair, 1).await[0]), expected);

    pair.policy(|port| port.rules = vec![deny_secret()]);
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    client.read_to_end(&mut Vec::new()).await.ok();
    let expected = json!({
        "protocol": "tcp", "peer": CLIENT, "tls": "mesh", "bytes_in": 0, "bytes_out": 0, "reason": "denied", "policy": "demo/secret",
    });
    assert_eq!(stable_fields(&wait_for_lines(&pair, 2).await[1]), expected);
}

#[tokio::test]
async fn upgraded_connection_is_logged_without_an_error() {
    let pair = ProxyPair::new(
        apps::raw(|mut stream| async move {
            let received = b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: bye\r\n\r\nbye";
            stream.read_u8().await.ok();
            stream.write_all(received).await.ok();
            stream.shutdown().await.ok();
            stream.read_to_end(&mut Vec::new()).await.ok();
        }),
        Protocol::Http1,
    )
    .await;
    pair.enable_access_log(AccessLogFormat::Json);
    let upgrade = "GET / HTTP/1.1\r\nhost: a\r\nconnection: upgrade\r\nupgrade: bye\r\n\r\n";
    let response = send_raw(pair.listen, upgrade).await;
    assert!(response.ends_with("\r\n\r\nbye"), "{response}");
    let line = stable_fields(&wait_for_lines(&pair, 1).await[0]);
    let actual = ["status", "reason", "bytes_out"].map(|name| &line[name]);
    assert_eq!(actual, [&json!(101), &Value::Null, &json!(3)]);
}

#[tokio::test]
async fn client_that_sends_nothing_is_not_logged() {
    let pair = ProxyPair::new(echo_server(), Protocol::Http1).await;
    pair.enable_access_log(AccessLogFormat::Json);
    drop(TcpStream::connect(pair.listen).await.unwrap());
    let request = "GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    send_raw(pair.listen, request).await;
    let lines = wait_for_lines(&pair, 1).await;
    assert_eq!(stable_fields(&lines[0])["status"], 200, "{lines:?}");
}

#[tokio::test]
async fn cancelled_request_is_logged() {
    let pair = ProxyPair::new(
        apps::raw(|mut stream| async move {
            stream.read_to_end(&mut Vec::new()).await.ok();
        }),
        Protocol::Http1,
    )
    .await;
    pair.enable_access_log(AccessLogFormat::Json);
    let mut client = TcpStream::connect(pair.listen).await.unwrap();
    client
        .write_all(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
        .await
        .unwrap();
    eventually("the request is in flight", || {
        pair.server.count("maille_authorizations_total", &["allow"]) == 1.0
    })
    .await;
    drop(client);
    let line = stable_fields(&wait_for_lines(&pair, 1).await[0]);
    assert_eq!(
        (&line["status"], &line["reason"]),
        (&Value::Null, &json!("cancelled"))
    );
}
