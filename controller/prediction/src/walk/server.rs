//! The endpoints of a backend, and their sidecars.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use proxy_rules::failure::Failure;
use proxy_rules::policy::ClientAttributes;
use proxy_rules::snapshot::{Endpoint, Protocol};
use xds_api::maille::v1::Outcome;

use super::access::Site;
use super::support::Enforcer;
use super::trace::{Branch, percent};
use super::{Sender, Walk};
use crate::cause::{Cause, parse_name};
use crate::client::describe_proxy;
use controller_model::{Instance, Kind, MeshMode, Name};
use controller_xds::served_gateway;

/// The number of servers that a result names.
const MAX_SERVERS: usize = 10;

fn workload_of(endpoint: &Endpoint) -> Name {
    Name::new(&*endpoint.namespace, &*endpoint.workload)
}

impl Walk<'_, '_> {
    /// Follows the traffic to its endpoints. Replicas that get the same configuration are one
    /// branch.
    pub(super) fn reach(&mut self, branch: &Branch, sender: &Sender, endpoints: &[&Endpoint]) {
        let mut groups = BTreeMap::<_, Vec<&Endpoint>>::new();
        for &endpoint in endpoints {
            let name = workload_of(endpoint);
            let instance = sender
                .mesh
                .instance(&name)
                .filter(|_| endpoint.mesh.is_some());
            let view = self.configs.view(self.context.proxies, &name);
            let replica = instance.map(|it| {
                let owner = it.owner.as_ref().map_or(&it.name.name, |owner| &owner.name);
                (owner, &it.labels, it.mesh, view)
            });
            let identity = endpoint.mesh.as_ref().map(|it| &it.identity);
            let key = (
                endpoint.is_remote(),
                identity,
                replica,
                endpoint.address.port(),
            );
            groups.entry(key).or_default().push(endpoint);
        }
        let weight = |all: &[&Endpoint]| all.iter().map(|it| f64::from(it.weight)).sum::<f64>();
        for group in groups.values() {
            if !self.trace.has_space(branch) {
                return;
            }
            let fraction = weight(group) / weight(endpoints);
            let mut served = branch.nested(fraction);
            served.servers = group
                .iter()
                .take(MAX_SERVERS)
                .map(|it| workload_of(it).to_string())
                .collect();
            let share = (groups.len() > 1).then_some(fraction);
            self.introduce_servers(branch, sender, group, share);
            self.serve(served, sender, group[0]);
        }
    }

    fn introduce_servers(
        &mut self,
        branch: &Branch,
        sender: &Sender,
        group: &[&Endpoint],
        share: Option<f64>,
    ) {
        let (first, name) = (group[0], workload_of(group[0]));
        let mut parts = vec![match group.len() {
            1 => name.to_string(),
            count => format!("{name} and {} more", count - 1),
        }];
        parts.extend(share.map(percent));
        parts.push(format!("port {}", first.address.port()));
        let instance = sender.mesh.instance(&name).filter(|_| first.mesh.is_some());
        parts.extend(instance.map(|it| describe_proxy(it.mesh()).to_owned()));
        parts.push(
            match first.mesh.as_ref().filter(|_| sender.client.peer.is_some()) {
                Some(mesh) => format!("mTLS with {}", sender.mesh.current_identity(&mesh.identity)),
                None => "no mTLS".to_owned(),
            },
        );
        self.trace
            .step(branch, "server", &Cause::default(), parts.join(", "));
        for name in group
            .iter()
            .filter(|it| it.mesh.is_some() && !it.is_remote())
            .map(|it| workload_of(it))
            .take(MAX_SERVERS)
        {
            let view = self.configs.view(self.context.proxies, &name);
            self.note_state(&name, view);
        }
    }

    fn serve(&mut self, branch: Branch, sender: &Sender, endpoint: &Endpoint) {
        let (name, none) = (workload_of(endpoint), Cause::default());
        let Some(address) = &endpoint.mesh else {
            self.trace.end(
                &branch,
                Outcome::Allow,
                &none,
                "the server has no sidecar, so no policy applies",
            );
            return;
        };
        let mesh = self.configs.base;
        if let Some(peer) = &sender.client.peer {
            let identities = [&peer.id, &address.identity];
            let is_revoked = |id: &str| mesh.revocation(&[], &mesh.stored_identity(id)).is_some();
            if let Some(identity) = identities.into_iter().find(|it| is_revoked(it)) {
                let text = format!("{identity} is revoked; see `maille ca revoked`");
                return self.trace.fail(&branch, Failure::Tls, &none, text);
            }
        }
        if endpoint.is_remote() {
            self.trace.end(
                &branch,
                Outcome::Unknown,
                &none,
                "the peered mesh's policies decide; run `maille why` there",
            );
        } else if let Some(instance) = mesh.instance(mesh.endpoint_workload(&name)) {
            if served_gateway(mesh, &name.namespace, &instance.identity).is_some() {
                let text = "the server is a Gateway, whose routes decide; ask with --gateway";
                self.trace.end(&branch, Outcome::Unknown, &none, text);
                return;
            }
            self.receive(branch, sender, instance, endpoint);
        } else {
            self.trace.end(
                &branch,
                Outcome::Unknown,
                &none,
                "the server's sidecar is not registered",
            );
        }
    }

    /// Applies the policies of a server's sidecar.
    fn receive(
        &mut self,
        mut branch: Branch,
        sender: &Sender,
        server: &Instance,
        endpoint: &Endpoint,
    ) {
        let (name, number, none) = (&server.name, endpoint.address.port(), Cause::default());
        let peer = sender.client.peer.as_ref();
        if self.end_before_sidecar(&mut branch, sender, server, number) {
            return;
        }
        let view = self.configs.view(self.context.proxies, name);
        let mesh = self.configs.mesh(view);
        let Some(inbound) = self.configs.inbound(view, name) else {
            self.trace.end(
                &branch,
                Outcome::Unknown,
                &none,
                "the server's sidecar has no configuration",
            );
            return;
        };
        let port = inbound.port(number);
        // A client's proxy may have sent a request as such. Otherwise the server's sidecar detects
        // the protocol, unless it is an Envoy that follows the client's proxy.
        branch.is_opaque = branch.head.is_none()
            || branch.is_encrypted
            || match port.protocol {
                Protocol::Tcp | Protocol::Tls => branch.is_opaque || peer.is_none(),
                Protocol::Detect if server.mesh() == MeshMode::Envoy => {
                    branch.is_opaque && peer.is_some()
                }
                _ => false,
            };
        if branch.is_opaque && port.protocol.is_http() {
            let cause = Cause::service(&parse_name(&branch.backend)).at("ports");
            return self.trace.fail(
                &branch,
                Failure::NotHttp,
                &cause,
                "the server's port is declared as HTTP",
            );
        }
        if [sender.client.proxy, server.mesh()].contains(&MeshMode::Envoy)
            && self.end_shared_login(&branch, &mesh, port.protocol)
        {
            return;
        }
        if let Some(head) = &mut branch.head {
            head.extensions.clear();
        }
        let address = sender.client.address_for(endpoint.address.ip());
        // Envoy cannot check the networks of an opaque connection.
        let is_unchecked = branch.is_opaque && server.mesh() == MeshMode::Envoy;
        (branch.unknowns.address, branch.unknowns.certificate) =
            (address.is_none() || is_unchecked, false);
        let site = Site {
            enforcer: Enforcer {
                workload: Some(name),
                proxy: server.mesh(),
                mesh: &mesh,
            },
            view,
            port: number,
            opaque_host: None,
            client: ClientAttributes {
                peer,
                address: address.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
                certificate: None,
            },
            allow_policies: &|| controller_xds::allow_policies(&mesh, name, Some(number)),
        };
        let limits = inbound.rate_limits.iter().filter(|it| it.covers(number));
        if self.admit(&mut branch, port, limits, &site).is_continue()
            && self
                .check(&mut branch, port.auth_checks.iter(), &site)
                .is_continue()
        {
            self.trace
                .end(&branch, Outcome::Allow, &none, "it reaches the application");
        }
    }

    /// Ends a branch whose traffic the server's policies do not decide. Returns whether it did.
    fn end_before_sidecar(
        &mut self,
        branch: &mut Branch,
        sender: &Sender,
        server: &Instance,
        port: u16,
    ) -> bool {
        let (none, is_plaintext) = (Cause::default(), sender.client.peer.is_none());
        let is_foreign = sender.client.peer.as_ref().is_some_and(|it| it.is_foreign);
        // A host without a watcher does not report its redirected ports.
        let is_reported = !server.redirected_ports.is_empty();
        if is_plaintext && !is_reported && !server.is_pod() && server.mesh() != MeshMode::Grpc {
            let direct = branch.provided("the host does not redirect the port".to_owned());
            let text = "no policy applies, if the application listens on the host's address";
            self.trace.end(&direct, Outcome::Allow, &none, text);
            branch.assume("the host redirects the port".to_owned());
        }
        let is_skipped = is_reported && !server.redirected_ports().contains(port);
        if is_plaintext && server.mesh() == MeshMode::Grpc {
            self.trace.fail(
                branch,
                Failure::Denied,
                &none,
                "a proxyless gRPC server accepts only mTLS",
            );
        } else if is_plaintext && is_skipped {
            let outcome = if server.is_pod() {
                Outcome::Allow
            } else {
                Outcome::Unknown
            };
            let text = "the port is not redirected to the sidecar, so no policy applies if the application is reachable";
            self.trace.end(branch, outcome, &none, text);
        } else if is_foreign && server.mesh() != MeshMode::Native {
            let cause = Cause::new(Kind::ServiceExport, &parse_name(&branch.backend));
            self.trace.fail(
                branch,
                Failure::Tls,
                &cause,
                "only Maille's proxy serves peered meshes",
            );
        } else {
            return false;
        }
        true
    }
}
