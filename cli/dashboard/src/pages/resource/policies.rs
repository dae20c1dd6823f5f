//! The policies that apply to a Service or a workload.

use cli_core::traffic::PartyView;
use cli_core::util::json::ValueExt;
use cli_core::util::yaml::to_yaml_text;
use maud::{Html, html};
use serde_json::{Value, json};
use xds_api::maille::v1::{Object, WorkloadSummary};
use xds_api::network_policy::selects;

use super::data::ResourceData;
use crate::widgets;

pub(super) fn table(resource: &PartyView, data: &ResourceData) -> Html {
    let rows = data.policies.iter().filter_map(|object| {
        let mut policy: Value = serde_json::from_str(&object.json).ok()?;
        let (workloads, routes) = (&data.inventory.workloads, &data.route_objects);
        let spec = Some(policy["spec"].take());
        let spec = spec.filter(|it| applies(it, resource, workloads, routes))?;
        let yaml = to_yaml_text(&spec).ok()?;
        Some(html! {
            td { details data-key=(format!("{} {}", object.kind, object.name)) { summary { (object.name) } pre { (yaml) } } }
            td .muted { (object.kind) }
        })
    });
    let rows: Vec<Html> = rows.collect();
    widgets::table(
        "Policies",
        ["Name", "Kind"],
        rows.into_iter(),
        "No policy selects this. The mesh's defaults apply.",
    )
}

/// Returns whether a policy selects the resource or any of its workloads.
fn applies(
    spec: &Value,
    resource: &PartyView,
    workloads: &[WorkloadSummary],
    routes: &[Object],
) -> bool {
    let target = &spec["targetRef"];
    if target.is_object() {
        let is_target =
            |route: &&Object| target["kind"] == route.kind && target["name"] == route.name;
        let Some(route) = routes.iter().find(is_target) else {
            return refers_to(target, resource, workloads);
        };
        let route: Value = serde_json::from_str(&route.json).unwrap_or_default();
        let mut parents = route["spec"]["parentRefs"].items();
        return parents.any(|parent| refers_to(parent, resource, workloads));
    }
    let selector = &spec["selector"];
    selector.is_null()
        || workloads
            .iter()
            .any(|it| selects(selector, &json!(it.labels)))
}

/// Returns whether a reference names the resource, or a Service or Gateway of its workloads.
fn refers_to(reference: &Value, resource: &PartyView, workloads: &[WorkloadSummary]) -> bool {
    let name = reference["name"].text();
    let namespace = reference["namespace"].as_str();
    if namespace.is_some_and(|namespace| namespace != resource.namespace) {
        return false;
    }
    match reference["kind"].as_str().unwrap_or("Service") {
        "Service" => {
            let mut services = workloads.iter().flat_map(|workload| &workload.services);
            (resource.kind == PartyView::SERVICE && resource.name == name)
                || services.any(|service| service == name)
        }
        "Gateway" => {
            let suffix = format!("/sa/{}", xds_api::gateway::service_account(name));
            let mut parties = workloads.iter().filter_map(|it| it.party.as_ref());
            parties.any(|party| party.identity.ends_with(&suffix))
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use xds_api::maille::v1::Party;

    use super::*;

    #[test]
    fn targets_resolve_through_routes() {
        let route = |name: &str, parent: Value| Object {
            kind: "HTTPRoute".to_owned(),
            name: name.to_owned(),
            json: json!({"spec": {"parentRefs": [parent]}}).to_string(),
            ..Object::default()
        };
        let routes = [
            route("checkout", json!({"name": "api"})),
            route("api", json!({"name": "api", "namespace": "bank"})),
            route("public", json!({"kind": "Gateway", "name": "edge"})),
        ];
        let gateway = [WorkloadSummary {
            party: Some(Party {
                identity: "spiffe://mesh/ns/shop/sa/edge-maille".to_owned(),
                ..Party::default()
            }),
            ..WorkloadSummary::default()
        }];
        let api = PartyView::service("shop/api").expect("the name is qualified");
        let other = PartyView::service("shop/other").expect("the name is qualified");
        for (kind, name, expected) in [
            ("Service", "api", (true, false)),
            ("ExternalService", "api", (false, false)),
            ("HTTPRoute", "checkout", (true, false)),
            ("HTTPRoute", "api", (false, false)),
            ("HTTPRoute", "public", (false, true)),
            ("Gateway", "edge", (false, true)),
            ("Gateway", "api", (false, false)),
        ] {
            let spec = json!({"targetRef": {"kind": kind, "name": name}});
            let on_service = applies(&spec, &api, &[], &routes);
            let on_gateway = applies(&spec, &other, &gateway, &routes);
            assert_eq!((on_service, on_gateway), expected, "{kind} {name}");
        }
    }
}
