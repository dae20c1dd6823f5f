//! CORS filter (Fetch standard, "CORS protocol"), with the semantics of Gateway API and Envoy. No
//! IO.

use super::{FilterContext, FilterStop};
use crate::matcher::StringMatch;
use crate::serialize::readable;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Response};
use serde::Serialize;

/// A CORS policy. Fields hold header values, in which `*` echoes the requested value.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Cors {
    /// Allowed origins. One must match.
    pub origins: Vec<StringMatch>,
    /// Whether credentials such as cookies are allowed.
    pub credentials: bool,
    /// Allowed request methods.
    #[serde(serialize_with = "readable")]
    pub methods: Option<HeaderValue>,
    /// Allowed request headers.
    #[serde(serialize_with = "readable")]
    pub headers: Option<HeaderValue>,
    /// Response headers exposed to scripts.
    #[serde(serialize_with = "readable")]
    pub expose: Option<HeaderValue>,
    /// How long a browser may cache the preflight result, in seconds.
    #[serde(serialize_with = "readable")]
    pub max_age: Option<HeaderValue>,
}

/// Returns whether a request is a CORS preflight request.
pub(super) fn is_preflight(request: &Parts) -> bool {
    request.method == Method::OPTIONS
        && request.headers.contains_key(ORIGIN)
        && request.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD)
}

impl Cors {
    /// Responds to a preflight request, which never reaches the application. The response has no
    /// CORS headers if the origin is not allowed.
    pub(super) fn on_request(
        &self,
        request: &Parts,
        context: &mut FilterContext<'_>,
    ) -> Result<(), FilterStop> {
        let Some(origin) = request.headers.get(ORIGIN) else {
            return Ok(());
        };
        let is_allowed = |text| self.origins.iter().any(|matcher| matcher.matches(text));
        context.allowed_origin = origin
            .to_str()
            .is_ok_and(is_allowed)
            .then(|| origin.clone());
        if !is_preflight(request) {
            return Ok(());
        }
        let mut response = Response::new(());
        if context.allowed_origin.is_some() {
            self.allow_preflight(&request.headers, response.headers_mut());
        }
        Err(FilterStop::Respond(Box::new(response)))
    }

    fn allow_preflight(&self, request: &HeaderMap, response: &mut HeaderMap) {
        // With credentials, browsers treat `*` as a literal name.
        let echo = |configured: &Option<HeaderValue>, requested| match configured {
            Some(configured) if configured == "*" => request.get(requested).cloned(),
            configured => configured.clone(),
        };
        let methods = echo(&self.methods, ACCESS_CONTROL_REQUEST_METHOD);
        let headers = echo(&self.headers, ACCESS_CONTROL_REQUEST_HEADERS);
        response.extend(methods.map(|value| (ACCESS_CONTROL_ALLOW_METHODS, value)));
        response.extend(headers.map(|value| (ACCESS_CONTROL_ALLOW_HEADERS, value)));
        if let Some(age) = &self.max_age {
            response.insert(ACCESS_CONTROL_MAX_AGE, age.clone());
        }
    }

    /// Adds the CORS headers to the response to an allowed origin.
    pub(super) fn on_response(&self, headers: &mut HeaderMap, context: &FilterContext<'_>) {
        let Some(origin) = &context.allowed_origin else {
            return;
        };
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
        if self.credentials {
            let value = HeaderValue::from_static("true");
            headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, value);
        }
        if let Some(exposed) = &self.expose {
            headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, exposed.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use http::Request;

    fn cors(allow_all: bool) -> Cors {
        let value = |text| Some(HeaderValue::from_static(text));
        Cors {
            origins: vec![StringMatch::Exact("https://shop.example".into())],
            credentials: allow_all,
            methods: value(if allow_all { "*" } else { "PUT, DELETE" }),
            headers: value(if allow_all { "*" } else { "x-a" }),
            expose: value("x-b"),
            max_age: value("5"),
        }
    }

    /// Checks the CORS headers of the preflight response and of an ordinary response, if there are
    /// any.
    fn check(allow_all: bool, request: &str, expected: [Option<&str>; 2]) {
        let mut fields = request.split(' ');
        let mut builder = Request::builder().method(fields.next().unwrap());
        for header in fields {
            let (name, value) = header.split_once('=').unwrap();
            builder = builder.header(name, value);
        }
        let (parts, ()) = builder.body(()).unwrap().into_parts();
        let line = |headers: &HeaderMap| {
            let mut pairs: Vec<_> = headers
                .iter()
                .map(|(name, value)| {
                    let name = name.as_str().trim_start_matches("access-control-");
                    format!("{name}={}", value.to_str().unwrap())
                })
                .collect();
            pairs.sort();
            pairs.join("; ")
        };
        let cors = cors(allow_all);
        let mut context = FilterContext::default();
        let result = cors.on_request(&parts, &mut context);
        let respond = |mut headers| {
            cors.on_response(&mut headers, &context);
            line(&headers)
        };
        let preflight_line = result.err().map(|stop| match stop {
            FilterStop::Respond(response) => respond(response.headers().clone()),
            FilterStop::BadRequest => panic!("{request} is rejected"),
        });
        let response_line = Some(respond(HeaderMap::new())).filter(|line| !line.is_empty());
        assert_eq!(
            [preflight_line.as_deref(), response_line.as_deref()],
            expected,
            "{request}"
        );
    }

    #[test]
    fn only_allowed_origins_get_cors_headers() {
        let expected = "allow-origin=https://shop.example; expose-headers=x-b";
        check(
            false,
            "OPTIONS origin=https://shop.example access-control-request-method=PUT",
            [
                Some(
                    "allow-headers=x-a; allow-methods=PUT, DELETE; allow-origin=https://shop.example; expose-headers=x-b; max-age=5",
                ),
                Some(expected),
            ],
        );
        check(
            false,
            "GET origin=https://shop.example access-control-request-method=PUT",
            [None, Some(expected)],
        );
        check(
            false,
            "OPTIONS origin=https://shop.example",
            [None, Some(expected)],
        );
        check(
            false,
            "OPTIONS origin=https://evil.example access-control-request-method=PUT",
            [Some(""), None],
        );
        check(
            false,
            "OPTIONS access-control-request-method=PUT",
            [None, None],
        );
    }

    #[test]
    fn wildcard_echoes_the_requested_method_and_headers() {
        let expected =
            "allow-credentials=true; allow-origin=https://shop.example; expose-headers=x-b";
        check(
            true,
            "OPTIONS origin=https://shop.example access-control-request-method=PUT access-control-request-headers=x-c",
            [
                Some(
                    "allow-credentials=true; allow-headers=x-c; allow-methods=PUT; allow-origin=https://shop.example; expose-headers=x-b; max-age=5",
                ),
                Some(expected),
            ],
        );
        check(
            true,
            "OPTIONS origin=https://shop.example access-control-request-method=PUT",
            [
                Some(
                    "allow-credentials=true; allow-methods=PUT; allow-origin=https://shop.example; expose-headers=x-b; max-age=5",
                ),
                Some(expected),
            ],
        );
    }
}
