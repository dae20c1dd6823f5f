//! Translates secrets (SDS): trust roots and revocations.

use super::strict::{
    FieldContext, METADATA, ValidationError, check_name, decode, invalid, required, unpack,
};
use super::unsupported;
use crate::snapshot::{DomainNames, PeeredDomain, Revocations, Roots};
use bytes::Bytes;
use prost::Name;
use std::collections::BTreeMap;
use std::sync::Arc;
use xds_api::envoy::config::core::v3::TypedExtensionConfig;
use xds_api::envoy::config::core::v3::data_source::Specifier;
use xds_api::envoy::extensions::transport_sockets::tls::v3::{Secret, secret};
use xds_api::maille::v1;
use xds_api::runtime::pem::{PemError, parse_certificates};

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
    let extension = context.custom_validator_config.map(extension).transpose();
    let extension = extension.within("validation_context.custom_validator_config")?;
    let (revoked, peered, names) = extension.unwrap_or_default();
    let field = "validation_context.trusted_ca.inline_bytes";
    let source = context.trusted_ca.and_then(|source| source.specifier);
    let Specifier::InlineBytes(pem) = required(field, source)? else {
        return invalid(field, "must have `inline_bytes`");
    };
    match parse_certificates(&pem) {
        Ok(certificates) => Ok(Roots {
            trust_domain: trust_domain.into(),
            certificates: certificates.iter().map(|der| der.to_vec()).collect(),
            revoked: Arc::new(revoked),
            peered,
            names,
        }),
        Err(PemError::Missing(_)) => invalid(field, "contains no certificate"),
        Err(error) => invalid(field, format!("is not valid PEM: {error}")),
    }
}

type PeeredDomains = BTreeMap<Arc<str>, PeeredDomain>;

/// Returns the mesh's revocations, its peered meshes, and the names of its trust domain.
fn extension(
    config: TypedExtensionConfig,
) -> Result<(Revocations, PeeredDomains, DomainNames), ValidationError> {
    if config.name != METADATA {
        return invalid("name", format!("is {:?}, expected {METADATA}", config.name));
    }
    let any = required("typed_config", config.typed_config)?;
    if any.type_url != v1::PeeredTrust::type_url() {
        return Ok((
            revoked(unpack(any)?)?,
            PeeredDomains::new(),
            DomainNames::default(),
        ));
    }
    let trust: v1::PeeredTrust = unpack(any)?;
    let domains = trust.domains.into_iter().enumerate();
    let domains = domains.map(|(index, it)| peered_domain(it).within_item("domains", index));
    Ok((
        revoked(trust.revoked.unwrap_or_default()).within("revoked")?,
        domains.collect::<Result<_, _>>()?,
        DomainNames {
            added: trust.added_names.into_iter().map(Arc::from).collect(),
            current: Some(trust.current_name)
                .filter(|it| !it.is_empty())
                .map(Arc::from),
        },
    ))
}

fn peered_domain(proto: v1::PeeredDomain) -> Result<(Arc<str>, PeeredDomain), ValidationError> {
    let domain = PeeredDomain {
        certificates: proto.roots.iter().map(|der| der.to_vec()).collect(),
        revoked: Arc::new(revoked(proto.revoked.unwrap_or_default()).within("revoked")?),
    };
    Ok((proto.trust_domain.into(), domain))
}

fn revoked(message: v1::Revoked) -> Result<Revocations, ValidationError> {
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
