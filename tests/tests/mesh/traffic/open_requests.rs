//! Requests show in the commands, the dashboard and the metrics while they last, and with the
//! status that their client saw.

use anyhow::ensure;
use maille_tests::mesh::{NAMESPACE, send_line};
use maille_tests::sidecar::SidecarSpec;
use maille_tests::{opaque, wait};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::dashboard::Dashboard;
use super::fixture::{Fixture, TIMEOUT, send};

const STUCK: u64 = 21;
const MESSAGE_BYTES: usize = 1_000;

#[tokio::test(flavor = "multi_thread")]
async fn stuck_requests_streams_and_statuses_are_visible() -> anyhow::Result<()> {
    let mut fixture = Fixture::start().await?;
    let application = fixture.add_server("api", "http").await?;
    let _picky = fixture.add_server("picky", "http").await?;
    for (name, server) in [
        ("chat", opaque::serve(echo_upgraded).await?),
        ("rpc", opaque::serve(fail_grpc_web).await?),
    ] {
        fixture
            .add_service(SidecarSpec::server(NAMESPACE, name, "http", server), "http")
            .await?;
    }
    let [api, picky, chat, rpc] = fixture
        .add_client("caller", ["api", "picky", "chat", "rpc"])
        .await?;
    let (admin, mut stuck) = (fixture.admin(), JoinSet::new());
    let dashboard = Dashboard::start(&admin).await?;

    application.hold(true);
    for _ in 0..STUCK {
        stuck.spawn(async move { send_line(api, "GET /stuck").await });
    }
    let mut socket = BufReader::new(TcpStream::connect(chat).await?);
    socket.write_all(b"GET /room HTTP/1.1\r\nhost: chat\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n").await?;
    skip_head(&mut socket).await?;
    socket.write_all(&[1; MESSAGE_BYTES]).await?;
    socket.read_exact(&mut [0; MESSAGE_BYTES]).await?;
    send(picky, 3, "GET / x-reply-status=404", 404).await?;
    send(picky, 2, "GET / x-reply-status=429", 429).await?;
    send(
        rpc,
        1,
        "POST /shop.Cart/Add content-type=application/grpc-web",
        200,
    )
    .await?;

    let waiting = json!({"requests": 0, "inFlight": STUCK, "streamsOpen": 0});
    let stream = json!({"inFlight": 0, "streamsOpen": 1, "requestBytes": MESSAGE_BYTES, "responseBytes": MESSAGE_BYTES});
    let statuses = json!({"succeeded": 5, "statuses": {"HTTP 404": 3, "HTTP 429": 2}});
    let grpc_web = json!({"failed": 1, "errors": {"gRPC UNAVAILABLE": 1}});
    let cases = [
        ("stat svc/api", waiting.clone()),
        ("stat pod/api", waiting.clone()),
        ("stat svc/chat", stream.clone()),
        ("stat pod/chat", stream.clone()),
        ("stat svc/picky", statuses.clone()),
        ("stat svc/rpc", grpc_web.clone()),
        ("stat pod/rpc", grpc_web.clone()),
    ];
    admin.await_rows(&cases).await?;
    admin
        .await_json(
            "edges",
            &json!({"edges": [waiting, stream, statuses, grpc_web]}),
        )
        .await?;
    admin
        .await_json(
            "routes svc/api --by-path",
            &json!([{"operation": "GET /stuck", "traffic": waiting}]),
        )
        .await?;
    admin
        .await_json("top svc/api --duration 1s", &json!([waiting]))
        .await?;
    let table = admin.run("stat").await?.stdout;
    ensure!(table.contains("HTTP 404 (3), HTTP 429 (2)"), "{table}");
    let policies = admin.run("authz suggest svc/chat").await?.stdout;
    ensure!(
        policies.contains("sa/caller") && policies.contains("/room"),
        "{policies}"
    );

    let metrics = fixture.sidecars["caller"].metrics().await?;
    for line in [
        r#"maille_requests_in_flight{direction="outbound",service="shop/api:80"} 21"#,
        r#"maille_streams_open{direction="outbound",service="shop/chat:80"} 1"#,
        r#"maille_request_body_bytes_total{direction="outbound",service="shop/chat:80"} 1000"#,
        r#"http_status="429"} 2"#,
        r#"grpc_status="14"} 1"#,
    ] {
        ensure!(metrics.contains(line), "no {line} in {metrics}");
    }
    wait::until_slow("the dashboard shows both problems", TIMEOUT, async || {
        let page = dashboard.page("graph").await?;
        ensure!(
            page.contains("✕ 21 waiting") && page.contains("! 100% rejected"),
            "{page}"
        );
        anyhow::Ok(())
    })
    .await?;

    application.hold(false);
    drop(socket);
    let done = |requests| json!({"requests": requests, "inFlight": 0, "oldestInFlightSeconds": null, "streamsOpen": 0});
    admin
        .await_rows(&[("stat svc/api", done(STUCK)), ("stat svc/chat", done(1))])
        .await?;
    let metrics = fixture.sidecars["caller"].metrics().await?;
    ensure!(
        metrics.contains(r#"in_flight{direction="outbound",service="shop/api:80"} 0"#),
        "{metrics}"
    );
    Ok(())
}

async fn skip_head(stream: &mut BufReader<impl AsyncRead + Unpin>) -> std::io::Result<()> {
    while stream.read_line(&mut String::new()).await? > 2 {}
    Ok(())
}

async fn echo_upgraded(stream: TcpStream) -> std::io::Result<u64> {
    let mut stream = BufReader::new(stream);
    skip_head(&mut stream).await?;
    stream.write_all(b"HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n").await?;
    let (mut reader, mut writer) = tokio::io::split(stream);
    tokio::io::copy(&mut reader, &mut writer).await
}

async fn fail_grpc_web(stream: TcpStream) -> std::io::Result<()> {
    let mut stream = BufReader::new(stream);
    skip_head(&mut stream).await?;
    let response = b"HTTP/1.1 200 OK\r\ncontent-type: application/grpc-web+proto\r\ncontent-length: 22\r\n\r\n\
        \x80\0\0\0\x11grpc-status: 14\r\n";
    stream.write_all(response).await
}
