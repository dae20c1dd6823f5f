//! `maille diff` predicts the effect of a change, and a staged rollout sends it to a few clients
//! first. If one of them NACKs it, the others never receive it.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Output;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::{Binaries, GrpcLibrary};
use maille_tests::check::Checker;
use maille_tests::client;
use maille_tests::cluster::Cluster;
use maille_tests::fleet::Fleet;
use maille_tests::grpc_apps::{XdsWatcher, target};
use maille_tests::mesh::{Mesh, NAMESPACE, object, route, service};
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::wait;
use serde_json::{Value, json};
use tokio::process::Command;

use crate::clients::csds::client_config;

/// Time for a push and its ACK on a busy machine.
const PUSH_TIMEOUT: Duration = Duration::from_secs(20);
const LISTENER: &str = "out/rolled.shop:80";

/// Runs `maille <arguments> --filename <document>`.
async fn maille(cluster: &Cluster, arguments: &[&str], document: &str) -> anyhow::Result<Output> {
    let file = cluster.path().join("change.yaml");
    std::fs::write(&file, document)?;
    let mut command = Command::new(Binaries::get().cli());
    command.arg("--admin").arg(cluster.path().join("admin"));
    command.args(arguments).arg("--filename").arg(file);
    Ok(command.kill_on_drop(true).output().await?)
}

/// Returns a route that matches a request header and sets it on the response. Proxyless gRPC apps
/// receive only the match.
fn tagged_route(tag: &str) -> String {
    let matches = json!([{"headers": [{"name": "x-mark", "value": tag}]}]);
    let modifier = json!({"set": [{"name": "x-mark", "value": tag}]});
    let filters = json!([{"type": "ResponseHeaderModifier", "responseHeaderModifier": modifier}]);
    let backends = json!([{"name": "rolled", "port": 80}]);
    route(
        "rolled",
        &json!([{"matches": matches, "filters": filters, "backendRefs": backends}]),
    )
}

async fn start_cluster(size: usize) -> anyhow::Result<Cluster> {
    let cluster = Cluster::bootstrap(size).await?;
    let other = format!("{:#}", service("other", "other", "http"));
    let rolled = format!("{:#}", service("rolled", "rolled", "http"));
    cluster
        .apply(&[rolled, other, tagged_route("old")].join("\n---\n"))
        .await?;
    Ok(cluster)
}

/// Returns the (type, name) pairs that a diff predicts for each node.
fn predicted_resources(
    report: &Value,
) -> anyhow::Result<BTreeMap<String, BTreeSet<(String, String)>>> {
    let resources = report["resources"].as_array().context("resources")?;
    let clients = report["clients"].as_array().context("clients")?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let to_entry = |client: &Value| {
        let indexes = client["resources"].as_array().into_iter().flatten();
        let indexes = indexes.filter_map(|index| usize::try_from(index.as_u64()?).ok());
        let named = indexes.map(|index| {
            let resource = &resources[index];
            (text(&resource["typeUrl"]), text(&resource["name"]))
        });
        (text(&client["node"]), named.collect())
    };
    Ok(clients.iter().map(to_entry).collect())
}

/// Returns the type, name and version of each resource that a client has.
async fn client_resources(cluster: &Cluster, node: &str) -> anyhow::Result<BTreeSet<[String; 3]>> {
    let entries = client_config(cluster, node).await?;
    let fields = |item: &Value| {
        ["typeUrl", "name", "version"]
            .map(|field| item[field].as_str().unwrap_or_default().to_owned())
    };
    Ok(entries.iter().map(fields).collect())
}

/// Returns the resource bytes sent to each node, once every controller has responded.
async fn resource_bytes(cluster: &Cluster) -> anyhow::Result<BTreeMap<String, u64>> {
    let proxies = wait::until("every controller responds", PUSH_TIMEOUT, async || {
        let mut admin = cluster.any_admin().await?;
        let request = xds_api::maille::v1::ProxiesRequest::default();
        let response = admin.proxies(request).await?.into_inner();
        let silent = &response.silent_controllers;
        ensure!(silent.is_empty(), "{silent:?} did not respond");
        Ok::<_, anyhow::Error>(response.proxies)
    });
    let mut totals = BTreeMap::new();
    for proxy in proxies.await? {
        *totals.entry(proxy.node).or_default() += proxy.resource_bytes;
    }
    Ok(totals)
}

/// Waits until a proxyless gRPC app has its endpoints, which it subscribes to last.
async fn wait_for_endpoints(cluster: &Cluster, app: &Sidecar) -> anyhow::Result<()> {
    wait::until_slow("the app has endpoints", PUSH_TIMEOUT, async || {
        let resources = client_resources(cluster, &app.node()).await?;
        let are_endpoints = |[kind, _, version]: &[String; 3]| {
            kind.ends_with(".ClusterLoadAssignment") && !version.is_empty()
        };
        ensure!(resources.iter().any(are_endpoints), "{resources:?}");
        Ok::<_, anyhow::Error>(())
    })
    .await
}

/// Uses simulated native clients at three controllers, a native sidecar, an Envoy and a gRPC app.
#[tokio::test(flavor = "multi_thread")]
async fn a_diff_predicts_the_pushes_to_native_envoy_and_grpc_clients() -> anyhow::Result<()> {
    let cluster = start_cluster(3).await?;
    let fleet = Fleet::start(&cluster, NAMESPACE, 6, LISTENER, "").await?;
    let unaffected = Fleet::start(&cluster, "apart", 3, "out/other.shop:80", "").await?;
    let plan = SidecarSpec::client(NAMESPACE, "envoy").with_kind(SidecarKind::Envoy);
    let envoy = Sidecar::start(&cluster, plan).await?;
    let native = Sidecar::start(&cluster, SidecarSpec::client("apart", "native")).await?;
    let app_target = target("rolled");
    let app =
        XdsWatcher::start(&cluster, "program", GrpcLibrary::C, (&app_target, "x-mark")).await?;
    wait_for_endpoints(&cluster, &app.agent).await?;
    let index = cluster
        .apply(&object(
            "Workload",
            "x",
            &json!({"addresses": ["192.0.2.1"]}),
        ))
        .await?;
    for sidecar in [&envoy, &native, &app.agent] {
        sidecar.wait_for_ack(&cluster, index).await?;
    }
    for number in 0..fleet.count() {
        fleet.take_updates(number);
    }

    let document = tagged_route("new");
    let diff = maille(&cluster, &["diff", "--output", "json"], &document).await?;
    ensure!(diff.status.success(), "{diff:?}");
    let report: Value = serde_json::from_slice(&diff.stdout)?;
    let expected = predicted_resources(&report)?;
    let before = resource_bytes(&cluster).await?;
    let mut resources_before = BTreeMap::new();
    for node in [envoy.node(), app.agent.node()] {
        resources_before.insert(node.clone(), client_resources(&cluster, &node).await?);
    }
    let is_quiet = (0..fleet.count()).all(|number| fleet.take_updates(number).is_empty());
    ensure!(is_quiet, "the diff caused a push");

    let output = maille(&cluster, &["apply", "--wait=30s"], &document).await?;
    ensure!(output.status.success(), "{output:?}");
    let after = resource_bytes(&cluster).await?;
    let pushed = |node: &&String| after.get(*node) > before.get(*node);
    let pushed: BTreeSet<&String> = after.keys().filter(pushed).collect();
    ensure!(
        pushed == expected.keys().collect(),
        "pushed to {pushed:?}, but the diff predicted {:?}",
        expected.keys()
    );
    for number in 0..fleet.count() {
        let received = fleet.take_updates(number).into_iter();
        let received = received
            .map(|item| (item.kind.as_str().to_owned(), item.name))
            .collect();
        let predicted = expected
            .get(&fleet.node(number))
            .context("the diff omits the node")?;
        ensure!(
            *predicted == received,
            "predicted {predicted:?}, received {received:?}"
        );
    }
    ensure!((0..unaffected.count()).all(|number| unaffected.take_updates(number).is_empty()));
    ensure!(expected.contains_key("shop/envoy") && !expected.contains_key("apart/native"));
    for (node, before) in &resources_before {
        let resources_now = client_resources(&cluster, node).await?;
        let new = resources_now.difference(before);
        let new = new.map(|[kind, name, _]| (kind.clone(), name.clone()));
        let new: BTreeSet<_> = new.collect();
        let predicted = expected.get(node).context("the diff omits the node")?;
        ensure!(
            *predicted == new,
            "predicted {predicted:?}, received {new:?} at {node}"
        );
    }

    // The human-readable output.
    let diff = maille(&cluster, &["diff"], &tagged_route("newer")).await?;
    let text = String::from_utf8_lossy(&diff.stdout).into_owned();
    ensure!(
        text.starts_with("8 proxies would receive 3 resources") && text.lines().count() <= 2,
        "{text}"
    );
    let diff = maille(&cluster, &["diff", "--xds"], &tagged_route("newer")).await?;
    let text = String::from_utf8_lossy(&diff.stdout).into_owned();
    let has = |part: &str| text.contains(part);
    ensure!(
        has(
            "~ RouteConfiguration shop/rolled:80 (native) to shop/fleet-0, shop/fleet-1, shop/fleet-2, 3 more"
        ) && has("~ RouteConfiguration shop/rolled:80 (grpc) to shop/program")
            && has("-        value: new")
            && has("+        value: newer")
            && has("8 proxies would receive 3 resources"),
        "{text}"
    );
    let unchanged = maille(&cluster, &["diff"], &tagged_route("new")).await?;
    let text = String::from_utf8_lossy(&unchanged.stdout).into_owned();
    ensure!(text == "no proxy would receive an update\n", "{text}");
    let invalid = maille(
        &cluster,
        &["diff"],
        &tagged_route("new").replace("rolled", "lost"),
    )
    .await?;
    ensure!(invalid.status.code() == Some(4), "{invalid:?}");
    Ok(())
}

/// Returns how many clients received a resource containing `text`, and the total resources
/// received.
fn count_received(fleet: &Fleet, text: &str) -> (usize, usize) {
    let mut count = (0, 0);
    for number in 0..fleet.count() {
        let received = fleet.take_updates(number);
        count.0 += usize::from(received.iter().any(|item| item.contains(text)));
        count.1 += received.len();
    }
    count
}

#[tokio::test(flavor = "multi_thread")]
async fn a_nack_rolls_back_the_rollout_at_its_first_stage() -> anyhow::Result<()> {
    let cluster = start_cluster(1).await?;
    let fleet = Fleet::start(&cluster, NAMESPACE, 10, LISTENER, "bad").await?;
    let staged = ["apply", "--staged", "10%,50%,100%"];

    let and_wait = [&staged[..], &["--wait=30s"]].concat();
    let output = maille(&cluster, &and_wait, &tagged_route("good")).await?;
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(
        output.status.success()
            && message.contains("stage 10%: 1 of 10 affected proxies")
            && message.contains("stage 50%: 5 of 10 affected proxies"),
        "{message}"
    );
    // Each client receives the change once, in whichever stage.
    let (good, sent) = count_received(&fleet, "good");
    ensure!((good, sent) == (10, 10), "{good} clients, {sent} resources");

    // Warnings are printed first, so a rollout that fails has them too.
    let skipped = "{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}}";
    let bad = format!("{}\n---\n{skipped}", tagged_route("bad"));
    let failed = maille(&cluster, &staged, &bad).await?;
    let message = String::from_utf8_lossy(&failed.stderr).into_owned();
    ensure!(
        failed.status.code() == Some(1)
            && message.starts_with("warning: ")
            && message.contains("rejected the change: ")
            && message.contains("rejected by the test client")
            && message.contains("was rolled back"),
        "{message}"
    );
    // The client that NACKed receives the previous version again.
    let (mut bad, mut restored) = (0, 0);
    wait::until("the change is rolled back", PUSH_TIMEOUT, async || {
        for number in 0..fleet.count() {
            let received = fleet.take_updates(number);
            bad += received.iter().filter(|item| item.contains("bad")).count();
            restored += received.iter().filter(|item| item.contains("good")).count();
        }
        wait::ensure(restored == 1, format!("{bad} bad, {restored} restored"))
    })
    .await?;
    ensure!(bad == 1, "{bad} clients received the rejected change");
    let none = cluster.cli(&["rollout"]).await?;
    ensure!(none.stderr.contains("no rollout in progress"), "{none:?}");
    Ok(())
}

/// By default, Envoy rejects a regex whose program has more than 100 instructions.
#[tokio::test(flavor = "multi_thread")]
async fn a_change_that_one_envoy_nacks_never_reaches_the_other() -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(
        [SidecarKind::Envoy, SidecarKind::Envoy],
        "http",
        &["rolled"],
    )
    .await?;
    mesh.add_service("rolled", "rolled").await?;
    mesh.apply(&tagged_route("old")).await?;
    let long = json!([{"path": {"type": "RegularExpression", "value": "/(a|bc){200}"}}]);
    let backends = json!([{"name": "rolled", "port": 80}]);
    let rules = json!([{"matches": long, "backendRefs": backends}]);
    let staged = ["apply", "--staged", "10%,100%"];
    let failed = maille(&mesh.cluster, &staged, &route("rolled", &rules)).await?;
    let message = String::from_utf8_lossy(&failed.stderr).into_owned();
    ensure!(
        failed.status.code() == Some(1)
            && message.contains("stage 10%: 1 of 2 affected proxies")
            && message.contains("program size"),
        "{message}"
    );
    let mut rejected = 0;
    for sidecar in [&mesh.caller, &mesh.servers["rolled"].sidecar] {
        let stats = client::get(sidecar.envoy_admin, "/stats?filter=rds.*update_rejected").await?;
        let counts = stats.body.lines().filter_map(|line| line.rsplit_once(": "));
        let counts: u64 = counts
            .filter_map(|(_, number)| number.parse::<u64>().ok())
            .sum();
        rejected += usize::from(counts > 0);
    }
    ensure!(rejected == 1, "{rejected} Envoys received the change");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_rollout_is_reported_and_can_be_finished_or_aborted() -> anyhow::Result<()> {
    let cluster = start_cluster(1).await?;
    let fleet = Fleet::start(&cluster, NAMESPACE, 4, LISTENER, "").await?;
    let writer = maille_tests::cluster::new_writer_id;
    let stage = async |tag: &str, client: String| {
        let request = xds_api::maille::v1::StageRequest {
            documents: vec![xds_api::maille::v1::Document {
                file: "change.yaml".to_owned(),
                text: tagged_route(tag),
            }],
            share: 50,
            client,
            sequence: 1,
            ..Default::default()
        };
        let stage = cluster.any_admin().await?.stage(request).await?;
        Ok::<_, anyhow::Error>(stage.into_inner())
    };
    let client = writer();
    let first = stage("left", client.clone()).await?;
    let first_stage = first.stage.context("a stage")?;
    ensure!(
        (first_stage.concerned, first_stage.reached) == (4, 2),
        "{first_stage:?}"
    );
    // A retried request gets the same response.
    let again = stage("left", client).await?;
    ensure!(
        (again.id, again.index) == (first.id, first.index),
        "{again:?}"
    );
    let listed = cluster.cli(&["rollout"]).await?;
    ensure!(
        listed.stdout.contains("50%") && listed.stdout.contains("HTTPRoute shop/rolled"),
        "{listed:?}"
    );
    let words = ["at 50%", "maille rollout"];
    Checker::for_hosts(&cluster)
        .warns("rollout", &words)
        .await?;
    let other = maille(&cluster, &["apply"], &tagged_route("other")).await?;
    let message = String::from_utf8_lossy(&other.stderr).into_owned();
    ensure!(
        !other.status.success() && message.contains("rollout"),
        "{message}"
    );

    let aborted = cluster.cli(&["rollout", "abort", "--wait=20s"]).await?;
    ensure!(aborted.stderr.contains("was rolled back"), "{aborted:?}");
    let (reached, _) = count_received(&fleet, "left");
    ensure!(reached == 2, "{reached} clients received the change");
    stage("finished", writer()).await?;
    let finished = cluster.cli(&["rollout", "finish", "--wait=20s"]).await?;
    ensure!(finished.stderr.contains("acknowledged by"), "{finished:?}");
    let (finished_clients, sent) = count_received(&fleet, "finished");
    ensure!(
        (finished_clients, sent) == (4, 4),
        "{finished_clients} clients, {sent} resources"
    );
    Ok(())
}
