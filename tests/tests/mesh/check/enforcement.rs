//! Policies that connected proxies cannot enforce are reported with those proxies' names.

use anyhow::ensure;
use maille_tests::binaries::GrpcLibrary;
use maille_tests::check::Checker;
use maille_tests::cluster::Cluster;
use maille_tests::grpc_apps::{self, GrpcCall, GrpcServer, call_until, target};
use maille_tests::issuer::UNUSED_JWKS;
use maille_tests::mesh::{NAMESPACE, object};
use maille_tests::ports;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use serde_json::json;

/// Runs a command on a manifest, and returns its warnings.
async fn warnings(cluster: &Cluster, command: &[&str], manifest: &str) -> anyhow::Result<String> {
    let output = cluster.cli_with_file(command, manifest).await?;
    ensure!(output.code == Some(0), "{output:?}");
    Ok(output.stderr)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_proxyless_server_ignores_a_rate_limit_and_denies_for_a_jwt_policy() -> anyhow::Result<()>
{
    let cluster = Cluster::bootstrap(1).await?;
    let plan = SidecarSpec::client(NAMESPACE, "caller").with_kind(SidecarKind::Grpc);
    let client = Sidecar::start(&cluster, plan).await?;
    let plan = grpc_apps::plan("program", SidecarKind::Grpc);
    let _server = GrpcServer::start(&cluster, plan, GrpcLibrary::Go).await?;
    let call = GrpcCall::xds(GrpcLibrary::Go, &client, &target("program"));
    call_until(&call, "succeeds", |counts| counts.ok == 1).await?;
    let check = Checker::for_hosts(&cluster);
    check.passes("proxies-enforce").await?;

    let limit = json!({"targetRef": {"name": "program"}, "total": {"requests": 100_000}});
    let limit = object("RateLimitPolicy", "limit", &limit);
    let text = warnings(&cluster, &["apply", "--wait=30s"], &limit).await?;
    let unlimited = "(shop/program) cannot limit rates, so they serve";
    ensure!(text.contains(unlimited), "{text}");
    let counts = call.execute().await?;
    ensure!(counts.ok == 1, "{counts:?}");
    check.warns("proxies-enforce", &[unlimited]).await?;

    // The policy is harmless until its Service selects the server.
    let issuer = json!({"issuer": "shop", "audiences": ["app"], "jwks": UNUSED_JWKS});
    let jwt = json!({"targetRef": {"name": "later"}, "issuers": [issuer]});
    let later = |app| grpc_apps::service("later", ("app", app));
    let manifests = [later("other"), object("JWTPolicy", "jwt", &jwt)].join("\n---\n");
    let denied = "(shop/program) cannot verify tokens";
    let text = warnings(&cluster, &["apply"], &manifests).await?;
    ensure!(!text.contains(denied), "{text}");
    for command in [&["diff"][..], &["apply", "--dry-run"], &["apply"]] {
        let text = warnings(&cluster, command, &later("program")).await?;
        ensure!(
            text.contains("JWTPolicy shop/jwt") && text.contains(denied),
            "{command:?}: {text}"
        );
    }
    call_until(&call, "is denied", |counts| {
        counts.failed_with("PERMISSION_DENIED")
    })
    .await?;
    let get = ["get", "jwtpolicy", "jwt", "-n", NAMESPACE, "-oyaml"];
    let status = cluster.cli(&get).await?.stdout;
    ensure!(
        status.contains("ProxiesDenyTraffic") && status.contains("shop/program"),
        "{status}"
    );
    check.fails("proxies-enforce", &[denied]).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rule_with_the_wrong_port_and_an_expired_root_are_named() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let plan = SidecarSpec::server(NAMESPACE, "app", "http", ports::free());
    let _server = Sidecar::start(&cluster, plan).await?;
    let check = Checker::for_hosts(&cluster);
    let port = json!({"name": "main", "port": 8080, "targetPort": 80, "appProtocol": "http"});
    let service = json!({"selector": {"app": "app"}, "ports": [port]});
    cluster.apply(&object("Service", "app", &service)).await?;
    let deny = |port: u16| {
        let rules = json!([{"to": [{"ports": [port]}]}]);
        let spec = json!({"targetRef": {"name": "app"}, "action": "Deny", "rules": rules});
        object("AuthorizationPolicy", "deny", &spec)
    };
    cluster.apply(&deny(8080)).await?;
    check
        .warns("objects-work", &["8080 is the Service's port"])
        .await?;
    cluster.apply(&deny(80)).await?;
    check.passes("objects-work").await?;

    let mut root = rcgen::CertificateParams::new(["db.test".to_owned()])?;
    root.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let root = root
        .self_signed(&rcgen::KeyPair::generate_for(
            &rcgen::PKCS_ECDSA_P256_SHA256,
        )?)?
        .pem();
    let external = json!({"hosts": ["db.test"], "ports": [{"port": 80, "appProtocol": "http"}]});
    let tls = json!({
        "targetRefs": [{"group": "maille.dev", "kind": "ExternalService", "name": "db"}],
        "validation": {"hostname": "db.test", "wellKnownCACertificates": "System"},
        "options": {"maille.dev/ca-certificates": root},
    });
    cluster
        .apply(&object("ExternalService", "db", &external))
        .await?;
    cluster
        .apply(&object("BackendTLSPolicy", "db", &tls))
        .await?;
    check
        .fails("objects-work", &["shop/db", "expired"])
        .await
        .map(drop)
}
