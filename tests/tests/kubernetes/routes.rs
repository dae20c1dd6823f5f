//! Routes and our own kinds, written with kubectl: they become the mesh, and their status says what has become of them.

use std::net::SocketAddr;

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::cluster::{Cluster, FOUNDING_LIMIT};
use maille_tests::kubernetes::{Definitions, Kubernetes};
use maille_tests::mesh::{ask, object_in, service};
use maille_tests::ports;
use maille_tests::sidecar::{Plan, Sidecar};
use maille_tests::{client, tls, wait};
use serde_json::{Value, json};

use crate::sync::{SETTLE_LIMIT, controllers};

const SHOP: &str = "shop";

pub(crate) async fn define_all(cluster: &Kubernetes) -> anyhow::Result<()> {
    cluster.define(Definitions::GatewayApi).await?;
    cluster.define(Definitions::Own).await
}

/// The names of a kind in the shop, as the mesh has them.
async fn agreed(controllers: &Cluster, kind: &str) -> anyhow::Result<Vec<String>> {
    let told = controllers
        .cli(&["get", kind, "-n", SHOP, "-o", "json"])
        .await?;
    ensure!(told.code == Some(0), "{}", told.err);
    let told: Value = serde_json::from_str(&told.out)?;
    let items = told["items"].as_array().context("there are items")?.iter();
    let names = items.filter_map(|item| item["metadata"]["name"].as_str());
    Ok(names.map(str::to_owned).collect())
}

async fn until_agreed(controllers: &Cluster, kind: &str, names: &[&str]) -> anyhow::Result<()> {
    wait::patiently(&format!("{kind} are {names:?}"), SETTLE_LIMIT, async || {
        let seen = agreed(controllers, kind).await?;
        ensure!(seen == names, "they are {seen:?}");
        Ok::<_, anyhow::Error>(())
    })
    .await
}

/// Conditions, each as `Type=Status/Reason`.
fn conditions(list: &Value) -> String {
    let all = list.as_array().into_iter().flatten();
    let text = |one: &Value, field: &str| one[field].as_str().unwrap_or_default().to_owned();
    let told = all.map(|one| {
        let (kind, status) = (text(one, "type"), text(one, "status"));
        format!("{kind}={status}/{}", text(one, "reason"))
    });
    told.collect::<Vec<_>>().join(" ")
}

/// Waits until the status of one of the shop's objects speaks of what was written last, and says this.
async fn until_told(
    cluster: &Kubernetes,
    kind: &str,
    name: &str,
    expected: &str,
) -> anyhow::Result<()> {
    until_told_in(cluster, SHOP, [kind, name], expected).await
}

/// The same of any namespace.
async fn until_told_in(
    cluster: &Kubernetes,
    namespace: &str,
    [kind, name]: [&str; 2],
    expected: &str,
) -> anyhow::Result<()> {
    wait::patiently(&format!("{kind} {name}"), SETTLE_LIMIT, async || {
        let told = cluster
            .kubectl(&["get", kind, name, "-n", namespace, "-o", "json"])
            .await?;
        let told: Value = serde_json::from_str(&told)?;
        let status = &told["status"];
        let list = match &status["parents"][0] {
            Value::Null => &status["conditions"],
            parent => &parent["conditions"],
        };
        let generation = &told["metadata"]["generation"];
        ensure!(
            list[0]["observedGeneration"] == *generation && conditions(list) == expected,
            "{generation}: {status:#}"
        );
        Ok::<_, anyhow::Error>(())
    })
    .await
}

fn to(backends: &[(&str, u32)]) -> Value {
    let backends = backends.iter();
    let backends =
        backends.map(|(name, weight)| json!({"name": name, "port": 80, "weight": weight}));
    backends.collect::<Vec<_>>().into()
}

fn route(name: &str, service: &str, rules: &Value) -> String {
    route_of("HTTPRoute", name, service, json!({"rules": rules}))
}

/// A route of any kind; `spec` has no parent yet.
fn route_of(kind: &str, name: &str, service: &str, mut spec: Value) -> String {
    spec["parentRefs"] = json!([{"group": "", "kind": "Service", "name": service}]);
    object_in(SHOP, kind, name, &spec)
}

async fn open_shop(cluster: &Kubernetes, services: &[&str]) -> anyhow::Result<()> {
    cluster.kubectl(&["create", "namespace", SHOP]).await?;
    let services = services
        .iter()
        .map(|name| format!("{:#}", service(name, name, "http")));
    cluster
        .apply(&services.collect::<Vec<_>>().join("\n---\n"))
        .await
}

#[test]
fn what_is_written_with_kubectl_becomes_the_mesh_and_is_told_of() -> anyhow::Result<()> {
    Kubernetes::bare(async |cluster| {
        let controllers = controllers(cluster).await?;
        open_shop(cluster, &["web", "next"]).await?;
        until_agreed(&controllers, "services", &["next", "web"]).await?;
        // The kinds come while it is watched for them.
        define_all(cluster).await?;
        let split = json!([{"backendRefs": to(&[("web", 9), ("next", 1)])}]);
        let slow = json!({"targetRef": {"name": "web"}, "timeout": "3s"});
        cluster.apply(&route("web.split", "web", &split)).await?;
        cluster
            .apply(&object_in(SHOP, "TrafficPolicy", "web", &slow))
            .await?;
        until_agreed(&controllers, "httproutes", &["web.split"]).await?;
        until_agreed(&controllers, "trafficpolicies", &["web"]).await?;
        let good = "Accepted=True/Accepted ResolvedRefs=True/ResolvedRefs";
        until_told(cluster, "httproutes", "web.split", good).await?;
        let live = "Accepted=True/Accepted Live=True/Acknowledged";
        until_told(cluster, "trafficpolicies", "web", live).await?;

        // Both ends of this one are declared as HTTP.
        let connections = json!({"rules": [{"backendRefs": to(&[("web", 1)])}]});
        cluster
            .apply(&route_of("TCPRoute", "next", "next", connections))
            .await?;
        until_agreed(&controllers, "tcproutes", &["next"]).await?;
        let foreign = "Accepted=False/NotAllowedByListeners ResolvedRefs=False/UnsupportedProtocol";
        until_told(cluster, "tcproutes", "next", foreign).await?;

        // What cannot be read is told, and what was there before holds.
        let policy = |rules: Value| {
            let spec = json!({"action": "Deny", "rules": rules});
            object_in(SHOP, "AuthorizationPolicy", "closed", &spec)
        };
        cluster.apply(&policy(json!([{}]))).await?;
        until_told(cluster, "authorizationpolicies", "closed", live).await?;
        cluster.apply(&policy(json!([]))).await?;
        let refused = "Accepted=False/UnsupportedValue";
        until_told(cluster, "authorizationpolicies", "closed", refused).await?;
        until_agreed(&controllers, "authorizationpolicies", &["closed"]).await?;

        // One writes a kind in a namespace.
        let theirs = controllers.path().join("theirs.yaml");
        std::fs::write(&theirs, route("theirs", "web", &split))?;
        let refused = controllers
            .cli(&["apply", "-f", &theirs.to_string_lossy()])
            .await?;
        ensure!(
            refused.code != Some(0) && refused.err.contains("with kubectl"),
            "{}",
            refused.err
        );

        cluster
            .kubectl(&["delete", "httproute", "-n", SHOP, "web.split"])
            .await?;
        until_agreed(&controllers, "httproutes", &[]).await?;

        // With a definition its objects go, by the API server's own word; the others stay.
        cluster.apply(&route("again", "web", &split)).await?;
        until_agreed(&controllers, "httproutes", &["again"]).await?;
        let definition = "httproutes.gateway.networking.k8s.io";
        cluster.kubectl(&["delete", "crd", definition]).await?;
        until_agreed(&controllers, "httproutes", &[]).await?;
        until_agreed(&controllers, "trafficpolicies", &["web"]).await?;
        cluster.define(Definitions::GatewayApi).await?;
        cluster.apply(&route("back", "web", &split)).await?;
        until_agreed(&controllers, "httproutes", &["back"]).await
    })
}

/// Has the cluster serve `TCPRoute`s as this version alone.
async fn serve(cluster: &Kubernetes, version: &str) -> anyhow::Result<()> {
    let definition = "tcproutes.gateway.networking.k8s.io";
    let told = cluster
        .kubectl(&["get", "crd", definition, "-o", "json"])
        .await?;
    let told: Value = serde_json::from_str(&told)?;
    let versions = told["spec"]["versions"].as_array();
    let versions = versions.context("a definition has versions")?.iter();
    let changes = versions.enumerate().map(|(index, one)| {
        let path = format!("/spec/versions/{index}/served");
        json!({"op": "replace", "path": path, "value": one["name"] == version})
    });
    let changes = Value::from(changes.collect::<Vec<_>>()).to_string();
    let patch = ["patch", "crd", definition, "--type=json", "-p", &changes];
    cluster.kubectl(&patch).await.map(drop)
}

#[test]
fn an_older_gateway_api_is_read_and_its_upgrade_noticed() -> anyhow::Result<()> {
    Kubernetes::bare(async |cluster| {
        define_all(cluster).await?;
        let controllers = controllers(cluster).await?;
        open_shop(cluster, &["web", "next"]).await?;
        let mut names = Vec::new();
        for (version, name) in [("v1alpha2", "first"), ("v1", "second")] {
            serve(cluster, version).await?;
            let spec = json!({"rules": [{"backendRefs": to(&[("web", 1)])}]});
            let route = route_of("TCPRoute", name, "next", spec);
            let route = route.replace("k8s.io/v1", &format!("k8s.io/{version}"));
            // The API server needs a moment until it takes another version.
            let what = format!("{version} is served");
            wait::patiently(&what, SETTLE_LIMIT, async || cluster.apply(&route).await).await?;
            names.push(name);
            until_agreed(&controllers, "tcproutes", &names).await?;
            // Both ends are declared as HTTP.
            let foreign =
                "Accepted=False/NotAllowedByListeners ResolvedRefs=False/UnsupportedProtocol";
            // By its version: kubectl may remember the other one.
            let kind = format!("tcproutes.{version}.gateway.networking.k8s.io");
            until_told(cluster, &kind, name, foreign).await?;
        }
        Ok(())
    })
}

/// What a route says, its conditions, and what becomes of requests: a status, and who answered or where it leads.
struct Case {
    name: &'static str,
    rules: Value,
    told: &'static str,
    requests: &'static [(&'static str, u16, &'static str)],
}

const GOOD: &str = "Accepted=True/Accepted ResolvedRefs=True/ResolvedRefs";
const NOT_GRANTED: &str = "Accepted=True/Accepted ResolvedRefs=False/RefNotPermitted";

fn cases() -> Vec<Case> {
    let prefix = |value: &str| json!([{"path": {"type": "PathPrefix", "value": value}}]);
    let web = || to(&[("web", 1)]);
    let next = || to(&[("next", 1)]);
    let redirect = json!([{"type": "RequestRedirect", "requestRedirect": {"path": {"type": "ReplacePrefixMatch", "replacePrefixMatch": "/new"}, "statusCode": 301}}]);
    let rewrite = json!([{"type": "URLRewrite", "urlRewrite": {"path": {"type": "ReplaceFullPath", "replaceFullPath": "/whole"}}}]);
    let mirror = |to: &str| json!([{"type": "RequestMirror", "requestMirror": {"backendRef": {"name": to, "port": 80}}}]);
    let unknown = json!([{"type": "ExtensionRef", "extensionRef": {"group": "example.com", "kind": "Filter", "name": "one"}}]);
    let other = json!([{"name": "ledger", "namespace": "bank", "port": 80}]);
    let bucket = json!([{"group": "storage.test", "kind": "Bucket", "name": "files"}]);
    vec![
        Case {
            name: "split-to-one",
            rules: json!([{"backendRefs": to(&[("web", 0), ("next", 1)])}]),
            told: GOOD,
            requests: &[("GET /", 200, "next")],
        },
        Case {
            name: "header",
            rules: json!([
                {"matches": [{"headers": [{"name": "x-canary", "value": "yes"}]}], "backendRefs": next()},
                {"matches": prefix("/known"), "backendRefs": web()},
            ]),
            told: GOOD,
            // What no rule matches is refused, though there is a service to send it to.
            requests: &[
                ("GET / x-canary=yes", 200, "next"),
                ("GET /known/a", 200, "web"),
                ("GET /", 404, ""),
            ],
        },
        Case {
            name: "redirect",
            rules: json!([{"matches": prefix("/old"), "filters": redirect}, {"backendRefs": web()}]),
            told: GOOD,
            requests: &[("GET /old/a", 301, "/new/a"), ("GET /", 200, "web")],
        },
        Case {
            name: "rewrite",
            rules: json!([{"filters": rewrite, "backendRefs": web()}]),
            told: GOOD,
            requests: &[("GET /part", 200, "web /whole")],
        },
        Case {
            name: "timeout",
            rules: json!([{"backendRefs": web(), "timeouts": {"request": "200ms"}}]),
            told: GOOD,
            requests: &[("GET / x-reply-delay=3000", 504, ""), ("GET /", 200, "web")],
        },
        Case {
            name: "copied",
            rules: json!([{"filters": mirror("next"), "backendRefs": web()}]),
            told: GOOD,
            requests: &[("GET /", 200, "web")],
        },
        Case {
            name: "copied-to-nowhere",
            rules: json!([{"filters": mirror("nowhere"), "backendRefs": web()}]),
            told: "Accepted=True/Accepted ResolvedRefs=False/BackendNotFound",
            requests: &[("GET /", 200, "web")],
        },
        Case {
            name: "filter-that-is-not-supported",
            rules: json!([
                {"matches": prefix("/filtered"), "filters": unknown, "backendRefs": web()},
                {"backendRefs": web()},
            ]),
            told: "Accepted=True/Accepted ResolvedRefs=True/ResolvedRefs PartiallyInvalid=True/UnsupportedValue",
            requests: &[("GET /filtered", 500, ""), ("GET /", 200, "web")],
        },
        Case {
            name: "nothing-that-is-supported",
            rules: json!([{"filters": unknown, "backendRefs": web()}]),
            told: "Accepted=False/UnsupportedValue ResolvedRefs=True/ResolvedRefs",
            requests: &[("GET /", 500, "")],
        },
        Case {
            name: "backend-that-is-nowhere",
            rules: json!([{"backendRefs": to(&[("nowhere", 1)])}]),
            told: "Accepted=True/Accepted ResolvedRefs=False/BackendNotFound",
            requests: &[("GET /", 500, "")],
        },
        Case {
            name: "backend-of-another-kind",
            rules: json!([{"backendRefs": bucket}]),
            told: "Accepted=True/Accepted ResolvedRefs=False/InvalidKind",
            requests: &[("GET /", 500, "")],
        },
        Case {
            name: "backend-without-a-grant",
            rules: json!([{"backendRefs": other}]),
            told: NOT_GRANTED,
            requests: &[("GET /", 500, "")],
        },
    ]
}

/// A sidecar that only calls, with a listener for each of these services of the shop's.
async fn caller<const N: usize>(
    cluster: &Kubernetes,
    controllers: &Cluster,
    plan: Plan,
    services: [&str; N],
) -> anyhow::Result<([SocketAddr; N], Sidecar)> {
    let listeners = services.map(|_| ports::free());
    let upstreams = services.iter().zip(&listeners).map(|(name, listen)| {
        json!({"listen": listen, "service": {"name": name, "namespace": SHOP, "port": 80}})
    });
    let sidecar = host(cluster, controllers, plan, upstreams.collect()).await?;
    Ok((listeners, sidecar))
}

/// A sidecar outside of the cluster, in a namespace that takes it in.
async fn host(
    cluster: &Kubernetes,
    controllers: &Cluster,
    plan: Plan,
    upstreams: Vec<Value>,
) -> anyhow::Result<Sidecar> {
    let spec = json!({"serviceAccount": plan.name, "upstreams": upstreams});
    cluster
        .apply(&object_in(&plan.namespace, "Workload", &plan.name, &spec))
        .await?;
    Sidecar::start(controllers, plan).await
}

async fn until_answered(
    listen: SocketAddr,
    line: &str,
    status: u16,
    told: &str,
) -> anyhow::Result<()> {
    let expected = (status, told.to_owned());
    wait::until(line, FOUNDING_LIMIT, async || {
        let seen = outcome(listen, line).await?;
        ensure!(seen == expected, "{seen:?} instead of {expected:?}");
        Ok::<_, anyhow::Error>(())
    })
    .await
}

/// What became of a request, as a case writes it.
async fn outcome(listen: SocketAddr, line: &str) -> anyhow::Result<(u16, String)> {
    let answer = ask(listen, line).await?;
    let told = match answer.status {
        200 => {
            let seen = answer.seen()?;
            let (server, path) = (seen.field("server"), seen.field("path"));
            match line.contains(&path) {
                true => server,
                false => format!("{server} {path}"),
            }
        }
        300..400 => {
            let location = answer.header("location");
            let path = location.splitn(4, '/').nth(3).unwrap_or_default();
            format!("/{path}")
        }
        _ => String::new(),
    };
    Ok((answer.status, told))
}

#[test]
fn each_request_is_answered_as_routes_say_and_each_status_says_so() -> anyhow::Result<()> {
    Kubernetes::bare(async |cluster| {
        define_all(cluster).await?;
        let controllers = controllers(cluster).await?;
        open_shop(cluster, &["web", "next"]).await?;
        cluster.kubectl(&["create", "namespace", "bank"]).await?;
        let ledger = json!({"selector": {"app": "ledger"}, "ports": [{"port": 80}]});
        cluster
            .apply(&object_in("bank", "Service", "ledger", &ledger))
            .await?;
        until_agreed(&controllers, "services", &["next", "web"]).await?;

        let plan = Plan::caller(SHOP, "caller");
        let ([listen], _caller) = caller(cluster, &controllers, plan, ["web"]).await?;
        let mut servers = Vec::new();
        for (namespace, name) in [(SHOP, "web"), (SHOP, "next"), ("bank", "ledger")] {
            let plan = Plan::server(namespace, name, "http", ports::free());
            let application = Application::start_at(name, plan.ports[0].3).await?;
            let sidecar = host(cluster, &controllers, plan, Vec::new()).await?;
            servers.push((application, sidecar));
        }
        let mut wrong = Vec::new();
        for case in cases() {
            cluster.apply(&route("case", "web", &case.rules)).await?;
            until_told(cluster, "httproutes", "case", case.told)
                .await
                .context(case.name)?;
            for (line, status, told) in case.requests {
                if let Err(error) = until_answered(listen, line, *status, told).await {
                    wrong.push(format!("{}: {error:#}", case.name));
                }
            }
        }
        ensure!(wrong.is_empty(), "{}", wrong.join("\n"));

        // It stays: a policy is live only when every caller has it.
        let _desk = by_a_consumers_route(cluster, &controllers, listen).await?;
        by_a_grant(cluster, listen).await?;
        again_by_a_policy(cluster, listen).await?;
        by_weights(cluster, listen).await?;
        by_routes_of_other_kinds(cluster, &controllers).await
    })
}

/// Who routes for his own namespace's clients routes for nobody else, and needs no grant.
async fn by_a_consumers_route(
    cluster: &Kubernetes,
    controllers: &Cluster,
    listen: SocketAddr,
) -> anyhow::Result<Sidecar> {
    cluster.kubectl(&["create", "namespace", "desk"]).await?;
    let plan = Plan::caller("desk", "caller");
    let ([at_desk], desk) = caller(cluster, controllers, plan, ["web"]).await?;
    until_answered(at_desk, "GET /", 500, "").await?;
    let parent = json!({"group": "", "kind": "Service", "name": "web", "namespace": SHOP});
    let next = json!([{"name": "next", "namespace": SHOP, "port": 80}]);
    let spec = json!({"parentRefs": [parent], "rules": [{"backendRefs": next}]});
    cluster
        .apply(&object_in("desk", "HTTPRoute", "own", &spec))
        .await?;
    until_told_in(cluster, "desk", ["httproutes", "own"], GOOD).await?;
    until_answered(at_desk, "GET /", 200, "next").await?;
    until_answered(listen, "GET /", 500, "").await?;
    Ok(desk)
}

/// The last case leads to another namespace's service: its requests pass for as long as that namespace grants it.
async fn by_a_grant(cluster: &Kubernetes, listen: SocketAddr) -> anyhow::Result<()> {
    let from =
        json!({"group": "gateway.networking.k8s.io", "kind": "HTTPRoute", "namespace": SHOP});
    let grant = json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "ReferenceGrant", "metadata": {"name": "routes"},
        "spec": {"from": [from], "to": [{"group": "", "kind": "Service", "name": "ledger"}]},
    });
    cluster.apply_in("bank", vec![grant]).await?;
    until_told(cluster, "httproutes", "case", GOOD).await?;
    until_answered(listen, "GET /", 200, "ledger").await?;
    let withdraw = ["-n", "bank", "delete", "referencegrant", "routes"];
    cluster.kubectl(&withdraw).await?;
    until_told(cluster, "httproutes", "case", NOT_GRANTED).await?;
    until_answered(listen, "GET /", 500, "").await
}

/// Retries are a policy's affair.
async fn again_by_a_policy(cluster: &Kubernetes, listen: SocketAddr) -> anyhow::Result<()> {
    let rules = json!([{"backendRefs": to(&[("web", 1)])}]);
    cluster.apply(&route("case", "web", &rules)).await?;
    let failing = "GET / x-reply-status=503 x-fail-first=1 x-key=";
    until_answered(listen, &format!("{failing}before"), 503, "").await?;
    // As people write it: an `on` without quotes is a truth value to kubectl.
    let policy = format!(
        "apiVersion: maille.dev/v1alpha1\nkind: TrafficPolicy\nmetadata: {{name: web, namespace: {SHOP}}}\n\
         spec: {{targetRef: {{name: web}}, retries: {{attempts: 2, on: [503]}}}}\n"
    );
    cluster.apply(&policy).await?;
    let live = "Accepted=True/Accepted Live=True/Acknowledged";
    until_told(cluster, "trafficpolicies", "web", live).await?;
    let (status, _) = outcome(listen, &format!("{failing}after")).await?;
    ensure!(
        status == 200,
        "a failed attempt was not made again: {status}"
    );
    Ok(())
}

/// Two services share the requests as their weights say.
async fn by_weights(cluster: &Kubernetes, listen: SocketAddr) -> anyhow::Result<()> {
    let rules = json!([{"backendRefs": to(&[("web", 9), ("next", 1)])}]);
    cluster.apply(&route("case", "web", &rules)).await?;
    until_told(cluster, "httproutes", "case", GOOD).await?;
    until_answered(listen, "GET /", 200, "next").await?;
    let mut shares = [0, 0];
    for _ in 0..1_000 {
        let (status, server) = outcome(listen, "GET /").await?;
        ensure!(status == 200, "{status} by {server}");
        shares[usize::from(server == "next")] += 1;
    }
    // A tenth, give or take five standard deviations.
    ensure!((50..=150).contains(&shares[1]), "{shares:?} of 1,000");
    Ok(())
}

/// Applications behind one sidecar, each at a port that speaks something else, and a service for each port: `grpc-<name>`, `tcp-<name>`, `tls-<name>`.
async fn polyglot(
    cluster: &Kubernetes,
    controllers: &Cluster,
    name: &'static str,
) -> anyhow::Result<([Application; 2], Sidecar)> {
    let applications = [
        Application::start(name).await?,
        Application::start(name).await?,
    ];
    let [calls, connections] = applications.each_ref().map(Application::address);
    let speaks = [
        ("grpc", 81, calls),
        ("tcp", 82, connections),
        ("tls", 83, tls::server(name).await?),
    ];
    let services = speaks.map(|(protocol, ..)| {
        let port =
            json!({"name": "main", "port": 80, "targetPort": protocol, "appProtocol": protocol});
        let spec = json!({"selector": {"app": name}, "ports": [port]});
        object_in(SHOP, "Service", &format!("{protocol}-{name}"), &spec)
    });
    cluster.apply(&services.join("\n---\n")).await?;
    let ports = speaks.map(|(protocol, number, application)| {
        let text = protocol.to_owned();
        (text.clone(), number, text, application)
    });
    let plan = Plan {
        ports: ports.into(),
        ..Plan::caller(SHOP, name)
    };
    let sidecar = host(cluster, controllers, plan, Vec::new()).await?;
    Ok((applications, sidecar))
}

/// Calls, connections, and connections with a TLS of their own go as routes of their kinds say.
async fn by_routes_of_other_kinds(
    cluster: &Kubernetes,
    controllers: &Cluster,
) -> anyhow::Result<()> {
    let _one = polyglot(cluster, controllers, "one").await?;
    let ([two, _connections], _two) = polyglot(cluster, controllers, "two").await?;
    let first = ["grpc-one", "tcp-one", "tls-one"];
    let plan = Plan::caller(SHOP, "visitor");
    let ([calls, connections, secure], _visitor) =
        caller(cluster, controllers, plan, first).await?;

    let matches = json!([{"method": {"service": "shop.Cart"}}]);
    let rules = [
        json!({"rules": [{"matches": matches, "backendRefs": to(&[("grpc-two", 1)])}]}),
        json!({"rules": [{"backendRefs": to(&[("tcp-two", 1)])}]}),
        json!({"rules": [{"backendRefs": to(&[("tls-two", 1)])}], "hostnames": ["*.test"]}),
    ];
    let kinds = ["GRPCRoute", "TCPRoute", "TLSRoute"];
    for ((kind, service), spec) in kinds.into_iter().zip(first).zip(rules) {
        cluster
            .apply(&route_of(kind, "other", service, spec))
            .await?;
        until_told(cluster, kind, "other", GOOD).await?;
    }
    let what = "each goes where its route says";
    wait::until(what, FOUNDING_LIMIT, async || {
        let taken = client::call(calls, "/shop.Cart/Add x-key=cart").await?;
        let left = client::call(calls, "/shop.Desk/Add").await?;
        let ends = [taken.grpc_status(), left.grpc_status()];
        let reached = two.attempts("cart");
        ensure!(
            ends == ["0", "12"] && reached > 0,
            "calls end with {ends:?}, {reached} at `two`"
        );
        let server = ask(connections, "GET /").await?.seen()?.field("server");
        ensure!(server == "two", "a connection goes to {server}");
        let named = tls::answer(secure, &tls::hello("a.test")?).await?;
        let other = tls::answer(secure, &tls::hello("a.example")?).await?;
        ensure!(
            named == "two" && other.is_empty(),
            "by their names they go to `{named}` and `{other}`"
        );
        Ok::<_, anyhow::Error>(())
    })
    .await
}
