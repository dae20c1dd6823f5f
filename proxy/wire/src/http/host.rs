//! The host that a request asks for.

use http::Request;
use http::header::HOST;
use http::uri::Authority;
use proxy_rules::snapshot::normalize_host;
use std::sync::Arc;

/// Returns the normalized host of a request. Returns `None` unless the target and all `Host`
/// headers agree, because a server that hosts several sites might pick another one than the proxy.
pub fn request_host<B>(request: &Request<B>) -> Option<Arc<str>> {
    let headers = request.headers().get_all(HOST).iter();
    let headers = headers.map(|value| authority_host(value.as_bytes()));
    let target = request.uri().authority();
    let target = target.map(|authority| authority_host(authority.as_str().as_bytes()));
    let mut claims = headers.chain(target);
    let first = claims.next()??;
    let agree = claims.all(|other| other.as_ref() == Some(&first));
    agree.then_some(first)
}

/// Returns the normalized host of `<host>` or `<host>:<port>`.
pub fn authority_host(text: &[u8]) -> Option<Arc<str>> {
    let authority = Authority::try_from(text).ok()?;
    let port = authority.as_str().strip_prefix(authority.host())?;
    let is_port = |byte: u8| byte == b':' || byte.is_ascii_digit();
    normalize_host(authority.host()).filter(|_| port.bytes().all(is_port))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn an_ambiguous_request_has_no_host() {
        let check = |target: &str, hosts: &[&str], expected: Option<&str>| {
            let mut request = Request::get(target);
            for host in hosts {
                request = request.header(HOST, *host);
            }
            let found = request_host(&request.body(()).unwrap());
            assert_eq!(found.as_deref(), expected, "{target} {hosts:?}");
        };
        check("/", &["A.test:80"], Some("a.test"));
        check("http://a.test/", &[], Some("a.test"));
        check("http://a.test/", &["a.test"], Some("a.test"));
        check("http://a.test/", &["b.test"], None);
        check("/", &["a.test", "b.test"], None);
        check("/", &["b.test@a.test"], None);
        check("/", &["a.test:b.test"], None);
        check("/", &["192.0.2.1"], None);
        check("/", &[], None);
    }
}
