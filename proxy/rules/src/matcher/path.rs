//! The paths that servers treat as equal. Deny rules, exemptions and rate limits all use this
//! definition, so that no spelling of a path bypasses one of them.

use super::values::is_same_name;
use http::HeaderMap;
use http::request::Parts;
use std::borrow::Cow;
use xds_api::runtime::path::encode_non_ascii;

/// The characters that some servers treat as path separators.
const SLASHES: [char; 2] = ['/', '\\'];
/// The dots in a segment that may start a format. Each costs a comparison or a regex search.
const MAX_FORMATS: usize = 8;
/// The headers that IIS, Symfony and others read in place of the target.
pub const URL_OVERRIDES: [&str; 2] = ["x-original-url", "x-rewrite-url"];

/// The interpretations that servers give a path. Only for policies: the forwarded path is
/// unchanged.
#[derive(Debug)]
pub struct RequestPath<'a> {
    /// The path as Express reads it: without decoding, and without resolving `..`.
    literal: &'a str,
    /// The normalized path, which most servers use.
    normalized: Cow<'a, str>,
    /// The path read as a scheme-relative URL, `//host/path` (RFC 3986 §4.2).
    after_host: Option<Cow<'a, str>>,
    /// Whether the path contains `..` and the segment it removes is ambiguous, so that more
    /// interpretations exist.
    is_ambiguous: bool,
    /// The request's headers, of which one may override the path.
    headers: Option<&'a HeaderMap>,
}

impl<'a> RequestPath<'a> {
    /// Parses the path of a request, for a server that may honour the [`URL_OVERRIDES`].
    pub fn of(head: &'a Parts) -> Self {
        Self {
            headers: Some(&head.headers),
            ..Self::parse(head.uri.path())
        }
    }

    /// Parses a request path without its query.
    pub fn parse(path: &'a str) -> Self {
        let normalized = normalize(path);
        // Nearly every path is already normalized.
        let is_ambiguous = matches!(normalized, Cow::Owned(_)) && {
            let decoded = decode(path).replace('\\', "/");
            // Servlet containers treat `..;` as `..`.
            let is_parent = |segment: &str| segment == ".." || segment.starts_with("..;");
            decoded.split('/').any(is_parent)
                && (decoded != path || path.contains("//") || path.contains(';'))
        };
        // A proxy that grants access by path merges the leading slashes before it forwards it.
        let extra_slashes = leading_slashes(path).map_or(0, |slashes| slashes.len() - 1);
        Self {
            literal: &path[extra_slashes..],
            normalized,
            after_host: strip_host(path).map(normalize),
            is_ambiguous,
            headers: None,
        }
    }

    /// Returns the path of the header that overrides this one, if there is such a header.
    fn overriding(&self) -> Option<Self> {
        let is_override = |name: &str| URL_OVERRIDES.iter().any(|it| is_same_name(it, name));
        let headers = self.headers?.iter();
        let mut values = headers.filter(|(name, _)| is_override(name.as_str()));
        let path = values.next()?.1.to_str().ok().and_then(url_path);
        // Servers differ in how they combine several values, and in what `//` starts.
        let path = path.filter(|it| values.next().is_none() && leading_slashes(it).is_none());
        Some(path.map_or_else(Self::unreadable, Self::parse))
    }

    fn unreadable() -> Self {
        Self {
            is_ambiguous: true,
            ..Self::parse("/")
        }
    }

    /// Returns whether any interpretation passes a test. Rules that restrict requests use this,
    /// with [`may_equal`] or [`may_start_with`].
    pub(crate) fn may_match(&self, test: impl Fn(&str) -> bool) -> bool {
        self.any_form_matches(&test)
            || self
                .overriding()
                .is_some_and(|it| it.any_form_matches(&test))
    }

    fn any_form_matches(&self, test: &impl Fn(&str) -> bool) -> bool {
        let matches =
            |path: &str| test(path) || (path.contains(';') && test(&without_parameters(path)));
        self.is_ambiguous
            || matches(&self.normalized)
            || (self.literal != self.normalized && matches(self.literal))
            || self.after_host.as_deref().is_some_and(matches)
    }

    /// Returns the paths to which servers resolve this one, or `None` if they cannot be listed.
    pub fn resolved(&self) -> Option<Vec<String>> {
        let mut paths = vec![self.normalized.to_string()];
        for path in [&*self.normalized, self.literal] {
            paths.extend(path.contains(';').then(|| without_parameters(path)));
        }
        (!self.is_ambiguous).then_some(paths)
    }

    /// Returns whether the path passes a test both as it is and normalized. Rules that grant access
    /// use this.
    pub(crate) fn always_matches(&self, test: impl Fn(&str) -> bool) -> bool {
        self.both_forms_match(&test)
            && self
                .overriding()
                .is_none_or(|it| it.both_forms_match(&test))
    }

    fn both_forms_match(&self, test: &impl Fn(&str) -> bool) -> bool {
        !self.is_ambiguous
            && test(&self.normalized)
            && (self.literal == self.normalized || test(self.literal))
    }
}

/// Returns whether a server may hand `path` to the handler of `route`. Express ignores case and a
/// trailing slash. Rails also ignores a format, as in `/login.json`.
pub(crate) fn may_equal(path: &str, route: &str) -> bool {
    let route = route.strip_suffix('/').unwrap_or(route);
    lenient_forms(path).any(|form| form.eq_ignore_ascii_case(route))
}

/// Returns whether `path` starts with `prefix` for a server that ignores case.
pub(crate) fn may_start_with(path: &str, prefix: &str) -> bool {
    let start = path.as_bytes().get(..prefix.len());
    start.is_some_and(|start| start.eq_ignore_ascii_case(prefix.as_bytes()))
}

/// Returns the path without its trailing slash, and that without each possible format.
pub(super) fn lenient_forms(path: &str) -> impl Iterator<Item = &str> {
    let path = path.strip_suffix('/').unwrap_or(path);
    let name = path.rfind('/').map_or(0, |slash| slash + 1);
    // A leading dot, as in `/.well-known`, starts no format.
    let dots = path[name..].match_indices('.').filter(|(dot, _)| *dot > 0);
    let without_format = dots
        .take(MAX_FORMATS)
        .map(move |(dot, _)| &path[..name + dot]);
    std::iter::once(path).chain(without_format)
}

/// Removes the `;` parameters of each segment, as servlet containers do (RFC 3986 §3.3).
fn without_parameters(path: &str) -> String {
    let names = path
        .split('/')
        .map(|segment| match segment.split_once(';') {
            Some((name, _)) => name,
            None => segment,
        });
    normalize(&names.collect::<Vec<_>>().join("/")).into_owned()
}

/// Returns the path of a URL in origin form or in absolute form.
fn url_path(url: &str) -> Option<&str> {
    let target = match url.split_once("://") {
        _ if url.starts_with('/') => url,
        Some((scheme, rest)) if !scheme.contains('/') => {
            let (host, path) = rest.find('/').map_or((rest, "/"), |it| rest.split_at(it));
            // Some servers end the host at these characters, and others only at the slash.
            (!host.contains(['?', '#', '\\'])).then_some(path)?
        }
        _ => return None,
    };
    target.split(['?', '#']).next()
}

fn strip_host(path: &str) -> Option<&str> {
    let host = &path[leading_slashes(path)?.len()..];
    Some(host.find(SLASHES).map_or("/", |end| &host[end..]))
}

/// Returns the leading slashes if there are several. Some servers treat what follows as a host.
pub fn leading_slashes(path: &str) -> Option<&str> {
    let host = path.trim_start_matches(SLASHES);
    let slashes = &path[..path.len() - host.len()];
    (slashes.len() > 1).then_some(slashes)
}

/// Decodes unnecessary escapes, merges slashes, and resolves `.` and `..` (RFC 3986 §6.2.2).
fn normalize(path: &str) -> Cow<'_, str> {
    let is_unusual = |byte: u8| matches!(byte, b'%' | b'\\') || !byte.is_ascii();
    let suspicious = path.bytes().any(is_unusual) || path.contains("//") || path.contains("/.");
    if !suspicious {
        return Cow::Borrowed(path);
    }
    let decoded = encode_non_ascii(&decode(path)).replace('\\', "/");
    let mut segments: Vec<&str> = Vec::new();
    for segment in decoded.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            segment => segments.push(segment),
        }
    }
    let directory = decoded.ends_with('/') || decoded.ends_with("/.") || decoded.ends_with("/..");
    let end = if directory && !segments.is_empty() {
        "/"
    } else {
        ""
    };
    Cow::Owned(format!("/{}{end}", segments.join("/")))
}

/// Decodes printable ASCII. Other bytes stay encoded, as they are in rules.
fn decode(path: &str) -> String {
    let mut decoded = String::with_capacity(path.len());
    let mut rest = path;
    while let Some((before, after)) = rest.split_once('%') {
        decoded.push_str(before);
        let byte = after
            .get(..2)
            .and_then(|digits| u8::from_str_radix(digits, 16).ok());
        match byte.filter(u8::is_ascii_graphic) {
            Some(byte) => {
                decoded.push(char::from(byte));
                rest = &after[2..];
            }
            None => {
                decoded.push('%');
                rest = after;
            }
        }
    }
    decoded + rest
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_header_that_overrides_the_path_is_another_interpretation() {
        // Whether a request for `/public` may be for `/admin`, and whether it is for `/public`.
        let (admin, public, neither) = ((true, false), (false, true), (false, false));
        for (headers, expected) in [
            (&[][..], public),
            (&[("x-original-url", "/public?next=/admin")], public),
            (&[("x-original-url", "https://shop.test/public")], public),
            (&[("x-original-url", "/other")], neither),
            (&[("x-original-url", "/admin")], admin),
            (&[("x_rewrite_url", "/x/../%61dmin#a")], admin),
            (&[("x-rewrite-url", "http://shop.test/admin")], admin),
            (&[("x-rewrite-url", "http://shop.test?/admin")], admin),
            (&[("x-rewrite-url", "admin")], admin),
            (&[("x-rewrite-url", "//public")], admin),
            (
                &[("x-rewrite-url", "/public"), ("x-rewrite-url", "/public")],
                admin,
            ),
        ] {
            let mut request = http::Request::get("/public");
            for (name, value) in headers {
                request = request.header(*name, *value);
            }
            let (head, ()) = request.body(()).unwrap().into_parts();
            let path = RequestPath::of(&head);
            let found = (
                path.may_match(|it| it == "/admin"),
                path.always_matches(|it| it == "/public"),
            );
            assert_eq!(found, expected, "{headers:?}");
        }
    }

    #[test]
    fn equivalent_spellings_normalize_to_one_path() {
        for (path, expected) in [
            ("/admin", "/admin"),
            ("//admin", "/admin"),
            ("/%61dmin", "/admin"),
            ("/a/../admin", "/admin"),
            ("/a/%2e%2e/admin", "/admin"),
            ("/./admin/.", "/admin/"),
            ("/admin%2fx", "/admin/x"),
            ("/..\\admin", "/admin"),
            ("/a%20b", "/a%20b"),
            ("/%", "/%"),
            ("/%zz", "/%zz"),
            ("/é%", "/%C3%A9%"),
            ("/../..", "/"),
        ] {
            assert_eq!(normalize(path), expected, "{path}");
        }
    }
}
