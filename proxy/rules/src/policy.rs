//! Authorization policy evaluation. Deny rules come first. Then, if there are allow rules, one must
//! match. Audit-mode rules come last, and apply only to allowed traffic. No IO.

mod certificate;
mod headers;
mod matching;
mod token;

pub use certificate::CertificateNames;

use crate::jwt::Claims;
use crate::matcher::RequestPath;
use crate::snapshot::{AuthCheck, InboundPort, MtlsMode, Pattern, Rule, RuleAction};
use headers::Interpretations;
use http::HeaderMap;
use http::request::Parts;
use http::uri::Authority;
use matching::{allows, denies, has_request_conditions, matches_client};
use std::net::IpAddr;
use std::sync::Arc;
use xds_api::other_meshes::linkerd::IDENTITY_INFIX;

/// A verified peer.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct PeerIdentity {
    /// `spiffe://<trust domain>/ns/<namespace>/sa/<service account>`.
    pub id: Arc<str>,
    /// The namespace in the ID.
    pub namespace: Arc<str>,
    /// The trust domain in the ID.
    pub trust_domain: Arc<str>,
    /// Whether that is the trust domain of a peered mesh.
    pub is_foreign: bool,
}

impl PeerIdentity {
    /// Returns the identity in Linkerd's format, which cannot name another mesh. Linkerd also
    /// refuses a service account with a dot, which could imitate another namespace.
    pub fn linkerd_name(&self, domain: &str) -> Option<String> {
        let (_, account) = self.id.rsplit_once('/')?;
        let has_name = !self.is_foreign && !account.contains('.');
        has_name.then(|| format!("{account}.{}{IDENTITY_INFIX}{domain}", self.namespace))
    }
}

/// The attributes of a client that rules can match.
#[derive(Debug, Clone, Copy)]
pub struct ClientAttributes<'a> {
    /// The verified identity, or `None` for plaintext.
    pub peer: Option<&'a PeerIdentity>,
    /// The source address of the connection.
    pub address: IpAddr,
    /// The verified certificate of a gateway's client.
    pub certificate: Option<&'a CertificateNames>,
}

/// The attributes of a request that rules can match.
#[derive(Debug)]
pub struct RequestAttributes<'a> {
    /// The method.
    pub method: &'a str,
    /// The path, without its query.
    pub path: RequestPath<'a>,
    /// `:authority`, or the authority of an HTTP/1 target in absolute form.
    pub authority: Option<&'a str>,
    /// The headers as received, including `Host` and `Connection`.
    pub headers: &'a HeaderMap,
    /// The claims of the verified token, if there is one.
    pub claims: Option<&'a Claims>,
}

impl<'a> RequestAttributes<'a> {
    /// Returns the attributes of a request.
    pub fn new(head: &'a Parts, claims: Option<&'a Claims>) -> Self {
        Self {
            method: head.method.as_str(),
            path: RequestPath::of(head),
            authority: head.uri.authority().map(Authority::as_str),
            headers: &head.headers,
            claims,
        }
    }
}

/// An authorization decision, with the policy that made it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict<'a> {
    /// Allowed, with the policy whose rule matched if a match was required.
    Allow(Option<&'a str>),
    /// Allowed, but this policy in audit mode would have denied it.
    Audit(&'a str),
    /// Denied.
    Deny(Denial<'a>),
}

impl<'a> Verdict<'a> {
    /// Returns the policy that decided, or `None` if no rule matched.
    pub fn policy(self) -> Option<&'a str> {
        match self {
            Self::Allow(policy) => policy,
            Self::Deny(Denial::Denied(policy) | Denial::Unauthenticated(policy)) => Some(policy),
            Self::Audit(_)
            | Self::Deny(Denial::Plaintext | Denial::NotExported | Denial::NotAllowed) => None,
        }
    }

    /// Returns the policy in audit mode that would have denied.
    pub fn audit(self) -> Option<&'a str> {
        match self {
            Self::Audit(policy) => Some(policy),
            Self::Allow(_) | Self::Deny(_) => None,
        }
    }

    /// Returns whether the traffic may proceed.
    pub fn is_allowed(self) -> bool {
        !matches!(self, Self::Deny(_))
    }
}

/// The reason for a denial.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Denial<'a> {
    /// The client used plaintext where mTLS is required.
    Plaintext,
    /// The client is in a peered mesh, to which the port is not exported.
    NotExported,
    /// A deny rule of this policy matched.
    Denied(&'a str),
    /// This JWT policy requires a token, and the request has no valid one.
    Unauthenticated(&'a str),
    /// An allow policy applies, and none of its rules matched.
    NotAllowed,
}

impl<'a> Denial<'a> {
    /// Returns the `policy` value for metrics and logs.
    pub fn policy(self) -> &'a str {
        match self {
            Self::Plaintext => "(plaintext)",
            Self::NotExported => "(not exported)",
            Self::Denied(policy) | Self::Unauthenticated(policy) => policy,
            Self::NotAllowed => "(no rule allows it)",
        }
    }
}

/// Authorizes a request, or an opaque connection if `request` is `None`.
pub fn authorize<'a>(
    port: &'a InboundPort,
    client: ClientAttributes<'_>,
    request: Option<RequestAttributes<'_>>,
) -> Verdict<'a> {
    if let Some(denial) = admission_denial(port, client) {
        return Verdict::Deny(denial);
    }
    let request = request.as_ref();
    if let (None, Some(check)) = (request, port.auth_checks.first()) {
        return Verdict::Deny(Denial::Denied(&check.policy));
    }
    let rules = |action: RuleAction| port.rules.iter().filter(move |rule| rule.action == action);
    let denied_by = |action| rules(action).find(|rule| denies(rule, client, request));
    let allowed_by = |action| rules(action).find(|rule| allows(rule, client, request));
    if let Some(rule) = denied_by(RuleAction::Deny) {
        if rule.conditions.missing_token.is_some() && request.is_some_and(|it| it.claims.is_none())
        {
            return Verdict::Deny(Denial::Unauthenticated(&rule.policy));
        }
        return Verdict::Deny(Denial::Denied(&rule.policy));
    }
    let allow_rule = allowed_by(RuleAction::Allow);
    let must_match = port.default_deny || rules(RuleAction::Allow).next().is_some();
    if must_match && allow_rule.is_none() {
        return Verdict::Deny(Denial::NotAllowed);
    }
    if let Some(rule) = denied_by(RuleAction::WouldDeny) {
        return Verdict::Audit(&rule.policy);
    }
    match &port.audited_by {
        Some(policy) if allow_rule.is_none() && allowed_by(RuleAction::WouldAllow).is_none() => {
            Verdict::Audit(policy)
        }
        _ => Verdict::Allow(allow_rule.map(|rule| &*rule.policy)),
    }
}

/// Returns whether open traffic may finish although it is now denied, because its `Allow` policy
/// has only moved to other servers.
pub fn may_drain(
    port: &InboundPort,
    verdict: &Verdict<'_>,
    client: ClientAttributes<'_>,
    request: Option<RequestAttributes<'_>>,
) -> bool {
    let mut rules = port.draining_rules.iter();
    matches!(verdict, Verdict::Deny(Denial::NotAllowed))
        && rules.any(|rule| allows(rule, client, request.as_ref()))
}

/// Returns the policy for an opaque connection whose host is known, because the proxy itself
/// connects to it. Conditions on hosts are then decided, and need no request.
pub fn for_host(port: &InboundPort, host: &str) -> InboundPort {
    let mut port = port.clone();
    for rule in &mut port.rules {
        decide_hosts(rule, host);
    }
    port
}

/// Replaces the conditions of a rule on hosts with their result.
pub fn decide_hosts(rule: &mut Rule, host: &str) {
    let is_in = |list: &[Arc<str>]| {
        headers::matches_host(Some(host), &HeaderMap::new(), list, Interpretations::All)
    };
    let hosts = std::mem::take(&mut rule.conditions.hosts);
    let not_hosts = std::mem::take(&mut rule.conditions.not_hosts);
    if !(hosts.is_empty() || is_in(&hosts)) || is_in(&not_hosts) {
        // No client has this identity. The rule stays, because an Allow rule also closes the port.
        rule.identities = vec![Pattern::new("")];
    }
}

/// Returns whether one rule matches, as [`authorize`] evaluates a rule of its action.
pub fn rule_matches(
    rule: &Rule,
    client: ClientAttributes<'_>,
    request: Option<&RequestAttributes<'_>>,
) -> bool {
    match rule.action {
        RuleAction::Allow | RuleAction::WouldAllow => allows(rule, client, request),
        RuleAction::Deny | RuleAction::WouldDeny => denies(rule, client, request),
    }
}

/// Returns why a port is closed to a client, whatever its rules are.
fn admission_denial(port: &InboundPort, client: ClientAttributes<'_>) -> Option<Denial<'static>> {
    match client.peer {
        None => (port.mtls == MtlsMode::Strict).then_some(Denial::Plaintext),
        Some(peer) => (peer.is_foreign && !port.exported_to.contains(&peer.trust_domain))
            .then_some(Denial::NotExported),
    }
}

/// Returns whether a request must pass a check.
pub fn needs_check(check: &AuthCheck, client: ClientAttributes<'_>, head: &Parts) -> bool {
    let request = RequestAttributes::new(head, None);
    let mut rules = check.requests.iter();
    rules.any(|rule| denies(rule, client, Some(&request)))
}

/// Returns whether any request of the peer may be allowed, regardless of its opaque connections.
pub fn may_allow_requests(port: &InboundPort, client: ClientAttributes<'_>) -> bool {
    if admission_denial(port, client).is_some() {
        return false;
    }
    let peer_rules = |action: RuleAction| {
        let rules = port.rules.iter();
        rules.filter(move |rule| rule.action == action && matches_client(rule, client))
    };
    let must_match = port.default_deny
        || port
            .rules
            .iter()
            .any(|rule| rule.action == RuleAction::Allow);
    peer_rules(RuleAction::Deny).all(has_request_conditions)
        && (!must_match || peer_rules(RuleAction::Allow).next().is_some())
}

/// Returns whether a request can gain access by having one of the paths that a rule lists.
pub fn has_path_allow_rules(port: &InboundPort) -> bool {
    let of_checks = port.auth_checks.iter().flat_map(|check| &check.requests);
    port.rules
        .iter()
        .chain(of_checks)
        .any(|rule| match rule.action {
            RuleAction::Allow => !rule.paths.is_empty(),
            RuleAction::Deny => {
                !rule.conditions.not_paths.is_empty() || rule.conditions.missing_token.is_some()
            }
            RuleAction::WouldAllow | RuleAction::WouldDeny => false,
        })
}

#[cfg(test)]
mod tests;
