//! Translates native dialect xDS resources into snapshot types. Validation is strict: an
//! unsupported field is rejected by name, so that the NACK identifies it.

mod auth;
mod cluster;
mod egress;
mod endpoints;
mod gateway;
mod unsupported;
mod inbound;
mod jwt;
mod listener;
mod rate_limit;
mod route;
mod secret;
mod strict;
#[cfg(test)]
mod tests;

pub use egress::policy as translate_egress;
pub use gateway::translate_gateway;
pub(crate) use strict::ValidationError;

use crate::snapshot::{
    Cluster, Endpoints, Gateway, Host, INSTANCES_PREFIX, InboundResource, Listener, Roots, Routes,
    ServiceInstances, Shard,
};
use bytes::Bytes;
use std::sync::Arc;
use xds_api::maille::v1;
use xds_api::type_url::TypeUrl;

/// A translated resource.
#[derive(Debug, Clone)]
pub enum ResourceValue {
    Inbound(Arc<InboundResource>),
    Host(Arc<Host>),
    Instances(Arc<ServiceInstances>),
    Preload(Arc<v1::Preload>),
    Listener(Arc<Listener>),
    Routes(Arc<Routes>),
    Cluster(Arc<Cluster>),
    Endpoints(Arc<Endpoints>),
    Roots(Arc<Roots>),
    Gateway(Arc<Gateway>),
    Shard(Arc<Shard>),
}

/// Decodes and validates one resource.
pub fn translate(
    kind: TypeUrl,
    name: &Arc<str>,
    body: &Bytes,
) -> Result<ResourceValue, ValidationError> {
    let body = body.clone();
    Ok(match kind {
        TypeUrl::Listener if name.starts_with("in/") => {
            ResourceValue::Inbound(inbound::translate(name, body)?.into())
        }
        TypeUrl::Listener if name.starts_with("host/") => {
            ResourceValue::Host(listener::host(name, body)?.into())
        }
        TypeUrl::Listener if name.starts_with(INSTANCES_PREFIX) => {
            ResourceValue::Instances(listener::instances(name, body)?.into())
        }
        TypeUrl::Listener if name.starts_with("preload/") => {
            ResourceValue::Preload(listener::preload(name, body)?.into())
        }
        TypeUrl::Listener if name.starts_with("out/") => {
            ResourceValue::Listener(listener::outbound(name, body)?.into())
        }
        TypeUrl::Listener => {
            let text = "a listener name must start with `in/`, `host/`, `instances/`, `preload/` or `out/`";
            return Err(ValidationError::new(text));
        }
        TypeUrl::Route => ResourceValue::Routes(route::translate(name, body)?.into()),
        TypeUrl::Cluster => ResourceValue::Cluster(cluster::translate(name, body)?.into()),
        TypeUrl::Endpoints => ResourceValue::Endpoints(endpoints::translate(name, body)?.into()),
        TypeUrl::Secret => ResourceValue::Roots(secret::translate(name, body)?.into()),
        TypeUrl::Extension => {
            let text = "extension configs are only for Envoy; this proxy did not request one";
            return Err(ValidationError::new(text));
        }
    })
}
