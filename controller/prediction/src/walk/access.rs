//! The policies of a port, a listener or a route, in the order of the proxy's `policy` module.

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::UNIX_EPOCH;

use http::header::AUTHORIZATION;
use proxy_rules::failure::Failure;
use proxy_rules::jwt::{Claims, JwtVerifier, KeyRefreshQueue, TokenError};
use proxy_rules::policy::ClientAttributes;
use proxy_rules::snapshot::{
    AuthCheck, AuthMethod, Authorizer, ExternalAuth, HeaderList, InboundPort, RateLimitKey,
    RateLimitPolicy, Rule,
};
use xds_api::maille::v1::Outcome;

use super::Walk;
use super::authorization::Match;
use super::support::Enforcer;
use super::trace::Branch;
use crate::cause::Cause;
use crate::configs::View;
use crate::unknowns::{ASSUMED_TOKEN, UnknownClaims};
use controller_model::Kind;
use controller_xds::client_location;

/// The place where a proxy enforces policies.
pub(super) struct Site<'a> {
    pub(super) enforcer: Enforcer<'a>,
    pub(super) view: View,
    pub(super) port: u16,
    pub(super) client: ClientAttributes<'a>,
    /// The host of an opaque connection, which only an egress gateway knows.
    pub(super) opaque_host: Option<&'a str>,
    /// Lists the `Allow` policies. One without a rule for the port is not in the configuration.
    pub(super) allow_policies: &'a dyn Fn() -> Vec<String>,
}

impl Walk<'_, '_> {
    /// Authenticates, authorizes and limits. Breaks if the traffic is certainly rejected.
    pub(super) fn admit<'p>(
        &mut self,
        branch: &mut Branch,
        port: &InboundPort,
        limits: impl Iterator<Item = &'p Arc<RateLimitPolicy>>,
        site: &Site<'_>,
    ) -> ControlFlow<()> {
        let mut port = Cow::Borrowed(port);
        if let Some(verifier) = port.jwt.clone().filter(|_| !branch.is_opaque) {
            if branch.unknowns.token && requires_token(branch, &port, site) {
                branch.verifications.insert(&verifier);
                self.trace.required_tokens.anywhere.insert(&verifier);
            }
            self.authenticate(branch, &verifier);
            // A filter on the way may have replaced the token that an earlier proxy accepted.
            let mut changed = branch.changed_headers.iter();
            let is_intact = !changed.any(|name| verifier.reads_header(name));
            if branch.unknowns.token && !is_intact {
                let names = branch.changed_headers.iter().map(http::HeaderName::as_str);
                self.trace.leave_undecided(&Vec::from_iter(names));
            } else if branch.unknowns.token && self.assumed_valid.contains(&verifier) {
                port.to_mut().rules.retain(|rule| !is_token_rule(rule));
                // A later rule or route may depend on its claim headers.
                self.trace.leave_undecided(&verifier);
            }
        }
        self.authorize(branch, &port, site)?;
        for limit in limits {
            if branch.request().is_some_and(|head| limit.selects(head)) {
                let cause = Cause::named(Kind::RateLimitPolicy, &limit.name);
                self.list_limits(branch, limit, &cause);
                self.note_support(branch, site.enforcer, &cause);
            }
        }
        ControlFlow::Continue(())
    }

    fn authenticate(&self, branch: &mut Branch, verifier: &JwtVerifier) {
        let Some(head) = &mut branch.head else {
            return;
        };
        head.extensions.remove::<Claims>();
        if branch.unknowns.token {
            head.extensions.insert(UnknownClaims);
            return;
        }
        let is_assumed = head.headers.get(AUTHORIZATION) == Some(&ASSUMED_TOKEN);
        let result = if let Some(claims) = self.claims.as_ref().filter(|_| is_assumed) {
            verifier.assume(&mut head.headers, claims.clone())
        } else {
            let elapsed = self.context.now.duration_since(UNIX_EPOCH);
            let now = elapsed.unwrap_or_default().as_secs().cast_signed();
            let token = verifier.authenticate(&mut head.headers, now, &KeyRefreshQueue::default());
            token.map(|it| it.claims)
        };
        match result {
            Ok(claims) => drop(head.extensions.insert(claims)),
            Err(error) => drop(head.extensions.insert(error)),
        }
    }

    fn list_limits(&mut self, branch: &Branch, policy: &RateLimitPolicy, cause: &Cause) {
        for limit in &policy.limits {
            let (field, scope) = match &limit.key {
                RateLimitKey::Total => ("total", "in total".to_owned()),
                RateLimitKey::Identity => ("perKey", "for each identity".to_owned()),
                RateLimitKey::Address => ("perKey", "for each address".to_owned()),
                RateLimitKey::Header(name) => ("perKey", format!("for each {name}")),
                RateLimitKey::Claim(name) => ("perKey", format!("for each claim {name}")),
            };
            let excess = if policy.audit {
                "are only counted"
            } else {
                "get 429 rate_limited"
            };
            let (requests, period) = (limit.requests, limit.period_seconds);
            let text = format!("{requests} requests in {period} s {scope}; more {excess}");
            self.trace.step(branch, "limit", &cause.at(field), text);
        }
    }

    /// Runs the checks by authorizers and passwords. Breaks if the request is certainly rejected.
    pub(super) fn check<'c>(
        &mut self,
        branch: &mut Branch,
        checks: impl Iterator<Item = &'c Arc<AuthCheck>>,
        site: &Site<'_>,
    ) -> ControlFlow<()> {
        // A check's rules have no claims, and a proxy matches them as if there were no token.
        if let Some(head) = &mut branch.head {
            head.extensions.remove::<Claims>();
            head.extensions.remove::<UnknownClaims>();
        }
        let mut has_used_password = false;
        for check in checks {
            let cause = Cause::check(site.enforcer.mesh, check);
            self.note_support(branch, site.enforcer, &cause);
            let matches =
                Vec::from_iter(check.requests.iter().map(|it| Match::of(it, branch, site)));
            if matches.iter().all(|it| matches!(it, Match::No)) {
                self.trace
                    .step(branch, "policy", &cause, "does not check this request");
                continue;
            }
            let is_certain = matches.iter().any(|it| matches!(it, Match::Yes));
            if let Some((failure, field, text)) = self.certain_rejection(branch, check, site) {
                self.trace.step(branch, "policy", &cause, text.clone());
                if is_certain {
                    self.trace.fail(branch, failure, &cause.at(field), text);
                    return ControlFlow::Break(());
                }
                self.trace.leave_undecided(check);
                self.trace.fail(
                    &branch.provided(format!("{cause} checks it")),
                    failure,
                    &cause.at(field),
                    text,
                );
                branch.assume(format!("{cause} does not check it"));
                continue;
            }
            let subject = match &check.method {
                AuthMethod::Basic(_) => {
                    has_used_password |= is_certain;
                    "the password"
                }
                AuthMethod::External(external) => {
                    forget_granted_headers(branch, external);
                    "the authorizer's answer"
                }
            };
            self.trace.leave_undecided(check);
            self.trace.step(
                branch,
                "policy",
                &cause,
                format!("depends on {subject}, which is unknown"),
            );
            let rejected = branch.provided(format!("{cause} rejects it"));
            self.trace.end(
                &rejected,
                Outcome::Deny,
                &cause,
                format!("{subject} decides"),
            );
            branch.assume(format!("{cause} admits it"));
        }
        // A proxy forwards no password, but every check sees it.
        if let Some(head) = branch.head.as_mut().filter(|_| has_used_password) {
            head.headers.remove(AUTHORIZATION);
        }
        ControlFlow::Continue(())
    }

    /// Returns the failure of a check that no password or authorizer can change, with its field.
    fn certain_rejection(
        &mut self,
        branch: &Branch,
        check: &AuthCheck,
        site: &Site<'_>,
    ) -> Option<(Failure, &'static str, String)> {
        let unavailable =
            |field, text: &str| Some((Failure::AuthUnavailable, field, text.to_owned()));
        match &check.method {
            AuthMethod::Basic(basic) if basic.users_id.is_none() => {
                unavailable("secretRef", "the Secret is missing or invalid")
            }
            AuthMethod::Basic(_) => {
                let head = branch.request()?;
                let scheme = head
                    .headers
                    .get(AUTHORIZATION)
                    .and_then(|it| it.as_bytes().get(..6));
                let may_have_password = scheme.is_some_and(|it| it.eq_ignore_ascii_case(b"basic "))
                    || branch.unknowns.has_header(head, AUTHORIZATION.as_str());
                let failure = Failure::Unauthenticated(TokenError::Missing);
                (!may_have_password).then(|| {
                    (
                        failure,
                        "secretRef",
                        "the request needs a password".to_owned(),
                    )
                })
            }
            AuthMethod::External(external) => match &external.authorizer {
                Authorizer::Problem(problem) => unavailable("backendRef", problem),
                Authorizer::Listener(name) if self.is_unreachable(name, check, site) => {
                    unavailable(
                        "backendRef",
                        "the authorizer does not exist, or has no endpoints",
                    )
                }
                Authorizer::Listener(_) | Authorizer::SameHost => None,
            },
        }
    }

    /// Returns whether no route of an authorizer's Service leads to an endpoint.
    fn is_unreachable(&mut self, listener: &str, check: &AuthCheck, site: &Site<'_>) -> bool {
        let policy = crate::cause::parse_name(&check.policy);
        let namespace = site
            .enforcer
            .workload
            .map_or(&policy.namespace, |it| &it.namespace);
        let listener = self.configs.listener(site.view, listener, namespace);
        let routes = listener.and_then(|it| {
            self.configs
                .routes(site.view, it.routes.as_ref()?, namespace)
        });
        let mut backends = routes
            .iter()
            .flat_map(|it| &it.routes)
            .flat_map(|it| it.backends());
        !backends.any(|backend| {
            let Enforcer { mesh, workload, .. } = site.enforcer;
            client_location(mesh, &backend.cluster, workload).is_none_or(|location| {
                let cluster = self.configs.cluster(site.view, &backend.cluster, &location);
                cluster.is_some_and(|(_, all)| !all.endpoints.is_empty())
            })
        })
    }
}

fn is_token_rule(rule: &Rule) -> bool {
    rule.conditions.missing_token.is_some()
}

/// Returns whether a port certainly denies the request if that has no token.
fn requires_token(branch: &Branch, port: &InboundPort, site: &Site<'_>) -> bool {
    let mut without_token = branch.clone();
    if let Some(head) = &mut without_token.head {
        head.extensions.remove::<UnknownClaims>();
    }
    let mut rules = port.rules.iter().filter(|rule| is_token_rule(rule));
    rules.any(|rule| matches!(Match::of(rule, &without_token, site), Match::Yes))
}

/// Marks the headers that an authorizer may set as unknown.
fn forget_granted_headers(branch: &mut Branch, external: &ExternalAuth) {
    let unknowns = &mut branch.unknowns;
    match &external.response_headers {
        HeaderList::Only(names) if !external.is_grpc => {
            unknowns.token |= !names.is_empty();
            unknowns.headers.extend(names.iter().cloned());
        }
        _ => {
            let present = branch.head.iter().flat_map(|it| it.headers.keys());
            let changeable = present.filter(|name| *name != http::header::HOST);
            unknowns.headers.extend(changeable.map(ToString::to_string));
            (unknowns.other_headers, unknowns.token) = (true, true);
        }
    }
}
