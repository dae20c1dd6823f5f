//! Client status (CSDS): the resources sent to each client and their ACK status, through the
//! standard API and the CLI.

use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::Binaries;
use maille_tests::cluster::Cluster;
use maille_tests::fleet::Fleet;
use maille_tests::mesh::{NAMESPACE, route, service};
use maille_tests::process::run;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::wait;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use xds_api::envoy::service::status::v3::client_status_discovery_service_client::ClientStatusDiscoveryServiceClient;
use xds_api::envoy::service::status::v3::{ClientConfig, ClientStatusRequest};
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;
use xds_api::envoy::r#type::matcher::v3::{NodeMatcher, StringMatcher};

const TIMEOUT: Duration = Duration::from_secs(30);
const LISTENER: &str = "out/told.shop:80";
/// The fleet NACKs resources that contain this text.
const NACK_MARKER: &str = "x-refused";

/// Returns a route that sets a response header.
fn route_with_header(header: &str) -> String {
    let modifier = json!({"set": [{"name": header, "value": "yes"}]});
    let filters = json!([{"type": "ResponseHeaderModifier", "responseHeaderModifier": modifier}]);
    let backends = json!([{"name": "told", "port": 80}]);
    route(
        "told",
        &json!([{"filters": filters, "backendRefs": backends}]),
    )
}

/// Runs `maille proxies --config <node>` and returns its JSON entries.
pub(crate) async fn client_config(cluster: &Cluster, node: &str) -> anyhow::Result<Vec<Value>> {
    let admin = cluster.path().join("admin").to_string_lossy().into_owned();
    let arguments = ["--admin", &admin, "-o", "json", "proxies", "--config", node];
    let output = run(&Binaries::get().cli(), &arguments, TIMEOUT).await?;
    ensure!(output.code == Some(0), "{node}: {output:?}");
    Ok(serde_json::from_str(&output.stdout)?)
}

/// Waits until a client has ACKed all its existing resources, including some of each of `types`.
async fn wait_for_acks(
    cluster: &Cluster,
    node: &str,
    types: &[&str],
) -> anyhow::Result<Vec<Value>> {
    wait::until_slow("everything is ACKed", TIMEOUT, async || {
        let mut entries = client_config(cluster, node).await?;
        entries.retain(|entry| entry["status"] != "DOES_NOT_EXIST");
        let acked = |entry: &Value| {
            let is_complete = entry["resource"].is_object()
                && entry["version"]
                    .as_str()
                    .is_some_and(|text| text.len() == 32);
            entry["status"] == "ACKED" && entry["error"] == "" && is_complete
        };
        let has_type = |kind: &&str| {
            let is_of_type = |entry: &Value| {
                entry["typeUrl"]
                    .as_str()
                    .is_some_and(|url| url.ends_with(kind))
            };
            entries.iter().any(is_of_type)
        };
        ensure!(
            entries.iter().all(acked) && types.iter().all(has_type),
            "{entries:?}"
        );
        Ok::<_, anyhow::Error>(entries)
    })
    .await
}

fn is_route(entry: &Value) -> bool {
    entry["typeUrl"]
        .as_str()
        .is_some_and(|url| url.ends_with(".RouteConfiguration"))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_acks_and_nacks_of_native_and_envoy_clients_are_reported() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(3).await?;
    let manifest = format!("{:#}", service("told", "told", "http"));
    cluster
        .apply(&[manifest, route_with_header("x-good")].join("\n---\n"))
        .await?;
    let fleet = Fleet::start(&cluster, NAMESPACE, 3, LISTENER, NACK_MARKER).await?;
    let plan = SidecarSpec::client(NAMESPACE, "native").with_kind(SidecarKind::Native);
    let native = Sidecar::start(&cluster, plan).await?;
    let plan = SidecarSpec::client(NAMESPACE, "envoy").with_kind(SidecarKind::Envoy);
    let envoy = Sidecar::start(&cluster, plan).await?;

    let types = [
        ".Listener",
        ".Cluster",
        ".ClusterLoadAssignment",
        ".RouteConfiguration",
    ];
    for number in 0..fleet.count() {
        wait_for_acks(&cluster, &fleet.node(number), &types).await?;
    }
    let native_entries = wait_for_acks(&cluster, "shop/native", &[]).await?;
    ensure!(
        !native_entries.is_empty(),
        "the native sidecar has no resources"
    );
    wait_for_acks(&cluster, "shop/envoy", &types).await?;

    let index = cluster.apply(&route_with_header(NACK_MARKER)).await?;
    native.wait_for_ack(&cluster, index).await?;
    envoy.wait_for_ack(&cluster, index).await?;
    wait_for_acks(&cluster, "shop/envoy", &types).await?;
    for number in 0..fleet.count() {
        wait::until_slow("the NACK is reported", TIMEOUT, async || {
            let entries = client_config(&cluster, &fleet.node(number)).await?;
            let routes: Vec<&Value> = entries.iter().filter(|entry| is_route(entry)).collect();
            let is_nacked = |entry: &&Value| {
                let has_message = entry["error"] == "rejected by the test client";
                entry["status"] == "NACKED"
                    && has_message
                    && entry["resource"].to_string().contains(NACK_MARKER)
            };
            ensure!(
                !routes.is_empty() && routes.iter().all(is_nacked),
                "{entries:?}"
            );
            let rest = entries.iter().filter(|entry| !is_route(entry));
            ensure!(
                rest.clone().all(|entry| entry["status"] == "ACKED"),
                "{entries:?}"
            );
            Ok::<_, anyhow::Error>(())
        })
        .await?;
    }
    cluster.apply(&route_with_header("x-mended")).await?;
    wait_for_acks(&cluster, &fleet.node(0), &types).await?;
    Ok(())
}

/// Issues a viewer certificate for a namespace, and returns its directory.
pub(crate) async fn issue_viewer_certificate(
    cluster: &Cluster,
    namespace: &str,
) -> anyhow::Result<String> {
    let text = |name: &str| cluster.path().join(name).to_string_lossy().into_owned();
    let endpoint = cluster.controllers[0].address("admin").to_string();
    let (secrets, directory) = (text("secrets"), text(namespace));
    let arguments = [
        "admin-certificate",
        "--secrets",
        &secrets,
        "--admin-dir",
        &directory,
        "--admin-name",
        namespace,
        "--endpoint",
        &endpoint,
        "--role",
        "viewer",
        "--namespace",
        namespace,
    ];
    let output = run(&Binaries::get().controller(), &arguments, TIMEOUT).await?;
    ensure!(output.code == Some(0), "{output:?}");
    Ok(directory)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_viewer_sees_only_the_clients_in_its_namespaces() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let manifest = format!("{:#}", service("told", "told", "http"));
    cluster
        .apply(&[manifest, route_with_header("x-good")].join("\n---\n"))
        .await?;
    let fleet = Fleet::start(&cluster, NAMESPACE, 1, LISTENER, "").await?;
    let node = fleet.node(0);
    for (namespace, code) in [(NAMESPACE, 0), ("other", 3)] {
        let admin = issue_viewer_certificate(&cluster, namespace).await?;
        let arguments = ["--admin", &admin, "proxies", "--config", &node];
        let output = run(&Binaries::get().cli(), &arguments, TIMEOUT).await?;
        ensure!(output.code == Some(code), "{namespace}: {output:?}");
        let is_visible = output.stdout.contains("ACKED") && output.stdout.contains(LISTENER);
        ensure!(is_visible == (code == 0), "{namespace}: {output:?}");
    }
    let socket = cluster.controllers[0].data_dir().join("admin.sock");
    let socket = socket.to_str().context("the path is not UTF-8")?;
    let arguments = ["--socket", socket, "proxies", "--config", &node];
    let output = run(&Binaries::get().cli(), &arguments, TIMEOUT).await?;
    ensure!(
        output.code == Some(0) && output.stdout.contains("ACKED"),
        "{output:?}"
    );
    Ok(())
}

/// Builds a status request for one node.
fn request_for(node: &str) -> ClientStatusRequest {
    let matcher = StringMatcher {
        match_pattern: Some(MatchPattern::Exact(node.to_owned())),
        ..StringMatcher::default()
    };
    ClientStatusRequest {
        node_matchers: vec![NodeMatcher {
            node_id: Some(matcher),
            ..NodeMatcher::default()
        }],
        ..ClientStatusRequest::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_request_on_a_status_stream_gets_the_current_state() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let manifest = format!("{:#}", service("told", "told", "http"));
    cluster
        .apply(&[manifest, route_with_header("x-good")].join("\n---\n"))
        .await?;
    let fleet = Fleet::start(&cluster, NAMESPACE, 2, LISTENER, NACK_MARKER).await?;
    let address = cluster.controllers[0].address("admin");
    let channel = cluster.credentials.channel(address).await?;
    let mut client = ClientStatusDiscoveryServiceClient::new(channel);
    let (sender, receiver) = mpsc::channel(1);
    let responses = client.stream_client_status(ReceiverStream::new(receiver));
    let mut responses = responses.await?.into_inner();
    let mut query = async |request: ClientStatusRequest| -> anyhow::Result<Vec<ClientConfig>> {
        sender.send(request).await?;
        let response = tokio::time::timeout(TIMEOUT, responses.message()).await??;
        Ok(response.context("the stream is closed")?.config)
    };
    let ids = |configs: &[ClientConfig]| -> Vec<String> {
        let nodes = configs.iter().filter_map(|entry| entry.node.as_ref());
        nodes.map(|node| node.id.clone()).collect()
    };
    let mut entries = ids(&query(ClientStatusRequest::default()).await?);
    entries.sort();
    ensure!(entries == [fleet.node(0), fleet.node(1)], "{entries:?}");
    let entry = fleet.node(1);
    let before = query(request_for(&entry)).await?;
    ensure!(ids(&before) == [entry.clone()], "{before:?}");

    // The same stream reports later changes.
    cluster.apply(&route_with_header(NACK_MARKER)).await?;
    wait::until("the NACK is reported", TIMEOUT, async || {
        let configs = query(request_for(&entry)).await?;
        let mut entries = configs.iter().flat_map(|entry| &entry.generic_xds_configs);
        let is_nacked = entries.any(|entry| {
            let state = entry.error_state.as_ref();
            state.is_some_and(|state| state.details == "rejected by the test client")
        });
        ensure!(is_nacked, "{configs:?}");
        Ok::<_, anyhow::Error>(())
    })
    .await?;

    // An unsupported request closes the stream with the reason.
    let mut caseless = request_for(&entry);
    if let Some(id) = &mut caseless.node_matchers[0].node_id {
        id.ignore_case = true;
    }
    let error = query(caseless)
        .await
        .err()
        .context("the request was accepted")?;
    let status = error
        .downcast_ref::<tonic::Status>()
        .context("the error is not a status")?;
    ensure!(
        status.code() == Code::InvalidArgument && status.message().contains("ignore_case"),
        "{status:?}"
    );
    Ok(())
}
