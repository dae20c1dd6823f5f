//! The objects that concern a Service instead of a route. Ingresses that need the same one share
//! it, and the first of them owns it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::context::{Context, EXTERNAL_PORT, ServiceLookup};
use super::findings::Findings;
use super::hosts::Hosts;
use super::manifest::{MAILLE, hashed_name, object};
use super::member::{Action, Member, MemberStatus, is_local_service};
use super::settings::Authorizer;
use super::source::Source;

pub(super) fn generate(
    hosts: &Hosts,
    members: &[Member<'_>],
    context: &Context<'_>,
    objects: &mut [Vec<Value>],
    findings: &mut [Findings],
) {
    let mut names = BTreeSet::new();
    let mut add = |owner: usize, object: Value| {
        let metadata = &object["metadata"];
        if names
            .insert(json!([object["kind"], metadata["namespace"], metadata["name"]]).to_string())
        {
            objects[owner].push(object);
        }
    };
    for location in hosts.0.values().flat_map(|host| &host.locations) {
        let (owner, member) = (location.owner, &members[location.owner]);
        let Action::Forward(Some(backend)) = &location.action else {
            continue;
        };
        let canary = location.canary.as_ref().map(|(_, backend)| backend);
        for backend in [backend].into_iter().chain(canary) {
            let policies = service_policies(member, backend, context, &mut findings[owner]);
            policies.into_iter().for_each(|policy| add(owner, policy));
        }
    }
    report_protocol_conflicts(hosts, members, findings);
    for (owner, member) in members.iter().enumerate() {
        if let Some(authorizer) = &member.settings.foreign_authorizer
            && member.status == MemberStatus::Served
        {
            add(owner, grant(member.source, authorizer));
        }
        let external = external_services(member, context, &mut findings[owner]);
        external.into_iter().for_each(|it| add(owner, it));
    }
}

/// Reports the Ingresses that expect plaintext at a port to which another one sends TLS.
fn report_protocol_conflicts(hosts: &Hosts, members: &[Member<'_>], findings: &mut [Findings]) {
    let locations = hosts.0.values().flat_map(|host| &host.locations);
    let ports = locations.filter_map(|location| match &location.action {
        Action::Forward(Some(backend)) => {
            let namespace = &members[location.owner].source.namespace;
            Some(((namespace, backend.to_string()), location.owner))
        }
        _ => None,
    });
    let (secure, plain): (Vec<_>, Vec<_>) =
        ports.partition(|(_, owner)| members[*owner].settings.proxying.uses_tls);
    let secure = BTreeMap::from_iter(secure);
    for (port, owner) in plain {
        if let Some(other) = secure.get(&port) {
            let other = members[*other].name();
            let message =
                format!("the gateway uses TLS, which Ingress {other} sets for the same port");
            findings[owner].differ("backend-protocol", message);
        }
    }
}

fn service_policies(
    member: &Member<'_>,
    backend: &Value,
    context: &Context<'_>,
    findings: &mut Findings,
) -> Vec<Value> {
    let (source, proxying) = (member.source, &member.settings.proxying);
    if !proxying.uses_tls && proxying.balancer.is_none() {
        return Vec::new();
    }
    if !is_local_service(backend) {
        if proxying.balancer.is_some() || backend["kind"].is_null() {
            let message = "the TLS and load balancing of a Service of another namespace, and the \
                           load balancing of an ExternalName, are not configured; write policies for them";
            findings.differ("backend", message);
        }
        return Vec::new();
    }
    let service = backend["name"].as_str().unwrap_or_default();
    let name = hashed_name(service, &backend["port"]);
    let (ports, has_traffic_policy) = match context.environment.service(&source.namespace, service)
    {
        ServiceLookup::Found {
            ports,
            has_traffic_policy,
        } => (ports, has_traffic_policy),
        ServiceLookup::Unknown => {
            findings.lacks_services |= proxying.uses_tls;
            (Vec::new(), false)
        }
        ServiceLookup::ExternalName | ServiceLookup::Missing => return Vec::new(),
    };
    let mut policies = Vec::new();
    if proxying.uses_tls {
        let mut target = json!({"group": "", "kind": "Service", "name": service});
        let port = ports.iter().find(|(_, number)| backend["port"] == *number);
        if let Some((name, _)) = port.filter(|(name, _)| !name.is_empty()) {
            target["sectionName"] = json!(name);
        }
        let own_name = format!("{service}.{}.svc", source.namespace);
        let hostname = proxying.server_name.as_ref().unwrap_or(&own_name);
        // ingress-nginx does not verify a backend's certificate either.
        let spec = json!({
            "targetRefs": [target],
            "validation": {"hostname": hostname, "wellKnownCACertificates": "System"},
            "options": {"maille.dev/insecure-skip-verify": "true"},
        });
        policies.push(object(source, "BackendTLSPolicy", &name, spec));
    }
    match &proxying.balancer {
        Some((annotation, _)) if has_traffic_policy => {
            let message =
                format!("has no effect; set `balancer` in the TrafficPolicy of `{service}`");
            findings.differ(annotation, message);
        }
        Some((annotation, balancer)) => {
            findings.note(annotation, "also applies to the Service's meshed clients");
            let spec = json!({"targetRef": backend, "balancer": balancer});
            policies.push(object(source, "TrafficPolicy", &name, spec));
        }
        None => {}
    }
    policies
}

/// Returns the objects for the `ExternalName` Services that stand for servers outside the cluster.
fn external_services(
    member: &Member<'_>,
    context: &Context<'_>,
    findings: &mut Findings,
) -> Vec<Value> {
    let (source, proxying, mut objects) = (member.source, &member.settings.proxying, Vec::new());
    let backends = source
        .rules
        .values()
        .flatten()
        .filter_map(|it| it.backend.as_ref());
    let backends = backends.chain(&source.default_backend);
    for backend in backends.filter(|_| member.status == MemberStatus::Served) {
        let external = context.external_name(&source.namespace, backend);
        let Some(external) =
            external.filter(|it| it.port.is_some() && context.service_behind(&it.host).is_none())
        else {
            continue;
        };
        let name = external.object_name(backend);
        let protocol = if proxying.is_grpc { "grpc" } else { "http" };
        let port =
            json!({"port": EXTERNAL_PORT, "targetPort": external.port, "appProtocol": protocol});
        let spec = json!({"hosts": [external.host], "ports": [port]});
        objects.push(object(source, "ExternalService", &name, spec));
        if proxying.uses_tls {
            let hostname = proxying.server_name.as_ref().unwrap_or(&external.host);
            let spec = json!({
                "targetRefs": [{"group": MAILLE, "kind": "ExternalService", "name": name}],
                "validation": {"hostname": hostname, "wellKnownCACertificates": "System"},
            });
            objects.push(object(source, "BackendTLSPolicy", &name, spec));
            let message = format!("the certificate of `{hostname}` must be publicly trusted");
            findings.differ("backend-protocol", message);
        }
    }
    objects
}

/// Lets the policies of an Ingress's namespace call an authorizer.
fn grant(source: &Source, authorizer: &Authorizer) -> Value {
    let from =
        json!({"group": "maille.dev", "kind": "ExternalAuthPolicy", "namespace": source.namespace});
    let to = json!({"group": "", "kind": "Service", "name": authorizer.name});
    let name = hashed_name(&authorizer.name, &from);
    let mut grant = object(
        source,
        "ReferenceGrant",
        &name,
        json!({"from": [from], "to": [to]}),
    );
    grant["metadata"]["namespace"] = json!(authorizer.namespace);
    grant
}
