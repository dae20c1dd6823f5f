//! Cross-field validation of `RateLimitPolicy`.

use xds_api::rate_limit::MAX_LIMITS;

use super::jwt_policy::check_claim_name;
use super::{ObjectValidator, items};
use crate::kinds::RateLimitPolicySpec;
use crate::kinds::policy_target::AttachedPolicy;
use crate::kinds::rate_limit_policy::RateLimitKey;

pub(super) fn check(spec: &RateLimitPolicySpec, validator: &mut ObjectValidator<'_>) {
    spec.validate_target(spec.routed_backends, validator);
    if spec.total.is_none() && spec.per_key.is_empty() {
        let message = "this policy limits nothing; set `total` or `perKey`";
        validator.error("spec", message);
    }
    // One limit is reserved for the total.
    let max_keyed = MAX_LIMITS - 1;
    if spec.per_key.len() > max_keyed {
        let message = format!("a policy can have at most {max_keyed} such limits; remove some");
        validator.error("spec.perKey", message);
    }
    for (at, limit) in items("spec", "perKey", &spec.per_key) {
        let header = limit.header.as_deref();
        if header.is_some() != (limit.key == RateLimitKey::Header) {
            validator.error(&at, "set `header` if, and only if, `key` is `Header`");
        }
        let claim = limit.claim.as_deref();
        if claim.is_some() != (limit.key == RateLimitKey::Claim) || claim == Some("") {
            validator.error(&at, "name a `claim` if, and only if, `key` is `Claim`");
        }
        if let Some(claim) = claim.filter(|claim| !claim.is_empty()) {
            check_claim_name(claim, &format!("{at}.claim"), validator);
        }
        if header.is_some_and(|name| name.eq_ignore_ascii_case("host")) {
            let message = "HTTP/2 requests have no `Host` header; use another key";
            validator.error(format!("{at}.header"), message);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::manifest::read;

    #[test]
    fn incomplete_limits_are_rejected() {
        let check = |limits: &str, expected: &str| {
            let text = format!(
                "apiVersion: maille.dev/v1alpha1\nkind: RateLimitPolicy\nmetadata: {{name: p}}\nspec: {{targetRef: {{name: web}}, {limits}}}\n"
            );
            let problems = read([("p.yaml", text.as_str())]).problems;
            let found = format!("{problems:?}");
            assert_eq!(problems.is_empty(), expected.is_empty(), "{text}{found}");
            assert!(found.contains(expected), "{text}{found}");
        };
        let keyed = |key: &str| format!("perKey: [{{requests: 1, key: {key}}}]");
        check("scope: Mesh, total: {requests: 5, unit: Hour}", "");
        check(&keyed("Header, header: x-user"), "");
        check("audit: true", "limits nothing");
        check("total: {requests: 0}", "spec.total.requests");
        check(&keyed("Header"), "set `header`");
        check(&keyed("Address, header: x-user"), "set `header`");
        check(&keyed("Header, header: Host"), "use another key");
        check(&keyed("Claim, claim: sub"), "");
        check(&keyed("Claim"), "name a `claim`");
        let five = ["{key: Address, requests: 1}"; 5].join(", ");
        check(&format!("perKey: [{five}]"), "at most 4");
    }
}
