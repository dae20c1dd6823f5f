//! The weighted backends of a route, and the endpoints that get their traffic.

use std::net::SocketAddr;

use proxy_rules::failure::{DENIED, Failure};
use proxy_rules::snapshot::{
    Backend, Backends, Cluster, Endpoint, EndpointHealth, Endpoints, Locality, MeshAddress,
    MeshProtocol, Protocol,
};
use xds_api::maille::v1::{Outcome, WhyResult};

use super::trace::{Branch, percent};
use super::{BackendTls, Sender, Walk};
use crate::cause::{Cause, parse_cluster};
use crate::nearest::service::{compare_target_port, unmatched_selector};
use controller_capabilities::{Dialect, Feature, SupportLevel};
use controller_model::{Health, Kind, Mesh, MeshMode, Name};
use controller_review::undeclared_target_port;
use controller_xds::client_location;

/// Returns the endpoints among which a proxy balances: the healthy ones if there are any, and of
/// those the local ones before those of peered meshes.
fn eligible<'a>(
    cluster: &Cluster,
    all: &'a Endpoints,
    sender: &Sender,
    is_opaque: bool,
) -> Vec<&'a Endpoint> {
    let is_usable = |it: &&Endpoint| match it.health {
        EndpointHealth::Healthy => true,
        EndpointHealth::Unhealthy => !(is_opaque && cluster.opaque_needs_healthy),
        EndpointHealth::Draining => false,
    };
    let has_remote = sender.has_remote_endpoints();
    let needs_mtls =
        cluster.sidecars_originate_tls || all.endpoints.iter().any(|it| it.mesh.is_some());
    let suits_grpc =
        |it: &Endpoint| it.health == EndpointHealth::Healthy && it.mesh.is_some() == needs_mtls;
    let known = all.endpoints.iter().filter(is_usable).filter(|it| {
        (has_remote || !it.is_remote()) && (sender.client.proxy != MeshMode::Grpc || suits_grpc(it))
    });
    let preference = |it: &Endpoint| (it.health != EndpointHealth::Healthy, it.rank);
    let best = known.clone().map(preference).min();
    known.filter(|it| Some(preference(it)) == best).collect()
}

/// Returns the registered workloads of a backend that get no traffic until they recover or leave
/// maintenance, as the endpoints that they then become.
fn unready_endpoints(mesh: &Mesh, cluster: &Cluster) -> Vec<Endpoint> {
    let service = Name::new(&*cluster.namespace, &*cluster.service);
    let as_ready = |name: &Name| {
        let endpoint = mesh.endpoint(name, mesh.service_port(&service, cluster.port)?)?;
        let is_absent =
            mesh.instance(name)?.silence.is_some() || mesh.maintenance().contains_key(name);
        if endpoint.health == Health::Healthy && !is_absent {
            return None;
        }
        Some(Endpoint {
            address: SocketAddr::new(*endpoint.addresses.first()?, endpoint.port),
            namespace: name.namespace.as_str().into(),
            workload: name.name.as_str().into(),
            locality: Locality::default(),
            priority: 0,
            rank: 0,
            health: EndpointHealth::Healthy,
            weight: 1,
            protocol: Protocol::Detect,
            mesh: (endpoint.mesh != MeshMode::None).then(|| MeshAddress {
                port: endpoint.mesh_port,
                dials_application_port: endpoint.dials_application_port,
                protocol: MeshProtocol::Native,
                identity: endpoint.identity.as_str().into(),
                remote: None,
            }),
        })
    };
    let workloads = mesh.workloads_of(&service);
    workloads.iter().filter_map(as_ready).collect()
}

impl Sender {
    /// Returns whether the sender's proxy uses the endpoints of peered meshes.
    fn has_remote_endpoints(&self) -> bool {
        let dialect = Dialect::ALL
            .into_iter()
            .find(|it| it.mode() == self.client.proxy);
        dialect.is_some_and(|it| Feature::ServiceImport.support(it) == SupportLevel::Full)
    }
}

impl Walk<'_, '_> {
    /// Splits a branch by weight. `prepare` applies the route to the share of one backend that
    /// exists, and returns the part of it that is sent.
    pub(super) fn split(
        &mut self,
        branch: &Branch,
        sender: &Sender,
        (backends, rule): (&Backends, &Cause),
        prepare: impl Fn(&mut Self, Branch, &Backend) -> Option<Branch>,
    ) {
        for backend in backends.backends.iter().filter(|it| it.weight > 0) {
            if !self.trace.has_space(branch) {
                return;
            }
            let fraction = f64::from(backend.weight) / backends.total_weight as f64;
            let mut part = branch.nested(fraction);
            let target = parse_cluster(&backend.cluster);
            if target
                .as_ref()
                .is_some_and(|(name, _)| self.is_hidden(&name.namespace))
            {
                let text = format!(
                    "{}, in a namespace that you may not view",
                    percent(fraction)
                );
                self.trace.step(branch, "backend", &Cause::default(), text);
                self.trace.hide(&part);
                continue;
            }
            part.backend = target
                .as_ref()
                .map(|(name, port)| format!("{name}:{port}"))
                .unwrap_or_default();
            // The cluster of a pod is named after its address.
            let service = target.filter(|(name, _)| {
                !name
                    .name
                    .starts_with(|it: char| it == '[' || it.is_ascii_digit())
            });
            let cause = service
                .as_ref()
                .map(|(name, _)| Cause::service(name))
                .unwrap_or_default();
            for delay in service
                .iter()
                .flat_map(|(name, _)| sender.mesh.handover_delays(name))
            {
                self.trace.warn(delay.to_owned());
            }
            let is_forbidden = sender.client.proxy == MeshMode::Envoy
                && rule.object.is_some()
                && service.is_some_and(|(name, _)| {
                    !sender
                        .mesh
                        .envoy_may_use(&name, Some(&sender.client.namespace))
                });
            let workload = sender.client.workload.as_ref();
            let Some(location) = client_location(&sender.mesh, &backend.cluster, workload) else {
                let text = "only the endpoints on the client's node count; name a pod in --from";
                self.trace.end(
                    &part,
                    Outcome::Unknown,
                    &cause.at("internalTrafficPolicy"),
                    text,
                );
                continue;
            };
            let found = self
                .configs
                .cluster(sender.view, &backend.cluster, &location)
                .filter(|_| !is_forbidden);
            let Some((cluster, all)) = found else {
                self.trace.step(
                    branch,
                    "backend",
                    &cause,
                    format!("{}, unusable", percent(fraction)),
                );
                let text =
                    "the backend or its port does not exist, or the route may not refer to it";
                self.list_unusable_backends(&part, sender, rule);
                self.trace
                    .fail(&part, Failure::NoBackend, &rule.at("backendRefs"), text);
                continue;
            };
            let unready;
            let mut endpoints = eligible(&cluster, &all, sender, part.is_opaque);
            if endpoints.is_empty() && self.assumes_ready {
                unready = unready_endpoints(&sender.mesh, &cluster);
                endpoints.extend(&unready);
            }
            let text = format!(
                "port {}, {}, {}",
                cluster.port,
                percent(fraction),
                describe(&cluster, &all, &endpoints)
            );
            self.trace.step(branch, "backend", &cause, text);
            self.list_maintenance(branch, sender, &cluster);
            self.list_breakers(&mut part, sender, &cluster);
            let Some(sent) = prepare(self, part, backend) else {
                continue;
            };
            let earlier = self.trace.results.len();
            self.send(sent.clone(), sender, (&cluster, &cause), &endpoints);
            self.blame_target_port(&sent, sender, &cluster, earlier);
            // A gateway cannot tell a denied TLS handshake from an endpoint that is down.
            let is_retried = cluster.backend_tls.is_some()
                && sender.backend_tls == BackendTls::Originates
                && endpoints.len() < all.endpoints.len();
            let mut results = self.trace.results[earlier..].iter();
            if is_retried && results.any(|it| it.outcome() == Outcome::Deny) {
                let retry = sent.provided("the gateway tries another endpoint".to_owned());
                let text = "it may be unready, or in a peered mesh with other policies";
                self.trace.end(&retry, Outcome::Unknown, &cause, text);
            }
        }
    }

    /// Gives the denials among the results from `first` on a `targetPort` as their cause, if that
    /// leads past the ports that the workloads declare and the policies open.
    fn blame_target_port(
        &mut self,
        branch: &Branch,
        sender: &Sender,
        cluster: &Cluster,
        first: usize,
    ) {
        let is_denied = |result: &WhyResult| result.error == DENIED;
        if !self.trace.results[first..].iter().any(is_denied) {
            return;
        }
        let service = Name::new(&*cluster.namespace, &*cluster.service);
        let Some(port) = undeclared_target_port(&sender.mesh, &service, cluster.port)
            .filter(|port| port.explains_denial(&sender.mesh))
        else {
            return;
        };
        let difference = compare_target_port(&service, &port);
        for result in &mut self.trace.results[first..] {
            if is_denied(result) {
                result.object = difference.cause.object_text();
                result.rule.clone_from(&difference.cause.rule);
                "no policy opens this port, and no selected workload declares it, so it is probably wrong"
                    .clone_into(&mut result.text);
            }
        }
        self.list_differences(branch, |_| vec![difference]);
    }

    fn list_maintenance(&mut self, branch: &Branch, sender: &Sender, cluster: &Cluster) {
        let service = Name::new(&*cluster.namespace, &*cluster.service);
        for host in sender.mesh.maintenance_in(&service) {
            let cause = Cause::new(Kind::Workload, &host.name);
            let text = format!("in maintenance: {}", host.reason);
            self.trace.step(branch, "endpoint", &cause, text);
        }
    }

    fn send(
        &mut self,
        mut branch: Branch,
        sender: &Sender,
        (cluster, cause): (&Cluster, &Cause),
        endpoints: &[&Endpoint],
    ) {
        if let Some(gateway) = &cluster.egress_gateway {
            self.leave_through(branch, sender, (cluster, gateway), cause, endpoints);
        } else if let Some(external) = &cluster.external {
            self.note_support(&mut branch, sender.enforcer(), cause);
            let tls = if external.tls.is_some() {
                ", with TLS from the proxy"
            } else {
                ""
            };
            self.trace.end(
                &branch,
                Outcome::Allow,
                cause,
                format!("it leaves the mesh{tls}"),
            );
        } else if endpoints.is_empty() {
            if cluster.sidecars_originate_tls && sender.client.proxy == MeshMode::Grpc {
                let text = "proxyless gRPC cannot originate TLS, so it uses only meshed endpoints";
                self.trace
                    .step(&branch, "tls", &tls_policy(sender, cluster), text);
            }
            self.miss_endpoints(&branch, sender, cause, cluster.port);
        } else {
            match sender.backend_tls {
                _ if cluster.backend_tls.is_none() => {}
                BackendTls::Never => {}
                BackendTls::ForUnmeshed => {
                    if cluster.sidecars_originate_tls
                        && branch.request().is_some()
                        && endpoints.iter().any(|it| it.mesh.is_none())
                    {
                        let text = "the proxy encrypts the request for endpoints without a sidecar";
                        self.trace
                            .step(&branch, "tls", &tls_policy(sender, cluster), text);
                    }
                }
                BackendTls::Fails => {
                    let text = "the Gateway's client certificate for backends is not usable";
                    return self.trace.fail(
                        &branch,
                        Failure::Tls,
                        &tls_policy(sender, cluster),
                        text,
                    );
                }
                BackendTls::Originates => {
                    let text =
                        "the gateway encrypts the request, so a sidecar sees only a connection";
                    self.trace
                        .step(&branch, "tls", &tls_policy(sender, cluster), text);
                    branch.is_encrypted = true;
                }
            }
            self.reach(&branch, sender, endpoints);
        }
    }

    /// Ends a branch whose backend has no endpoints for a port.
    fn miss_endpoints(&mut self, branch: &Branch, sender: &Sender, backend: &Cause, port: u16) {
        let mut cause = backend.clone();
        let mut text = "no workload has these labels and the target port";
        if let Some(key) = backend
            .object
            .as_ref()
            .filter(|it| it.kind() == Kind::Service)
        {
            if let Some(undeclared) = undeclared_target_port(&sender.mesh, &key.name, port)
                && undeclared.is_certain
            {
                let target = compare_target_port(&key.name, &undeclared);
                (cause, text) = (target.cause.clone(), "no selected workload has this port");
                self.list_differences(branch, |_| vec![target]);
            } else if !sender.mesh.endpoints(&key.name, port).is_empty() {
                text = "no endpoint is healthy";
            } else if !sender.mesh.maintenance_in(&key.name).is_empty() {
                text = "its hosts are in maintenance";
            } else if selects_revoked(&sender.mesh, &key.name) {
                text = "the identity of its workloads is revoked";
            } else {
                cause = backend.at("selector");
                self.list_differences(branch, |_| unmatched_selector(&sender.mesh, &key.name));
            }
        }
        // A proxy counts every connection that it cannot forward under one reason.
        let failure = if branch.is_opaque {
            Failure::Connect
        } else {
            Failure::NoEndpoint
        };
        self.trace.fail(branch, failure, &cause, text);
    }

    /// Sends traffic straight to a Service's own endpoints, as a client does that has no proxy
    /// here.
    pub(super) fn send_directly(&mut self, branch: &Branch, sender: &Sender, cluster: &str) {
        let backends = Backends::single(cluster);
        self.split(
            branch,
            sender,
            (&backends, &Cause::default()),
            |_, part, _| Some(part),
        );
    }
}

/// Returns whether a Service selects a workload that is no endpoint because it is revoked.
fn selects_revoked(mesh: &Mesh, service: &Name) -> bool {
    let Some(spec) = mesh.service(service) else {
        return false;
    };
    let selected = mesh.select(&service.namespace, &spec.selector);
    let mut instances = selected.iter().filter_map(|name| mesh.instance(name));
    instances.any(|instance| mesh.revocations().contains_key(&instance.identity))
}

/// Returns the `BackendTLSPolicy` of a cluster.
fn tls_policy(sender: &Sender, cluster: &Cluster) -> Cause {
    let service = Name::new(&*cluster.namespace, &*cluster.service);
    let Some(policy) = sender.mesh.service_tls_policy(&service, cluster.port) else {
        return Cause::default();
    };
    let name = Name::new(&*policy.metadata.namespace, &*policy.metadata.name);
    Cause::new(Kind::BackendTlsPolicy, &name)
}

fn describe(cluster: &Cluster, all: &Endpoints, eligible: &[&Endpoint]) -> String {
    if cluster.external.is_some() && cluster.egress_gateway.is_none() {
        return "outside the mesh".to_owned();
    }
    let is_ready = |it: &&Endpoint| it.health == EndpointHealth::Healthy;
    let count = |is_remote: bool| {
        let listed = all
            .endpoints
            .iter()
            .filter(|it| it.is_remote() == is_remote);
        (listed.clone().filter(is_ready).count(), listed.count())
    };
    let ((ready, total), (remote, _)) = (count(false), count(true));
    let mut text = format!("{ready} of {total} endpoints ready");
    if remote > 0 {
        text += &format!(", and {remote} in peered meshes");
    }
    if eligible.first().is_some_and(|it| !is_ready(it)) {
        text += ", so unready ones are tried";
    }
    text
}
