//! `maille routes`: lists the rules of all route kinds, one per line, with their traffic.

mod operations;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{FailureContext, Outcome};
use cli_core::printer::{Printer, Rows, eprint, or_dash};
use cli_core::traffic::{self, Figures, PartyView};
use cli_core::util::json::ValueExt;
use serde::Serialize;
use serde_json::Value;
use xds_api::generated::maille::v1 as api;

use crate::args::objects::Routes;
use crate::objects::query;
use operations::OperationView;

/// The route kinds.
const KINDS: [&str; 4] = ["HTTPRoute", "GRPCRoute", "TLSRoute", "TCPRoute"];

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RuleView {
    kind: String,
    namespace: String,
    route: String,
    rule: usize,
    services: Vec<String>,
    /// The Gateways and ListenerSets, such as `gateway/edge`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    gateways: Vec<String>,
    matches: Vec<String>,
    backends: Vec<String>,
    filters: Vec<String>,
    timeout: String,
    /// The name under which proxies report the rule's traffic.
    #[serde(skip)]
    reported_as: String,
    traffic: Figures,
}

pub(in crate::commands) async fn run(
    args: &Routes,
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    let service = args.service.as_deref().map(without_kind);
    let selector = selector(service, args);
    let namespace = selector.namespace.clone();
    let request = operations::request(selector, args.window.time_window);
    if args.by_path {
        let response = traffic::fetch(cluster, &request, printer).await?;
        let operations = operations::operations(&response.rows, &namespace, false);
        if response.has_hidden_paths {
            eprint(traffic::HIDDEN_PATHS);
        } else if operations.iter().any(|it| it.operation.is_empty()) {
            eprint(
                "a row without a request has the paths beyond the limit or older than 15 minutes, and the traffic of clients that report no paths",
            );
        }
        return printer.result(&operations, || operations::table(&operations));
    }
    let mut rules = rules(service, args, cluster).await?;
    // Listing rules must not depend on the permission to view traffic, or wait for it.
    let query = async |mut client: Client| client.traffic(request.clone()).await;
    let response = cluster
        .request("cannot read traffic statistics", query)
        .await;
    let response = response.inspect_err(|failure| eprint(&format!("warning: {failure}")));
    let response = response.unwrap_or_default();
    let by_rule = traffic::route_traffic(&response.rows, |flow| Some(flow.route.clone()));
    for rule in &mut rules {
        rule.traffic = by_rule.get(&rule.reported_as).cloned().unwrap_or_default();
    }
    let unrouted = operations::operations(&response.rows, &namespace, true);
    if !printer.is_structured() {
        traffic::notes(&response)
            .iter()
            .for_each(|note| eprint(note));
    }
    if rules.is_empty() && (unrouted.is_empty() || printer.is_structured()) {
        eprint(&args.scope.empty_message());
    }
    printer.result(&rules, || {
        if rules.is_empty() && !unrouted.is_empty() {
            operations::table(&unrouted)
        } else {
            table(&rules, &unrouted)
        }
    })
}

/// Selects the traffic of the Service, or else of the namespace.
fn selector(service: Option<&str>, args: &Routes) -> api::TrafficSelector {
    let (namespace, name) = match service.map(|name| (name, name.split_once('/'))) {
        Some((_, Some(qualified))) => qualified,
        Some((name, None)) => (traffic::scope_namespace(&args.scope), name),
        None => (traffic::scope_namespace(&args.scope), ""),
    };
    api::TrafficSelector {
        namespace: namespace.to_owned(),
        kind: service.map_or("", |_| PartyView::SERVICE).to_owned(),
        name: name.to_owned(),
    }
}

/// Reads the rules of `service`, or else of the namespace.
async fn rules(service: Option<&str>, args: &Routes, cluster: &Cluster) -> Outcome<Vec<RuleView>> {
    let mut namespaces = vec![args.scope.namespace.as_str()];
    // The routes of a service are in its own namespace, and in those of its clients.
    if let Some((namespace, _)) = service.and_then(|service| service.split_once('/'))
        && namespace != args.scope.namespace
        && !args.scope.all_namespaces
    {
        namespaces.push(namespace);
    }
    // With `-A`, an unqualified name stands for a Service of any namespace.
    let selector = selector(service, args);
    let related_to = (service.is_some() && !selector.namespace.is_empty()).then_some(selector);
    let mut rules = Vec::new();
    for namespace in namespaces {
        for kind in KINDS {
            let request = api::GetRequest {
                kind: kind.into(),
                namespace: namespace.to_owned(),
                all_namespaces: args.scope.all_namespaces,
                related_to: related_to.clone(),
                ..Default::default()
            };
            let response = query::fetch(&request, cluster).await;
            for object in response.rpc_context("cannot list the routes")?.objects {
                rules.extend(rules_of(&object, &query::parse(&object)?));
            }
        }
    }
    if let Some(service) = service {
        rules.retain(|rule| has_parent(rule, service));
    }
    Ok(rules)
}

/// Strips the kind from `svc/api`.
fn without_kind(service: &str) -> &str {
    let is_kind = |text: &str| matches!(&*text.to_lowercase(), "svc" | "service" | "services");
    match service.split_once('/') {
        Some((kind, name)) if is_kind(kind) => name,
        _ => service,
    }
}

/// Returns whether a rule is attached to `service`, given as `name` or `namespace/name`. A parent
/// without a namespace is in the route's namespace.
fn has_parent(rule: &RuleView, service: &str) -> bool {
    rule.services.iter().any(|parent| {
        let parent = parent.split(':').next().unwrap_or_default();
        let local = (rule.namespace.as_str(), parent);
        let (namespace, name) = parent.split_once('/').unwrap_or(local);
        match service.split_once('/') {
            Some(qualified) => qualified == (namespace, name),
            None => service == name,
        }
    })
}

fn rules_of(object: &api::Object, route: &Value) -> Vec<RuleView> {
    let spec = &route["spec"];
    let is_gateway = |parent: &&Value| matches!(parent["kind"].text(), "Gateway" | "ListenerSet");
    let (gateways, services): (Vec<_>, Vec<_>) = spec["parentRefs"].items().partition(is_gateway);
    let with_kind = |parent: &Value| {
        let kind = parent["kind"].text().to_lowercase();
        format!("{kind}/{}", reference(parent))
    };
    let gateways: Vec<String> = gateways.into_iter().map(with_kind).collect();
    let services: Vec<String> = services.into_iter().map(reference).collect();
    let hostnames: Vec<&str> = spec["hostnames"].items().map(Value::text).collect();
    spec["rules"]
        .items()
        .enumerate()
        .map(|(index, rule)| RuleView {
            kind: object.kind.clone(),
            namespace: object.namespace.clone(),
            route: object.name.clone(),
            rule: index + 1,
            services: services.clone(),
            gateways: gateways.clone(),
            matches: describe_matches(&hostnames, rule),
            backends: rule["backendRefs"].items().map(describe_backend).collect(),
            filters: rule["filters"]
                .items()
                .filter_map(|filter| filter["type"].as_str().map(String::from))
                .collect(),
            timeout: rule["timeouts"]["request"].text().to_owned(),
            reported_as: {
                let rule = rule["name"]
                    .as_str()
                    .map_or(index.to_string(), str::to_owned);
                format!("{}/{}#{rule}", object.namespace, object.name)
            },
            traffic: Figures::default(),
        })
        .collect()
}

fn table(rules: &[RuleView], unrouted: &[OperationView]) -> Rows {
    let mut rows = Rows::new(
        [
            "namespace",
            "route",
            "rule",
            "service",
            "matches",
            "backends",
            "timeout",
        ]
        .into_iter()
        .chain(operations::COLUMNS),
    )
    .wide(["filters", "kind", "statuses"]);
    let joined = |texts: &[String], separator: &str, none: &str| {
        if texts.is_empty() {
            none.to_string()
        } else {
            texts.join(separator)
        }
    };
    for rule in rules {
        let definition = [
            rule.namespace.clone(),
            rule.route.clone(),
            rule.rule.to_string(),
            joined(&[&*rule.services, &rule.gateways].concat(), ",", "-"),
            joined(&rule.matches, " | ", "everything"),
            joined(&rule.backends, " ", "-"),
            or_dash(&rule.timeout),
        ];
        let wide = [
            joined(&rule.filters, ",", "-"),
            rule.kind.clone(),
            rule.traffic.status_summary(),
        ];
        rows.push(
            definition
                .into_iter()
                .chain(operations::cells(&rule.traffic))
                .chain(wide),
        );
    }
    for it in unrouted {
        let definition = [&*it.namespace, "", "", &it.service, &it.operation, "", ""].map(or_dash);
        let wide = ["", "", &it.traffic.status_summary()].map(or_dash);
        rows.push(
            definition
                .into_iter()
                .chain(operations::cells(&it.traffic))
                .chain(wide),
        );
    }
    rows
}

/// Lists the alternatives of a rule. Each match applies to all of the route's hostnames.
fn describe_matches(hostnames: &[&str], rule: &Value) -> Vec<String> {
    let matches: Vec<String> = rule["matches"].items().map(describe_match).collect();
    if hostnames.is_empty() {
        matches
    } else if matches.is_empty() {
        hostnames.iter().map(ToString::to_string).collect()
    } else {
        let with_hosts = |condition| format!("{} {condition}", hostnames.join(","));
        matches.into_iter().map(with_hosts).collect()
    }
}

fn describe_match(value: &Value) -> String {
    let mut parts = Vec::new();
    if let Some(method) = value["method"].as_str() {
        parts.push(method.to_string());
    }
    if let Some(path) = value["path"]["value"].as_str() {
        let prefix = match value["path"]["type"].text() {
            "Exact" => "=",
            "RegularExpression" => "~",
            _ => "",
        };
        parts.push(format!("{prefix}{path}"));
    }
    if value["method"].is_object() {
        parts.push(describe_grpc_method(&value["method"]));
    }
    parts.extend(
        value["headers"]
            .items()
            .map(|header| format!("{}: {}", header["name"].text(), header["value"].text())),
    );
    parts.extend(
        value["queryParams"]
            .items()
            .map(|query| format!("?{}={}", query["name"].text(), query["value"].text())),
    );
    if parts.is_empty() {
        "everything".to_string()
    } else {
        parts.join(" ")
    }
}

/// Formats a gRPC method match as `shop.Cart/Add`, with `*` for an unspecified part.
fn describe_grpc_method(method: &Value) -> String {
    let prefix = if method["type"] == "RegularExpression" {
        "~"
    } else {
        ""
    };
    let part = |name: &str| method[name].as_str().unwrap_or("*");
    format!("{prefix}{}/{}", part("service"), part("method"))
}

fn describe_backend(value: &Value) -> String {
    let weight = value["weight"]
        .as_u64()
        .map(|weight| format!("={weight}"))
        .unwrap_or_default();
    format!("{}{weight}", reference(value))
}

fn reference(value: &Value) -> String {
    let port = value["port"]
        .as_u64()
        .map(|port| format!(":{port}"))
        .unwrap_or_default();
    let namespace = value["namespace"].as_str().map(|name| format!("{name}/"));
    let namespace = namespace.unwrap_or_default();
    format!("{namespace}{}{port}", value["name"].text())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_rule_is_a_line() {
        let route = json!({"spec": {
            "parentRefs": [{"kind": "Service", "name": "api", "port": 8080}],
            "rules": [
                {"matches": [{"method": "GET", "path": {"type": "Exact", "value": "/a"}, "headers": [{"name": "x", "value": "1"}]}],
                 "backendRefs": [{"name": "api-v1", "port": 8080, "weight": 90}, {"name": "api-v2", "port": 8080, "weight": 10}],
                 "timeouts": {"request": "2s"}},
                {"backendRefs": [{"name": "api-v1", "port": 8080}]}
            ]
        }});
        let lines = lines("HTTPRoute", &route);
        assert_eq!(
            lines[1],
            "demo api 1 api:8080 GET =/a x: 1 api-v1:8080=90 api-v2:8080=10 2s"
        );
        assert_eq!(lines[2], "demo api 2 api:8080 everything api-v1:8080 -");
    }

    #[test]
    fn grpc_match_is_shown_as_service_and_method() {
        let route = json!({"spec": {
            "parentRefs": [{"kind": "Service", "name": "api", "namespace": "shop"}],
            "rules": [{
                "matches": [
                    {"method": {"service": "shop.Cart", "method": "Add"}},
                    {"method": {"type": "RegularExpression", "service": "shop.*"}, "headers": [{"name": "x", "value": "1"}]},
                ],
                "backendRefs": [{"name": "api", "namespace": "shop", "port": 80}],
            }],
        }});
        let lines = lines("GRPCRoute", &route);
        assert_eq!(
            lines[1],
            "demo api 1 shop/api shop.Cart/Add | ~shop.*/* x: 1 shop/api:80 -"
        );
    }

    #[test]
    fn tls_route_shows_hostnames_as_matches() {
        let route = json!({"spec": {
            "parentRefs": [{"kind": "Service", "name": "db"}],
            "hostnames": ["db.example", "*.db.example"],
            "rules": [{"backendRefs": [{"name": "db", "port": 5432}]}],
        }});
        let lines = lines("TLSRoute", &route);
        let expected = "demo api 1 db db.example | *.db.example db:5432 -";
        assert_eq!(lines[1], expected);
    }

    #[test]
    fn gateway_parent_is_not_a_service() {
        let route = json!({"spec": {
            "parentRefs": [{"kind": "Gateway", "name": "edge"}],
            "hostnames": ["a.example", "b.example"],
            "rules": [{"matches": [{"path": {"value": "/x"}}], "backendRefs": [{"name": "api", "port": 80}]}],
        }});
        let expected = "demo api 1 gateway/edge a.example,b.example /x api:80 -";
        assert_eq!(lines("HTTPRoute", &route)[1], expected);
        let rules = rules_of(&object("HTTPRoute"), &route);
        assert!(!has_parent(&rules[0], "edge"));
    }

    #[test]
    fn a_service_is_found_by_its_name_with_and_without_its_namespace() {
        let route = json!({"spec": {
            "parentRefs": [{"name": "api", "port": 80}, {"name": "db", "namespace": "bank"}],
            "rules": [{}],
        }});
        let rules = rules_of(&object("HTTPRoute"), &route);
        for (service, expected) in [
            ("api", true),
            ("demo/api", true),
            ("bank/db", true),
            ("bank/api", false),
            ("demo/db", false),
        ] {
            assert_eq!(has_parent(&rules[0], service), expected, "{service}");
        }
    }

    fn object(kind: &str) -> api::Object {
        api::Object {
            kind: kind.to_owned(),
            namespace: "demo".to_owned(),
            name: "api".to_owned(),
            ..Default::default()
        }
    }

    fn lines(kind: &str, route: &Value) -> Vec<String> {
        let text = table(&rules_of(&object(kind), route), &[]).render(false);
        let words = |line: &str| {
            let words: Vec<_> = line.split_whitespace().collect();
            words[..words.len() - operations::COLUMNS.len()].join(" ")
        };
        text.lines().map(words).collect()
    }
}
