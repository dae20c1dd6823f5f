//! Finds the backends that deny every request of a Gateway whose route leads to them.
//!
//! A backend sees the gateway's identity, and not the outside client's. The decision runs the
//! proxy's own code on the backend's configuration.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use proxy_rules::policy::{ClientAttributes, PeerIdentity, may_allow_requests};
use proxy_rules::snapshot::{InboundPort, Rule};
use proxy_rules::translate::{ResourceValue, translate};
use xds_api::type_url::TypeUrl;

use crate::change::Change;
use crate::finding::{Code, Finding, Severity};
use crate::target_port::undeclared_target_port;
use controller_capabilities::BypassFinder;
use controller_model::gateway::{ResolvedGateway, resolve};
use controller_model::policies::hops::ServicePortName;
use controller_model::{Kind, Mesh, MeshMode, Name, ObjectKey};
use controller_xds::{gateway_identity, gateway_replicas, native_resource, served_gateway};

/// The limit on the backends that one review names, besides those of the written routes.
const MAX_NAMED: usize = 10;

/// A Gateway, and a backend of one of its routes.
type GatewayBackend = (Name, ServicePortName);

/// The first rule of a route that leads to a backend which denies the Gateway.
struct DenyingBackend {
    route: ObjectKey,
    rule: usize,
    pair: GatewayBackend,
}

/// Finds the denying backends of one mesh. Each pair is evaluated at most once.
struct BackendFinder<'a> {
    mesh: &'a Mesh,
    bypasses: BypassFinder<'a>,
    gateways: BTreeMap<Name, Option<ResolvedGateway>>,
    is_denied: BTreeMap<GatewayBackend, bool>,
}

/// Finds each denying backend of a written route, and each that the change causes for another.
pub(crate) fn find(change: &Change<'_>) -> Vec<Finding> {
    let [mut earlier, mut later] = change.meshes().map(BackendFinder::new);
    let edited = &change.affected.objects;
    // The routes that only share a host with an edited one keep their backends.
    let edits_only_routes =
        change.affected.servers.is_empty() && edited.iter().all(|key| key.kind().is_route());
    let candidates = if edits_only_routes && !edited.is_empty() {
        edited
    } else {
        &change.dependents.objects
    };
    let may_name = |namespace: &str| change.edits_namespace(namespace);
    let mut written = Vec::new();
    let mut caused = BTreeMap::new();
    for route in candidates.union(&change.written_keys) {
        for found in later.of_route(route) {
            if change.written_keys.contains(route) {
                let field = format!("spec.rules[{}].backendRefs", found.rule);
                written.push(Finding {
                    field: Some(field),
                    ..found.finding(change.after, &may_name)
                });
            } else if !earlier
                .of_route(route)
                .iter()
                .any(|it| it.pair == found.pair)
            {
                let finding = found.finding(change.after, &may_name);
                caused.entry(found.pair).or_insert(finding);
            }
        }
    }
    let mut caused = Vec::from_iter(caused.into_values());
    let more = caused.len().saturating_sub(MAX_NAMED);
    if let Some(summary) = caused.get_mut(MAX_NAMED) {
        summary.text = format!("{more} more backends now deny their Gateway; run `maille check`");
    }
    caused.truncate(MAX_NAMED + 1);
    [written, caused].concat()
}

/// Returns one failure for each denying backend whose route or Service is in some namespaces.
pub(crate) fn standing(
    mesh: &Mesh,
    includes: &dyn Fn(&str) -> bool,
    may_name: &dyn Fn(&str) -> bool,
) -> Vec<Finding> {
    let mut finder = BackendFinder::new(mesh);
    let mut findings = BTreeMap::new();
    for route in BTreeSet::from_iter(mesh.gateway_routes()) {
        for found in finder.of_route(route) {
            let (_, (service, _)) = &found.pair;
            if includes(&route.name.namespace) || includes(&service.namespace) {
                let finding = Finding {
                    severity: Severity::Failure,
                    ..found.finding(mesh, may_name)
                };
                findings.entry(found.pair).or_insert(finding);
            }
        }
    }
    findings.into_values().collect()
}

impl<'a> BackendFinder<'a> {
    fn new(mesh: &'a Mesh) -> Self {
        Self {
            mesh,
            bypasses: BypassFinder::new(mesh),
            gateways: BTreeMap::new(),
            is_denied: BTreeMap::new(),
        }
    }

    fn of_route(&mut self, route: &ObjectKey) -> Vec<DenyingBackend> {
        let mesh = self.mesh;
        let mut first_rules = BTreeMap::new();
        for gateway in mesh.gateways_of(route) {
            for (index, rule) in mesh.rules_of(route).into_iter().enumerate() {
                for backend in rule.backend_refs {
                    if backend.weight > 0 && mesh.gateway_backend_refusal(route, backend).is_none()
                    {
                        let port = (backend.service(&route.name), backend.port);
                        first_rules.entry((gateway.clone(), port)).or_insert(index);
                    }
                }
            }
        }
        first_rules.retain(|pair, _| {
            self.is_denied(pair) && self.is_attached(route, &pair.0) && !self.is_canary(route, pair)
        });
        let found = first_rules.into_iter().map(|(pair, rule)| DenyingBackend {
            route: route.clone(),
            rule,
            pair,
        });
        found.collect()
    }

    fn is_denied(&mut self, pair: &GatewayBackend) -> bool {
        let entry = self.is_denied.entry(pair.clone());
        *entry.or_insert_with(|| denies_gateway(self.mesh, pair))
    }

    fn is_attached(&mut self, route: &ObjectKey, gateway: &Name) -> bool {
        let entry = self.gateways.entry(gateway.clone());
        let resolved = entry.or_insert_with(|| resolve(self.mesh, gateway));
        let resolved = resolved.as_ref();
        resolved.is_some_and(|it| !it.listeners_for(self.mesh, route).is_empty())
    }

    /// Returns whether the backend only lacks the policy of its siblings, which has its own remedy.
    fn is_canary(&self, route: &ObjectKey, (_, backend): &GatewayBackend) -> bool {
        let mut bypasses = self.bypasses.involving(route).into_iter();
        bypasses.any(|bypass| bypass.is_denial() && bypass.backend == *backend)
    }
}

/// Returns whether some endpoints of a backend deny every request of a Gateway.
fn denies_gateway(mesh: &Mesh, (gateway, (service, port)): &GatewayBackend) -> bool {
    let may_deny = mesh.denies_by_default()
        || mesh.has_server_policies(&service.namespace)
        || mesh.mesh_wide_policies().next().is_some();
    if !may_deny {
        return false;
    }
    let mut replica_sets = BTreeSet::new();
    mesh.endpoints(service, *port).iter().any(|endpoint| {
        let workload = mesh.endpoint_workload(&endpoint.name);
        endpoint.mesh != MeshMode::None
            && replica_sets.insert((mesh.merged_labels(workload), endpoint.port))
            // The listeners of another Gateway have only that Gateway's policies.
            && served_gateway(mesh, &workload.namespace, &endpoint.identity).is_none()
            && inbound_port(mesh, workload, endpoint.port)
                .is_some_and(|inbound| !may_admit(mesh, &inbound, gateway))
    })
}

fn inbound_port(mesh: &Mesh, workload: &Name, port: u16) -> Option<Arc<InboundPort>> {
    let name = Arc::from(format!("in/{workload}"));
    let body = native_resource(mesh, TypeUrl::Listener, &name, "")?;
    match translate(TypeUrl::Listener, &name, &body).ok()? {
        ResourceValue::Inbound(inbound) => Some(Arc::clone(inbound.port(port))),
        _ => None,
    }
}

/// Returns whether a port may admit some request of some proxy of a Gateway.
fn may_admit(mesh: &Mesh, port: &InboundPort, gateway: &Name) -> bool {
    let identity = gateway_identity(mesh, gateway);
    let peer = PeerIdentity {
        id: mesh.current_identity(&identity).into(),
        namespace: gateway.namespace.as_str().into(),
        trust_domain: mesh.trust_domain().into(),
        is_foreign: false,
    };
    let admits = |address: IpAddr| {
        let client = ClientAttributes {
            peer: Some(&peer),
            address,
            certificate: None,
        };
        may_allow_requests(port, client)
    };
    let has_networks = |rule: &Rule| {
        !rule.conditions.networks.is_empty() || !rule.conditions.not_networks.is_empty()
    };
    if !port.rules.iter().any(has_networks) {
        return admits(Ipv4Addr::UNSPECIFIED.into());
    }
    let replicas = gateway_replicas(mesh, gateway);
    let addresses = Vec::from_iter(replicas.flat_map(|replica| replica.ip_addresses()));
    // A gateway that does not run yet may get any address.
    addresses.is_empty() || addresses.into_iter().any(admits)
}

impl DenyingBackend {
    /// Builds the finding, which belongs to the Service if the route may not be named.
    fn finding(&self, mesh: &Mesh, may_name: &dyn Fn(&str) -> bool) -> Finding {
        let (gateway, (service, port)) = &self.pair;
        let namespace = &self.route.name.namespace;
        let (object, route) = if may_name(namespace) {
            (self.route.clone(), self.route.to_string())
        } else {
            let route = format!("one {} of the namespace `{namespace}`", self.route.kind());
            (ObjectKey::new(Kind::Service, service.clone()), route)
        };
        let undeclared = undeclared_target_port(mesh, service, *port);
        let remedy = match undeclared {
            Some(found) if may_name(&service.namespace) && found.explains_denial(mesh) => {
                found.to_string()
            }
            _ => {
                let identity = gateway_identity(mesh, gateway);
                let identity = mesh.current_identity(&identity);
                format!("make its AuthorizationPolicies admit {identity}")
            }
        };
        let text = format!(
            "{route} sends requests to port {port} of Service {service}, which denies Gateway {gateway}; {remedy}"
        );
        Finding::new(Code::Closed, &object, text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::detachment::tests::{mesh, object, route, web};
    use crate::tests::{WEB, allow, check, deny_by_default};

    const DENIED: (Code, &str) = (
        Code::Closed,
        "sends requests to port 80 of Service shop/web, which denies Gateway shop/edge; make its AuthorizationPolicies admit spiffe://test.mesh/ns/shop/sa/edge-maille",
    );
    const OTHERS: &str =
        "rules: [{from: [{identities: ['spiffe://test.mesh/ns/shop/sa/default']}]}]";

    fn site() -> String {
        let rules = ["backendRefs: [{name: web, port: 80}]"];
        route("site", "parentRefs: [{name: edge}]", &rules)
    }

    fn edge(listener: &str) -> String {
        let spec =
            format!("gatewayClassName: maille, listeners: [{{name: any, port: 80, {listener}}}]");
        object(Kind::Gateway, "edge", &spec)
    }

    #[test]
    fn the_object_that_is_written_last_gets_the_warning() {
        let policy = allow(&[WEB, OTHERS]);
        check(&[&policy], &site(), &[DENIED]);
        check(&[&site()], &policy, &[DENIED]);
        check(&[&site(), &policy, &web("later")], &web("blue"), &[DENIED]);
        let unattached = edge("protocol: TCP");
        check(
            &[&site(), &policy, &unattached],
            &edge("protocol: HTTP"),
            &[DENIED],
        );
        let closed = (Code::Closed, "now denies all clients");
        check(&[&site()], &deny_by_default(), &[closed, DENIED]);
        // An edit that changes nothing for the gateway does not repeat it.
        check(&[&site(), &policy], &policy.replace("default", "job"), &[]);
    }

    #[test]
    fn check_fails_only_if_no_request_of_the_gateway_is_admitted() {
        let policy = |rules: &str| allow(&[WEB, rules]);
        let mesh_wide = |fields: &str| {
            let spec = format!("namespaceSelector: {{}}, {fields}");
            object(Kind::AuthorizationPolicy, "maille-system/all", &spec)
        };
        let of_shop = "rules: [{from: [{namespaces: [shop]}]}]";
        for (objects, is_denied) in [
            (String::new(), false),
            (policy(OTHERS), true),
            (deny_by_default(), true),
            (policy(&format!("action: Deny, {of_shop}")), true),
            (mesh_wide(&format!("action: Deny, {of_shop}")), true),
            (deny_by_default() + &mesh_wide(of_shop), false),
            (policy(&OTHERS.replace("default", "edge-maille")), false),
            (policy(&format!("audit: true, {OTHERS}")), false),
            (
                policy("rules: [{to: [{methods: [PUT], paths: [/a]}]}]"),
                false,
            ),
            (
                policy("action: Deny, rules: [{to: [{paths: [/admin]}]}]"),
                false,
            ),
            (policy("rules: [{from: [{networks: [10.0.0.0/8]}]}]"), false),
            (policy(OTHERS) + &edge("protocol: TCP"), false),
        ] {
            let found = crate::standing(&mesh(&[&site(), &objects]), &|_| true, &|_| true);
            let found = Vec::from_iter(
                found
                    .iter()
                    .map(|it| (it.code, it.severity, it.text.contains(DENIED.1))),
            );
            let expected = is_denied.then_some((Code::Closed, Severity::Failure, true));
            assert_eq!(found, expected.as_slice(), "{objects}");
        }
    }
}
