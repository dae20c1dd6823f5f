//! A gateway sends the checks of another namespace's route to an authorizer outside the mesh.

use maille_tests::authorizer::Authorizer;
use maille_tests::gateway::{EdgeClient, GATEWAY, gateway_spec, listener, prefix_rule};
use maille_tests::mesh::service;
use maille_tests::ports;
use maille_tests::sidecar::{Sidecar, SidecarSpec};

use super::*;

#[test]
fn checks_reach_an_external_authorizer_over_tls() {
    run_in_netns(check_authorizer());
}

async fn check_authorizer() -> anyhow::Result<()> {
    set_up_network().await?;
    dns::serve((RESOLVER, 53).into(), &RECORDS).await?;
    let mesh = Mesh::start("http", &["one"]).await?;
    let authorizer = Authorizer::start().await?;
    let addresses = [(LISTED, 443).into(), authorizer.address];
    let roots = tls::terminate(addresses, "DNS:api.test", None).await?;

    let client = EdgeClient::http(ports::free());
    let mut http = listener("http", "HTTP", client.address.port());
    http["allowedRoutes"] = json!({"namespaces": {"from": "All"}});
    let parent = json!({"name": GATEWAY, "namespace": "ingress"});
    let route = json!({"parentRefs": [parent], "rules": [prefix_rule("/", "one")]});
    let external = json!({"hosts": ["api.test"], "ports": [{"port": 443, "appProtocol": "http"}]});
    let tls = json!({
        "targetRefs": [{"group": "maille.dev", "kind": "ExternalService", "name": "sso"}],
        "validation": {"hostname": "api.test", "wellKnownCACertificates": "System"},
        "options": {"maille.dev/ca-certificates": roots},
    });
    let policy = json!({
        "targetRef": {"kind": "HTTPRoute", "name": "web"}, "http": {"checkPath": "/auth"},
        "backendRef": {"group": "maille.dev", "kind": "ExternalService", "name": "sso", "port": 443},
    });
    let objects = [
        object_in("ingress", "Gateway", GATEWAY, &gateway_spec(&[http])),
        service("one", "one", "http").to_string(),
        object("HTTPRoute", "web", &route),
        object("ExternalService", "sso", &external),
        object("BackendTLSPolicy", "sso", &tls),
        object("ExternalAuthPolicy", "sso", &policy),
    ];
    mesh.apply(&objects.join("\n---\n")).await?;
    let _gateway = Sidecar::start(&mesh.cluster, SidecarSpec::gateway("ingress", GATEWAY)).await?;
    client.await_status("GET / cookie=session=ann", 200).await?;
    authorizer.expect(&[("host", "api.test"), ("path", "/auth")])?;
    client
        .await_status("GET / cookie=session=bob", 403)
        .await
        .map(drop)
}
