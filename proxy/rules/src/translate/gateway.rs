//! Translates a Gateway's listener `gateway/<namespace>/<name>`, and the shards of its routes.

mod http_policy;
mod policy;
mod listener;
mod shard;

use super::inbound::networks;
use super::listener::check_no_chains;
use super::strict::{
    FieldContext, ValidationError, check_name, decode, duration, invalid, metadata, not_empty,
    port, required,
};
use super::{ResourceValue, egress, unsupported};
use crate::snapshot::{AcmeChallenge, EgressService, Gateway, GatewayEdge};
use bytes::Bytes;
use listener::PortTranslator;
use policy::PolicyTranslator;
use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use xds_api::envoy::config::listener::v3::Listener;
use xds_api::gateway::listener_name;
use xds_api::maille::v1;
use xds_api::type_url::TypeUrl;

/// Decodes and validates a Gateway's LDS resource, or one of its RDS resources.
pub fn translate_gateway(
    kind: TypeUrl,
    name: &Arc<str>,
    body: &Bytes,
) -> Result<ResourceValue, ValidationError> {
    let body = body.clone();
    Ok(if kind == TypeUrl::Listener {
        ResourceValue::Gateway(gateway(name, body)?.into())
    } else {
        ResourceValue::Shard(shard::translate(name, body)?.into())
    })
}

fn gateway(name: &str, body: Bytes) -> Result<Gateway, ValidationError> {
    let listener: Listener = decode(body)?;
    unsupported::check(&listener)?;
    check_name("name", &listener.name, name)?;
    check_no_chains(&listener)?;
    let proto: v1::Gateway = metadata(listener.metadata)?;
    let claimed = listener_name(&proto.namespace, &proto.name);
    check_name("namespace and name", &claimed, name)?;
    let mut translator = PortTranslator::default();
    let ports = each("ports", &proto.ports, |port| translator.port(port))?;
    let mut numbers = HashSet::new();
    if let Some(twice) = ports.iter().find(|port| !numbers.insert(port.port)) {
        return invalid("ports", format!("{} is listed twice", twice.port));
    }
    let backend_certificate = proto.backend_certificate.as_ref();
    let backend_certificate = backend_certificate.map(|it| translator.certificate(it));
    let backend_certificate = backend_certificate.transpose();
    let mut policies = PolicyTranslator::default();
    let egress_services = each("egress_services", &proto.egress_services, |service| {
        egress_service(service, &mut policies)
    })?;
    let settings = required("edge", proto.edge)?;
    let trusted_networks = networks("trusted_networks", &settings.trusted_networks);
    Ok(Gateway {
        namespace: proto.namespace.as_str().into(),
        name: proto.name.as_str().into(),
        ports,
        edge: edge(&settings).within("edge")?,
        trusted_networks: trusted_networks.within("edge")?,
        backend_certificate: backend_certificate.within("backend_certificate")?,
        is_backend_certificate_invalid: proto.is_backend_certificate_invalid,
        acme_challenges: each("acme_challenges", &proto.acme_challenges, acme_challenge)?,
        egress_services,
        is_partial: false,
        addresses: each("addresses", &proto.addresses, |text| address(text))?,
    })
}

fn egress_service(
    proto: &v1::EgressService,
    policies: &mut PolicyTranslator,
) -> Result<Arc<EgressService>, ValidationError> {
    let servers = required("servers", proto.servers.as_ref())?;
    let timeout = required("connect_timeout", proto.connect_timeout.as_ref())?;
    let policy = policies.policy(proto.policy.as_ref()).within("policy")?;
    Ok(Arc::new(EgressService {
        name: proto.name.as_str().into(),
        port: port("port", proto.port)?,
        host_source: egress::host_source(proto.host_source)?,
        servers: egress::cluster(servers).within("servers")?,
        connect_timeout: duration("connect_timeout", timeout)?,
        policy: required("policy", policy)?,
    }))
}

fn edge(proto: &v1::GatewayEdge) -> Result<GatewayEdge, ValidationError> {
    let timeout = |field: &str, millis: u64| positive(field, millis).map(Duration::from_millis);
    let per_client = proto.max_connections_per_client;
    Ok(GatewayEdge {
        trusted_hops: proto.trusted_hops,
        proxy_protocol: proto.proxy_protocol,
        preserve_paths: proto.preserve_paths,
        max_connections: positive("max_connections", proto.max_connections)?,
        max_connections_per_client: positive("max_connections_per_client", per_client)?,
        header_timeout: timeout("header_timeout_millis", proto.header_timeout_millis)?,
        body_timeout: timeout("body_timeout_millis", proto.body_timeout_millis)?,
        idle_timeout: timeout("idle_timeout_millis", proto.idle_timeout_millis)?,
    })
}

fn acme_challenge(proto: &v1::AcmeChallenge) -> Result<Arc<AcmeChallenge>, ValidationError> {
    check_hostname(&proto.hostname).within("hostname")?;
    not_empty("token", &proto.token)?;
    not_empty("key_authorization", &proto.key_authorization)?;
    Ok(Arc::new(AcmeChallenge {
        hostname: proto.hostname.clone(),
        token: proto.token.clone(),
        key_authorization: proto.key_authorization.clone(),
    }))
}

fn positive<T: Default + PartialEq>(field: &str, number: T) -> Result<T, ValidationError> {
    if number == T::default() {
        return invalid(field, "must be positive");
    }
    Ok(number)
}

fn address(text: &str) -> Result<IpAddr, ValidationError> {
    text.parse()
        .map_err(|_| ValidationError::new(format!("{text:?} is not a valid IP address")))
}

/// Checks that a hostname is in lower case, and has a `*` only as its first label.
fn check_hostname(text: &str) -> Result<(), ValidationError> {
    let name = text.strip_prefix("*.").unwrap_or(text);
    let is_invalid = |byte: u8| byte == b'*' || byte.is_ascii_uppercase();
    if name.is_empty() || name.bytes().any(is_invalid) {
        let message = format!("{text:?} is not a lower-case hostname with an optional `*.`");
        return Err(ValidationError::new(message));
    }
    Ok(())
}

/// Translates a list into a vector without spare capacity.
fn each<I: IntoIterator<IntoIter: ExactSizeIterator>, T>(
    field: &str,
    list: I,
    mut translate: impl FnMut(I::Item) -> Result<T, ValidationError>,
) -> Result<Vec<T>, ValidationError> {
    let items = list.into_iter();
    let mut translated = Vec::with_capacity(items.len());
    for (index, item) in items.enumerate() {
        translated.push(translate(item).within_item(field, index)?);
    }
    Ok(translated)
}
