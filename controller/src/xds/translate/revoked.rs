//! Translation of the revocation list. Sidecars receive the whole list. Envoy and gRPC receive deny
//! rules in addition to each port's own.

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

/// Returns the revoked workload identities, sorted.
pub(in crate::xds) fn identities(mesh: &Mesh) -> impl Iterator<Item = &str> {
    let identities = mesh
        .revocations()
        .values()
        .filter(|entry| !entry.is_certificate() && !entry.is_administrator());
    identities.map(|entry| entry.subject.as_str())
}

/// Returns the hex SHA-256 digests of the revoked certificates, sorted.
fn certificates(mesh: &Mesh) -> impl Iterator<Item = &str> {
    let certificates = mesh
        .revocations()
        .values()
        .filter(|entry| entry.is_certificate());
    certificates.map(|entry| entry.subject.as_str())
}

/// Builds the validator config for a sidecar's trust resource, or `None` if nothing is revoked.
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

/// Builds the deny policies for every port. Their names lack the `#` of user policies.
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

/// Builds the CEL expression `connection.sha256_peer_certificate_digest in [...]`.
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

/// Returns metadata that changes Envoy's filter chains on every revocation, or `None` before the
/// first one.
///
/// Envoy closes a changed chain's connections after its drain time. Nothing else closes opaque
/// connections and WebSockets that are already established. The marker holds the index of the last
/// revocation rather than the list, so removing entries closes nothing.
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
