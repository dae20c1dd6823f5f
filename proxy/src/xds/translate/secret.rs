//! Translates secrets (SDS): trust roots and revocations.

use super::strict::{
    FieldContext, METADATA, ValidationError, check_name, decode, invalid, required, unpack,
};
use super::unsupported;
use crate::model::snapshot::{Revocations, Roots};
use bytes::Bytes;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use std::sync::Arc;
use xds_api::envoy::config::core::v3::TypedExtensionConfig;
use xds_api::envoy::config::core::v3::data_source::Specifier;
use xds_api::envoy::extensions::transport_sockets::tls::v3::{Secret, secret};
use xds_api::maille::v1;

pub(super) fn translate(name: &Arc<str>, body: Bytes) -> Result<Roots, ValidationError> {
    let message: Secret = decode(body)?;
    check_name("name", &message.name, name)?;
    let Some(trust_domain) = name.strip_prefix("roots/") else {
        return invalid("name", "a secret name must be `roots/<trust domain>`");
    };
    let secret::Type::ValidationContext(context) = required("validation_context", message.r#type)?
    else {
        let text = "private keys are not accepted from the control plane";
        return invalid("tls_certificate", text);
    };
    unsupported::check(&context).within("validation_context")?;
    let revoked = context.custom_validator_config.map(revoked).transpose();
    let revoked = revoked.within("validation_context.custom_validator_config")?;
    let field = "validation_context.trusted_ca.inline_bytes";
    let source = context.trusted_ca.and_then(|source| source.specifier);
    let Specifier::InlineBytes(pem) = required(field, source)? else {
        return invalid(field, "must have `inline_bytes`");
    };
    let certificates: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem)
        .map(|certificate| certificate.map(|der| der.to_vec()))
        .collect();
    match certificates {
        Ok(certificates) if !certificates.is_empty() => Ok(Roots {
            trust_domain: trust_domain.into(),
            certificates,
            revoked: Arc::new(revoked.unwrap_or_default()),
        }),
        Ok(_) => invalid(field, "contains no certificate"),
        Err(error) => invalid(field, format!("is not valid PEM: {error}")),
    }
}

fn revoked(config: TypedExtensionConfig) -> Result<Revocations, ValidationError> {
    if config.name != METADATA {
        return invalid("name", format!("is {:?}, expected {METADATA}", config.name));
    }
    let message: v1::Revoked = unpack(required("typed_config", config.typed_config)?)?;
    let digest = |(index, bytes): (usize, &Bytes)| {
        let digest = bytes[..].try_into();
        digest
            .map_err(|_| ValidationError::new("is not a SHA-256 hash"))
            .within_item("certificates", index)
    };
    let certificates = message.certificates.iter().enumerate().map(digest);
    Ok(Revocations {
        certificates: certificates.collect::<Result<_, _>>()?,
        identities: message.identities.into_iter().map(Arc::from).collect(),
    })
}
