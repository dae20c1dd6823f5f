//! A gateway's side: its listener, the routes for a host, and their policies.

mod http_policy;
mod requests;

use std::net::{IpAddr, Ipv4Addr};
use std::ops::ControlFlow;
use std::time::UNIX_EPOCH;

use http::header::HOST;
use proxy_rules::failure::Failure;
use proxy_rules::policy::ClientAttributes;
use proxy_rules::snapshot::{
    Backend, GatewayListener, GatewayPolicy, ListenerProtocol, RuleAction,
};
use xds_api::maille::v1::Outcome;

use super::access::Site;
use super::trace::Branch;
use super::{BackendTls, Sender, Walk};
use crate::cause::{Cause, parse_cluster, parse_name};
use crate::client::Client;
use crate::configs::View;
use crate::error::PredictionError;
use crate::nearest::gateway::{nearest_listener, nearest_route};
use crate::nearest::route::Unrouted;
use crate::outage::FirstProxy;
use crate::probe::Probe;
use crate::recent::{Call, CallDestination, RECENT};
use controller_model::gateway::resolve;
use controller_model::kinds::authorization_policy::Action;
use controller_model::policies::policy_attachment::target_key;
use controller_model::{Kind, Name, ObjectKey, in_namespace};
use controller_xds::gateway_replicas;

/// Stands for the address of a client if that is unknown (RFC 5737).
const SOME_CLIENT: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));

/// A connection that a listener has accepted.
struct Edge<'a> {
    sender: Sender,
    gateway: ObjectKey,
    port: u16,
    listener: &'a GatewayListener,
    /// The client's address, after the trusted hops.
    address: IpAddr,
    /// Whether the client has sent any header but `Host`.
    has_headers: bool,
}

impl Edge<'_> {
    fn cause(&self) -> Cause {
        Cause::new(Kind::Gateway, &self.gateway.name).at("listeners")
    }

    fn site<'s>(&'s self, allow_policies: &'s dyn Fn() -> Vec<String>) -> Site<'s> {
        Site {
            enforcer: self.sender.enforcer(),
            view: self.sender.view,
            port: self.port,
            opaque_host: None,
            client: ClientAttributes {
                peer: None,
                address: self.address,
                certificate: None,
            },
            allow_policies,
        }
    }

    /// Lists the `Allow` policies of a listener or a route, whose object is `target`.
    fn allow_policies(&self, policy: &GatewayPolicy, target: &ObjectKey) -> Vec<String> {
        let rules = policy
            .access
            .rules
            .iter()
            .filter(|it| it.action == RuleAction::Allow);
        let mut names = Vec::from_iter(rules.map(|it| it.policy.to_string()));
        if names.is_empty() {
            let all = in_namespace(
                self.sender.mesh.authorization_policies(),
                &target.name.namespace,
            );
            names.extend(all.filter_map(|(name, entry)| {
                let spec = &entry.object.spec;
                let is_target = target_key(name, spec.target_ref.as_ref()?) == *target;
                (is_target && spec.action == Action::Allow && !spec.audit).then(|| name.to_string())
            }));
        }
        names.dedup();
        names
    }
}

impl Walk<'_, '_> {
    /// Returns the Gateway that the probe names, or else the only one that serves its host best.
    pub(super) fn find_gateway(&mut self, probe: &Probe) -> Result<Name, PredictionError> {
        if let Some(name) = &probe.gateway {
            let exists = self.configs.gateway(View::default(), name).is_some();
            let missing = format!("Maille serves no Gateway {name}; see `maille get gateways -A`");
            return exists
                .then(|| name.clone())
                .ok_or(PredictionError::NotFound(missing));
        }
        let mut ranked = Vec::new();
        for name in self.configs.base.gateways().keys() {
            let Some(served) = self.configs.gateway_for(View::default(), name, &probe.host) else {
                continue;
            };
            let port = served.gateway.port(probe.port);
            if let Some(listener) = port.and_then(|it| it.listener(&probe.host)) {
                let hostname =
                    served.find_virtual_host(listener, &probe.host, |it| Some(&it.hostname));
                let has_routes =
                    hostname.is_some() || listener.connection_route(&probe.host).is_some();
                let is_named =
                    listener.hostname.is_some() || hostname.is_some_and(|it| &**it != "*");
                ranked.push(((has_routes, is_named), name));
            }
        }
        let best = ranked.iter().map(|(rank, _)| *rank).max();
        ranked.retain(|(rank, _)| Some(*rank) == best);
        let (host, port) = (&probe.host, probe.port);
        match &ranked[..] {
            [(_, name)] => Ok(Name::clone(name)),
            [] => {
                let mut text = format!(
                    "no Service is named {host}, and no Gateway has a listener for that hostname on port {port}; check their listeners, or add --from for a client in the mesh"
                );
                let (mesh, is_visible) = (self.configs.base, self.context.is_visible);
                for found in nearest_listener(mesh, mesh.gateways().keys(), probe, is_visible) {
                    text += &format!(". {}: {}", found.cause, found.text);
                }
                Err(PredictionError::NotFound(text))
            }
            _ => Err(PredictionError::Invalid(format!(
                "several Gateways serve {host} on port {port}; choose one with --gateway"
            ))),
        }
    }

    /// Follows the traffic of an outside client through a gateway.
    pub(super) fn enter_gateway(
        &mut self,
        mut branch: Branch,
        client: &Client,
        name: &Name,
        probe: &Probe,
    ) {
        let mut sender = self.sender(Client::of_gateway(self.configs.base, name));
        sender.is_gateway = true;
        let (cause, view) = (Cause::new(Kind::Gateway, name).at("listeners"), sender.view);
        if !self.is_hidden(&name.namespace) {
            self.note_gateway(&branch, &sender, name);
        }
        let gateway = self.configs.gateway(view, name);
        let Some(port) = gateway.as_ref().and_then(|it| it.port(probe.port)) else {
            self.list_nearest_listener(&branch, name, probe);
            branch.is_opaque = true;
            return self.trace.fail(
                &branch,
                Failure::Connect,
                &cause,
                format!("no listener serves port {}", probe.port),
            );
        };
        let server_name = if probe.is_tls { &*probe.host } else { "" };
        let first = port.listeners.first().filter(|it| {
            matches!(
                it.protocol,
                ListenerProtocol::Http | ListenerProtocol::Tcp | ListenerProtocol::Peering
            )
        });
        let Some(listener) = first.or_else(|| port.listener(server_name).filter(|_| probe.is_tls))
        else {
            self.list_nearest_listener(&branch, name, probe);
            branch.is_opaque = true;
            return self.trace.fail(
                &branch,
                Failure::NoRoute,
                &cause,
                "the port needs TLS with the hostname of a listener",
            );
        };
        sender.backend_tls = match listener.protocol {
            ListenerProtocol::Tcp | ListenerProtocol::TlsPassthrough => BackendTls::Never,
            _ if gateway
                .as_ref()
                .is_some_and(|it| it.is_backend_certificate_invalid) =>
            {
                BackendTls::Fails
            }
            _ => BackendTls::Originates,
        };
        let address = client.address_for(SOME_CLIENT);
        branch.unknowns.address = address.is_none();
        let mut names = probe.head.iter().flat_map(|head| head.headers.keys());
        let edge = Edge {
            has_headers: names.any(|name| name != HOST),
            sender,
            gateway: ObjectKey::new(Kind::Gateway, name.clone()),
            port: port.port,
            listener,
            address: address.unwrap_or(SOME_CLIENT),
        };
        if probe.is_tls && listener.protocol.terminates_tls() {
            self.note_certificate(&branch, &edge);
        }
        if let Some(validation) = port
            .validation(listener)
            .filter(|_| listener.protocol.terminates_tls())
        {
            branch.unknowns.certificate = true;
            if !validation.allow_insecure_fallback {
                self.trace.leave_undecided(validation);
                let rejected = branch.provided("the client has no valid certificate".to_owned());
                self.trace
                    .end(&rejected, Outcome::Deny, &cause, "the TLS handshake fails");
                branch.assume("the client has a valid certificate".to_owned());
            }
        }
        let is_http = matches!(
            listener.protocol,
            ListenerProtocol::Http | ListenerProtocol::Https
        );
        if listener.protocol == ListenerProtocol::Peering {
            self.trace.end(&branch, Outcome::Unknown, &cause, "the listener is for peered meshes; give the caller's identity in --from, and the Service as the host");
        } else if !is_http {
            self.relay(branch, &edge, (server_name, probe.is_tls));
        } else if branch.head.is_none() || probe.is_tls != listener.protocol.terminates_tls() {
            self.list_nearest_listener(&branch, name, probe);
            self.trace.fail(
                &branch,
                Failure::NotHttp,
                &cause,
                "the listener has another protocol; use http:// for HTTP, and https:// for HTTPS",
            );
        } else {
            self.serve_request(branch, edge, probe);
        }
    }

    fn list_nearest_listener(&mut self, branch: &Branch, gateway: &Name, probe: &Probe) {
        self.list_differences(branch, |walk| {
            nearest_listener(walk.configs.base, [gateway], probe, walk.context.is_visible)
        });
    }

    fn list_nearest_route(&mut self, branch: &Branch, edge: &Edge<'_>, host: &str) {
        let traffic = Unrouted {
            mesh: &edge.sender.mesh,
            host,
            head: branch.request(),
            unknowns: &branch.unknowns,
        };
        let (gateway, listener) = (&edge.gateway.name, &edge.listener.id);
        self.list_differences(branch, |walk| {
            nearest_route(&traffic, gateway, listener, walk.context.is_visible)
        });
    }

    /// Records the proxies of a Gateway that the user may view.
    fn note_gateway(&mut self, branch: &Branch, sender: &Sender, name: &Name) {
        match &sender.client.workload {
            Some(workload) => self.note_state(workload, sender.view),
            None => self
                .trace
                .warn(format!("no proxy of the Gateway {name} is running")),
        }
        // The replay of a flow shows no steps.
        if self.lists_differences {
            let replicas = gateway_replicas(self.configs.base, name);
            let replicas = Vec::from_iter(replicas.map(|it| it.name.clone()));
            self.trace.workloads.extend(replicas.iter().cloned());
            self.trace.first_proxy = Some(FirstProxy::gateway(name, replicas));
            let gateway = Some(&sender.client);
            self.trace.call =
                Call::at_gateway(gateway, CallDestination::Unrouted, branch.request());
        }
    }

    /// Adds a step if clients reject all certificates of the listener. The gateway sees no request
    /// then, so the statistics have no failure.
    fn note_certificate(&mut self, branch: &Branch, edge: &Edge<'_>) {
        if !self.lists_differences {
            return;
        }
        let now = self.context.now.duration_since(UNIX_EPOCH);
        let now = now.unwrap_or_default().as_secs().cast_signed();
        let gateway = resolve(&edge.sender.mesh, &edge.gateway.name);
        let mut listeners = gateway.iter().flat_map(|it| &it.listeners);
        if let Some(listener) = listeners.find(|it| *it.id == *edge.listener.id)
            && let Some(problem) = listener.certificate_problem(now)
            && problem.fails_traffic
            && !self.is_hidden(&listener.owner.name.namespace)
        {
            let cause = Cause::new(listener.owner.kind(), &listener.owner.name);
            let text = format!("clients cannot connect: {}", problem.message);
            self.trace.step(branch, RECENT, &cause, text);
        }
    }

    /// Records the rule by which the traffic statistics count the branch.
    fn note_call(&mut self, branch: &Branch, edge: &Edge<'_>, rule: &str, backends: &[Backend]) {
        let ports = backends.iter().filter_map(|it| parse_cluster(&it.cluster));
        let services = ports.map(|(service, _)| service).collect();
        let is_visible = !self.is_hidden(&edge.gateway.name.namespace);
        self.trace.call = Call::at_gateway(
            is_visible.then_some(&edge.sender.client),
            CallDestination::Rule(rule.to_owned(), services),
            branch.request(),
        );
    }

    fn introduce_listener(&mut self, branch: &Branch, edge: &Edge<'_>) {
        let cause = Cause::new(Kind::Gateway, &edge.gateway.name);
        let text = format!("listener {}, port {}", edge.listener.id, edge.port);
        self.trace.step(branch, "gateway", &cause, text);
    }

    /// Routes a connection of a TLS or TCP listener.
    fn relay(&mut self, mut branch: Branch, edge: &Edge<'_>, (server_name, is_tls): (&str, bool)) {
        self.introduce_listener(&branch, edge);
        branch.is_opaque = true;
        if is_tls && !edge.listener.protocol.terminates_tls() {
            branch.head = None;
        }
        let is_tcp = edge.listener.protocol == ListenerProtocol::Tcp;
        let Some(route) = edge
            .listener
            .connection_route(if is_tcp { "" } else { server_name })
        else {
            self.list_nearest_route(&branch, edge, server_name);
            return self.trace.fail(
                &branch,
                Failure::NoRoute,
                &edge.cause(),
                "no route of the listener matches",
            );
        };
        let kind = if is_tcp {
            Kind::TcpRoute
        } else {
            Kind::TlsRoute
        };
        let cause = Cause::route(&edge.sender.mesh, &[kind, Kind::TcpRoute], &route.name);
        let Some(mut branch) = self.enter_route(&mut branch, &cause, true) else {
            return;
        };
        let backends = route.backends.as_ref().map_or(&[][..], |it| &it.backends);
        self.note_call(&branch, edge, &route.name, backends);
        let target = cause.object.as_ref().unwrap_or(&edge.gateway);
        for (policy, target) in [
            (&edge.listener.policy, &edge.gateway),
            (&route.policy, target),
        ] {
            if policy
                .as_ref()
                .is_some_and(|it| self.admit_at_edge(&mut branch, edge, it, target).is_break())
            {
                return;
            }
        }
        match &route.backends {
            Some(backends) => {
                self.split(&branch, &edge.sender, (backends, &cause), |_, part, _| {
                    Some(part)
                })
            }
            None => self.trace.fail(
                &branch,
                Failure::NoBackend,
                &cause.at("backendRefs"),
                "no backend has a weight",
            ),
        }
    }

    /// Applies the policies of a listener or of a route, unless the caller may not view them.
    fn admit_at_edge(
        &mut self,
        branch: &mut Branch,
        edge: &Edge<'_>,
        policy: &GatewayPolicy,
        target: &ObjectKey,
    ) -> ControlFlow<()> {
        if self.hides_policy(policy, target) {
            let rejected = branch.provided("a policy that you may not view rejects it".to_owned());
            self.trace.hide(&rejected);
            branch.assume("the policies that you may not view admit it".to_owned());
            return ControlFlow::Continue(());
        }
        let allow_policies = || edge.allow_policies(policy, target);
        self.admit(
            branch,
            &policy.access,
            policy.rate_limits.iter(),
            &edge.site(&allow_policies),
        )
    }

    fn hides_policy(&self, policy: &GatewayPolicy, target: &ObjectKey) -> bool {
        let rules = policy.access.rules.iter().map(|it| &it.policy);
        let checks = policy.access.auth_checks.iter().map(|it| &it.policy);
        let mut names = rules
            .chain(checks)
            .chain(policy.rate_limits.iter().map(|it| &it.name));
        self.is_hidden(&target.name.namespace)
            || names.any(|it| self.is_hidden(&parse_name(it).namespace))
    }
}
