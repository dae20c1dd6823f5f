//! `maille proxies` and `maille check` name clients of every kind that lag, NACK or are
//! disconnected.

use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::GrpcLibrary;
use maille_tests::check::Checker;
use maille_tests::cluster::Cluster;
use maille_tests::fleet::Fleet;
use maille_tests::mesh::{Mesh, NAMESPACE, object, route};
use maille_tests::ports;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::wait;
use rustix::process::Signal;
use serde_json::{Value, json};
use xds_api::maille::v1::ProxiesRequest;

use maille_tests::grpc_apps::{XdsWatcher, target};

/// Time for a push, a NACK or a closed stream to show up.
const STATUS_TIMEOUT: Duration = Duration::from_secs(30);
/// The shortest allowed certificate lifetime.
const LEAF_LIFETIME: &str = "1m";

/// Returns the entries of one node in `maille proxies`.
async fn proxy_entries(cluster: &Cluster, node: &str) -> anyhow::Result<Vec<Value>> {
    let listed = cluster.cli(&["proxies", "--output", "json"]).await?;
    let entries: Vec<Value> = serde_json::from_str(&listed.stdout).context("proxies")?;
    Ok(entries
        .into_iter()
        .filter(|entry| entry["node"] == node)
        .collect())
}

/// Waits until one of a node's streams in `maille proxies` satisfies `predicate`.
pub(crate) async fn wait_for_proxy(
    cluster: &Cluster,
    node: &str,
    condition: &str,
    predicate: impl Fn(&Value) -> bool,
) -> anyhow::Result<()> {
    wait::until_slow(&format!("{node} {condition}"), STATUS_TIMEOUT, async || {
        let entries = proxy_entries(cluster, node).await?;
        ensure!(entries.iter().any(&predicate), "{entries:?}");
        Ok::<_, anyhow::Error>(())
    })
    .await
}

/// Two scenarios wait for 30 s of lag, so they run concurrently, each in its own mesh.
#[tokio::test(flavor = "multi_thread")]
async fn lagging_rejecting_or_absent_native_envoy_and_grpc_clients_are_named() -> anyhow::Result<()>
{
    let sidecar = async |kind: SidecarKind| {
        let result = check_lagging_and_absent_sidecar(kind).await;
        result.with_context(|| format!("{kind:?}"))
    };
    tokio::try_join!(
        sidecar(SidecarKind::Native),
        sidecar(SidecarKind::Envoy),
        check_lagging_and_nacking_grpc_app(),
    )?;
    Ok(())
}

async fn check_lagging_and_absent_sidecar(kind: SidecarKind) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds([SidecarKind::Native, kind], "http", &["one"]).await?;
    mesh.add_service("one", "one").await?;
    let healthy = mesh.cluster.cli(&["check", "--all"]).await?;
    // Every controller has reported its clock.
    let clocks = format!("{} controller clock", mesh.cluster.controllers.len());
    ensure!(
        healthy.code == Some(0) && healthy.stdout.contains(&clocks),
        "{healthy:?}"
    );

    let Mesh {
        cluster, servers, ..
    } = &mut mesh;
    let sidecar = &mut servers
        .get_mut("one")
        .context("the server is missing")?
        .sidecar;
    let process = match kind {
        SidecarKind::Native => &mut sidecar.process,
        _ => &mut sidecar.envoy,
    };
    let running = process.as_ref().context("the proxy is not running")?;
    running.signal(Signal::STOP)?;
    let deny = json!({"action": "Deny", "rules": [{"from": [{"identities": ["spiffe://mesh.test/ns/shop/sa/x"]}]}]});
    cluster
        .apply(&object("AuthorizationPolicy", "x", &deny))
        .await?;
    let is_lagging = |proxy: &Value| proxy["behindSeconds"].as_u64() > Some(0);
    wait_for_proxy(cluster, "shop/one", "is behind", is_lagging).await?;
    expect_lagging(cluster, "AuthorizationPolicy", "shop/one").await?;
    if kind == SidecarKind::Envoy {
        // Envoy's agent keeps the connection open. A native sidecar's is closed before the check
        // reports lag.
        let named = ["shop/one (envoy)", "check its process"];
        Checker::for_hosts(cluster)
            .fails("proxies-current", &named)
            .await?;
    }
    running.signal(Signal::CONT)?;
    // The stopped proxy did not renew its lease, and only a registered proxy is reported as absent.
    let current = |proxy: &Value| proxy["controller"] != "" && proxy["behindSeconds"] == 0;
    wait_for_proxy(cluster, "shop/one", "is not behind any more", current).await?;
    for child in [process.take(), sidecar.process.take()]
        .into_iter()
        .flatten()
    {
        child.kill().await?;
    }
    let is_absent =
        |proxy: &Value| proxy["controller"] == "" && proxy["certificateNotAfter"] != "-";
    wait_for_proxy(cluster, "shop/one", "is away", is_absent).await?;
    let check = cluster.cli(&["check"]).await?;
    ensure!(
        check.code == Some(1)
            && check.stdout.lines().any(|line| {
                line.starts_with("proxies-connected ")
                    && line.contains("FAILED")
                    && line.contains("shop/one")
                    && line.contains("start it, or check its log")
            }),
        "{check:?}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_retrying_check_passes_once_the_proxy_is_back() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &["one"]).await?;
    let cluster = &mesh.cluster;
    let sidecar = &mut mesh.servers.get_mut("one").context("no server")?.sidecar;
    sidecar.process.take().context("no process")?.kill().await?;
    let is_absent = |proxy: &Value| proxy["controller"] == "";
    wait_for_proxy(cluster, "shop/one", "is away", is_absent).await?;
    let check = cluster.cli(&["check", "--retry-for=1s"]).await?;
    ensure!(check.code == Some(1), "{check:?}");

    let restart = async {
        // The first round of checks must find the proxy absent.
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        sidecar.restart().await
    };
    let (check, ()) = tokio::try_join!(cluster.cli(&["check", "--retry-for=20s"]), restart)?;
    ensure!(check.code == Some(0), "{check:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nacking_client_is_named_with_its_message() -> anyhow::Result<()> {
    let mesh = Mesh::start("http", &["one"]).await?;
    let cluster = &mesh.cluster;
    let service = maille_tests::mesh::service("one", "one", "http");
    cluster.apply(&format!("{service:#}")).await?;
    let fleet = Fleet::start(cluster, NAMESPACE, 1, "out/one.shop:80", "unwanted").await?;
    let backends = json!([{"name": "one", "port": 80}]);
    let path = json!([{"path": {"type": "Exact", "value": "/unwanted"}}]);
    cluster
        .apply(&route(
            "one",
            &json!([{"matches": path, "backendRefs": backends}]),
        ))
        .await?;
    let has_nack = |proxy: &Value| {
        let text = proxy["lastNack"].as_str().unwrap_or_default();
        text.contains("rejected by the test client")
    };
    wait_for_proxy(cluster, &fleet.node(0), "has refused it", has_nack).await?;
    let check = cluster.cli(&["check"]).await?;
    ensure!(
        check.code == Some(1)
            && check
                .stdout
                .contains("shop/fleet-0 (maille-proxy) rejected RDS")
            && check.stdout.contains("fix the object"),
        "{check:?}"
    );
    Ok(())
}

/// The prefix of the version numbers that a gRPC app prints.
const VERSION_PREFIX: &str = "mark-";

/// Returns a route that matches a version header and a path regex, which some clients may reject.
fn versioned_route(number: u64, expression: &str) -> String {
    let backends = json!([{"name": "one", "port": 80}]);
    let header = json!({"name": "x-mark", "value": format!("{VERSION_PREFIX}{number}")});
    let path = json!({"type": "RegularExpression", "value": expression});
    let rule = json!({"matches": [{"headers": [header], "path": path}], "backendRefs": backends});
    route("one", &json!([rule, {"backendRefs": backends}]))
}

/// Checks that `maille get -o wide` shows `node` as lagging on the only object of a kind.
async fn expect_lagging(cluster: &Cluster, kind: &str, node: &str) -> anyhow::Result<()> {
    let arguments = ["get", kind, "-n", NAMESPACE, "-o", "wide"];
    let output = cluster.cli(&arguments).await?;
    let expected = format!("lagging: {node}");
    ensure!(output.stdout.contains(&expected), "{output:?}");
    Ok(())
}

/// Uses a regex with more repetitions than the C core's RE2 allows, but fewer than `maille apply`
/// does.
async fn check_lagging_and_nacking_grpc_app() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let service = format!("{:#}", maille_tests::mesh::service("one", "one", "grpc"));
    let objects = [service, versioned_route(1, "/a")].join("\n---\n");
    cluster.apply(&objects).await?;
    let app_target = target("one");
    let mut app = XdsWatcher::start(
        &cluster,
        "program",
        GrpcLibrary::C,
        (&app_target, VERSION_PREFIX),
    )
    .await?;
    let node = app.agent.node();
    wait::until("the app has the route", STATUS_TIMEOUT, async || {
        ensure!(app.take_marks()?.contains(&1), "not received yet");
        Ok::<_, anyhow::Error>(())
    })
    .await?;

    app.signal(Signal::STOP)?;
    cluster.apply(&versioned_route(2, "/a")).await?;
    let is_app = |proxy: &Value| {
        let kind = proxy["kind"].as_str().unwrap_or_default();
        kind.starts_with("gRPC")
    };
    let is_lagging = |proxy: &Value| is_app(proxy) && proxy["behindSeconds"].as_u64() > Some(0);
    wait_for_proxy(&cluster, &node, "is behind", is_lagging).await?;
    expect_lagging(&cluster, "HTTPRoute", &node).await?;
    let named = format!("{node} (gRPC");
    let check = Checker::for_hosts(&cluster);
    check
        .fails("proxies-current", &[&named, "check its process"])
        .await?;
    app.signal(Signal::CONT)?;
    let current = |proxy: &Value| is_app(proxy) && proxy["behindSeconds"] == 0;
    wait_for_proxy(&cluster, &node, "is not behind any more", current).await?;

    cluster.apply(&versioned_route(3, "/a{1001}")).await?;
    let words = "invalid repetition size";
    let has_nack = |proxy: &Value| {
        let text = proxy["lastNack"].as_str().unwrap_or_default();
        is_app(proxy) && text.contains(words)
    };
    wait_for_proxy(&cluster, &node, "has refused it", has_nack).await?;
    expect_lagging(&cluster, "HTTPRoute", &node).await?;
    let rejected = [named.as_str(), "rejected RDS", words, "fix the object"];
    check.fails("proxies-accept", &rejected).await?;

    cluster.apply(&versioned_route(4, "/a{1000}")).await?;
    let is_fixed = |proxy: &Value| is_app(proxy) && proxy["lastNack"] == "";
    wait_for_proxy(&cluster, &node, "has ACKed the corrected config", is_fixed).await?;
    // The app prints the version in effect shortly after its ACK.
    let mut versions = Vec::new();
    wait::until("the fixed route is in effect", STATUS_TIMEOUT, async || {
        versions.extend(app.take_marks()?);
        ensure!(versions.last() == Some(&4), "{versions:?}");
        Ok::<_, anyhow::Error>(())
    })
    .await?;
    ensure!(!versions.contains(&3), "the rejected route took effect");
    Ok(())
}

/// Without a quorum nothing is renewed, so all certificates expire after the shortest lifetime.
/// `expired_certificates` runs this concurrently with its own waits for expiry.
pub(crate) async fn check_expired_certificates_are_reported() -> anyhow::Result<()> {
    let mut cluster =
        Cluster::bootstrap_with(3, |config| config["leafLifetime"] = json!(LEAF_LIFETIME)).await?;
    let mut sidecars = Vec::new();
    for (name, kind) in [
        ("native", SidecarKind::Native),
        ("envoy", SidecarKind::Envoy),
        ("grpc", SidecarKind::Grpc),
    ] {
        let plan = SidecarSpec::server(NAMESPACE, name, "http", ports::free()).with_kind(kind);
        sidecars.push(Sidecar::start(&cluster, plan).await?);
    }
    // An agent is ready before it has registered, and has no stream without an application.
    wait::until(
        "the survivor knows all",
        Duration::from_secs(30),
        async || {
            let listed = cluster
                .admin(0)
                .await?
                .proxies(ProxiesRequest::default())
                .await?;
            let listed = listed.into_inner().proxies;
            let is_listed = |sidecar: &Sidecar| listed.iter().any(|it| it.node == sidecar.node());
            ensure!(sidecars.iter().all(is_listed), "{listed:?}");
            Ok(())
        },
    )
    .await?;
    for index in [1, 2] {
        cluster.kill(index).await?;
    }
    let check = Checker::for_hosts(&cluster);
    check
        .fails("certificates-renew", &["has not been renewed"])
        .await?;
    let nodes: Vec<String> = sidecars.iter().map(Sidecar::node).collect();
    let mut words: Vec<&str> = nodes.iter().map(String::as_str).collect();
    words.push("give the workload a new join token");
    check.fails("certificates-valid", &words).await.map(drop)
}
