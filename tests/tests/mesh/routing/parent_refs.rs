//! Route `parentRefs`: multiple parents, specific ports, and consumer routes, which apply only to
//! the clients in their own namespace.

use std::net::SocketAddr;

use anyhow::ensure;
use maille_tests::mesh::{Mesh, await_ok, object, object_in, route, send_line};
use maille_tests::ports;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use serde_json::{Value, json};

for_each_kind!(
    a_route_applies_to_each_parent_and_its_port,
    a_consumer_route_applies_only_to_its_namespace,
);

/// The namespace of the second client.
const DESK: &str = "desk";

/// Builds a rule for each (path, tag). Each rule puts its tag in a response header.
fn rules(tags: &[(&str, &str)], backend: &Value) -> Value {
    let rule = |(path, tag): &(&str, &str)| {
        let set = json!([{"name": "x-rule", "value": tag}]);
        let filters =
            json!([{"type": "ResponseHeaderModifier", "responseHeaderModifier": {"set": set}}]);
        json!({"matches": [{"path": {"value": path}}], "filters": filters, "backendRefs": [backend]})
    };
    tags.iter().map(rule).collect()
}

/// Starts a client in another namespace, with a listener for each (service, port) in `shop`.
async fn start_desk_client(
    mesh: &Mesh,
    kind: SidecarKind,
    targets: &[(&str, u16)],
) -> anyhow::Result<(Sidecar, Vec<SocketAddr>)> {
    let sidecar = Sidecar::start(
        &mesh.cluster,
        SidecarSpec::client(DESK, "desk").with_kind(kind),
    )
    .await?;
    let listeners: Vec<SocketAddr> = targets.iter().map(|_| ports::free()).collect();
    let upstreams = targets.iter().zip(&listeners).map(|((service, port), listen)| {
        json!({"listen": listen, "service": {"name": service, "namespace": "shop", "port": port}})
    });
    let upstreams: Vec<Value> = upstreams.collect();
    let spec = json!({"serviceAccount": "desk", "upstreams": upstreams});
    let index = mesh
        .cluster
        .apply(&object_in(DESK, "Workload", "desk", &spec))
        .await?;
    sidecar.wait_for_ack(&mesh.cluster, index).await?;
    Ok((sidecar, listeners))
}

/// Returns a Service with two ports for the server `one`.
fn service(name: &str) -> String {
    let port = |name: &str, port: u16| json!({"name": name, "port": port, "targetPort": 80, "appProtocol": "http"});
    let spec = json!({"selector": {"app": "one"}, "ports": [port("main", 80), port("more", 81)]});
    object("Service", name, &spec)
}

/// Sends a request and checks the status and the rule's tag.
async fn expect(listen: SocketAddr, path: &str, status: u16, tag: &str) -> anyhow::Result<()> {
    let response = send_line(listen, &format!("GET {path}")).await?;
    ensure!(
        (response.status, response.header("x-rule").as_str()) == (status, tag),
        "{path}: got {} `{}`, expected {status} `{tag}`",
        response.status,
        response.header("x-rule")
    );
    Ok(())
}

async fn a_route_applies_to_each_parent_and_its_port(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mesh = Mesh::start_with_kinds(kinds, "http", &["one"]).await?;
    let services = ["web", "other", "bare"].map(service).join("\n---\n");
    mesh.apply(&services).await?;
    let targets = [("web", 80), ("web", 81), ("other", 80), ("bare", 81)];
    let (client, listeners) = start_desk_client(&mesh, kinds[0], &targets).await?;
    for listen in &listeners {
        await_ok(*listen).await?;
    }
    let [web, web_more, other, bare] = listeners[..] else {
        unreachable!("there are four listeners")
    };
    let backend = json!({"name": "web", "port": 80});
    let parent = |name: &str, port: Option<u16>| match port {
        Some(port) => json!({"kind": "Service", "name": name, "port": port}),
        None => json!({"kind": "Service", "name": name}),
    };
    let several = json!({
        "parentRefs": [parent("web", Some(81)), parent("other", None)],
        "rules": rules(&[("/", "several")], &backend),
    });
    // The routes of a port are merged. The longer prefix wins, and the route name breaks ties.
    let all_ports = json!({
        "parentRefs": [parent("web", None)],
        "rules": rules(&[("/whole", "whole"), ("/", "equal")], &backend),
    });
    let index = mesh
        .cluster
        .apply(&object("HTTPRoute", "a-several", &several))
        .await?;
    client.wait_for_ack(&mesh.cluster, index).await?;
    expect(web, "/", 200, "").await?;
    expect(web_more, "/", 200, "several").await?;
    expect(other, "/", 200, "several").await?;
    expect(bare, "/", 200, "").await?;
    let index = mesh
        .cluster
        .apply(&object("HTTPRoute", "b-whole", &all_ports))
        .await?;
    client.wait_for_ack(&mesh.cluster, index).await?;
    expect(web, "/", 200, "equal").await?;
    expect(web, "/whole", 200, "whole").await?;
    expect(web_more, "/", 200, "several").await?;
    expect(web_more, "/whole/x", 200, "whole").await?;
    expect(other, "/whole", 200, "several").await
}

async fn a_consumer_route_applies_only_to_its_namespace(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["one"]).await?;
    let shop = mesh.add_service("web", "one").await?;
    let (client, listeners) = start_desk_client(&mesh, kinds[0], &[("web", 80)]).await?;
    let desk = listeners[0];
    await_ok(desk).await?;
    let consumer = json!({
        "parentRefs": [{"kind": "Service", "name": "web", "namespace": "shop", "port": 80}],
        "rules": rules(&[("/only", "consumer")], &json!({"name": "web", "namespace": "shop", "port": 80})),
    });
    let index = mesh
        .cluster
        .apply(&object_in(DESK, "HTTPRoute", "web", &consumer))
        .await?;
    client.wait_for_ack(&mesh.cluster, index).await?;
    mesh.await_acked(index).await?;
    expect(desk, "/only", 200, "consumer").await?;
    expect(desk, "/", 404, "").await?;
    expect(shop, "/only", 200, "").await?;
    // A producer route is not merged with the consumer route, so the other namespace sees no
    // change.
    let producer = route(
        "web",
        &rules(&[("/", "producer")], &json!({"name": "web", "port": 80})),
    );
    let index = mesh.cluster.apply(&producer).await?;
    client.wait_for_ack(&mesh.cluster, index).await?;
    mesh.await_acked(index).await?;
    expect(shop, "/only", 200, "producer").await?;
    expect(desk, "/only", 200, "consumer").await?;
    expect(desk, "/", 404, "").await?;
    let output = mesh
        .cluster
        .cli(&["get", "httproutes", "-n", DESK, "-o", "wide"])
        .await?;
    ensure!(
        output
            .stdout
            .contains("shop/web:80: Accepted, ResolvedRefs")
            && output.stdout.contains("synced"),
        "{output:?}"
    );
    // Once the consumer route is deleted, the producer route applies there too.
    let deleted = mesh
        .cluster
        .cli(&["delete", "httproute", "web", "-n", DESK, "--wait=20s"])
        .await?;
    ensure!(deleted.stderr.contains("acknowledged by"), "{deleted:?}");
    expect(desk, "/", 200, "producer").await
}
