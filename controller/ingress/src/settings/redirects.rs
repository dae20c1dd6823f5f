//! The annotations that redirect requests, and HSTS.

use serde_json::{Value, json};

use crate::annotations::Annotations;
use crate::response::FixedResponse;
use crate::syntax::Url;

/// ingress-nginx's default: one year.
const HSTS_SECONDS: u32 = 31_536_000;

#[derive(Debug)]
pub(crate) struct Redirects {
    /// Whether HTTP is redirected to HTTPS if the host has a certificate.
    with_tls: bool,
    /// Whether HTTP is redirected to HTTPS if the host has none.
    pub(crate) without_tls: bool,
    /// The redirect for all paths.
    pub(crate) all: Option<FixedResponse>,
    /// The redirect for `/`.
    pub(crate) root: Option<FixedResponse>,
    /// Whether the host with or without `www.` redirects to the Ingress's.
    pub(crate) from_www: bool,
    /// The `Strict-Transport-Security` of a host with a certificate.
    pub(crate) hsts: Option<String>,
}

impl Redirects {
    pub(super) fn read(reader: &mut Annotations<'_>) -> Self {
        let is_forced = reader.flag("force-ssl-redirect").unwrap_or(false);
        let mut read = |name: &str, default: u32| {
            let is_valid = |code: &u32| matches!(code, 301..=303 | 307 | 308);
            let parse = |text: &str| text.parse().ok().filter(is_valid);
            let code = reader.lenient(&format!("{name}-code"), "301, 302, 303, 307 or 308", parse);
            let code = code.unwrap_or(default);
            reader.strict(name, |url| {
                if !url.starts_with('/') {
                    Url::parse(url)?;
                }
                Ok(redirect(url, code, to_filter(url, code)))
            })
        };
        let permanent = read("permanent-redirect", 301);
        let temporary = read("temporal-redirect", 302);
        let is_path = |text: &&str| text.starts_with('/') && *text != "/";
        let root = reader.lenient("app-root", "a path below `/`", |it| {
            Some(it).filter(is_path)
        });
        let root = root.map(|path| {
            let filter = json!({"statusCode": 302, "path": full_path(path)});
            let url = format!("$scheme://$http_host{path}");
            redirect(&url, 302, Some(filter)).standalone()
        });
        Self {
            with_tls: reader.flag("ssl-redirect").unwrap_or(true) || is_forced,
            without_tls: is_forced,
            all: temporary.or(permanent),
            root,
            from_www: reader.flag("from-to-www-redirect").unwrap_or(false),
            hsts: hsts(reader),
        }
    }

    /// Returns whether HTTP is redirected to HTTPS on a host.
    pub(crate) const fn requires_https(&self, has_tls: bool) -> bool {
        if has_tls {
            self.with_tls
        } else {
            self.without_tls
        }
    }
}

fn full_path(path: &str) -> Value {
    json!({"type": "ReplaceFullPath", "replaceFullPath": path})
}

/// Returns a redirect to `url`. A filter keeps the request's query and has no fragment, so it is
/// omitted for a URL with either.
fn redirect(url: &str, code: u32, filter: Option<Value>) -> FixedResponse {
    FixedResponse {
        redirect: filter.filter(|_| !url.contains(['#', '?'])),
        ..FixedResponse::to_url(code, url)
    }
}

/// Returns the `requestRedirect` for a URL, unless it needs a fragment or a variable.
fn to_filter(text: &str, code: u32) -> Option<Value> {
    let mut redirect = json!({"statusCode": code});
    let mut rest = text.to_owned();
    if !text.starts_with('/') {
        let url = Url::parse(text).ok()?;
        let parts = [
            ("scheme", json!(url.scheme)),
            ("hostname", json!(url.host)),
            ("port", json!(url.port)),
        ];
        for (field, value) in parts.into_iter().filter(|(_, value)| !value.is_null()) {
            redirect[field] = value;
        }
        rest = url.rest;
    }
    if matches!(rest.as_str(), "$request_uri" | "/$request_uri" | "$uri") {
        return Some(redirect);
    }
    if rest.contains(['$', '#']) {
        return None;
    }
    redirect["path"] = full_path(&format!("/{}", rest.strip_prefix('/').unwrap_or(&rest)));
    Some(redirect)
}

/// Reads the settings that ingress-nginx has in its ConfigMap.
fn hsts(reader: &mut Annotations<'_>) -> Option<String> {
    let mut value = format!(
        "max-age={}",
        reader.number("hsts-max-age").unwrap_or(HSTS_SECONDS)
    );
    if reader.flag("hsts-include-subdomains").unwrap_or(true) {
        value += "; includeSubDomains";
    }
    if reader.flag("hsts-preload").unwrap_or(false) {
        value += "; preload";
    }
    reader.flag("hsts").unwrap_or(true).then_some(value)
}
