//! Access logs: native and Envoy sidecars log the same fields for the same requests.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use http_body_util::Full;
use hyper::Request;
use hyper::body::Bytes;
use maille_tests::client::{send, send_h2};
use maille_tests::mesh::{Mesh, NAMESPACE, object, object_in};
use maille_tests::process::Process;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::{opaque, ports, wait};
use serde_json::{Map, Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A health check and two pushes lie between registration and the first response.
const REACHABLE_TIMEOUT: Duration = Duration::from_secs(20);
/// Envoy flushes its log once a second.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(15);
/// A user agent that tries to break out of its log field.
const FORGED_USER_AGENT: &str = r#"x","status":200,"y":"\ " 200 -"#;
/// Fields whose values differ between runs, so only their presence is compared.
const VOLATILE_FIELDS: [&str; 4] = ["time", "client", "duration_ms", "first_byte_ms"];
/// The paths that the test requests over HTTP/1 and gRPC.
const HTTP_PATHS: [&str; 4] = ["/fine?a=b", "/secret", "/forged%0a%22?a=\\n", "/missing"];
/// Follows every query, whose parameter `a` is visible. No log may show it.
const SECRET: &str = "swordfish";
const GRPC_PATHS: [&str; 2] = ["/shop.Cart/Add", "/shop.Cart/Secret"];
/// The key of the opaque connection's log line.
const OPAQUE: &str = "opaque";

/// Log lines by request path.
type Lines = BTreeMap<&'static str, String>;

#[tokio::test(flavor = "multi_thread")]
async fn envoy_and_the_native_sidecar_log_the_same_json() -> anyhow::Result<()> {
    let lines = compare("json", |line| {
        let mut line: Map<String, Value> = serde_json::from_str(line)?;
        for name in VOLATILE_FIELDS {
            let value = line.get_mut(name);
            value.into_iter().for_each(|value| *value = json!("there"));
        }
        if line.contains_key("reason") {
            // The number of body bytes received before a denial depends on timing.
            line.remove("bytes_in");
        }
        Ok(Value::Object(line))
    })
    .await?;
    let forged = &lines["/forged%0a%22?a=\\n"];
    ensure!(forged["user_agent"] == FORGED_USER_AGENT, "{forged:?}");
    let denied = &lines["/secret"];
    let cause = [&denied["reason"], &denied["policy"]];
    ensure!(cause == ["denied", "shop/guard"], "{denied:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn envoy_and_the_native_sidecar_log_the_same_in_apache_format() -> anyhow::Result<()> {
    let strip_time = |line: &str| {
        let (start, rest) = line.split_once('[').context("the line has no timestamp")?;
        let (_, rest) = rest
            .split_once(']')
            .context("the timestamp is not closed")?;
        Ok(format!("{start}{rest}"))
    };
    let lines = compare("apache", strip_time).await?;
    let caller = "127.0.0.1 - spiffe://mesh.test/ns/shop/sa/caller";
    let expected = format!("{caller}  \"CONNECT shop/raw:80 TCP\" - 12 \"-\" \"-\"");
    ensure!(lines[OPAQUE] == expected, "{lines:#?}");
    let referer = "\"https://shop.test/?a=1&*\"";
    ensure!(lines["/missing"].contains(referer), "{lines:#?}");
    Ok(())
}

/// Checks that both kinds of sidecar log the same lines after `normalize`, and returns those lines.
async fn compare<T: PartialEq + Debug>(
    log_format: &str,
    normalize: impl Fn(&str) -> anyhow::Result<T>,
) -> anyhow::Result<BTreeMap<&'static str, T>> {
    let read = |lines: Lines| -> anyhow::Result<BTreeMap<_, _>> {
        let read = |(key, line): (_, String)| Ok((key, normalize(&line).context(line)?));
        lines.into_iter().map(read).collect()
    };
    let native = read(collect_lines(SidecarKind::Native, log_format).await?)?;
    let envoy = read(collect_lines(SidecarKind::Envoy, log_format).await?)?;
    ensure!(native == envoy, "{native:#?} differs from {envoy:#?}");
    Ok(native)
}

/// Starts a server that reads until EOF and then echoes what it has read.
async fn echo() -> anyhow::Result<SocketAddr> {
    let listening = opaque::serve(|mut stream| async move {
        let mut received = Vec::new();
        stream.read_to_end(&mut received).await?;
        stream.write_all(&received).await
    });
    Ok(listening.await?)
}

async fn echo_round_trip(listen: SocketAddr, text: &[u8]) -> anyhow::Result<()> {
    let mut stream = TcpStream::connect(listen).await?;
    stream.write_all(text).await?;
    stream.shutdown().await?;
    let mut received = Vec::new();
    stream.read_to_end(&mut received).await?;
    ensure!(received == text, "{}", received.escape_ascii());
    Ok(())
}

/// Sends all requests to servers with one kind of sidecar, and returns their log lines.
async fn collect_lines(kind: SidecarKind, log_format: &str) -> anyhow::Result<Lines> {
    let mut mesh = Mesh::start_with_kinds([SidecarKind::Native, kind], "http", &[]).await?;
    let settings = json!({
        "accessLog": {"overrides": [{"namespace": NAMESPACE, "format": log_format}]},
        "tap": {"queryParameters": ["a", "')% é"]},
    });
    let deny = json!({
        "selector": {"matchLabels": {"kind": "http"}}, "action": "Deny",
        "rules": [{"to": [{"paths": ["/secret", "/shop.Cart/Secret"]}]}],
    });
    let documents = [
        object_in("maille-system", "MeshSettings", "default", &settings),
        object("AuthorizationPolicy", "guard", &deny),
    ];
    mesh.apply(&documents.join("\n---\n")).await?;
    for (name, protocol) in [("web", "http"), ("calls", "grpc")] {
        let plan = SidecarSpec::server(NAMESPACE, name, protocol, ports::free());
        mesh.add_server(plan.label("kind", "http")).await?;
    }
    let raw = SidecarSpec::server(NAMESPACE, "raw", "tcp", echo().await?).with_kind(kind);
    let raw = Sidecar::start(&mesh.cluster, raw).await?;
    let web = mesh.add_services("http", &[("web", "web")]).await?[0];
    let calls = mesh.add_services("grpc", &[("calls", "calls")]).await?[0];
    let opaque = mesh.add_services("tcp", &[("raw", "raw")]).await?[0];

    wait::until("all servers are reachable", REACHABLE_TIMEOUT, async || {
        let response = send(web, get("/probe")?).await?;
        ensure!(response.status == 200, "{response:?}");
        let response = send_h2(calls, grpc_request("/probe")?).await?;
        ensure!(response.headers.contains_key("grpc-status"), "{response:?}");
        echo_round_trip(opaque, b"probe").await
    })
    .await?;
    let mut sizes = BTreeMap::new();
    for path in HTTP_PATHS {
        sizes.insert(path, send(web, get(path)?).await?.body.len());
    }
    for path in GRPC_PATHS {
        sizes.insert(path, send_h2(calls, grpc_request(path)?).await?.body.len());
    }
    echo_round_trip(opaque, b"twelve bytes").await?;

    let servers = mesh.servers.values().map(|server| &server.sidecar);
    let sidecars: Vec<_> = servers.chain([&raw]).collect();
    let mut lines = wait::until("all requests are logged", FLUSH_TIMEOUT, async || {
        let lines: Lines = sidecars
            .iter()
            .flat_map(|sidecar| lines_of(sidecar))
            .collect();
        ensure!(lines.len() == 7, "{lines:#?}");
        Ok::<_, anyhow::Error>(lines)
    })
    .await?;
    // Response sizes vary because they echo the request, so only check that all bytes were counted.
    for (path, size) in sizes {
        let line = lines.get_mut(path).context(path)?;
        ensure!(!line.contains(SECRET), "{line}");
        *line = line
            // Envoy hides the names of parameters too.
            .replace("code=*", "*")
            .replace(&format!("\"bytes_out\":{size}"), "\"bytes_out\":\"all\"")
            .replace(&format!(" {size} \""), " all \"");
    }
    Ok(lines)
}

fn get(path: &str) -> anyhow::Result<Request<Full<Bytes>>> {
    let mut target = path.to_owned();
    if path.contains('?') {
        target += &format!("&code={SECRET}");
    }
    let request = Request::get(target)
        .header("referer", format!("https://shop.test/?a=1&code={SECRET}"))
        .header("host", "web.test")
        .header("user-agent", FORGED_USER_AGENT)
        .header("x-request-id", "7")
        .header(
            "traceparent",
            "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01",
        );
    let request = match path {
        "/missing" => request.header("x-reply-status", "404"),
        _ => request,
    };
    Ok(request.body(Full::default())?)
}

fn grpc_request(path: &str) -> anyhow::Result<Request<Full<Bytes>>> {
    let request = Request::post(format!("http://calls.test{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .header("x-reply-grpc-status", "5");
    Ok(request.body(Full::new(Bytes::from_static(b"\0\0\0\0\x05hello")))?)
}

/// Returns a sidecar's log lines for the test's requests.
fn lines_of(sidecar: &Sidecar) -> Vec<(&'static str, String)> {
    let process = sidecar.envoy.as_ref().or(sidecar.process.as_ref());
    let log = process.map(Process::log).unwrap_or_default();
    let key_of = |line: &str| {
        let mut paths = HTTP_PATHS.into_iter().chain(GRPC_PATHS);
        let path = paths.find(|path| line.contains(&path.replace('\\', "\\\\")));
        let is_complete = line.contains("\"bytes_in\":12") || line.contains(" 12 ");
        path.or_else(|| (line.contains("shop/raw:80") && is_complete).then_some(OPAQUE))
    };
    // The last line may be incomplete.
    let (log, _) = log.rsplit_once('\n').unwrap_or_default();
    let lines = log.lines().filter(|line| line.contains("/sa/caller"));
    lines
        .filter_map(|line| Some((key_of(line)?, line.to_owned())))
        .collect()
}
