//! Traffic that leaves the mesh through an egress gateway.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use proxy_rules::failure::Failure;
use proxy_rules::policy::{ClientAttributes, for_host};
use proxy_rules::snapshot::{
    Cluster, EgressGateway, EgressService, Endpoint, RuleAction, normalize_host,
};
use xds_api::maille::v1::Outcome;

use super::access::Site;
use super::trace::Branch;
use super::{Sender, Walk};
use crate::cause::Cause;
use crate::client::Client;
use controller_model::policies::egress::external_name;
use controller_model::{Kind, MeshMode, Name};

impl Walk<'_, '_> {
    /// Follows the traffic of an external cluster, whose `endpoints` are its gateway's proxies.
    pub(super) fn leave_through(
        &mut self,
        mut branch: Branch,
        sender: &Sender,
        (cluster, gateway): (&Cluster, &EgressGateway),
        service: &Cause,
        endpoints: &[&Endpoint],
    ) {
        let name = Name::new(&*gateway.namespace, &*gateway.name);
        let (reference, cause) = (service.at("gateway"), Cause::new(Kind::Gateway, &name));
        // A proxy counts every connection that it cannot forward under one reason.
        let is_opaque = branch.is_opaque;
        let unreachable = |failure| if is_opaque { Failure::Connect } else { failure };
        if sender.client.proxy != MeshMode::Native {
            let text = "only Maille's own proxy can use an egress gateway";
            let failure = unreachable(Failure::NoEndpoint);
            return self.trace.fail(&branch, failure, &reference, text);
        }
        self.note_support(&mut branch, sender.enforcer(), service);

        let own = Name::new(&*cluster.namespace, &*cluster.service);
        let external = external_name(&own).unwrap_or(own);
        let proxy = self.sender(Client::of_gateway(self.configs.base, &name));
        let admitted = proxy.mesh.egress_admission(&name, &external);
        let Some(endpoint) = endpoints.first() else {
            let idle = format!("no proxy of Gateway {name} runs");
            let failure = unreachable(Failure::NoEndpoint);
            let text = admitted.err().unwrap_or(idle);
            return self.trace.fail(&branch, failure, &reference, text);
        };
        let config = self.configs.gateway(proxy.view, &name);
        let served = config.and_then(|it| it.egress_service(&cluster.name).cloned());
        let (Ok(namespaces), Some(served)) = (&admitted, served) else {
            let unserved = format!("Gateway {name} does not serve the ExternalService yet");
            let text = admitted.err().unwrap_or(unserved);
            let failure = unreachable(Failure::Refused);
            return self.trace.fail(&branch, failure, &reference, text);
        };
        let text = "the traffic leaves through it, after a hop with mTLS";
        self.trace.step(&branch, "gateway", &cause, text);

        let namespace = &sender.client.namespace;
        if !namespaces.contains(namespace) {
            let text = format!("it does not admit the namespace {namespace} for this service");
            let cause = cause.at("listeners");
            return self.trace.fail(&branch, Failure::Denied, &cause, text);
        }
        let Some(host) = self.egress_host(&branch, gateway, &served) else {
            let text =
                "the gateway reaches only listed hosts; set the `Host` with a URLRewrite filter";
            return self
                .trace
                .fail(&branch, Failure::Denied, &service.at("hosts"), text);
        };
        let access = &served.policy.access;
        let policy = if branch.is_opaque {
            Cow::Owned(for_host(access, &host))
        } else {
            Cow::Borrowed(&**access)
        };
        let address = sender.client.address_for(endpoint.address.ip());
        (branch.unknowns.address, branch.unknowns.certificate) = (address.is_none(), false);
        let allow_policies = || {
            let rules = access
                .rules
                .iter()
                .filter(|it| it.action == RuleAction::Allow);
            let mut names = Vec::from_iter(rules.map(|rule| rule.policy.to_string()));
            names.dedup();
            names
        };
        let site = Site {
            enforcer: proxy.enforcer(),
            view: proxy.view,
            port: served.port,
            opaque_host: is_opaque.then_some(&host),
            client: ClientAttributes {
                peer: sender.client.peer.as_ref(),
                address: address.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED)),
                certificate: None,
            },
            allow_policies: &allow_policies,
        };
        let limits = served.policy.rate_limits.iter();
        if self
            .admit(&mut branch, &policy, limits, &site)
            .is_continue()
            && self
                .check(&mut branch, policy.auth_checks.iter(), &site)
                .is_continue()
        {
            let text = match served.servers.tls {
                Some(_) => "it leaves the mesh, with TLS from the gateway",
                None => "it leaves the mesh",
            };
            self.trace.end(&branch, Outcome::Allow, service, text);
        }
    }

    /// Returns the host that the gateway connects to, or `None` if it is not listed.
    fn egress_host(
        &self,
        branch: &Branch,
        gateway: &EgressGateway,
        served: &EgressService,
    ) -> Option<Arc<str>> {
        let Some(head) = branch.request() else {
            return gateway.hosts.select(normalize_host(&self.host));
        };
        let header = head.headers.get(http::header::HOST);
        let requested = header.and_then(|it| it.to_str().ok()).unwrap_or(&self.host);
        let host = requested.split(':').next().and_then(normalize_host);
        host.filter(|host| served.lists(host))
    }
}
