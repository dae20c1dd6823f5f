//! The URL of a JWK Set or of a discovery document.

use http::Uri;

/// The usual limit of web servers. It also bounds the error messages that quote a URL.
const MAX_URL_BYTES: usize = 2048;
/// Sequences with which a path could leave the prefix that an administrator has allowed.
const TRAVERSALS: [&str; 6] = ["..", ";", "%2e", "%2f", "%5c", "%25"];

/// An `http` or `https` URL that every server interprets in the same way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyUrl {
    /// Whether the scheme is `https`.
    pub is_tls: bool,
    /// A name, or an address without brackets.
    pub host: String,
    /// The port, or the scheme's default.
    pub port: u16,
    /// The value of the `Host` header.
    pub authority: String,
    /// The path and the query.
    pub target: String,
}

impl KeyUrl {
    /// Parses a URL. The error says what is wrong with it.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        const INVALID: &str = "expected a URL such as https://login.example/keys";
        let is_tls = text.starts_with("https://");
        let has_scheme = is_tls || text.starts_with("http://");
        if !has_scheme || text.len() > MAX_URL_BYTES || text.contains(['#', '\\', '*']) {
            return Err(INVALID);
        }
        let uri: Uri = text.parse().map_err(|_| INVALID)?;
        let authority = uri.authority().ok_or(INVALID)?;
        if authority.as_str().contains('@') {
            return Err("the URL must not contain a user name or a password");
        }
        let host = authority.host();
        let port = match authority.port_u16() {
            Some(port) if port > 0 => port,
            None if authority.as_str() == host && is_tls => 443,
            None if authority.as_str() == host => 80,
            _ => return Err(INVALID),
        };
        if host.is_empty() {
            return Err(INVALID);
        }
        let path = uri.path().to_ascii_lowercase();
        if TRAVERSALS.iter().any(|sequence| path.contains(*sequence)) {
            return Err("the path must not contain `..`, `;`, or an encoded `.`, `/`, `\\` or `%`");
        }
        Ok(Self {
            is_tls,
            host: host.trim_matches(['[', ']']).to_owned(),
            port,
            authority: authority.as_str().to_owned(),
            target: match uri.query() {
                Some(query) => format!("{}?{query}", uri.path()),
                None => uri.path().to_owned(),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_urls_are_rejected() {
        let check = |text: &str, expected: Option<&str>| {
            let url = KeyUrl::parse(text).ok();
            let found = url.map(|url| format!("{} {} {}", url.host, url.port, url.target));
            assert_eq!(found.as_deref(), expected, "{text}");
        };
        check("https://a.example", Some("a.example 443 /"));
        check("http://a.example/k?p=1", Some("a.example 80 /k?p=1"));
        check("https://[2001:db8::1]:8443/k", Some("2001:db8::1 8443 /k"));
        check("file:///keys", None);
        check("https://a.example@b.example/", None);
        check("https://a.example:99999/", None);
        check("https://a.example/a/../b", None);
        check("https://a.example/a/%2E%2E/b", None);
        check("https://a.example/#k", None);
    }
}
