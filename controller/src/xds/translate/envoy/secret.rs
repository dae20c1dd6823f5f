//! SDS validation contexts: `roots/<trust domain>` verifies clients, and
//! `peers/<namespace>/<service>` verifies servers.
//!
//! The latter holds the roots together with the service's identities, so that a service account can
//! change without draining the cluster. `callers` has the allowed clients of a port.

use std::sync::Arc;

use xds_api::envoy::config::core::v3::DataSource;
use xds_api::envoy::config::core::v3::data_source::Specifier;
use xds_api::envoy::extensions::transport_sockets::tls::v3::{
    CertificateValidationContext, Secret, SubjectAltNameMatcher, secret,
};
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;
use xds_api::resource::Resource;

use super::super::TranslatedResource;
use super::super::upstream::identities;
use super::tls::uri_san;
use crate::model::{Mesh, Name};
use crate::pki;
use crate::xds::names;

pub(super) fn translate(mesh: &Mesh, name: Arc<str>) -> Option<TranslatedResource> {
    if name == names::roots_secret(mesh.trust_domain()) {
        return validation_context(mesh, name, Vec::new());
    }
    let (namespace, service) = name.strip_prefix("peers/")?.split_once('/')?;
    let service = Name::new(namespace, service);
    let spec = &mesh.services().get(&service)?.object.spec;
    let endpoints = spec
        .ports
        .iter()
        .flat_map(|port| mesh.endpoints(&service, port.port));
    let exact = |identity| uri_san(MatchPattern::Exact(identity));
    let expected = identities(mesh, endpoints).into_iter().map(exact);
    validation_context(mesh, name, expected.collect())
}

/// Builds a context from the trust roots and the accepted SANs. An empty list accepts any SAN.
pub(super) fn validation_context(
    mesh: &Mesh,
    name: Arc<str>,
    names: Vec<SubjectAltNameMatcher>,
) -> Option<TranslatedResource> {
    if mesh.roots().is_empty() {
        return None;
    }
    let trusted = DataSource {
        specifier: Some(Specifier::InlineBytes(pki::trust_bundle(mesh).into())),
    };
    let context = CertificateValidationContext {
        trusted_ca: Some(trusted),
        match_typed_subject_alt_names: names,
        ..Default::default()
    };
    let secret = Secret {
        name: name.to_string(),
        r#type: Some(secret::Type::ValidationContext(context)),
    };
    Some(TranslatedResource::new(
        Resource::new(name, &secret),
        Vec::new(),
    ))
}
