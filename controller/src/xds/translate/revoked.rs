//! The deny list in the words of each dialect: whole for sidecars; for Envoys and gRPC programs as rules that stand beside a port's own.

use std::collections::BTreeMap;

use bytes::Bytes;
use xds_api::envoy::config::core::v3::{Metadata, TypedExtensionConfig};
use xds_api::envoy::config::rbac::v3::{Permission, Policy, Principal, permission, principal};
use xds_api::envoy::r#type::matcher::v3::StringMatcher;
use xds_api::envoy::r#type::matcher::v3::string_matcher::MatchPattern;
use xds_api::google::api::expr::v1alpha1::expr::{Call, CreateList, ExprKind, Ident, Select};
use xds_api::google::api::expr::v1alpha1::{Constant, Expr, constant::ConstantKind};
use xds_api::google::protobuf::{Struct, Value, value};
use xds_api::maille::v1::Revoked;

use super::any::{METADATA_KEY, pack};
use crate::capabilities::Feature;
use crate::model::Mesh;
use crate::xds::scope::Dialect;

/// Refused identities of workloads, in order.
pub(in crate::xds) fn identities(mesh: &Mesh) -> impl Iterator<Item = &str> {
    let identities = mesh
        .revocations()
        .values()
        .filter(|entry| !entry.is_certificate() && !entry.is_administrator());
    identities.map(|entry| entry.subject.as_str())
}

/// SHA-256 of refused certificates in hex, in order.
fn certificates(mesh: &Mesh) -> impl Iterator<Item = &str> {
    let certificates = mesh
        .revocations()
        .values()
        .filter(|entry| entry.is_certificate());
    certificates.map(|entry| entry.subject.as_str())
}

/// For a sidecar's trust resource; nothing where nobody is refused.
pub(super) fn validator(mesh: &Mesh) -> Option<TypedExtensionConfig> {
    let digest = |text: &str| hex::decode(text).map(Bytes::from).ok();
    let revoked = Revoked {
        certificates: certificates(mesh).filter_map(digest).collect(),
        identities: identities(mesh).map(str::to_owned).collect(),
    };
    (revoked != Revoked::default()).then(|| TypedExtensionConfig {
        name: METADATA_KEY.to_owned(),
        typed_config: Some(pack(&revoked)),
    })
}

/// Denials for every port. Names of policies have a `#`, these have none.
pub(super) fn policies(mesh: &Mesh, dialect: Dialect) -> BTreeMap<String, Policy> {
    let mut policies = BTreeMap::new();
    let principal_for = |identity: &str| Principal {
        identifier: Some(principal::Identifier::Authenticated(
            principal::Authenticated {
                principal_name: Some(StringMatcher {
                    match_pattern: Some(MatchPattern::Exact(identity.to_owned())),
                    ..StringMatcher::default()
                }),
            },
        )),
    };
    let principals: Vec<Principal> = identities(mesh).map(principal_for).collect();
    if !principals.is_empty() {
        let policy = deny_policy(principals, None);
        policies.insert("revoked/identities".to_owned(), policy);
    }
    let digests: Vec<Expr> = certificates(mesh).map(string_literal).collect();
    let supports_certificates = Feature::RevokedCertificates.support(dialect).is_sent();
    if !digests.is_empty() && supports_certificates {
        let any_principal = Principal {
            identifier: Some(principal::Identifier::Any(true)),
        };
        let policy = deny_policy(vec![any_principal], Some(peer_digest_in(digests)));
        policies.insert("revoked/certificates".to_owned(), policy);
    }
    policies
}

fn deny_policy(principals: Vec<Principal>, condition: Option<Expr>) -> Policy {
    let any_permission = Permission {
        rule: Some(permission::Rule::Any(true)),
    };
    Policy {
        permissions: vec![any_permission],
        principals,
        condition,
    }
}

/// `connection.sha256_peer_certificate_digest in [...]`.
fn peer_digest_in(digests: Vec<Expr>) -> Expr {
    let connection = Ident {
        name: "connection".to_owned(),
    };
    let peer_digest = Select {
        operand: Some(Box::new(expression(ExprKind::IdentExpr(connection)))),
        field: "sha256_peer_certificate_digest".to_owned(),
    };
    let list = CreateList { elements: digests };
    expression(ExprKind::CallExpr(Call {
        function: "@in".to_owned(),
        args: vec![
            expression(ExprKind::SelectExpr(Box::new(peer_digest))),
            expression(ExprKind::ListExpr(list)),
        ],
    }))
}

fn string_literal(digest: &str) -> Expr {
    expression(ExprKind::ConstExpr(Constant {
        constant_kind: Some(ConstantKind::StringValue(digest.to_owned())),
    }))
}

fn expression(kind: ExprKind) -> Expr {
    Expr {
        expr_kind: Some(kind),
    }
}

/// What makes an Envoy's filter chain another than it was before the last revocation. Envoy ends the connections of a chain that changes, after its drain
/// time, and has no other way to end opaque ones and WebSockets: whoever was let in stays. It says when something was revoked, not what is: so nothing ends
/// when entries go. Nothing before the first revocation.
pub(super) fn revocation_marker(mesh: &Mesh) -> Option<Metadata> {
    if mesh.revoked_at() == 0 {
        return None;
    }
    let index = Value {
        kind: Some(value::Kind::StringValue(mesh.revoked_at().to_string())),
    };
    let marker = Struct {
        fields: BTreeMap::from([("revoked".to_owned(), index)]),
    };
    Some(Metadata {
        filter_metadata: BTreeMap::from([(METADATA_KEY.to_owned(), marker)]),
        ..Default::default()
    })
}

#[cfg(test)]
mod tests;
