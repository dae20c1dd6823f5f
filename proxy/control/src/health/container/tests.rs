//! Tests of which probes run, where they connect and what they report.
#![allow(clippy::unwrap_used)]

use super::*;
use proxy_core::config::{HttpGetAction, ProbeKind, ProbeScheme};
use std::io::{Read, Seek};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

const READINESS: &str = "/probe/app/readiness";
const TIMEOUT: Duration = Duration::from_secs(30);
/// Represents the pod's address. A server that is bound to 127.0.0.1 is not reachable at it.
const POD: [u8; 4] = [127, 0, 0, 7];

fn probes(action: ProbeAction, timeout: Duration) -> ContainerProbes {
    let probe = ContainerProbe {
        container: "app".parse().unwrap(),
        kind: ProbeKind::Readiness,
        timeout,
        action,
    };
    ContainerProbes::with_targets(ProbeTargets::new(vec![POD.into()], Vec::new()), &[probe])
}

fn http(port: u16) -> ProbeAction {
    ProbeAction::Http(HttpGetAction {
        port,
        path: "/".into(),
        scheme: ProbeScheme::Http,
        host: String::new(),
        headers: Vec::new(),
    })
}

fn grpc(port: u16) -> ProbeAction {
    let service = String::new();
    ProbeAction::Grpc { port, service }
}

async fn listen(ip: [u8; 4]) -> (TcpListener, u16) {
    let address = std::net::SocketAddr::from((ip, 0));
    let listener = TcpListener::bind(address).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

/// Runs the probe once against an application that responds with `status`.
async fn respond(probes: &ContainerProbes, listener: &TcpListener, status: u16) -> ProbeResult {
    let application = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        assert_ne!(stream.read(&mut [0; 1_024]).await.unwrap(), 0);
        let response = format!("HTTP/1.1 {status} X\r\ncontent-length: 0\r\n\r\n");
        stream.write_all(response.as_bytes()).await.unwrap();
    };
    tokio::join!(probes.run(READINESS).unwrap(), application).0
}

#[tokio::test]
async fn only_configured_probes_run() {
    let (_listener, port) = listen(POD).await;
    let probes = probes(ProbeAction::Tcp { port }, TIMEOUT);
    for path in [
        "/probe/app/liveness",
        "/probe/app",
        "/probe/",
        "/app/readiness",
    ] {
        assert!(probes.run(path).is_none(), "{path}");
    }
    assert_eq!(probes.run(READINESS).unwrap().await, Ok(()));
}

#[tokio::test]
async fn concurrent_callers_share_one_probe_that_ends_before_the_timeout() {
    let (listener, port) = listen(POD).await;
    let probes = probes(grpc(port), Duration::from_millis(220));
    let run = || probes.run(READINESS).unwrap();
    for result in futures_util::future::join_all([run(), run(), run()]).await {
        assert_eq!(&*result.unwrap_err().reason, "timed out after 200ms");
    }
    drop(listener.accept().await.unwrap());
    let more = tokio::time::timeout(Duration::from_millis(20), listener.accept());
    assert!(more.await.is_err(), "there was a second probe");
}

#[tokio::test]
async fn an_application_that_listens_only_on_localhost_fails_every_kind_of_probe() {
    let (_listener, port) = listen([127, 0, 0, 1]).await;
    for action in [ProbeAction::Tcp { port }, http(port), grpc(port)] {
        let probes = probes(action, Duration::from_secs(5));
        let failure = probes.run(READINESS).unwrap().await.unwrap_err();
        assert_eq!(failure.status, 503);
        assert!(failure.reason.contains("refused"), "{failure:?}");
    }
}

#[tokio::test]
async fn a_failure_has_the_status_of_the_application() {
    let (listener, port) = listen(POD).await;
    let probes = probes(http(port), TIMEOUT);
    for (status, reported) in [(401, 401), (500, 500), (999, 999), (101, 503)] {
        let failure = respond(&probes, &listener, status).await.unwrap_err();
        assert_eq!(failure.status, reported);
    }
}

#[tokio::test]
async fn each_change_of_the_result_is_logged_once() {
    let mut file = tempfile::tempfile().unwrap();
    let log = tracing_subscriber::fmt().with_writer(file.try_clone().unwrap());
    let log = log.without_time().with_ansi(false).with_target(false);
    // With a single subscriber, tracing would let another test's thread disable the call sites.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let _log = tracing::subscriber::set_default(log.finish());
    let (listener, port) = listen(POD).await;
    let probes = probes(http(port), TIMEOUT);
    for status in [200, 401, 401, 500, 200, 200] {
        let result = respond(&probes, &listener, status).await;
        assert_eq!(result.is_ok(), status == 200);
    }
    let mut text = String::new();
    file.rewind().unwrap();
    file.read_to_string(&mut text).unwrap();
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let failed = "WARN probe failed container=app kind=readiness reason=the application returned";
    let expected = [
        format!("{failed} status 401"),
        format!("{failed} status 500"),
        "INFO probe succeeded container=app kind=readiness".to_owned(),
    ];
    assert_eq!(lines, expected);
}
