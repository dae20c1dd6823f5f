//! Cross-field validation of `JWTPolicy`, of conditions on claims, and of `MeshSettings.jwt`.

use rustls::RootCertStore;
use rustls_pki_types::{CertificateDer, pem::PemObject};
use xds_api::jwt::JwkSet;

use super::{ObjectValidator, authorization_policy::unmatchable_reason, items};
use crate::model::kinds::jwt_policy::{
    ClaimCondition, ClaimHeader, JwtExemption, JwtIssuer, JwtSettings,
};
use crate::model::kinds::{Duration, JwtPolicySpec, is_default, key_url::KeyUrl};

/// The limit on each list of a policy. Proxies search them for every request.
const MAX_ITEMS: usize = 16;
/// The limit on the name of an issuer, an audience or a claim, and on a claim's value in a rule.
const MAX_TEXT_BYTES: usize = 256;
/// A shorter interval would flood the issuer. A longer one would keep a withdrawn key for days.
const REFRESH_INTERVAL: (Duration, Duration) =
    (Duration::from_secs(1), Duration::from_secs(24 * 3600));
/// Prefixes of headers that have a meaning for proxies, besides those that rules cannot match.
const RESERVED_PREFIXES: [&str; 8] = [
    "authorization",
    "content-",
    "expect",
    "forwarded",
    "traceparent",
    "tracestate",
    "trailer",
    "x-forwarded-",
];

pub(super) fn check(spec: &JwtPolicySpec, validator: &mut ObjectValidator<'_>) {
    spec.target_ref.validate(validator);
    let lengths = [
        ("spec.issuers", spec.issuers.len()),
        ("spec.exempt", spec.exempt.len()),
        ("spec.claimHeaders", spec.claim_headers.len()),
    ];
    for (at, length) in lengths {
        if length > MAX_ITEMS {
            let message = format!("the list can have at most {MAX_ITEMS} entries; remove some");
            validator.error(at, message);
        }
    }
    for (at, issuer) in items("spec", "issuers", &spec.issuers) {
        check_issuer(issuer, &at, validator);
    }
    let issuers = items("spec", "issuers", &spec.issuers).map(|(at, item)| (at, &item.issuer));
    validator.reject_duplicates(issuers, "issuer");
    check_exemptions(&spec.exempt, validator);
    check_claim_headers(&spec.claim_headers, validator);
}

fn check_issuer(issuer: &JwtIssuer, at: &str, validator: &mut ObjectValidator<'_>) {
    check_text(&issuer.issuer, &format!("{at}.issuer"), validator);
    for (at, audience) in items(at, "audiences", &issuer.audiences) {
        check_text(audience, &at, validator);
    }
    let sources = [&issuer.jwks, &issuer.jwks_url, &issuer.discovery_url];
    if sources.iter().filter(|source| source.is_some()).count() != 1 {
        let message = "set exactly one of `jwks`, `jwksUrl` and `discoveryUrl`";
        validator.error(at, message);
    }
    for (field, url) in [("jwksUrl", sources[1]), ("discoveryUrl", sources[2])] {
        if let Some(Err(message)) = url.as_deref().map(KeyUrl::parse) {
            validator.error(format!("{at}.{field}"), message);
        }
    }
    match issuer
        .jwks
        .as_ref()
        .map(|text| JwkSet::parse(text.as_bytes()))
    {
        Some(Ok(set)) => {
            for (index, reason) in set.skipped {
                validator.error(format!("{at}.jwks"), format!("`keys[{index}]` {reason}"));
            }
        }
        Some(Err(error)) => validator.error(format!("{at}.jwks"), error.to_string()),
        None => {}
    }
    if let Some(interval) = issuer.refresh_interval {
        let at = format!("{at}.refreshInterval");
        if issuer.jwks.is_some() {
            validator.error(at, "inline keys are never refreshed; remove this field");
        } else if !(REFRESH_INTERVAL.0..=REFRESH_INTERVAL.1).contains(&interval) {
            validator.error(at, format!("{interval} is out of range; use 1s to 24h"));
        }
    }
}

fn check_exemptions(exempt: &[JwtExemption], validator: &mut ObjectValidator<'_>) {
    let mut has_negation = false;
    for (at, exemption) in items("spec", "exempt", exempt) {
        if is_default(exemption) {
            let message = "an empty entry would exempt every request; specify methods or paths, or use `paths: ['*']` to make tokens optional";
            validator.error(&at, message);
        }
        // Envoy takes the first rule that matches, and its rules have no negation.
        if !exemption.not_paths.is_empty() && std::mem::replace(&mut has_negation, true) {
            let message = "only one entry can have `notPaths`; merge them";
            validator.error(format!("{at}.notPaths"), message);
        }
    }
}

fn check_claim_headers(headers: &[ClaimHeader], validator: &mut ObjectValidator<'_>) {
    let mut names = Vec::new();
    for (at, item) in items("spec", "claimHeaders", headers) {
        check_text(&item.claim, &format!("{at}.claim"), validator);
        if item.claim.contains('.') {
            let message = "only a top-level claim without `.` in its name can be copied";
            validator.error(format!("{at}.claim"), message);
        }
        let name = item.header.to_ascii_lowercase().replace('_', "-");
        let is_reserved = unmatchable_reason(&name).is_some()
            || RESERVED_PREFIXES
                .iter()
                .any(|prefix| name.starts_with(*prefix));
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-';
        if is_reserved || name.len() > MAX_TEXT_BYTES || !name.bytes().all(is_plain) {
            let message = format!(
                "`{}` cannot hold a claim; use a short name of your own, such as `x-user`",
                item.header
            );
            validator.error(format!("{at}.header"), message);
        }
        names.push((at, name));
    }
    validator.reject_duplicates(names, "header");
}

/// Checks a condition of an `AuthorizationPolicy`.
pub(super) fn check_claim(claim: &ClaimCondition, at: &str, validator: &mut ObjectValidator<'_>) {
    check_text(&claim.name, &format!("{at}.name"), validator);
    if claim.values.is_empty() && claim.not_values.is_empty() {
        let message = "a claim condition needs `values` or `notValues`; use `values: ['*']` to require the claim";
        validator.error(at, message);
    }
    let excluded = items(at, "notValues", &claim.not_values);
    for (at, value) in items(at, "values", &claim.values).chain(excluded) {
        check_text(value, &at, validator);
        if value.strip_suffix('*').unwrap_or(value).contains('*') {
            validator.error(at, "`*` is allowed only at the end");
        }
    }
}

/// Checks `MeshSettings.jwt`.
pub(super) fn check_settings(settings: &JwtSettings, validator: &mut ObjectValidator<'_>) {
    for (at, pattern) in items("spec.jwt", "allowedUrls", &settings.allowed_urls) {
        let url = pattern.strip_suffix('*').unwrap_or(pattern);
        if let Err(message) = KeyUrl::parse(url) {
            validator.error(at, message);
        } else if pattern.ends_with('*') && url.matches('/').count() < 3 {
            let message = format!("this would match other hosts too; use `{url}/*`");
            validator.error(at, message);
        }
    }
    if let Some(pem) = &settings.ca_certificates {
        let mut roots = RootCertStore::empty();
        let mut certificates = CertificateDer::pem_slice_iter(pem.as_bytes());
        let are_valid = certificates.all(|parsed| parsed.is_ok_and(|der| roots.add(der).is_ok()));
        if !are_valid || roots.is_empty() {
            let message = "expected one or more certificates in PEM";
            validator.error("spec.jwt.caCertificates", message);
        }
    }
}

fn check_text(text: &str, at: &str, validator: &mut ObjectValidator<'_>) {
    if !(1..=MAX_TEXT_BYTES).contains(&text.len()) {
        let message = format!("the value must have 1 to {MAX_TEXT_BYTES} bytes");
        validator.error(at, message);
    }
}

#[cfg(test)]
mod tests {
    #[track_caller]
    fn check(kind: &str, spec: &str, expected: &str) {
        let text = format!(
            "apiVersion: maille.dev/v1alpha1\nkind: {kind}\nmetadata: {{name: default}}\nspec: {{{spec}}}\n"
        );
        let problems = crate::manifest::read([("p.yaml", text.as_str())]).problems;
        let found = format!("{problems:?}");
        assert_eq!(problems.is_empty(), expected.is_empty(), "{text}{found}");
        assert!(found.contains(expected), "{text}{found}");
    }

    #[test]
    fn unsafe_policies_are_rejected() {
        let policy = |target: &str, keys: &str, more: &str, expected: &str| {
            let spec = format!(
                "targetRef: {{name: web{target}}}, issuers: [{{issuer: a, audiences: [b]{keys}}}]{more}"
            );
            check("JWTPolicy", &spec, expected);
        };
        let url = ", jwksUrl: 'https://a.example/keys'";
        let header = |name: &str| format!(", claimHeaders: [{{claim: sub, header: {name}}}]");
        policy(", port: 80", url, &header("X-User"), "");
        policy(", kind: HTTPRoute", url, "", "");
        policy(", kind: TCPRoute", url, "", "applies to requests");
        policy("", "", "", "exactly one");
        policy("", ", jwksUrl: 'file:///keys'", "", "expected a URL");
        let secret = r#", jwks: '{"keys": [{"kty": "oct", "k": "AA"}]}'"#;
        policy("", secret, "", "symmetric");
        policy(
            "",
            &format!("{url}, refreshInterval: 10ms"),
            "",
            "1s to 24h",
        );
        policy("", url, ", exempt: [{}]", "every request");
        let negated = ", exempt: [{notPaths: [/a]}, {notPaths: [/b]}]";
        policy("", url, negated, "only one entry");
        policy("", url, &header("Authorization"), "cannot hold");
        policy("", url, &header("x_forwarded_client_cert"), "cannot hold");
    }

    #[test]
    fn unsafe_claims_and_settings_are_rejected() {
        let claim = |fields: &str, expected: &str| {
            let spec = format!("rules: [{{from: [{{claims: [{{name: sub{fields}}}]}}]}}]");
            check("AuthorizationPolicy", &spec, expected);
        };
        claim(", values: ['a,b', 'c*']", "");
        claim("", "needs `values`");
        claim(", notValues: ['*a']", "only at the end");
        let settings = |fields: &str, expected: &str| {
            check("MeshSettings", &format!("jwt: {{{fields}}}"), expected);
        };
        settings("allowedUrls: ['https://a.example/*']", "");
        settings("allowedUrls: ['https://a.example*']", "other hosts");
        settings("caCertificates: text", "in PEM");
    }
}
