//! Rate limiting by `RateLimitPolicy`, counted at the applications.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::ensure;
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use maille_tests::client::call_grpc;
use maille_tests::cluster::Cluster;
use maille_tests::mesh::{self, Mesh, NAMESPACE, await_ok, object, route, send_line};
use maille_tests::sidecar::{SidecarKind, SidecarSpec};
use maille_tests::{ports, tier, wait};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::sleep;

for_each_kind!(local_limits_hold_for_each_key_and_in_total);

const REPLICAS: [&str; 5] = ["one", "two", "three", "four", "five"];
/// Enough to sustain the load while a busy machine delays each response by 100 ms.
const CONNECTIONS: u32 = 40;
/// The time within which shares must follow a change in load.
const SETTLING_TIME: Duration = Duration::from_secs(3);
/// The time over which a rate is measured.
const WINDOW: Duration = Duration::from_secs(2);
/// Allows for several measurements, because a stall of the machine spoils one.
const TIMEOUT: Duration = Duration::from_secs(30);

async fn local_limits_hold_for_each_key_and_in_total(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &[]).await?;
    let listen = mesh.add_services("http", &[("web", "one")]).await?[0];
    let rule = |name: &str, prefix: &str| {
        json!({
            "name": name, "backendRefs": [{"name": "web", "port": 80}],
            "matches": [{"path": {"type": "PathPrefix", "value": prefix}}],
        })
    };
    let rules = json!([
        rule("login", "/login"),
        rule("help", "/login/help"),
        rule("rest", "/")
    ]);
    let login = json!({
        "targetRef": {"kind": "HTTPRoute", "name": "web", "sectionName": "login"},
        "perKey": [{"key": "Header", "header": "x-key", "requests": 2, "unit": "Hour"}],
    });
    let total = json!({"targetRef": {"name": "web"}, "total": {"requests": 200, "burst": 100}});
    let audit = json!({
        "targetRef": {"name": "web", "port": 80}, "audit": true,
        "perKey": [{"key": "Identity", "requests": 1, "unit": "Hour"}],
    });
    let objects = [
        route("web", &rules),
        limit("login", &login),
        limit("total", &total),
        limit("audit", &audit),
    ];
    mesh.apply(&objects.join("\n---\n")).await?;
    let server = SidecarSpec::server(NAMESPACE, "one", "http", ports::free());
    mesh.add_server(server).await?;
    await_ok(listen).await?;

    for (line, expected) in [
        ("GET /login x-key=ann", 200),
        ("GET /login/sso?next=1 x-key=ann", 200),
        ("GET /login x-key=ann", 429),
        ("GET /LOGIN x-key=ann", 429),
        ("GET /login/ x-key=ann", 429),
        ("GET /login/help x-key=ann", 200),
        ("GET /login x-key=bob", 200),
        ("GET /login", 200),
        ("GET /login", 200),
        ("GET /login", 429),
    ] {
        let response = send_line(listen, line).await?;
        ensure!(response.status == expected, "{line}: {}", response.status);
        ensure!(!response.body.contains("maille-limit"), "a header leaks");
        if expected == 429 {
            let seconds: u32 = response.header("retry-after").parse()?;
            ensure!((1_700..=1_801).contains(&seconds), "Retry-After: {seconds}");
        }
    }
    let status = call_grpc(listen, "/login/Call x-key=ann")
        .await?
        .grpc_status();
    ensure!(status == "8", "gRPC status {status}");
    let received = mesh.application("one").attempts("ann");
    ensure!(received == 3, "the application received {received}");
    check_metrics(&mesh, kinds[1]).await?;

    let _load = start_load(listen, 400);
    wait::until("the total holds within 2 %", TIMEOUT, async || {
        check_rate(&mesh, 200.0, 0.02).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mesh_wide_limit_follows_the_load_and_outlives_the_leader() -> anyhow::Result<()> {
    let (cluster, kinds) = (Cluster::bootstrap(3).await?, [SidecarKind::Native; 2]);
    let mut mesh = Mesh::start_on(cluster, kinds, "http", &REPLICAS).await?;
    let mut services = vec![("web", "one")];
    services.extend(REPLICAS.map(|name| (name, name)));
    let listeners = mesh.add_services("http", &services).await?;
    for listen in &listeners {
        await_ok(*listen).await?;
    }
    // Debug builds that share two cores with other tests cannot offer 1,600 requests a second.
    let requests: u32 = tier::short_or_full(250, 1_000);
    let expected = f64::from(requests);
    let spec = json!({
        "targetRef": {"kind": "HTTPRoute", "name": "web"}, "scope": "Mesh",
        "total": {"requests": requests},
    });
    let objects = [skewed_route(0), limit("web", &spec)];
    mesh.apply(&objects.join("\n---\n")).await?;
    // The load is 1.6 times the limit. Equal shares would admit only 36 % of the limit.
    let _load = start_load(listeners[0], requests * 8 / 5);
    wait::until("the limit holds within 10 %", TIMEOUT, async || {
        check_rate(&mesh, expected, 0.1).await
    })
    .await?;

    // The next measurements span the election and the new leader's warm-up.
    let leader = mesh.cluster.ready().await?;
    mesh.cluster.kill(leader).await?;
    let rates = [admitted_rate(&mesh).await, admitted_rate(&mesh).await];
    let mean = rates.iter().sum::<f64>() / 2.0;
    ensure!(
        (mean / expected - 1.0).abs() <= 0.1,
        "admitted {rates:?} a second"
    );

    let mut busiest = 0;
    wait::until("the shares follow the load in time", TIMEOUT, async || {
        busiest = (busiest + 1) % REPLICAS.len();
        mesh.apply(&skewed_route(busiest)).await?;
        sleep(SETTLING_TIME).await;
        check_rate(&mesh, expected, 0.1).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mesh_wide_limit_with_a_long_period_holds_for_any_skew() -> anyhow::Result<()> {
    let replicas = &REPLICAS[..3];
    let mut mesh = Mesh::start("http", replicas).await?;
    let services: Vec<_> = replicas.iter().map(|name| (*name, *name)).collect();
    let listeners = mesh.add_services("http", &services).await?;
    for listen in &listeners {
        await_ok(*listen).await?;
    }
    let backends = replicas
        .iter()
        .map(|name| json!({"name": name, "port": 80}));
    let rules = json!([{"backendRefs": backends.collect::<Vec<_>>()}]);
    let listen = mesh.add_services("http", &[("web", "one")]).await?[0];
    mesh.apply(&route("web", &rules)).await?;
    let spec = json!({
        "targetRef": {"kind": "HTTPRoute", "name": "web"}, "scope": "Mesh",
        "total": {"requests": 90, "unit": "Hour"},
    });
    // A route balances over all replicas. A replica's own Service reaches only that one.
    let skews = [[listen; 2], [listeners[1]; 2], [listeners[0], listeners[2]]];
    for (index, phases) in skews.into_iter().enumerate() {
        let name = format!("hourly-{index}");
        mesh.apply(&limit(&name, &spec)).await?;
        let mut admitted = [0; 2];
        for (admitted, listen) in admitted.iter_mut().zip(phases) {
            for _ in 0..60 {
                *admitted += u32::from(send_line(listen, "GET /").await?.status == 200);
            }
        }
        let is_right = admitted[0] >= 54 && (81..=99).contains(&admitted.iter().sum::<u32>());
        ensure!(is_right, "{name} admitted {admitted:?} of 60 and 60");
        mesh.delete("RateLimitPolicy", &name).await?;
    }
    Ok(())
}

/// Checks that the server counted five rejections, and the requests over the audited limit.
async fn check_metrics(mesh: &Mesh, kind: SidecarKind) -> anyhow::Result<()> {
    // Envoy does not report the policy.
    let [enforced, audited] = match kind {
        SidecarKind::Envoy => ["other", "other"],
        _ => ["shop/login", "shop/audit"],
    };
    let expected = [
        format!(r#"maille_rate_limited_total{{policy="{enforced}",mode="enforce"}} 5"#),
        format!(r#"maille_rate_limited_total{{policy="{audited}",mode="audit"}}"#),
        r#"reason="rate_limited"} 5"#.to_owned(),
    ];
    wait::until("the server counts the rejections", TIMEOUT, async || {
        let metrics = mesh.servers["one"].sidecar.metrics().await?;
        for series in &expected {
            ensure!(metrics.contains(series), "no {series} in {metrics}");
        }
        Ok::<_, anyhow::Error>(())
    })
    .await
}

fn limit(name: &str, spec: &Value) -> String {
    object("RateLimitPolicy", name, spec)
}

/// Builds a route that sends 90 % of the requests to one replica, and the rest to the others.
fn skewed_route(busiest: usize) -> String {
    let backends = REPLICAS.map(|name| {
        let weight = if name == REPLICAS[busiest] { 36 } else { 1 };
        json!({"name": name, "port": 80, "weight": weight})
    });
    route("web", &json!([{"backendRefs": backends}]))
}

/// Sends `rate` requests a second until the result is dropped.
fn start_load(listen: SocketAddr, rate: u32) -> JoinSet<anyhow::Result<()>> {
    let interval = Duration::from_secs(1) * CONNECTIONS / rate;
    (0..CONNECTIONS)
        .map(|index| send_steadily(listen, interval * index / CONNECTIONS, interval))
        .collect()
}

async fn send_steadily(
    listen: SocketAddr,
    offset: Duration,
    interval: Duration,
) -> anyhow::Result<()> {
    let io = TokioIo::new(TcpStream::connect(listen).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(io).await?;
    tokio::spawn(connection);
    let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + offset, interval);
    loop {
        ticks.tick().await;
        sender.ready().await?;
        let request = mesh::request("GET /")?;
        let response = sender.send_request(request).await?;
        response.into_body().collect().await?;
    }
}

/// Measures the requests a second that all applications receive.
async fn admitted_rate(mesh: &Mesh) -> f64 {
    let received = || -> u64 {
        mesh.servers
            .values()
            .map(|it| it.application.requests())
            .sum()
    };
    let (before, start) = (received(), Instant::now());
    sleep(WINDOW).await;
    (received() - before) as f64 / start.elapsed().as_secs_f64()
}

async fn check_rate(mesh: &Mesh, expected: f64, tolerance: f64) -> anyhow::Result<()> {
    let rate = admitted_rate(mesh).await;
    ensure!(
        (rate / expected - 1.0).abs() <= tolerance,
        "admitted {rate:.0} a second"
    );
    Ok(())
}
