//! Every policy kind, applied to a mesh with sidecars of 0.1.0. Nothing is denied without a warning
//! beforehand.

use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::binaries::{Binaries, Release};
use maille_tests::check::Checker;
use maille_tests::cluster::Cluster;
use maille_tests::issuer::UNUSED_JWKS;
use maille_tests::mesh::{self, Mesh, object, object_in, route};
use maille_tests::sidecar::SidecarKind;
use maille_tests::wait;
use serde_json::json;

use crate::{finalize, released_cluster, replace_all};

/// For a sidecar's restart or a change to take effect.
const TIMEOUT: Duration = Duration::from_secs(30);
const OLD: &str = "sidecars of release 0.1.0 (";

/// What the old sidecars do with a policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Enforced,
    /// The warning names this workload.
    Ignored(&'static str),
    /// The warning names this workload, and requests to the Service get this status.
    Denied(&'static str, u16),
}

/// Starts a caller and the server `app` with sidecars of 0.1.0.
async fn start(cluster: Cluster) -> anyhow::Result<(Mesh, std::net::SocketAddr)> {
    let mut mesh = Mesh::start_on(cluster, [SidecarKind::Native; 2], "http", &["app"]).await?;
    let old = Binaries::released(Release::V0_1_0).proxy();
    let server = mesh.servers.get_mut("app").context("the server")?;
    for sidecar in [&mut mesh.caller, &mut server.sidecar] {
        sidecar.restart_as(&old).await?;
        sidecar.ready().await?;
    }
    let listen = mesh.add_service("app", "app").await?;
    Ok((mesh, listen))
}

/// Previews, applies and deletes the objects.
async fn check(
    (mesh, listen): &(Mesh, std::net::SocketAddr),
    objects: &[String],
    effect: Effect,
) -> anyhow::Result<()> {
    let yaml = objects.join("\n---\n");
    let (named, status) = match effect {
        Effect::Enforced => (None, 200),
        Effect::Ignored(workload) => (Some(workload), 200),
        Effect::Denied(workload, status) => (Some(workload), status),
    };
    for command in [&["diff"][..], &["apply", "--wait=30s"]] {
        let output = mesh.cluster.cli_with_file(command, &yaml).await?;
        let warning = output.stderr.lines().find(|line| line.contains(OLD));
        let is_named = warning
            .zip(named)
            .is_some_and(|(line, name)| line.contains(name));
        let is_expected = is_named || (warning.is_none() && named.is_none());
        ensure!(output.code == Some(0) && is_expected, "{yaml}: {output:?}");
    }
    for _ in 0..10 {
        let response = mesh::send_line(*listen, "GET /").await?;
        ensure!(response.status == status, "{yaml}: {response:?}");
    }
    let checker = Checker::for_hosts(&mesh.cluster);
    match effect {
        Effect::Enforced => checker.passes("proxies-enforce").await?,
        Effect::Ignored(workload) => checker.warns("proxies-enforce", &[workload]).await?,
        Effect::Denied(workload, _) => checker.fails("proxies-enforce", &[workload]).await?,
    };
    let get = mesh
        .cluster
        .cli_with_file(&["get", "-ojson"], &yaml)
        .await?;
    ensure!(get.stdout.contains(OLD) == named.is_some(), "{get:?}");

    let deleted = mesh
        .cluster
        .cli_with_file(&["delete", "--wait=30s"], &yaml)
        .await?;
    ensure!(deleted.code == Some(0), "{deleted:?}");
    mesh::await_ok(*listen).await
}

fn rate_limit() -> String {
    let spec = json!({"targetRef": {"name": "app"}, "total": {"requests": 100_000}});
    object("RateLimitPolicy", "limit", &spec)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_policy_denies_traffic_without_a_warning() -> anyhow::Result<()> {
    use Effect::{Denied, Enforced, Ignored};
    let mesh = start(Cluster::bootstrap(1).await?).await?;
    let target = json!({"name": "app"});
    let policy = |kind: &str, spec| object(kind, "policy", &spec);
    let authorization = |action: &str, rule| {
        policy(
            "AuthorizationPolicy",
            json!({"targetRef": target, "action": action, "rules": [rule]}),
        )
    };
    let issuer = json!({"issuer": "shop", "audiences": ["app"], "jwks": UNUSED_JWKS});
    let exempt = json!([{"paths": ["/"]}]);
    let jwt = json!({"targetRef": target, "issuers": [issuer], "exempt": exempt});
    let abort = json!({"percent": 100, "httpStatus": 418});
    let external = json!({"hosts": ["api.test"], "ports": [{"port": 80, "appProtocol": "http"}]});
    let external = object("ExternalService", "api", &external);
    let api = json!({"group": "maille.dev", "kind": "ExternalService", "name": "api"});
    let validation = json!({"hostname": "api.test", "wellKnownCACertificates": "System"});
    let tls = policy(
        "BackendTLSPolicy",
        json!({"targetRefs": [api], "validation": validation}),
    );
    let mut backend = api.clone();
    backend["port"] = json!(80);
    let egress = json!({"egress": {"mode": "Deny"}});
    let egress = object_in("maille-system", "MeshSettings", "default", &egress);
    let retry = json!([{"retry": {"attempts": 2}, "backendRefs": [{"name": "app", "port": 80}]}]);
    let cases = [
        (
            vec![policy(
                "TrafficPolicy",
                json!({"targetRef": target, "timeout": "9s"}),
            )],
            Enforced,
        ),
        (vec![route("app", &retry)], Enforced),
        (
            vec![authorization(
                "Allow",
                json!({"from": [{"namespaces": ["shop"]}]}),
            )],
            Enforced,
        ),
        (
            vec![authorization(
                "Allow",
                json!({"to": [{"notPaths": ["/admin"]}]}),
            )],
            Denied("shop/app", 403),
        ),
        (
            vec![authorization(
                "Deny",
                json!({"from": [{"networks": ["192.0.2.0/24"]}]}),
            )],
            Denied("shop/app", 403),
        ),
        (vec![policy("JWTPolicy", jwt)], Denied("shop/app", 403)),
        (vec![rate_limit()], Ignored("shop/app")),
        (
            vec![policy(
                "FaultPolicy",
                json!({"targetRef": target, "abort": abort}),
            )],
            Ignored("shop/caller"),
        ),
        (vec![external.clone()], Enforced),
        (vec![external.clone(), tls], Ignored("shop/caller")),
        (
            vec![
                external.clone(),
                route("app", &json!([{"backendRefs": [backend]}])),
            ],
            Denied("shop/caller", 503),
        ),
        // Only the listed destination is denied; traffic within the mesh continues.
        (vec![external, egress], Denied("shop/caller", 200)),
    ];
    for (objects, effect) in cases {
        check(&mesh, &objects, effect).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limit_stops_denying_when_the_upgrade_is_finalized() -> anyhow::Result<()> {
    let mut cluster = released_cluster(Release::V0_2_0).await?;
    replace_all(&mut cluster, Binaries::get()).await?;
    let mut started = start(cluster).await?;
    check(&started, &[rate_limit()], Effect::Denied("shop/app", 403)).await?;

    let (mesh, listen) = &mut started;
    mesh.apply(&rate_limit()).await?;
    finalize(&mut mesh.cluster).await?;
    wait::until("the old sidecar serves", TIMEOUT, async || {
        let response = mesh::send_line(*listen, "GET /").await?;
        ensure!(response.status == 200, "{response:?}");
        Ok(())
    })
    .await
}
