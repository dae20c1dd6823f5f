//! Routes and Maille's custom resources, applied with kubectl: they take effect in the mesh, and
//! their status reports the result.

use std::net::SocketAddr;

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::cluster::{BOOTSTRAP_TIMEOUT, Cluster};
use maille_tests::kubernetes::{Crds, Kubernetes};
use maille_tests::mesh::{object_in, send_line, service};
use maille_tests::ports;
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{client, tls, wait};
use serde_json::{Value, json};

use crate::sync::{SETTLE_TIMEOUT, controllers};

pub(crate) const SHOP: &str = "shop";

pub(crate) async fn define_all(cluster: &Kubernetes) -> anyhow::Result<()> {
    cluster.install_crds(Crds::GatewayApi).await?;
    cluster.install_crds(Crds::Maille).await
}

/// Returns the names of the committed objects of a kind in `shop`.
async fn committed_names(controllers: &Cluster, kind: &str) -> anyhow::Result<Vec<String>> {
    let output = controllers
        .cli(&["get", kind, "-n", SHOP, "-o", "json"])
        .await?;
    ensure!(output.code == Some(0), "{}", output.stderr);
    let output: Value = serde_json::from_str(&output.stdout)?;
    let items = output["items"]
        .as_array()
        .context("the list has no items")?
        .iter();
    let names = items.filter_map(|item| item["metadata"]["name"].as_str());
    Ok(names.map(str::to_owned).collect())
}

pub(crate) async fn wait_for_committed(
    controllers: &Cluster,
    kind: &str,
    names: &[&str],
) -> anyhow::Result<()> {
    wait::until_slow(
        &format!("{kind} are {names:?}"),
        SETTLE_TIMEOUT,
        async || {
            let actual = committed_names(controllers, kind).await?;
            ensure!(actual == names, "found {actual:?}");
            Ok::<_, anyhow::Error>(())
        },
    )
    .await
}

/// Formats each condition as `Type=Status/Reason`.
fn format_conditions(list: &Value) -> String {
    let items = list.as_array().into_iter().flatten();
    let text = |item: &Value, field: &str| item[field].as_str().unwrap_or_default().to_owned();
    let parts = items.map(|item| {
        let (kind, status) = (text(item, "type"), text(item, "status"));
        format!("{kind}={status}/{}", text(item, "reason"))
    });
    parts.collect::<Vec<_>>().join(" ")
}

/// Waits until an object in `shop` has the `expected` conditions for its current generation.
pub(crate) async fn wait_for_status(
    cluster: &Kubernetes,
    kind: &str,
    name: &str,
    expected: &str,
) -> anyhow::Result<()> {
    wait_for_status_in(cluster, SHOP, [kind, name], expected).await
}

/// Like `wait_for_status`, for any namespace.
async fn wait_for_status_in(
    cluster: &Kubernetes,
    namespace: &str,
    [kind, name]: [&str; 2],
    expected: &str,
) -> anyhow::Result<()> {
    wait::until_slow(&format!("{kind} {name}"), SETTLE_TIMEOUT, async || {
        let output = cluster
            .kubectl(&["get", kind, name, "-n", namespace, "-o", "json"])
            .await?;
        let output: Value = serde_json::from_str(&output)?;
        let status = &output["status"];
        let list = match &status["parents"][0] {
            Value::Null => &status["conditions"],
            parent => &parent["conditions"],
        };
        let generation = &output["metadata"]["generation"];
        ensure!(
            list[0]["observedGeneration"] == *generation && format_conditions(list) == expected,
            "{generation}: {status:#}"
        );
        Ok::<_, anyhow::Error>(())
    })
    .await
}

fn backend_refs(backends: &[(&str, u32)]) -> Value {
    let backends = backends.iter();
    let backends =
        backends.map(|(name, weight)| json!({"name": name, "port": 80, "weight": weight}));
    backends.collect::<Vec<_>>().into()
}

pub(crate) fn route(name: &str, service: &str, rules: &Value) -> String {
    route_of("HTTPRoute", name, service, json!({"rules": rules}))
}

/// Returns a route of any kind, adding `service` to `spec` as its parent.
fn route_of(kind: &str, name: &str, service: &str, mut spec: Value) -> String {
    spec["parentRefs"] = json!([{"group": "", "kind": "Service", "name": service}]);
    object_in(SHOP, kind, name, &spec)
}

pub(crate) async fn create_services(cluster: &Kubernetes, services: &[&str]) -> anyhow::Result<()> {
    cluster.kubectl(&["create", "namespace", SHOP]).await?;
    let services = services
        .iter()
        .map(|name| format!("{:#}", service(name, name, "http")));
    cluster
        .apply(&services.collect::<Vec<_>>().join("\n---\n"))
        .await
}

#[test]
fn objects_applied_with_kubectl_take_effect_and_get_a_status() -> anyhow::Result<()> {
    Kubernetes::control_plane_only(async |cluster| {
        let controllers = controllers(cluster).await?;
        create_services(cluster, &["web", "next"]).await?;
        wait_for_committed(&controllers, "services", &["next", "web"]).await?;
        // The CRDs are installed while the controllers are already running.
        define_all(cluster).await?;
        let split = json!([{"backendRefs": backend_refs(&[("web", 9), ("next", 1)])}]);
        let timeout_policy = json!({"targetRef": {"name": "web"}, "timeout": "3s"});
        cluster.apply(&route("web.split", "web", &split)).await?;
        cluster
            .apply(&object_in(SHOP, "TrafficPolicy", "web", &timeout_policy))
            .await?;
        wait_for_committed(&controllers, "httproutes", &["web.split"]).await?;
        wait_for_committed(&controllers, "trafficpolicies", &["web"]).await?;
        let accepted = "Accepted=True/Accepted ResolvedRefs=True/ResolvedRefs";
        wait_for_status(cluster, "httproutes", "web.split", accepted).await?;
        let live = "Accepted=True/Accepted Live=True/Acknowledged";
        wait_for_status(cluster, "trafficpolicies", "web", live).await?;

        // Both the parent and the backend are declared as HTTP.
        let connections = json!({"rules": [{"backendRefs": backend_refs(&[("web", 1)])}]});
        cluster
            .apply(&route_of("TCPRoute", "next", "next", connections))
            .await?;
        wait_for_committed(&controllers, "tcproutes", &["next"]).await?;
        let unsupported =
            "Accepted=False/NotAllowedByListeners ResolvedRefs=False/UnsupportedProtocol";
        wait_for_status(cluster, "tcproutes", "next", unsupported).await?;

        // An invalid update is reported in the status, and the previous version stays in effect.
        let policy = |rules: Value| {
            let spec = json!({"action": "Deny", "rules": rules});
            object_in(SHOP, "AuthorizationPolicy", "closed", &spec)
        };
        cluster.apply(&policy(json!([{}]))).await?;
        wait_for_status(cluster, "authorizationpolicies", "closed", live).await?;
        cluster.apply(&policy(json!([]))).await?;
        let rejected = "Accepted=False/UnsupportedValue";
        wait_for_status(cluster, "authorizationpolicies", "closed", rejected).await?;
        wait_for_committed(&controllers, "authorizationpolicies", &["closed"]).await?;

        // A kind in a namespace has only one writer.
        let theirs = controllers.path().join("theirs.yaml");
        std::fs::write(&theirs, route("theirs", "web", &split))?;
        let rejected = controllers
            .cli(&["apply", "-f", &theirs.to_string_lossy()])
            .await?;
        ensure!(
            rejected.code != Some(0) && rejected.stderr.contains("with kubectl"),
            "{}",
            rejected.stderr
        );

        cluster
            .kubectl(&["delete", "httproute", "-n", SHOP, "web.split"])
            .await?;
        wait_for_committed(&controllers, "httproutes", &[]).await?;

        // Deleting a CRD removes its objects, as reported by the API server. Other kinds stay.
        cluster.apply(&route("again", "web", &split)).await?;
        wait_for_committed(&controllers, "httproutes", &["again"]).await?;
        let definition = "httproutes.gateway.networking.k8s.io";
        cluster.kubectl(&["delete", "crd", definition]).await?;
        wait_for_committed(&controllers, "httproutes", &[]).await?;
        wait_for_committed(&controllers, "trafficpolicies", &["web"]).await?;
        cluster.install_crds(Crds::GatewayApi).await?;
        cluster.apply(&route("back", "web", &split)).await?;
        wait_for_committed(&controllers, "httproutes", &["back"]).await
    })
}

/// Makes `version` the only served version of `TCPRoute`.
async fn serve_version(cluster: &Kubernetes, version: &str) -> anyhow::Result<()> {
    let definition = "tcproutes.gateway.networking.k8s.io";
    let output = cluster
        .kubectl(&["get", "crd", definition, "-o", "json"])
        .await?;
    let output: Value = serde_json::from_str(&output)?;
    let versions = output["spec"]["versions"].as_array();
    let versions = versions.context("the CRD has no versions")?.iter();
    let changes = versions.enumerate().map(|(index, item)| {
        let path = format!("/spec/versions/{index}/served");
        json!({"op": "replace", "path": path, "value": item["name"] == version})
    });
    let changes = Value::from(changes.collect::<Vec<_>>()).to_string();
    let patch = ["patch", "crd", definition, "--type=json", "-p", &changes];
    cluster.kubectl(&patch).await.map(drop)
}

#[test]
fn an_older_gateway_api_is_read_and_its_upgrade_is_detected() -> anyhow::Result<()> {
    Kubernetes::control_plane_only(async |cluster| {
        define_all(cluster).await?;
        let controllers = controllers(cluster).await?;
        create_services(cluster, &["web", "next"]).await?;
        let mut names = Vec::new();
        for (version, name) in [("v1alpha2", "first"), ("v1", "second")] {
            serve_version(cluster, version).await?;
            let spec = json!({"rules": [{"backendRefs": backend_refs(&[("web", 1)])}]});
            let route = route_of("TCPRoute", name, "next", spec);
            let route = route.replace("k8s.io/v1", &format!("k8s.io/{version}"));
            // The API server takes a moment to serve the new version.
            let condition = format!("{version} is served");
            wait::until_slow(&condition, SETTLE_TIMEOUT, async || {
                cluster.apply(&route).await
            })
            .await?;
            names.push(name);
            wait_for_committed(&controllers, "tcproutes", &names).await?;
            // Both the parent and the backend are declared as HTTP.
            let unsupported =
                "Accepted=False/NotAllowedByListeners ResolvedRefs=False/UnsupportedProtocol";
            // Name the version, because kubectl may have cached the other one.
            let kind = format!("tcproutes.{version}.gateway.networking.k8s.io");
            wait_for_status(cluster, &kind, name, unsupported).await?;
        }
        Ok(())
    })
}

/// A route's rules, its expected conditions, and requests with their expected status and their
/// server or redirect target.
struct Case {
    name: &'static str,
    rules: Value,
    status: &'static str,
    requests: &'static [(&'static str, u16, &'static str)],
}

const ACCEPTED: &str = "Accepted=True/Accepted ResolvedRefs=True/ResolvedRefs";
const NOT_GRANTED: &str = "Accepted=True/Accepted ResolvedRefs=False/RefNotPermitted";

fn cases() -> Vec<Case> {
    let prefix = |value: &str| json!([{"path": {"type": "PathPrefix", "value": value}}]);
    let web = || backend_refs(&[("web", 1)]);
    let next = || backend_refs(&[("next", 1)]);
    let redirect = json!([{"type": "RequestRedirect", "requestRedirect": {"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/new"}, "statusCode": 301}}]);
    let rewrite = json!([{"type": "URLRewrite", "urlRewrite": {"path": {"type": "ReplaceFullPath", "replaceFullPath": "/whole"}}}]);
    let mirror = |backend: &str| json!([{"type": "RequestMirror", "requestMirror": {"backendRef": {"name": backend, "port": 80}}}]);
    let unknown = json!([{"type": "ExtensionRef", "extensionRef": {"group": "example.com", "kind": "Filter", "name": "one"}}]);
    let other = json!([{"name": "ledger", "namespace": "bank", "port": 80}]);
    let bucket = json!([{"group": "storage.test", "kind": "Bucket", "name": "files"}]);
    vec![
        Case {
            name: "split-to-one",
            rules: json!([{"backendRefs": backend_refs(&[("web", 0), ("next", 1)])}]),
            status: ACCEPTED,
            requests: &[("GET /", 200, "next")],
        },
        Case {
            name: "header",
            rules: json!([
                {"matches": [{"headers": [{"name": "x-canary", "value": "yes"}]}], "backendRefs": next()},
                {"matches": prefix("/known"), "backendRefs": web()},
            ]),
            status: ACCEPTED,
            // A request that matches no rule gets 404, although the parent Service could serve it.
            requests: &[
                ("GET / x-canary=yes", 200, "next"),
                ("GET /known/a", 200, "web"),
                ("GET /", 404, ""),
            ],
        },
        Case {
            name: "redirect",
            rules: json!([{"matches": prefix("/old"), "filters": redirect}, {"backendRefs": web()}]),
            status: ACCEPTED,
            requests: &[("GET /old/a", 301, "/new/a"), ("GET /", 200, "web")],
        },
        Case {
            name: "rewrite",
            rules: json!([{"filters": rewrite, "backendRefs": web()}]),
            status: ACCEPTED,
            requests: &[("GET /part", 200, "web /whole")],
        },
        Case {
            name: "timeout",
            rules: json!([{"backendRefs": web(), "timeouts": {"request": "200ms"}}]),
            status: ACCEPTED,
            requests: &[("GET / x-reply-delay=3000", 504, ""), ("GET /", 200, "web")],
        },
        Case {
            name: "copied",
            rules: json!([{"filters": mirror("next"), "backendRefs": web()}]),
            status: ACCEPTED,
            requests: &[("GET /", 200, "web")],
        },
        Case {
            name: "copied-to-nowhere",
            rules: json!([{"filters": mirror("nowhere"), "backendRefs": web()}]),
            status: "Accepted=True/Accepted ResolvedRefs=False/BackendNotFound",
            requests: &[("GET /", 200, "web")],
        },
        Case {
            name: "filter-that-is-not-supported",
            rules: json!([
                {"matches": prefix("/filtered"), "filters": unknown, "backendRefs": web()},
                {"backendRefs": web()},
            ]),
            status: "Accepted=True/Accepted ResolvedRefs=True/ResolvedRefs PartiallyInvalid=True/UnsupportedValue",
            requests: &[("GET /filtered", 500, ""), ("GET /", 200, "web")],
        },
        Case {
            name: "nothing-that-is-supported",
            rules: json!([{"filters": unknown, "backendRefs": web()}]),
            status: "Accepted=False/UnsupportedValue ResolvedRefs=True/ResolvedRefs",
            requests: &[("GET /", 500, "")],
        },
        Case {
            name: "backend-that-is-nowhere",
            rules: json!([{"backendRefs": backend_refs(&[("nowhere", 1)])}]),
            status: "Accepted=True/Accepted ResolvedRefs=False/BackendNotFound",
            requests: &[("GET /", 500, "")],
        },
        Case {
            name: "backend-of-another-kind",
            rules: json!([{"backendRefs": bucket}]),
            status: "Accepted=True/Accepted ResolvedRefs=False/InvalidKind",
            requests: &[("GET /", 500, "")],
        },
        Case {
            name: "backend-without-a-grant",
            rules: json!([{"backendRefs": other}]),
            status: NOT_GRANTED,
            requests: &[("GET /", 500, "")],
        },
    ]
}

/// Starts a client-only sidecar with a listener for each of `services` in `shop`.
async fn start_client<const N: usize>(
    cluster: &Kubernetes,
    controllers: &Cluster,
    plan: SidecarSpec,
    services: [&str; N],
) -> anyhow::Result<([SocketAddr; N], Sidecar)> {
    let listeners = services.map(|_| ports::free());
    let upstreams = services.iter().zip(&listeners).map(|(name, listen)| {
        json!({"listen": listen, "service": {"name": name, "namespace": SHOP, "port": 80}})
    });
    let sidecar = start_host(cluster, controllers, plan, upstreams.collect()).await?;
    Ok((listeners, sidecar))
}

/// Creates a Workload and starts its sidecar outside the cluster.
async fn start_host(
    cluster: &Kubernetes,
    controllers: &Cluster,
    plan: SidecarSpec,
    upstreams: Vec<Value>,
) -> anyhow::Result<Sidecar> {
    let spec = json!({"serviceAccount": plan.name, "upstreams": upstreams});
    cluster
        .apply(&object_in(&plan.namespace, "Workload", &plan.name, &spec))
        .await?;
    Sidecar::start(controllers, plan).await
}

async fn wait_for_response(
    listen: SocketAddr,
    line: &str,
    status: u16,
    detail: &str,
) -> anyhow::Result<()> {
    let expected = (status, detail.to_owned());
    wait::until(line, BOOTSTRAP_TIMEOUT, async || {
        let actual = outcome(listen, line).await?;
        ensure!(actual == expected, "expected {expected:?}, got {actual:?}");
        Ok::<_, anyhow::Error>(())
    })
    .await
}

/// Sends a request and returns its result in the format of `Case::requests`.
async fn outcome(listen: SocketAddr, line: &str) -> anyhow::Result<(u16, String)> {
    let response = send_line(listen, line).await?;
    let detail = match response.status {
        200 => {
            let echo = response.echoed()?;
            let (server, path) = (echo.field("server"), echo.field("path"));
            if line.contains(&path) {
                server
            } else {
                format!("{server} {path}")
            }
        }
        300..400 => {
            let location = response.header("location");
            let path = location.splitn(4, '/').nth(3).unwrap_or_default();
            format!("/{path}")
        }
        _ => String::new(),
    };
    Ok((response.status, detail))
}

#[test]
fn requests_follow_the_routes_and_each_status_matches() -> anyhow::Result<()> {
    Kubernetes::control_plane_only(async |cluster| {
        define_all(cluster).await?;
        let controllers = controllers(cluster).await?;
        create_services(cluster, &["web", "next"]).await?;
        cluster.kubectl(&["create", "namespace", "bank"]).await?;
        let ledger = json!({"selector": {"app": "ledger"}, "ports": [{"port": 80}]});
        cluster
            .apply(&object_in("bank", "Service", "ledger", &ledger))
            .await?;
        wait_for_committed(&controllers, "services", &["next", "web"]).await?;

        let plan = SidecarSpec::client(SHOP, "caller");
        let ([listen], _client) = start_client(cluster, &controllers, plan, ["web"]).await?;
        let mut servers = Vec::new();
        for (namespace, name) in [(SHOP, "web"), (SHOP, "next"), ("bank", "ledger")] {
            let plan = SidecarSpec::server(namespace, name, "http", ports::free());
            let application = Application::start_at(name, plan.ports[0].3).await?;
            let sidecar = start_host(cluster, &controllers, plan, Vec::new()).await?;
            servers.push((application, sidecar));
        }
        let mut failures = Vec::new();
        for case in cases() {
            cluster.apply(&route("case", "web", &case.rules)).await?;
            wait_for_status(cluster, "httproutes", "case", case.status)
                .await
                .context(case.name)?;
            for (line, status, output) in case.requests {
                if let Err(error) = wait_for_response(listen, line, *status, output).await {
                    failures.push(format!("{}: {error:#}", case.name));
                }
            }
        }
        ensure!(failures.is_empty(), "{}", failures.join("\n"));

        // Keep it running: a policy is live only once every client has ACKed it.
        let _desk = check_consumer_route(cluster, &controllers, listen).await?;
        check_reference_grant(cluster, listen).await?;
        check_retries(cluster, listen).await?;
        check_weights(cluster, listen).await?;
        check_other_route_kinds(cluster, &controllers).await
    })
}

/// Checks that a consumer route applies only to clients in its namespace and needs no grant.
async fn check_consumer_route(
    cluster: &Kubernetes,
    controllers: &Cluster,
    listen: SocketAddr,
) -> anyhow::Result<Sidecar> {
    cluster.kubectl(&["create", "namespace", "desk"]).await?;
    let plan = SidecarSpec::client("desk", "caller");
    let ([at_desk], desk) = start_client(cluster, controllers, plan, ["web"]).await?;
    wait_for_response(at_desk, "GET /", 500, "").await?;
    let parent = json!({"group": "", "kind": "Service", "name": "web", "namespace": SHOP});
    let next = json!([{"name": "next", "namespace": SHOP, "port": 80}]);
    let spec = json!({"parentRefs": [parent], "rules": [{"backendRefs": next}]});
    cluster
        .apply(&object_in("desk", "HTTPRoute", "own", &spec))
        .await?;
    wait_for_status_in(cluster, "desk", ["httproutes", "own"], ACCEPTED).await?;
    wait_for_response(at_desk, "GET /", 200, "next").await?;
    wait_for_response(listen, "GET /", 500, "").await?;
    Ok(desk)
}

/// Checks that the last case's cross-namespace backend works only while a grant allows it.
async fn check_reference_grant(cluster: &Kubernetes, listen: SocketAddr) -> anyhow::Result<()> {
    let from =
        json!({"group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "namespace": SHOP});
    let grant = json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "ReferenceGrant", "metadata": {"name": "routes"},
        "spec": {"from": [from], "to": [{"group": "", "kind": "Service", "name": "ledger"}]},
    });
    cluster.apply_in("bank", vec![grant]).await?;
    wait_for_status(cluster, "httproutes", "case", ACCEPTED).await?;
    wait_for_response(listen, "GET /", 200, "ledger").await?;
    let withdraw = ["-n", "bank", "delete", "referencegrant", "routes"];
    cluster.kubectl(&withdraw).await?;
    wait_for_status(cluster, "httproutes", "case", NOT_GRANTED).await?;
    wait_for_response(listen, "GET /", 500, "").await
}

/// Checks that a `TrafficPolicy` enables retries.
async fn check_retries(cluster: &Kubernetes, listen: SocketAddr) -> anyhow::Result<()> {
    let rules = json!([{"backendRefs": backend_refs(&[("web", 1)])}]);
    cluster.apply(&route("case", "web", &rules)).await?;
    let failing = "GET / x-reply-status=503 x-fail-first=1 x-key=";
    wait_for_response(listen, &format!("{failing}before"), 503, "").await?;
    // Written as users do: kubectl parses an unquoted `on` as a boolean.
    let policy = format!(
        "apiVersion: maille.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {{name: web, namespace: {SHOP}}}\n\
         spec: {{targetRef: {{name: web}}, retries: {{attempts: 2, on: [503]}}}}\n"
    );
    cluster.apply(&policy).await?;
    let live = "Accepted=True/Accepted Live=True/Acknowledged";
    wait_for_status(cluster, "trafficpolicies", "web", live).await?;
    let (status, _) = outcome(listen, &format!("{failing}after")).await?;
    ensure!(
        status == 200,
        "the failed request was not retried: {status}"
    );
    Ok(())
}

/// Checks that two Services share the requests according to their weights.
async fn check_weights(cluster: &Kubernetes, listen: SocketAddr) -> anyhow::Result<()> {
    let rules = json!([{"backendRefs": backend_refs(&[("web", 9), ("next", 1)])}]);
    cluster.apply(&route("case", "web", &rules)).await?;
    wait_for_status(cluster, "httproutes", "case", ACCEPTED).await?;
    wait_for_response(listen, "GET /", 200, "next").await?;
    let mut shares = [0, 0];
    for _ in 0..1_000 {
        let (status, server) = outcome(listen, "GET /").await?;
        ensure!(status == 200, "{status} from {server}");
        shares[usize::from(server == "next")] += 1;
    }
    // 10%, plus or minus five standard deviations.
    ensure!((50..=150).contains(&shares[1]), "{shares:?} of 1,000");
    Ok(())
}

/// Starts a sidecar with a gRPC, a TCP and a TLS port, and the Services `grpc-<name>`, `tcp-<name>`
/// and `tls-<name>`.
async fn start_multi_protocol_server(
    cluster: &Kubernetes,
    controllers: &Cluster,
    name: &'static str,
) -> anyhow::Result<([Application; 2], Sidecar)> {
    let applications = [
        Application::start(name).await?,
        Application::start(name).await?,
    ];
    let [calls, connections] = applications.each_ref().map(Application::address);
    let protocols = [
        ("grpc", 81, calls),
        ("tcp", 82, connections),
        ("tls", 83, tls::server(name).await?),
    ];
    let services = protocols.map(|(protocol, ..)| {
        let port =
            json!({"name": "main", "port": 80, "targetPort": protocol, "appProtocol": protocol});
        let spec = json!({"selector": {"app": name}, "ports": [port]});
        object_in(SHOP, "Service", &format!("{protocol}-{name}"), &spec)
    });
    cluster.apply(&services.join("\n---\n")).await?;
    let ports = protocols.map(|(protocol, number, application)| {
        let text = protocol.to_owned();
        (text.clone(), number, text, application)
    });
    let plan = SidecarSpec {
        ports: ports.into(),
        ..SidecarSpec::client(SHOP, name)
    };
    let sidecar = start_host(cluster, controllers, plan, Vec::new()).await?;
    Ok((applications, sidecar))
}

/// Checks that `GRPCRoute`, `TCPRoute` and `TLSRoute` take effect.
async fn check_other_route_kinds(
    cluster: &Kubernetes,
    controllers: &Cluster,
) -> anyhow::Result<()> {
    let _one = start_multi_protocol_server(cluster, controllers, "one").await?;
    let ([two, _connections], _two) =
        start_multi_protocol_server(cluster, controllers, "two").await?;
    let first = ["grpc-one", "tcp-one", "tls-one"];
    let plan = SidecarSpec::client(SHOP, "visitor");
    let ([calls, connections, secure], _visitor) =
        start_client(cluster, controllers, plan, first).await?;

    let matches = json!([{"method": {"service": "shop.Cart"}}]);
    let rules = [
        json!({"rules": [{"matches": matches, "backendRefs": backend_refs(&[("grpc-two", 1)])}]}),
        json!({"rules": [{"backendRefs": backend_refs(&[("tcp-two", 1)])}]}),
        json!({"rules": [{"backendRefs": backend_refs(&[("tls-two", 1)])}], "hostnames": ["*.test"]}),
    ];
    let kinds = ["GRPCRoute", "TCPRoute", "TLSRoute"];
    for ((kind, service), spec) in kinds.into_iter().zip(first).zip(rules) {
        cluster
            .apply(&route_of(kind, "other", service, spec))
            .await?;
        wait_for_status(cluster, kind, "other", ACCEPTED).await?;
    }
    let condition = "each request follows its route";
    wait::until(condition, BOOTSTRAP_TIMEOUT, async || {
        let matched = client::call_grpc(calls, "/shop.Cart/Add x-key=cart").await?;
        let unmatched = client::call_grpc(calls, "/shop.Desk/Add").await?;
        let codes = [matched.grpc_status(), unmatched.grpc_status()];
        let reached = two.attempts("cart");
        ensure!(
            codes == ["0", "12"] && reached > 0,
            "the gRPC statuses are {codes:?}, and {reached} calls reached `two`"
        );
        let server = send_line(connections, "GET /")
            .await?
            .echoed()?
            .field("server");
        ensure!(server == "two", "the connection reached {server}");
        let named = tls::exchange(secure, &tls::client_hello("a.test")?).await?;
        let other = tls::exchange(secure, &tls::client_hello("a.example")?).await?;
        ensure!(
            named == "two" && other.is_empty(),
            "SNI routing reached `{named}` and `{other}`"
        );
        Ok::<_, anyhow::Error>(())
    })
    .await
}
