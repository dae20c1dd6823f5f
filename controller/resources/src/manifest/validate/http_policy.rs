//! Cross-field validation of `HTTPPolicy`.

use regex::Regex;
use xds_api::auth::{OriginalUrl, expand_url};
use xds_api::re2;

use super::session::check_single_session;
use super::{ObjectValidator, items, regexes};
use crate::kinds::HttpPolicySpec;
use crate::kinds::http_policy::{CorsHeaders, FixedResponse, RegexRewrite};
use crate::{AnyObject, Kind};

/// The longest substitution. Each of its groups can repeat the request's path.
const MAX_SUBSTITUTION_BYTES: usize = 1024;
/// Every match of the target has its own copy in a gateway's config.
const MAX_BODY_BYTES: usize = 4096;

pub(super) fn check(
    object: &AnyObject,
    spec: &HttpPolicySpec,
    validator: &mut ObjectValidator<'_>,
) {
    let target = spec.target_ref.object_kind();
    if target == Kind::Service {
        let message =
            "only gateways apply an HTTPPolicy; set `kind` to Gateway, HTTPRoute or GRPCRoute";
        return validator.error("spec.targetRef", message);
    }
    spec.target_ref.validate(validator);
    let empty = HttpPolicySpec {
        target_ref: spec.target_ref.clone(),
        ..HttpPolicySpec::default()
    };
    if *spec == empty {
        validator.warning(
            "spec",
            "this policy sets nothing; add a field, or delete it",
        );
    }
    if let Some(rewrite) = &spec.rewrite {
        if target != Kind::HttpRoute {
            let message = "a rewrite belongs to a route; target an HTTPRoute";
            validator.error("spec.rewrite", message);
        }
        regexes::check(object, validator);
        if let Some(message) = substitution_error(rewrite) {
            validator.error("spec.rewrite.substitution", message);
        }
        let pattern = rewrite.pattern.as_deref().unwrap_or_default();
        if !pattern.is_ascii() || pattern.contains(' ') || pattern.contains(r"\?") {
            let message = "the pattern sees the percent-encoded path without the query, which has no spaces, no `?` and only ASCII";
            validator.warning("spec.rewrite.pattern", message);
        }
    }
    check_route_fields(spec, validator);
    if let Some(cors) = &spec.cors {
        check_origins(cors, validator);
    }
    if let Some(compression) = &spec.compression {
        for (at, name) in items(
            "spec.compression",
            "contentTypes",
            &compression.content_types,
        ) {
            if name.contains(';') || !(name.contains('/') || name == "*") {
                let message = format!(
                    "`{name}` is not a media type without parameters; write it as `text/html` or `text/*`"
                );
                validator.error(at, message);
            }
        }
    }
    if let Some(pages) = &spec.error_pages
        && pages.statuses.is_empty() != pages.backend_ref.is_none()
    {
        let message =
            "set both `statuses` and `backendRef`, or only `statuses: []` to turn error pages off";
        validator.error("spec.errorPages", message);
    }
}

fn check_route_fields(spec: &HttpPolicySpec, validator: &mut ObjectValidator<'_>) {
    let is_route = spec.target_ref.object_kind() == Kind::HttpRoute;
    let is_rule = is_route && spec.target_ref.section_name.is_some();
    let rule = "a rule of an HTTPRoute, with `sectionName`";
    for (field, is_misplaced, target) in [
        (
            "response",
            spec.response.is_some() && !is_route,
            "an HTTPRoute",
        ),
        (
            "compatibility",
            spec.compatibility.is_some() && !is_route,
            "an HTTPRoute",
        ),
        ("retry", spec.retry.is_some() && !is_rule, rule),
        (
            "sessionPersistence",
            spec.session_persistence.is_some() && !is_rule,
            rule,
        ),
    ] {
        if is_misplaced {
            let message = format!("this field does not suit the target; target {target}");
            validator.error(format!("spec.{field}"), message);
        }
    }
    if let Some(session) = &spec.session_persistence {
        check_single_session(session, "spec.sessionPersistence", validator);
    }
    if let Some((field, message)) = spec.response.as_ref().and_then(response_error) {
        validator.error(format!("spec.response.{field}"), message);
    }
}

fn response_error(response: &FixedResponse) -> Option<(&'static str, String)> {
    let body = response.body.as_deref().unwrap_or_default();
    if body.len() > MAX_BODY_BYTES {
        return Some((
            "body",
            format!("the body has more than {MAX_BODY_BYTES} bytes; serve it from a Service"),
        ));
    }
    if !body.is_empty() && matches!(response.status, 204 | 205 | 304) {
        return Some((
            "body",
            "this status has no content; remove the body".to_owned(),
        ));
    }
    let is_redirect = matches!(response.status, 301..=303 | 307 | 308);
    let message = match &response.location {
        None if is_redirect => "a redirect needs a URL".to_owned(),
        None => return None,
        Some(_) if !is_redirect => {
            "a redirect needs the status 301, 302, 303, 307 or 308".to_owned()
        }
        Some(url) => location_error(url)?,
    };
    Some(("location", message))
}

fn location_error(url: &str) -> Option<String> {
    let starts = ["https://", "http://", "$scheme://", "${scheme}://"];
    if url.len() > MAX_SUBSTITUTION_BYTES
        || !url.bytes().all(|it| it.is_ascii_graphic())
        || !starts.iter().any(|start| url.starts_with(start))
    {
        return Some(format!(
            "use a URL such as `https://$host/new`, without spaces, and of at most {MAX_SUBSTITUTION_BYTES} bytes"
        ));
    }
    let other = |name: &str| {
        let is_group = matches!(name.as_bytes(), [b'1'..=b'9']);
        (is_group || matches!(name, "uri" | "is_args" | "args")).then_some("")
    };
    let error = expand_url(url, OriginalUrl::default(), other).err()?;
    Some(format!("{error}, or $uri, $is_args, $args or a group"))
}

fn check_origins(cors: &CorsHeaders, validator: &mut ObjectValidator<'_>) {
    let is_origin = |text: &str| {
        text.split_once("://").is_some_and(|(_, authority)| {
            let host = authority.strip_prefix("*.").unwrap_or(authority);
            !host.is_empty() && !host.contains(['*', '/', ' '])
        })
    };
    for (at, origin) in items("spec.cors", "allowOrigins", &cors.allow_origins) {
        if cors.allow_origins != ["*"] && origin != "null" && !is_origin(origin) {
            let message = "write an origin as `https://shop.example` or `https://*.shop.example`, or list only `*`";
            validator.error(at, message);
        }
    }
}

fn substitution_error(rewrite: &RegexRewrite) -> Option<String> {
    let text = &rewrite.substitution;
    if !text.starts_with(['/', '$']) {
        return Some("the substitution is a path; start it with `/` or a group".to_owned());
    }
    if text.len() > MAX_SUBSTITUTION_BYTES {
        return Some(format!(
            "the substitution has more than {MAX_SUBSTITUTION_BYTES} bytes; shorten it"
        ));
    }
    let is_invalid = |it: &char| !it.is_ascii_graphic() || "\"#<>\\`".contains(*it);
    if let Some(invalid) = text.chars().find(is_invalid) {
        return Some(format!(
            "a URL cannot contain {invalid:?}; percent-encode it"
        ));
    }
    let path = text.split('?').next().unwrap_or_default();
    if path.split('/').any(|segment| matches!(segment, "." | "..")) {
        return Some("a path with a `.` or `..` segment gets 400; remove the segment".to_owned());
    }
    let Some(groups) = rewrite.groups().collect::<Option<Vec<_>>>() else {
        return Some(
            "`$` must precede a group from 1 to 9; write a literal one as `%24`".to_owned(),
        );
    };
    // `regexes::check` reports an invalid pattern.
    let pattern = Regex::new(&re2::translate(rewrite.pattern.as_ref()?)).ok()?;
    let missing = groups
        .into_iter()
        .find(|it| *it >= pattern.captures_len())?;
    Some(format!(
        "the pattern has no group {missing}; put the part to keep in parentheses"
    ))
}

#[cfg(test)]
mod tests {
    use crate::manifest::read;

    #[test]
    fn settings_that_cannot_work_are_rejected() {
        let check = |kind: &str, fields: &str, expected: &str| {
            let text = format!(
                "apiVersion: maille.dev/v1alpha1\nkind: HTTPPolicy\nmetadata: {{name: p}}\nspec: {{targetRef: {{name: web, kind: {kind}}}, {fields}}}\n"
            );
            let problems = read([("p.yaml", text.as_str())]).problems;
            let found = format!("{problems:?}");
            assert_eq!(problems.is_empty(), expected.is_empty(), "{text}{found}");
            assert!(found.contains(expected), "{text}{found}");
        };
        check("Gateway", "compression: {}, maxRequestBodyBytes: 0", "");
        check("Service", "realIP: true", "only gateways");
        check("TCPRoute", "realIP: true", "applies to requests");
        check(
            "Gateway",
            "rewrite: {substitution: /}",
            "target an HTTPRoute",
        );
        check(
            "Gateway",
            "compression: {contentTypes: [html]}",
            "media type",
        );
        check("Gateway", "errorPages: {statuses: []}", "");
        check("Gateway", "errorPages: {statuses: [404]}", "set both");
        check("Gateway", "errorPages: {statuses: [200]}", "400");
        let rewrite = |pattern: &str, substitution: &str, expected: &str| {
            let fields =
                format!("rewrite: {{pattern: '{pattern}', substitution: '{substitution}'}}");
            check("HTTPRoute", &fields, expected);
        };
        rewrite("^/a(/|$)(.*)", "/$2?from=a", "");
        rewrite("^/a(.*)", "/$2", "no group 2");
        rewrite("^/a(", "/", "not a valid regular expression");
        rewrite("^/a", "/$host", "from 1 to 9");
        rewrite("^/a", "https://b.example/", "start it with");
        rewrite("^/a", "/a b", "percent-encode");
    }
}
