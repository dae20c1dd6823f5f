//! Traffic through an egress gateway, counted at the servers and at the gateway.

mod generated;

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::gateway::{TestAuthority, gateway_spec, listener};
use maille_tests::mesh::{Mesh, NAMESPACE, object_in};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{dns, tls, wait};
use serde_json::{Value, json};

use super::addresses::curl;
use super::{RESOLVER, TIMEOUT, redirect_client, set_up_network};
use crate::shared_host::run_in_netns;
use crate::traffic::user::User;

/// The namespace and the name of the Gateway.
const EXIT: &str = "exit";
const PRIMARY: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 11);
const REPLICA: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 12);
const METADATA: Ipv4Addr = Ipv4Addr::new(169, 254, 169, 254);

/// Builds the Gateway, which admits these namespaces.
fn gateway(namespaces: &Value) -> String {
    let mut egress = listener("egress", "maille.dev/egress", 4743);
    egress["allowedRoutes"] = json!({"namespaces": namespaces});
    object_in(EXIT, "Gateway", EXIT, &gateway_spec(&[egress]))
}

/// Builds an ExternalService whose ports 80, 443 and 5432 have HTTP, TLS and TCP.
fn service(namespace: &str, hosts: &[&str]) -> String {
    let ports = [("http", 80), ("tls", 443), ("tcp", 5432)];
    let ports = ports.map(|(name, port)| json!({"name": name, "port": port, "appProtocol": name}));
    let spec =
        json!({"hosts": hosts, "ports": ports, "gateway": {"namespace": EXIT, "name": EXIT}});
    object_in(namespace, "ExternalService", "db", &spec)
}

fn policy(name: &str, action: &str, rules: &Value) -> String {
    let target = json!({"kind": "Gateway", "name": EXIT});
    let spec = json!({"targetRef": target, "action": action, "rules": rules});
    object_in(EXIT, "AuthorizationPolicy", name, &spec)
}

/// Serves all three ports at an address, under its last byte as the name.
async fn start_servers(ip: Ipv4Addr) -> anyhow::Result<[Application; 2]> {
    let name = ip.octets()[3].to_string();
    let plain = SocketAddr::from((ip, 80));
    let http = Application::start_at(&name, plain).await?;
    tls::terminate([(ip, 443).into(), plain], "DNS:db.test", None).await?;
    Ok([http, Application::start_at(&name, (ip, 5432).into()).await?])
}

async fn start_gateway(mesh: &Mesh, name: &str) -> anyhow::Result<Sidecar> {
    let spec = SidecarSpec::gateway(EXIT, EXIT);
    let mut proxy = Sidecar::prepare(&mesh.cluster, spec, |config| {
        config["workload"]["name"] = json!(name);
    })
    .await?;
    proxy.restart().await?;
    proxy.ready().await?;
    Ok(proxy)
}

/// Returns the response of `db.test` at an address, for each of its ports.
async fn call_every_port(ip: Ipv4Addr) -> anyhow::Result<Vec<String>> {
    let mut responses = Vec::new();
    for url in [
        "http://db.test/",
        "https://db.test/",
        "http://db.test:5432/",
    ] {
        responses.push(curl(&format!("{url} --connect-to ::{ip}:")).await?);
    }
    Ok(responses)
}

async fn await_statuses(expected: [&str; 3]) -> anyhow::Result<()> {
    wait::until(
        &format!("the statuses are {expected:?}"),
        TIMEOUT,
        async || {
            let responses = call_every_port(PRIMARY).await?;
            let statuses = Vec::from_iter(responses.iter().map(|it| &it[it.len() - 3..]));
            ensure!(statuses == expected, "{responses:?}");
            Ok(())
        },
    )
    .await
}

#[test]
fn traffic_leaves_only_through_the_gateway_which_knows_the_client() {
    run_in_netns(async {
        set_up_network().await?;
        let records = [("db.test", PRIMARY), ("db.test", REPLICA)];
        dns::serve((RESOLVER, 53).into(), &records).await?;
        let servers = [start_servers(PRIMARY).await?, start_servers(REPLICA).await?];
        let received = || {
            servers
                .iter()
                .flatten()
                .map(Application::requests)
                .sum::<u64>()
        };
        let mut mesh = Mesh::start("http", &[]).await?;
        redirect_client(&mesh).await?;

        // The egress mode is `Allow`, so only the reference keeps the traffic in.
        let db = service(NAMESPACE, &["db.test"]);
        let output = mesh
            .cluster
            .cli_with_file(&["apply", "--wait"], &db)
            .await?;
        ensure!(output.stderr.contains("no Gateway exit/exit"), "{output:?}");
        ensure!(output.stderr.contains("--outbound-networks"), "{output:?}");
        await_statuses(["503", "000", "000"]).await?;
        mesh.cluster
            .apply(&gateway(&json!({"from": "Same"})))
            .await?;
        let mut first = start_gateway(&mesh, "first").await?;
        await_statuses(["403", "000", "000"]).await?;
        ensure!(received() == 0, "a request has bypassed the gateway");

        mesh.cluster
            .apply(&gateway(&json!({"from": "All"})))
            .await?;
        await_statuses(["200"; 3]).await?;
        for ip in [PRIMARY, REPLICA, PRIMARY] {
            let responses = call_every_port(ip).await?;
            let server = format!(r#""server":"{}""#, ip.octets()[3]);
            ensure!(responses[2].contains(&server), "{responses:?}");
            let has_leaked = responses[0].contains("spiffe") || responses[0].contains("maille");
            ensure!(!has_leaked, "{responses:?}");
        }
        check_counts(&mesh, &first).await?;

        // A replica takes over, also while the controller is down. Without one, nothing leaves.
        let mut second = start_gateway(&mesh, "second").await?;
        wait::until("the second replica gets traffic", TIMEOUT, async || {
            call_every_port(PRIMARY).await?;
            let metrics = second.metrics().await?;
            let ports = [80, 443, 5432].map(|port| format!("db.external:{port}"));
            ensure!(ports.iter().all(|it| metrics.contains(it)), "it has none");
            Ok(())
        })
        .await?;
        mesh.cluster.kill(0).await?;
        first
            .process
            .take()
            .context("no proxy")?
            .stop(TIMEOUT)
            .await?;
        for _ in 0..10 {
            let responses = call_every_port(PRIMARY).await?;
            ensure!(
                responses.iter().all(|it| it.ends_with("200")),
                "{responses:?}"
            );
        }
        second
            .process
            .take()
            .context("no proxy")?
            .stop(TIMEOUT)
            .await?;
        let before = received();
        await_statuses(["503", "000", "000"]).await?;
        ensure!(received() == before, "a request has bypassed the gateway");
        Ok(())
    });
}

#[test]
fn a_namespace_cannot_rename_a_port_past_a_policy_and_diff_sees_the_flows() {
    run_in_netns(async {
        set_up_network().await?;
        dns::serve((RESOLVER, 53).into(), &[("db.test", PRIMARY)]).await?;
        let _servers = start_servers(PRIMARY).await?;
        let mesh = Mesh::start("http", &[]).await?;
        redirect_client(&mesh).await?;
        let db = service(NAMESPACE, &["db.test"]);
        mesh.apply(&[gateway(&json!({"from": "All"})), db.clone()].join("\n---\n"))
            .await?;
        let _proxy = start_gateway(&mesh, "first").await?;
        await_statuses(["200"; 3]).await?;

        let only_database = policy("database", "Allow", &json!([{"to": [{"ports": [5432]}]}]));
        wait::until_slow("`diff` predicts the denials", TIMEOUT, async || {
            call_every_port(PRIMARY).await?;
            let output = mesh
                .cluster
                .cli_with_file(&["diff"], &only_database)
                .await?;
            ensure!(output.stdout.contains("db.test"), "{output:?}");
            Ok(())
        })
        .await?;
        mesh.apply(&only_database).await?;
        await_statuses(["403", "000", "200"]).await?;
        let mut renamed: Value = serde_json::from_str(&db)?;
        renamed["spec"]["ports"][2]["targetPort"] = json!(80);
        mesh.apply(&renamed.to_string()).await?;
        await_statuses(["403", "000", "000"]).await
    });
}

/// Checks that the gateway counts by identity, and that the statistics name the host.
async fn check_counts(mesh: &Mesh, gateway: &Sidecar) -> anyhow::Result<()> {
    let metrics = gateway.metrics().await?;
    let peer = format!(r#"peer="{}""#, mesh.caller.identity());
    for (family, port) in [
        ("requests", 80),
        ("connections", 443),
        ("connections", 5432),
    ] {
        let is_counted = metrics.lines().any(|line| {
            line.starts_with(&format!("maille_{family}_total"))
                && line.contains(&format!(r#"service="shop/db.external:{port}""#))
                && line.contains(&peer)
        });
        ensure!(is_counted, "no {family} for port {port}: {metrics}");
    }
    let admin = User::new(&mesh.cluster, mesh.cluster.credentials.directory());
    wait::until_slow("`edges` names the host", TIMEOUT, async || {
        let edges = admin.run("edges").await?.stdout;
        ensure!(
            edges.contains("db.test") && !edges.contains("first"),
            "{edges}"
        );
        Ok(())
    })
    .await
}

#[test]
fn only_the_gateway_has_the_client_key_and_it_reaches_no_metadata_service() {
    run_in_netns(async {
        set_up_network().await?;
        super::run(&format!("ip address add {METADATA}/32 dev lo")).await?;
        let records = [("db.test", PRIMARY), ("cloud.test", METADATA)];
        dns::serve((RESOLVER, 53).into(), &records).await?;
        let metadata = start_servers(METADATA).await?;
        let _server = Application::start_at("db", (PRIMARY, 8000).into()).await?;
        let clients = TestAuthority::new("clients")?;
        let addresses = [80, 8000].map(|port| SocketAddr::from((PRIMARY, port)));
        let root = tls::terminate(addresses, "DNS:db.test", Some(&clients.pem())).await?;
        let mesh = Mesh::start("http", &[]).await?;
        redirect_client(&mesh).await?;

        let target = json!({"group": "maille.dev", "kind": "ExternalService", "name": "db", "sectionName": "http"});
        let tls = json!({
            "targetRefs": [target],
            "validation": {"hostname": "db.test", "wellKnownCACertificates": "System"},
            "options": {"maille.dev/ca-certificates": root, "maille.dev/client-certificate": "client"},
        });
        let secret = clients.issue("caller.test")?.secret(NAMESPACE, "client");
        let mut secret: Value = serde_json::from_str(&secret)?;
        secret["metadata"]["labels"] = json!({"maille.dev/client-certificate": "true"});
        let objects = [
            gateway(&json!({"from": "All"})),
            service(NAMESPACE, &["db.test", "cloud.test"]),
            secret.to_string(),
            object_in(NAMESPACE, "BackendTLSPolicy", "db", &tls),
        ];
        mesh.apply(&objects.join("\n---\n")).await?;
        let proxy = start_gateway(&mesh, "first").await?;
        wait::until(
            "the gateway presents the certificate",
            TIMEOUT,
            async || {
                let body = curl(&format!("http://db.test/ --connect-to ::{PRIMARY}:")).await?;
                ensure!(body.ends_with("status 200"), "{body}");
                Ok(())
            },
        )
        .await?;
        let has_key = |proxy: &Sidecar| {
            let config = proxy.config_path();
            let config: Value = serde_json::from_slice(&std::fs::read(config)?)?;
            let directory = config["dataDir"].as_str().context("no dataDir")?;
            anyhow::Ok(std::path::Path::new(directory).join("client-keys").exists())
        };
        wait::until("the gateway stores the key", TIMEOUT, async || {
            ensure!(has_key(&proxy)?, "it has none");
            Ok(())
        })
        .await?;
        ensure!(!has_key(&mesh.caller)?, "the sidecar has the key");

        for url in ["https://cloud.test/", "http://cloud.test:5432/"] {
            let body = curl(&format!("{url} --connect-to ::{METADATA}:")).await?;
            ensure!(body == "status 000", "{url}: {body}");
        }
        ensure!(metadata.iter().all(|server| server.requests() == 0));
        Ok(())
    });
}
