//! EgressNetworks. Linkerd decides by address, and Maille has one egress mode for each namespace.
//!
//! A namespace that has an EgressNetwork ignores those of the global egress namespace.

use std::collections::{BTreeMap, BTreeSet};

use cli_core::util::json::ValueExt;
use ipnet::IpNet;
use serde::Deserialize;
use serde_json::{Value, json};

use super::context::PolicyContext;
use super::egress_routes::{EgressRoute, FirstRoutes, RivalRoutes};
use super::matches::parents_of_kind;
use super::schema::{ALL_NETWORKS, SourceNetwork, parse_spec};
use crate::source::{POLICY_GROUP, SourceObject};

const KIND: &str = "EgressNetwork";

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct EgressNetworkSpec {
    traffic_policy: EgressAction,
    networks: Option<Vec<SourceNetwork>>,
}

#[derive(PartialEq, Deserialize)]
enum EgressAction {
    Allow,
    Deny,
}

struct EgressNetwork<'a> {
    object: &'a SourceObject,
    denies: bool,
    /// `None` if the object is invalid.
    addresses: Option<Vec<IpNet>>,
}

pub(super) fn translate(context: &mut PolicyContext<'_>) {
    let input = context.input;
    let global = input.settings.egress_namespace.as_str();
    let mut scopes: BTreeMap<&str, Vec<EgressNetwork<'_>>> = BTreeMap::new();
    for object in input.of_kind(POLICY_GROUP, KIND) {
        scopes
            .entry(object.namespace())
            .or_default()
            .push(read_network(context, object));
    }
    let routes = read_routes(context);
    let mut namespaces = context.namespaces();
    namespaces.extend(scopes.keys());
    namespaces.extend(routes.iter().map(|it| it.object.namespace()));
    let routes = without_ignored(context, &routes);
    if let Some(only) = &input.only_namespace {
        namespaces = BTreeSet::from([only.as_str()]);
    }
    let mut denying = BTreeSet::new();
    for &namespace in &namespaces {
        let Some(networks) = scopes.get(namespace).or(scopes.get(global)) else {
            continue;
        };
        let owner = networks[0].object.namespace();
        let sources = BTreeSet::from([namespace, owner]).into_iter();
        let written = sources.flat_map(|source| routes_in(&routes, source));
        let visible = written.filter(|route| route.network.namespace() == owner);
        if translate_namespace(context, namespace, networks, &Vec::from_iter(visible)) {
            denying.insert(namespace);
        }
    }
    if !denying.is_empty() {
        set_modes(context, &namespaces, &denying);
    }
}

fn read_network<'a>(
    context: &mut PolicyContext<'_>,
    object: &'a SourceObject,
) -> EgressNetwork<'a> {
    context.migration.list(&object.id);
    let parsed = parse_spec(object).and_then(|spec: EgressNetworkSpec| {
        let addresses = match spec.networks {
            Some(networks) => networks
                .iter()
                .flat_map(|it| subtract(&[it.cidr.0], &it.exceptions()))
                .collect(),
            None => outside_cluster(context)?,
        };
        Ok(EgressNetwork {
            object,
            denies: spec.traffic_policy == EgressAction::Deny,
            addresses: Some(addresses),
        })
    });
    parsed.unwrap_or_else(|error| {
        context
            .migration
            .refuse(&object.id, "spec", format!("all egress is denied: {error}"));
        EgressNetwork {
            object,
            denies: true,
            addresses: None,
        }
    })
}

fn outside_cluster(context: &PolicyContext<'_>) -> Result<Vec<IpNet>, String> {
    let all = Vec::from_iter(ALL_NETWORKS.iter().filter_map(|it| it.parse().ok()));
    Ok(subtract(&all, &context.cluster_networks()?))
}

/// Returns the addresses of `networks` that are not in `holes`.
fn subtract(networks: &[IpNet], holes: &[IpNet]) -> Vec<IpNet> {
    let remaining = networks
        .iter()
        .filter(|it| !holes.iter().any(|hole| hole.contains(*it)));
    let pieces = remaining.flat_map(|network| {
        if holes.iter().any(|hole| network.contains(hole)) {
            let halves = network
                .subnets(network.prefix_len() + 1)
                .into_iter()
                .flatten();
            subtract(&Vec::from_iter(halves), holes)
        } else {
            vec![*network]
        }
    });
    pieces.collect()
}

fn read_routes<'a>(context: &mut PolicyContext<'a>) -> Vec<EgressRoute<'a>> {
    let (input, mut routes) = (context.input, Vec::new());
    for object in input.objects() {
        for parent in parents_of_kind(object, KIND) {
            context.migration.list(&object.id);
            let (namespace, name) = (
                parent["namespace"].as_str().unwrap_or(object.namespace()),
                parent["name"].text(),
            );
            match input.get(POLICY_GROUP, KIND, namespace, name) {
                Some(network) => routes.push(EgressRoute {
                    object,
                    network,
                    parent,
                }),
                None => context.report_missing(
                    &object.id,
                    "parentRefs",
                    &format!("the {KIND} {namespace}/{name}"),
                ),
            }
        }
    }
    routes
}

/// Returns those of a namespace among some routes, which are in the order of their objects.
fn routes_in<'r, 'a>(routes: &'r [EgressRoute<'a>], namespace: &str) -> &'r [EgressRoute<'a>] {
    let start = routes.partition_point(|route| route.object.namespace() < namespace);
    let end = routes.partition_point(|route| route.object.namespace() <= namespace);
    &routes[start..end]
}

/// Returns the routes that Linkerd uses, and reports the others.
fn without_ignored<'a>(
    context: &mut PolicyContext<'_>,
    routes: &[EgressRoute<'a>],
) -> Vec<EgressRoute<'a>> {
    let first_routes = FirstRoutes::new(routes);
    let mut used = Vec::new();
    for route in routes {
        if let Some(reason) = route.reason_to_ignore(&first_routes) {
            let message = format!("Linkerd ignores it, so it is not translated: {reason}");
            context.migration.differ(&route.object.id, "spec", message);
        } else {
            used.push(*route);
        }
    }
    used
}

/// Emits the ExternalServices of a namespace, and returns whether it must deny other egress.
fn translate_namespace<'a>(
    context: &mut PolicyContext<'a>,
    namespace: &str,
    networks: &[EgressNetwork<'a>],
    routes: &[&EgressRoute<'a>],
) -> bool {
    let denying = Vec::from_iter(networks.iter().filter(|it| it.denies));
    let rivals = RivalRoutes::new(routes);
    let mut causes = Vec::from_iter(denying.iter().map(|it| &it.object.id));
    for route in routes {
        let id = &route.object.id;
        let result = if denying.iter().any(|it| it.object.id == route.network.id) {
            route
                .check_rivals(&rivals)
                .and_then(|()| allow_route(context, namespace, route, &denying))
        } else {
            let message = "its network allows all traffic, so it is not translated; for its \
                metrics or timeouts, write an ExternalService";
            route
                .check_passthrough()
                .map(|_| context.migration.differ(id, "parentRefs", message))
        };
        if let Err(error) = result {
            context.migration.refuse(
                id,
                "spec",
                format!("it allows nothing, and unlisted egress is denied: {error}"),
            );
            causes.push(id);
        }
    }
    if !denying.is_empty() {
        report_denials(context, networks);
        if context.input.only_namespace.is_some() && denying[0].object.namespace() != namespace {
            let message = "only this namespace is restricted; after the last one, set \
                `egress.mode: Deny` in the MeshSettings";
            context
                .migration
                .differ(&denying[0].object.id, "trafficPolicy", message);
        }
    }
    context.mesh_settings_sources.extend(causes.first());
    !causes.is_empty()
}

fn report_denials(context: &mut PolicyContext<'_>, networks: &[EgressNetwork<'_>]) {
    let denied = networks
        .iter()
        .filter(|it| it.denies)
        .flat_map(|it| it.addresses.iter().flatten().copied());
    let undenied = subtract(
        &outside_cluster(context).unwrap_or_default(),
        &Vec::from_iter(denied),
    );
    let denies_all = !undenied.iter().any(|it| it.addr().is_ipv4());
    for network in networks.iter().filter(|it| it.addresses.is_some()) {
        let id = &network.object.id;
        if network.denies && denies_all {
            let message = "Maille denies every destination that is neither in the mesh nor in an \
                ExternalService, also in the cluster's networks";
            context.migration.differ(id, "trafficPolicy", message);
        } else {
            let message = "all unlisted egress is denied, because Maille cannot deny only some \
                networks; list the allowed addresses and ports in an ExternalService";
            context.migration.refuse(id, "networks", message);
        }
    }
}

fn allow_route(
    context: &mut PolicyContext<'_>,
    namespace: &str,
    route: &EgressRoute<'_>,
    denying: &[&EgressNetwork<'_>],
) -> Result<(), String> {
    let id = &route.object.id;
    let (mut addresses, mut others) = (Vec::new(), Vec::new());
    for network in denying {
        let listed = network
            .addresses
            .as_ref()
            .ok_or_else(|| format!("{} is refused; correct that", network.object.id))?;
        if network.object.id == route.network.id {
            addresses.clone_from(listed);
        } else {
            others.push(network);
        }
    }
    if !others.is_empty() && id.kind != "TCPRoute" {
        let message = "its hosts may resolve into another network that denies; write an \
            ExternalService for them";
        return Err(message.to_owned());
    }
    // A network that lists no addresses is less specific than a part of it. Any other may win.
    let is_specific = addresses.iter().all(|it| it.prefix_len() >= 8);
    for other in others
        .iter()
        .filter(|it| !is_specific || it.object.spec().get("networks").is_some())
    {
        let remaining = subtract(&addresses, other.addresses.as_deref().unwrap_or_default());
        if remaining != addresses {
            context.migration.differ(
                id,
                "parentRefs",
                format!("the addresses of {} stay denied", other.object.id),
            );
        }
        addresses = remaining;
    }
    if id.namespace == context.input.settings.egress_namespace {
        let message = "only the namespaces of the input get its ExternalService; copy that to \
            maille-system to allow it in all";
        context.migration.differ(id, "parentRefs", message);
    }
    if matches!(id.kind.as_str(), "HTTPRoute" | "GRPCRoute") {
        let message = "other requests for its hosts get 404 instead of 403, also in audit mode";
        context.migration.differ(id, "rules", message);
    }
    let mut manifests = route.manifests(namespace, &addresses)?.into_iter();
    let is_valid = manifests.all(|it| context.migration.emit(id, it));
    is_valid
        .then_some(())
        .ok_or_else(|| "its translation is invalid".to_owned())
}

/// Sets `egress` in the MeshSettings. The namespaces that need no denial keep their mode.
fn set_modes(
    context: &mut PolicyContext<'_>,
    namespaces: &BTreeSet<&str>,
    denying: &BTreeSet<&str>,
) {
    let current = &context.mesh_settings["egress"];
    let former = current
        .get("mode")
        .cloned()
        .unwrap_or_else(|| json!("Allow"));
    let mode = if denying.contains(context.input.settings.egress_namespace.as_str()) {
        context.denying_mode(&former)
    } else {
        former.clone()
    };
    let listed = current["overrides"].items();
    let mut overrides: BTreeMap<&str, Value> = listed
        .map(|it| (it["namespace"].text(), it["mode"].clone()))
        .collect();
    for namespace in namespaces {
        let own = overrides.get(namespace).unwrap_or(&former);
        let own = if denying.contains(namespace) {
            context.denying_mode(own)
        } else {
            own.clone()
        };
        if own != mode || overrides.contains_key(namespace) {
            overrides.insert(namespace, own);
        }
    }
    let overrides = Vec::from_iter(
        overrides
            .iter()
            .map(|(namespace, mode)| json!({"namespace": namespace, "mode": mode})),
    );
    context.mesh_settings["egress"] = json!({"mode": mode, "overrides": overrides});
}
