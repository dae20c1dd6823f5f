//! Translates a port's JWT verification, and the conditions of rules on tokens.

use super::inbound::{patterns, strings};
use super::strict::{FieldContext, ValidationError, invalid, not_empty};
use crate::jwt::{ClaimHeader, JwtVerifier, TrustedIssuer};
use crate::snapshot::{ClaimRule, MissingToken, TokenExemption};
use http::HeaderName;
use std::sync::Arc;
use xds_api::jwt::JwkSet;
use xds_api::maille::v1;

pub(super) fn verifier(proto: &v1::JwtVerification) -> Result<Arc<JwtVerifier>, ValidationError> {
    let issuers = each("issuers", &proto.issuers, issuer)?;
    let headers = each("claim_headers", &proto.claim_headers, claim_header)?;
    Ok(Arc::new(JwtVerifier::new(issuers, headers)))
}

pub(super) fn claims(list: &[v1::JwtClaimCondition]) -> Result<Vec<ClaimRule>, ValidationError> {
    each("claims", list, claim)
}

pub(super) fn missing_token(proto: &v1::MissingToken) -> Result<MissingToken, ValidationError> {
    let exempt = each("exempt", &proto.exempt, exemption).within("missing_token")?;
    Ok(MissingToken { exempt })
}

fn each<P, T>(
    field: &str,
    list: &[P],
    translate: impl Fn(&P) -> Result<T, ValidationError>,
) -> Result<Vec<T>, ValidationError> {
    let items = list.iter().enumerate();
    let items = items.map(|(index, proto)| translate(proto).within_item(field, index));
    items.collect()
}

fn issuer(proto: &v1::JwtIssuer) -> Result<TrustedIssuer, ValidationError> {
    not_empty("issuer", &proto.issuer)?;
    if proto.audiences.is_empty() {
        return invalid("audiences", "is empty");
    }
    let keys = match JwkSet::parse(proto.jwks.as_bytes()) {
        Ok(set) => set.keys,
        Err(_) if proto.jwks.is_empty() => Vec::new(),
        Err(error) => return invalid("jwks", error.to_string()),
    };
    Ok(TrustedIssuer {
        issuer: proto.issuer.clone(),
        audiences: proto.audiences.clone(),
        keys,
        is_fetched: proto.is_fetched,
    })
}

fn claim_header(proto: &v1::JwtClaimHeader) -> Result<ClaimHeader, ValidationError> {
    not_empty("claim", &proto.claim)?;
    let Ok(header) = proto.header.parse::<HeaderName>() else {
        return invalid("header", "is not a valid header name");
    };
    let claim = proto.claim.clone();
    Ok(ClaimHeader { claim, header })
}

fn claim(proto: &v1::JwtClaimCondition) -> Result<ClaimRule, ValidationError> {
    not_empty("name", &proto.name)?;
    Ok(ClaimRule {
        name: proto.name.as_str().into(),
        values: patterns("values", &proto.values)?,
        not_values: patterns("not_values", &proto.not_values)?,
    })
}

fn exemption(proto: &v1::JwtExemption) -> Result<TokenExemption, ValidationError> {
    Ok(TokenExemption {
        methods: strings(&proto.methods),
        paths: patterns("paths", &proto.paths)?,
        not_paths: patterns("not_paths", &proto.not_paths)?,
    })
}
