//! An ingress gateway: the controller provisions it and writes its status, and no request fails
//! while its Secret is renewed and its pods are replaced.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::gateway::{
    EdgeClient, GATEWAY, SteadyLoad, TestAuthority, gateway_spec, https_listener, parent,
    prefix_rule,
};
use maille_tests::kubernetes::{Crds, Kubernetes, server};
use maille_tests::mesh::{HOST, NAMESPACE, object, object_in};
use maille_tests::{subset, tier, wait};
use serde_json::{Value, json};
use xds_api::gateway::service_account;

use super::getting_started::identity;
use crate::sync::SETTLE_TIMEOUT;

const VALUES: &str = "--set=image.tag=dev,image.pullPolicy=Never,storage.memory=true,replicas=1,\
                      gateways.enabled=true";
/// A namespace from which the Gateway accepts neither routes nor Secrets.
const TEAM: &str = "team";
const CONTROLLER: &str = "maille.dev/gateway";
/// Long enough for every client of the load to send a request.
const ROUND: Duration = Duration::from_millis(500);

#[test]
fn a_gateway_is_provisioned_and_loses_no_request_when_its_pods_roll() -> anyhow::Result<()> {
    Kubernetes::exclusive(async |cluster| {
        let authority = TestAuthority::new("public root")?;
        tokio::try_join!(cluster.load_product(), create_objects(cluster, &authority))?;
        cluster
            .apply(&cluster.maille(&["install", VALUES]).await?)
            .await?;
        check_only_broken_objects_fail(cluster).await?;
        cluster.apply_in(NAMESPACE, server("api", 1)).await?;

        let address = check_provisioning(cluster).await?;
        check_statuses(cluster).await?;
        let client = EdgeClient::https(address, authority.client_config(None)?);
        cluster.await_rollout(NAMESPACE, "deployment/api").await?;
        let reply = client.await_status("GET /", 200).await?.body;
        let gateway = identity(NAMESPACE, &service_account(GATEWAY));
        ensure!(reply.contains(&gateway), "no mTLS: {reply}");

        let load = SteadyLoad::start(&client, "GET /", tier::short_or_full(200, 1_000));
        load.continue_for(ROUND).await?;
        renew_secret(cluster, &authority, &client).await?;
        load.continue_for(ROUND).await?;
        roll_pods(cluster).await?;
        load.continue_for(ROUND).await?;
        let (counts, _) = load.finish().await?;
        ensure!(counts.reconnects > 0, "no client moved: {counts:?}");
        check_statuses(cluster).await
    })
}

/// Returns the entry that another implementation has written to the status of the route `web`.
fn foreign_entry() -> Value {
    let condition = json!({
        "type": "Accepted", "status": "True", "reason": "Accepted", "message": "by someone else",
        "lastTransitionTime": "2020-06-01T00:00:00Z",
    });
    json!({
        "controllerName": "example.com/other", "parentRef": {"name": "foreign"},
        "conditions": [condition],
    })
}

/// Creates the Gateway and its routes before the mesh is installed.
async fn create_objects(cluster: &Kubernetes, authority: &TestAuthority) -> anyhow::Result<()> {
    cluster.install_crds(Crds::GatewayApi).await?;
    let namespace = |name: &str| {
        let metadata = json!({"name": name, "labels": {"maille.dev/inject": "enabled"}});
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}).to_string()
    };
    let mut borrowing = https_listener("borrowing", 8443, &["site"]);
    borrowing["tls"]["certificateRefs"][0]["namespace"] = json!(TEAM);
    let ours = gateway_spec(&[https_listener("https", 443, &["site"]), borrowing]);
    let mut foreign = ours.clone();
    foreign["gatewayClassName"] = json!("other");
    let rules = [prefix_rule("/", "api")];
    let web = json!({"parentRefs": [parent(), {"name": "foreign"}], "rules": rules});
    let outsider = json!({"parentRefs": [parent()], "rules": rules});
    let objects = [
        namespace(NAMESPACE),
        namespace(TEAM),
        authority.issue(HOST)?.secret(NAMESPACE, "site"),
        authority.issue(HOST)?.secret(TEAM, "site"),
        object("Gateway", GATEWAY, &ours),
        object("Gateway", "foreign", &foreign),
        object("HTTPRoute", "web", &web),
        object_in(TEAM, "HTTPRoute", "outsider", &outsider),
    ];
    apply_all(cluster, &objects).await?;
    let patch = json!({"status": {"parents": [foreign_entry()]}}).to_string();
    let mut arguments = vec!["-n", NAMESPACE, "patch", "httproute/web", "-p", &patch];
    arguments.extend(["--subresource=status", "--type=merge"]);
    cluster.kubectl(&arguments).await.map(drop)
}

async fn apply_all(cluster: &Kubernetes, objects: &[String]) -> anyhow::Result<()> {
    let items = objects.join(",");
    let list = format!(r#"{{"apiVersion": "v1", "kind": "List", "items": [{items}]}}"#);
    cluster.apply(&list).await
}

async fn get(cluster: &Kubernetes, namespace: &str, what: &str) -> anyhow::Result<Value> {
    let arguments = ["-n", namespace, "get", what, "-o", "json"];
    Ok(serde_json::from_str(&cluster.kubectl(&arguments).await?)?)
}

/// Checks that an owner's `conditions` include one, written as `Type=Status/Reason`.
fn check_condition(owner: &Value, expected: &str) -> anyhow::Result<()> {
    let parts: Vec<&str> = expected.split(['=', '/']).collect();
    let condition = json!({"type": parts[0], "status": parts[1], "reason": parts[2]});
    let found = subset::find(&owner["conditions"], &condition);
    ensure!(found.is_some(), "no {expected} in {owner}");
    Ok(())
}

fn entry<'a>(array: &'a Value, expected: &Value) -> anyhow::Result<&'a Value> {
    subset::find(array, expected).with_context(|| format!("no {expected} in {array}"))
}

/// Checks that `maille check` fails for the listener without a certificate, and for nothing else.
async fn check_only_broken_objects_fail(cluster: &Kubernetes) -> anyhow::Result<()> {
    // One check includes the controller's start, and retries of the failure.
    let timeout = 3 * SETTLE_TIMEOUT;
    wait::until_slow("the check names the objects", timeout, async || {
        let failure = cluster.maille(&["check"]).await.err();
        let report = failure.context("the check passes")?.to_string();
        let expected = ["listener `borrowing`", "team/outsider", "error: 1 of "];
        let is_named = expected.iter().all(|text| report.contains(text));
        ensure!(is_named && !report.contains("shop/foreign"), "{report}");
        anyhow::Ok(())
    })
    .await
}

/// Checks that only Maille's Gateway gets a Deployment and a Service. Returns its HTTPS address.
async fn check_provisioning(cluster: &Kubernetes) -> anyhow::Result<SocketAddr> {
    let gateway = wait::until_slow("the Gateway is programmed", SETTLE_TIMEOUT, async || {
        let gateway = get(cluster, NAMESPACE, &format!("gateway/{GATEWAY}")).await?;
        check_condition(&gateway["status"], "Programmed=True/Programmed")?;
        anyhow::Ok(gateway)
    })
    .await?;
    let objects = get(cluster, NAMESPACE, "serviceaccounts,deployments,services").await?;
    let owner = json!({"kind": "Gateway", "uid": gateway["metadata"]["uid"]});
    let metadata = json!({"name": service_account(GATEWAY), "ownerReferences": [owner]});
    let owned = |kind: &str| {
        entry(
            &objects["items"],
            &json!({"kind": kind, "metadata": metadata}),
        )
    };
    owned("ServiceAccount")?;
    owned("Deployment")?;
    let service = &owned("Service")?["spec"];
    let foreign = json!({"metadata": {"name": service_account("foreign")}});
    let provisioned = subset::find(&objects["items"], &foreign);
    ensure!(provisioned.is_none(), "{provisioned:?}");

    // The cluster has no load balancer, so the address is the Service's own.
    let address = json!({"type": "IPAddress", "value": service["clusterIP"]});
    let address = entry(&gateway["status"]["addresses"], &address)?["value"].as_str();
    let address = address.context("the Service has no address")?;
    Ok(SocketAddr::new(address.parse()?, 443))
}

async fn check_statuses(cluster: &Kubernetes) -> anyhow::Result<()> {
    let ours = json!({"controllerName": CONTROLLER, "parentRef": {"name": GATEWAY}});
    wait::until_slow("every status is written", SETTLE_TIMEOUT, async || {
        let gateway = get(cluster, NAMESPACE, &format!("gateway/{GATEWAY}")).await?;
        let listeners = &gateway["status"]["listeners"];
        let https = entry(listeners, &json!({"name": "https", "attachedRoutes": 1}))?;
        check_condition(https, "Programmed=True/Programmed")?;
        let borrowing = entry(listeners, &json!({"name": "borrowing"}))?;
        check_condition(borrowing, "ResolvedRefs=False/RefNotPermitted")?;

        let web = get(cluster, NAMESPACE, "httproute/web").await?;
        let parents = &web["status"]["parents"];
        let expected = json!([ours, foreign_entry()]);
        ensure!(subset::matches(parents, &expected), "{parents}");
        check_condition(entry(parents, &ours)?, "Accepted=True/Accepted")?;
        check_condition(entry(parents, &ours)?, "ResolvedRefs=True/ResolvedRefs")?;

        let outsider = get(cluster, TEAM, "httproute/outsider").await?;
        let refused = entry(&outsider["status"]["parents"], &ours)?;
        check_condition(refused, "Accepted=False/NotAllowedByListeners")
    })
    .await
}

async fn renew_secret(
    cluster: &Kubernetes,
    authority: &TestAuthority,
    client: &EdgeClient,
) -> anyhow::Result<()> {
    let mut open = client.connect().await?;
    open.send_line("GET /").await?;
    let renewed = authority.issue(HOST)?;
    cluster.apply(&renewed.secret(NAMESPACE, "site")).await?;
    wait::until("the certificate is renewed", SETTLE_TIMEOUT, async || {
        let served = client.connect().await?.certificate;
        ensure!(served.as_ref() == Some(&renewed.der), "the old one");
        anyhow::Ok(())
    })
    .await?;
    let response = open.send_line("GET /").await?;
    ensure!(response.status == 200, "{response:?}");
    Ok(())
}

/// Replaces the gateway's pod, and waits until the old one is gone.
async fn roll_pods(cluster: &Kubernetes) -> anyhow::Result<()> {
    let label = format!("--selector=gateway.networking.k8s.io/gateway-name={GATEWAY}");
    let list = ["-n", NAMESPACE, "get", "pods", &label, "-o", "name"];
    let old = cluster.kubectl(&list).await?;
    ensure!(old.lines().count() == 1, "the pods are {old:?}");
    let deployment = format!("deployment/{}", service_account(GATEWAY));
    let restart = ["-n", NAMESPACE, "rollout", "restart", &deployment];
    cluster.kubectl(&restart).await?;
    let mut await_deletion = vec!["-n", NAMESPACE, "wait", old.trim()];
    await_deletion.extend(["--for=delete", "--timeout=110s"]);
    cluster.kubectl(&await_deletion).await.map(drop)
}
