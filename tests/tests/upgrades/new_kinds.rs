//! An upgraded mesh accepts new kinds and fields, but only once every controller supports them.

use anyhow::{Context, ensure};
use maille_tests::binaries::{Binaries, Release};
use maille_tests::gateway::{
    GATEWAY, TestAuthority, gateway_spec, http_route, listener, parent, prefix_rule, secret_grant,
};
use maille_tests::issuer::UNUSED_JWKS;
use maille_tests::mesh::{HOST, NAMESPACE, object, object_in, route, service};
use serde_json::json;

use crate::{finalize, released_cluster, replace};

#[tokio::test(flavor = "multi_thread")]
async fn the_kinds_of_level_2_wait_for_the_last_controller() -> anyhow::Result<()> {
    let mut cluster = released_cluster(Release::V0_1_0).await?;
    let app = service("app", "app", "http").to_string();
    cluster.apply(&app).await?;
    for index in [0, 1] {
        replace(&mut cluster, index, Binaries::get()).await?;
    }
    // Only an upgraded leader knows the new kinds, and can name the controller that does not.
    if cluster.ready().await? == 2 {
        let output = cluster.cli(&["members", "transfer", "c1"]).await?;
        ensure!(output.code == Some(0), "{output:?}");
        cluster.ready().await?;
    }
    let (policies, gateways) = (policy_manifests(), gateway_manifests()?);
    for (_, manifest) in policies.iter().chain(&gateways) {
        let error = cluster.apply(manifest).await.err();
        let error = error.with_context(|| format!("accepted too early: {manifest}"))?;
        let message = format!("{error:#}");
        let has_reason = message.contains("upgrade c3");
        ensure!(has_reason, "{manifest}: {message}");
    }

    replace(&mut cluster, 2, Binaries::get()).await?;
    finalize(&mut cluster).await?;
    for (kind, manifest) in policies.into_iter().chain(gateways) {
        cluster.apply(&manifest).await.context(kind)?;
        let listed = cluster.cli(&["get", kind, "-A", "-o", "json"]).await?;
        ensure!(listed.stdout.contains(kind), "{kind}: {listed:?}");
    }
    Ok(())
}

/// Returns the kind and the manifest of an object for each policy of feature level 2.
fn policy_manifests() -> Vec<(&'static str, String)> {
    let target = json!({"kind": "Service", "name": "app"});
    let issuer = json!({"issuer": "shop", "audiences": ["app"], "jwks": UNUSED_JWKS});
    let specs = [
        (
            "FaultPolicy",
            json!({"targetRef": target, "reset": {"percent": 5}}),
        ),
        (
            "RateLimitPolicy",
            json!({"targetRef": target, "total": {"requests": 10}}),
        ),
        (
            "JWTPolicy",
            json!({"targetRef": target, "issuers": [issuer]}),
        ),
        (
            "ExternalService",
            json!({"hosts": ["api.test"], "ports": [{"port": 80, "appProtocol": "http"}]}),
        ),
        (
            "BackendTLSPolicy",
            json!({
                "targetRefs": [{"group": "maille.dev", "kind": "ExternalService", "name": "new"}],
                "validation": {"hostname": "api.test", "wellKnownCACertificates": "System"},
            }),
        ),
        (
            "AuthorizationPolicy",
            json!({"action": "Deny", "rules": [{"to": [{"hosts": ["admin.test"]}]}]}),
        ),
    ];
    let retry = json!([{"retry": {"attempts": 2}, "backendRefs": [{"name": "app", "port": 80}]}]);
    let egress = json!({"egress": {"mode": "Audit"}});
    let mut manifests = specs
        .map(|(kind, spec)| (kind, object(kind, "new", &spec)))
        .to_vec();
    manifests.push(("HTTPRoute", route("app", &retry)));
    let settings = object_in("maille-system", "MeshSettings", "default", &egress);
    manifests.push(("MeshSettings", settings));
    manifests
}

/// Returns the same for the kinds of ingress gateways, each after those that it refers to.
fn gateway_manifests() -> anyhow::Result<Vec<(&'static str, String)>> {
    let authority = TestAuthority::new("public root")?;
    let class = json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "GatewayClass",
        "metadata": {"name": "new"}, "spec": {"controllerName": "maille.dev/gateway"},
    });
    let mut gateway = gateway_spec(&[listener("http", "HTTP", 80)]);
    gateway["allowedListeners"] = json!({"namespaces": {"from": "Same"}});
    let set = json!({"parentRef": parent(), "listeners": [listener("more", "HTTP", 8080)]});
    let parameters = json!({"trustedHops": 1});
    Ok(vec![
        ("GatewayClass", class.to_string()),
        ("Secret", authority.issue(HOST)?.secret(NAMESPACE, "new")),
        ("ConfigMap", authority.config_map(NAMESPACE, "new")),
        ("ReferenceGrant", secret_grant("team")),
        (
            "GatewayParameters",
            object("GatewayParameters", "new", &parameters),
        ),
        ("Gateway", object("Gateway", GATEWAY, &gateway)),
        ("ListenerSet", object("ListenerSet", "new", &set)),
        ("HTTPRoute", http_route("new", &[prefix_rule("/", "app")])),
    ])
}
