//! SDS validation contexts: `roots/<trust domain>` verifies clients, and
//! `peers/<namespace>/<service>` verifies servers.
//!
//! The latter holds the roots together with the service's identities, so that a service account can
//! change without draining the cluster. `allowed_peers` has the allowed clients of a port.

use std::sync::Arc;

use xds_api::envoy::extensions::transport_sockets::tls::v3::{
    CertificateValidationContext, SubjectAltNameMatcher,
};
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;

use super::tls::{domain_san, uri_san};
use crate::names;
use crate::translate::TranslatedResource;
use crate::translate::authz::validation_secret;
use crate::translate::upstream::identities;
use controller_model::{Mesh, Name};

pub(super) fn translate(mesh: &Mesh, name: Arc<str>) -> Option<TranslatedResource> {
    if name == names::roots_secret(mesh.original_domain()) {
        // Envoy appends these to the listener's matcher for the original name.
        let added = mesh.added_domains().iter().map(|it| domain_san(it));
        return validation_context(mesh, name, added.collect());
    }
    let (namespace, service) = name.strip_prefix("peers/")?.split_once('/')?;
    let service = Name::new(namespace, service);
    let ports = mesh.service(&service)?.ports.iter();
    let endpoints = ports.flat_map(|port| mesh.endpoints(&service, port.port));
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
    let context = CertificateValidationContext {
        match_typed_subject_alt_names: names,
        ..Default::default()
    };
    validation_secret(mesh, name, context)
}
