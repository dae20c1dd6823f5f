//! `MeshSettings`: mesh-wide settings, as seen by sidecars, applications and DNS clients.

use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use maille_tests::client;
use maille_tests::dns::DnsClient;
use maille_tests::mesh::{Mesh, NAMESPACE, await_ok, object, policy, send_line};
use maille_tests::ports;
use maille_tests::sidecar::{Sidecar, SidecarKind, SidecarSpec};
use maille_tests::wait;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use xds_api::generated::maille::v1::ProxiesRequest;

use crate::routing::balancing::check_consistent_hashing;
use crate::routing::outlier_ejection::{count_by_server, start_pool};

fn settings(spec: &Value) -> String {
    json!({
        "apiVersion": "maille.dev/v1alpha1", "kind": "MeshSettings",
        "metadata": {"name": "default"}, "spec": spec,
    })
    .to_string()
}

/// Returns the config that a sidecar has received.
async fn config_dump(sidecar: &Sidecar) -> anyhow::Result<Value> {
    let response = client::get(sidecar.admin, "/config").await?;
    Ok(serde_json::from_str(&response.body)?)
}

/// Returns the mTLS mode of one of a sidecar's ports.
async fn mtls_mode(sidecar: &Sidecar, port: u16) -> anyhow::Result<String> {
    let inbound = &config_dump(sidecar).await?["inbound"];
    let port_config = inbound["ports"].get(port.to_string());
    let mode = port_config.unwrap_or(&inbound["default"])["mtls"].as_str();
    mode.map(str::to_owned)
        .with_context(|| format!("no mode in {inbound}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_most_specific_mtls_mode_applies_to_a_port() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &["one", "two"]).await?;
    mesh.add_server(SidecarSpec::server("else", "three", "http", ports::free()))
        .await?;
    let listen = mesh.add_service("one", "one").await?;
    let overrides = json!([
        {"namespace": "else", "mode": "Permissive"},
        {"namespace": NAMESPACE, "matchLabels": {"app": "two"}, "mode": "Permissive"},
        {"namespace": NAMESPACE, "ports": [81], "mode": "Permissive"},
        {"namespace": NAMESPACE, "matchLabels": {"app": "two"}, "ports": [82], "mode": "Strict"},
    ]);
    // Each case is (settings, server, port, expected mode).
    let strict = json!({"mtls": {"mode": "Strict", "overrides": overrides}});
    let loose = json!({"mtls": {"mode": "Permissive", "overrides": [{"namespace": "else", "mode": "Strict"}]}});
    let cases = [
        (&strict, "one", 80, "strict"),
        (&strict, "one", 81, "permissive"),
        (&strict, "two", 80, "permissive"),
        (&strict, "two", 82, "strict"),
        (&strict, "three", 80, "permissive"),
        (&loose, "one", 80, "permissive"),
        (&loose, "three", 80, "strict"),
    ];
    let mut failures = Vec::new();
    for (spec, name, port, expected) in cases {
        mesh.apply(&settings(spec)).await?;
        let actual = mtls_mode(&mesh.servers[name].sidecar, port).await?;
        if actual != expected {
            failures.push(format!(
                "{name}:{port}: {actual}, expected {expected}, by {spec}"
            ));
        }
        // mTLS traffic works in every mode.
        await_ok(listen).await?;
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn virtual_ips_use_the_configured_ranges_and_dns_ttl() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &["one"]).await?;
    let range = json!({"v4": "241.7.9.0/24", "v6": "fd00:7::/112"});
    mesh.apply(&settings(
        &json!({"vipRange": range, "dns": {"ttl": "42s"}}),
    ))
    .await?;
    mesh.add_services("http", &[("named", "one")]).await?;
    let resolver = DnsClient::new(mesh.caller.dns).await?;
    let (v4, ttl) = resolver.v4("named.shop.mesh").await?;
    ensure!(
        v4.to_string().starts_with("241.7.9.") && ttl == 42,
        "{v4} for {ttl} s"
    );
    let (v6, ttl) = resolver.v6("named.shop.mesh").await?;
    ensure!(
        v6.to_string().starts_with("fd00:7::") && ttl == 42,
        "{v6} for {ttl} s"
    );
    mesh.apply(&settings(&json!({"vipRange": range, "dns": {"ttl": "3s"}})))
        .await?;
    let (same, ttl) = resolver.v4("named.shop.mesh").await?;
    ensure!(same == v4 && ttl == 3, "{same} for {ttl} s");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_have_the_configured_lifetime() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &[]).await?;
    mesh.apply(&settings(&json!({"identity": {"leafLifetime": "20m"}})))
        .await?;
    mesh.add_server(SidecarSpec::server(
        NAMESPACE,
        "short",
        "http",
        ports::free(),
    ))
    .await?;
    let mut admin = mesh.cluster.any_admin().await?;
    let proxies = admin.proxies(ProxiesRequest::default()).await?;
    let proxies = proxies.into_inner().proxies;
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
    let remaining = |node: &str| {
        let proxy = proxies.iter().find(|proxy| proxy.node == node);
        proxy.map(|proxy| proxy.certificate_not_after - now.as_secs().cast_signed())
    };
    let short = remaining("shop/short").context("the server is not listed")?;
    let long = remaining("shop/caller").context("the client is not listed")?;
    ensure!(
        (1_000..=1_200).contains(&short) && long > 23 * 3_600,
        "{short} s remain on the new certificate, {long} s on the old one"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn defaults_apply_unless_a_policy_overrides_them() -> anyhow::Result<()> {
    let mut mesh = start_pool([SidecarKind::Native; 2]).await?;
    let plain = mesh.add_service("plain", "pool").await?;
    let custom = mesh.add_service("own", "pool").await?;
    let mut defaults = json!({
        "balancer": {"type": "ringHash", "hashHeader": "x-user"},
        "retries": {"attempts": 1, "on": [409], "backoff": {"base": "1ms"}, "budget": {"percent": 100}},
        "connectTimeout": "3s",
        "ejection": {"consecutiveErrors": 3, "interval": "200ms", "baseTime": "60s", "maxPercent": 40},
        "limits": {"maxRequests": 3},
    });
    let policy = policy(
        "own",
        &json!({"retries": {"attempts": 0}, "timeout": "0s", "limits": {"maxRequests": 50}, "ejection": {"consecutiveErrors": 0}}),
    );
    let documents = [settings(&json!({"defaults": defaults})), policy];
    mesh.apply(&documents.join("\n---\n")).await?;

    // Load balancing: each user sticks to one server.
    check_consistent_hashing(plain).await?;
    check_consistent_hashing(custom).await?;
    let attempts = |key: &str| {
        let names = ["one", "two", "three"];
        let each = names.map(|name| mesh.application(name).attempts(key));
        each.iter().sum::<u64>()
    };
    for (listen, key, expected) in [(plain, "plain", 2), (custom, "own", 1)] {
        send_line(listen, &format!("GET / x-key={key} x-reply-status=409")).await?;
        ensure!(attempts(key) == expected, "{key}: {}", attempts(key));
    }
    for (listen, expected) in [(plain, 5), (custom, 0)] {
        let mut calls = JoinSet::new();
        for _ in 0..8 {
            calls.spawn(async move { send_line(listen, "GET / x-reply-delay=1500").await });
        }
        let mut rejected = 0;
        while let Some(call) = calls.join_next().await {
            rejected += u32::from(call??.header("maille-error") == "overloaded");
        }
        ensure!(rejected == expected, "{rejected} of 8 were rejected");
    }
    let clusters = &config_dump(&mesh.caller).await?["clusters"];
    for name in ["plain", "own"] {
        let timeout = &clusters[format!("shop/{name}:80")]["connectTimeout"];
        ensure!(timeout == "3s", "{name}: {timeout}");
    }
    // Ejection: the failing server's users move, except on the service that disables it.
    mesh.application("two").fail(true);
    let users = async |listen| {
        let mut failed = 0;
        for user in 0..40 {
            let counts = count_by_server(listen, &format!("GET / x-user=user-{user}"), 1).await?;
            failed += counts.get("500").copied().unwrap_or_default();
        }
        Ok::<_, anyhow::Error>(failed)
    };
    wait::until(
        "the failing server is ejected",
        Duration::from_secs(15),
        async || {
            let failed = users(plain).await?;
            ensure!(failed == 0, "{failed} of 40 failed");
            Ok::<_, anyhow::Error>(())
        },
    )
    .await?;
    let failed = users(custom).await?;
    ensure!(failed > 3, "{failed} of 40 failed without ejection");
    mesh.application("two").fail(false);
    // Test the timeout last, because it is too short for the checks above.
    defaults["timeout"] = json!("700ms");
    mesh.apply(&settings(&json!({"defaults": defaults})))
        .await?;
    for (listen, expected) in [(plain, 504), (custom, 200)] {
        let response = send_line(listen, "GET / x-reply-delay=1200").await?;
        ensure!(response.status == expected, "{}", response.status);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_for_one_port_wins_over_one_for_all() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &["one"]).await?;
    let listen = mesh.add_service("narrow", "one").await?;
    let port = |name: &str, port: u16| json!({"name": name, "port": port, "targetPort": "main", "appProtocol": "http"});
    let ports = json!([port("first", 80), port("second", 81)]);
    let service = json!({"selector": {"app": "one"}, "ports": ports});
    mesh.apply(&object("Service", "narrow", &service)).await?;
    let target = |port: Value| json!({"name": "narrow", "port": port});
    let wide = json!({"targetRef": {"name": "narrow"}, "timeout": "300ms"});
    let other = json!({"targetRef": target(json!(81)), "timeout": "300ms"});
    let exact = json!({"targetRef": target(json!(80)), "timeout": "5s"});
    // The policies, and the status of a request that takes one second.
    let cases = [
        (vec![("wide", &wide)], 504),
        (vec![("wide", &wide), ("exact", &exact)], 200),
        (vec![("other", &other)], 200),
    ];
    for (policies, status) in cases {
        let documents = policies
            .iter()
            .map(|(name, spec)| object("TrafficPolicy", name, spec));
        mesh.apply(&documents.collect::<Vec<_>>().join("\n---\n"))
            .await?;
        let response = send_line(listen, "GET / x-reply-delay=1000").await?;
        ensure!(
            response.status == status,
            "{policies:?}: {}",
            response.status
        );
        for (name, _) in policies {
            mesh.delete("TrafficPolicy", name).await?;
        }
    }
    Ok(())
}
