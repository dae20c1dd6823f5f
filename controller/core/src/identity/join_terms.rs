//! The terms of a join token: the labels, the number and the source networks of its hosts. Pure.

use std::net::IpAddr;

use ipnet::IpNet;
use xds_api::jwt::ClaimPattern;
use xds_api::maille::v1::{JoinJwtRule, JoinTerms};

use super::tokens::TokenError;
use controller_model::kinds::StringFormat;
use controller_model::kinds::workload::PLAINTEXT_FALLBACK_LABEL;
use controller_model::limits::MAX_INSTANCE_LABELS;
use controller_model::upgrade::HOSTS_LEVEL;
use controller_model::{HostKey, State, TokenRecord};
use xds_api::spiffe::SpiffeId;

/// Each host has a record in the state until its certificate can no longer be renewed.
const MAX_HOSTS: u32 = 100_000;
/// The limit on a token's networks, and on its claims.
const MAX_ENTRIES: usize = 64;
/// Fits a URL or an ARN.
const MAX_JWT_FIELD_BYTES: usize = 1_024;

/// Validates the terms of a new token.
pub(super) fn validate(state: &State, terms: &JoinTerms) -> Result<(), String> {
    if state.mesh().level() < HOSTS_LEVEL {
        return Err(format!(
            "a token with labels, networks or several hosts needs feature level {HOSTS_LEVEL}: {}",
            state.upgrade_remedy()
        ));
    }
    if terms.max_hosts > MAX_HOSTS {
        return Err(format!("a token can admit at most {MAX_HOSTS} hosts"));
    }
    if (terms.max_hosts > 0 || terms.jwt.is_some()) && terms.labels.is_empty() {
        return Err("a reusable token must fix the labels of its hosts; pass --label".to_owned());
    }
    if terms.labels.len() > MAX_INSTANCE_LABELS || terms.networks.len() > MAX_ENTRIES {
        return Err(format!(
            "a token can have at most {MAX_INSTANCE_LABELS} labels and {MAX_ENTRIES} networks"
        ));
    }
    for (key, value) in &terms.labels {
        StringFormat::LabelKey.check(key)?;
        StringFormat::LabelValue.check(value)?;
    }
    if let Some(text) = terms
        .networks
        .iter()
        .find(|it| it.parse::<IpNet>().is_err())
    {
        return Err(format!("{text:?} is not a network, such as 10.0.0.0/16"));
    }
    terms.jwt.as_ref().map_or(Ok(()), validate_rule)
}

fn validate_rule(rule: &JoinJwtRule) -> Result<(), String> {
    // A cloud's issuer signs for the machines of all its customers.
    let is_specific = |value: &String| !value.is_empty() && value != "*";
    let has_claims = (1..=MAX_ENTRIES).contains(&rule.claims.len());
    if rule.issuer.is_empty() || rule.audience.is_empty() || !has_claims {
        return Err(format!(
            "a JWT rule needs an issuer, an audience and 1 to {MAX_ENTRIES} claims"
        ));
    }
    for (name, value) in &rule.claims {
        if name.is_empty() || !is_specific(value) || ClaimPattern::parse(value).is_none() {
            return Err(format!(
                "the claim {name}={value} names no group; use an exact value, or one with `*` at its start or end"
            ));
        }
    }
    let claims = rule.claims.iter().flat_map(|(name, value)| [name, value]);
    let mut fields = claims.chain([&rule.issuer, &rule.audience, &rule.jwks_url]);
    if fields.any(|text| text.len() > MAX_JWT_FIELD_BYTES) {
        return Err(format!(
            "each part of a JWT rule can have at most {MAX_JWT_FIELD_BYTES} bytes"
        ));
    }
    Ok(())
}

/// Checks that a token admits a host of this name from this address.
pub(super) fn check(
    state: &State,
    token: &TokenRecord,
    workload: &str,
    source: Option<IpAddr>,
) -> Result<(), TokenError> {
    let Some(terms) = &token.terms else {
        return Ok(());
    };
    let refuse = |reason: String| TokenError::NotAdmitted {
        id: token.id.clone(),
        reason,
    };

    let mut networks = terms
        .networks
        .iter()
        .filter_map(|it| it.parse::<IpNet>().ok());
    let source = source.map(|source| source.to_canonical());
    if !terms.networks.is_empty() && !source.is_some_and(|ip| networks.any(|it| it.contains(&ip))) {
        let source = source.map_or("an unknown address".to_owned(), |ip| ip.to_string());
        return Err(refuse(format!(
            "the controller sees the request from {source}, which is outside {}",
            terms.networks.join(", ")
        )));
    }

    let identity = token.spiffe_id.parse::<SpiffeId>().ok();
    let namespace = identity.as_ref().and_then(SpiffeId::namespace);
    let host = HostKey::parse(workload, &token.spiffe_id);
    let Some(host) = host.filter(|host| Some(&*host.name.namespace) == namespace) else {
        let namespace = namespace.unwrap_or_default();
        return Err(refuse(format!(
            "{workload:?} is not a name in the namespace {namespace}"
        )));
    };

    // A host gains the labels of the `Workload` whose name it takes. Only one that names the
    // token's service account was meant for its hosts.
    let account = identity.as_ref().and_then(SpiffeId::service_account);
    if let Some(fixed) = token.fixed_labels()
        && let Some(entry) = state.mesh().workloads().get(&host.name)
        && entry.object.spec.service_account.as_deref() != account
    {
        for (key, value) in &entry.object.metadata.labels {
            if key != PLAINTEXT_FALLBACK_LABEL && fixed.get(key) != Some(value) {
                return Err(refuse(format!(
                    "Workload {workload} would add the label {key}={value}; choose another name, or set `serviceAccount: {}` in that Workload",
                    account.unwrap_or_default()
                )));
            }
        }
    }
    Ok(())
}
