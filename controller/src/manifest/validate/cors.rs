//! `CORS` as a whole.

use super::Subject;
use crate::model::kinds::http_route::{
    Rule,
    cors::{ALL, Cors},
};

/// Browsers ask by this method whether they may send a request.
const ASKS: &str = "OPTIONS";

pub(super) fn check(cors: &Cors, rule: &Rule, at: &str, subject: &mut Subject<'_>) {
    for (field, list) in [
        ("allowOrigins", &cors.allow_origins),
        ("allowMethods", &cors.allow_methods),
        ("allowHeaders", &cors.allow_headers),
    ] {
        if list.len() > 1 && list.iter().any(|one| one == ALL) {
            let message =
                "`*` cannot be combined with other values; remove `*` or the other values";
            subject.error(format!("{at}.{field}"), message);
        }
    }
    if cors.allow_origins.is_empty() {
        let message = "no origins are allowed; set `allowOrigins`";
        subject.warning(at, message);
    }
    if cors.allow_credentials && cors.expose_headers.iter().any(|one| one == ALL) {
        let message = "with `allowCredentials`, browsers treat `*` as a literal header name; list the headers";
        subject.warning(format!("{at}.exposeHeaders"), message);
    }
    let mut methods = rule.matches.iter().map(|one| one.method.as_deref());
    if !rule.matches.is_empty() && methods.all(|method| method.is_some_and(|one| one != ASKS)) {
        let message = "this rule does not match OPTIONS, so it cannot respond to CORS preflight requests; remove `method` from the match";
        subject.warning(at, message);
    }
}
