//! A Gateway's listener, `gateway/<namespace>/<name>`: its ports, certificates and policies.
//! `shard` has its HTTP routes. Private keys are in neither.

mod connections;
mod egress;
mod shard;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use xds_api::envoy::config::listener::v3::Listener;
use xds_api::maille::v1::{self, gateway_listener::Protocol};
use xds_api::type_url::TypeUrl;

use crate::names::GatewayResource;
use crate::translate::gateway_policy::PolicySite;
use crate::translate::messages::metadata;
use crate::translate::{TranslatedResource, cluster_links, http_policy};
use controller_model::Mesh;
use controller_model::gateway::{
    BackendCertificate, Certificate, ClientValidation, ListenerProtocol, ResolvedGateway,
    ResolvedListener, listener_policies, resolve,
};
use controller_model::kinds::GatewayParametersSpec;

/// Translates the listener or a shard. Both exist even if the Gateway serves no listener.
pub(super) fn translate(
    mesh: &Mesh,
    name: Arc<str>,
    resource: &GatewayResource,
) -> Option<TranslatedResource> {
    let gateway = resolve(mesh, &resource.gateway)?;
    Some(match resource.shard {
        Some(number) => shard::translate(mesh, name, &gateway, number),
        None => gateway_listener(mesh, name, &gateway),
    })
}

fn gateway_listener(mesh: &Mesh, name: Arc<str>, gateway: &ResolvedGateway) -> TranslatedResource {
    let mut clusters = BTreeSet::new();
    let mut by_port = BTreeMap::<u16, Vec<v1::GatewayListener>>::new();
    let mut guards = connections::guards(mesh, gateway);
    for listener in gateway.served() {
        if let Some(mut message) = listener_message(mesh, gateway, listener, &mut clusters) {
            // First, so that they win a tie.
            let closed = guards.remove(listener.id.as_str()).unwrap_or_default();
            message.routes.splice(..0, closed);
            by_port.entry(listener.port).or_default().push(message);
        }
    }
    for listener in gateway.closed_listeners(mesh) {
        if let Some(served) = by_port.get_mut(&listener.port) {
            let closed = closed_listener(listener, served);
            served.push(closed);
        }
    }
    let ports = by_port
        .into_iter()
        .map(|(port, listeners)| v1::GatewayPort {
            port: u32::from(port),
            listeners,
            client_validation: gateway.client_validation.get(&port).map(client_validation),
        });
    let backend = &gateway.backend_certificate;
    // On Kubernetes, the addresses belong to the Gateway's Service, and its pods cannot bind them.
    let is_on_hosts = !mesh.is_k8s_namespace(&gateway.name.namespace);
    let addresses = gateway.addresses.iter().filter(|_| is_on_hosts);
    let message = v1::Gateway {
        namespace: gateway.name.namespace.clone(),
        name: gateway.name.name.clone(),
        ports: ports.collect(),
        edge: Some(edge(&gateway.parameters)),
        backend_certificate: match backend {
            BackendCertificate::Valid(valid) => Some(certificate(valid)),
            BackendCertificate::None | BackendCertificate::Invalid => None,
        },
        is_backend_certificate_invalid: matches!(backend, BackendCertificate::Invalid),
        addresses: addresses.map(ToString::to_string).collect(),
        acme_challenges: acme_challenges(gateway),
        egress_services: egress::services(mesh, gateway),
    };
    let listener = Listener {
        name: name.to_string(),
        metadata: metadata(&message),
        ..Default::default()
    };
    let mut links = cluster_links(clusters);
    links.extend(GatewayResource::shards(&gateway.name).map(|name| (TypeUrl::Route, name)));
    TranslatedResource::new(name, &listener, links)
}

/// Builds a listener without routes, which rejects every request or connection.
fn closed_listener(
    listener: &ResolvedListener,
    served: &[v1::GatewayListener],
) -> v1::GatewayListener {
    let mut closed = v1::GatewayListener {
        id: listener.id.clone(),
        protocol: Protocol::TlsPassthrough as i32,
        hostname: listener.hostname.clone(),
        ..Default::default()
    };
    if served.iter().any(|it| it.protocol() == Protocol::Http) {
        // A proxy may still have shards with the routes of the listener's own ID.
        closed.id += "#closed";
        closed.protocol = Protocol::Http as i32;
    }
    closed
}

/// Translates a listener, and adds the clusters of its connection routes and error pages to
/// `clusters`.
fn listener_message(
    mesh: &Mesh,
    gateway: &ResolvedGateway,
    listener: &ResolvedListener,
    clusters: &mut BTreeSet<Arc<str>>,
) -> Option<v1::GatewayListener> {
    let protocol = match listener.protocol? {
        ListenerProtocol::Http => Protocol::Http,
        ListenerProtocol::Https => Protocol::Https,
        ListenerProtocol::TlsPassthrough => Protocol::TlsPassthrough,
        ListenerProtocol::TlsTerminate => Protocol::TlsTerminate,
        ListenerProtocol::Tcp => Protocol::Tcp,
        ListenerProtocol::Peering => Protocol::Peering,
        ListenerProtocol::Egress => return None,
    };
    let mut exported_clusters = Vec::new();
    if protocol == Protocol::Peering {
        for (service, spec) in mesh.exported_services() {
            exported_clusters.extend(spec.ports.iter().map(|it| format!("{service}:{}", it.port)));
        }
        clusters.extend(exported_clusters.iter().map(|name| Arc::from(&**name)));
    }
    let site = PolicySite {
        mesh,
        gateway: &gateway.name,
        port: listener.port,
    };
    let mut routes = Vec::new();
    if !matches!(protocol, Protocol::Http | Protocol::Https) {
        for route in gateway.connection_routes(mesh, listener) {
            routes.push(connections::translate(site, listener, route, clusters));
        }
    }
    let policies = listener_policies(mesh, gateway, listener);
    Some(v1::GatewayListener {
        id: listener.id.clone(),
        protocol: protocol as i32,
        hostname: listener.hostname.clone(),
        certificates: listener.certificates.iter().map(certificate).collect(),
        routes,
        policy: site.translate(&policies),
        client_validation: listener.client_validation.as_ref().map(client_validation),
        http_policy: http_policy::merge(&policies.http, clusters),
        exported_clusters,
        requires_tls13: listener.requires_tls13,
    })
}

/// Translates the open challenges, one for each hostname.
fn acme_challenges(gateway: &ResolvedGateway) -> Vec<v1::AcmeChallenge> {
    let by_hostname: BTreeMap<_, _> = gateway.acme_challenges().collect();
    let challenges = by_hostname.into_iter();
    let messages = challenges.map(|(hostname, challenge)| v1::AcmeChallenge {
        hostname: hostname.to_owned(),
        token: challenge.token.clone(),
        key_authorization: challenge.key_authorization.clone(),
    });
    messages.collect()
}

fn certificate(certificate: &Certificate) -> v1::GatewayCertificate {
    let secret = certificate.spec();
    let chain = secret.chain();
    v1::GatewayCertificate {
        secret: certificate.name.to_string(),
        chain: chain.iter().map(|der| der.to_vec().into()).collect(),
        key_id: secret.key_id.clone(),
    }
}

fn client_validation(validation: &ClientValidation) -> v1::ClientValidation {
    let roots = validation.roots.iter();
    let crls = validation.crls.iter();
    v1::ClientValidation {
        roots: roots.map(|der| der.to_vec().into()).collect(),
        allow_insecure_fallback: validation.allow_insecure_fallback,
        crls: crls.map(|der| der.to_vec().into()).collect(),
        error_page: validation.error_page.clone().unwrap_or_default(),
    }
}

fn edge(parameters: &GatewayParametersSpec) -> v1::GatewayEdge {
    v1::GatewayEdge {
        trusted_networks: parameters.trusted_networks.clone(),
        preserve_paths: parameters.preserve_paths,
        trusted_hops: parameters.trusted_hops,
        proxy_protocol: parameters.proxy_protocol,
        max_connections: parameters.max_connections(),
        max_connections_per_client: parameters.max_connections_per_client(),
        header_timeout_millis: parameters.header_timeout().as_millis(),
        body_timeout_millis: parameters.body_timeout().as_millis(),
        idle_timeout_millis: parameters.idle_timeout().as_millis(),
    }
}
