//! Selects the SPIFFE ID to request, and validates it against the configuration.

use super::bootstrap::JoinMethod;
use super::credentials::Credentials;
use super::issue::RequestedId;
use super::renewal::{IdentityError, IdentitySettings};
use xds_api::join_token::JoinToken;

/// Returns the identity to request: the current certificate's, or else the token's or the pod's.
pub(super) fn requested_id(
    settings: &IdentitySettings,
    current: Option<&Credentials>,
    token: Option<&JoinToken>,
) -> Result<RequestedId, IdentityError> {
    let (identity, origin) = match (current, token) {
        (Some(current), _) => (current.identity.to_string(), "stored certificate"),
        (None, Some(token)) => (token.spiffe_id.clone(), "join token"),
        (None, None) => match &settings.join_method {
            JoinMethod::Pod(pod) => (pod.identity.clone(), "pod"),
            JoinMethod::Token(_) | JoinMethod::Source(_) => {
                let directory = settings.directory.clone();
                return Err(IdentityError::NoToken { directory });
            }
        },
    };
    let trust_domain = validate_identity(&identity, origin, settings)?;
    Ok(RequestedId {
        identity: identity.into(),
        trust_domain: trust_domain.into(),
        workload: settings.workload.clone(),
    })
}

/// Checks the configured namespace, service account and trust domain. Returns the trust domain.
pub(super) fn validate_identity(
    identity: &str,
    origin: &'static str,
    settings: &IdentitySettings,
) -> Result<String, IdentityError> {
    let mismatch = |expected: String| IdentityError::Mismatch {
        origin,
        identity: identity.to_owned(),
        expected,
    };
    let namespace = &settings.namespace;
    let configured = settings.service_account.as_deref();
    let account = configured.unwrap_or("<service account>");
    let pattern = format!("spiffe://<trust domain>/ns/{namespace}/sa/{account}");
    let rest = identity.strip_prefix("spiffe://");
    let (trust_domain, path) = rest
        .and_then(|rest| rest.split_once('/'))
        .ok_or_else(|| mismatch(pattern.clone()))?;
    let account = path.strip_prefix(&format!("ns/{namespace}/sa/"));
    let is_invalid = |account: &str| {
        account.is_empty()
            || account.contains('/')
            || configured.is_some_and(|configured| configured != account)
    };
    if account.is_none_or(is_invalid) {
        return Err(mismatch(pattern));
    }
    match &settings.trust_domain {
        Some(expected) if expected != trust_domain => {
            Err(mismatch(format!("trust domain {expected}")))
        }
        _ => Ok(trust_domain.to_owned()),
    }
}
