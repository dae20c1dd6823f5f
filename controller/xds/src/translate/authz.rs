//! Authorization and trust: a workload's rules, their RBAC form, revocations and trust roots.

mod trust_domains;
mod port_policies;
pub(super) mod rules;
pub(super) mod jwt;
pub(super) mod checks;
pub(super) mod external;
mod route_scope;
pub(super) mod revoked;
pub(super) mod rbac;
pub(super) mod conditions;
mod repeated_headers;

use std::sync::Arc;

use xds_api::envoy::config::core::v3::DataSource;
use xds_api::envoy::config::core::v3::data_source::Specifier;
use xds_api::envoy::config::rbac::v3::{Permission, Policy, Principal, permission, principal};
use xds_api::envoy::extensions::transport_sockets::tls::v3::{
    CertificateValidationContext, Secret, secret,
};
use xds_api::envoy::r#type::matcher::v3::StringMatcher;

use super::TranslatedResource;
use controller_core::security::pki;
use controller_model::Mesh;

/// Builds the SDS secret with the trust roots and the checks of `context`. Returns `None` until a
/// root exists.
pub(crate) fn validation_secret(
    mesh: &Mesh,
    name: Arc<str>,
    mut context: CertificateValidationContext,
) -> Option<TranslatedResource> {
    if mesh.roots().is_empty() {
        return None;
    }
    context.trusted_ca = Some(DataSource {
        specifier: Some(Specifier::InlineBytes(pki::trust_bundle(mesh).into())),
    });
    let secret = Secret {
        name: name.to_string(),
        r#type: Some(secret::Type::ValidationContext(context)),
    };
    Some(TranslatedResource::leaf(name, &secret))
}

/// Builds an RBAC policy that matches if `rule` and any of the principals match.
fn rbac_policy(rule: permission::Rule, principals: Vec<Principal>) -> Policy {
    Policy {
        permissions: vec![Permission { rule: Some(rule) }],
        principals,
        condition: None,
    }
}

fn to_principal(identifier: principal::Identifier) -> Principal {
    Principal {
        identifier: Some(identifier),
    }
}

/// Matches every peer, including anonymous ones.
fn any_peer() -> Principal {
    to_principal(principal::Identifier::Any(true))
}

/// Matches the peers whose verified identity matches `name`.
fn authenticated_peer(name: StringMatcher) -> Principal {
    let authenticated = principal::Authenticated {
        principal_name: Some(name),
    };
    to_principal(principal::Identifier::Authenticated(authenticated))
}
