//! Who lags, refuses or is away is named by `proxies` and `check`, whatever kind of client it is.

use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::Grpc;
use maille_tests::check::Checker;
use maille_tests::cluster::Cluster;
use maille_tests::fleet::Fleet;
use maille_tests::mesh::{Mesh, NAMESPACE, object, route};
use maille_tests::ports;
use maille_tests::sidecar::{Kind, Plan, Sidecar};
use maille_tests::wait;
use rustix::process::Signal;
use serde_json::{Value, json};

use maille_tests::grpc_apps::{Watcher, target};

/// A push, a NACK, a lost stream.
const SEEN_LIMIT: Duration = Duration::from_secs(30);
/// The shortest life of a certificate.
const LEAF: &str = "1m";

/// Returns the entries of one node in `maille proxies`.
async fn standing(cluster: &Cluster, node: &str) -> anyhow::Result<Vec<Value>> {
    let listed = cluster.cli(&["proxies", "--output", "json"]).await?;
    let all: Vec<Value> = serde_json::from_str(&listed.out).context("proxies")?;
    Ok(all.into_iter().filter(|one| one["node"] == node).collect())
}

/// Waits until `maille proxies` says so of one of a node's streams.
pub(crate) async fn until(
    cluster: &Cluster,
    node: &str,
    what: &str,
    is: impl Fn(&Value) -> bool,
) -> anyhow::Result<()> {
    wait::patiently(&format!("{node} {what}"), SEEN_LIMIT, async || {
        let own = standing(cluster, node).await?;
        ensure!(own.iter().any(&is), "{own:?}");
        Ok::<_, anyhow::Error>(())
    })
    .await
}

/// Two of them wait until somebody has been behind for 30 s: they do it at the same time, each in a mesh of its own.
#[tokio::test(flavor = "multi_thread")]
async fn lagging_rejecting_or_absent_native_envoy_and_grpc_clients_are_named() -> anyhow::Result<()>
{
    let sidecar = async |kind: Kind| {
        let outcome = who_is_behind_and_who_is_away_is_named(kind).await;
        outcome.with_context(|| format!("{kind:?}"))
    };
    tokio::try_join!(
        sidecar(Kind::Native),
        sidecar(Kind::Envoy),
        a_grpc_program_that_is_behind_or_refuses_is_named(),
    )?;
    Ok(())
}

async fn who_is_behind_and_who_is_away_is_named(kind: Kind) -> anyhow::Result<()> {
    let mut mesh = Mesh::of([Kind::Native, kind], "http", &["one"]).await?;
    mesh.service("one", "one").await?;
    let fine = mesh.cluster.cli(&["check"]).await?;
    // Every controller has told its time.
    let clocks = format!("{} controller clock", mesh.cluster.controllers.len());
    ensure!(
        fine.code == Some(0) && fine.out.contains(&clocks),
        "{fine:?}"
    );

    let Mesh {
        cluster, servers, ..
    } = &mut mesh;
    let sidecar = &mut servers.get_mut("one").context("it was started")?.sidecar;
    let program = match kind {
        Kind::Native => &mut sidecar.process,
        _ => &mut sidecar.envoy,
    };
    let running = program.as_ref().context("it runs")?;
    running.signal(Signal::STOP)?;
    let deny = json!({"action": "Deny", "rules": [{"from": [{"identities": ["spiffe://mesh.test/ns/shop/sa/x"]}]}]});
    cluster
        .apply(&object("AuthorizationPolicy", "x", &deny))
        .await?;
    let behind = |own: &Value| own["behindSeconds"].as_u64() > Some(0);
    until(cluster, "shop/one", "is behind", behind).await?;
    hangs_at(cluster, "AuthorizationPolicy", "shop/one").await?;
    if kind == Kind::Envoy {
        // Its agent, which goes on, keeps the connection; a native sidecar's is closed before the check calls it behind.
        let named = ["shop/one (envoy)", "check its process"];
        Checker::of(cluster)
            .fails("proxies-current", &named)
            .await?;
    }
    running.signal(Signal::CONT)?;
    // Whoever was stopped has not renewed its lease, and who is registered no more is not missed.
    let current = |own: &Value| own["controller"] != "" && own["behindSeconds"] == 0;
    until(cluster, "shop/one", "is not behind any more", current).await?;
    for gone in [program.take(), sidecar.process.take()]
        .into_iter()
        .flatten()
    {
        gone.kill().await?;
    }
    let away = |own: &Value| own["controller"] == "" && own["certificateNotAfter"] != "-";
    until(cluster, "shop/one", "is away", away).await?;
    let check = cluster.cli(&["check"]).await?;
    ensure!(
        check.code == Some(1)
            && check.out.lines().any(|line| {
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
async fn who_refuses_is_named_with_its_words() -> anyhow::Result<()> {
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
    let refused = |own: &Value| {
        let text = own["lastNack"].as_str().unwrap_or_default();
        text.contains("this client refuses it")
    };
    until(cluster, &fleet.node(0), "has refused it", refused).await?;
    let check = cluster.cli(&["check"]).await?;
    ensure!(
        check.code == Some(1)
            && check
                .out
                .contains("shop/fleet-0 (maille-proxy) rejected RDS")
            && check.out.contains("fix the object"),
        "{check:?}"
    );
    Ok(())
}

/// What stands before the digits that a program prints.
const MARK: &str = "mark-";

/// A route of the service, with a condition that holds a number, and one whose expression may be too much for some.
fn marked(number: u64, expression: &str) -> String {
    let backends = json!([{"name": "one", "port": 80}]);
    let header = json!({"name": "x-mark", "value": format!("{MARK}{number}")});
    let path = json!({"type": "RegularExpression", "value": expression});
    let marked = json!({"matches": [{"headers": [header], "path": path}], "backendRefs": backends});
    route("one", &json!([marked, {"backendRefs": backends}]))
}

/// Whether `maille get -o wide` says of the one object of a kind that it is not live at a client.
async fn hangs_at(cluster: &Cluster, kind: &str, node: &str) -> anyhow::Result<()> {
    let arguments = ["get", kind, "-n", NAMESPACE, "-o", "wide"];
    let told = cluster.cli(&arguments).await?;
    let behind = format!("lagging: {node}");
    ensure!(told.out.contains(&behind), "{told:?}");
    Ok(())
}

/// More repetitions than RE2 takes, which the C core compares with, and fewer than `maille apply` does.
async fn a_grpc_program_that_is_behind_or_refuses_is_named() -> anyhow::Result<()> {
    let cluster = Cluster::found(1).await?;
    let service = format!("{:#}", maille_tests::mesh::service("one", "one", "grpc"));
    let objects = [service, marked(1, "/a")].join("\n---\n");
    cluster.apply(&objects).await?;
    let told = target("one");
    let mut program = Watcher::start(&cluster, "program", Grpc::C, (&told, MARK)).await?;
    let node = program.agent.node();
    wait::until("the program has the route", SEEN_LIMIT, async || {
        ensure!(program.marks()?.contains(&1), "not told yet");
        Ok::<_, anyhow::Error>(())
    })
    .await?;

    program.signal(Signal::STOP)?;
    cluster.apply(&marked(2, "/a")).await?;
    let is_program = |own: &Value| {
        let kind = own["kind"].as_str().unwrap_or_default();
        kind.starts_with("gRPC")
    };
    let behind = |own: &Value| is_program(own) && own["behindSeconds"].as_u64() > Some(0);
    until(&cluster, &node, "is behind", behind).await?;
    hangs_at(&cluster, "HTTPRoute", &node).await?;
    let named = format!("{node} (gRPC");
    let check = Checker::of(&cluster);
    check
        .fails("proxies-current", &[&named, "check its process"])
        .await?;
    program.signal(Signal::CONT)?;
    let current = |own: &Value| is_program(own) && own["behindSeconds"] == 0;
    until(&cluster, &node, "is not behind any more", current).await?;

    cluster.apply(&marked(3, "/a{1001}")).await?;
    let words = "invalid repetition size";
    let refused = |own: &Value| {
        let text = own["lastNack"].as_str().unwrap_or_default();
        is_program(own) && text.contains(words)
    };
    until(&cluster, &node, "has refused it", refused).await?;
    hangs_at(&cluster, "HTTPRoute", &node).await?;
    let rejected = [named.as_str(), "rejected RDS", words, "fix the object"];
    check.fails("proxies-accept", &rejected).await?;

    cluster.apply(&marked(4, "/a{1000}")).await?;
    let mended = |own: &Value| is_program(own) && own["lastNack"] == "";
    until(&cluster, &node, "has taken the mended one", mended).await?;
    // It notes a moment after it has said so what is in force.
    let mut marks = Vec::new();
    wait::until("the mended one is in force", SEEN_LIMIT, async || {
        marks.extend(program.marks()?);
        ensure!(marks.last() == Some(&4), "{marks:?}");
        Ok::<_, anyhow::Error>(())
    })
    .await?;
    ensure!(!marks.contains(&3), "what it refused was in force");
    Ok(())
}

/// Without a quorum no certificate is renewed: after the shortest life there is, everybody's has ended. `lapsed` runs it beside what waits for the same.
pub(crate) async fn whose_certificate_has_ended_is_named() -> anyhow::Result<()> {
    let mut cluster = Cluster::found_with(3, |config| config["leafLifetime"] = json!(LEAF)).await?;
    let mut sidecars = Vec::new();
    for (name, kind) in [
        ("native", Kind::Native),
        ("envoy", Kind::Envoy),
        ("grpc", Kind::Grpc),
    ] {
        let plan = Plan::server(NAMESPACE, name, "http", ports::free()).of(kind);
        sidecars.push(Sidecar::start(&cluster, plan).await?);
    }
    for gone in [1, 2] {
        cluster.kill(gone).await?;
    }
    let check = Checker::of(&cluster);
    check
        .fails("certificates-renew", &["has not been renewed"])
        .await?;
    let nodes: Vec<String> = sidecars.iter().map(Sidecar::node).collect();
    let mut words: Vec<&str> = nodes.iter().map(String::as_str).collect();
    words.push("give the workload a new join token");
    check.fails("certificates-valid", &words).await.map(drop)
}
