//! `enable-cors` and its options, with ingress-nginx's defaults.

use serde_json::{Value, json};

use crate::ingress::annotations::Annotations;

const METHODS: &str = "GET,PUT,POST,DELETE,PATCH,OPTIONS";
const HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,\
                       Content-Type,Range,Authorization";
const MAX_AGE_SECONDS: u32 = 1_728_000;

/// Returns the `cors` of a filter.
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
        let host = origin
            .strip_prefix("https://")
            .or(origin.strip_prefix("http://"));
        let is_valid = *origin == "*" || host.is_some_and(|host| !host.contains(['/', '$']));
        if !is_valid {
            let message = format!("`{origin}` is skipped; write an origin as https://shop.example");
            reader.findings.differ("cors-allow-origin", message);
        }
        is_valid
    });
    // Browsers reject credentials with nginx's literal `*`. Maille would echo the origin instead,
    // and so let every site read a user's data.
    let has_credentials = reader.flag("cors-allow-credentials").unwrap_or(true) && origins != ["*"];
    let max_age = reader.number("cors-max-age").unwrap_or(MAX_AGE_SECONDS);
    let methods: Vec<String> = methods.iter().map(|it| it.to_ascii_uppercase()).collect();
    let mut cors = json!({
        "allowOrigins": origins, "allowMethods": methods, "allowHeaders": headers,
        "allowCredentials": has_credentials, "maxAge": max_age.max(1),
    });
    if !exposed.is_empty() {
        cors["exposeHeaders"] = json!(exposed);
    }
    Some(cors)
}
