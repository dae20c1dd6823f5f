//! Config dump of routes.

use super::{backends, headers, seconds};
use crate::snapshot::{
    Cors, HeaderCondition, Mirror, PathMatch, PathRewrite, RedirectPath, RetryPolicy, Route,
    RouteAction, RouteMatch, Routes, StringMatch,
};
use http::HeaderValue;
use serde_json::{Value, json};

pub(super) fn routes(routes: &Routes) -> Value {
    routes.routes.iter().map(route).collect()
}

fn route(route: &Route) -> Value {
    json!({
        "name": *route.name,
        "match": matches(&route.matches),
        "action": action(&route.action),
        "requestHeaders": headers(&route.request_headers),
        "responseHeaders": headers(&route.response_headers),
        "cors": route.cors.as_deref().map(cors),
    })
}

fn matches(config: &RouteMatch) -> Value {
    let path = match &config.path {
        PathMatch::Exact(text) => json!({ "exact": text }),
        PathMatch::Prefix(text) => json!({ "prefix": text }),
        PathMatch::Segments(text) => json!({ "segments": text }),
        PathMatch::Regex(regex) => json!({ "regex": regex.as_str() }),
    };
    let header = |matcher: &crate::snapshot::HeaderMatch| {
        let test = match &matcher.condition {
            HeaderCondition::Present(present) => json!({ "present": present }),
            HeaderCondition::Value(test) => text_match(test),
        };
        json!({ "name": matcher.name.as_str(), "test": test })
    };
    let query = |matcher: &crate::snapshot::QueryMatch| json!({ "name": matcher.name, "test": text_match(&matcher.condition) });
    json!({
        "path": path,
        "method": config.method.as_ref().map(text_match),
        "headers": config.headers.iter().map(header).collect::<Vec<_>>(),
        "query": config.query.iter().map(query).collect::<Vec<_>>(),
    })
}

fn cors(config: &Cors) -> Value {
    let value = |value: &Option<HeaderValue>| {
        let bytes = value.as_ref().map(HeaderValue::as_bytes);
        bytes.map(|bytes| String::from_utf8_lossy(bytes).into_owned())
    };
    json!({
        "origins": config.origins.iter().map(text_match).collect::<Vec<_>>(),
        "credentials": config.credentials,
        "methods": value(&config.methods),
        "headers": value(&config.headers),
        "expose": value(&config.expose),
        "maxAge": value(&config.max_age),
    })
}

fn text_match(test: &StringMatch) -> Value {
    match test {
        StringMatch::Exact(text) => json!({ "exact": text }),
        StringMatch::Regex(regex) => json!({ "regex": regex.as_str() }),
    }
}

fn action(action: &RouteAction) -> Value {
    match action {
        RouteAction::Forward(forward) => {
            let rewrite = forward.rewrite.as_ref().map(|rewrite| match rewrite {
                PathRewrite::Prefix(prefix) => json!({ "prefix": prefix }),
                PathRewrite::Regex(regex, replacement) => {
                    json!({ "regex": regex.as_str(), "with": replacement })
                }
            });
            let host = forward.host.as_ref();
            json!({ "forward": {
                "backends": backends(&forward.backends),
                "timeout": forward.timeout.map(seconds),
                "rewrite": rewrite,
                "host": host.map(|host| String::from_utf8_lossy(host.as_bytes())),
                "retry": retry(&forward.retry),
                "mirrors": forward.mirrors.iter().map(mirror).collect::<Vec<_>>(),
            } })
        }
        RouteAction::Redirect(redirect) => {
            let path = redirect.path.as_ref().map(|path| match path {
                RedirectPath::Full(path) => json!({ "whole": path }),
                RedirectPath::Prefix(path) => json!({ "prefix": path }),
            });
            json!({ "redirect": {
                "status": redirect.status.as_u16(),
                "scheme": redirect.scheme,
                "host": redirect.host,
                "port": redirect.port,
                "path": path,
            } })
        }
        RouteAction::Respond(response) => {
            json!({ "respond": { "status": response.status.as_u16() } })
        }
    }
}

fn mirror(mirror: &Mirror) -> Value {
    json!({ "cluster": *mirror.cluster, "perMillion": mirror.per_million })
}

fn retry(policy: &RetryPolicy) -> Value {
    let on = &policy.on;
    let flags = [
        ("5xx", on.server_error),
        ("gateway-error", on.gateway_error),
        ("connect-failure", on.connect_failure),
        ("reset", on.reset),
        ("refused-stream", on.refused_stream),
        ("retriable-status-codes", on.retriable_status_codes),
        ("cancelled", on.cancelled),
        ("deadline-exceeded", on.deadline_exceeded),
        ("resource-exhausted", on.resource_exhausted),
        ("unavailable", on.unavailable),
        ("internal", on.internal),
    ];
    let on: Vec<_> = flags
        .iter()
        .filter(|flag| flag.1)
        .map(|flag| flag.0)
        .collect();
    json!({
        "on": on,
        "safeOnly": policy.safe_only,
        "statuses": policy.statuses.iter().map(|status| status.as_u16()).collect::<Vec<_>>(),
        "limit": policy.max_retries,
        "perTryTimeout": policy.per_try_timeout.map(seconds),
        "backoffBase": seconds(policy.backoff_base),
        "backoffMax": seconds(policy.backoff_max),
    })
}
