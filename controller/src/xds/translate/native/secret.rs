//! SDS for the native proxy: the trust roots as PEM, and the revocation list.

use std::sync::Arc;

use xds_api::envoy::config::core::v3::DataSource;
use xds_api::envoy::config::core::v3::data_source::Specifier;
use xds_api::envoy::extensions::transport_sockets::tls::v3::{
    CertificateValidationContext, Secret, secret,
};
use xds_api::resource::Resource;

use super::super::{TranslatedResource, revoked};
use crate::model::Mesh;
use crate::pki;
use crate::xds::names;

/// Translates `roots/<trust domain>`. Returns `None` until a root exists.
pub(super) fn translate(mesh: &Mesh, name: Arc<str>) -> Option<TranslatedResource> {
    if name != names::roots_secret(mesh.trust_domain()) || mesh.roots().is_empty() {
        return None;
    }
    let trusted = DataSource {
        specifier: Some(Specifier::InlineBytes(pki::trust_bundle(mesh).into())),
    };
    let context = CertificateValidationContext {
        trusted_ca: Some(trusted),
        custom_validator_config: revoked::validator(mesh),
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
