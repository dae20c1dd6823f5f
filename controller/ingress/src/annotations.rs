//! The reader of ingress-nginx's annotations, and the verdicts on those that nothing has read.

use std::collections::BTreeMap;

use super::findings::Findings;
use super::source::Source;

pub(super) const PREFIX: &str = "nginx.ingress.kubernetes.io/";

/// The older and the newer name of the allow-list.
pub(super) const ALLOW_LISTS: [&str; 2] = ["whitelist-source-range", "allowlist-source-range"];

/// Parts of the names of annotations that may restrict access, in any ingress controller.
const RESTRICTING: [&str; 22] = [
    "auth",
    "snippet",
    "whitelist",
    "allowlist",
    "denylist",
    "blacklist",
    "-list",
    "source-range",
    "cidr",
    "block-",
    "satisfy",
    "security",
    "owasp",
    "waf",
    "protect",
    "jwt",
    "oidc",
    "policies",
    "middleware",
    "plugins",
    "lua",
    "client-crt",
];
/// Parts of the annotation prefixes of ingress controllers.
const CONTROLLERS: [&str; 6] = ["ingress", "nginx", "haproxy", "kong", "traefik", "contour"];

/// The prefix that ingress-nginx had until 2017, and ignores since.
const OLD_PREFIX: &str = "ingress.kubernetes.io";
/// Words in the usual class names of other ingress controllers.
const OTHER_CLASSES: [&str; 12] = [
    "alb",
    "apisix",
    "azure",
    "cilium",
    "cloudflare",
    "contour",
    "gce",
    "haproxy",
    "istio",
    "kong",
    "tailscale",
    "traefik",
];

/// Annotations that tune nginx, or that matter only together with another. A final `*` matches
/// any rest of the name.
const WITHOUT_EFFECT: [&str; 27] = [
    "affinity-mode",
    "auth-cache-*",
    "auth-keepalive*",
    "auth-realm",
    "auth-tls-verify-depth",
    "canary-*",
    "client-body-buffer-size",
    "connection-proxy-header",
    "cors-*",
    "disable-proxy-intercept-errors",
    "enable-*-log",
    "enable-open*",
    "http2-push-preload",
    "limit-burst-multiplier",
    "opentelemetry-*",
    "opentracing-*",
    "preserve-trailing-slash",
    "proxy-buffer*",
    "proxy-busy-buffers-size",
    "proxy-http-version",
    "proxy-max-temp-file-size",
    "proxy-next-upstream-timeout",
    "proxy-request-buffering",
    "proxy-ssl-verify-depth",
    "service-upstream",
    "session-cookie-*",
    "use-port-in-redirects",
];

/// Annotations without which a site still works, each with the consequence.
const DIFFERENCES: [(&str, &str); 19] = [
    (
        "affinity-canary-behavior",
        "a session does not keep its client at a canary",
    ),
    ("proxy-ssl-ciphers", "the gateway's own ciphers apply"),
    ("proxy-ssl-protocols", "the gateway offers TLS 1.2 and 1.3"),
    ("relative-redirects", "the gateway's redirects are absolute"),
    (
        "session-cookie-samesite",
        "the cookie has the gateway's own attributes",
    ),
    (
        "session-cookie-conditional-samesite-none",
        "the cookie has the gateway's own attributes",
    ),
    (
        "session-cookie-domain",
        "the cookie is for its own host only",
    ),
    ("session-cookie-path", "the cookie has `Path=/`"),
    (
        "session-cookie-secure",
        "the cookie is `Secure` only over HTTPS",
    ),
    (
        "auth-always-set-cookie",
        "the authorizer's cookies may not reach the client",
    ),
    (
        "auth-tls-error-page",
        "a client without a valid certificate fails the TLS handshake",
    ),
    ("limit-rate*", "the bandwidth is not limited"),
    (
        "global-rate-limit*",
        "not enforced; use a RateLimitPolicy with `scope: Mesh`",
    ),
    (
        "mirror-*",
        "a mirror gets the original request, with its body",
    ),
    ("proxy-cookie-*", "the backend's cookies are not rewritten"),
    (
        "proxy-redirect-*",
        "the backend's redirects are not rewritten",
    ),
    (
        "ssl-ciphers",
        "the gateway's own ciphers apply, all of which are AEAD with forward secrecy",
    ),
    (
        "ssl-prefer-server-ciphers",
        "the gateway's own order of ciphers applies",
    ),
    (
        "upstream-hash-by-subset*",
        "a key is hashed to one endpoint instead of a subset",
    ),
];

/// Annotations that need more than the general advice when they are refused.
const REFUSALS: [(&str, &str); 5] = [
    (
        "*-snippet",
        "nginx configuration cannot be translated; write an HTTPRoute with filters and policies",
    ),
    (
        "auth-tls-match-cn",
        "not supported; use an HTTPRoute with an AuthorizationPolicy that has `clientCertificate`",
    ),
    (
        "proxy-ssl-secret",
        "not supported; write a BackendTLSPolicy, and remove the `proxy-ssl-*` annotations",
    ),
    (
        "limit-whitelist",
        "a rate limit cannot exempt clients; remove the annotation",
    ),
    (
        "limit-allowlist",
        "a rate limit cannot exempt clients; remove the annotation",
    ),
];

fn matches(pattern: &str, name: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => name.starts_with(start) && name.ends_with(end),
        None => pattern == name,
    }
}

/// Returns whether an annotation of an ingress controller may restrict access.
pub(super) fn may_restrict(key: &str) -> bool {
    let key = key.to_ascii_lowercase();
    key.split_once('/').is_some_and(|(prefix, name)| {
        CONTROLLERS.iter().any(|part| prefix.contains(part))
            && RESTRICTING.iter().any(|part| name.contains(part))
    })
}

/// The unread annotations of an Ingress and of its class, without their prefix.
pub(super) struct Annotations<'a> {
    unread: BTreeMap<&'a str, &'a str>,
    pub(super) findings: &'a mut Findings,
}

impl<'a> Annotations<'a> {
    pub(super) fn new(source: &'a Source, findings: &'a mut Findings) -> Self {
        let mut unread = BTreeMap::new();
        let class = source.class_name.as_deref().unwrap_or_default();
        let is_for_nginx =
            class.contains("nginx") || source.annotations.keys().any(|it| it.starts_with(PREFIX));
        // Either spelling of the Ingress's allow-list replaces the class's.
        let is_allow_list = |key: &str| {
            ALLOW_LISTS
                .iter()
                .any(|it| key.strip_prefix(PREFIX) == Some(it))
        };
        let has_allow_list = source.annotations.keys().any(|key| is_allow_list(key));
        let defaults = source.class_annotations.iter().flatten();
        let defaults = defaults.filter(|(key, _)| !(has_allow_list && is_allow_list(key)));
        for (key, value) in defaults.chain(&source.annotations) {
            let prefix = key.split_once('/').map_or("", |(prefix, _)| prefix);
            if let Some(name) = key.strip_prefix(PREFIX) {
                unread.insert(name, value.as_str());
            } else if may_restrict(key) {
                let message = "this annotation of another ingress controller may restrict access; \
                               replace it with ingress-nginx's, or remove it";
                findings.refuse(key, message);
            } else if CONTROLLERS.iter().any(|part| prefix.contains(part))
                && !prefix.starts_with("ingressclass.")
            {
                if is_for_nginx || prefix.contains("nginx") || prefix == OLD_PREFIX {
                    findings.note(key, "has no effect, as in ingress-nginx");
                } else {
                    findings.differ(
                        key,
                        "belongs to another ingress controller, and has no effect",
                    );
                }
            }
        }
        let mut words = class.split(|it: char| !it.is_ascii_alphanumeric());
        if !class.contains("nginx") && words.any(|it| OTHER_CLASSES.contains(&it)) {
            let message = format!(
                "`{class}` is the class of another ingress controller, but paths, redirects and \
                 limits are those of ingress-nginx"
            );
            findings.differ("ingressClassName", message);
        }
        Self { unread, findings }
    }

    pub(super) fn text(&mut self, name: &str) -> Option<&'a str> {
        self.unread.remove(name)
    }

    /// Returns a value, and leaves it unread.
    pub(super) fn peek(&self, name: &str) -> Option<&'a str> {
        self.unread.get(name).copied()
    }

    /// Reads a comma-separated list.
    pub(super) fn list(&mut self, name: &str) -> Option<Vec<&'a str>> {
        let items = self.text(name)?.split(',').map(str::trim);
        Some(items.filter(|item| !item.is_empty()).collect())
    }

    /// Reads a value with `parse`, whose error refuses the Ingress.
    pub(super) fn strict<T>(
        &mut self,
        name: &str,
        parse: impl FnOnce(&'a str) -> Result<T, String>,
    ) -> Option<T> {
        let parsed = parse(self.text(name)?);
        parsed
            .map_err(|error| self.findings.refuse(name, error))
            .ok()
    }

    /// Reads a value with `parse`. An invalid one is skipped, as in ingress-nginx.
    pub(super) fn lenient<T>(
        &mut self,
        name: &str,
        expected: &str,
        parse: impl FnOnce(&'a str) -> Option<T>,
    ) -> Option<T> {
        let text = self.text(name)?;
        let parsed = parse(text);
        if parsed.is_none() {
            let message = format!("`{text}` is not {expected}, so the default applies");
            self.findings.differ(name, message);
        }
        parsed
    }

    pub(super) fn number(&mut self, name: &str) -> Option<u32> {
        self.lenient(name, "a whole number", |text| text.parse().ok())
    }

    /// Reads a boolean in the spellings of Go's `ParseBool`.
    pub(super) fn flag(&mut self, name: &str) -> Option<bool> {
        self.lenient(name, "`true` or `false`", |text| match text {
            "true" | "True" | "TRUE" | "t" | "T" | "1" => Some(true),
            "false" | "False" | "FALSE" | "f" | "F" | "0" => Some(false),
            _ => None,
        })
    }

    /// Discards the annotations whose names start with `prefix`.
    pub(super) fn discard(&mut self, prefix: &str) {
        self.unread.retain(|name, _| !name.starts_with(prefix));
    }

    /// Reports the annotations that nothing has read.
    pub(super) fn finish(self) {
        for (name, value) in self.unread {
            let find = |table: &[(&str, &'static str)]| {
                let found = table.iter().find(|(pattern, _)| matches(pattern, name));
                found.map(|(_, message)| *message)
            };
            let is_off = (name.starts_with("enable-") && value == "false")
                || (name.starts_with("proxy-") && value == "off");
            if let Some(message) = find(&REFUSALS) {
                self.findings.refuse(name, message);
            } else if let Some(message) = find(&DIFFERENCES).filter(|_| !is_off) {
                self.findings.differ(name, message);
            } else if is_off || WITHOUT_EFFECT.iter().any(|pattern| matches(pattern, name)) {
                self.findings.note(name, "has no effect");
            } else if may_restrict(&format!("{PREFIX}{name}")) {
                let message = "may restrict access, but is not supported, or lacks the annotation \
                               that it belongs to; replace it with a policy";
                self.findings.refuse(name, message);
            } else {
                let message = "has no effect, because it is unknown; check its spelling";
                self.findings.note(name, message);
            }
        }
    }
}
