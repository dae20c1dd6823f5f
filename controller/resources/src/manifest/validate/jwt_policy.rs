//! Cross-field validation of `JWTPolicy`, of conditions on claims, and of `MeshSettings.jwt`.

use rustls::RootCertStore;
use rustls_pki_types::{CertificateDer, pem::PemObject};
use xds_api::jwt::{ClaimPattern, JwkSet, MAX_CLAIM_DOTS, SECRET_KEY, SPACE_SEPARATED_CLAIMS};

use super::authorization_policy::{check_guarded_paths, unmatchable_reason};
use super::{ObjectValidator, items};
use crate::kinds::jwt_policy::{
    ClaimCondition, ClaimHeader, JwtExemption, JwtIssuer, JwtSettings, TokenSource,
};
use crate::kinds::policy_target::AttachedPolicy;
use crate::kinds::{Duration, JwtPolicySpec, StringFormat, fields::key_url::KeyUrl, is_default};

/// The limit on each list of a policy. Proxies search them for every request.
const MAX_ITEMS: usize = 16;
/// The limit on the name of an issuer, an audience or a claim, and on a claim's value in a rule.
const MAX_TEXT_BYTES: usize = 256;
/// The limit on a cookie's name and on a token's prefix, which are parts of Envoy's regexes.
const MAX_NAME_BYTES: usize = 128;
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
    spec.validate_target(spec.routed_backends, validator);
    let lengths = [
        ("spec.issuers", spec.issuers.len()),
        ("spec.exempt", spec.exempt.len()),
        ("spec.claimHeaders", spec.claim_headers.len()),
        ("spec.tokenSources", spec.token_sources.len()),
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
    let mut places = Vec::new();
    for (at, source) in items("spec", "tokenSources", &spec.token_sources) {
        check_token_source(source, spec, &at, validator);
        let header = source.header_and_prefix().map(|(header, _)| header);
        places.push((at, (header, &source.cookie)));
    }
    validator.reject_duplicates(places, "source");
}

fn check_token_source(
    source: &TokenSource,
    spec: &JwtPolicySpec,
    at: &str,
    validator: &mut ObjectValidator<'_>,
) {
    match (source.header_and_prefix(), &source.cookie) {
        (Some((header, prefix)), None) => {
            let name = header.replace('_', "-");
            let is_same =
                |it: &ClaimHeader| it.header.replace('_', "-").eq_ignore_ascii_case(&name);
            if unmatchable_reason(&name).is_some() || spec.claim_headers.iter().any(is_same) {
                let message = format!(
                    "`{header}` cannot hold a token, because proxies change it; use another header, or `cookie`"
                );
                validator.error(format!("{at}.header"), message);
            }
            let is_printable = prefix.bytes().all(|byte| matches!(byte, b' '..=b'~'));
            if !is_printable || prefix.len() > MAX_NAME_BYTES || prefix.starts_with(' ') {
                let message =
                    "use a short ASCII text that starts with no space, such as `'Token '`";
                validator.error(format!("{at}.prefix"), message);
            }
        }
        (None, Some(cookie)) if source.prefix.is_none() => {
            // A cookie's name has the syntax of a header's (RFC 6265 §4.1.1).
            if StringFormat::HeaderName.check(cookie).is_err() || cookie.len() > MAX_NAME_BYTES {
                let message = format!(
                    "use a cookie name of at most {MAX_NAME_BYTES} letters, digits, `-`, `_` and `.`"
                );
                validator.error(format!("{at}.cookie"), message);
            }
        }
        _ => validator.error(
            at,
            "set either `header`, with an optional `prefix`, or `cookie`",
        ),
    }
}

fn check_issuer(issuer: &JwtIssuer, at: &str, validator: &mut ObjectValidator<'_>) {
    check_text(&issuer.issuer, &format!("{at}.issuer"), validator);
    for (at, audience) in items(at, "audiences", &issuer.audiences) {
        check_text(audience, &at, validator);
    }
    for (at, claim) in items(at, "audienceClaims", &issuer.audience_claims) {
        check_text(claim, &at, validator);
    }
    check_token_types(&issuer.token_types, at, validator);
    // Entra ID's discovery document for several tenants has the placeholder `{tenantid}`.
    if issuer.issuer.contains(['{', '*']) {
        let message =
            "`iss` is compared exactly, so this matches no token; list each issuer or tenant";
        validator.warning(format!("{at}.issuer"), message);
    }
    for (at, audience) in items(at, "audiences", &issuer.audiences) {
        if audience.contains('*') {
            validator.warning(
                at,
                "audiences are compared exactly, so `*` is no wildcard here",
            );
        }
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
                let (at, message) = (format!("{at}.jwks"), format!("`keys[{index}]` {reason}"));
                if reason == SECRET_KEY {
                    validator.error(at, message);
                } else {
                    validator.warning(at, format!("{message}, so it is skipped"));
                }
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

pub(super) fn check_exemptions(exempt: &[JwtExemption], validator: &mut ObjectValidator<'_>) {
    let mut has_negation = false;
    for (at, exemption) in items("spec", "exempt", exempt) {
        if is_default(exemption) {
            let message = "an empty entry would exempt every request; specify methods or paths, or use `paths: ['*']` to make tokens optional";
            validator.error(&at, message);
        }
        check_guarded_paths(&at, "notPaths", &exemption.not_paths, validator);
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
        check_claim_name(&item.claim, &format!("{at}.claim"), validator);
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
    check_claim_name(&claim.name, &format!("{at}.name"), validator);
    if claim.values.is_empty() && claim.not_values.is_empty() {
        let message = "a claim condition needs `values` or `notValues`; use `values: ['*']` to require the claim";
        validator.error(at, message);
    }
    let excluded = items(at, "notValues", &claim.not_values);
    for (at, value) in items(at, "values", &claim.values).chain(excluded) {
        check_text(value, &at, validator);
        if ClaimPattern::parse(value).is_none() {
            validator.error(at, "use one `*`, at the start or at the end");
        } else if SPACE_SEPARATED_CLAIMS.contains(&claim.name.as_str()) && value.contains(' ') {
            let message = "the claim is split at spaces, so this never matches; use one condition for each scope";
            validator.warning(at, message);
        }
    }
}

/// Checks the name of a claim, and warns about the syntax of other products.
pub(super) fn check_claim_name(name: &str, at: &str, validator: &mut ObjectValidator<'_>) {
    check_text(name, at, validator);
    let is_url = name.contains(['/', ':']);
    if name.starts_with(['$', '/']) || name.contains(['[', '*']) || name.trim() != name {
        let message = "this matches only a claim with exactly that name; write a nested claim as `realm_access.roles`";
        validator.warning(at, message);
    } else if !is_url && name.matches('.').count() > MAX_CLAIM_DOTS {
        let message =
            format!("a name with more than {MAX_CLAIM_DOTS} dots matches no nested claim");
        validator.warning(at, message);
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
        super::warn_about_pem(pem, "spec.jwt.caCertificates", validator);
        let mut roots = RootCertStore::empty();
        let mut certificates = CertificateDer::pem_slice_iter(pem.as_bytes());
        let are_valid = certificates.all(|parsed| parsed.is_ok_and(|der| roots.add(der).is_ok()));
        if !are_valid || roots.is_empty() {
            let message = "expected one or more certificates in PEM";
            validator.error("spec.jwt.caCertificates", message);
        }
    }
}

fn check_token_types(types: &[String], at: &str, validator: &mut ObjectValidator<'_>) {
    if types.len() > MAX_ITEMS {
        let message = format!("the list can have at most {MAX_ITEMS} entries; remove some");
        validator.error(format!("{at}.tokenTypes"), message);
    }
    // The characters of a type or a subtype (RFC 6838 §4.2).
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$&-^_.+".contains(&byte);
    let is_name = |name: &str| !name.is_empty() && name.bytes().all(is_allowed);
    for (at, name) in items(at, "tokenTypes", types) {
        if name.len() > MAX_TEXT_BYTES || !name.splitn(2, '/').all(is_name) {
            let message = "use a media type without wildcards or parameters, such as `at+jwt`";
            validator.error(at, message);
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
        let parsed = crate::manifest::read([("p.yaml", text.as_str())]);
        let problems = [parsed.problems, parsed.warnings].concat();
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
        let types = |list: &str| format!("{url}, tokenTypes: [{list}]");
        policy("", &types("at+jwt, Application/JWT"), "", "");
        policy("", &types("'application/*'"), "", "media type");
        policy("", &types("'jwt; a=b'"), "", "media type");
        let issuers = format!("issuers: [{{issuer: a, audiences: [b]{url}}}]");
        let selector = |labels: &str| format!("{issuers}, selector: {{matchLabels: {{{labels}}}}}");
        check("JWTPolicy", &selector("app: web"), "");
        check("JWTPolicy", &selector(""), "matches nothing");
        check("JWTPolicy", &issuers, "`selector` and `ports`");
        policy(
            "",
            url,
            ", selector: {matchLabels: {a: b}}",
            "either `targetRef`",
        );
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
        let open = ", exempt: [{notPaths: ['/admin/*']}]";
        policy("", url, open, "does not cover `/admin`");
        policy("", url, ", exempt: [{notPaths: [/admin, '/admin/*']}]", "");
        policy(
            "",
            url,
            ", exempt: [{notPaths: ['/users/{id}']}]",
            "use `/users/*`",
        );
        policy(
            "",
            url,
            ", exempt: [{notPaths: ['/users/:id/keys']}]",
            "use `/users/*`",
        );
        let source = |fields: &str| format!(", tokenSources: [{{{fields}}}]");
        policy("", url, &source("cookie: __Host-id"), "");
        policy("", url, &source("header: x-token, prefix: 'Token '"), "");
        policy("", url, &source("header: Cookie"), "cannot hold a token");
        policy("", url, &source("cookie: a, prefix: b"), "set either");
        policy("", url, &source("cookie: 'a=b'"), "cookie name");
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
        claim(", notValues: ['*a']", "");
        claim(", notValues: ['*a*']", "use one `*`");
        let named = |name: &str, value: &str, expected: &str| {
            let condition = format!("{{name: '{name}', values: ['{value}']}}");
            let spec = format!("rules: [{{from: [{{claims: [{condition}]}}]}}]");
            check("AuthorizationPolicy", &spec, expected);
        };
        named("realm_access.roles", "a b", "");
        named("https://a.b.c.d.e.f.example/roles", "a", "");
        named("request.auth.claims[groups]", "a", "write a nested claim");
        named("a.b.c.d.e.f.g", "a", "matches no nested claim");
        named("scp", "read write", "never matches");
        let settings = |fields: &str, expected: &str| {
            check("MeshSettings", &format!("jwt: {{{fields}}}"), expected);
        };
        settings("allowedUrls: ['https://a.example/*']", "");
        settings("allowedUrls: ['https://a.example*']", "other hosts");
        settings("caCertificates: text", "in PEM");
    }
}
