//! Whose certificate is asked for, and whether the configuration allows it.

use super::bootstrap::Joining;
use super::credentials::Credentials;
use super::issue::Wanted;
use super::renewal::{IdentityError, Settings};
use xds_api::join_token::JoinToken;

/// What to ask for: what there is already, or else what the token or the pod says.
pub(super) fn wanted(
    settings: &Settings,
    current: Option<&Credentials>,
    token: Option<&JoinToken>,
) -> Result<Wanted, IdentityError> {
    let (identity, what) = match (current, token) {
        (Some(current), _) => (current.identity.to_string(), "stored certificate"),
        (None, Some(token)) => (token.spiffe_id.clone(), "join token"),
        (None, None) => match &settings.joining {
            Joining::Pod(pod) => (pod.identity.clone(), "pod"),
            Joining::Once(_) | Joining::Again(_) => {
                let directory = settings.directory.clone();
                return Err(IdentityError::NoToken { directory });
            }
        },
    };
    let trust_domain = check(&identity, what, settings)?;
    Ok(Wanted {
        identity: identity.into(),
        trust_domain: trust_domain.into(),
        workload: settings.workload.clone(),
    })
}

/// The identity must be of the configured namespace, service account and trust domain. Answers the trust domain.
pub(super) fn check(
    identity: &str,
    what: &'static str,
    settings: &Settings,
) -> Result<String, IdentityError> {
    let mismatch = |expected: String| IdentityError::Mismatch {
        what,
        identity: identity.to_owned(),
        expected,
    };
    let namespace = &settings.namespace;
    let named = settings.service_account.as_deref();
    let account = named.unwrap_or("<service account>");
    let shape = format!("spiffe://<trust domain>/ns/{namespace}/sa/{account}");
    let rest = identity.strip_prefix("spiffe://");
    let (trust_domain, path) = rest
        .and_then(|rest| rest.split_once('/'))
        .ok_or_else(|| mismatch(shape.clone()))?;
    let account = path.strip_prefix(&format!("ns/{namespace}/sa/"));
    let wrong = |account: &str| {
        account.is_empty() || account.contains('/') || named.is_some_and(|named| named != account)
    };
    if account.is_none_or(wrong) {
        return Err(mismatch(shape));
    }
    match &settings.trust_domain {
        Some(expected) if expected != trust_domain => {
            Err(mismatch(format!("trust domain {expected}")))
        }
        _ => Ok(trust_domain.to_owned()),
    }
}
