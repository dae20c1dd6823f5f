//! The findings about hosts that need both the policies and the reports of the hosts' proxies.
//! Pure, except for `maintenance` and `pending`.

pub(super) mod maintenance;
pub(super) mod pending;

use std::collections::BTreeMap;

use xds_api::maille::v1 as api;
use xds_api::node::{LEVEL, NATIVE_AGENT};
use xds_api::port_set::PortSet;

use crate::port_protection::{identified_ports, protected_ports};
use controller_model::kinds::external_service::EgressMode;
use controller_model::kinds::mesh_settings::{SETTINGS_NAME, SETTINGS_NAMESPACE};
use controller_model::upgrade::PLAINTEXT_BYPASS_LEVEL;
use controller_model::{Instance, Kind, Mesh, MeshMode, Name, ObjectKey};
use controller_xds::served_gateway;

/// The hosts that one message names.
const MAX_NAMED: usize = 5;

/// The limit on the hosts among the changes of a finalization.
const MAX_CHANGES: usize = 100;

const LOOPBACK_CHANGE: &str = "plaintext clients reach the application only at the address that \
    they dialled, and no longer on loopback; to keep that, set the port's `application` in \
    proxy.yaml, such as `127.0.0.1:PORT`, or to accept it, make the port strict";

/// A registered host with a sidecar or an Envoy.
struct Host<'a> {
    instance: &'a Instance,
    /// The streams of its sidecar or agent, if that has a report or is of the previous release.
    streams: Vec<&'a api::Proxy>,
}

impl Host<'_> {
    fn reports(&self) -> impl Iterator<Item = &api::HostReport> {
        self.streams.iter().filter_map(|it| it.host.as_ref())
    }

    /// Returns the registered ports that are in a list of a report.
    fn reported_ports(&self, list: fn(&api::HostReport) -> &str) -> PortSet {
        let lists = self
            .reports()
            .filter_map(|report| list(report).parse().ok());
        let lists: Vec<PortSet> = lists.collect();
        let ports = self.instance.ports.iter();
        let ports = ports.filter_map(|port| port.port.try_into().ok());
        ports
            .filter(|port| lists.iter().any(|list| list.contains(*port)))
            .collect()
    }

    /// Returns the ports on which plaintext reaches the application on loopback by default.
    fn loopback_ports(&self) -> PortSet {
        let reported = self.reported_ports(|report| &report.loopback_ports);
        if self.instance.mesh() != MeshMode::Envoy {
            return reported;
        }
        // Envoy always uses loopback, so even an application on all addresses sees another client.
        let redirected = self.instance.redirected_ports();
        let ports = self.instance.ports.iter();
        let implicit = ports.filter(|port| port.app_address.is_empty());
        let numbers = implicit.filter_map(|port| port.port.try_into().ok());
        numbers
            .filter(|port| redirected.contains(*port) || reported.contains(*port))
            .collect()
    }

    /// Returns whether the proxy does not see all egress. An older proxy does not report that.
    fn has_open_egress(&self) -> bool {
        self.streams.iter().all(|it| it.max_level >= LEVEL)
            && !self.reports().any(|report| report.redirects_egress)
    }

    fn describe(&self, ports: &PortSet) -> String {
        format!("host {} (port {ports})", self.instance.name)
    }
}

/// The hosts of the visible namespaces.
pub(super) struct Hosts<'a> {
    mesh: &'a Mesh,
    hosts: Vec<Host<'a>>,
}

impl<'a> Hosts<'a> {
    pub(super) fn new(
        mesh: &'a Mesh,
        proxies: &'a [api::Proxy],
        is_visible: &dyn Fn(&str) -> bool,
    ) -> Self {
        let mut streams = BTreeMap::<&str, Vec<&api::Proxy>>::new();
        for proxy in proxies.iter().filter(|proxy| proxy.kind == NATIVE_AGENT) {
            streams.entry(&proxy.node).or_default().push(proxy);
        }
        let mut hosts = Vec::new();
        for instance in mesh.instances().values().map(|entry| &entry.instance) {
            let namespace = &instance.name.namespace;
            if !instance.is_pod()
                && matches!(instance.mesh(), MeshMode::Native | MeshMode::Envoy)
                && is_visible(namespace)
                && served_gateway(mesh, namespace, &instance.identity).is_none()
            {
                let streams = streams.remove(instance.name.to_string().as_str());
                hosts.push(Host {
                    instance,
                    streams: streams.unwrap_or_default(),
                });
            }
        }
        Self { mesh, hosts }
    }

    /// Describes the ports that other hosts reach past their policies.
    pub(super) fn bypass(&self) -> Option<String> {
        let mut found = Vec::new();
        for host in &self.hosts {
            let unredirected = host.reported_ports(|report| &report.unredirected_ports);
            if unredirected.is_empty() {
                continue;
            }
            let protected = protected_ports(self.mesh, &host.instance.name);
            let open = PortSet::from_iter(unredirected.iter().filter(|it| protected.contains(*it)));
            if !open.is_empty() {
                found.push(host.describe(&open));
            }
        }
        let hosts = name_first(&found)?;
        Some(format!(
            "{hosts}: the application listens on the network and is not redirected, so other hosts \
             reach it past mTLS and all policies; bind it to loopback, or redirect its port with \
             maille-init (see docs/reference/redirection.md#inbound-ports)"
        ))
    }

    /// Describes the hosts whose proxies do not see the traffic that the egress mode denies.
    pub(super) fn egress_gap(&self) -> Option<api::EnforcementGap> {
        let mut found = Vec::new();
        for host in &self.hosts {
            let name = &host.instance.name;
            let is_denied = self.mesh.egress_mode(&name.namespace) == EgressMode::Deny;
            if is_denied && host.has_open_egress() {
                found.push(name.to_string());
            }
        }
        let hosts = name_first(&found)?;
        let settings = Name::new(SETTINGS_NAMESPACE, SETTINGS_NAME);
        Some(api::EnforcementGap {
            object: ObjectKey::new(Kind::MeshSettings, settings).to_string(),
            denies: false,
            message: format!(
                "spec.egress: the mode Deny has no effect on the hosts {hosts}, which do not \
                 redirect their egress; add `--outbound-networks 0.0.0.0/0,::/0` to init.conf"
            ),
        })
    }

    /// Describes the hosts whose traffic to an external service bypasses its gateway.
    pub(super) fn gateway_gaps(&self) -> Vec<api::EnforcementGap> {
        let mut bypassing = BTreeMap::<&Name, Vec<String>>::new();
        for host in self.hosts.iter().filter(|host| host.has_open_egress()) {
            let name = &host.instance.name;
            let mut targets = self.mesh.external_targets(&name.namespace);
            targets.dedup_by_key(|target| target.name);
            for target in targets.iter().filter(|it| it.gateway().is_some()) {
                bypassing
                    .entry(target.name)
                    .or_default()
                    .push(name.to_string());
            }
        }
        let gaps = bypassing.into_iter().filter_map(|(service, found)| {
            let hosts = name_first(&found)?;
            Some(api::EnforcementGap {
                object: ObjectKey::new(Kind::ExternalService, service.clone()).to_string(),
                denies: false,
                message: format!(
                    "spec.gateway: the hosts {hosts} do not redirect their egress, and so bypass \
                     the gateway; add `--outbound-networks 0.0.0.0/0,::/0` to init.conf"
                ),
            })
        });
        gaps.collect()
    }

    /// Adds the hosts whose traffic changes at finalization.
    pub(super) fn add_changes(&self, found: &mut api::FinalizationChanges) {
        let hosts = self.loopback_changes();
        let omitted = hosts.len().saturating_sub(MAX_CHANGES);
        found.omitted += u32::try_from(omitted).unwrap_or_default();
        for object in hosts.into_iter().take(MAX_CHANGES) {
            found.changes.push(api::FinalizationChange {
                object,
                message: LOOPBACK_CHANGE.to_owned(),
            });
        }
    }

    /// Lists the hosts whose plaintext clients lose their application at finalization.
    fn loopback_changes(&self) -> Vec<String> {
        let mut found = Vec::new();
        if self.mesh.level() >= PLAINTEXT_BYPASS_LEVEL {
            return found;
        }
        for host in &self.hosts {
            let ports = host.loopback_ports();
            if ports.is_empty() {
                continue;
            }
            let ports = ports.without(&identified_ports(self.mesh, &host.instance.name));
            if !ports.is_empty() {
                found.push(host.describe(&ports));
            }
        }
        found
    }
}

/// Joins the first names, and counts the others. Returns `None` if there are none.
fn name_first(names: &[String]) -> Option<String> {
    if names.is_empty() {
        return None;
    }
    let (first, others) = names.split_at(names.len().min(MAX_NAMED));
    let first = first.join(", ");
    match others.len() {
        0 => Some(first),
        count => Some(format!("{first} and {count} more")),
    }
}

#[cfg(test)]
mod tests;
