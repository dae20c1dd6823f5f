//! Policies of `maille-system` that select namespaces, against real requests and `maille why`.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::issuer::inline_issuer_and_token;
use maille_tests::mesh::{Mesh, NAMESPACE, object, object_in, send_line};
use maille_tests::sidecar::SidecarKind;
use maille_tests::wait;
use serde_json::{Value, json};

for_each_kind!(an_allow_only_adds_access_and_no_namespace_overrides_a_deny);

/// Envoy acknowledges a listener before it serves with it.
const TIMEOUT: Duration = Duration::from_secs(20);
const PATHS: [&str; 3] = ["/", "/metrics", "/admin"];

fn mesh_wide(name: &str, action: &str, selector: &Value, path: &str) -> String {
    let rules = json!([{"from": [{"namespaces": [NAMESPACE]}], "to": [{"paths": [path]}]}]);
    let spec = json!({"namespaceSelector": selector, "action": action, "rules": rules});
    object_in("maille-system", "AuthorizationPolicy", name, &spec)
}

fn namespace(tier: &str) -> String {
    let metadata = json!({"name": NAMESPACE, "labels": {"tier": tier}});
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}).to_string()
}

/// Applies objects, and checks the status of each of the [`PATHS`] and its prediction.
async fn check(
    mesh: &Mesh,
    listen: SocketAddr,
    yaml: &str,
    expected: [u16; 3],
) -> anyhow::Result<()> {
    mesh.apply(yaml).await?;
    for (path, status) in PATHS.into_iter().zip(expected) {
        wait::until(
            &format!("{path} gets {status} after {yaml}"),
            TIMEOUT,
            async || {
                let response = send_line(listen, &format!("GET {path}")).await?;
                ensure!(response.status == status, "{response:?}");
                Ok(())
            },
        )
        .await?;
        let url = format!("http://api.{NAMESPACE}{path}");
        let outcome = if status == 200 { "allow" } else { "deny" };
        let why = [
            "why", "-n", NAMESPACE, "--from", "caller", "--expect", outcome, &url,
        ];
        let output = mesh.cluster.cli(&why).await?;
        ensure!(output.code == Some(0), "{output:?}");
    }
    Ok(())
}

async fn an_allow_only_adds_access_and_no_namespace_overrides_a_deny(
    kinds: [SidecarKind; 2],
) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["api"]).await?;
    let listen = mesh.add_service("api", "api").await?;
    let own = |fallback: bool, paths: Value| {
        let spec = json!({"fallback": fallback, "rules": [{"to": [{"paths": paths}]}]});
        object("AuthorizationPolicy", "own", &spec)
    };
    let production = json!({"matchLabels": {"tier": "production"}});
    let (issuer, _) = inline_issuer_and_token()?;
    let jwt = json!({"targetRef": {"name": "api"}, "issuers": [issuer]});
    let audited = json!({"audit": true, "rules": [{"to": [{"paths": ["/"]}]}]});
    let steps = [
        (
            mesh_wide("scrape", "Allow", &json!({}), "/metrics"),
            [200, 200, 200],
        ),
        (object("AuthorizationPolicy", "trial", &audited), [200; 3]),
        (own(true, json!(["/"])), [200, 200, 403]),
        (own(false, json!(["/admin"])), [403, 200, 200]),
        (
            mesh_wide("no-admin", "Deny", &production, "/admin"),
            [403, 200, 200],
        ),
        (namespace("production"), [403, 200, 403]),
        (
            mesh_wide(
                "scrape",
                "Allow",
                &json!({"matchLabels": {"tier": "test"}}),
                "/metrics",
            ),
            [403, 403, 403],
        ),
        (namespace("test"), [403, 200, 200]),
        (object("JWTPolicy", "api", &jwt), [401, 401, 401]),
    ];
    for (yaml, expected) in steps {
        check(&mesh, listen, &yaml, expected).await?;
    }
    let described = mesh
        .cluster
        .cli(&["describe", "service", "api", "-n", NAMESPACE])
        .await?;
    ensure!(
        described.stdout.contains("maille-system/scrape"),
        "{described:?}"
    );
    Ok(())
}
