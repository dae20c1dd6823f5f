//! Selects the JWT policies of each port of a workload, and translates them to the native dialect.
//!
//! A policy has two parts. The verification yields claims. A deny rule rejects the requests that
//! have none. A client that cannot verify tokens gets only the rule, and so fails closed. An
//! optional policy has that rule once for each token source, for the requests that use the source.
//!
//! A port has one verification. The policy of a route adds deny rules for the route's requests, and
//! denies them all if it needs another verification than the port's.

use std::collections::{BTreeMap, BTreeSet};

use xds_api::maille::v1;
use xds_api::maille::v1::authorization_rule::Action;

use super::conditions::token::{token_cookies, token_headers};
use super::port_policies::{PortPolicies, SelectingPolicy};
use super::rules::with_encoded_paths;
use controller_model::kinds::JwtPolicySpec;
use controller_model::kinds::jwt_policy::{
    ClaimCondition, ClaimHeader, JwtExemption, JwtIssuer, TokenSource,
};
use controller_model::policies::server_policy::ServerSpec;
use controller_model::{Mesh, Name};

/// A JWT policy that selects the workload.
pub(crate) type AppliedJwtPolicy<'a> = SelectingPolicy<'a, JwtPolicySpec>;

/// The JWT policies of one workload. The port `None` stands for those that no policy names.
#[derive(Debug, Default)]
pub(crate) struct WorkloadJwtPolicies<'a>(PortPolicies<'a, JwtPolicySpec>);

impl<'a> WorkloadJwtPolicies<'a> {
    /// Collects the policies that select a workload.
    pub(crate) fn new(mesh: &'a Mesh, workload: &Name, labels: &BTreeMap<String, String>) -> Self {
        Self(PortPolicies::new(
            mesh,
            workload,
            labels,
            |spec| match spec {
                ServerSpec::Jwt(spec) => Some(spec),
                _ => None,
            },
        ))
    }

    /// Returns every port that a policy names.
    pub(crate) fn ports(&self) -> BTreeSet<u16> {
        self.0.ports()
    }

    /// Returns the policy that determines how a port verifies tokens.
    pub(crate) fn for_port(&self, port: impl Into<Option<u16>>) -> Option<&AppliedJwtPolicy<'a>> {
        self.0.get(port.into()).first().copied()
    }

    /// Returns the policies of the routes that lead to a port.
    pub(crate) fn of_routes(&self, port: u16) -> Vec<&AppliedJwtPolicy<'a>> {
        let mut policies = self.0.get(Some(port));
        policies.retain(|it| it.requests.is_some());
        policies
    }

    /// Builds the rules that deny a port's requests without a token, and its opaque connections.
    pub(crate) fn deny_rules(&self, port: Option<u16>) -> Vec<v1::AuthorizationRule> {
        let (policies, mut rules) = (self.0.get(port), Vec::new());
        for policy in &policies {
            let Some(patterns) = &policy.requests else {
                rules.extend(deny_rules(policy.name, policy.spec));
                continue;
            };
            let is_verified = policies[0].spec.verifies_for(policy.spec);
            for pattern in patterns {
                let rule = pattern.deny_rule(policy.name);
                if is_verified {
                    rules.extend(require_token(&rule, policy.spec, &pattern.excluded));
                } else {
                    rules.push(v1::AuthorizationRule {
                        conditions: None,
                        ..rule
                    });
                }
            }
        }
        rules
    }
}

/// Builds the rules that deny the requests without a valid token, and all opaque connections.
pub(crate) fn deny_rules(name: &Name, spec: &JwtPolicySpec) -> Vec<v1::AuthorizationRule> {
    let rule = v1::AuthorizationRule {
        action: Action::Deny as i32,
        policy: name.to_string(),
        ..Default::default()
    };
    require_token(&rule, spec, &[])
}

/// Restricts a deny rule to the requests that need a token and have no valid one.
///
/// Any value of an optional header needs a token, whatever its prefix, because the application may
/// find a token where the proxy finds none.
fn require_token(
    rule: &v1::AuthorizationRule,
    spec: &JwtPolicySpec,
    excluded: &[JwtExemption],
) -> Vec<v1::AuthorizationRule> {
    let required = missing_token(spec.exempt.iter().chain(excluded));
    let to_rule = |conditions: v1::AuthorizationConditions| v1::AuthorizationRule {
        conditions: Some(conditions),
        ..rule.clone()
    };
    if !spec.optional {
        return vec![to_rule(required)];
    }
    let mut rules = Vec::new();
    for (name, _) in token_headers(spec) {
        let mut conditions = required.clone();
        conditions.headers.push(v1::AuthorizationHeader {
            name,
            values: vec!["*".to_owned()],
            not_values: Vec::new(),
        });
        rules.push(to_rule(conditions));
    }
    for cookie in token_cookies(spec) {
        let mut conditions = required.clone();
        conditions.missing_token.get_or_insert_default().cookie = cookie;
        rules.push(to_rule(conditions));
    }
    rules
}

pub(super) fn missing_token<'a>(
    exempt: impl Iterator<Item = &'a JwtExemption>,
) -> v1::AuthorizationConditions {
    let exemption = |exemption: &JwtExemption| v1::JwtExemption {
        methods: exemption.methods.clone(),
        paths: with_encoded_paths(&exemption.paths),
        not_paths: with_encoded_paths(&exemption.not_paths),
    };
    let exempt = exempt.map(exemption).collect();
    v1::AuthorizationConditions {
        missing_token: Some(v1::MissingToken {
            exempt,
            cookie: String::new(),
        }),
        ..Default::default()
    }
}

/// Builds the verification for a native proxy.
pub(crate) fn verification(mesh: &Mesh, name: &Name, spec: &JwtPolicySpec) -> v1::JwtVerification {
    let issuer = |issuer: &JwtIssuer| v1::JwtIssuer {
        issuer: issuer.issuer.clone(),
        audiences: issuer.audiences.clone(),
        jwks: mesh.issuer_keys(name, issuer).unwrap_or_default(),
        is_fetched: issuer.jwks.is_none(),
        audience_claims: issuer.audience_claims.clone(),
        token_types: issuer.media_types(),
    };
    let header = |item: &ClaimHeader| v1::JwtClaimHeader {
        claim: item.claim.clone(),
        header: item.header.to_ascii_lowercase(),
    };
    let source = |source: &TokenSource| {
        let (header, prefix) = source.header_and_prefix().unwrap_or_default();
        v1::JwtTokenSource {
            header,
            prefix: prefix.to_owned(),
            cookie: source.cookie.clone().unwrap_or_default(),
        }
    };
    v1::JwtVerification {
        issuers: spec.issuers.iter().map(issuer).collect(),
        claim_headers: spec.claim_headers.iter().map(header).collect(),
        token_sources: spec.token_sources.iter().map(source).collect(),
        closes_streams_on_expiry: spec.close_streams_on_expiry,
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
