//! The routes of an EgressNetwork that denies. They become ExternalServices, with routes that limit
//! their requests.

use std::collections::BTreeMap;

use cli_core::util::json::ValueExt;
use controller_model::Kind;
use controller_model::manifest::value::read_generated;
use ipnet::IpNet;
use serde_json::{Value, json};

use super::matches::{RankedMatch, read_matches};
use crate::output::{manifest, object_name};
use crate::source::{MAILLE_GROUP, POLICY_GROUP, SourceId, SourceObject};
use crate::workload::port_number;

/// Linkerd uses only the routes of the first of these kinds that a port has.
const KINDS: [&str; 4] = ["GRPCRoute", "HTTPRoute", "TLSRoute", "TCPRoute"];
/// Linkerd's name in the status of a route.
const CONTROLLER: &str = "linkerd.io/policy-controller";
/// The most networks in one ExternalService.
const MAX_NETWORKS: usize = 64;

/// A route with one of its parents.
#[derive(Clone, Copy, Debug)]
pub(super) struct EgressRoute<'a> {
    pub(super) object: &'a SourceObject,
    pub(super) network: &'a SourceObject,
    pub(super) parent: &'a Value,
}

/// An EgressNetwork and one of its ports.
type NetworkPort<'a> = (&'a SourceId, Option<u16>);

/// The first route of each kind that has a valid parent, for each port.
pub(super) struct FirstRoutes<'a>(BTreeMap<NetworkPort<'a>, Vec<EgressRoute<'a>>>);

impl<'a> FirstRoutes<'a> {
    /// Kinds conflict across namespaces, so `routes` must be those of the whole input.
    pub(super) fn new(routes: &[EgressRoute<'a>]) -> Self {
        let mut by_port = BTreeMap::<_, Vec<EgressRoute<'a>>>::new();
        for route in routes.iter().filter(|route| route.has_valid_parent()) {
            let first = by_port.entry(route.network_port()).or_default();
            if first.iter().all(|other| other.rank() != route.rank()) {
                first.push(*route);
            }
        }
        Self(by_port)
    }
}

/// The routes that may take precedence over others, for each port: the first of each kind, and
/// those that do not pass their traffic through.
pub(super) struct RivalRoutes<'a>(BTreeMap<NetworkPort<'a>, Vec<EgressRoute<'a>>>);

impl<'a> RivalRoutes<'a> {
    pub(super) fn new(routes: &[&EgressRoute<'a>]) -> Self {
        let mut by_port = BTreeMap::<_, Vec<EgressRoute<'a>>>::new();
        for route in routes {
            let rivals = by_port.entry(route.network_port()).or_default();
            let is_first = rivals.iter().all(|other| other.rank() != route.rank());
            if is_first || route.check_passthrough().is_err() {
                rivals.push(**route);
            }
        }
        Self(by_port)
    }
}

impl<'a> EgressRoute<'a> {
    fn port(&self) -> Option<u16> {
        port_number(&self.parent["port"])
    }

    fn rank(&self) -> Option<usize> {
        KINDS.iter().position(|kind| *kind == self.object.id.kind)
    }

    fn has_valid_parent(&self) -> bool {
        let group = self.parent["group"].as_str();
        self.port().is_some() && group.unwrap_or(&self.object.id.group) == POLICY_GROUP
    }

    fn network_port(&self) -> NetworkPort<'a> {
        (&self.network.id, self.port())
    }

    /// Returns why Linkerd ignores this well-formed route.
    pub(super) fn reason_to_ignore(&self, routes: &FirstRoutes<'a>) -> Option<String> {
        read_matches(self.object).ok()?;
        let rank = self.rank()?;
        let mut others = routes.0.get(&self.network_port()).into_iter().flatten();
        let winner = others.find(|other| other.rank().is_some_and(|theirs| theirs < rank));
        if let Some(winner) = winner {
            Some(format!("{} takes precedence", winner.object.id))
        } else if matches!(self.object.id.kind.as_str(), "TLSRoute" | "TCPRoute")
            && self.object.spec()["rules"].items().count() != 1
        {
            Some("it needs exactly one rule".to_owned())
        } else {
            self.is_rejected()
                .then(|| "its status is `Accepted: False`".to_owned())
        }
    }

    fn is_rejected(&self) -> bool {
        self.object.manifest["status"]["parents"]
            .items()
            .filter(|it| it["controllerName"] == CONTROLLER && self.is_parent(&it["parentRef"]))
            .flat_map(|it| it["conditions"].items())
            .any(|it| it["type"] == "Accepted" && it["status"] == "False")
    }

    /// Returns whether a reference names the parent's network and, if it has a port, that port.
    fn is_parent(&self, reference: &Value) -> bool {
        let namespace = reference["namespace"].as_str();
        reference["kind"] == "EgressNetwork"
            && reference["name"] == self.network.name()
            && namespace.unwrap_or(self.object.namespace()) == self.network.namespace()
            && reference
                .get("port")
                .is_none_or(|it| port_number(it) == self.port())
    }

    /// Fails unless the route passes its traffic unchanged to the original destination.
    pub(super) fn check_passthrough(&self) -> Result<Vec<RankedMatch<'a>>, String> {
        let matches = read_matches(self.object)?;
        if !self.has_valid_parent() {
            return Err(format!(
                "give its parent a `port` and `group: {POLICY_GROUP}`"
            ));
        }
        let rules = self.object.spec()["rules"].items();
        let mut backends = rules.flat_map(|it| it["backendRefs"].items());
        if backends.any(|it| self.is_parent(it) && it["group"] != POLICY_GROUP) {
            return Err(format!("give its backend `group: {POLICY_GROUP}`"));
        }
        let is_original = |backend: &Value| {
            self.is_parent(backend) && backend["weight"] != 0 && backend.get("filters").is_none()
        };
        let is_plain = |rule: &Value| {
            rule["filters"].items().next().is_none() && rule["backendRefs"].items().all(is_original)
        };
        if !self.object.spec()["rules"].items().all(is_plain) {
            let message = "filters and other backends are not translated; write an \
                ExternalService with a route";
            return Err(message.to_owned());
        }
        Ok(matches)
    }

    /// Fails if Linkerd may give some of this route's traffic to one that does not pass it through.
    pub(super) fn check_rivals(&self, rivals: &RivalRoutes<'a>) -> Result<(), String> {
        let own = self.check_passthrough()?;
        let takes = |theirs: &[RankedMatch<'_>]| {
            theirs
                .iter()
                .any(|rival| own.iter().any(|it| rival.may_take(&it.calls, it)))
        };
        for other in rivals.0.get(&self.network_port()).into_iter().flatten() {
            let diverts = || {
                other.check_passthrough().is_err()
                    && read_matches(other.object).ok().is_none_or(|it| takes(&it))
            };
            if other.rank() < self.rank() || (other.rank() == self.rank() && diverts()) {
                return Err(format!(
                    "{} takes precedence; remove one of them",
                    other.object.id
                ));
            }
        }
        if own.is_empty() {
            return Err("it has no rule; add one".to_owned());
        }
        Ok(())
    }

    /// Returns valid manifests for the clients of a namespace. `addresses` are those of the parent.
    pub(super) fn manifests(
        &self,
        namespace: &str,
        addresses: &[IpNet],
    ) -> Result<Vec<Value>, String> {
        let (id, port) = (&self.object.id, self.port().unwrap_or_default());
        let service = |name: &str, field: &str, destinations: Value, protocol: &str| {
            let spec =
                json!({field: destinations, "ports": [{"port": port, "appProtocol": protocol}]});
            manifest(Kind::ExternalService, namespace, name, spec)
        };
        let mut manifests = Vec::new();
        let (protocol, kind) = match id.kind.as_str() {
            "GRPCRoute" => ("grpc", Some(Kind::GrpcRoute)),
            "HTTPRoute" => ("http", Some(Kind::HttpRoute)),
            "TLSRoute" => ("tls", None),
            "TCPRoute" if self.object.spec().get("hostnames").is_none() => {
                let chunks = addresses
                    .chunks(MAX_NETWORKS)
                    .enumerate()
                    .map(|(index, chunk)| {
                        service(
                            &format!("linkerd-{}-{port}-{index}", self.network.name()),
                            "networks",
                            json!(chunk),
                            "tcp",
                        )
                    });
                return Ok(chunks.collect());
            }
            _ => return Err("Linkerd does not support this route; remove it".to_owned()),
        };
        // Only one ExternalService applies to a host and port, so all its routes share that.
        for host in self.object.spec()["hostnames"].items().map(Value::text) {
            let name = object_name(&format!("linkerd-{host}-{port}"));
            let target = json!([{
                "group": MAILLE_GROUP, "kind": "ExternalService", "name": name, "port": port,
            }]);
            if let Some(kind) = kind {
                let mut rules = self.object.spec()["rules"]
                    .as_array()
                    .cloned()
                    .unwrap_or_else(|| vec![json!({})]);
                for rule in rules.iter_mut().filter(|it| it.is_object()) {
                    rule["backendRefs"] = target.clone();
                }
                let name = format!("linkerd-{}.{}.{host}.{port}", id.name, id.namespace);
                manifests.push(manifest(
                    kind,
                    namespace,
                    &name,
                    json!({"parentRefs": target, "rules": rules}),
                ));
            }
            // Without its route, the service would allow every request, so it comes second.
            manifests.push(service(&name, "hosts", json!([host]), protocol));
        }
        if manifests.is_empty() {
            return Err("Maille routes egress only for listed hosts; add `hostnames`".to_owned());
        }
        manifests
            .iter()
            .try_for_each(|it| read_generated(it).map(drop))?;
        Ok(manifests)
    }
}
