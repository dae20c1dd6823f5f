//! Cross-field validation of the CORS filter.

use super::ObjectValidator;
use crate::model::kinds::http_route::{
    Rule,
    cors::{Cors, WILDCARD},
};

const PREFLIGHT_METHOD: &str = "OPTIONS";

pub(super) fn check(cors: &Cors, rule: &Rule, at: &str, validator: &mut ObjectValidator<'_>) {
    for (field, list) in [
        ("allowOrigins", &cors.allow_origins),
        ("allowMethods", &cors.allow_methods),
        ("allowHeaders", &cors.allow_headers),
    ] {
        if list.len() > 1 && list.iter().any(|item| item == WILDCARD) {
            let message =
                "`*` cannot be combined with other values; remove `*` or the other values";
            validator.error(format!("{at}.{field}"), message);
        }
    }
    if cors.allow_origins.is_empty() {
        let message = "no origins are allowed; set `allowOrigins`";
        validator.warning(at, message);
    }
    if cors.allow_credentials && cors.expose_headers.iter().any(|item| item == WILDCARD) {
        let message = "with `allowCredentials`, browsers treat `*` as a literal header name; list the headers";
        validator.warning(format!("{at}.exposeHeaders"), message);
    }
    let mut methods = rule.matches.iter().map(|item| item.method.as_deref());
    if !rule.matches.is_empty()
        && methods.all(|method| method.is_some_and(|item| item != PREFLIGHT_METHOD))
    {
        let message = "this rule does not match OPTIONS, so it cannot respond to CORS preflight requests; remove `method` from the match";
        validator.warning(at, message);
    }
}
