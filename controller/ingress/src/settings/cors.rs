//! `enable-cors` and its options, with ingress-nginx's defaults.

use serde_json::{Value, json};

use crate::annotations::Annotations;
use crate::syntax::is_host_pattern;

const METHODS: &str = "GET,PUT,POST,DELETE,PATCH,OPTIONS";
const HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,\
                       Content-Type,Range,Authorization";
const MAX_AGE_SECONDS: u32 = 1_728_000;

/// Returns the `cors` of an `HTTPPolicy`.
pub(super) fn read(reader: &mut Annotations<'_>) -> Option<Value> {
    reader
        .flag("enable-cors")
        .filter(|is_enabled| *is_enabled)?;
    let mut list = |name: &str, default: &'static str| {
        let items = reader.list(name);
        let mut items = items.unwrap_or_else(|| default.split_terminator(',').collect());
        if items.contains(&"*") {
            items = vec!["*"];
        }
        items
    };
    let mut origins = list("cors-allow-origin", "*");
    let methods = list("cors-allow-methods", METHODS);
    let headers = list("cors-allow-headers", HEADERS);
    let exposed = list("cors-expose-headers", "");
    origins.retain(|origin| {
        let is_valid = *origin == "*" || is_origin(origin);
        if !is_valid {
            let message = format!("`{origin}` is skipped; write an origin as https://shop.example");
            reader.findings.differ("cors-allow-origin", message);
        }
        is_valid
    });
    let has_credentials = reader.flag("cors-allow-credentials").unwrap_or(true);
    let max_age = reader.number("cors-max-age").unwrap_or(MAX_AGE_SECONDS);
    let methods: Vec<String> = methods.iter().map(|it| it.to_ascii_uppercase()).collect();
    let mut cors = json!({
        "allowOrigins": origins, "allowMethods": methods, "allowHeaders": headers,
        "allowCredentials": has_credentials, "maxAge": max_age.max(1),
    });
    if !exposed.is_empty() {
        cors["exposeHeaders"] = json!(exposed);
    }
    (!origins.is_empty()).then_some(cors)
}

fn is_origin(text: &str) -> bool {
    let Some((scheme, authority)) = text.split_once("://") else {
        return text == "null";
    };
    let (host, port) = authority.split_once(':').unwrap_or((authority, "80"));
    scheme.bytes().all(|it| it.is_ascii_lowercase())
        && is_host_pattern(&host.to_ascii_lowercase())
        && port.parse::<u16>().is_ok()
}
