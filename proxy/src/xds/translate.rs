//! Translates native dialect xDS resources into snapshot types. Validation is strict: an
//! unsupported field is rejected by name, so that the NACK identifies it.

mod cluster;
mod endpoints;
mod unsupported;
mod inbound;
mod listener;
mod route;
mod secret;
mod strict;
#[cfg(test)]
mod tests;

pub(super) use strict::ValidationError;

use crate::snapshot::{Cluster, Endpoints, Host, InboundResource, Listener, Roots, Routes};
use bytes::Bytes;
use std::sync::Arc;
use xds_api::type_url::TypeUrl;

/// A translated resource.
#[derive(Debug, Clone)]
pub(super) enum ResourceValue {
    Inbound(Arc<InboundResource>),
    Host(Arc<Host>),
    Listener(Arc<Listener>),
    Routes(Arc<Routes>),
    Cluster(Arc<Cluster>),
    Endpoints(Arc<Endpoints>),
    Roots(Arc<Roots>),
}

/// Decodes and validates one resource.
pub(super) fn translate(
    kind: TypeUrl,
    name: &Arc<str>,
    body: &Bytes,
) -> Result<ResourceValue, ValidationError> {
    let body = body.clone();
    match kind {
        TypeUrl::Listener if name.starts_with("in/") => {
            inbound::translate(name, body).map(|value| ResourceValue::Inbound(value.into()))
        }
        TypeUrl::Listener if name.starts_with("host/") => {
            listener::host(name, body).map(|value| ResourceValue::Host(value.into()))
        }
        TypeUrl::Listener if name.starts_with("out/") => {
            listener::outbound(name, body).map(|value| ResourceValue::Listener(value.into()))
        }
        TypeUrl::Listener => Err(ValidationError::new(
            "a listener name must start with `in/`, `host/` or `out/`",
        )),
        TypeUrl::Route => {
            route::translate(name, body).map(|value| ResourceValue::Routes(value.into()))
        }
        TypeUrl::Cluster => {
            cluster::translate(name, body).map(|value| ResourceValue::Cluster(value.into()))
        }
        TypeUrl::Endpoints => {
            endpoints::translate(name, body).map(|value| ResourceValue::Endpoints(value.into()))
        }
        TypeUrl::Secret => {
            secret::translate(name, body).map(|value| ResourceValue::Roots(value.into()))
        }
        TypeUrl::Extension => Err(ValidationError::new(
            "extension configs are only for Envoy; this proxy did not request one",
        )),
    }
}
