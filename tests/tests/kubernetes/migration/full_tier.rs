//! Linkerd itself does not run. The cluster has its annotations and objects, under CRDs without a
//! schema, and the pods start without a sidecar.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use maille_tests::check::Checker;
use maille_tests::kubernetes::{Crds, Kubernetes, connect_from, find_process, server};
use maille_tests::{guide, wait};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const SHOP: &str = "shop";
const OBJECTS: &str = include_str!("linkerd.yaml");
const SERVICES: [&str; 3] = ["web", "api", "ledger"];
/// The client outside the mesh.
const NODE: &str = "node";
/// A port of `api` that has no Server.
const ADMIN_PORT: u16 = 9090;
/// A port of `api` that bypasses the proxy.
const SKIPPED_PORT: u16 = 9100;
const TIMEOUT: Duration = Duration::from_secs(120);

/// The client, the Service, its port, the request, and whether Linkerd's policies allow it.
type Call = (&'static str, &'static str, u16, &'static str, bool);

const CALLS: [Call; 14] = [
    (NODE, "web", 80, "GET /", true),
    ("web", "api", 80, "GET /orders", true),
    ("web", "api", 80, "GET /orders/7", true),
    ("api", "ledger", 80, "GET /entries/7", true),
    ("api", "ledger", 80, "POST /unlisted", true),
    (NODE, "api", SKIPPED_PORT, "GET /", true),
    ("web", "api", 80, "DELETE /orders/7", false),
    ("web", "api", 80, "GET /admin", false),
    ("web", "api", ADMIN_PORT, "GET /orders", false),
    ("web", "ledger", 80, "GET /entries/7", false),
    ("ledger", "api", 80, "GET /orders", false),
    (NODE, "api", 80, "GET /orders", false),
    (NODE, "api", ADMIN_PORT, "GET /", false),
    (NODE, "ledger", 80, "GET /entries/7", false),
];

#[test]
fn an_application_moves_by_the_commands_of_the_guide() -> anyhow::Result<()> {
    let blocks = guide::blocks("guides/migration.md", "sh")?;
    let [moving @ .., enforcing, finishing] = blocks.as_slice() else {
        bail!("the guide has too few steps");
    };
    Kubernetes::shared(async |cluster| {
        cluster.load_product().await?;
        install_crds(cluster).await?;
        deploy_shop(cluster).await?;
        let values = "--set=image.tag=dev,image.pullPolicy=Never,storage.memory=true,replicas=1,\
                      trustDomain=prod.example";
        cluster
            .apply(&cluster.maille(&["install", values]).await?)
            .await?;
        cluster
            .await_rollout("maille-system", "statefulset/maille-controller")
            .await?;
        let checker = Checker::for_kubernetes(cluster).with_args(&["--proxy"]);

        for step in moving {
            eprintln!("{}", cluster.run_as_user(step).await?);
        }
        for call in CALLS {
            await_result(cluster, call, true).await?;
        }
        checker
            .fails("policies-migrated", &["Server/shop/api"])
            .await?;

        for step in [enforcing, finishing] {
            eprintln!("{}", cluster.run_as_user(step).await?);
            // The denials come first, because they show that the policies have arrived.
            for call in CALLS.into_iter().rev() {
                await_result(cluster, call, call.4).await?;
            }
        }
        let report = checker.passes("policies-migrated").await?;
        ensure!(report.passed, "{:?}", report.names_with("failed"));
        check_settings(cluster).await?;

        let revoke = "kubectl -n shop delete serverauthorizations --all";
        cluster.run_as_user(revoke).await?;
        checker
            .fails(
                "policies-migrated",
                &["shop/linkerd-server-", "the current output"],
            )
            .await?;
        cluster.run_as_user(enforcing).await?;
        checker.passes("policies-migrated").await?;
        Ok(())
    })
}

/// Checks the settings that the calls do not reveal.
async fn check_settings(cluster: &Kubernetes) -> anyhow::Result<()> {
    for (objects, path, expected) in [
        ("pods", "{..requests.cpu}", "13m"),
        ("trafficpolicies", "{..spec.ejection}", "7"),
        (
            "httproutes.gateway.networking.k8s.io/api",
            "{..timeouts.request}",
            "10s",
        ),
    ] {
        let format = format!("-o=jsonpath={path}");
        let found = cluster
            .kubectl(&["-n", SHOP, "get", objects, &format])
            .await?;
        ensure!(found.contains(expected), "{path} of {objects}: {found}");
    }
    Ok(())
}

async fn install_crds(cluster: &Kubernetes) -> anyhow::Result<()> {
    for (group, version, kind, plural) in [
        ("policy.linkerd.io", "v1beta3", "Server", "servers"),
        ("policy.linkerd.io", "v1beta3", "HTTPRoute", "httproutes"),
        (
            "policy.linkerd.io",
            "v1beta1",
            "ServerAuthorization",
            "serverauthorizations",
        ),
        (
            "policy.linkerd.io",
            "v1alpha1",
            "AuthorizationPolicy",
            "authorizationpolicies",
        ),
        (
            "policy.linkerd.io",
            "v1alpha1",
            "MeshTLSAuthentication",
            "meshtlsauthentications",
        ),
        (
            "linkerd.io",
            "v1alpha2",
            "ServiceProfile",
            "serviceprofiles",
        ),
    ] {
        let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
        let schema = json!({"openAPIV3Schema": schema});
        let crd = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": format!("{plural}.{group}")},
            "spec": {
                "group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
                "versions": [{"name": version, "served": true, "storage": true, "schema": schema}],
            },
        });
        cluster.apply(&crd.to_string()).await?;
    }
    cluster.install_crds(Crds::GatewayApi).await
}

async fn deploy_shop(cluster: &Kubernetes) -> anyhow::Result<()> {
    let setup = "kubectl create namespace linkerd
        kubectl -n linkerd create configmap linkerd-config \
            --from-literal='values=proxy: {defaultInboundPolicy: deny}'
        kubectl create namespace shop
        kubectl annotate namespace shop linkerd.io/inject=enabled \
            config.linkerd.io/proxy-cpu-request=13m";
    cluster.run_as_user(setup).await?;
    let [mut web, mut api, ledger] = SERVICES.map(|name| server(name, 1));
    web[1]["spec"]["template"]["metadata"]["annotations"] =
        json!({"config.linkerd.io/default-inbound-policy": "all-unauthenticated"});
    web[2]["metadata"]["annotations"] =
        json!({"balancer.linkerd.io/failure-accrual": "consecutive"});
    api[1]["spec"]["template"]["metadata"]["annotations"] = json!({
        "linkerd.io/inject": "enabled",
        "config.linkerd.io/skip-inbound-ports": SKIPPED_PORT.to_string(),
    });
    for (name, port) in [("admin", ADMIN_PORT), ("metrics", SKIPPED_PORT)] {
        let containers = &mut api[1]["spec"]["template"]["spec"]["containers"];
        let mut container = containers[0].clone();
        container["name"] = json!(name);
        container["command"][3] = json!(format!("--listen=[::]:{port}"));
        container["ports"] = json!([{"name": name, "containerPort": port}]);
        container["readinessProbe"]["httpGet"]["port"] = json!(name);
        push(containers, container)?;
        push(
            &mut api[2]["spec"]["ports"],
            json!({"name": name, "port": port}),
        )?;
    }
    cluster.apply_in(SHOP, [web, api, ledger].concat()).await?;
    cluster.apply(OBJECTS).await?;
    cluster.await_rollout(SHOP, "deployment").await
}

fn push(list: &mut Value, item: Value) -> anyhow::Result<()> {
    list.as_array_mut().context("expected a list")?.push(item);
    Ok(())
}

/// Waits until a call gets 403, or else until the server sees the identity of a meshed client.
async fn await_result(cluster: &Kubernetes, call: Call, is_allowed: bool) -> anyhow::Result<()> {
    let status = if is_allowed { 200 } else { 403 };
    let identity = format!("URI=spiffe://prod.example/ns/{SHOP}/sa/{}", call.0);
    wait::until_slow(&format!("{call:?} gets {status}"), TIMEOUT, async || {
        let response = send(cluster, call).await?;
        ensure!(
            response.starts_with(&format!("HTTP/1.1 {status}")),
            "{response}"
        );
        ensure!(
            response.contains(&identity) || !is_allowed || call.0 == NODE,
            "{response}"
        );
        Ok(())
    })
    .await
}

async fn send(cluster: &Kubernetes, call: Call) -> anyhow::Result<String> {
    let (client, service, port, line, _) = call;
    let get = [
        "-n",
        SHOP,
        "get",
        "service",
        service,
        "-o=jsonpath={.spec.clusterIP}",
    ];
    let address = SocketAddr::new(cluster.kubectl(&get).await?.parse()?, port);
    let mut stream = if client == NODE {
        TcpStream::connect(address).await?
    } else {
        let selector = format!("--selector=app={client}");
        let get = [
            "-n",
            SHOP,
            "get",
            "pods",
            &selector,
            "-o=jsonpath={.items[*].metadata.name}",
        ];
        let pod = cluster.kubectl(&get).await?;
        TcpStream::from_std(connect_from(find_process(&pod, "maille")?, address)?)?
    };
    let request = format!("{line} HTTP/1.1\r\nhost: {service}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    tokio::time::timeout(TIMEOUT / 8, stream.read_to_string(&mut response)).await??;
    Ok(response)
}
