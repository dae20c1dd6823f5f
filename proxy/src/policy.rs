//! Who may do what: denials first, then, where anything is allowed by rule, one allowance must match. What is only rehearsed is asked last, about whom
//! the rest lets in. Pure.

mod path;

pub use path::{RequestPath, leading_slashes};

use crate::snapshot::{InboundPort, MtlsMode, Rule, RuleAction};
use std::sync::Arc;

/// A verified peer.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct PeerIdentity {
    /// `spiffe://<trust domain>/ns/<namespace>/sa/<service account>`.
    pub id: Arc<str>,
    /// The namespace in it.
    pub namespace: Arc<str>,
    /// The trust domain in it.
    pub trust_domain: Arc<str>,
}

/// What of a request the rules look at.
#[derive(Debug)]
pub struct RequestAttributes<'a> {
    /// The method.
    pub method: &'a str,
    /// The path, without its query.
    pub path: RequestPath<'a>,
}

/// What was decided, and by which rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict<'a> {
    /// Go on; the policy whose rule allowed it, if one had to.
    Allow(Option<&'a str>),
    /// Go on, though this policy would refuse it if it were more than a rehearsal.
    Audit(&'a str),
    /// Refuse.
    Deny(Denial<'a>),
}

impl<'a> Verdict<'a> {
    /// The policy whose rule has decided; none where no rule matched.
    pub fn policy(self) -> Option<&'a str> {
        match self {
            Self::Allow(policy) => policy,
            Self::Deny(Denial::Denied(policy)) => Some(policy),
            Self::Audit(_) | Self::Deny(Denial::Plaintext | Denial::NotAllowed) => None,
        }
    }

    /// The policy that would have refused it.
    pub fn audit(self) -> Option<&'a str> {
        match self {
            Self::Audit(policy) => Some(policy),
            Self::Allow(_) | Self::Deny(_) => None,
        }
    }

    /// Whether it goes on.
    pub fn is_allowed(self) -> bool {
        !matches!(self, Self::Deny(_))
    }
}

/// Why it was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Denial<'a> {
    /// Plaintext where mutual TLS is demanded.
    Plaintext,
    /// A rule of this policy denies it.
    Denied(&'a str),
    /// Something is allowed here, and this is not it.
    NotAllowed,
}

impl<'a> Denial<'a> {
    /// As metrics and the log say it.
    pub fn policy(self) -> &'a str {
        match self {
            Self::Plaintext => "(plaintext)",
            Self::Denied(policy) => policy,
            Self::NotAllowed => "(no rule allows it)",
        }
    }
}

/// Judges a request (`request` is given), or a connection whose content is not looked at.
pub fn authorize<'a>(
    port: &'a InboundPort,
    peer: Option<&PeerIdentity>,
    request: Option<RequestAttributes<'_>>,
) -> Verdict<'a> {
    if peer.is_none() && port.mtls == MtlsMode::Strict {
        return Verdict::Deny(Denial::Plaintext);
    }
    let request = request.as_ref();
    let rules = |action: RuleAction| port.rules.iter().filter(move |rule| rule.action == action);
    let denied_by = |action| rules(action).find(|rule| denies(rule, peer, request));
    let allowed_by = |action| rules(action).find(|rule| allows(rule, peer, request));
    if let Some(rule) = denied_by(RuleAction::Deny) {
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

/// Whether some requests of a peer may be let in, whatever holds for its opaque connections.
pub fn may_allow_requests(port: &InboundPort, peer: Option<&PeerIdentity>) -> bool {
    if peer.is_none() && port.mtls == MtlsMode::Strict {
        return false;
    }
    let peer_rules = |action: RuleAction| {
        let rules = port.rules.iter();
        rules.filter(move |rule| rule.action == action && matches_peer(rule, peer))
    };
    let must_match = port.default_deny
        || port
            .rules
            .iter()
            .any(|rule| rule.action == RuleAction::Allow);
    peer_rules(RuleAction::Deny).all(has_request_conditions)
        && (!must_match || peer_rules(RuleAction::Allow).next().is_some())
}

/// Whether somebody is allowed some paths and not others.
pub fn has_path_allow_rules(port: &InboundPort) -> bool {
    let mut rules = port.rules.iter();
    rules.any(|rule| rule.action == RuleAction::Allow && !rule.paths.is_empty())
}

/// On an opaque connection nobody can tell the method or the path, so a denial of some denies all. A CONNECT begins one, and a server that answers
/// any method with 200 takes what follows for requests. Some servers take `delete` for DELETE.
fn denies(
    rule: &Rule,
    peer: Option<&PeerIdentity>,
    request: Option<&RequestAttributes<'_>>,
) -> bool {
    matches_peer(rule, peer)
        && request.is_none_or(|request| {
            let method = |method: &Arc<str>| method.eq_ignore_ascii_case(request.method);
            request.method == "CONNECT"
                || (rule.methods.is_empty() || rule.methods.iter().any(method))
                    && (rule.paths.is_empty() || request.path.may_match(&rule.paths))
        })
}

/// And an allowance of some allows none.
fn allows(
    rule: &Rule,
    peer: Option<&PeerIdentity>,
    request: Option<&RequestAttributes<'_>>,
) -> bool {
    matches_peer(rule, peer)
        && request.map_or(!has_request_conditions(rule), |request| {
            let method = |method: &Arc<str>| **method == *request.method;
            (rule.methods.is_empty() || rule.methods.iter().any(method))
                && (rule.paths.is_empty() || request.path.always_matches(&rule.paths))
        })
}

fn has_request_conditions(rule: &Rule) -> bool {
    !rule.methods.is_empty() || !rule.paths.is_empty()
}

fn matches_peer(rule: &Rule, peer: Option<&PeerIdentity>) -> bool {
    let any = rule.identities.is_empty() && rule.namespaces.is_empty();
    let Some(peer) = peer else { return any };
    let identity = |pattern: &crate::snapshot::Pattern| pattern.matches(&peer.id);
    (rule.identities.is_empty() || rule.identities.iter().any(identity))
        && (rule.namespaces.is_empty() || rule.namespaces.contains(&peer.namespace))
}

#[cfg(test)]
mod tests;
