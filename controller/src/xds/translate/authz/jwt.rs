//! Selects the JWT policy of each port of a workload, and translates it to the native dialect.
//!
//! A policy has two parts. The verification yields claims. A deny rule rejects the requests that
//! have none. A client that cannot verify tokens gets only the rule, and so fails closed.

use std::collections::{BTreeMap, BTreeSet};

use xds_api::maille::v1;
use xds_api::maille::v1::authorization_rule::Action;

use super::rules::targeted_ports;
use crate::model::kinds::JwtPolicySpec;
use crate::model::kinds::authorization_policy::TargetRef;
use crate::model::kinds::jwt_policy::{
    ClaimCondition, ClaimHeader, JWT_POLICY_LEVEL, JwtExemption, JwtIssuer,
};
use crate::model::{Mesh, Name, in_namespace};

/// A JWT policy that selects the workload.
#[derive(Debug)]
pub(crate) struct AppliedJwtPolicy<'a> {
    name: &'a Name,
    pub(crate) spec: &'a JwtPolicySpec,
    ports: BTreeSet<u16>,
}

/// The JWT policies of one workload.
#[derive(Debug)]
pub(crate) struct WorkloadJwtPolicies<'a> {
    /// Sorted with the policies of one port first, then by name.
    policies: Vec<AppliedJwtPolicy<'a>>,
}

impl<'a> WorkloadJwtPolicies<'a> {
    /// Collects the policies that select a workload.
    pub(crate) fn new(mesh: &'a Mesh, workload: &Name, labels: &BTreeMap<String, String>) -> Self {
        let mut policies = Vec::new();
        for (name, entry) in in_namespace(mesh.jwt_policies(), &workload.namespace) {
            let spec = &entry.object.spec;
            let target = TargetRef {
                name: spec.target_ref.name.clone(),
                port: spec.target_ref.port,
                ..TargetRef::default()
            };
            if let Some(ports) = targeted_ports(mesh, workload, labels, &target) {
                policies.push(AppliedJwtPolicy { name, spec, ports });
            }
        }
        policies.sort_by_key(|policy| policy.spec.target_ref.port.is_none());
        Self { policies }
    }

    /// Returns every port that has a policy.
    pub(crate) fn ports(&self) -> BTreeSet<u16> {
        let ports = self.policies.iter().flat_map(|policy| &policy.ports);
        ports.copied().collect()
    }

    /// Returns the policy that applies to a port.
    pub(crate) fn for_port(&self, port: u16) -> Option<&AppliedJwtPolicy<'a>> {
        let mut policies = self.policies.iter();
        policies.find(|policy| policy.ports.contains(&port))
    }
}

impl AppliedJwtPolicy<'_> {
    /// Builds the rule that denies the requests without a token, and all opaque connections.
    pub(crate) fn deny_rule(&self) -> v1::AuthorizationRule {
        let exemption = |exemption: &JwtExemption| v1::JwtExemption {
            methods: exemption.methods.clone(),
            paths: exemption.paths.clone(),
            not_paths: exemption.not_paths.clone(),
        };
        let exempt = self.spec.exempt.iter().map(exemption).collect();
        v1::AuthorizationRule {
            action: Action::Deny as i32,
            policy: self.name.to_string(),
            conditions: Some(v1::AuthorizationConditions {
                missing_token: Some(v1::MissingToken { exempt }),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    /// Builds the verification for a native sidecar, or `None` if its feature level is too low.
    pub(crate) fn verification(&self, mesh: &Mesh) -> Option<v1::JwtVerification> {
        let issuer = |issuer: &JwtIssuer| v1::JwtIssuer {
            issuer: issuer.issuer.clone(),
            audiences: issuer.audiences.clone(),
            jwks: mesh.issuer_keys(issuer).unwrap_or_default(),
            is_fetched: issuer.jwks.is_none(),
        };
        let header = |item: &ClaimHeader| v1::JwtClaimHeader {
            claim: item.claim.clone(),
            header: item.header.to_ascii_lowercase(),
        };
        (mesh.level() >= JWT_POLICY_LEVEL).then(|| v1::JwtVerification {
            issuers: self.spec.issuers.iter().map(issuer).collect(),
            claim_headers: self.spec.claim_headers.iter().map(header).collect(),
        })
    }
}

/// Translates a condition of an `AuthorizationPolicy`.
pub(super) fn claim_condition(claim: &ClaimCondition) -> v1::JwtClaimCondition {
    v1::JwtClaimCondition {
        name: claim.name.clone(),
        values: claim.values.clone(),
        not_values: claim.not_values.clone(),
    }
}
