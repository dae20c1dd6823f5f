//! CORS filter (Fetch standard, "CORS protocol"), with the semantics of Gateway API and Envoy. No
//! IO.

use super::body::Body;
use crate::snapshot::Cors;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN,
};
use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response};

/// A cross-origin request from an allowed origin.
#[derive(Debug)]
pub struct CorsRequest<'a> {
    cors: &'a Cors,
    origin: HeaderValue,
}

impl<'a> CorsRequest<'a> {
    /// Returns `None` if the route has no CORS filter, or `Origin` is missing or not allowed.
    pub fn from_headers(cors: Option<&'a Cors>, headers: &HeaderMap) -> Option<Self> {
        let (cors, origin) = (cors?, headers.get(ORIGIN)?);
        let text = origin.to_str().ok()?;
        let allowed = cors.origins.iter().any(|matcher| matcher.matches(text));
        allowed.then(|| Self {
            cors,
            origin: origin.clone(),
        })
    }

    /// Adds the CORS headers to a response.
    pub fn add_headers(&self, headers: &mut HeaderMap) {
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, self.origin.clone());
        if self.cors.credentials {
            let value = HeaderValue::from_static("true");
            headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, value);
        }
        if let Some(exposed) = &self.cors.expose {
            headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, exposed.clone());
        }
    }
}

/// Responds to a preflight request, which never reaches the application. The response has no CORS
/// headers if the origin is not allowed.
pub fn preflight(cors: Option<&Cors>, request: &Parts) -> Option<Response<Body>> {
    let (cors, request_headers) = (cors?, &request.headers);
    let is_preflight = request.method == Method::OPTIONS
        && request_headers.contains_key(ORIGIN)
        && request_headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD);
    if !is_preflight {
        return None;
    }
    let mut response = Response::new(Body::empty());
    if CorsRequest::from_headers(Some(cors), request_headers).is_some() {
        let headers = response.headers_mut();
        let mut allow =
            |name: HeaderName, configured: &Option<HeaderValue>, requested: HeaderName| {
                // With credentials, browsers treat `*` as a literal name.
                let value = match configured {
                    Some(configured) if configured == "*" => request_headers.get(requested),
                    configured => configured.as_ref(),
                };
                if let Some(value) = value {
                    headers.insert(name, value.clone());
                }
            };
        allow(
            ACCESS_CONTROL_ALLOW_METHODS,
            &cors.methods,
            ACCESS_CONTROL_REQUEST_METHOD,
        );
        allow(
            ACCESS_CONTROL_ALLOW_HEADERS,
            &cors.headers,
            ACCESS_CONTROL_REQUEST_HEADERS,
        );
        if let Some(age) = &cors.max_age {
            headers.insert(ACCESS_CONTROL_MAX_AGE, age.clone());
        }
    }
    Some(response)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::snapshot::StringMatch;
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
        let preflight_line = preflight(Some(&cors), &parts).map(|mut response| {
            if let Some(cors_request) = CorsRequest::from_headers(Some(&cors), &parts.headers) {
                cors_request.add_headers(response.headers_mut());
            }
            line(response.headers())
        });
        let response_line =
            CorsRequest::from_headers(Some(&cors), &parts.headers).map(|cors_request| {
                let mut headers = HeaderMap::new();
                cors_request.add_headers(&mut headers);
                line(&headers)
            });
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
