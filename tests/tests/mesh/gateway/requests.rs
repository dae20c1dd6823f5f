//! Requests as load balancers, browsers, S3 clients and gRPC clients send them.

use std::future::poll_fn;
use std::path::Path;

use anyhow::{Context, ensure};
use bytes::Bytes;
use maille_tests::client::call_grpc;
use maille_tests::cluster::Cluster;
use maille_tests::gateway::{HttpVersion, http_route, parent, prefix_rule, unmeshed_service};
use maille_tests::mesh::{HOST, NAMESPACE, object};
use maille_tests::sidecar::SidecarSpec;
use maille_tests::{ports, process};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::{Duration, timeout};

use super::fixture::{Fixture, TIMEOUT};

#[tokio::test(flavor = "multi_thread")]
async fn requests_of_real_clients_work() -> anyhow::Result<()> {
    let mut fixture = Fixture::start(Cluster::bootstrap(1).await?, &["one"]).await?;
    check_headers(&fixture).await?;
    check_unescaped_query(&fixture).await?;
    check_origin_behind_a_load_balancer(&fixture).await?;
    check_preserved_paths(&fixture).await?;
    check_grpc_without_app_protocol(&mut fixture).await?;
    check_a_newer_route_takes_no_traffic(&fixture).await?;
    check_stalled_uploads(&fixture).await
}

async fn check_headers(fixture: &Fixture) -> anyhow::Result<()> {
    let mut stream = fixture.http.open_tcp().await?;
    stream.write_all(b"OPTIONS / HTTP/1.0\r\n\r\n").await?;
    let mut response = String::new();
    timeout(TIMEOUT, stream.read_to_string(&mut response)).await??;
    ensure!(response.split(' ').nth(1) == Some("200"), "{response}");

    // Browsers escape quotes and angle brackets in a query, and none of these.
    let target = "/?q={%22a%22:[1]}|^`\\";
    let client = fixture.https.with_version(HttpVersion::Http2);
    let echoed = client
        .send_line(&format!("GET {target} proxy=http://a.test"))
        .await?
        .echoed()?;
    ensure!(echoed.field("path") == target, "{}", echoed.field("path"));
    ensure!(echoed.header("proxy").is_empty(), "`Proxy` was forwarded");
    let own = client.send_line("GET /%00").await?;
    ensure!(
        own.status == 400 && own.header("date").ends_with(" GMT"),
        "{own:?}"
    );
    Ok(())
}

/// Sends what curl does not escape. `http::Uri`, and so the other tests' client, rejects it.
async fn check_unescaped_query(fixture: &Fixture) -> anyhow::Result<()> {
    let address = fixture.https.address;
    let resolve = format!("{HOST}:{}:{}", address.port(), address.ip());
    let url = format!(r#"https://{HOST}:{}/?q={{"a":<1>}}"#, address.port());
    let arguments = [
        "-gksS",
        "--http2",
        "--noproxy",
        "*",
        "--resolve",
        &resolve,
        &url,
    ];
    let output = process::run(Path::new("curl"), &arguments, TIMEOUT).await?;
    let is_forwarded = output.stdout.contains("/?q={%22a%22:%3C1%3E}");
    ensure!(is_forwarded, "{}{}", output.stdout, output.stderr);
    Ok(())
}

async fn check_origin_behind_a_load_balancer(fixture: &Fixture) -> anyhow::Result<()> {
    let path = json!({"type": "ReplaceFullPath", "replaceFullPath": "/new"});
    let filter = json!({"type": "RequestRedirect", "requestRedirect": {"path": path}});
    let redirect = json!({"matches": [{"path": {"value": "/old"}}], "filters": [filter]});
    let mut sticky = prefix_rule("/cart", "one");
    sticky["sessionPersistence"] = json!({"sessionName": "cart"});
    fixture
        .apply(&[http_route("origin", &[redirect, sticky])])
        .await?;
    let direct = format!("http://{HOST}:{}/new", fixture.http.address.port());
    let (ours, others) = (json!(["127.0.0.0/8"]), json!(["192.0.2.0/24"]));
    for (parameters, more, location) in [
        (json!({"trustedHops": 1}), "", "https://service.test/new"),
        (
            json!({"trustedNetworks": ours}),
            "",
            "https://service.test/new",
        ),
        (
            json!({"trustedNetworks": ours}),
            "x-forwarded-port=8443",
            "https://service.test:8443/new",
        ),
        (
            json!({"trustedNetworks": ours}),
            "x-forwarded-host=a.test",
            "https://a.test/new",
        ),
        (
            json!({"trustedNetworks": others, "trustedHops": 1}),
            "",
            &direct,
        ),
    ] {
        fixture.set_parameters(parameters.clone()).await?;
        let headers = format!("x-forwarded-for=203.0.113.7 x-forwarded-proto=https {more}");
        let response = fixture
            .http
            .send_line(&format!("GET /old {headers}"))
            .await?;
        ensure!(
            response.header("location") == location,
            "{parameters}: {response:?}"
        );
        let response = fixture
            .http
            .send_line(&format!("GET /cart {headers}"))
            .await?;
        let is_secure = response.header("set-cookie").ends_with("; Secure");
        ensure!(
            is_secure == location.starts_with("https"),
            "{parameters}: {response:?}"
        );
    }
    let response = fixture.https.send_line("GET /cart").await?;
    ensure!(
        response.header("set-cookie").ends_with("; Secure"),
        "{response:?}"
    );
    Ok(())
}

async fn check_preserved_paths(fixture: &Fixture) -> anyhow::Result<()> {
    fixture
        .deny(&json!([{"to": [{"paths": ["/a/secret"]}]}]))
        .await?;
    for (is_preserved, sent, received) in [
        (false, "/bucket//a%7e?q", "/bucket/a~?q"),
        (true, "/bucket//a%7e?q", "/bucket//a%7e?q"),
        (true, "/a/secret/../b", "/a/b"),
        (true, "//a/b", "/a/b"),
    ] {
        fixture
            .set_parameters(json!({"preservePaths": is_preserved}))
            .await?;
        let echoed = fixture
            .https
            .send_line(&format!("GET {sent}"))
            .await?
            .echoed()?;
        ensure!(
            echoed.field("path") == received,
            "{sent}: {}",
            echoed.field("path")
        );
    }
    let mut connection = fixture.https.connect().await?;
    for line in ["GET /a//secret", "GET /a/%73ecret"] {
        fixture.check(&mut connection, [line, ""], 403).await?;
    }
    fixture.remove_denial().await
}

/// As in Argo CD's chart, both kinds of route name one port, and the method match is empty.
async fn check_grpc_without_app_protocol(fixture: &mut Fixture) -> anyhow::Result<()> {
    let server = SidecarSpec::server(NAMESPACE, "both", "detect", ports::free());
    fixture.mesh.add_servers([server]).await?;
    let ports = json!([{"name": "main", "port": 80}]);
    let rule = json!({
        "matches": [{"method": {"type": "Exact"}}], "backendRefs": [{"name": "both", "port": 80}],
    });
    let objects = [
        object(
            "Service",
            "both",
            &json!({"selector": {"app": "both"}, "ports": ports}),
        ),
        object(
            "GRPCRoute",
            "both",
            &json!({"parentRefs": [parent()], "rules": [rule]}),
        ),
        http_route("both", &[prefix_rule("/both", "both")]),
    ];
    fixture.apply(&objects).await?;
    let client = fixture.https.with_version(HttpVersion::Http2);
    let echoed = client.await_status("GET /both", 200).await?.echoed()?;
    ensure!(
        echoed.field("version") == "HTTP/1.1",
        "{}",
        echoed.field("version")
    );
    // Only HTTP/2 carries the status of this server, which is in trailers.
    let response = call_grpc(fixture.http.address, "/shop.Cart/Add").await?;
    ensure!(response.grpc_status() == "0", "{response:?}");
    Ok(())
}

async fn check_a_newer_route_takes_no_traffic(fixture: &Fixture) -> anyhow::Result<()> {
    let filter = json!({"type": "RequestRedirect", "requestRedirect": {"hostname": "a.test"}});
    let file = fixture.mesh.cluster.path().join("newer.yaml");
    std::fs::write(&file, http_route("a-new", &[json!({"filters": [filter]})]))?;
    let admin = fixture.admin();
    for command in ["diff", "apply --wait"] {
        let output = admin
            .try_run(&format!("{command} -f {}", file.display()))
            .await?;
        let text = output.stdout + &output.stderr;
        ensure!(
            text.contains("HTTPRoute shop/web has the same match"),
            "{command}: {text}"
        );
    }
    let status: Value = admin.json("get httproute a-new").await?;
    ensure!(status.to_string().contains("is shadowed"), "{status}");
    let mut connection = fixture.https.connect().await?;
    fixture
        .check(&mut connection, ["GET /", ""], 200)
        .await
        .map(drop)
}

/// Uploads to a server that never reads fill their own windows, and not the connection's.
async fn check_stalled_uploads(fixture: &Fixture) -> anyhow::Result<()> {
    /// The silence after which the gateway is taken to grant no more window.
    const STALL: Duration = Duration::from_millis(700);
    const CHUNK: usize = 64 * 1024;
    // The kernel accepts its connections.
    let deaf = TcpListener::bind(ports::free()).await?;
    let objects = [
        unmeshed_service("deaf", "http", deaf.local_addr()?),
        http_route("deaf", &[prefix_rule("/deaf", "deaf")]),
    ];
    fixture.apply(&objects).await?;
    let stream = fixture
        .https
        .with_version(HttpVersion::Http2)
        .open_tls()
        .await?;
    let (mut sender, connection) = h2::client::handshake(stream).await?;
    tokio::spawn(connection);
    let mut post = |path: &str| {
        let request = http::Request::post(format!("https://{HOST}{path}")).body(())?;
        anyhow::Ok(sender.send_request(request, false)?)
    };
    let mut stalled = Vec::new();
    for count in 1..=3 {
        let (response, mut body) = post("/deaf")?;
        let mut sent = 0;
        loop {
            ensure!(sent < 64 << 20, "the gateway buffers the upload");
            body.reserve_capacity(CHUNK);
            let Ok(granted) = timeout(STALL, poll_fn(|context| body.poll_capacity(context))).await
            else {
                break;
            };
            let granted = granted.context("the upload was closed")??;
            body.send_data(Bytes::from(vec![0; granted]), false)?;
            sent += granted;
        }
        body.reserve_capacity(0);
        stalled.push((response, body));

        let (response, mut body) = post("/")?;
        body.send_data(Bytes::from(vec![b'a'; 4 * CHUNK]), true)?;
        let response = timeout(TIMEOUT, response).await;
        let response = response.with_context(|| format!("{count} uploads block another"))??;
        ensure!(response.status() == 200, "{response:?}");
    }
    Ok(())
}
