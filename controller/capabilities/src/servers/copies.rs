//! Whether one policy is a copy of another, and whether both apply in the same place.
//!
//! Each comparison names all fields of a spec or compares all the rest, so that a new field cannot
//! be forgotten.

use crate::gateways::name_of;
use controller_model::AnyObject;
use controller_model::kinds::{
    AuthorizationPolicySpec, BasicAuthPolicySpec, ExternalAuthPolicySpec, HttpPolicySpec,
    JwtPolicySpec, RateLimitPolicySpec,
};
use controller_model::policies::server_policy::{ServerPolicy, ServerSpec};

/// Returns whether `second` rejects the requests that `first` does, wherever it applies.
pub fn is_copy(first: &AnyObject, second: &AnyObject) -> bool {
    match (first, second) {
        (AnyObject::AuthorizationPolicy(first), AnyObject::AuthorizationPolicy(second)) => {
            let AuthorizationPolicySpec {
                action,
                rules,
                target_ref: _,
                selector: _,
                ports: _,
                routed_backends: _,
                fallback: _,
                audit: _,
                namespace_selector: _,
            } = &first.spec;
            *action == second.spec.action && *rules == second.spec.rules
        }
        (AnyObject::BasicAuthPolicy(first), AnyObject::BasicAuthPolicy(second)) => {
            let target_ref = first.spec.target_ref.clone();
            first.spec
                == BasicAuthPolicySpec {
                    target_ref,
                    ..second.spec.clone()
                }
        }
        (AnyObject::HttpPolicy(first), AnyObject::HttpPolicy(second)) => {
            let target_ref = first.spec.target_ref.clone();
            first.spec
                == HttpPolicySpec {
                    target_ref,
                    ..second.spec.clone()
                }
        }
        _ => {
            let names = [first, second].map(name_of);
            let policies =
                ServerPolicy::new(&names[0], first).zip(ServerPolicy::new(&names[1], second));
            policies.is_some_and(|(first, second)| has_same_effect(&first, &second))
        }
    }
}

/// Like [`is_copy`], for two different ports. Authorization depends on the port, so it is never the
/// same here.
pub(crate) fn has_same_effect(first: &ServerPolicy<'_>, second: &ServerPolicy<'_>) -> bool {
    match (first.spec, second.spec) {
        (ServerSpec::Jwt(original), ServerSpec::Jwt(copy)) => {
            let JwtPolicySpec {
                issuers,
                optional,
                exempt,
                claim_headers,
                token_sources,
                close_streams_on_expiry,
                target_ref: _,
                selector: _,
                ports: _,
                routed_backends: _,
            } = original;
            let keeps_streams_open = *close_streams_on_expiry && !copy.close_streams_on_expiry;
            *issuers == copy.issuers
                && *exempt == copy.exempt
                && *claim_headers == copy.claim_headers
                && *token_sources == copy.token_sources
                && (*optional || !copy.optional)
                && !keeps_streams_open
        }
        (ServerSpec::ExternalAuth(original), ServerSpec::ExternalAuth(copy)) => {
            let ExternalAuthPolicySpec {
                protocol,
                http,
                grpc,
                exempt,
                backend_ref: _,
                timeout: _,
                target_ref: _,
                selector: _,
                ports: _,
                routed_backends: _,
            } = original;
            first.authorizer() == second.authorizer()
                && *protocol == copy.protocol
                && *http == copy.http
                && *grpc == copy.grpc
                && *exempt == copy.exempt
        }
        (ServerSpec::RateLimit(original), ServerSpec::RateLimit(copy)) => {
            let RateLimitPolicySpec {
                scope,
                total,
                per_key,
                audit: _,
                target_ref: _,
                selector: _,
                ports: _,
                routed_backends: _,
            } = original;
            *scope == copy.scope && *total == copy.total && *per_key == copy.per_key
        }
        _ => false,
    }
}

/// Returns whether two versions of a policy ask to be enforced in the same places.
pub fn has_same_reach(old: &AnyObject, new: &AnyObject) -> bool {
    match (old, new) {
        (AnyObject::BackendTlsPolicy(old), AnyObject::BackendTlsPolicy(new)) => {
            old.spec.target_refs == new.spec.target_refs
        }
        (AnyObject::AuthorizationPolicy(old), AnyObject::AuthorizationPolicy(new))
            if old.spec.fallback != new.spec.fallback =>
        {
            false
        }
        _ => {
            let name = name_of(old);
            match ServerPolicy::new(&name, old).zip(ServerPolicy::new(&name, new)) {
                Some((old, new)) => {
                    old.has_same_scope(&new)
                        && old.routed_backends() == new.routed_backends()
                        && old.is_audit() == new.is_audit()
                }
                None => old.attached_target() == new.attached_target(),
            }
        }
    }
}
