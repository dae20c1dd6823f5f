//! Authorizes an inbound request, and makes sure that the application sees the authorized path.

use super::port::PortView;
use crate::policy::{PolicySet, require_allowed};
use crate::rate_limit::PolicyLimiter;
use http::Method;
use http::request::Parts;
use proxy_core::telemetry::record::Record;
use proxy_rules::filter::PathRewrite;
use proxy_rules::jwt::{Claims, JwtVerifier};
use proxy_rules::matcher::{PathMatch, leading_slashes};
use proxy_rules::policy::{ClientAttributes, RequestAttributes, has_path_allow_rules};
use proxy_wire::h1_syntax::Verbatim;
use proxy_wire::http::{Failure, is_valid_target};

impl PolicySet for PortView {
    fn verifier(&self) -> Option<&JwtVerifier> {
        self.policy.jwt.as_deref()
    }

    /// A view is for one client, so it needs no attributes.
    fn authorize_request(
        &self,
        _: ClientAttributes<'_>,
        head: &mut Parts,
        record: &mut Record,
    ) -> Result<(), Failure> {
        authorize(self, head, record)
    }

    fn limiters(&self) -> &[PolicyLimiter] {
        &self.rate_limits
    }
}

fn authorize(view: &PortView, head: &mut Parts, record: &mut Record) -> Result<(), Failure> {
    let path = head.uri.path();
    // Lenient servers read `GET admin` as `/admin`, which no rule has checked. A 200 from a server
    // that accepts any method would open a tunnel past the rules. `*` is only for OPTIONS (RFC 9112
    // §3.2.4): an application's catch-all handler may serve it, but no rule for `/*` matches it.
    let is_invalid_asterisk = path == "*" && head.method != Method::OPTIONS;
    if !is_valid_target(&head.uri, &head.method) || is_invalid_asterisk {
        return Err(Failure::BadRequest);
    }
    let claims = head.extensions.get::<Claims>();
    let claims = claims.filter(|_| view.policy.jwt.is_some());
    let verdict = view.authorize(Some(RequestAttributes::new(head, claims)));
    record.policy = verdict.policy().map(Into::into);
    record.audit = verdict.audit().map(Into::into);
    require_allowed(verdict, head)?;
    // Some servers read `//public/admin` as `/admin` (Node's `new URL`), but policy allowed
    // `/public/admin`.
    if has_path_allow_rules(&view.policy)
        && let Some(slashes) = leading_slashes(path)
    {
        let slashes = PathMatch::Prefix(slashes.into());
        let normalized = PathRewrite::Prefix("/".into()).apply(&head.uri, &slashes);
        head.uri = normalized.ok_or(Failure::BadRequest)?;
    }
    if !(view.policy.rules.is_empty() && view.policy.auth_checks.is_empty())
        && let Some(verbatim) = head.extensions.get_mut::<Verbatim>()
    {
        verbatim.require_path(head.uri.path());
    }
    Ok(())
}
