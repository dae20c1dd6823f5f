//! The client's side: finds the destination of a host, and its route.

use std::net::{IpAddr, SocketAddr};

use proxy_rules::failure::Failure;
use proxy_rules::snapshot::{Listener, Routes};
use xds_api::maille::v1::Outcome;

use super::dns::{Destination, destination};
use super::route::Routed;
use super::trace::Branch;
use super::{Sender, Walk};
use crate::cause::{Cause, parse_name};
use crate::client::{ADDRESS, HOST, selector};
use crate::nearest::route::{Unrouted, nearest_route};
use crate::nearest::service::missing_port;
use crate::probe::Probe;
use crate::recent::{Call, CallDestination};
use controller_model::{Kind, Mesh, MeshMode, Name, ObjectKey};

/// Returns the addresses that the clients of a headless Service dial.
fn headless_addresses(mesh: &Mesh, service: &Name, probe: &Probe) -> Vec<SocketAddr> {
    let spec = mesh.service(service);
    if probe.host.ends_with(".mesh")
        || !spec.is_some_and(|it| mesh.is_headless(&service.namespace, it))
    {
        return Vec::new();
    }
    // A flow has the Service's port, and a URL the one that is dialled.
    let mapped = mesh
        .service_port(service, probe.port)
        .filter(|_| probe.service.is_some());
    let address = |pod: &Name| {
        let port = mapped
            .and_then(|it| mesh.target_port(pod, it))
            .unwrap_or(probe.port);
        Some(SocketAddr::new(
            mesh.instance(pod)?.ip_addresses().next()?,
            port,
        ))
    };
    mesh.headless_pods(service)
        .iter()
        .filter_map(address)
        .collect()
}

impl Walk<'_, '_> {
    /// Follows traffic from a client that does not call a gateway.
    pub(super) fn leave_client(&mut self, mut branch: Branch, sender: &Sender, probe: &Probe) {
        let (client, port) = (&sender.client, probe.port);
        if probe.is_tls {
            // Only the applications can read the request.
            (branch.head, branch.is_opaque) = (None, true);
        }
        let foreign = client.peer.as_ref().filter(|it| it.is_foreign);
        if let Some(peer) =
            foreign.filter(|it| sender.mesh.peered_domain(&it.trust_domain).is_none())
        {
            let text = format!("no Peering has the trust domain {}", peer.trust_domain);
            return self
                .trace
                .fail(&branch, Failure::Tls, &Cause::default(), text);
        }
        let destination = destination(sender, probe);
        let of_pod = probe
            .host
            .split('.')
            .nth(2)
            .filter(|it| sender.mesh.is_k8s_namespace(it));
        if !probe.is_external && of_pod.is_some_and(|it| self.is_hidden(it)) {
            return self.trace.hide(&branch);
        }
        if let Destination::Member(service, address) = &destination {
            return self.dial_member(branch, sender, probe, (service, *address));
        }
        if let Destination::Service(name) = &destination {
            let has_own_routes = !self.is_hidden(&client.namespace)
                && sender.mesh.has_consumer_routes(&client.namespace, name);
            let is_external = controller_model::policies::egress::external_name(name).is_some();
            if self.is_hidden(&name.namespace) && !has_own_routes && !is_external {
                return self.trace.hide(&branch);
            }
            let pods = headless_addresses(&sender.mesh, name, probe);
            if !pods.is_empty() {
                return self.dial_pods(&branch, sender, probe, (name, &pods));
            }
        }
        let name = match &destination {
            Destination::Service(it) => Some(format!("out/{}.{}:{port}", it.name, it.namespace)),
            Destination::Address(address) => {
                Some(format!("out/{}", SocketAddr::new(*address, port)))
            }
            Destination::Member(..) | Destination::Outside => None,
        };
        let mut listener =
            name.and_then(|it| self.configs.listener(sender.view, &it, &client.namespace));
        if let (None, Destination::Service(name)) = (&listener, &destination) {
            return self.miss_service(branch, sender, probe, name);
        }
        if listener.is_none() {
            let kind = if destination.is_outside() {
                HOST
            } else {
                ADDRESS
            };
            let server = CallDestination::Server(selector("", kind, &probe.host));
            self.trace.call = Call::of_client(&sender.mesh, client, server, branch.request());
            let Some(name) = self.egress(&mut branch, sender, probe) else {
                return;
            };
            listener = self.configs.listener(sender.view, &name, &client.namespace);
        } else if let (Some(found), Destination::Address(_)) = (&listener, &destination) {
            if self.is_hidden(&found.namespace) {
                return self.trace.hide(&branch);
            }
            if client.proxy == MeshMode::Envoy
                && sender
                    .mesh
                    .service(&Name::new(&*found.namespace, &*found.service))
                    .is_none()
            {
                self.trace.end(
                    &branch,
                    Outcome::Unknown,
                    &Cause::default(),
                    "Envoy calls this address in plaintext, if egress is allowed",
                );
                return;
            }
        }
        // The flows of an Envoy have the Service that their server guesses, not the one dialled.
        if let Some(found) = listener.as_ref().filter(|_| probe.service.is_none()) {
            let service = Name::new(&*found.namespace, &*found.service);
            let address = match destination {
                Destination::Address(ip) => Some(SocketAddr::new(ip, port)),
                _ => None,
            };
            if self.leaves_scope(&branch, sender, &service, address) {
                return;
            }
        }
        match listener {
            Some(listener) => self.call(branch, sender, &listener, probe),
            None => self.trace.fail(
                &branch,
                Failure::NoDestination,
                &Cause::default(),
                "the destination does not exist",
            ),
        }
    }

    /// Follows traffic to the DNS name of one workload of a Service.
    fn dial_member(
        &mut self,
        branch: Branch,
        sender: &Sender,
        probe: &Probe,
        (service, address): (&Name, Option<IpAddr>),
    ) {
        if self.is_hidden(&service.namespace) {
            return self.trace.hide(&branch);
        }
        let Some(address) = address else {
            let text = "none of its workloads has this name; for a pod with a `hostname` of its own, use the pod's name";
            self.trace
                .end(&branch, Outcome::Unknown, &Cause::service(service), text);
            return;
        };
        let probe = Probe {
            host: address.to_string(),
            ..probe.clone()
        };
        self.leave_client(branch, sender, &probe);
    }

    fn dial_pods(
        &mut self,
        branch: &Branch,
        sender: &Sender,
        probe: &Probe,
        (service, pods): (&Name, &[SocketAddr]),
    ) {
        let text = "headless, so the client dials a pod, and no route applies";
        self.trace
            .step(branch, "service", &Cause::service(service), text);
        for address in pods {
            if !self.trace.has_space(branch) {
                return;
            }
            let probe = Probe {
                host: address.ip().to_string(),
                port: address.port(),
                service: None,
                ..probe.clone()
            };
            self.leave_client(branch.nested(1.0 / pods.len() as f64), sender, &probe);
        }
    }

    /// Ends a branch whose Service or port does not exist.
    fn miss_service(&mut self, mut branch: Branch, sender: &Sender, probe: &Probe, name: &Name) {
        let mut cause = Cause::service(name);
        let mut text = "it does not exist".to_owned();
        if self.is_hidden(&name.namespace) {
            return self.trace.hide(&branch);
        }
        let port = CallDestination::Service(format!("{name}:{}", probe.port));
        self.trace.call = Call::of_client(&sender.mesh, &sender.client, port, branch.request());
        if sender.mesh.service(name).is_some() {
            (cause, text) = (cause.at("ports"), format!("it has no port {}", probe.port));
            self.list_differences(&branch, |_| missing_port(&sender.mesh, name, probe.port));
        } else if sender.mesh.is_k8s_namespace(&name.namespace) && probe.service.is_none() {
            let alias = branch.provided("the name is a DNS alias, such as an ExternalName".into());
            self.trace.end(
                &alias,
                Outcome::Unknown,
                &cause,
                "ask for the host that it leads to",
            );
            branch.assume("it is no alias".to_owned());
        }
        self.trace
            .fail(&branch, Failure::NoDestination, &cause, text);
    }

    fn call(&mut self, mut branch: Branch, sender: &Sender, listener: &Listener, probe: &Probe) {
        let client = &sender.client;
        let service = Name::new(&*listener.namespace, &*listener.service);
        // The listener of a pod without a headless Service has the pod's name.
        let called = match sender.mesh.service(&service) {
            Some(_) => CallDestination::Service(format!("{service}:{}", listener.port)),
            None => {
                let kind = Kind::Workload.name();
                CallDestination::Server(selector(&service.namespace, kind, &service.name))
            }
        };
        self.trace.call = Call::of_client(&sender.mesh, client, called, branch.request());
        let own = listener
            .routes
            .as_deref()
            .or_else(|| Some(&*listener.opaque.as_ref()?.backends.first()?.cluster));
        let is_pod = own.is_some_and(|it| parse_name(it) != service && listener.routes.is_some())
            || sender.mesh.service(&service).is_none();
        let mut effective =
            sender
                .mesh
                .effective_routes(&service, listener.port, Some(&client.namespace));
        effective.retain(|_| !is_pod);
        if client.proxy == MeshMode::None {
            if !effective.is_empty() {
                self.trace.step(
                    &branch,
                    "route",
                    &Cause::default(),
                    "none applies, because this mesh configures no proxy for the client",
                );
            }
            let cluster = own
                .filter(|_| is_pod)
                .map_or_else(|| format!("{service}:{}", listener.port), str::to_owned);
            return self.send_directly(&branch, sender, &cluster);
        }
        let routes = listener.routes.as_ref().filter(|_| branch.head.is_some());
        if let Some(routes) =
            routes.and_then(|it| self.configs.routes(sender.view, it, &client.namespace))
        {
            return self.route_request(
                branch,
                sender,
                &routes,
                (&effective, (service, listener.port)),
            );
        }
        branch.is_opaque = true;
        if effective
            .iter()
            .any(|it| self.is_hidden(&it.name.namespace))
        {
            return self.trace.hide(&branch);
        }
        if !listener.sni_routes.is_empty() {
            return self.route_by_server_name(branch, sender, listener, &effective, probe);
        }
        let Some(backends) = &listener.opaque else {
            let text = "the port is declared as HTTP; set `appProtocol: tcp` if it is not";
            return self.trace.fail(
                &branch,
                Failure::NotHttp,
                &Cause::service(&service).at("ports"),
                text,
            );
        };
        let route = effective.iter().find(|it| it.kind() == Kind::TcpRoute);
        let cause = route
            .map(|it| Cause::new(it.kind(), &it.name).at_rule(0))
            .unwrap_or_default();
        if let Some(mut routed) = self.enter_route(&mut branch, &cause, true) {
            self.note_support(&mut routed, sender.enforcer(), &cause);
            self.split(&routed, sender, (backends, &cause), |_, part, _| Some(part));
        }
    }

    fn route_request(
        &mut self,
        mut branch: Branch,
        sender: &Sender,
        routes: &Routes,
        (effective, parent): (&[&ObjectKey], (Name, u16)),
    ) {
        let Some(head) = branch.head.clone() else {
            return;
        };
        let kinds = Vec::from_iter(effective.first().map(|it| it.kind()));
        for (index, is_certain) in
            self.possible_routes(&branch, &head, routes.routes.iter().enumerate())
        {
            let route = &routes.routes[index];
            let routed = Routed {
                route,
                cause: Cause::route(&sender.mesh, &kinds, &route.name),
                parent: Some(parent.clone()),
                origin: None,
            };
            if let Some(taken) = self.enter_route(&mut branch, &routed.cause, is_certain) {
                self.apply_route(taken, sender, &routed);
            }
            if is_certain {
                return;
            }
        }
        self.miss(&branch, sender, effective, ("rules", ""));
    }

    fn route_by_server_name(
        &mut self,
        mut branch: Branch,
        sender: &Sender,
        listener: &Listener,
        effective: &[&ObjectKey],
        probe: &Probe,
    ) {
        let is_unknown = branch.unknowns.server_name;
        let selected = listener
            .sni_route(&probe.host)
            .filter(|_| probe.is_tls && !is_unknown);
        for (index, route) in listener.sni_routes.iter().enumerate() {
            if !is_unknown && selected != Some(index) {
                continue;
            }
            let has_name = |key: &&&ObjectKey| {
                route.names.first().is_some_and(|name| {
                    sender
                        .mesh
                        .hostnames_of(key)
                        .iter()
                        .any(|it| **it == **name)
                })
            };
            let cause = effective
                .iter()
                .find(has_name)
                .map(|it| Cause::new(it.kind(), &it.name).at_rule(0))
                .unwrap_or_default();
            if is_unknown {
                self.trace.leave_undecided(&route.names);
            }
            if let Some(mut routed) = self.enter_route(&mut branch, &cause, !is_unknown) {
                self.note_support(&mut routed, sender.enforcer(), &cause);
                self.split(&routed, sender, (&route.backends, &cause), |_, part, _| {
                    Some(part)
                });
            }
        }
        if selected.is_none() {
            let server_name = if probe.is_tls { &*probe.host } else { "" };
            self.miss(&branch, sender, effective, ("hostnames", server_name));
        }
    }

    /// Ends a branch that none of a port's routes matches.
    fn miss(
        &mut self,
        branch: &Branch,
        sender: &Sender,
        effective: &[&ObjectKey],
        (field, server_name): (&str, &str),
    ) {
        if effective
            .iter()
            .any(|it| self.is_hidden(&it.name.namespace))
        {
            return self.trace.hide(branch);
        }
        let traffic = Unrouted {
            mesh: &sender.mesh,
            host: server_name,
            head: branch.request(),
            unknowns: &branch.unknowns,
        };
        self.list_differences(branch, |_| nearest_route(&traffic, effective));
        let cause = effective
            .first()
            .map(|it| Cause::new(it.kind(), &it.name).at(field));
        let others = effective.iter().skip(1).map(|it| format!(", nor in {it}"));
        let text = format!("nothing matches here{}", others.collect::<String>());
        self.trace
            .fail(branch, Failure::NoRoute, &cause.unwrap_or_default(), text);
    }
}
