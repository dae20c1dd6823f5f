//! The other routes that compete with Ingresses for a host. Pure.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::networking::v1::Ingress;
use serde_json::Value;
use xds_api::gateway::{ANY_HOST, shard_of};

use super::changes::is_generated;
use controller_ingress::OtherRoute;
use controller_model::gateway::{ResolvedGateway, rule_policies};
use controller_model::{Kind, Mesh, ObjectKey, State};

/// Returns the attached HTTPRoutes that have exactly this hostname, or none if it is empty.
fn attached<'a>(
    mesh: &'a Mesh,
    gateway: &'a ResolvedGateway,
    hostname: &'a str,
) -> impl Iterator<Item = &'a ObjectKey> {
    let shard = shard_of(if hostname.is_empty() {
        ANY_HOST
    } else {
        hostname
    });
    let routes = gateway.shard_routes(mesh, shard).into_iter();
    routes.filter(move |route| {
        let names = mesh.hostnames_of(route);
        route.kind() == Kind::HttpRoute
            && (names.iter().any(|it| it == hostname) || (names.is_empty() && hostname.is_empty()))
            && !gateway.listeners_for(mesh, route).is_empty()
    })
}

/// Returns the routes for a hostname that were not generated from an Ingress.
pub(super) fn written_by_users(
    state: &State,
    gateway: &ResolvedGateway,
    hostname: &str,
) -> Vec<OtherRoute> {
    let mesh = state.mesh();
    let routes = attached(mesh, gateway, hostname);
    let routes = routes.filter(|route| !state.observed().get(*route).is_some_and(is_generated));
    let describe = |route: &ObjectKey| {
        let mut manifest: Value = serde_json::from_str(mesh.stored(route)?.json).ok()?;
        manifest["kind"] = route.kind().name().into();
        let rules = manifest["spec"]["rules"].as_array().into_iter().flatten();
        let mut names = rules.map(|rule| rule["name"].as_str());
        let has_policies = names.any(|rule| {
            let policies = rule_policies(mesh, route, rule);
            !policies.authorization.is_empty()
                || policies.jwt.is_some()
                || policies.basic_auth.is_some()
                || policies.external_auth.is_some()
                || policies.http.iter().any(|(_, spec)| spec.rewrite.is_some())
        });
        Some(OtherRoute {
            manifest,
            has_policies,
        })
    };
    routes.filter_map(describe).collect()
}

/// Indexes Ingresses of any class by the hosts of their rules.
pub(super) fn by_host<'a>(
    ingresses: impl Iterator<Item = &'a Ingress>,
) -> BTreeMap<&'a str, Vec<&'a Ingress>> {
    let mut index = BTreeMap::<&str, Vec<&Ingress>>::new();
    for ingress in ingresses {
        let rules = ingress.spec.iter().flat_map(|it| it.rules.iter().flatten());
        let hosts = rules.map(|rule| rule.host.as_deref().unwrap_or_default());
        for host in BTreeSet::from_iter(hosts) {
            index.entry(host).or_default().push(ingress);
        }
    }
    index
}

/// Returns whether a route may get requests for one of the hosts of an Ingress.
pub(super) fn serves_host_of(mesh: &Mesh, gateway: &ResolvedGateway, ingress: &Ingress) -> bool {
    let rules = ingress
        .spec
        .iter()
        .flat_map(|spec| spec.rules.iter().flatten());
    let mut hostnames = vec![String::new()];
    for host in rules.filter_map(|rule| rule.host.as_deref()) {
        let parents = host.match_indices('.').map(|(dot, _)| &host[dot..]);
        hostnames.extend(parents.map(|parent| format!("*{parent}")));
        hostnames.push(host.to_owned());
    }
    let mut hostnames = hostnames.iter();
    hostnames.any(|it| attached(mesh, gateway, it).next().is_some())
}
