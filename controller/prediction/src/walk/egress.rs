//! Traffic to a destination that is not in the mesh.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use proxy_rules::failure::Failure;
use proxy_rules::snapshot::{EgressMode, EgressPolicy, HostSource, normalize_host};
use xds_api::maille::v1::Outcome;

use super::trace::Branch;
use super::{Sender, Walk};
use crate::cause::Cause;
use crate::probe::Probe;
use controller_model::MeshMode;

/// Returns the listener of the `ExternalService` that lists the probe's host.
fn listed_host(policy: &EgressPolicy, branch: &Branch, probe: &Probe) -> Option<Arc<str>> {
    let header = branch
        .head
        .as_ref()
        .and_then(|it| it.headers.get(http::header::HOST)?.to_str().ok());
    let requested = header.map_or(&*probe.host, |it| it.split(':').next().unwrap_or(it));
    let claimed = match (&branch.head, probe.is_tls) {
        (Some(_), _) => Some((HostSource::Authority, requested)),
        (None, true) => Some((HostSource::Sni, &*probe.host)),
        (None, false) => None,
    };
    let mut sources = [(HostSource::Address, &*probe.host)]
        .into_iter()
        .chain(claimed);
    sources.find_map(|(source, host)| policy.listener(probe.port, source, &normalize_host(host)?))
}

impl Walk<'_, '_> {
    /// Applies the egress policy. Returns the listener of a listed host, and otherwise ends the
    /// branch.
    pub(super) fn egress(
        &mut self,
        branch: &mut Branch,
        sender: &Sender,
        probe: &Probe,
    ) -> Option<Arc<str>> {
        let (client, cause) = (&sender.client, Cause::settings("egress"));
        if client.workload.is_none() && client.peer.is_none() {
            let text = "no workload serves this address and port; for a Gateway, add --gateway";
            self.trace
                .end(branch, Outcome::Unknown, &Cause::default(), text);
            return None;
        }
        if matches!(client.proxy, MeshMode::None | MeshMode::Grpc) {
            self.trace.end(
                branch,
                Outcome::Allow,
                &Cause::default(),
                "no proxy of this mesh sees the traffic",
            );
            return None;
        }
        if self.is_hidden(&client.namespace) {
            self.trace.hide(branch);
            return None;
        }
        let policy = self.configs.egress(sender.view, &client.namespace);
        if let Some(listener) = policy
            .as_ref()
            .and_then(|it| listed_host(it, branch, probe))
        {
            return Some(listener);
        }
        self.trace.step(
            branch,
            "egress",
            &Cause::default(),
            "no Service or ExternalService has this host with this port and protocol",
        );
        let Some(policy) = policy.filter(|it| it.mode != EgressMode::Allow) else {
            self.trace
                .end(branch, Outcome::Allow, &cause, "it leaves the mesh");
            return None;
        };
        self.note_support(branch, sender.enforcer(), &cause);
        let listed = "it leaves the mesh, to an address that an ExternalService lists";
        let mut networks = policy
            .ports
            .iter()
            .filter(|it| it.port == probe.port)
            .flat_map(|it| &it.networks);
        let may_be_listed = match probe.host.parse::<IpAddr>() {
            Ok(address) if policy.lists_network(SocketAddr::new(address, probe.port)) => {
                self.trace
                    .end(branch, Outcome::Allow, &Cause::default(), listed);
                return None;
            }
            Ok(_) => policy.has_source(probe.port, HostSource::Address),
            Err(_) => networks.next().is_some(),
        };
        if policy.mode == EgressMode::Deny && may_be_listed {
            self.trace.leave_undecided(&policy);
            let inside = branch.provided("DNS gives a listed destination this address".to_owned());
            self.trace
                .end(&inside, Outcome::Allow, &Cause::default(), listed);
            branch.assume("no listed destination has this address".to_owned());
        }
        let instance = client
            .workload
            .as_ref()
            .and_then(|it| sender.mesh.instance(it));
        // A flow shows that the sidecar sees the traffic.
        if policy.mode == EgressMode::Deny
            && !probe.is_external
            && instance.is_some_and(|it| !it.is_pod())
        {
            let skipped =
                branch.provided("the host does not redirect it to the sidecar".to_owned());
            let text = "`maille-init --mode host` leaves egress alone";
            self.trace
                .end(&skipped, Outcome::Allow, &Cause::default(), text);
            branch.assume("the host redirects it".to_owned());
        }
        if policy.mode == EgressMode::Deny {
            self.trace.fail(
                branch,
                Failure::EgressDenied,
                &cause,
                "egress is denied; list the host and port in an ExternalService",
            );
        } else {
            self.trace.end(
                branch,
                Outcome::Allow,
                &cause,
                "it leaves the mesh, but the mode Deny would reject it",
            );
        }
        None
    }
}
