//! A ListenerSet for each host with TLS, and the parents of each host's routes.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::findings::Findings;
use super::hosts::{Host, HostTls, Hosts};
use super::manifest::{GatewayTarget, hashed_name, object};
use super::member::Member;
use super::syntax::{covering, is_dns_name};

/// The parents that routes can have.
pub(super) struct Listeners<'a> {
    gateway: &'a GatewayTarget,
    /// A reference to the ListenerSet of each hostname that terminates TLS.
    sets: BTreeMap<&'a str, Value>,
}

impl Listeners<'_> {
    /// Returns the `parentRefs` for a host. They include the wildcard listeners that cover it,
    /// which get its connections while it has no certificate of its own.
    pub(super) fn parents(&self, host: &str) -> Vec<Value> {
        let sets = covering(host).filter_map(|name| self.sets.get(name.as_str()));
        [&self.gateway.parent]
            .into_iter()
            .chain(sets)
            .cloned()
            .collect()
    }

    /// Returns the `parentRefs` with only the host's own listener, if it has one.
    pub(super) fn own_parent(&self, host: &str) -> Option<&[Value]> {
        self.sets.get(host).map(std::slice::from_ref)
    }
}

pub(super) fn generate<'a>(
    gateway: &'a GatewayTarget,
    hosts: &'a Hosts,
    members: &[Member<'_>],
    objects: &mut [Vec<Value>],
    findings: &mut [Findings],
) -> Listeners<'a> {
    let mut namespaces = BTreeMap::<String, BTreeSet<&str>>::new();
    for (name, host) in &hosts.0 {
        for hostname in covering(name) {
            let owners = host.locations.iter().map(|it| members[it.owner].source);
            let of_hostname = namespaces.entry(hostname).or_default();
            of_hostname.extend(owners.map(|source| source.namespace.as_str()));
        }
    }
    let own = gateway.https_hostnames.as_deref();
    let mut sets = BTreeMap::new();
    for (hostname, host) in &hosts.0 {
        let Some((owner, tls)) = &host.tls else {
            continue;
        };
        let (source, findings) = (members[*owner].source, &mut findings[*owner]);
        let name = hashed_name(&source.name, &json!(hostname));
        let parent = json!({"kind": "ListenerSet", "name": name, "namespace": source.namespace});
        let mut listener = json!({"name": "tls", "hostname": hostname, "port": gateway.https_port});
        let users = namespaces.get(hostname).filter(|users| !users.is_empty());
        match (tls, users) {
            (_, None) => continue,
            (HostTls::Default, _) => {
                let is_match =
                    |it: &String| it.is_empty() || covering(hostname).any(|name| name == *it);
                if own.is_some_and(|own| !own.iter().any(is_match)) {
                    let message = "has no `secretName`; give the Gateway an HTTPS listener";
                    findings.differ("spec.tls", message);
                }
                continue;
            }
            _ if own.is_some_and(|own| own.contains(hostname)) => {
                let message = format!("the Gateway's own listener terminates TLS for `{hostname}`");
                findings.differ("spec.tls", message);
                continue;
            }
            (HostTls::Secret(secret), _) if !is_dns_name(secret) => {
                let message = format!("`{secret}` is not the name of a Secret in this namespace");
                findings.differ("spec.tls", message);
                continue;
            }
            (HostTls::Secret(secret), Some(users)) => {
                listener["protocol"] = json!("HTTPS");
                listener["tls"] =
                    json!({"mode": "Terminate", "certificateRefs": [{"name": secret}]});
                if users.iter().any(|namespace| *namespace != source.namespace) {
                    let key = "kubernetes.io/metadata.name";
                    let requirement = json!({"key": key, "operator": "In", "values": users});
                    let selector = json!({"matchExpressions": [requirement]});
                    listener["allowedRoutes"]["namespaces"] =
                        json!({"from": "Selector", "selector": selector});
                }
                if let Some((other, validation)) = &host.client_certificates {
                    if members[*other].source.namespace != source.namespace {
                        continue;
                    }
                    listener["tls"]["options"] = validation.options.clone();
                }
                sets.insert(hostname.as_str(), parent);
            }
            (HostTls::Passthrough(backend), _) => {
                listener["protocol"] = json!("TLS");
                listener["tls"] = json!({"mode": "Passthrough"});
                let rules = [json!({"backendRefs": [backend]})];
                let spec = json!({"parentRefs": [parent], "hostnames": [hostname], "rules": rules});
                objects[*owner].push(object(source, "TLSRoute", &name, spec));
            }
        }
        let spec = json!({"parentRef": gateway.parent, "listeners": [listener]});
        objects[*owner].push(object(source, "ListenerSet", &name, spec));
    }
    for (hostname, host) in &hosts.0 {
        if !sets.contains_key(hostname.as_str()) {
            report_missing_listener(gateway, (hostname, host), members, findings);
        }
    }
    Listeners { gateway, sets }
}

/// Reports the features that a host lacks without a listener of its own.
fn report_missing_listener(
    gateway: &GatewayTarget,
    (hostname, host): (&str, &Host),
    members: &[Member<'_>],
    findings: &mut [Findings],
) {
    let lacks_https = gateway.https_hostnames.as_ref().is_some_and(Vec::is_empty);
    for owner in host.locations.iter().map(|location| location.owner) {
        if host.client_certificates.is_some() {
            let message = format!(
                "`{hostname}` needs its own listener to validate clients; give it a `secretName` in `spec.tls`"
            );
            findings[owner].refuse("auth-tls-secret", message);
        } else if lacks_https && host.tls.is_none() && members[owner].settings.redirects.without_tls
        {
            let message =
                "works only if a load balancer terminates TLS, because the host has no certificate";
            findings[owner].note("force-ssl-redirect", message);
        }
    }
}
