//! Translation of the revocation list. Sidecars receive the whole list. Envoy and gRPC receive deny
//! rules in addition to each port's own.

use std::collections::BTreeMap;

use bytes::Bytes;
use xds_api::envoy::config::core::v3::{Metadata, TypedExtensionConfig};
use xds_api::envoy::config::rbac::v3::{Policy, Principal, permission};
use xds_api::google::api::expr::v1alpha1::constant::ConstantKind;
use xds_api::google::api::expr::v1alpha1::expr::{Call, CreateList, ExprKind, Ident, Select};
use xds_api::google::api::expr::v1alpha1::{Constant, Expr};
use xds_api::maille::v1::{PeeredDomain, PeeredTrust, Revoked};

use super::{any_peer, authenticated_peer, rbac_policy};
use crate::scope::Dialect;
use crate::translate::messages::{METADATA_KEY, exact_matcher, extension, pack, string_struct};
use controller_capabilities::Feature;
use controller_model::Mesh;

/// Returns the revoked workload identities, under every name of the trust domain.
pub(crate) fn identities(mesh: &Mesh) -> impl Iterator<Item = String> {
    let entries = mesh.revocations().values();
    let identities = entries.filter(|entry| !entry.is_certificate() && !entry.is_administrator());
    identities.flat_map(|entry| mesh.equivalent_identities(&entry.subject))
}

/// Returns the hex SHA-256 digests of the revoked certificates, sorted.
fn certificates(mesh: &Mesh) -> impl Iterator<Item = &str> {
    let entries = mesh.revocations().values();
    let certificates = entries.filter(|entry| entry.is_certificate());
    certificates.map(|entry| entry.subject.as_str())
}

/// Returns the revocations that proxies enforce, in this mesh and in the peered ones.
pub fn revoked_peers(mesh: &Mesh) -> Revoked {
    let digest = |text: &str| hex::decode(text).map(Bytes::from).ok();
    Revoked {
        certificates: certificates(mesh).filter_map(digest).collect(),
        identities: identities(mesh).collect(),
    }
}

/// Builds the validator config for a sidecar's trust resource, or `None` if the roots alone are
/// enough.
pub(crate) fn validator(mesh: &Mesh) -> Option<TypedExtensionConfig> {
    let (revoked, meshes) = (revoked_peers(mesh), mesh.peered_meshes());
    if meshes.is_empty() && mesh.added_domains().is_empty() {
        return (revoked != Revoked::default()).then(|| extension(METADATA_KEY, pack(&revoked)));
    }
    let domains = meshes.iter().map(|peered| PeeredDomain {
        trust_domain: peered.spec.trust_domain.clone(),
        roots: peered.roots(),
        revoked: peered.trust().and_then(|trust| trust.revoked.clone()),
    });
    let trust = PeeredTrust {
        revoked: Some(revoked),
        domains: domains.collect(),
        added_names: mesh.added_domains().to_vec(),
        current_name: mesh.trust_domain().to_owned(),
    };
    Some(extension(METADATA_KEY, pack(&trust)))
}

/// Builds the deny policies for every port. Their names lack the `#` of user policies.
pub(crate) fn policies(mesh: &Mesh, dialect: Dialect) -> BTreeMap<String, Policy> {
    let mut policies = BTreeMap::new();
    let names = identities(mesh).map(|it| exact_matcher(&it));
    let principals: Vec<Principal> = names.map(authenticated_peer).collect();
    if !principals.is_empty() {
        let policy = rbac_policy(permission::Rule::Any(true), principals);
        policies.insert("revoked/identities".to_owned(), policy);
    }
    let digests: Vec<Expr> = certificates(mesh).map(string_literal).collect();
    let supports_certificates = Feature::RevokedCertificates.support(dialect).is_sent();
    if !digests.is_empty() && supports_certificates {
        let mut policy = rbac_policy(permission::Rule::Any(true), vec![any_peer()]);
        policy.condition = Some(peer_digest_in(digests));
        policies.insert("revoked/certificates".to_owned(), policy);
    }
    policies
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

pub(super) fn string_literal(text: &str) -> Expr {
    expression(ExprKind::ConstExpr(Constant {
        constant_kind: Some(ConstantKind::StringValue(text.to_owned())),
    }))
}

pub(super) fn expression(kind: ExprKind) -> Expr {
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
pub(crate) fn revocation_marker(mesh: &Mesh) -> Option<Metadata> {
    if mesh.revoked_at() == 0 {
        return None;
    }
    let marker = string_struct([("revoked", &*mesh.revoked_at().to_string())]);
    Some(Metadata {
        filter_metadata: BTreeMap::from([(METADATA_KEY.to_owned(), marker)]),
        ..Default::default()
    })
}

#[cfg(test)]
mod tests;
