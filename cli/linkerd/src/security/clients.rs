//! The clients that identities, networks and Linkerd's named policies admit.
//!
//! Each function returns sets whose union has those clients, so an empty list denies all.

use controller_model::kinds::StringFormat;
use xds_api::other_meshes::linkerd::IDENTITY_INFIX;

use super::call_set::{Attribute, CallSet};
use super::context::PolicyContext;
use super::schema::{ALL_NETWORKS, SourceNetwork};
use crate::source::SourceId;

pub(super) fn anyone() -> Vec<CallSet> {
    vec![CallSet::default()]
}

pub(super) fn authenticated() -> Vec<CallSet> {
    with_identities(&["*".to_owned()])
}

pub(super) fn with_identities(patterns: &[String]) -> Vec<CallSet> {
    let set = CallSet::default().with(Attribute::Identity, patterns);
    Vec::from_iter((!patterns.is_empty()).then_some(set))
}

pub(super) fn in_both(first: &[CallSet], second: &[CallSet]) -> Vec<CallSet> {
    first
        .iter()
        .flat_map(|set| second.iter().filter_map(|it| set.intersect(it)))
        .collect()
}

pub(super) fn in_cluster(context: &PolicyContext<'_>) -> Result<Vec<CallSet>, String> {
    Ok(vec![
        CallSet::default().with(Attribute::Network, &context.cluster_networks()?),
    ])
}

pub(super) fn in_networks(networks: &[SourceNetwork]) -> Vec<CallSet> {
    // An exception applies only to its own entry.
    let (whole, partial): (Vec<_>, Vec<_>) =
        networks.iter().partition(|it| it.exceptions().is_empty());
    let whole = Vec::from_iter(whole.iter().map(|it| it.cidr.0.to_string()));
    if ALL_NETWORKS
        .iter()
        .all(|all| whole.iter().any(|it| it == all))
    {
        return anyone();
    }
    let partial = partial.iter().map(|it| {
        let set = CallSet::default().with(Attribute::Network, &[it.cidr.0]);
        set.without(Attribute::Network, &it.exceptions())
    });
    let set = CallSet::default().with(Attribute::Network, &whole);
    partial.chain((!whole.is_empty()).then_some(set)).collect()
}

/// Returns the clients of a default policy or an `accessPolicy`.
pub(super) fn of_named_policy(
    context: &PolicyContext<'_>,
    policy: &str,
) -> Result<Vec<CallSet>, String> {
    match policy {
        "deny" => Ok(Vec::new()),
        "all-unauthenticated" | "audit" => Ok(anyone()),
        "all-authenticated" => Ok(authenticated()),
        "cluster-unauthenticated" => in_cluster(context),
        "cluster-authenticated" => Ok(in_both(&authenticated(), &in_cluster(context)?)),
        _ => Err(format!(
            "`{policy}` is not a policy of Linkerd; use one such as `all-authenticated`"
        )),
    }
}

/// Returns the SPIFFE ID of a service account, or the pattern for all in a namespace.
pub(super) fn spiffe_pattern(
    context: &PolicyContext<'_>,
    namespace: &str,
    account: Option<&str>,
) -> Result<String, String> {
    // The name `*` must not become a wildcard.
    StringFormat::Label.check(namespace)?;
    account.map_or(Ok(()), |it| StringFormat::Subdomain.check(it))?;
    let (domain, account) = (
        &context.input.settings.mesh_trust_domain,
        account.unwrap_or("*"),
    );
    Ok(format!("spiffe://{domain}/ns/{namespace}/sa/{account}"))
}

/// Converts Linkerd's identities to SPIFFE patterns. Reports and omits those of other issuers.
pub(super) fn convert_identities(
    context: &mut PolicyContext<'_>,
    source: &SourceId,
    identities: &[String],
) -> Vec<String> {
    let settings = &context.input.settings;
    let suffix = format!(
        "{IDENTITY_INFIX}{}.{}",
        settings.id.namespace, settings.trust_domain
    );
    let mut patterns = Vec::new();
    for identity in identities {
        if let Some(pattern) = convert_identity(context, identity, &suffix) {
            patterns.push(pattern);
        } else {
            let message = format!(
                "`{identity}` is not admitted, because it is not ACCOUNT.NAMESPACE{suffix}; pass \
                 linkerd-config if that domain is wrong, or add the client's SPIFFE ID"
            );
            context.migration.differ(source, "identities", message);
        }
    }
    patterns
}

fn convert_identity(context: &PolicyContext<'_>, identity: &str, suffix: &str) -> Option<String> {
    if identity == "*" || (identity.starts_with("*.") && suffix.ends_with(&identity[1..])) {
        return Some("*".to_owned());
    }
    let (account, namespace) = identity.strip_suffix(suffix)?.rsplit_once('.')?;
    spiffe_pattern(context, namespace, Some(account).filter(|it| *it != "*")).ok()
}
