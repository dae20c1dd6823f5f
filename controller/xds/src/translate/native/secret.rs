//! SDS for the native proxy: the trust roots as PEM, and the revocation list.

use std::sync::Arc;

use xds_api::envoy::extensions::transport_sockets::tls::v3::CertificateValidationContext;

use crate::names;
use crate::translate::TranslatedResource;
use crate::translate::authz::{revoked, validation_secret};
use controller_model::Mesh;

/// Translates `roots/<trust domain>`. Returns `None` until a root exists.
pub(super) fn translate(mesh: &Mesh, name: Arc<str>) -> Option<TranslatedResource> {
    if name != names::roots_secret(mesh.original_domain()) {
        return None;
    }
    let context = CertificateValidationContext {
        custom_validator_config: revoked::validator(mesh),
        ..Default::default()
    };
    validation_secret(mesh, name, context)
}
